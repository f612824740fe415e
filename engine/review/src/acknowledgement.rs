//! Signs and verifies acknowledgements of findings.
//!
//! Anyone can repack a bundle, and one custodian can admit any key. An acknowledgement therefore
//! counts only if more than half of the custodians of one revision have admitted its signer.

use crate::checks::log::LogView;
use crate::finding::{Acknowledgement, Finding};
use crate::input::{Files, Party, read_json};
use quorate_authz::auditor::auditor_id;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{CustodianId, DeploymentId, PublicKey, WallMs};
use quorate_log::publish::{Note, SignatureKind, VerifierKey, auditor_name};
use std::collections::{BTreeMap, BTreeSet};

/// Name of the file with the [`Acknowledgements`] of an audit.
pub const ACKNOWLEDGEMENTS: &str = "acknowledgements.json";
const TEXT_BYTES_MAX: usize = 2_000;

/// Acknowledgements by finding id.
pub type Acknowledgements = BTreeMap<String, Acknowledgement>;

impl Acknowledgement {
    /// Signs that the person `by` answers for a finding.
    pub fn sign(
        key: &SigningKey,
        deployment: &DeploymentId,
        finding: &Finding,
        (by, reason): (&str, &str),
        at_ms: WallMs,
    ) -> Result<Self, String> {
        let mut out = Self {
            by: by.to_owned(),
            reason: reason.to_owned(),
            at_ms,
            key: PublicKey(key.public()),
            auditor: String::new(),
            note: String::new(),
        };
        let mut note = Note::unsigned(out.text(deployment, finding)?).map_err(|e| e.to_string())?;
        let signature = note.sign(&auditor_name(&auditor_id(&out.key)), key);
        note.add(signature).map_err(|e| e.to_string())?;
        out.note = note.to_string();
        Ok(out)
    }

    fn text(&self, deployment: &DeploymentId, finding: &Finding) -> Result<String, String> {
        let (Self { by, reason, at_ms, .. }, Finding { id, code, whom, .. }) = (self, finding);
        let is_line = |text: &str| {
            !text.trim().is_empty()
                && text.len() <= TEXT_BYTES_MAX
                && !text.contains(char::is_control)
        };
        if !is_line(by) || !is_line(reason) {
            return Err(format!(
                "name and reason must each be one line of 1 to {TEXT_BYTES_MAX} bytes"
            ));
        }
        Ok(format!(
            "quorate.acknowledgement/{deployment}\nfinding {id} {code} {whom}\nat {at_ms}\nby {by}\nreason {reason}\n"
        ))
    }

    fn is_signed(&self, deployment: &DeploymentId, finding: &Finding) -> bool {
        let name = auditor_name(&auditor_id(&self.key));
        let key = VerifierKey::new(name, SignatureKind::Ed25519, self.key.0);
        Note::parse(self.note.as_bytes()).is_ok_and(|note| {
            self.text(deployment, finding).is_ok_and(|text| text == note.text())
                && note.verify(&[key]).is_ok_and(|signers| !signers.is_empty())
        })
    }
}

/// Returns an auditor's name if more than half of the custodians in `parties` admitted the key.
pub fn admitted_auditor(
    key: &PublicKey,
    logs: &BTreeMap<CustodianId, LogView>,
    parties: &[Party],
) -> Result<String, String> {
    let custodians = parties.iter().filter(|party| !party.home);
    admitted_by(key, logs, &custodians.filter_map(|p| CustodianId::new(&p.name).ok()).collect())
}

/// Returns an auditor's name if more than half of the `members` admitted the key.
pub(crate) fn admitted_by(
    key: &PublicKey,
    logs: &BTreeMap<CustodianId, LogView>,
    members: &BTreeSet<CustodianId>,
) -> Result<String, String> {
    let (id, custodians) = (auditor_id(key), members.len());
    let trusted = members.iter().filter_map(|id| logs.get(id)).filter(|log| log.trusted);
    let names: Vec<&String> = trusted.filter_map(|log| log.auditors.get(&id)).collect();
    let usual = names.iter().max_by_key(|name| names.iter().filter(|n| n == name).count());
    match usual.filter(|_| names.len() * 2 > custodians) {
        Some(name) => Ok((*name).clone()),
        None => Err(format!(
            "the trusted logs of only {} of {custodians} custodians admit the signer as an auditor",
            names.len()
        )),
    }
}

/// Attaches valid acknowledgements to their findings. The other findings stay open.
pub(crate) fn attach(
    files: &dyn Files,
    deployment: &DeploymentId,
    auditor: impl Fn(&PublicKey) -> Result<String, String>,
    findings: &mut [Finding],
) -> Result<(), String> {
    let all: Acknowledgements = read_json(files, ACKNOWLEDGEMENTS)?.unwrap_or_default();
    for finding in findings.iter_mut().filter(|f| f.code.can_be_acknowledged()) {
        let Some(signed) = all.get(&finding.id) else { continue };
        let signer = match signed.is_signed(deployment, finding) {
            true => auditor(&signed.key),
            false => Err("its signature is invalid".into()),
        };
        match signer {
            Ok(auditor) => {
                finding.acknowledged = Some(Acknowledgement { auditor, ..signed.clone() })
            }
            Err(why) => finding.what += &format!(" (an acknowledgement was ignored: {why})"),
        }
    }
    Ok(())
}

//! Keeps one peer from using a chat's statement that the home has undone.
//!
//! A home undoes a statement that every custodian refused, and gives its number to another one.
//! The signature stays valid, and every custodian has seen it. So each custodian remembers its own
//! refusals, and takes such a statement only from the home or from a blocking set.
//!
//! Other conflicts from one peer still mark a fork. Otherwise a home could keep a custodian on a
//! branch without a removal, as long as one hostile custodian denies having that removal.

use crate::apply::Run;
use crate::command::Chained;
use crate::state::{chains, tables};
use quorate_authz::chain::{Source, Tip, check_date};
use quorate_authz::identity::device_id;
use quorate_authz::membership::ChatStatement;
use quorate_authz::standing::DeviceStanding;
use quorate_core::crypto::labels::SIGN_MEMBERSHIP;
use quorate_core::types::kv::KvError;
use quorate_core::types::{ChatId, DeploymentId, PublicKey, StatementHash, WallMs};

/// Refused statements that a custodian remembers for each chat.
const REMEMBERED_MAX: usize = 64;

impl Run<'_> {
    /// Remembers a refused statement, if it came from the home and would have followed `tip`.
    ///
    /// A hostile home can cause some refusals of any statement, so these do not count: a taken
    /// number, a wrong signature, and a device whose account statement is still on its way.
    pub(super) fn remember_refusal(
        &mut self,
        deployment: &DeploymentId,
        tip: &Tip,
        (c, s): (&Chained, &ChatStatement),
    ) -> Result<(), KvError> {
        if c.source != Source::Client || (s.number, s.previous) != (tip.number + 1, tip.hash) {
            return Ok(());
        }
        let signers = c.envelope.signers(SIGN_MEMBERSHIP, deployment).unwrap_or_default();
        let is_signed = signers.into_iter().any(|key| device_id(&PublicKey(key)) == s.device);
        let is_known = chains::account(self.kv, &s.account)?
            .is_some_and(|account| account.device(&s.device, s.at_ms) != DeviceStanding::Unknown);
        let (mut refused, hash) = (self.refused_hashes(&s.chat)?, StatementHash(c.envelope.hash()));
        if !is_signed || !is_known || refused.contains(&hash) {
            return Ok(());
        }
        refused.insert(0, hash);
        refused.truncate(REMEMBERED_MAX);
        tables::REFUSED.put(self.kv, s.chat, &refused)
    }

    /// Returns the refusal of a statement that only one peer has and that the home may have undone.
    ///
    /// The age limit covers custodians that joined after the refusal, or have forgotten it.
    pub(super) fn unvouched_refusal(
        &self,
        (c, s): (&Chained, &ChatStatement),
        now_ms: WallMs,
    ) -> Result<Option<String>, KvError> {
        if c.source != Source::Peer {
            return Ok(None);
        }
        let why = if self.refused_hashes(&s.chat)?.contains(&StatementHash(c.envelope.hash())) {
            "was refused here before"
        } else if check_date(s.at_ms, 0, now_ms, c.source, false).is_err() {
            "conflicts with this custodian's chain and is not recent"
        } else {
            return Ok(None);
        };
        Ok(Some(format!("a peer's statement {why}; it counts once a blocking set has it")))
    }

    /// Returns the hashes of the chat's remembered statements, newest first.
    fn refused_hashes(&self, chat: &ChatId) -> Result<Vec<StatementHash>, KvError> {
        Ok(tables::REFUSED.get(self.kv, chat)?.unwrap_or_default())
    }
}

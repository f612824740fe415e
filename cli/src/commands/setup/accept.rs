//! `officer accept` and `setup accept`: a person checks a charter, and accepts it for their company.

use super::company::{
    Company, DO_NOT_ACCEPT, SetupPlan, directory, failed, load_charter, lock, refused,
    write_client_file,
};
use super::homes::{RivalArgs, removed_custodians, require_moved};
use super::push::{install_bundle, submit};
use super::roster::KnownRoster;
use super::text::{describe, listed};
use crate::commands::Context;
use crate::commands::officers::statements::read_key;
use crate::prompt::{Required, confirm, parsed};
use quorate_authz::envelope::Envelope;
use quorate_authz::officers::{DocumentHash, OFFICERS_MIN, OfficerKey};
use quorate_client::accounts::trust::revisions_of_dir;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::now_ms;
use quorate_core::types::CustodianId;
use quorate_deployment::config::ClusterRole;
use quorate_deployment::pki::charter::{Charter, CharterError, OfficerSignature};
use quorate_deployment::pki::files::{self, Access};
use quorate_deployment::pki::trust::revisions::Trusted;
use quorate_deployment::pki::{Descriptor, Entity};
use quorate_terminal::output::{remark, time};
use serde_json::json;
use std::path::{Path, PathBuf};

/// A signature has the charter's date. A later date would let it outlast a withdrawal.
const AHEAD_MS_MAX: u64 = 60_000;
const KEY: Required<PathBuf> = Required {
    flag: "--key",
    what: "your key file from `quorate officer init-key`",
    parse: parsed,
};
const CUSTODIAN: Required<CustodianId> = Required {
    flag: "--custodian",
    what: "the name of the custodian whose officer you are",
    parse: parsed,
};
const SIGNATURES: Required<OfficerSignature> = Required {
    flag: "--signature",
    what: "the line that `quorate officer accept` printed for each of your officers",
    parse: parsed,
};

#[derive(Debug, clap::Args)]
struct ComparedCharter {
    /// The file from the home
    charter: PathBuf,
    /// The full hash that all the others read out during the call. Without it, a terminal shows the hash and asks
    #[arg(long, value_parser = hash)]
    hash: Option<DocumentHash>,
    /// The fingerprint that a member with a new identity key has read out to you; repeat for each
    #[arg(long, value_name = "FINGERPRINT")]
    new_identity: Vec<String>,
}

fn hash(text: &str) -> Result<DocumentHash, String> {
    text.replace(|c: char| c == '-' || c.is_whitespace(), "")
        .parse::<DocumentHash>()
        .map_err(|e| e.to_string())
}

impl ComparedCharter {
    /// Fails unless the person has named each identity key that is new since `known`.
    fn confirm_identities(&self, charter: &Charter, known: &Charter) -> Result<(), Failure> {
        let is_unconfirmed = |new: &&Descriptor| !self.new_identity.contains(&new.fingerprint());
        let Some(new) = charter.new_identities(known).into_iter().find(is_unconfirmed) else {
            return Ok(());
        };
        // Whoever has swapped the key has also written the new contact.
        let whom = known.members[&new.id].whom_to_call();
        let next = format!(
            "nothing was accepted; call that company, {whom}, not the home. If it has replaced its key, add --new-identity with the fingerprint that it reads out"
        );
        Err(refused(CharterError::SwappedKey(new.id.clone()), next))
    }

    /// Shows the charter, and fails unless the person has compared its hash with the others.
    fn confirm(&self, charter: &Charter, text: &str, context: &Context) -> Result<(), Failure> {
        if self.hash.is_some_and(|hash| hash != charter.hash()) {
            let what = format!("{} has another hash than the one you gave", self.charter.display());
            let next = "check for a typing error; otherwise your copy differs from the others': do not accept it, and tell them";
            return Err(refused(what, next));
        }
        if !context.output.json || self.hash.is_none() {
            remark(text);
        }
        let question =
            "Read the whole hash aloud. Does every other company have the same, and do you accept?";
        if self.hash.is_none() && !confirm(question) {
            let next = "compare the hash with all other companies by phone, then answer yes or add --hash HASH";
            return Err(Failure::usage("nothing was accepted", next));
        }
        Ok(())
    }
}

#[derive(Debug, clap::Args)]
pub struct OfficerAcceptArgs {
    #[command(flatten)]
    compared: ComparedCharter,
    /// Your key file. The charter is stored beside it, to show you what the next revision changes
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    /// Your custodian, if you are not one of its first officers
    #[arg(long, value_name = "NAME")]
    custodian: Option<CustodianId>,
    /// The charter that your custodian has in effect, if you did not sign that one yourself. Get it from your own operator
    #[arg(long, value_name = "CHARTER")]
    since: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
pub struct AcceptArgs {
    #[command(flatten)]
    compared: ComparedCharter,
    /// At a custodian: an officer's line from `officer accept`; repeat for each. The first time all must sign, later a quorum
    #[arg(long = "signature", value_name = "TEXT")]
    signatures: Vec<OfficerSignature>,
    /// Do not contact your nodes; run `setup push` later
    #[arg(long)]
    no_push: bool,
    /// Accept signatures although the officers or their quorum differ from those that this directory knows
    #[arg(long, requires = "no_push")]
    officers_changed: bool,
    #[command(flatten)]
    rivals: RivalArgs,
}

pub(super) async fn show(file: Option<&Path>, context: &Context) -> CommandResult {
    let charter = match file {
        Some(path) => load_charter(path)?,
        None => Charter::in_dir(&directory(context)?.join("trust"))?,
    };
    let dir = directory(context).ok().filter(|dir| file.is_some() && Company::is_in(dir));
    let company = dir.map(Company::load_for_viewing).transpose()?;
    company.iter().try_for_each(|company| company.check(&charter))?;
    if let Some(company) = &company {
        check_moved(company, &charter, true).await?;
    }
    let checked_for = company.as_ref().map(|company| &company.own.id);
    let note = match checked_for {
        Some(name) => format!("\nChecked: it has the true keys of {name}."),
        None if file.is_none() => {
            let revisions = revisions_of_dir(&directory(context)?.join("trust"))?;
            revisions.since(0).filter_map(Trusted::caveat).map(|line| format!("\n{line}")).collect()
        }
        None => "\nWarning: your company's keys were not checked. To read out the hash for a company, name its directory with --deployment DIR.".into(),
    };
    let known = company.as_ref().and_then(|company| company.accepted.charter.as_ref());
    let value = json!({"hash": charter.hash(), "checked_for": checked_for, "charter": charter});
    context.done(&value, || describe(&charter, known) + &note)
}

/// Keeps a home from agreeing to the removal of a custodian that its keys still depend on.
async fn check_moved(
    company: &Company,
    charter: &Charter,
    may_be_offline: bool,
) -> Result<(), Failure> {
    for id in removed_custodians(company, charter) {
        match require_moved(company, &company.own.id, &id).await {
            Err(e) if may_be_offline && e.exit != Exit::Conflict => remark(format!(
                "warning: this removes {id}, and your nodes could not be asked whether keys still depend on it. Before you read out the hash, run `quorate setup show CHARTER` on a connected machine. {}",
                e.what
            )),
            checked => checked?,
        }
    }
    Ok(())
}

fn require_current(charter: &Charter) -> Result<(), Failure> {
    let issued = time(charter.issued_ms);
    if charter.issued_ms > now_ms() + AHEAD_MS_MAX {
        let next = "check this machine's clock; if it is right, wait until then or ask the home";
        return Err(refused(format!("the charter is dated {issued}, in the future"), next));
    }
    if charter.signatures_end_ms() <= now_ms() {
        let next = "ask the home for a fresh revision: `quorate setup revise`";
        return Err(refused(format!("the charter of {issued} is too old to be signed"), next));
    }
    Ok(())
}

/// Returns the file in which an officer keeps the last charter that they signed for `custodian`.
fn last_signed(key: &Path, custodian: &str) -> PathBuf {
    key.with_added_extension(format!("{custodian}.charter"))
}

pub(crate) fn as_officer(args: OfficerAcceptArgs, context: &Context) -> CommandResult {
    let (charter, key_file) = (load_charter(&args.compared.charter)?, KEY.one(args.key)?);
    let key = read_key(&key_file)?;
    let is_own = |member: &&Descriptor| {
        let mut officers = member.first_officers.iter().flat_map(|first| &first.officers);
        officers.any(|officer| officer.public == OfficerKey(key.public()))
            || last_signed(&key_file, &member.id).exists()
    };
    let own: Vec<_> =
        charter.members.values().filter(is_own).filter_map(Descriptor::custodian).collect();
    let unlisted = || {
        let next = "check --key and --custodian. If you became an officer later, add --since with the earlier charter from your own operator. Otherwise your custodian's answer is wrong or was replaced: tell your operator";
        refused("the charter names no officer with your key at your custodian", next)
    };
    if own.is_empty() && args.since.is_none() {
        return Err(unlisted());
    }
    let custodian =
        CUSTODIAN.one(args.custodian.or(own.first().filter(|_| own.len() == 1).cloned()))?;
    let memory = last_signed(&key_file, custodian.as_str());
    let mut known = None;
    for path in Some(&memory).filter(|path| path.exists()).into_iter().chain(&args.since) {
        let next = format!("{DO_NOT_ACCEPT} (it was compared with {})", path.display());
        let known = known.insert(load_charter(path)?);
        charter.check_follows(known).map_err(|e| refused(e, next))?;
        args.compared.confirm_identities(&charter, known)?;
    }
    // For an officer who is not listed, only an earlier charter shows that the custodian is theirs.
    let identifies = |known: &Charter| {
        known.revision < charter.revision && known.members.contains_key(custodian.as_str())
    };
    if !own.contains(&custodian) && !known.as_ref().is_some_and(identifies) {
        return Err(unlisted());
    }
    require_current(&charter)?;
    let signature = charter.sign(&custodian, &key).map_err(|e| refused(e, DO_NOT_ACCEPT))?;
    let mut text = format!(
        "{}\n\nAs an officer of {custodian}, you approve that it stores and releases shares for the listed homes under this policy,\n\
         works with exactly these custodians, and accepts the accounts that these authorities confirm.",
        describe(&charter, known.as_ref())
    );
    if known.is_none() && charter.revision > 1 {
        text += "\nYou have signed no earlier revision. If your custodian has one, add --since CHARTER to see what changes.";
    }
    args.compared.confirm(&charter, &text, context)?;
    files::replace(&memory, &charter.to_json(), Access::Public)?;
    let (revision, signature) = (charter.revision, signature.to_string());
    context.done(&json!({"signature": signature, "custodian": custodian, "revision": revision}), || {
        format!("Signed revision {revision}. Send this line to the operator of {custodian}:\n{signature}")
    })
}

/// Combines the officers' signatures, and checks what can be checked without a node.
fn statements(
    charter: &Charter,
    company: &Company,
    custodian: &CustodianId,
    given: Vec<OfficerSignature>,
) -> Result<[Envelope; 2], Failure> {
    require_current(charter)?;
    let given = SIGNATURES.many(given)?;
    let unsigned = |why: String| {
        refused(
            why,
            "each officer runs `quorate officer accept` on this charter; give each line with --signature",
        )
    };
    let statements =
        charter.with_signatures(custodian, &given).map_err(|e| unsigned(e.to_string()))?;
    if let Some(first) =
        company.own.first_officers.as_ref().filter(|_| company.is_founding(charter))
    {
        let absent = first.officers.iter().filter(|o| given.iter().all(|s| s.key != o.public));
        let absent = listed(absent.map(|officer| &officer.name));
        if !absent.is_empty() {
            return Err(unsigned(format!("all first officers must sign; missing: {absent}")));
        }
        if let Some(other) = given.iter().find(|s| first.officers.iter().all(|o| o.public != s.key))
        {
            return Err(unsigned(format!("the key {} is not one of your officers", other.key)));
        }
        let (policy, approvals) = (&charter.policy().policy, charter.approvals().map_err(failed)?);
        let floor = first.floor.unwrap_or_default().higher(&Default::default());
        floor
            .admits(&policy.custodians(), &approvals.members, &|set| policy.satisfied_by(set))
            .map_err(|e| refused(e, DO_NOT_ACCEPT))?;
    }
    if statements[1].signatures.len() < OFFICERS_MIN {
        return Err(unsigned("one officer is not a quorum".into()));
    }
    Ok(statements)
}

pub(super) async fn as_operator(args: AcceptArgs, context: &Context) -> CommandResult {
    let company = Company::load(directory(context)?)?;
    let _lock = lock(&company.dir)?;
    let charter = load_charter(&args.compared.charter)?;
    let offline = |e| Failure::usage(e, "run this where your ca.key and identity.key are");
    let mut entity = Entity::open(&company.dir).map_err(offline)?;
    company.check(&charter)?;
    let (known, own) = (company.accepted.charter.as_ref(), &company.own);
    known.map_or(Ok(()), |known| args.compared.confirm_identities(&charter, known))?;
    let is_founding = company.is_founding(&charter);
    check_moved(&company, &charter, args.no_push).await?;
    if !args.no_push {
        args.rivals.check(&company, &charter, false).await?;
    }
    let mut text = describe(&charter, known);
    if !charter.members[&own.id].has_revocations_of(own) {
        text += "\nWarning: it lacks your latest revocations. A new member learns of them only when its nodes reach the others.";
    }
    if let Some(own) = company.proposed()?
        && !charter.includes(own.revision, own.hash())
        && !own.includes(charter.revision, charter.hash())
    {
        text += &format!(
            "\nWarning: it competes with the revision {} that you wrote. Tell everybody to discard yours, and write it again afterwards.",
            own.revision
        );
    }
    args.compared.confirm(&charter, &text, context)?;
    let signed = own.custodian().map(|id| statements(&charter, &company, &id, args.signatures));
    let signed = signed.transpose()?;
    if let Some([_, acceptance]) = &signed
        && args.no_push
        && !args.officers_changed
    {
        let next = "nothing was accepted; ask your officers for their lines. If they have changed, run `quorate setup push` on the connected machine and copy its roster.json here, or add --officers-changed";
        KnownRoster::load(&company)?.check(acceptance).map_err(|e| refused(e, next))?;
    }
    let pushes = !is_founding && !args.no_push && own.role != ClusterRole::Authority;
    let mut lines = vec![format!(
        "Accepted revision {} for {} (fingerprint {}).",
        charter.revision,
        own.id,
        own.fingerprint()
    )];
    // The nodes know the present officers. If they refuse, the files must not say "accepted".
    if let Some(signed) = signed.as_ref().filter(|_| pushes) {
        lines.push(submit(&company, &charter, signed).await?);
    }
    if known.is_none() {
        SetupPlan { first_revision: charter.revision, ..SetupPlan::load(&company.dir)? }
            .save(&company.dir)?;
    }
    // In an old copy of the directory, the charter has later nodes and revocations of the company.
    if own.role != ClusterRole::Authority {
        entity.catch_up(&charter.members[&own.id]).map_err(failed)?;
    }
    for skipped in
        entity.accept_charter(&charter, signed.as_slice().as_flattened()).map_err(failed)?
    {
        remark(format!("warning: skipped {skipped}"));
    }
    // Later revisions keep the operator planes' addresses, which may be those of tunnels.
    match is_founding || entity.descriptor != *own {
        true => write_client_file(&entity)?,
        false => Company::load(&company.dir)?.write_client_file(None)?,
    }
    let mut tokens = Vec::new();
    for (node, address) in own.endpoints.iter().filter(|_| is_founding) {
        let token = entity.write_token(*node).map_err(failed)?;
        lines.push(format!(
            "Within a day, run on {address}: quorate-node enrol - <{}",
            token.display()
        ));
        tokens.push(token);
    }
    if pushes {
        lines.extend(install_bundle(&Company::load(&company.dir)?).await?);
    }
    if args.no_push && !is_founding {
        lines.push("Your nodes do not have it yet. Copy this directory without the root keys to a connected machine.".into());
    }
    let next = if args.no_push && !is_founding { "push" } else { "status" };
    lines.push(format!("Then run: quorate setup {next}"));
    let value = json!({"revision": charter.revision, "hash": charter.hash(), "tokens": tokens});
    context.done(&value, || lines.join("\n"))
}

//! `quorate officer`: a custodian's officers and their proposals.

use super::propose::{DAY_MS, ProposalArgs, Proposer, officer};
use super::statements::{
    add_signature, confirm, custodian_id, deployment_id, load, officer_of, officers, read_key,
    save, signed, submit_and_show, wrong,
};
use super::text::{describe, describe_proposal};
use crate::commands::Context;
use crate::commands::args::{At, Signer};
use crate::commands::passphrase::{KeyFileArgs, KeyReport};
use crate::commands::setup::{OfficerAcceptArgs, as_officer};
use quorate_authz::envelope::Envelope;
use quorate_authz::officers::{
    Bootstrap, Floor, Officer, OfficerRefusal, RosterRecovery, Statement,
};
use quorate_client::exit::{CommandResult, Failure};
use quorate_client::key_file;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::PublicKey;
use quorate_deployment::pki::files::encrypted::Protection;
use quorate_net::clock::system_clock;
use quorate_protocol::api::officers::{OfficersView, TrustedRole, TrustedState, TrustedView};
use quorate_terminal::output::time;
use serde_json::json;
use std::path::{Path, PathBuf};

#[derive(Debug, clap::Subcommand)]
pub enum OfficerCommand {
    /// Create an officer's key and print its public half
    InitKey(KeyFileArgs),
    /// Read a charter or a revision, and sign it for your custodian. This works offline
    ///
    /// A revision takes effect once a quorum has signed it and other custodians have cosigned that.
    /// Your custodian accepts one revision for each number, and can be up to 64 behind. Keys of
    /// former policies may then move to the revision's policy for 90 days.
    ///
    /// While it waits for cosignatures, each officer who signed it can withdraw it. A revision that
    /// was withdrawn, failed or expired cannot be submitted again: ask the home for the next one.
    ///
    /// It ends with exit code 2 if you did not confirm the hash, and with 5 if the charter is
    /// refused.
    Accept(OfficerAcceptArgs),
    /// Write a statement that replaces officers who have lost their quorum for good
    ///
    /// Within 14 days, all new officers sign it, more than half of the other custodians endorse it
    /// (`officer propose … endorse-officers`), and you submit it.
    ///
    /// The endorsing custodians must be reachable then, and the former officers must have approved
    /// them. Keys that the statement leaves out never return, and permissions that wait for
    /// cosignatures are cancelled. Earlier approvals, the waits and the minimum for policies stay.
    Recover(RosterArgs),
    /// Show a custodian's officers, rules and open proposals
    List {
        /// The custodian
        custodian: String,
    },
    /// Propose something to the officers; this counts as your approval
    ///
    /// The exit code is 0 once your signature is accepted, even if the decision still waits for
    /// other officers or for cosignatures. Do not repeat the command then.
    ///
    /// A decision that allows more fails if its approvers are no longer a quorum when it is
    /// cosigned. It also fails if, more than two minutes after it was proposed, an operator froze
    /// what it would thaw, the officers decided otherwise, or the custodian noticed a rollback. If
    /// a new proposal fails in this way, check this machine's clock.
    Propose(Box<Propose>),
    /// Sign a statement in a file
    Sign {
        /// File with the statement
        statement: PathBuf,
        #[command(flatten)]
        signer: Signer,
    },
    /// Submit a signed statement: new officers, a proposal, a decision or an order
    Submit {
        /// The custodian
        custodian: String,
        /// File with the statement
        statement: PathBuf,
    },
}

#[derive(Debug, clap::Args)]
pub struct RosterArgs {
    /// The custodian
    custodian: String,
    /// An officer, as NAME=KEY (the public key that `init-key` showed); repeat for each
    #[arg(long = "officer", value_name = "NAME=KEY", required = true, value_parser = officer)]
    officers: Vec<Officer>,
    /// How many must agree
    #[arg(long, value_name = "N")]
    quorum: u8,
    /// New file for the statement, for each officer's `officer sign`
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
}

#[derive(Debug, clap::Args)]
pub struct Propose {
    #[command(flatten)]
    at: At,
    #[command(flatten)]
    by: Proposer,
    /// Write the proposal to a file instead of submitting it, for more signatures
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    #[command(subcommand)]
    proposal: ProposalArgs,
}

fn create_key(path: &Path, protection: &Protection) -> Result<(), Failure> {
    let key = SigningKey::generate(&mut rand::rng());
    key_file::create(path, "officer", &key.public(), &key.seed(), protection)
}

fn report_key(path: &Path) -> Result<KeyReport, Failure> {
    let key = read_key(path)?;
    let public = PublicKey(key.public());
    Ok(KeyReport {
        json: json!({"officer": officer_of(&key), "public": public, "file": path}),
        result: public.to_string(),
        advice: "Keep a copy in a safe. Send this public key to your operator:".into(),
    })
}

pub async fn run(command: OfficerCommand, context: &Context) -> CommandResult {
    match command {
        OfficerCommand::InitKey(file) => file.init(context, create_key, report_key),
        OfficerCommand::Accept(args) => as_officer(args, context),
        OfficerCommand::Recover(roster) => recover(roster, context).await,
        OfficerCommand::List { custodian } => {
            let view = officers(&custodian, context).await?;
            let text = list(&view)?;
            context.done(&view, || text)
        }
        OfficerCommand::Propose(args) => {
            let Propose { at, by, out, proposal } = *args;
            let view = officers(&at.custodian, context).await?;
            let envelope = by.sign(&at, proposal.act(&view)?, context)?;
            match &out {
                Some(path) => write(&envelope, path, context),
                None => submit_and_show(&at.custodian, &envelope, context).await,
            }
        }
        OfficerCommand::Sign { statement: path, signer } => {
            let mut envelope = load(&path)?;
            let (deployment, key) = (deployment_id(context)?, read_key(&signer.key)?);
            confirm(&describe(&envelope, None)?, signer.yes)?;
            add_signature(&mut envelope, &deployment, &key)?;
            write(&envelope, &path, context)
        }
        OfficerCommand::Submit { custodian, statement } => {
            submit_and_show(&custodian, &load(&statement)?, context).await
        }
    }
}

async fn recover(args: RosterArgs, context: &Context) -> CommandResult {
    let current = officers(&args.custodian, context).await?.roster;
    let replaces = current.ok_or_else(|| wrong(OfficerRefusal::NoRoster))?.version;
    let recovery = Some(RosterRecovery { replaces, expires_ms: system_clock()() + 14 * DAY_MS });
    let RosterArgs { custodian, officers, quorum, out } = args;
    let custodian = custodian_id(&custodian)?;
    let bootstrap = Bootstrap { custodian, officers, quorum, floor: None, waits: None, recovery };
    write(&signed(&Statement::Bootstrap(bootstrap), &deployment_id(context)?, &[])?, &out, context)
}

fn write(envelope: &Envelope, path: &Path, context: &Context) -> CommandResult {
    save(envelope, path)?;
    let (hash, signatures) = (hex::encode(envelope.hash()), envelope.signatures.len());
    let value = json!({"paper": path, "hash": hash, "signatures": signatures});
    context
        .done(&value, || format!("Wrote {}: {signatures} signatures, hash {hash}", path.display()))
}

fn list(view: &OfficersView) -> Result<String, Failure> {
    let custodian = &view.custodian;
    let mut out = match &view.roster {
        None => format!("{custodian} has no officers yet, and serves no home"),
        Some(r) => {
            let all = r.officers.iter().map(|o| format!("\n  {} {}", o.id, o.name));
            let (quorum, count) = (r.quorum, r.officers.len());
            format!(
                "{custodian}: {quorum} of {count} officers must agree{}",
                all.collect::<String>()
            )
        }
    };
    let Floor { threshold, entities, blocs } = view.floor;
    let (orders, recoveries) = (view.cool_off_ms / 60_000, view.recovery_wait_ms / 3_600_000);
    out += &format!(
        "\nminimum for policies: {threshold} custodians, {entities} legal entities, {blocs} failure domains\n\
         approved orders wait {orders} minutes, account recoveries {recoveries} hours"
    );
    out.extend(
        view.charter
            .iter()
            .map(|c| format!("\ncharter in effect: revision {}, hash {}", c.number, c.hash)),
    );
    for a in &view.auditors {
        out += &format!("\nauditor {} {} until {}", a.id, a.name, time(a.expires_ms));
    }
    out += &format!("\noverall release budget: {} keys an hour", view.release_keys_per_hour);
    for b in &view.extra_budgets {
        let what = match &b.export_device {
            Some(device) => format!("{} keys left for an export by device {device}", b.keys),
            None => format!("{} more keys an hour", b.keys_per_hour),
        };
        out += &format!("\naccount {}: {what}, until {}", b.account, time(b.until_ms));
    }
    let of = |state| view.trusted.iter().filter(move |t| t.state == state);
    out.extend(of(TrustedState::InEffect).map(|t| format!("\nin effect: {}", trusted(t))));
    out.extend(of(TrustedState::NoDescriptor).map(|t| {
        format!("\nin effect: {} (the node that answered has no descriptor of it)", trusted(t))
    }));
    for t in of(TrustedState::Waits) {
        out += &format!(
            "\nWAITING FOR OFFICERS: {}\n  it is in the trust directory, but was never approved or was withdrawn; `quorate custodian status` says which\n  \
             it needs a revision of the charter that lists it, or readmits it after a withdrawal; `quorate setup status` shows the next step",
            trusted(t)
        );
    }
    for p in &view.proposals {
        out += &format!("\n\nproposal {}\n{}", p.id, describe_proposal(p, view)?);
    }
    Ok(out)
}

fn trusted(t: &TrustedView) -> String {
    let key = match t.role {
        TrustedRole::Home => "CA",
        TrustedRole::Authority => "identity key",
        TrustedRole::Custodian => "identity",
    };
    format!("{} {} of {}, {key} {}", t.role, t.id, t.entity, t.key)
}

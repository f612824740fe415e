//! `quorate receipt`: a custodian's receipt of a release, and the proof that its log has the entry.

use crate::commands::Context;
use crate::commands::args::ReceivedArgs;
use quorate_audit::LogClient;
use quorate_audit::journal::{self, Line};
use quorate_audit::logs::{Logs, RENEWED_NEXT, clock, read_policy, undecided};
use quorate_client::accounts::trust::{RECEIVED_NEXT, TRUST_NEXT, unknown_signer};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::now_ms;
use quorate_client::small_file::read_limited;
use quorate_log::publish::{TlogProofError, TrustError};
use quorate_protocol::api::journal::GetReceipt;
use quorate_protocol::code::ErrorCode;
use quorate_protocol::receipt_proof::{ProvenReceipt, ReceiptProof, ReceiptProofError};
use quorate_review::{PROOF_MS_MAX, ReceiptLine};
use quorate_terminal::output::{remark, time};
use serde_json::json;
use std::path::{Path, PathBuf};

/// Attempts, a second apart, to get a checkpoint that more than half of the others have cosigned.
const COSIGNED_TRIES: usize = 5;

#[derive(Debug, clap::Subcommand)]
pub enum ReceiptCommand {
    /// Write a receipt from the home's journal to a file, with its proof
    ///
    /// The home keeps each receipt with its proof for 400 days, so this needs no custodian.
    Save {
        /// The custodian
        custodian: String,
        /// Entry of its log [default: the newest receipt's]
        #[arg(long, value_name = "N")]
        entry: Option<u64>,
        /// New file, usually named .tlog-proof
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
    },
    /// Verify a saved receipt offline
    ///
    /// It ends with exit code 2 if the receipt's keys are retired. Use --received then, or save the
    /// receipt again: the new file proves its entry's number and hash, but not its time (exit code
    /// 6).
    Verify {
        /// The file
        file: PathBuf,
        /// Log policy, as `quorate log policy` prints it [default: more than half of the other custodians of its time]
        #[arg(long, value_name = "FILE", conflicts_with = "received")]
        policy: Option<PathBuf>,
        #[command(flatten)]
        received: ReceivedArgs,
    },
}

pub async fn run(command: ReceiptCommand, context: &Context) -> CommandResult {
    match command {
        ReceiptCommand::Save { custodian, entry, out } => {
            let proof = prove(&custodian, entry, context).await?;
            let receipt = &proof.receipt;
            std::fs::write(&out, proof.to_string())
                .map_err(|e| Failure::file("write", &out, &e))?;
            context.done(&json!({"file": out, "receipt": receipt}), || {
                let (out, at) = (out.display(), time(receipt.time_ms));
                format!("Wrote {out}: entry {} of {}, {at}", receipt.entry, receipt.custodian)
            })
        }
        ReceiptCommand::Verify { file, policy, received } => {
            verify(&file, policy.as_deref(), &received.apply(context))
        }
    }
}

fn wrong(what: impl std::fmt::Display) -> Failure {
    let next = format!(
        "{RENEWED_NEXT}; otherwise keep it as evidence: either it was modified, or a custodian did not record the release"
    );
    Failure::new(Exit::Failed, "receipt_not_believed", what.to_string(), next)
}

async fn prove(
    custodian: &str,
    entry: Option<u64>,
    context: &Context,
) -> Result<ReceiptProof, Failure> {
    let deployment = context.deployment()?;
    let logs = super::logs(context)?;
    let place = logs.get(custodian)?;
    let own =
        |r: &&ReceiptLine| r.custodian == place.custodian && entry.is_none_or(|n| n == r.entry);
    let mut newest = None;
    let find = |line: Line| {
        newest = line.receipts().iter().filter(own).max().cloned().max(newest.take());
        Ok(())
    };
    journal::fetch_lines(&deployment, (&deployment.home()?.name, 0), find).await?;
    let receipt = &newest.ok_or_else(|| {
        let what = format!("the home's journal has no such receipt of {custodian}");
        Failure::new(Exit::Conflict, ErrorCode::NotFound, what, "homes keep receipts for 400 days")
    })?;
    let (policy, strict) = (logs.policy(None, 0)?, logs.policy(None, logs.majority())?);
    // The policy requires no cosignatures, so their dates do not matter.
    let now = None;
    let client = LogClient::new(place, logs.deployment, None);
    // If the home has kept the proof, no custodian is needed.
    let get = GetReceipt { custodian: place.custodian.clone(), entry: receipt.entry };
    let kept = deployment.home_operator()?.call(&get).await?;
    if let Some(text) = kept.proof {
        let proof = ReceiptProof::parse(text.as_bytes()).map_err(wrong)?;
        if proof.verify(&strict, now) != Err(TlogProofError::Trust(TrustError::Retired).into()) {
            proof.verify(&policy, now).map_err(wrong)?;
            return Ok(proof);
        }
        let newer = async { client.as_ref().ok()?.checkpoint().await.ok() };
        if newer.await.is_none() {
            remark(format!(
                "The proof has retired keys, and {custodian} serves no newer checkpoint."
            ));
            return Ok(proof);
        }
    }
    let client = client?;
    let mut note = client.checkpoint().await?;
    // If custodians are unreachable, a proof with fewer cosignatures is better than none.
    for _ in 0..COSIGNED_TRIES {
        if strict.verify(&note, now).is_ok() {
            break;
        }
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        note = client.checkpoint().await?;
    }
    let refused = |e: TrustError| undecided(&e).unwrap_or_else(|| wrong(&e));
    let size = policy.verify(&note, now).map_err(refused)?.checkpoint.size;
    if receipt.entry >= size {
        let what = format!("{custodian} has not published entry {}", receipt.entry);
        return Err(match receipt.time_ms.saturating_add(PROOF_MS_MAX) < now_ms() {
            true => wrong(format!("{what}, although its receipt is older than a minute")),
            false => Failure::new(Exit::Unavailable, "unpublished", what, "try again in a minute"),
        });
    }
    let source = client.hashes(receipt.entry, size).await?;
    let proof = ReceiptProof::make(receipt.clone(), &source, (note, size)).map_err(wrong)?;
    proof.verify(&policy, now).map_err(wrong)?;
    Ok(proof)
}

/// Returns why a checkpoint is not trusted, if that is what is wrong with a proof.
fn distrust(error: &ReceiptProofError) -> Option<&TrustError> {
    match error {
        ReceiptProofError::Proof(TlogProofError::Trust(why)) => Some(why),
        _ => None,
    }
}

fn lacks_signers(error: &ReceiptProofError) -> bool {
    matches!(distrust(error), Some(TrustError::Log { .. } | TrustError::Quorum { .. }))
}

/// Verifies a proof under the newest revision since the receipt's time that has its signers.
fn verify_by_revisions(proof: &ReceiptProof, context: &Context) -> Result<ProvenReceipt, Failure> {
    let none = || Failure::usage("neither --policy nor descriptors are given", TRUST_NEXT);
    let revisions = context.revisions()?.ok_or_else(none)?;
    let mut failure = None;
    for trusted in revisions.since(proof.receipt.time_ms) {
        let custodians = trusted.store.custodians();
        let keys = custodians.iter().map(|(id, d)| (&**d, trusted.keys_of(id, revisions.now_ms())));
        let logs = Logs::described(trusted.store.own().deployment, keys);
        let logs = logs.working_under(trusted.charter.as_ref());
        match proof.verify(&logs.policy(None, logs.majority())?, clock()) {
            Ok(proven) => {
                trusted.caveat().into_iter().for_each(remark);
                return Ok(proven);
            }
            Err(e) if failure.as_ref().is_none_or(lacks_signers) => failure = Some(e),
            Err(_) => {}
        }
    }
    Err(failure.map_or_else(none, |e| refusal(&e)))
}

fn refusal(error: &ReceiptProofError) -> Failure {
    if lacks_signers(error) {
        let failure = unknown_signer(error);
        return Failure { next: format!("leave out --policy; {}", failure.next), ..failure };
    }
    let mut failure = distrust(error).and_then(undecided).unwrap_or_else(|| wrong(error));
    if distrust(error) == Some(&TrustError::Retired) {
        failure.next = format!("{RECEIVED_NEXT}; otherwise {}", failure.next);
    }
    failure
}

fn verify(file: &Path, policy: Option<&Path>, context: &Context) -> CommandResult {
    let bytes = read_limited(file).map_err(|e| Failure::file("read", file, &e))?;
    let proof = ReceiptProof::parse(&bytes).map_err(wrong)?;
    let proven = match policy {
        Some(path) => proof.verify(&read_policy(path)?, clock()).map_err(|e| refusal(&e))?,
        None => verify_by_revisions(&proof, context)?,
    };
    let (entry, time_ms, trusted) = (proof.receipt.entry, proof.receipt.time_ms, &proven.trusted);
    let (custodian, size) = (&proven.custodian, trusted.checkpoint.size);
    let cosigned: Vec<&str> = trusted.cosigned.iter().map(|(k, _)| k.name().as_str()).collect();
    let value = json!({
        "deployment": proven.deployment, "custodian": custodian, "entry": entry,
        "time_ms": (!proven.is_retired).then_some(time_ms), "size": size, "cosigned": cosigned,
    });
    context.show(&value, || {
        let by = if cosigned.is_empty() { "nobody".into() } else { cosigned.join(", ") };
        let (at, log) = (time(time_ms), format!("of its log with {size} entries, cosigned by {by}"));
        match proven.is_retired {
            false => format!("{custodian} recorded this release at {at} as entry {entry}\n  {log}"),
            true => format!("{custodian} has this receipt's hash as entry {entry}\n  {log}\nThe receipt's key is retired, so only the entry shows what happened, and when: `quorate log show {custodian} --from {entry} --count 1 --key FILE`"),
        }
    })?;
    Ok(if proven.is_retired { Exit::Partial } else { Exit::Ok })
}

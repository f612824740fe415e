//! Fetches a log's newest checkpoint together with what its witnesses have seen.

use crate::client::LogClient;
use crate::logs::{LogSource, Logs};
use quorate_client::exit::{Exit, Failure};
use quorate_core::types::CustodianId;
use quorate_log::publish::{Checkpoint, Note, TlogPolicy};
use quorate_platform::boxed;
use quorate_platform::join_few;
use quorate_protocol::api::audit::WITNESSED;
use quorate_review::WitnessAnswer;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

pub const WAIT_S: u64 = 20;
/// After a witness failed, an honest custodian can serve an older checkpoint for 10 s.
const OUTDATED_MAX: Duration = Duration::from_secs(12);
const POLL: Duration = Duration::from_millis(500);

pub struct Witnessed {
    /// Unverified. It includes the cosignatures of witnesses that answered with this checkpoint.
    pub note: Note,
    pub answers: BTreeMap<CustodianId, Result<WitnessAnswer, Failure>>,
    /// Why the checkpoint is not confirmed, if it is not.
    pub doubt: Option<String>,
}

/// Polls for up to `wait` until the checkpoint is confirmed and has at least `least` entries.
///
/// An outdated checkpoint would count as a breach, so it gets 12 s even if `wait` ends sooner.
#[boxed(?Send)]
pub async fn fetch(
    client: &LogClient,
    (logs, policy): (&Logs, &TlogPolicy),
    least: u64,
    wait: Duration,
) -> Result<Witnessed, Failure> {
    let (log, until) = (&client.place, Instant::now() + wait);
    let witnesses: Vec<_> = logs.places.values().filter(|w| w.custodian != log.custodian).collect();
    let mut outdated_since = None;
    loop {
        let asked = Instant::now();
        // The witnesses come first, so that an honest log contains everything they name.
        let replies = join_few(witnesses.iter().map(|witness| ask(logs, witness, log))).await;
        let mut note = client.checkpoint().await?;
        let (mut answers, mut needed, mut doubt) = (BTreeMap::new(), least, None);
        for (witness, reply) in witnesses.iter().zip(replies) {
            match &reply {
                Ok(answer) => {
                    needed = needed.max(answer.checkpoint.size);
                    let line = answer.note.signatures().iter().find(|l| l.is_of(&witness.witness));
                    if let Some(line) = line.filter(|_| answer.note.text() == note.text()) {
                        // A full note is judged by the signatures that it has.
                        let _ = note.add(line.clone());
                    }
                }
                Err(e) => doubt = Some(e.what.clone()),
            }
            answers.insert(witness.custodian.clone(), reply);
        }
        let doubt = match policy.verify(&note, None).map(|trusted| trusted.checkpoint.size) {
            Ok(size) if size >= needed => doubt,
            Ok(size) => Some(format!("it shows {size} entries, but has signed for {needed}")),
            Err(e) => Some(e.to_string()),
        };
        let may_catch_up = Checkpoint::parse(note.text()).is_ok_and(|shown| shown.size < needed)
            && asked < *outdated_since.get_or_insert_with(Instant::now) + OUTDATED_MAX;
        if doubt.is_none() || (Instant::now() >= until && !may_catch_up) {
            return Ok(Witnessed { note, answers, doubt });
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Fetches the last checkpoint that `witness` cosigned of a former custodian, without verifying it.
#[boxed(?Send)]
pub async fn last_cosigned(
    logs: &Logs,
    witness: &LogSource,
    former: &CustodianId,
) -> Result<Option<Vec<u8>>, Failure> {
    let client = LogClient::new(witness, logs.deployment, None)?;
    match client.get(&WITNESSED.with(former), false).await {
        Ok(bytes) => Ok(Some(bytes.to_vec())),
        // The witness joined later, or never reached that custodian.
        Err(e) if e.exit == Exit::Conflict => Ok(None),
        Err(e) => Err(e),
    }
}

async fn ask(logs: &Logs, witness: &LogSource, log: &LogSource) -> Result<WitnessAnswer, Failure> {
    let reply = async {
        let client = LogClient::new(witness, logs.deployment, None)?;
        let bytes = client.get(&WITNESSED.with(&log.custodian), false).await?;
        WitnessAnswer::verify(&bytes, &log.log_keys, &witness.witness).ok_or_else(|| {
            Failure::usage(
                "a signature is wrong",
                "get the newest descriptors of both, and compare their fingerprints",
            )
        })
    };
    let name = &witness.custodian;
    reply
        .await
        .map_err(|e| Failure { what: format!("witness {name} gave no answer: {}", e.what), ..e })
}

//! `quorate audit drill`: reads a chat with every smallest set of custodians that may decrypt it, and
//! with every largest set that may not.

use super::to_json;
use crate::audit::{Dir, words};
use crate::commands::{Context, new_chat};
use crate::progress::Progress;
use crate::telegram::import::Observer;
use quorate_client::client::Client;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::now_ms;
use quorate_core::policy::Policy;
use quorate_core::types::{ChatId, CustodianId, PolicyId};
use quorate_protocol::api::drills::{DrilledKey, PostDrill};
use quorate_protocol::api::{Content, Message};
use quorate_review::{DRILL, DrillPaper, DrillTry, drill_sets, judge_drill};
use serde_json::json;
use std::collections::BTreeSet;
use std::path::PathBuf;

/// Messages that are read and compared.
const MESSAGES_MAX: usize = 256;

#[derive(Debug, clap::Args)]
pub struct DrillArgs {
    /// A chat of the keystore in use [default: a new one]
    #[arg(long, value_name = "ID")]
    chat: Option<ChatId>,
    /// Directory that `audit run` keeps, so that the next audit has the result, too
    #[arg(long, value_name = "DIR")]
    keep: Option<PathBuf>,
}

fn odd(e: impl std::fmt::Display) -> Failure {
    let next = "check that client and home have the same version";
    Failure::new(Exit::Failed, "bad_answer", e.to_string(), next)
}

/// Reads the chat with shares of these custodians only.
fn request(set: &BTreeSet<CustodianId>) -> PostDrill {
    let custodians = set.iter().map(ToString::to_string).collect();
    PostDrill { custodians, drill: true, nonce: None }
}

fn policy_of(key: &DrilledKey) -> Result<PolicyId, Failure> {
    key.policy.parse().map_err(odd)
}

/// Whether the keys of one policy could be combined, and their messages were the ones written.
fn judged(
    policy: PolicyId,
    set: BTreeSet<CustodianId>,
    keys: &[DrilledKey],
    (written, read): (&[Message], &[Message]),
) -> Result<DrillTry, Failure> {
    let mut own = Vec::new();
    for key in keys {
        if policy_of(key)? == policy {
            own.push(key);
        }
    }
    let epochs: BTreeSet<u32> = own.iter().map(|k| k.epoch).collect();
    let text = |all: &[Message]| -> Vec<(u64, Content)> {
        let of = all.iter().filter(|m| epochs.contains(&m.epoch));
        of.map(|m| (m.id, m.content.clone())).collect()
    };
    let closed = own.iter().find(|k| !k.opened);
    let why = match closed {
        Some(key) => key.why.clone(),
        None if text(written) != text(read) => Some("another text than was written".into()),
        None => None,
    };
    let mut releases = BTreeSet::new();
    for share in own.iter().filter(|k| k.opened).flat_map(|k| &k.shares) {
        let custodian = CustodianId::new(&share.custodian).map_err(odd)?;
        releases.extend(share.entry.map(|entry| (custodian, entry)));
    }
    Ok(DrillTry { policy, set, opened: closed.is_none() && why.is_none(), why, releases })
}

pub(crate) async fn run(args: &DrillArgs, context: &Context) -> CommandResult {
    let known = context.deployment()?.known(context.global.trust.as_deref())?;
    let policies: Vec<Policy> = known.map_or_else(Vec::new, |k| k.policies().to_vec());
    let client: Client = context.client()?;
    let chat = match &args.chat {
        Some(chat) => chat.to_string(),
        None => new_chat(&client, "drill", &hex::encode(rand::random::<[u8; 16]>())).await?,
    };
    let made_ms = now_ms();
    let written = client.page(&chat, 1, MESSAGES_MAX).await?.messages;
    // With any custodians: it shows which policies the keys were split under.
    let first = client.drill(&chat, &request(&BTreeSet::new())).await?;
    let used: BTreeSet<PolicyId> = first.keys.iter().map(policy_of).collect::<Result<_, _>>()?;
    let mut sets = Vec::new();
    for policy in policies.iter().filter(|p| used.contains(&p.id())) {
        sets.extend(drill_sets(policy).into_iter().map(|set| (policy.id(), set)));
    }
    let progress = Progress::of("drill", "sets", sets.len() as u64, context.output.json);
    let mut tries = Vec::with_capacity(sets.len());
    for (policy, set) in sets {
        let drilled = client.drill(&chat, &request(&set)).await?;
        let texts = (written.as_slice(), drilled.messages.as_slice());
        tries.push(judged(policy, set, &drilled.keys, texts)?);
        progress.advance(1, 1);
    }
    progress.end();
    let paper = DrillPaper { made_ms, chat: chat.parse().map_err(odd)?, tries };
    if let Some(keep) = &args.keep {
        Dir::open(keep)?.write(DRILL, &to_json(&paper)?)?;
    }
    let (view, findings, mut untold) = judge_drill(&paper, &policies.iter().collect::<Vec<_>>());
    let unknown = used.iter().filter(|id| !policies.iter().any(|p| p.id() == **id));
    untold.extend(unknown.map(|id| format!("policy {id} is not in the policy file known here")));
    let tries = &paper.tries;
    let value = json!({"chat": chat, "drill": view, "tries": tries, "findings": findings, "untold": untold});
    context.show(&value, || {
        let mut out = format!("chat {chat}");
        for (opened, verb) in [(true, "could read"), (false, "could not read")] {
            let sets = tries.iter().filter(|t| t.opened == opened);
            let names =
                |t: &DrillTry| t.set.iter().map(CustodianId::as_str).collect::<Vec<_>>().join("+");
            let sets: Vec<_> = sets.map(names).collect();
            if !sets.is_empty() {
                out += &format!("\n  {verb}: {}", sets.join(", "));
            }
        }
        out += &format!("\n  {}{}", words::drill(&view), words::findings(findings.iter()));
        out + &untold.iter().map(|what| format!("\n  INCONCLUSIVE  {what}")).collect::<String>()
    })?;
    Ok(match (findings.is_empty(), untold.is_empty()) {
        (false, _) => Exit::Failed,
        (true, false) => Exit::Usage,
        (true, true) => Exit::Ok,
    })
}

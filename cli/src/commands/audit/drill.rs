//! `quorate audit drill`: reads a chat with every smallest set of custodians that may decrypt it, and
//! with every largest set that may not.

use super::known_policies;
use crate::audit::{Dir, collect, files::to_json, text};
use crate::commands::Context;
use crate::commands::names::ChatArg;
use crate::progress::Progress;
use crate::sample::new_chat;
use quorate_client::client::Client;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::now_ms;
use quorate_core::policy::Policy;
use quorate_core::types::{ChatId, CustodianId, PolicyId};
use quorate_protocol::api::drills::{DrilledKey, PostDrill, ShareAnswer};
use quorate_protocol::api::{Content, Message};
use quorate_protocol::code::ErrorCode;
use quorate_review::{
    Check, DRILL, DrillAttempt, DrillReport, Inconclusive, drill_sets, judge_drill,
};
use serde_json::json;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};

const MESSAGES_MAX: usize = 256;

#[derive(Debug, clap::Args)]
pub struct DrillArgs {
    /// A chat of the keystore in use [default: a new one]
    #[arg(long, value_name = "CHAT")]
    chat: Option<ChatArg>,
    /// Save the result in the directory of `audit run`, for the next audit
    #[arg(long, value_name = "DIR")]
    keep: Option<PathBuf>,
}

fn malformed(e: impl std::fmt::Display) -> Failure {
    let next = "check that client and home have the same version";
    Failure::new(Exit::Failed, "bad_answer", e.to_string(), next)
}

/// Reads the chat with shares of these custodians only.
fn request(set: &BTreeSet<CustodianId>) -> PostDrill {
    let custodians = set.iter().map(ToString::to_string).collect();
    PostDrill { custodians, drill: true, nonce: None }
}

/// Checks that the keys of one policy were recovered and that their messages are intact.
fn evaluate(
    policy: PolicyId,
    set: BTreeSet<CustodianId>,
    keys: &[DrilledKey],
    (written, read): (&[Message], &[Message]),
) -> DrillAttempt {
    let own: Vec<_> = keys.iter().filter(|key| key.policy == policy).collect();
    let epochs: BTreeSet<u32> = own.iter().map(|k| k.epoch).collect();
    let text = |all: &[Message]| -> Vec<(u64, Content)> {
        let of = all.iter().filter(|m| epochs.contains(&m.epoch));
        of.map(|m| (m.id, m.content.clone())).collect()
    };
    let closed = own.iter().find(|k| !k.opened);
    let why = match closed {
        Some(key) => key.why.clone(),
        None if text(written) != text(read) => Some("the text differs from the original".into()),
        None => None,
    };
    let shares = own.iter().filter(|k| k.opened).flat_map(|k| &k.shares);
    let releases = shares.filter_map(|s| Some((s.custodian.clone(), s.entry?))).collect();
    DrillAttempt { policy, set, opened: closed.is_none() && why.is_none(), why, releases }
}

struct DrillOutcome {
    report: DrillReport,
    /// The policies of the chat's keys.
    used: BTreeSet<PolicyId>,
    /// Why an authorised set failed, if a custodian was frozen or could not be reached.
    unavailable: Option<String>,
}

/// Makes a drill for `audit run`. An unavailable custodian makes it impossible, not a finding.
pub(super) async fn for_audit(dir: &Dir, wait: Duration, context: &Context) -> Result<(), Failure> {
    let outcome = perform(None, &known_policies(context)?, wait, context).await?;
    match outcome.unavailable {
        Some(why) => {
            Err(Failure::new(Exit::Unavailable, ErrorCode::Unavailable, why, Check::Drill.next()))
        }
        None => keep(dir, &outcome.report),
    }
}

fn keep(dir: &Dir, report: &DrillReport) -> Result<(), Failure> {
    dir.replace(DRILL, &to_json(report)?)?;
    collect::record_inputs(dir)
}

/// Tries every set. Repeats failed authorised ones for up to `wait`: shares may be in transit.
async fn perform(
    chat: Option<ChatId>,
    policies: &[Policy],
    wait: Duration,
    context: &Context,
) -> Result<DrillOutcome, Failure> {
    let client: Client = context.client()?;
    let chat = match chat {
        Some(chat) => chat.to_string(),
        None => new_chat(&client, "drill", &hex::encode(rand::random::<[u8; 16]>())).await?,
    };
    let made_ms = now_ms();
    let written = client.page(&chat, 1, MESSAGES_MAX).await?.messages;
    // An unrestricted read shows which policies the keys were split under.
    let first = client.drill(&chat, &request(&BTreeSet::new())).await?;
    let used: BTreeSet<PolicyId> = first.keys.iter().map(|key| key.policy).collect();
    let mut sets = Vec::new();
    for policy in policies.iter().filter(|p| used.contains(&p.id())) {
        sets.extend(drill_sets(policy).into_iter().map(|set| (policy, set)));
    }
    let progress = Progress::of("drill", "sets", sets.len() as u64, context.output.json);
    let mut tries = Vec::with_capacity(sets.len());
    let (until, mut unavailable) = (Instant::now() + wait, None);
    for (policy, set) in sets {
        loop {
            let drilled = client.drill(&chat, &request(&set)).await?;
            let texts = (written.as_slice(), drilled.messages.as_slice());
            let tried = evaluate(policy.id(), set.clone(), &drilled.keys, texts);
            let failed = !tried.opened && policy.satisfied_by(&set);
            if failed && Instant::now() < until {
                tokio::time::sleep(Duration::from_secs(1)).await;
                continue;
            }
            let mut shares = drilled.keys.iter().flat_map(|key| &key.shares);
            if failed
                && shares
                    .any(|s| matches!(s.answer, ShareAnswer::Refused | ShareAnswer::Unreachable))
            {
                unavailable.clone_from(&tried.why);
            }
            tries.push(tried);
            break;
        }
        progress.advance(1, 1);
    }
    progress.end();
    let report = DrillReport { made_ms, chat: chat.parse().map_err(malformed)?, tries };
    Ok(DrillOutcome { report, used, unavailable })
}

pub(crate) async fn run(args: &DrillArgs, context: &Context) -> CommandResult {
    let policies = known_policies(context)?;
    let chat = match &args.chat {
        Some(given) => Some(context.chat(given).await?),
        None => None,
    };
    let DrillOutcome { report, used, .. } =
        perform(chat, &policies, Duration::ZERO, context).await?;
    if let Some(dir) = &args.keep {
        keep(&Dir::open(dir)?, &report)?;
    }
    let (view, findings, mut inconclusive) =
        judge_drill(&report, &policies.iter().collect::<Vec<_>>());
    let unknown = used.iter().filter(|id| !policies.iter().any(|p| p.id() == **id));
    inconclusive.extend(unknown.map(|id| format!("policy {id} is not in the charter known here")));
    let explain = |what| {
        Inconclusive::new(Check::Drill, "auditor", what)
            .with_next("ask the home's operator for the newest charter")
    };
    let inconclusive: Vec<_> = inconclusive.into_iter().map(explain).collect();
    let (chat, tries) = (report.chat, &report.tries);
    let value = json!({"chat": chat, "drill": view, "tries": tries, "findings": findings, "inconclusive": inconclusive});
    context.show(&value, || {
        let mut out = format!("chat {chat}");
        for (opened, verb) in [(true, "could read"), (false, "could not read")] {
            let sets = tries.iter().filter(|t| t.opened == opened);
            let names = |t: &DrillAttempt| {
                t.set.iter().map(CustodianId::as_str).collect::<Vec<_>>().join("+")
            };
            let sets: Vec<_> = sets.map(names).collect();
            if !sets.is_empty() {
                out += &format!("\n  {verb}: {}", sets.join(", "));
            }
        }
        out += &format!("\n  {}{}", text::drill(&view), text::findings(&findings));
        out + &text::inconclusive(&inconclusive)
    })?;
    Ok(match (findings.is_empty(), inconclusive.is_empty()) {
        (false, _) => Exit::Failed,
        (true, false) => Exit::Usage,
        (true, true) => Exit::Ok,
    })
}

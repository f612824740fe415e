//! `quorate audit drill`: reads a chat with every smallest set of custodians that may decrypt it, and
//! with every largest set that may not.

use super::fetch::lock;
use super::{client_at, known_policies};
use crate::commands::Context;
use crate::commands::names::ChatArg;
use crate::sample::new_chat;
use quorate_audit::collect::checkpoint::WAIT_S;
use quorate_audit::{Dir, collect, files::to_json, text};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::now_ms;
use quorate_core::types::{ChatId, CustodianId, Dates, HomeId, PolicyId};
use quorate_protocol::api::drills::{DrilledKey, PostDrill, ShareAnswer};
use quorate_protocol::api::{Content, Message};
use quorate_review::{
    Check, DRILL, DrillAttempt, DrillReport, DrillView, Finding, Inconclusive, drill_sets,
    home_file, judge_drill, unavailable,
};
use quorate_terminal::progress::Progress;
use serde_json::json;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};

const MESSAGES_MAX: usize = 256;

#[derive(Debug, clap::Args)]
pub struct DrillArgs {
    /// A chat of the keystore in use. The drill opens all its dates to the home [default: a new one, at the account's home or at --home]
    #[arg(long, value_name = "CHAT")]
    chat: Option<ChatArg>,
    /// Save the result in the directory of `audit run`, for the next audit
    #[arg(long, value_name = "DIR")]
    keep: Option<PathBuf>,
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

/// Explains why an authorised set failed, unless a custodian's share is lost or false.
fn obstacles(keys: &[DrilledKey]) -> Vec<Inconclusive> {
    let shares = || keys.iter().filter(|key| !key.opened).flat_map(|key| &key.shares);
    if shares().any(|s| matches!(s.answer, ShareAnswer::Lost | ShareAnswer::False)) {
        return Vec::new();
    }
    // After a refusal the home stops waiting, so the others only seem unreachable.
    let is_refusal = |answer| matches!(answer, ShareAnswer::Frozen | ShareAnswer::Refused);
    let has_refusal = shares().any(|s| is_refusal(s.answer));
    let causes = shares().filter(|s| is_refusal(s.answer) || !has_refusal);
    causes.filter_map(|s| unavailable(Check::Drill, &s.custodian, s.answer)).collect()
}

struct DrillOutcome {
    /// Without the sets that failed for one of the `obstacles`.
    report: DrillReport,
    view: DrillView,
    findings: Vec<Finding>,
    /// Why sets could not be tried. A frozen or absent custodian is not a finding.
    obstacles: BTreeSet<Inconclusive>,
}

/// Makes a drill for `audit run`. Returns its obstacles, unless it was kept.
pub(super) async fn for_audit(
    home: &HomeId,
    dir: &Dir,
    wait: Duration,
    context: &Context,
) -> Result<Vec<Inconclusive>, Failure> {
    let outcome = perform((Some(home), None), Some(dir), wait, context).await?;
    Ok(if outcome.findings.is_empty() { Vec::from_iter(outcome.obstacles) } else { Vec::new() })
}

/// Tries every set, and keeps the result in `dir` if it is complete or has a finding.
///
/// Repeats failed authorised sets for up to `wait`: shares may be in transit.
async fn perform(
    (home, chat): (Option<&HomeId>, Option<ChatId>),
    dir: Option<&Dir>,
    wait: Duration,
    context: &Context,
) -> Result<DrillOutcome, Failure> {
    let ((home, client), policies) = (client_at(home, context)?, known_policies(context)?);
    let id = match chat {
        Some(id) => id,
        None => {
            let new = new_chat(&client, "drill", &hex::encode(rand::random::<[u8; 16]>())).await?;
            let id = new.parse().map_err(Failure::bad_answer)?;
            dir.map(|dir| collect::record_test_chats(dir, [id])).transpose()?;
            id
        }
    };
    let client = client.with_old(&[id], Dates::ALL);
    let (chat, made_ms) = (id.to_string(), now_ms());
    let written = client.page(&chat, 1, MESSAGES_MAX).await?.messages;
    // An unrestricted read shows which policies the keys were split under.
    let first = client.drill(&chat, &request(&BTreeSet::new())).await?;
    let (mut sets, mut blocked) = (Vec::new(), BTreeSet::new());
    for id in BTreeSet::from_iter(first.keys.iter().map(|key| key.policy)) {
        match policies.iter().find(|policy| policy.id() == id) {
            Some(policy) => sets.extend(drill_sets(policy).into_iter().map(|set| (policy, set))),
            None => {
                let what = format!("policy {id} is not in the charter known here");
                let next = "ask the home's operator for the newest charter";
                blocked.insert(Inconclusive::new(Check::Drill, "auditor", what, next));
            }
        }
    }
    let progress = Progress::of("drill", "sets", sets.len() as u64, context.output.json);
    let mut tries = Vec::with_capacity(sets.len());
    let until = Instant::now() + wait;
    for (policy, set) in sets {
        loop {
            let drilled = client.drill(&chat, &request(&set)).await?;
            let read = drilled.messages.iter().map(|message| message.parse());
            let read = read.collect::<Result<Vec<_>, _>>().map_err(Failure::bad_answer)?;
            let texts = (written.as_slice(), read.as_slice());
            let tried = evaluate(policy.id(), set.clone(), &drilled.keys, texts);
            let failed = !tried.opened && policy.satisfied_by(&set);
            let mut shares = drilled.keys.iter().flat_map(|key| &key.shares);
            let is_frozen = shares.any(|share| share.answer == ShareAnswer::Frozen);
            if failed && !is_frozen && Instant::now() < until {
                tokio::time::sleep(Duration::from_secs(1)).await;
                continue;
            }
            let own = Vec::from_iter(drilled.keys.into_iter().filter(|k| k.policy == policy.id()));
            let causes = if failed { obstacles(&own) } else { Vec::new() };
            tries.extend(causes.is_empty().then_some(tried));
            blocked.extend(causes);
            break;
        }
        progress.advance(1, 1);
    }
    progress.end();
    let report = DrillReport { made_ms, home, chat: id, tries };
    let (view, findings, untried) = judge_drill(&report, &Vec::from_iter(&policies));
    if blocked.is_empty() {
        blocked.extend(untried);
    }
    if let Some(dir) = dir.filter(|_| blocked.is_empty() || !findings.is_empty()) {
        dir.replace(&home_file(&report.home, DRILL), &to_json(&report)?)?;
        collect::record_inputs(dir)?;
    }
    Ok(DrillOutcome { report, view, findings, obstacles: blocked })
}

pub(crate) async fn run(args: &DrillArgs, context: &Context) -> CommandResult {
    let (home, chat, wait) = match &args.chat {
        Some(given) => {
            let (chat, client) = context.chat_to_open(given).await?;
            (client.home().cloned(), Some(chat), Duration::ZERO)
        }
        None => (None, None, Duration::from_secs(WAIT_S)),
    };
    let dir = args.keep.as_deref().map(Dir::open).transpose()?;
    let _lock = dir.as_ref().map(lock).transpose()?;
    let DrillOutcome { report, view, findings, obstacles: inconclusive } =
        perform((home.as_ref(), chat), dir.as_ref(), wait, context).await?;
    let (home, chat, tries) = (&report.home, report.chat, &report.tries);
    let value = json!({"home": home, "chat": chat, "drill": view, "tries": tries, "findings": findings, "inconclusive": inconclusive});
    context.show(&value, || {
        let mut out = format!("chat {chat} at home {home}");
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

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::KeyId;
    use quorate_protocol::api::drills::DrilledShare;

    #[test]
    fn a_failed_set_is_explained_by_its_cause_and_a_lost_share_is_never_excused() {
        use ShareAnswer::{False, Frozen, Good, Lost, Unreachable};
        let explain = |answers: [ShareAnswer; 2]| {
            let share = |(name, answer)| {
                let custodian = CustodianId::new(name).unwrap();
                DrilledShare { custodian, answer, entry: None, proof: None }
            };
            let shares = ["ch", "is"].into_iter().zip(answers).map(share).collect();
            let (key, policy) = (KeyId([1; 16]), PolicyId([2; 32]));
            let key = DrilledKey {
                key,
                epoch: 0,
                policy,
                generation: 0,
                opened: false,
                why: None,
                shares,
            };
            Vec::from_iter(obstacles(&[key]).into_iter().map(|gap| gap.what))
        };
        assert_eq!(
            explain([Frozen, Unreachable]),
            ["ch is frozen, and releases no share for a test"]
        );
        assert_eq!(
            explain([Good, Unreachable]),
            ["is did not answer the home during a test, or when the home sent its share"]
        );
        for answers in [[Lost, Unreachable], [Frozen, False], [Good, Good]] {
            assert_eq!(explain(answers), [""; 0]);
        }
    }
}

//! Makes this cluster the only one of its home that custodians serve.

use super::restore::ask_enough;
use super::shards::{catch_up, commit, commit_everywhere};
use crate::error::{Result, invalid, no_quorum, not_done, quorum_error, quorum_problem};
use crate::forward::Home;
use futures::future::try_join_all;
use quorate_core::policy::Policy;
use quorate_core::types::{ChatId, CustodianId, WallMs};
use quorate_home::METADATA_MS_MAX;
use quorate_home::backup::compare::{ForeignKeys, known_chats, page_of_chats};
use quorate_home::backup::restore_row;
use quorate_home::command::{BackupStep, RestoreStep};
use quorate_home::moves::state::{key_counts, missed_policies_in_use, next_splits};
use quorate_home::quorum::join_names;
use quorate_home::rows::{Incarnation, ShardPhase};
use quorate_http::home_api::HomeError;
use quorate_platform::{join_few, system_rng};
use quorate_protocol::backup::{BackupRequest, InventoryRequest, RestoreRequest};
use quorate_protocol::binary::Binary;
use quorate_protocol::peer::{KEYS_PER_REQUEST_MAX, KeyRef, reshare_step, to_custodian};
use quorate_protocol::takeover::{
    CheckedKeys, ClusterToken, FoundOrphans, PreparedTakeover, SignedTakeover, TakeoverRequest,
    Takeovers, decide, next_number,
};
use rand::RngExt;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const ANSWER_MS_MAX: u64 = 4_000;
const NOT_BEGUN: &str = "the takeover cannot begin";

/// What each custodian answered, or why it did not.
type Reports = BTreeMap<CustodianId, Result<Takeovers, String>>;

/// Refuses the steps of backups and restores that only the served cluster may take.
pub async fn admit(home: &Home, request: &BackupRequest) -> Result<()> {
    match request {
        BackupRequest::Restore(..) | BackupRequest::Verify(..) | BackupRequest::Chunk(_)
            if home.parts.cx.config.is_drill =>
        {
            Ok(())
        }
        _ if home.parts.cx.config.is_drill => Err(HomeError::Drill.into()),
        BackupRequest::Restore(_, RestoreRequest::Finish) => {
            catch_up(home, 0).await?;
            let failed = "the restore cannot end, because this cluster has not taken over";
            let won = home.parts.cx.custodians.incarnation()?.won;
            require_serving(home, failed, &ask(home, None).await, (won, true)).map(drop)
        }
        // A repeated restore that had ended asks only for the losses, and must not report success.
        BackupRequest::Restore(
            _,
            RestoreRequest::Compare { .. } | RestoreRequest::Losses { .. },
        ) => {
            catch_up(home, 0).await?;
            home.parts.cx.require_not_replaced()
        }
        BackupRequest::Restore(..)
        | BackupRequest::Takeover(_)
        | BackupRequest::Verify(..)
        | BackupRequest::Disable => Ok(()),
        _ => {
            let refuse = |phase: ShardPhase| match phase.why_closed() {
                Some(why) if home.parts.cx.has_phase(phase) => Err(not_done(why)),
                _ => Ok(()),
            };
            refuse(ShardPhase::Recovered)?;
            home.parts.cx.require_served().await?;
            refuse(ShardPhase::Restoring)
        }
    }
}

pub async fn answer(home: &Home, request: TakeoverRequest) -> Result<Value> {
    catch_up(home, 0).await?;
    Ok(match request {
        TakeoverRequest::Prepare { identity, yields } => {
            json!(prepare(home, identity.0, yields).await?)
        }
        TakeoverRequest::Submit(step) => json!(submit(home, step).await?),
        TakeoverRequest::CheckKeys { shard, cursor } => {
            json!(check_keys(home, shard, cursor.0).await?)
        }
        TakeoverRequest::FindOrphans { after } => json!(find_orphans(home, after).await?),
        TakeoverRequest::BeginComparison => json!(begin_comparison(home).await?),
    })
}

async fn ask(home: &Home, step: Option<Box<SignedTakeover>>) -> Reports {
    let (cx, request) = (&home.parts.cx, &to_custodian::Takeover(step));
    let ask = |id: CustodianId| async move {
        let report = cx.custodians.ask(&id, request.clone(), ANSWER_MS_MAX).await;
        (id, report.map(|known| *known).map_err(|e| e.to_string()))
    };
    join_few(cx.transport.custodians().into_keys().map(ask)).await.into_iter().collect()
}

/// Returns the policy for new keys, and those of stored keys whose custodians are all trusted.
///
/// A backup can be from before a move, so a policy with a custodian that has left is not in use.
fn policies_in_use(home: &Home) -> Result<Vec<Arc<Policy>>> {
    let (cx, mut stored) = (&home.parts.cx, BTreeMap::new());
    for shard in &cx.shards {
        for (class, _) in shard.view(key_counts)? {
            stored.insert(class.policy, cx.known_policy(shard, &class.policy)?);
        }
    }
    let is_trusted = |policy: &Arc<Policy>| {
        policy.custodians().iter().all(|id| cx.custodians.descriptor(id).is_ok())
    };
    let own = Arc::new(cx.config.charter.policies().target.policy.clone());
    Ok([own].into_iter().chain(stored.into_values().filter(is_trusted)).collect())
}

/// Returns the custodians whose report `counts`, if they open and block every policy in use.
fn require_deciding(
    home: &Home,
    failed: &str,
    reports: &Reports,
    counts: impl Fn(&Takeovers) -> bool,
) -> Result<BTreeSet<CustodianId>> {
    let counted = reports.iter().filter(|(_, report)| report.as_ref().is_ok_and(&counts));
    let counted = BTreeSet::from_iter(counted.map(|(id, _)| id.clone()));
    let policies = policies_in_use(home)?;
    let Some(policy) = policies.iter().find(|policy| !decide(policy, &counted)) else {
        return Ok(counted);
    };
    let (lacking, members) = (&policy.custodians() - &counted, join_names(&policy.custodians()));
    let mut detail = format!("{failed}: it needs enough of {members} to open and to block a key");
    for (id, report) in reports.iter().filter(|(id, _)| lacking.contains(*id)) {
        detail += &match report.as_ref().map(Takeovers::newest) {
            Ok(Some(other)) => format!("; custodian {id} follows takeover {}", other.body.number),
            Ok(None) => format!("; custodian {id} knows no takeover"),
            Err(why) => format!("; {why}"),
        };
    }
    Err(quorum_error(detail, quorum_problem(&no_quorum(policy, counted, lacking))))
}

fn require_serving(
    home: &Home,
    failed: &str,
    reports: &Reports,
    (number, is_confirmed): (u64, bool),
) -> Result<BTreeSet<CustodianId>> {
    let own = home.parts.cx.custodians.incarnation()?;
    let serves = |known: &Takeovers| {
        known.newest().map(|step| &step.body).is_some_and(|newest| {
            (Some(newest.cluster), newest.number) == (own.id(), number)
                && (newest.is_confirmed || !is_confirmed)
        })
    };
    require_deciding(home, failed, reports, serves).or_else(|e| require_not_lost(home).and(Err(e)))
}

fn require_not_lost(home: &Home) -> Result<()> {
    let custodians = &home.parts.cx.custodians;
    let own = custodians.incarnation()?;
    match custodians.confirmed_takeover().filter(|confirmed| own.has_lost_to(confirmed)) {
        Some(winner) => Err(HomeError::Replaced { takeover: winner.number }.into()),
        None => Ok(()),
    }
}

async fn prepare(home: &Home, identity: [u8; 32], yields: bool) -> Result<PreparedTakeover> {
    let own = home.parts.cx.transport.own_descriptor();
    let Some(own) = own.filter(|own| own.identity_key.0 == identity) else {
        return Err(invalid(format!(
            "this is not the identity key of home {}; use identity.key from its entity's directory",
            home.parts.cx.config.home
        )));
    };
    // A restore prepares before it loads the files, and submits its claim afterwards.
    let is_restore = yields && home.parts.cx.shards[0].view(restore_row)?.is_some();
    let is_recovered = home.parts.cx.has_phase(ShardPhase::Recovered);
    // The shards of one node can be at different steps of a restore.
    if is_recovered && home.awaits_restore() {
        return Err(invalid(
            "this node lacks the end of its restore; restore into new, empty nodes",
        ));
    }
    if !is_restore && !is_recovered && home.parts.cx.is_empty() {
        return Err(invalid(
            "this cluster has no chats, so a takeover would leave users with an empty home; point client.toml at the right cluster, or run `quorate home restore`",
        ));
    }
    let (custodians, reports) = (&home.parts.cx.custodians, ask(home, None).await);
    if yields {
        require_not_lost(home)?;
    }
    require_deciding(home, NOT_BEGUN, &reports, |_| true)?;
    let newest = reports.values().flatten().filter_map(Takeovers::newest);
    let previous = newest.filter(|step| custodians.is_genuine(step)).max_by_key(|s| s.body.number);
    let former_identities = u8::try_from(own.former_identities.len()).unwrap_or(u8::MAX);
    let claimed = next_number(previous, former_identities);
    let token = Some(ClusterToken(system_rng().random()));
    commit(home, 0, &BackupStep::Incarnation(Incarnation { token, claimed, won: 0 })).await?;
    let cluster = custodians.incarnation()?.id();
    let cluster = cluster.ok_or_else(|| not_done("cannot read the cluster's id"))?;
    Ok(PreparedTakeover { cluster, previous: previous.cloned(), former_identities })
}

async fn submit(home: &Home, step: Box<SignedTakeover>) -> Result<BTreeSet<CustodianId>> {
    let body = step.body.clone();
    if !body.is_confirmed {
        // Loading may have taken hours, and a claim that fails can still block the old home.
        require_deciding(home, NOT_BEGUN, &ask(home, None).await, |_| true)?;
    }
    let failed = "the takeover is unfinished, and some custodians may refuse the old home";
    let serving = require_serving(
        home,
        failed,
        &ask(home, Some(step)).await,
        (body.number, body.is_confirmed),
    )?;
    let won = Incarnation { won: body.number, ..Incarnation::default() };
    commit_everywhere(home, &BackupStep::Incarnation(won)).await?;
    Ok(serving)
}

/// Gives all shards of a recovered home the time of the one that is furthest behind.
async fn begin_comparison(home: &Home) -> Result<Option<WallMs>> {
    let mut times = Vec::new();
    for shard in &home.parts.cx.shards {
        if shard.phase()? == ShardPhase::Recovered {
            times.extend(shard.view(restore_row)?.map(|row| row.backup_ms));
        }
    }
    let Some(from_ms) = times.into_iter().min() else { return Ok(None) };
    commit_everywhere(home, &BackupStep::Restore(from_ms, RestoreStep::Begin)).await?;
    Ok(Some(from_ms))
}

/// Finds the keys that were destroyed while another cluster was served.
async fn check_keys(home: &Home, number: u32, mut cursor: Vec<u8>) -> Result<CheckedKeys> {
    let cx = &home.parts.cx;
    let shard = cx.shards.get(number as usize).ok_or_else(|| invalid("there is no such shard"))?;
    if number == 0 && cursor.is_empty() {
        let trusted = cx.transport.custodians();
        join_few(trusted.keys().map(|id| cx.custodians.make_first_contact(id))).await;
    }
    let splits = shard.view(|kv| next_splits(kv, &mut cursor, KEYS_PER_REQUEST_MAX))?;
    let keys =
        &Vec::from_iter(splits.iter().map(|(k, _)| KeyRef { chat: k.chat, key_id: k.key_id }));
    let mut trusted = BTreeSet::from_iter(cx.transport.custodians().into_keys());
    trusted.retain(|id| !keys.is_empty() && cx.custodians.answers(id));
    let ask = |id: CustodianId| async move {
        match cx.ask_reshare(&id, reshare_step::Holdings(keys.clone()), ANSWER_MS_MAX).await {
            Ok(Ok(held)) => Some((id, held.keys)),
            _ => None,
        }
    };
    let answers =
        BTreeMap::from_iter(join_few(trusted.into_iter().map(ask)).await.into_iter().flatten());
    let (mut lost, active) = (BTreeSet::new(), cx.active_policy());
    let charter = cx.config.charter.policies();
    let missed = shard.view(missed_policies_in_use)?;
    let missed = missed.iter().map(|id| cx.known_policy(shard, id)).collect::<Result<Vec<_>>>()?;
    for (at, (key, row)) in splits.iter().enumerate() {
        let holders = answers.iter().filter(|(_, held)| held.get(at).is_some_and(Option::is_some));
        let holders = BTreeSet::from_iter(holders.map(|(id, _)| id.clone()));
        let policy = cx.known_policy(shard, &row.policy)?;
        let possible = [&*policy, &*active.policy, &charter.target.policy];
        let mut possible = possible.into_iter().chain(missed.iter().map(Arc::as_ref));
        if !possible.any(|policy| policy.satisfied_by(&holders)) {
            lost.insert(key.chat);
        }
    }
    let next = match cursor.is_empty() {
        true => (number + 1 < cx.shard_count()).then(|| (number + 1, Binary::default())),
        false => Some((number, Binary(cursor))),
    };
    Ok(CheckedKeys { lost, next })
}

/// Records the keys that were split for a page of chats while another cluster was served.
///
/// With that cluster's disks, they open messages that users may delete here.
async fn find_orphans(home: &Home, after: Option<ChatId>) -> Result<FoundOrphans> {
    let (cx, in_use, mut chats) = (&home.parts.cx, policies_in_use(home)?, BTreeSet::new());
    let policies = &Vec::<&Policy>::from_iter(in_use.iter().map(Arc::as_ref));
    for shard in &cx.shards {
        chats.extend(shard.view(|kv| known_chats(kv, after.as_ref()))?);
    }
    let (chats, next) = page_of_chats(chats);
    // This cluster may have forgotten older keys of its own.
    let since_ms = cx.clock.wall().saturating_sub(METADATA_MS_MAX);
    let find = |chat: ChatId| async move {
        let asked = InventoryRequest { chat, keys: Vec::new(), since_ms, from_statement: u64::MAX };
        let answers = ask_enough(home, policies[0], to_custodian::Inventory(asked)).await?;
        let shard = cx.shard(&chat);
        let ForeignKeys { keys, unanswered } =
            shard.view(|kv| ForeignKeys::find(kv, policies, &answers))?;
        if !keys.is_empty() {
            commit(home, shard.number, &BackupStep::Orphans(chat, keys)).await?;
        }
        Result::<BTreeSet<CustodianId>>::Ok(unanswered)
    };
    let unanswered = try_join_all(chats.into_iter().map(find)).await?;
    Ok(FoundOrphans { unanswered: unanswered.into_iter().flatten().collect(), next })
}

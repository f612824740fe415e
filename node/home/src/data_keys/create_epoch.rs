//! Opens epochs by driving the engine's [`Opening`], one at a time for each chat.

use crate::access::Author;
use crate::context::leases::LeasedKey;
use crate::data_keys::DataKeys;
use crate::data_keys::deliver_shares::Delivery;
use crate::data_keys::openings::DeliveryGuard;
use crate::error::{OperationError, Result, no_quorum, not_done, quorum_error, quorum_problem};
use crate::relay::relay_tip;
use crate::shard::{Shard, sleep_ms};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use quorate_authz::envelope::Envelope;
use quorate_authz::grant::KeyFacts;
use quorate_core::policy::{Margins, Policy};
use quorate_core::types::{
    ChatId, CustodianId, EpochNo, KeyEpoch, KeyId, KeyTerms, PROFILE_EPOCH, SessionId,
};
use quorate_home::command::EpochAck;
use quorate_home::deletion::rows::Deadline;
use quorate_home::deletion::timers::{Writing, expiry_fits};
use quorate_home::lease::NewLease;
use quorate_home::opening::{self, Effect, End, EpochTarget, IntentError, KeySplitError, Opening};
use quorate_home::quorum::{NoQuorum, join_names};
use quorate_home::rows::ChatRow;
use quorate_home::{Command, EPOCH_AGE_MS_MAX, EPOCH_RECORDS_MAX, dates, read};
use quorate_http::home_api::HomeError;
use quorate_platform::system_rng;
use quorate_protocol::api::QuorumProblem;
use quorate_protocol::peer::{KeyRef, SealSession, StoreOutcome};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Attempts to find or open an epoch before the write fails.
const ATTEMPTS_MAX: usize = 6;
/// Writes to an epoch stop this long before its age limit, to allow for clock skew between leaders.
const AGE_SLACK_MS: u64 = 1_000;

/// Returns the key of an open epoch that has room for `what` and that `who` may write to.
///
/// Opens a new epoch if the current one is full or too old, if its expiry does not fit the
/// timer, or if its key cannot be obtained.
pub async fn writable_key(
    data_keys: &Arc<DataKeys>,
    shard: &Shard,
    chat: &ChatId,
    what: Writing,
    who: &Author,
) -> Result<(KeyRef, LeasedKey)> {
    writable_key_from(data_keys, shard, chat, None, what, who, None).await
}

/// Like [`writable_key`], but starts with the chat's row if the caller has just read it.
///
/// `edit` is the statement of an edit, with which custodians accept the message's own expiry.
pub async fn writable_key_from(
    data_keys: &Arc<DataKeys>,
    shard: &Shard,
    chat: &ChatId,
    mut known: Option<ChatRow>,
    what: Writing,
    who: &Author,
    edit: Option<&Envelope>,
) -> Result<(KeyRef, LeasedKey)> {
    if what == Writing::PROFILE {
        return Box::pin(profile_key(data_keys, shard, chat, who)).await;
    }
    let cx = &data_keys.cx;
    let mut unobtainable: Option<KeyId> = None;
    for _ in 0..ATTEMPTS_MAX {
        let row = known.take().map_or_else(|| shard.chat(chat), Ok)?;
        let deadline = match (what, row.summary.ttl_s()) {
            (Writing::New(_) | Writing::Upload, None) => None,
            _ => shard
                .view(|kv| what.deadline(kv, &row, cx.clock.wall().max(read::meta(kv)?.time_ms)))?,
        };
        if let Some((key, epoch)) =
            open_epoch_with_room(data_keys, &row, chat, what.count(), deadline)
                .filter(|(k, _)| Some(k.key_id) != unobtainable)
        {
            match data_keys.key_to_write(key, epoch, who).await {
                Ok(lease) => return Ok((key, lease)),
                // A new epoch would not help this writer.
                Err(e) if is_caller_error(&e) => return Err(e),
                // A new key split may reach more custodians than the old one.
                Err(e) => {
                    tracing::info!(%chat, "no key for writing, opening the next epoch: {e}");
                    unobtainable = Some(key.key_id);
                }
            }
        }
        let _place = match edit {
            Some(_) => {
                Some(data_keys.openings.editors.get((*chat, who.account())).lock_owned().await)
            }
            None => None,
        };
        // Custodians refuse the new key while they lack the timer's statement.
        if row.summary.timer.is_some_and(|timer| timer.number == row.summary.tip.number) {
            let mut relayed = data_keys.chains.get(*chat).lock_owned().await;
            Box::pin(relay_tip(&data_keys.access, *chat, &mut relayed)).await?;
        }
        let _guard = data_keys.openings.chats.get(*chat).lock_owned().await;
        let again = shard.chat(chat)?;
        let moved = again.open.as_ref().map(|o| o.key_id) != row.open.as_ref().map(|o| o.key_id);
        if moved || again.summary.timer != row.summary.timer {
            continue;
        }
        // Boxed, because every write would otherwise allocate and copy this large future.
        if let Some(key) =
            Box::pin(open_next(data_keys, shard, &again, again.next_epoch(), who, deadline, edit))
                .await?
        {
            return Ok(key);
        }
    }
    Err(not_done(format!("the epochs of chat {chat} keep changing")))
}

/// Returns the key of a chat's profile, and splits it first if the chat is new.
async fn profile_key(
    data_keys: &Arc<DataKeys>,
    shard: &Shard,
    chat: &ChatId,
    who: &Author,
) -> Result<(KeyRef, LeasedKey)> {
    // This also waits for a replacement of the key.
    let guard = data_keys.openings.chats.get(*chat).lock_owned().await;
    let epoch = shard.view(|kv| read::epoch(kv, chat, PROFILE_EPOCH))?;
    let Some(epoch) = epoch.filter(|epoch| epoch.opened_ms.is_some()) else {
        let row = shard.chat(chat)?;
        let key = open_next(data_keys, shard, &row, PROFILE_EPOCH, who, None, None).await?;
        return key.ok_or_else(|| not_done("another leader has begun to split the profile's key"));
    };
    drop(guard);
    if epoch.closed_ms.is_some() {
        return Err(not_done("the profile's key is being replaced after an earlier edit"));
    }
    let key = KeyRef { chat: *chat, key_id: epoch.key_id };
    Ok((key, data_keys.key_to_write(key, PROFILE_EPOCH, who).await?))
}

/// Whether an error concerns only this caller's grant or budget, also in a new epoch.
pub fn is_caller_error(e: &OperationError) -> bool {
    matches!(
        e,
        OperationError::Home(
            HomeError::Denied { date_ms: None, .. } | HomeError::Spent { account: true, .. }
        )
    )
}

fn open_epoch_with_room(
    data_keys: &DataKeys,
    row: &ChatRow,
    chat: &ChatId,
    count: u32,
    deadline: Option<Deadline>,
) -> Option<(KeyRef, EpochNo)> {
    let open = row.open.as_ref().filter(|open| expiry_fits(open.expires_ms, deadline))?;
    let now_ms = data_keys.cx.clock.wall();
    let key_time_ms = data_keys.openings.key_time_ms(row, now_ms);
    let key_age = open.date_ms.map_or(0, |date_ms| key_time_ms.saturating_sub(date_ms));
    let age = now_ms.saturating_sub(open.opened_ms).max(key_age);
    let fits = open.records.saturating_add(count) <= EPOCH_RECORDS_MAX;
    let key = KeyRef { chat: *chat, key_id: open.key_id };
    let is_ahead = KeyTerms::first(open.date_ms).is_ahead_of(key_time_ms);
    let is_old = age + AGE_SLACK_MS >= EPOCH_AGE_MS_MAX
        || open.date_ms < dates::writable_from_ms(row, key_time_ms);
    (fits && !is_ahead && !is_old).then_some((key, open.epoch))
}

/// Opens `epoch` or resumes a pending intent. `None` means: read the state again.
async fn open_next(
    data_keys: &Arc<DataKeys>,
    shard: &Shard,
    row: &ChatRow,
    epoch: EpochNo,
    who: &Author,
    deadline: Option<Deadline>,
    edit: Option<&Envelope>,
) -> Result<Option<(KeyRef, LeasedKey)>> {
    let (cx, chat) = (&data_keys.cx, &row.summary.chat);
    if row.intent.is_some() {
        resume(data_keys, shard, chat).await?;
        return Ok(None);
    }
    // A full disk would refuse the write, but not the rows of its key.
    shard.group.check_space()?;
    let key_time_ms = data_keys.openings.key_time_ms(row, cx.clock.wall());
    let terms = shard.view(|kv| dates::new_terms(kv, row, epoch, key_time_ms))?;
    let epoch = KeyEpoch::Content(epoch);
    who.may_use(&KeyFacts { chat: *chat, epoch, terms })?;
    let Some((policy_id, margins)) = shard.view(read::current_policy_id)? else {
        return Err(not_done("no policy is set yet"));
    };
    let policy = cx.known_policy(shard, &policy_id)?;
    cx.wait_usable(&policy, chat).await?;
    let sessions = data_keys.sessions.ensure(cx, shard, &policy).await?;
    let target = EpochTarget {
        home: cx.config.home.tag(),
        now_ms: cx.clock.wall(),
        deployment: cx.config.deployment,
        chat: *chat,
        epoch,
        terms,
        previous: row.last.map(|(_, key)| key),
        expires_ms: deadline.map(Deadline::key_expires_ms),
    };
    let asked = cx.clock.mono();
    let prepared = {
        let sessions = sessions.iter().map(|(c, s)| (c.clone(), &**s)).collect();
        opening::prepare(&target, &policy, &sessions, &mut system_rng())
            .map_err(|e| split_failed(&policy, e))?
            .exempted_by(edit.cloned())
            .paid_by(who.account())
    };
    let running = DeliveryGuard::new(&data_keys.openings, prepared.key().key_id);
    let (_, reply) = shard.propose(prepared.command()).await?;
    quorate_net::failpoint!("home::intent_committed");
    let committed = prepared.committed(&reply, (*policy).clone(), margins, cx.clock.mono());
    let opening = match committed {
        Ok(opening) => opening,
        Err(IntentError::Conflict(_)) => return Ok(None),
        Err(e) => return Err(not_done(e)),
    };
    let sessions = sessions.values().map(|s| (s.session().id, Arc::new(s.session().clone())));
    let (opening, end) = drive(data_keys, shard, opening, sessions.collect(), running).await;
    match end {
        End::Opened { .. } => {
            let (key, epoch) = (opening.key(), opening.epoch());
            let holder = opening.into_key().ok_or_else(|| not_done("the new epoch has no key"))?;
            let lease = NewLease {
                key,
                epoch,
                policy,
                releases: Vec::new(),
                asked,
                is_for_search: false,
                holder,
            };
            Ok(Some((key, cx.lease(lease, 0)?)))
        }
        End::Superseded => Ok(None),
        End::Abandoned { acked, refused, silent } => {
            let none =
                no_quorum(&policy, acked.into_iter().collect(), silent.into_iter().collect());
            Err(abandoned(&policy, margins, &none, &refused))
        }
    }
}

/// Completes or abandons another leader's intent. The caller must hold the chat's lock.
async fn resume(data_keys: &Arc<DataKeys>, shard: &Shard, chat: &ChatId) -> Result<()> {
    let Some(pending) = shard.view(|kv| read::pending_intent(kv, chat))? else { return Ok(()) };
    let Some((policy, margins)) = shard.view(|kv| read::policy(kv, &pending.policy()))? else {
        return Ok(());
    };
    let key_id = pending.key().key_id;
    if data_keys.openings.is_running(&key_id) {
        return Ok(());
    }
    let running = DeliveryGuard::new(&data_keys.openings, key_id);
    let Some(opening) = Opening::resume(pending, policy, margins, data_keys.cx.clock.mono()) else {
        return Ok(());
    };
    tracing::info!(%chat, key = %key_id, "resuming a pending epoch intent");
    drive(data_keys, shard, opening, BTreeMap::new(), running).await;
    Ok(())
}

pub async fn resume_locked(data_keys: &Arc<DataKeys>, shard: &Shard, chat: ChatId) -> Result<()> {
    let _guard = data_keys.openings.chats.get(chat).lock_owned().await;
    resume(data_keys, shard, &chat).await
}

pub type ShareSends = FuturesUnordered<BoxFuture<'static, (CustodianId, Delivery)>>;

/// Runs an opening to its end. Sends that are still in flight continue in the background.
async fn drive(
    data_keys: &Arc<DataKeys>,
    shard: &Shard,
    mut opening: Opening,
    sessions: BTreeMap<SessionId, Arc<SealSession>>,
    running: DeliveryGuard,
) -> (Opening, End) {
    let cx = &data_keys.cx;
    opening.set_margin_wait(cx.config.margin_wait_ms);
    let mut sends: ShareSends = FuturesUnordered::new();
    loop {
        let mut replies = Vec::new();
        for effect in opening.take_effects() {
            match effect {
                Effect::Finished(end) => {
                    if let End::Opened { under_replicated } = end {
                        let labels =
                            [("under_replicated", if under_replicated { "yes" } else { "no" })];
                        metrics::counter!("quorate_home_epochs_opened_total", &labels).increment(1);
                        tokio::spawn(record_late_acks(
                            shard.clone(),
                            opening.key(),
                            sends,
                            running,
                        ));
                    }
                    return (opening, end);
                }
                Effect::Send { custodian, session, item } => {
                    quorate_net::failpoint!("home::before_send");
                    let stored = || shard.view(|kv| read::session(kv, &session)).ok()?;
                    let known = sessions.get(&session).cloned().or_else(|| stored().map(Arc::new));
                    let (data_keys, number) = (data_keys.clone(), shard.number);
                    sends.push(Box::pin(async move {
                        let sent = match known {
                            Some(session) => {
                                data_keys.stores.send(&data_keys.cx, number, session, item).await
                            }
                            None => None,
                        };
                        quorate_net::failpoint!("home::after_send");
                        (custodian, sent)
                    }));
                }
                Effect::Propose(command) => {
                    quorate_net::failpoint!("home::before_decide");
                    replies.push(shard.propose(command).await);
                    quorate_net::failpoint!("home::after_decide");
                }
            }
        }
        if !replies.is_empty() {
            for reply in replies {
                match reply {
                    Ok((_, reply)) => opening.on_reply(cx.clock.mono(), &reply),
                    Err(_) => opening.on_deposed(),
                }
            }
            continue;
        }
        let now = cx.clock.mono();
        let wait = opening.next_timeout().unwrap_or(now).saturating_sub(now);
        tokio::select! {
            () = cx.stop.cancelled() => opening.on_deposed(),
            Some((custodian, sent)) = sends.next(), if !sends.is_empty() => match sent {
                Some(outcome) => opening.on_outcome(cx.clock.mono(), &custodian, outcome),
                None => opening.on_failed(cx.clock.mono(), &custodian),
            },
            () = sleep_ms(wait.max(1)) => {
                opening.on_timeout(cx.clock.mono());
            }
        }
    }
}

/// Late answers shrink the outbox and raise fault tolerance. Unanswered shares stay in the outbox.
pub async fn record_late_acks(
    shard: Shard,
    key: KeyRef,
    mut sends: ShareSends,
    _running: DeliveryGuard,
) {
    let mut ack = EpochAck::new(key);
    while let Some((custodian, sent)) = sends.next().await {
        if let Some(outcome) = sent {
            ack.add(custodian, outcome);
        }
    }
    if ack != EpochAck::new(key)
        && let Err(e) = shard.propose(Command::EpochAcks(vec![ack])).await
    {
        quorate_net::warn_throttled!("could not record late acknowledgements: {e}");
    }
}

fn split_failed(policy: &Policy, e: KeySplitError) -> OperationError {
    let KeySplitError::TooFewSessions { missing } = &e else {
        tracing::error!("key split failed: {e}");
        return not_done(e);
    };
    let missing = missing.iter().cloned().collect();
    let none = no_quorum(policy, &policy.custodians() - &missing, missing);
    quorum_error(e.to_string(), quorum_problem(&none))
}

fn abandoned(
    policy: &Policy,
    margins: Margins,
    none: &NoQuorum,
    refused: &[(CustodianId, StoreOutcome)],
) -> OperationError {
    let why = if policy.satisfied_by(&none.answered) {
        format!("the policy requires a write margin of {}", margins.write_margin)
    } else if refused.iter().any(|(_, why)| *why == StoreOutcome::TimerMismatch) {
        "the new key does not fit the chat's timer as custodians know it (check the clocks, or set the timer again)".to_owned()
    } else if refused.iter().any(|(_, why)| *why == StoreOutcome::TermsMismatch) {
        "custodians refuse the new key's date (check the clocks)".to_owned()
    } else {
        "too few custodians stored their share of a new epoch's key".to_owned()
    };
    let (stored, silent) = (join_names(&none.answered), join_names(&none.unreachable));
    let detail = format!("{why}; stored: {stored}; not reached: {silent}; the epoch was abandoned");
    let refused = refused.iter().map(|(c, why)| (c.to_string(), format!("{why:?}"))).collect();
    quorum_error(detail, QuorumProblem { refused, ..quorum_problem(none) })
}

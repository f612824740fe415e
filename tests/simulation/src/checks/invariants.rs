//! The invariants that must hold after every step.
//!
//! Each one sees the facts in order and rejects the first violation. `planted` has a violating
//! history for each, to show that it can fail. Invariants marked *no rollback* exempt rolled-back
//! custodians, which may have lost shares, tombstones and freezes.

use crate::checks::facts::{Fact, OrderEvent, Subject};
use quorate_authz::chain::STATEMENT_AHEAD_MS_MAX;
use quorate_authz::deletion::{MANDATE_LIFE_MS, MANDATE_RELEASES_MAX};
use quorate_authz::orders::{COOL_OFF_MS_MIN, EPOCH_RUN_MS_MAX};
use quorate_core::types::{
    AccountId, ChatId, CustodianId, DeviceId, EpochNo, KeyId, MessageId, OfficerId, OrderId,
    RequestId, Revision, WallMs,
};
use std::collections::{BTreeMap, BTreeSet};

pub trait Invariant {
    fn name(&self) -> &'static str;
    /// Checks the next fact. `Err` describes the violation.
    fn see(&mut self, fact: &Fact) -> Result<(), String>;
}

/// The newest confirmed restriction's log entry, by custodian and chat or key (neither: all).
type Restrictions = BTreeMap<(CustodianId, Option<ChatId>, Option<KeyId>), u64>;

pub fn all() -> Vec<Box<dyn Invariant>> {
    vec![
        Box::<ReplicasAgree>::default(),
        Box::<OneEntryPerCommand>::default(),
        Box::<RootsAreTrue>::default(),
        Box::<IntentBeforeSend>::default(),
        Box::<OneSplitPerKey>::default(),
        Box::<OpensWithEnough>::default(),
        Box::<AbandonedStaysShut>::default(),
        Box::<RecordedFirst>::default(),
        Box::<NothingWithoutGrant>::default(),
        Box::<NothingWithoutOrder>::default(),
        Box::<NothingWithoutMandate>::default(),
        Box::<RevokedReadsNothing>::default(),
        Box::<TombstonesStand>::default(),
        Box::<ConfirmedIsFinal>::default(),
        Box::<IdsHaveNoGaps>::default(),
        Box::<AtMostOnce>::default(),
        Box::<NothingAcknowledgedIsLost>::default(),
        Box::<ReadsAreTrue>::default(),
        Box::<LeasesEnd>::default(),
        Box::<LiarsAreBlamed>::default(),
        Box::<OnlySealed>::default(),
        Box::<ComesToRest>::default(),
    ]
}

macro_rules! judge {
    ($(#[$doc:meta])* $name:ident { $($field:ident: $ty:ty),* $(,)? } |$me:ident, $fact:ident| $body:block) => {
        $(#[$doc])*
        #[derive(Default)]
        pub struct $name { $($field: $ty),* }
        impl Invariant for $name {
            fn name(&self) -> &'static str { stringify!($name) }
            fn see(&mut self, $fact: &Fact) -> Result<(), String> {
                #[allow(unused_variables)]
                let $me = self;
                $body
                Ok(())
            }
        }
    };
}

fn must(holds: bool, why: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(why()) }
}

judge! {
    /// Replicas that applied the same entries have the same state.
    ReplicasAgree { digests: BTreeMap<(usize, usize), [u8; 32]> } |me, fact| {
        if let Fact::Applied { cluster, replica, index, digest } = fact {
            let first = *me.digests.entry((*cluster, *index)).or_insert(*digest);
            must(first == *digest, || format!("replica {replica} of cluster {cluster} differs at entry {index}"))?;
        }
        if let Fact::Did { what, .. } = fact
            && let Some(cluster) = what.strip_prefix("cut log of cluster ")
        {
            let cluster: usize = cluster.parse().map_err(|_| "a fact that does not parse".to_owned())?;
            me.digests.retain(|(c, _), _| *c != cluster);
        }
    }
}
judge! {
    /// Every custodian command leaves exactly one log entry, refused ones too. Only a statement
    /// that changes nothing may leave none.
    OneEntryPerCommand {} |me, fact| {
        if let Fact::LogGrew { custodian, commands, before, after } = fact {
            must(before + commands == *after, || {
                format!("{commands} commands took the log of {custodian} from {before} to {after} entries")
            })?;
        }
    }
}
judge! {
    /// The Merkle root a custodian states is the root of its entries.
    RootsAreTrue {} |me, fact| {
        if let Fact::Root { custodian, stated, naive } = fact {
            must(stated == naive, || format!("{custodian} states another root than its entries have"))?;
        }
    }
}
judge! {
    /// No share leaves the home before the intent of its key split is committed.
    IntentBeforeSend { dealt: BTreeSet<KeyId> } |me, fact| {
        match fact {
            Fact::Dealt { key, .. } => drop(me.dealt.insert(key.key_id)),
            Fact::Sent { key } => must(me.dealt.contains(&key.key_id), || format!("a share of {} was sent before its intent", key.key_id))?,
            _ => {}
        }
    }
}
judge! {
    /// Each key id has one key split: every stored share matches the committed intent.
    OneSplitPerKey { dealt: BTreeMap<KeyId, Vec<(CustodianId, [u8; 32])>> } |me, fact| {
        match fact {
            Fact::Dealt { key, leaves } => {
                let first = me.dealt.entry(key.key_id).or_insert_with(|| leaves.clone());
                must(first == leaves, || format!("two key splits under {}", key.key_id))?;
            }
            Fact::Held { custodian, key, commitment, .. } => {
                let leaf = (custodian.clone(), *commitment);
                let dealt = me.dealt.get(&key.key_id);
                must(dealt.is_some_and(|d| d.contains(&leaf)), || format!("{custodian} holds a share of {} that was never dealt", key.key_id))?;
            }
            _ => {}
        }
    }
}
judge! {
    /// An epoch opens only if the acknowledgements satisfy the policy and the write margin, or it
    /// is allowed to be and marked as under-replicated. Honest custodians hold the shares they
    /// acknowledged (*no rollback*).
    OpensWithEnough { held: BTreeSet<(CustodianId, KeyId)>, excused: BTreeSet<CustodianId> } |me, fact| {
        match fact {
            Fact::Held { custodian, key, .. } => drop(me.held.insert((custodian.clone(), key.key_id))),
            Fact::Liar { custodian } | Fact::RolledBack { custodian } => drop(me.excused.insert(custodian.clone())),
            Fact::Opened { key, acked, margin, wanted, required, under_replicated } => {
                let Some(margin) = margin else {
                    return Err(format!("{} is open with an unauthorised set", key.key_id));
                };
                must(*under_replicated == (margin < wanted), || format!("{} has margin {margin} of {wanted} and under_replicated is {under_replicated}", key.key_id))?;
                must(!(*under_replicated && *required), || format!("{} is under_replicated and the margin was required", key.key_id))?;
                for custodian in acked {
                    let there = me.held.contains(&(custodian.clone(), key.key_id)) || me.excused.contains(custodian);
                    must(there, || format!("{custodian} counts for {} and never held its share", key.key_id))?;
                }
            }
            _ => {}
        }
    }
}
judge! {
    /// An abandoned epoch never opens, and nothing is read under its key.
    AbandonedStaysShut { gone: BTreeSet<KeyId>, open: BTreeSet<KeyId> } |me, fact| {
        match fact {
            Fact::Abandoned { key_id } => {
                must(!me.open.contains(key_id), || format!("{key_id} was open and is abandoned"))?;
                me.gone.insert(*key_id);
            }
            Fact::Opened { key, .. } => {
                must(!me.gone.contains(&key.key_id), || format!("{} was abandoned and is open", key.key_id))?;
                me.open.insert(key.key_id);
            }
            Fact::Read { key_id, .. } => must(!me.gone.contains(key_id), || format!("{key_id} was abandoned and is read"))?,
            _ => {}
        }
    }
}
judge! {
    /// A share leaves a custodian only after its release is committed to the log.
    RecordedFirst {} |me, fact| {
        if let Fact::Left { custodian, key, recorded, .. } = fact {
            must(*recorded, || format!("{custodian} let a share of {} go without a committed record", key.key_id))?;
        }
    }
}
/// The status changes of one subject in one custodian's log, oldest first.
type StatusHistory = Vec<(u64, Option<u64>)>;

judge! {
    /// A release needs an unexpired, unexhausted grant that covers the chat and epoch. According to
    /// the custodian's own log, a member's live device must have signed it.
    NothingWithoutGrant {
        stood: BTreeMap<(CustodianId, Subject), StatusHistory>,
        spent: BTreeMap<(CustodianId, [u8; 32]), BTreeSet<(u64, RequestId, KeyId)>>,
    } |me, fact| {
        match fact {
            Fact::Stands { custodian, entry, subject, value } => {
                me.stood.entry((custodian.clone(), *subject)).or_default().push((*entry, *value));
            }
            Fact::Cut { custodian, entries } => {
                for (_, stood) in me.stood.iter_mut().filter(|((c, _), _)| c == custodian) {
                    stood.retain(|(entry, _)| entry < entries);
                }
                for (_, spent) in me.spent.iter_mut().filter(|((c, _), _)| c == custodian) {
                    spent.retain(|(entry, ..)| entry < entries);
                }
            }
            Fact::Granted { custodian, key, epoch, entry, time_ms, request, shown } => {
                let what = format!("{custodian} released {} at entry {entry}", key.key_id);
                let Some(shown) = shown else {
                    return Err(format!("{what} and nobody can read its grant"));
                };
                must(shown.signed, || format!("{what} under a grant that its device did not sign for this home"))?;
                must((shown.from_ms..shown.until_ms).contains(time_ms), || format!("{what} at {time_ms}, when its grant was not good"))?;
                let covered = shown.range.is_some_and(|(from, to)| from <= *epoch && to.is_none_or(|to| *epoch <= to));
                must(covered, || format!("{what}, and epoch {epoch} is not granted"))?;
                let before = |subject| {
                    let stood = me.stood.get(&(custodian.clone(), subject))?;
                    stood.iter().rev().find(|(at, _)| at < entry)?.1
                };
                let live = before(Subject::Device(shown.account, shown.device)).is_some_and(|until| *time_ms < until);
                must(live, || format!("{what} by a device that was not live there"))?;
                let member = before(Subject::Member(key.chat, shown.account)).is_some_and(|from| from <= u64::from(*epoch));
                must(member, || format!("{what} for an account that may not read epoch {epoch} there"))?;
                let spent = me.spent.entry((custodian.clone(), shown.hash)).or_default();
                let again = spent.iter().any(|(_, r, k)| (r, k) == (request, &key.key_id));
                if !again {
                    spent.insert((*entry, *request, key.key_id));
                }
                must(spent.len() <= shown.ceiling as usize, || format!("{what}, which is more than the ceiling of {}", shown.ceiling))?;
            }
            _ => {}
        }
    }
}

/// The logged statements about each order, with entry index and time.
type OrderHistory = BTreeMap<(CustodianId, OrderId), Vec<(u64, WallMs, OrderEvent)>>;
/// Epochs of one chat that a custodian stored: number and time.
type Epochs = BTreeMap<(CustodianId, ChatId), Vec<(EpochNo, WallMs)>>;

/// Returns the dates for which an order permits releases from `chat`, as of `entry`.
fn approved(
    history: &[(u64, WallMs, OrderEvent)],
    officers: &BTreeSet<OfficerId>,
    (entry, now_ms, chat): (u64, WallMs, &ChatId),
) -> Result<(WallMs, WallMs), &'static str> {
    let mut asked = None;
    let mut approvals: BTreeMap<OfficerId, WallMs> = BTreeMap::new();
    let mut against = BTreeSet::new();
    for (_, time_ms, said) in history.iter().filter(|(at, ..)| *at < entry) {
        let Some((by, _, from_ms, to_ms, expires_ms)) = asked else {
            if let OrderEvent::Asked { by, chats, from_ms, to_ms, expires_ms } = said {
                asked = Some((*by, chats, *from_ms, *to_ms, *expires_ms));
            }
            continue;
        };
        let _ = (from_ms, to_ms, expires_ms);
        match said {
            OrderEvent::Asked { .. } => {}
            OrderEvent::TakenBack(who) if *who == by => return Err("it was taken back"),
            OrderEvent::For(who)
                if *who != by && officers.contains(who) && !against.contains(who) =>
            {
                approvals.entry(*who).or_insert(*time_ms);
            }
            OrderEvent::Against(who) if *who != by && officers.contains(who) => {
                approvals.remove(who);
                against.insert(*who);
            }
            _ => {}
        }
    }
    let Some((_, chats, from_ms, to_ms, expires_ms)) = asked else {
        return Err("nobody asked for it there");
    };
    let mut times: Vec<_> = approvals.into_values().collect();
    times.sort_unstable();
    match times.get(1) {
        None => Err("two of its officers did not approve"),
        Some(at) if now_ms < at + COOL_OFF_MS_MIN => Err("it had not cooled off"),
        Some(_) if now_ms >= expires_ms => Err("it had expired"),
        Some(_) if !chats.contains(chat) => Err("it does not name that chat"),
        Some(_) => Ok((from_ms, to_ms)),
    }
}

judge! {
    /// A release under an order needs earlier approvals from two of the custodian's officers other
    /// than the submitter. The order must have cooled off, be unexpired, and cover the chat and a
    /// closed epoch.
    NothingWithoutOrder {
        officers: BTreeMap<CustodianId, BTreeSet<OfficerId>>,
        history: OrderHistory,
        epochs: Epochs,
    } |me, fact| {
        match fact {
            Fact::Officers { custodian, officers } => {
                me.officers.entry(custodian.clone()).or_insert_with(|| officers.clone());
            }
            Fact::Ordered { custodian, entry, time_ms, order, said } => {
                let history = me.history.entry((custodian.clone(), *order)).or_default();
                history.push((*entry, *time_ms, said.clone()));
            }
            Fact::Held { custodian, key, epoch, stored_ms, .. } => {
                let epochs = me.epochs.entry((custodian.clone(), key.chat)).or_default();
                epochs.push((*epoch, *stored_ms));
            }
            Fact::Cut { custodian, entries } => {
                for (_, history) in me.history.iter_mut().filter(|((c, _), _)| c == custodian) {
                    history.retain(|(entry, ..)| entry < entries);
                }
            }
            Fact::Disclosed { custodian, key, epoch, entry, time_ms, order } => {
                let what = format!("{custodian} released {} at entry {entry} under order {order}", key.key_id);
                let none = BTreeSet::new();
                let officers = me.officers.get(custodian).unwrap_or(&none);
                let history = me.history.get(&(custodian.clone(), *order));
                let history = history.map_or(&[][..], Vec::as_slice);
                let (from_ms, to_ms) = approved(history, officers, (*entry, *time_ms, &key.chat))
                    .map_err(|why| format!("{what}, and {why}"))?;
                let epochs = me.epochs.get(&(custodian.clone(), key.chat));
                let epochs = epochs.map_or(&[][..], Vec::as_slice);
                let own = epochs.iter().filter(|(e, _)| e == epoch);
                let over = own.flat_map(|(_, at)| epochs.iter().filter(|(e, _)| e > epoch).map(move |(_, next)| {
                    match next < at {
                        true => (next.saturating_sub(EPOCH_RUN_MS_MAX), *next),
                        false => (*at, (*next).max(at + 1)),
                    }
                }));
                let mut over = over.peekable();
                must(over.peek().is_some(), || format!("{what}, and epoch {epoch} was not over"))?;
                let meets = |(began, ended): (WallMs, WallMs)| began < to_ms && ended > from_ms;
                must(over.any(meets), || format!("{what}, and epoch {epoch} is of another time"))?;
            }
            _ => {}
        }
    }
}
judge! {
    /// A release under a mandate needs a statement from the last day that names the chat and epoch,
    /// signed by a member's live device. Releases are limited in number, with one per lease key.
    NothingWithoutMandate {
        stood: BTreeMap<(CustodianId, Subject), StatusHistory>,
        creators: BTreeSet<(ChatId, AccountId)>,
        served: BTreeMap<(CustodianId, [u8; 32], EpochNo), BTreeMap<[u8; 32], u64>>,
    } |me, fact| {
        match fact {
            Fact::Stands { custodian, entry, subject, value } => {
                // In the simulation, only a chat's creator may delete other members' messages.
                if let Subject::Member(chat, account) = subject
                    && !me.stood.keys().any(|(_, s)| matches!(s, Subject::Member(c, _) if c == chat))
                {
                    me.creators.insert((*chat, *account));
                }
                me.stood.entry((custodian.clone(), *subject)).or_default().push((*entry, *value));
            }
            Fact::Cut { custodian, entries } => {
                for (_, stood) in me.stood.iter_mut().filter(|((c, _), _)| c == custodian) {
                    stood.retain(|(entry, _)| entry < entries);
                }
                for (_, served) in me.served.iter_mut().filter(|((c, ..), _)| c == custodian) {
                    served.retain(|_, entry| *entry < *entries);
                }
            }
            Fact::Rewritten { custodian, key, epoch, entry, time_ms, lease_key, mandated } => {
                let what = format!("{custodian} released {} at entry {entry} under a deletion", key.key_id);
                let Some(m) = mandated else {
                    return Err(format!("{what} that nobody can read"));
                };
                must(m.signed, || format!("{what} that its device did not sign for this home"))?;
                let good = m.at_ms.saturating_sub(STATEMENT_AHEAD_MS_MAX)..m.at_ms + MANDATE_LIFE_MS;
                must(good.contains(time_ms), || format!("{what} at {time_ms}, when it was not good"))?;
                must(m.chat == key.chat && m.epochs.contains(epoch), || format!("{what}, which does not name epoch {epoch}"))?;
                let before = |subject| {
                    let stood = me.stood.get(&(custodian.clone(), subject))?;
                    stood.iter().rev().find(|(at, _)| at < entry)?.1
                };
                let live = before(Subject::Device(m.account, m.device)).is_some_and(|until| *time_ms < until);
                must(live, || format!("{what} by a device that was not live there"))?;
                let member = before(Subject::Member(key.chat, m.account)).is_some_and(|from| from <= u64::from(*epoch));
                must(member, || format!("{what} for an account that may not read epoch {epoch} there"))?;
                must(!m.of_anyone || me.creators.contains(&(key.chat, m.account)), || format!("{what} of others' messages by a mere member"))?;
                let served = me.served.entry((custodian.clone(), m.hash, *epoch)).or_default();
                let first = served.entry(*lease_key).or_insert(*entry);
                must(first == entry, || format!("{what} to the lease key of entry {first}"))?;
                must(served.len() <= MANDATE_RELEASES_MAX, || format!("{what} for the {}th time", served.len()))?;
            }
            _ => {}
        }
    }
}

/// A revocation or removal, and the custodians that released shares despite it.
struct Bar {
    chat: Option<ChatId>,
    account: AccountId,
    device: Option<DeviceId>,
    would: Vec<BTreeSet<CustodianId>>,
    released: BTreeMap<KeyId, BTreeSet<CustodianId>>,
}

judge! {
    /// After a blocking set has acknowledged a removal or revocation, no authorised set releases a
    /// key to that account or device (*no rollback*).
    RevokedReadsNothing { bars: Vec<Bar>, excused: BTreeSet<CustodianId> } |me, fact| {
        match fact {
            Fact::RolledBack { custodian } => {
                me.excused.insert(custodian.clone());
            }
            Fact::Barred { chat, account, device, would } => me.bars.push(Bar {
                chat: *chat,
                account: *account,
                device: *device,
                would: would.clone(),
                released: BTreeMap::new(),
            }),
            Fact::Welcomed { chat, account } => me.bars.retain(|b| (b.chat, b.account) != (Some(*chat), *account)),
            Fact::Granted { custodian, key, shown: Some(shown), .. } if !me.excused.contains(custodian) => {
                let concerned = |b: &&mut Bar| {
                    b.account == shown.account
                        && b.chat.is_none_or(|c| c == key.chat)
                        && b.device.is_none_or(|d| d == shown.device)
                };
                for bar in me.bars.iter_mut().filter(concerned) {
                    let released = bar.released.entry(key.key_id).or_default();
                    released.insert(custodian.clone());
                    let enough = bar.would.iter().any(|set| set.is_subset(released));
                    must(!enough, || format!("{} left at {released:?} for someone who was out by then", key.key_id))?;
                }
            }
            _ => {}
        }
    }
}
judge! {
    /// A tombstone is permanent, and no later entry stores or releases its key (*no rollback*).
    /// `ConfirmedIsFinal` covers earlier releases that are still in flight.
    TombstonesStand { stones: BTreeMap<(CustodianId, KeyId), u64>, excused: BTreeSet<CustodianId> } |me, fact| {
        let (custodian, key_id, at, what) = match fact {
            Fact::RolledBack { custodian } => {
                me.excused.insert(custodian.clone());
                return Ok(());
            }
            Fact::Tombstone { custodian, key_id, entry } => {
                me.stones.insert((custodian.clone(), *key_id), *entry);
                return Ok(());
            }
            Fact::Held { custodian, key, .. } => (custodian, key.key_id, u64::MAX, "stored"),
            Fact::Left { custodian, key, entry, .. } => (custodian, key.key_id, *entry, "released"),
            Fact::TombstoneGone { custodian, key_id } => (custodian, *key_id, u64::MAX, "forgotten"),
            _ => return Ok(()),
        };
        let stone = me.stones.get(&(custodian.clone(), key_id));
        let broken = stone.is_some_and(|s| *s < at) && !me.excused.contains(custodian);
        must(!broken, || format!("{key_id} is tombstoned at {custodian} and was {what}"))?;
    }
}
judge! {
    /// Once a shred or freeze is confirmed, no share that it forbids leaves any
    /// more, not even by a release committed before it (*no rollback*).
    ConfirmedIsFinal { confirmed: Restrictions, excused: BTreeSet<CustodianId> } |me, fact| {
        match fact {
            Fact::RolledBack { custodian } => {
                me.excused.insert(custodian.clone());
            }
            Fact::Confirmed { custodian, chat, key_id, entry } => {
                let last = me.confirmed.entry((custodian.clone(), *chat, *key_id)).or_default();
                *last = (*last).max(*entry);
            }
            Fact::Left { custodian, key, entry, .. } if !me.excused.contains(custodian) => {
                let scopes = [(None, None), (Some(key.chat), None), (None, Some(key.key_id))];
                for (chat, key_id) in scopes {
                    let last = me.confirmed.get(&(custodian.clone(), chat, key_id));
                    must(last.is_none_or(|last| last < entry), || {
                        format!("{custodian} released {} at entry {entry}, and it left after entry {last:?} forbade it and was confirmed", key.key_id)
                    })?;
                }
            }
            _ => {}
        }
    }
}
judge! {
    /// A chat's ids are 0, 1, 2, … and revisions go up by one.
    IdsHaveNoGaps { revisions: BTreeMap<ChatId, Vec<Revision>> } |me, fact| {
        if let Fact::Record { chat, id, revision } = fact {
            let all = me.revisions.entry(*chat).or_default();
            let place = usize::try_from(*id).map_err(|e| e.to_string())?;
            if *revision == 0 {
                must(place == all.len(), || format!("record {id} of {chat} comes after {} records", all.len()))?;
                all.push(0);
            } else {
                must(all.get(place).is_some_and(|r| r + 1 == *revision), || format!("record {id} of {chat} jumps to revision {revision}"))?;
                all[place] = *revision;
            }
        }
    }
}
judge! {
    /// Each idempotency key causes at most one write.
    AtMostOnce { first: BTreeMap<(ChatId, String), (MessageId, Revision)> } |me, fact| {
        if let Fact::Remembered { chat, idempotency, id, revision } = fact {
            let first = me.first.entry((*chat, idempotency.clone())).or_insert((*id, *revision));
            must(*first == (*id, *revision), || format!("{idempotency} is {first:?} and {:?}", (id, revision)))?;
        }
    }
}
judge! {
    /// An acknowledged write stays at the position reported to the client.
    NothingAcknowledgedIsLost { there: BTreeMap<(ChatId, String), (MessageId, Revision)>, rows: BTreeMap<(ChatId, MessageId), Revision> } |me, fact| {
        match fact {
            Fact::Remembered { chat, idempotency, id, revision } => {
                me.there.insert((*chat, idempotency.clone()), (*id, *revision));
            }
            Fact::Record { chat, id, revision } => {
                let old = me.rows.insert((*chat, *id), *revision);
                must(old.is_none_or(|o| o < *revision), || format!("record {id} of {chat} went back from revision {old:?} to {revision}"))?;
            }
            Fact::RecordGone { chat, id } => return Err(format!("record {id} of {chat} is gone")),
            Fact::Acknowledged { chat, idempotency, id, revision } => {
                let told = (*id, *revision);
                let there = me.there.get(&(*chat, idempotency.clone()));
                must(there == Some(&told), || format!("{idempotency} was acknowledged as {told:?} and stands as {there:?}"))?;
            }
            _ => {}
        }
    }
}
judge! {
    /// A reader gets exactly the bytes that were written for that record and revision.
    ReadsAreTrue { meant: BTreeMap<(ChatId, String), Vec<u8>>, by: BTreeMap<(ChatId, MessageId, Revision), String> } |me, fact| {
        match fact {
            Fact::Meant { chat, idempotency, content } => drop(me.meant.insert((*chat, idempotency.clone()), content.clone())),
            Fact::Remembered { chat, idempotency, id, revision } => drop(me.by.insert((*chat, *id, *revision), idempotency.clone())),
            Fact::Read { chat, id, revision, content, .. } => {
                let by = me.by.get(&(*chat, *id, *revision));
                let meant = by.and_then(|b| me.meant.get(&(*chat, b.clone())));
                must(meant == Some(content), || format!("record {id}.{revision} of {chat} reads as nobody wrote it"))?;
            }
            _ => {}
        }
    }
}
judge! {
    /// No key is used from a lease beyond its age, or when the custodians heard and unfrozen do not suffice.
    LeasesEnd {} |me, fact| {
        if let Fact::Leased { key_id, age_ms, usable } = fact {
            must(*age_ms < quorate_home::LEASE_MS_MAX, || format!("{key_id} was leased {age_ms} ms ago"))?;
            must(*usable, || format!("{key_id} was used though its custodians are frozen or silent"))?;
        }
    }
}
judge! {
    /// Exactly the custodians that sent wrong shares are blamed.
    LiarsAreBlamed {} |me, fact| {
        if let Fact::Collected { blamed, lied } = fact {
            must(blamed == lied, || format!("{lied:?} lied and {blamed:?} are blamed"))?;
        }
    }
}
judge! {
    /// Data keys and raw shares never reach a replica's state.
    OnlySealed {} |me, fact| {
        if let Fact::Secret { cluster, what } = fact {
            return Err(format!("{what} stands in the clear in cluster {cluster}"));
        }
    }
}
judge! {
    /// All work finishes once the faults have ended.
    ComesToRest {} |me, fact| {
        if let Fact::Unfinished { what } = fact {
            return Err(what.clone());
        }
    }
}

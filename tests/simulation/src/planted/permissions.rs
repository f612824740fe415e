//! Histories that violate the invariants for orders and deletions.

use super::{DEVICE, KEY, MEMBER, PHONE, WHO, and, id, stands};
use crate::checks::facts::{Fact, ObservedMandate, OrderEvent, Subject};
use quorate_authz::chain::STATEMENT_AHEAD_MS_MAX;
use quorate_authz::deletion::MANDATE_LIFE_MS;
use quorate_authz::orders::COOL_OFF_MS_MIN;
use quorate_core::types::{AccountId, ChatId, OfficerId, OrderId};
use std::collections::BTreeSet;

const COURT: OrderId = OrderId([8; 32]);
fn officer(n: u8) -> OfficerId {
    OfficerId([n; 32])
}
fn ordered(entry: u64, time_ms: u64, said: OrderEvent) -> Fact {
    Fact::Ordered { custodian: id("ch"), entry, time_ms, order: COURT, said }
}
fn stored(epoch: u32, stored_ms: u64) -> Fact {
    Fact::Held { custodian: id("ch"), key: KEY, commitment: [1; 32], epoch, stored_ms }
}
fn disclosed(time_ms: u64, epoch: u32) -> Fact {
    Fact::Disclosed { custodian: id("ch"), key: KEY, epoch, entry: 9, time_ms, order: COURT }
}
/// When the second approval has cooled off.
const COOL_MS: u64 = 30 + COOL_OFF_MS_MIN;

/// Officer 1 submits an order for times 40 to 60, for officers 2 and 3 to decide. Epoch 5 ran from
/// 50 to 70, and epoch 6 is open. `said` is in entry 5.
fn court(said: OrderEvent) -> Vec<Fact> {
    let by = officer(1);
    let (chats, from_ms, to_ms) = (BTreeSet::from([KEY.chat]), 40, 60);
    let expires_ms = COOL_MS + 10;
    vec![
        Fact::Officers {
            custodian: id("ch"),
            officers: [officer(1), officer(2), officer(3)].into(),
        },
        ordered(2, 10, OrderEvent::For(officer(2))),
        ordered(3, 10, OrderEvent::Asked { by, chats, from_ms, to_ms, expires_ms }),
        ordered(4, 20, OrderEvent::For(officer(2))),
        ordered(5, 30, said),
        stored(5, 50),
        stored(6, 70),
    ]
}
/// A valid release under an order, followed by `last`.
fn in_court(last: Vec<Fact>) -> Vec<Fact> {
    let mut all = court(OrderEvent::For(officer(3)));
    all.push(disclosed(COOL_MS, 5));
    and(all, last)
}

/// A mandate for epoch 5, signed at time 10.
fn mandated() -> ObservedMandate {
    ObservedMandate {
        hash: [7; 32],
        account: WHO,
        device: PHONE,
        signed: true,
        at_ms: 10,
        chat: KEY.chat,
        epochs: [5].into(),
        of_anyone: false,
    }
}
fn rewritten_at(
    entry: u64,
    time_ms: u64,
    lease_key: u8,
    epoch: u32,
    m: Option<ObservedMandate>,
) -> Fact {
    Fact::Rewritten {
        custodian: id("ch"),
        key: KEY,
        epoch,
        entry,
        time_ms,
        lease_key: [lease_key; 32],
        mandated: m,
    }
}
fn rewritten(m: ObservedMandate) -> Fact {
    rewritten_at(9, 15, 1, 5, Some(m))
}
/// The prerequisites in entries 1 and 2, a valid release under a mandate, then `last`.
fn deleted(last: Vec<Fact>) -> Vec<Fact> {
    let mut all =
        vec![stands(1, DEVICE, Some(u64::MAX)), stands(2, MEMBER, Some(5)), rewritten(mandated())];
    all.extend(last);
    all
}

pub(super) fn histories() -> Vec<(&'static str, Vec<Fact>)> {
    let order = "NothingWithoutOrder";
    let mandate = "NothingWithoutMandate";
    let short = |said| {
        let mut all = court(said);
        all.push(disclosed(COOL_MS, 5));
        (order, all)
    };
    let seven = (2..=8).map(|n| rewritten_at(9 + u64::from(n), 15, n, 5, Some(mandated())));
    vec![
        (order, vec![disclosed(COOL_MS, 5)]),
        // Approval by the submitter, an outsider or the same officer; rejection; withdrawal.
        short(OrderEvent::For(officer(1))),
        short(OrderEvent::For(officer(4))),
        short(OrderEvent::For(officer(2))),
        short(OrderEvent::Against(officer(2))),
        (
            order,
            in_court(vec![
                ordered(10, 40, OrderEvent::TakenBack(officer(1))),
                disclosed(COOL_MS, 5),
                ordered(6, 40, OrderEvent::TakenBack(officer(1))),
                disclosed(COOL_MS, 5),
            ]),
        ),
        // Too early, too late, an open epoch, and an epoch outside the dates.
        (order, in_court(vec![disclosed(COOL_MS - 1, 5)])),
        (order, in_court(vec![disclosed(COOL_MS + 10, 5)])),
        (order, in_court(vec![disclosed(COOL_MS, 6)])),
        (order, in_court(vec![stored(7, 90), disclosed(COOL_MS, 6)])),
        // Entries lost in a rollback no longer count.
        (
            order,
            in_court(vec![Fact::Cut { custodian: id("ch"), entries: 5 }, disclosed(COOL_MS, 5)]),
        ),
        (mandate, deleted(vec![rewritten_at(9, 15, 1, 5, None)])),
        (mandate, deleted(vec![rewritten(ObservedMandate { signed: false, ..mandated() })])),
        (mandate, deleted(vec![rewritten_at(9, 10 + MANDATE_LIFE_MS, 2, 5, Some(mandated()))])),
        (
            mandate,
            deleted(vec![rewritten(ObservedMandate {
                at_ms: 16 + STATEMENT_AHEAD_MS_MAX,
                ..mandated()
            })]),
        ),
        (mandate, deleted(vec![rewritten_at(9, 15, 2, 6, Some(mandated()))])),
        (
            mandate,
            deleted(vec![rewritten(ObservedMandate { chat: ChatId([9; 32]), ..mandated() })]),
        ),
        (mandate, deleted(vec![stands(8, DEVICE, None), rewritten(mandated())])),
        (mandate, deleted(vec![stands(8, MEMBER, Some(6)), rewritten(mandated())])),
        // The signer is not the creator, who is the chat's first member.
        (
            mandate,
            vec![
                stands(0, Subject::Member(KEY.chat, AccountId([9; 32])), Some(0)),
                stands(1, DEVICE, Some(100)),
                stands(2, MEMBER, Some(5)),
                rewritten(mandated()),
                rewritten_at(10, 15, 2, 5, Some(ObservedMandate { of_anyone: true, ..mandated() })),
            ],
        ),
        // Two releases to one lease key, and a ninth release.
        (
            mandate,
            deleted(vec![
                rewritten_at(10, 15, 2, 5, Some(mandated())),
                rewritten_at(11, 15, 2, 5, Some(mandated())),
            ]),
        ),
        (
            mandate,
            and(deleted(seven.collect()), vec![rewritten_at(18, 15, 9, 5, Some(mandated()))]),
        ),
    ]
}

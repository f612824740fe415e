//! Whose statements destroy which keys, after changes of members and devices.

use super::erasure::{hand_over, kept};
use super::*;
use crate::tests::chains::{CODE, World, of_account, of_chat, public, signer};
use crate::tests::officers::DAY;
use crate::tests::witness::beside;
use DeletionScope::{Anyone, Chat, Clear, Former, Own};
use quorate_authz::chain::Source;
use quorate_authz::deletion::pending::{Cancellation, PENDING_MS};
use quorate_authz::identity::{ANNOUNCEMENT_WAIT_MS, AccountChange, Intent, device_id};
use quorate_authz::membership::{ChatChange, ChatKind};
use quorate_authz::officers::ChatBranch;
use quorate_protocol::erasure::{EraseCause, EraseKey, KeptReason};

/// A chat of the first account, whose membership the second account gains and loses.
pub(super) struct Scene {
    pub(super) w: World,
    pub(super) chat: ChatId,
    keys: u8,
}

impl Scene {
    pub(super) fn new(kind: ChatKind) -> Self {
        let mut w = World::new();
        w.b.machine = Custody::new(custodian("ch"), [2; 32]).serving(DEPLOYMENT);
        Self { chat: w.chat_of_kind(kind), w, keys: 100 }
    }

    fn change(&mut self, change: ChatChange) {
        let statement = self.w.next(self.chat, change);
        let effect = self.w.b.effect(of_chat(statement, Source::Client));
        assert!(matches!(effect, Effect::Chained { .. }), "{effect:?}");
    }

    pub(super) fn join(&mut self, role: Role, from_epoch: EpochNo) {
        self.change(ChatChange::Add {
            account: self.w.accounts[1],
            role,
            from_epoch,
            history: true,
        });
    }

    pub(super) fn leave(&mut self) {
        self.change(ChatChange::Remove { account: self.w.accounts[1] });
    }

    /// Stores a key, and returns its number.
    fn new_key(&mut self) -> u8 {
        self.keys += 1;
        let terms = KeyTerms::first(Some(T0));
        self.w
            .b
            .effect(store(1, vec![StoreItem { chat: self.chat, terms, ..item(1, self.keys, 1) }]));
        self.keys
    }

    /// Signs with device `by`, which belongs to the first or the second account.
    pub(super) fn sign(&self, by: u8, what: DeletionScope) -> Envelope {
        let d = Deletion {
            chat: self.chat,
            account: self.w.accounts[usize::from(by) - 1],
            device: device_id(&public(by)),
            what,
            messages: if what.ends_epochs() { vec![] } else { vec![7] },
            epochs: if what == Chat { vec![] } else { vec![(EPOCH, 1)] },
            at_ms: self.w.b.clock,
            ..good()
        };
        d.sign(&signer(by)).unwrap()
    }

    fn erase(&mut self, statement: &Envelope, old: u8) -> Result<(), MandateRefusal> {
        let mut answer = self.ask(statement, old);
        if matches!(answer, Some(KeptReason::Pending { .. })) {
            self.hand_over(statement);
            self.w.b.clock += PENDING_MS;
            answer = self.ask(statement, old);
        }
        match answer {
            None => Ok(()),
            Some(KeptReason::Statement(why)) => Err(why),
            Some(other) => panic!("{other}"),
        }
    }

    fn ask(&mut self, statement: &Envelope, old: u8) -> Option<KeptReason> {
        let successor = Some(key(self.new_key()));
        let keys = vec![EraseKey { epoch: KeyEpoch::Content(EPOCH), key_id: key(old), successor }];
        let cause = EraseCause::Statement(statement.clone());
        kept(&mut self.w.b, Erase { home: home("ae"), ca: CA, chat: self.chat, cause, keys })
    }

    /// Returns whether the custodian keeps the statement.
    pub(super) fn hand_over(&mut self, statement: &Envelope) -> bool {
        hand_over(&mut self.w.b, "ae", &[statement], &[]).0 == [true]
    }

    /// Cancels in the name of the first or the second account, with the key of device `key`.
    pub(super) fn cancel(&mut self, (by, key): (u8, u8), statement: &Envelope) -> bool {
        let cancellation = Cancellation {
            deployment: DEPLOYMENT,
            home: home("ae"),
            chat: self.chat,
            account: self.w.accounts[usize::from(by) - 1],
            device: device_id(&public(by)),
            cancels: StatementHash(statement.hash()),
            at_ms: self.w.b.clock,
        };
        self.hand_over(&cancellation.sign(&signer(key)))
    }

    /// Asks for key `k` under a mandate.
    fn open(&mut self, statement: &Envelope, k: u8) -> Result<u8, Refusal> {
        let (n, keys) = (self.w.b.index as u8, vec![KeyRef { chat: self.chat, key_id: key(k) }]);
        ask(&mut self.w.b, under(statement, n, n, keys))[0]
    }

    /// Changes the first account.
    fn change_account(&mut self, change: AccountChange) {
        let waits = matches!(change, AccountChange::Announce { code: None, .. });
        let by = if waits { &[1, 100][..] } else { &[1, 100, CODE] };
        let statement = self.w.account_next(change, by);
        let effect = self.w.b.effect(of_account(statement, Source::Client));
        assert!(matches!(effect, Effect::Chained { .. }), "{effect:?}");
    }

    fn revoke(&mut self) {
        let revocation = of_account(self.w.revocation(1, 102), Source::Client);
        assert_eq!(self.w.b.effect(revocation).into_acceptance(), Ok(true));
    }

    fn announce(&mut self, with_code: bool) {
        let (device, code) = (device_id(&public(1)), with_code.then(|| public(CODE)));
        let intent = Intent::chat(&self.w.accounts[0], &self.chat);
        self.change_account(AccountChange::Announce { device, intent, code });
    }

    /// Has the second account delete now.
    fn delete(&mut self, what: DeletionScope) -> Result<(), MandateRefusal> {
        let old = self.new_key();
        self.erase(&self.sign(2, what), old)
    }
}

#[test]
fn only_an_account_that_could_ever_write_destroys_keys() {
    let mut s = Scene::new(ChatKind::Channel);
    let account = s.w.accounts[1];
    s.join(Role::Member, 0);
    assert_eq!([s.delete(Own), s.delete(Former)], [Err(MandateRefusal::NeverWrote); 2]);
    let keys = vec![KeyRef { chat: s.chat, key_id: key(s.new_key()) }];
    let release = under(&s.sign(2, Own), 1, 1, keys);
    assert_eq!(ask(&mut s.w.b, release), [no(MandateRefusal::NeverWrote)]);

    // A right from statements that officers discarded never existed.
    let kept = s.w.next(s.chat, ChatChange::SetPublic { public: true });
    let promote_and_demote = |s: &mut Scene| {
        for role in [Role::Admin, Role::Member] {
            s.change(ChatChange::SetRole { account, role });
        }
    };
    promote_and_demote(&mut s);
    let branch = ChatBranch { chat: s.chat, from: 2, keep: vec![StatementHash(kept.hash())] };
    s.w.b.effects(vec![by_quorum(Action::SettleChat(branch)), of_chat(kept, Source::Client)]);
    assert_eq!(s.delete(Own), Err(MandateRefusal::NeverWrote));

    promote_and_demote(&mut s);
    s.w.b.clock += DAY;
    s.leave();
    s.join(Role::Member, EPOCH + 1);
    s.w.b.clock += DAY;
    // Custodians forget former roles after a year.
    tables::FORMER_ROLE.delete(&mut s.w.b.kv, (account, s.chat)).unwrap();
    assert_eq!([s.delete(Own), s.delete(Anyone)], [Ok(()), Err(MandateRefusal::RoleMissing)]);
}

#[test]
fn no_later_membership_voids_a_statement() {
    for (role, what) in [(Role::Member, Own), (Role::Admin, Anyone), (Role::Admin, Clear)] {
        for later_role in [Role::Member, Role::Admin] {
            let mut s = Scene::new(ChatKind::Group);
            s.join(role, 0);
            let statement = s.sign(2, what);
            for _ in 0..2 {
                s.leave();
                let old = s.new_key();
                assert_eq!(s.erase(&statement, old), Ok(()), "{what:?} after leaving");
                s.join(later_role, EPOCH + 4);
                let old = s.new_key();
                assert_eq!(s.erase(&statement, old), Ok(()), "{what:?} as {later_role:?}");
            }
        }
    }
}

#[test]
fn an_admin_clears_only_the_epochs_that_it_may_read() {
    for (from_epoch, expected) in
        [(EPOCH, Ok(())), (EPOCH + 1, Err(MandateRefusal::EpochBeforeMembership))]
    {
        let mut s = Scene::new(ChatKind::Group);
        s.join(Role::Admin, from_epoch);
        assert_eq!(s.delete(Clear), expected);
    }
}

#[test]
fn no_restore_gets_an_admins_statement_about_history_that_it_may_not_read() {
    let mut s = Scene::new(ChatKind::Group);
    let old = s.new_key();
    s.join(Role::Admin, EPOCH + 1);
    let is_kept = |s: &mut Scene, by, what| {
        let statement = s.sign(by, what);
        s.hand_over(&statement)
    };
    for what in [Clear, Anyone] {
        assert_eq!([1, 2].map(|by| is_kept(&mut s, by, what)), [true, false], "{what:?}");
    }
    // Once the earlier history is gone, an honest home accepts the admin's `clear`.
    s.w.b.effect(shred(vec![KeyRef { chat: s.chat, key_id: key(old) }]));
    assert!(is_kept(&mut s, 2, Clear));
}

#[test]
fn a_revoked_device_destroys_no_key_that_was_stored_after_its_revocation() {
    for what in [Own, Anyone, Clear, Chat] {
        let mut s = Scene::new(ChatKind::Group);
        let (earlier, statement) = (s.new_key(), s.sign(1, what));
        s.revoke();
        s.w.b.clock += 1;
        let later = s.new_key();
        assert_eq!(s.erase(&statement, later), Err(MandateRefusal::DeviceRevoked), "{what:?}");
        assert_eq!(s.erase(&statement, earlier), Ok(()), "{what:?}");
        let paid = erasure_budgets(&s.w.b.kv, s.w.b.clock).unwrap().remove(0);
        assert_eq!([paid.used, paid.used_by_accounts], [2, 0], "a thief gets no second budget");
    }
}

#[test]
fn a_shared_chat_keeps_its_keys_for_a_day_after_the_custodian_got_the_statement() {
    for (what, says_pending, is_removed) in
        [(Chat, false, false), (Clear, false, true), (Anyone, true, false)]
    {
        let mut s = Scene::new(ChatKind::Group);
        s.join(Role::Member, 0);
        let (old, signed) = (s.new_key(), s.sign(1, what));
        let d = Deletion { pending: says_pending, ..signed.read::<Deletion>("deletion").unwrap() };
        let statement = d.sign(&signer(1)).unwrap();
        // The statement's own age does not count.
        s.w.b.clock += 2 * DAY;
        if is_removed {
            s.leave();
        }
        assert_eq!(s.ask(&statement, old), Some(KeptReason::Pending { until_ms: None }));
        assert!(s.hand_over(&statement));
        let until_ms = Some(s.w.b.clock + PENDING_MS);
        s.w.b.clock += PENDING_MS - 1;
        assert!(s.hand_over(&statement), "a repetition does not begin the day again");
        assert_eq!(s.ask(&statement, old), Some(KeptReason::Pending { until_ms }), "{what:?}");
        s.w.b.clock += 1;
        assert_eq!(s.ask(&statement, old), None, "{what:?}");
    }
    let mut alone = Scene::new(ChatKind::Group);
    let (old, statement) = (alone.new_key(), alone.sign(1, Chat));
    assert_eq!(alone.ask(&statement, old), None);
}

#[test]
fn subscribers_make_a_chat_shared_until_a_day_after_it_became_private() {
    for (private_for_ms, is_pending) in [(None, true), (Some(0), true), (Some(PENDING_MS), false)] {
        let mut s = Scene::new(ChatKind::Channel);
        s.change(ChatChange::SetPublic { public: true });
        s.change(ChatChange::AllowSubscribers);
        let old = s.new_key();
        if let Some(ms) = private_for_ms {
            s.change(ChatChange::SetPublic { public: false });
            s.w.b.clock += ms;
        }
        s.announce(true);
        let (statement, pending) = (s.sign(1, Chat), KeptReason::Pending { until_ms: None });
        assert_eq!(s.ask(&statement, old), is_pending.then_some(pending));
    }
}

#[test]
fn only_an_admins_device_cancels_and_then_the_statement_destroys_nothing() {
    for (role, is_removed) in [(Role::Member, false), (Role::Admin, false), (Role::Admin, true)] {
        let mut s = Scene::new(ChatKind::Group);
        s.join(role, 0);
        if is_removed {
            s.leave();
        }
        let (old, statement) = (s.new_key(), s.sign(1, Chat));
        assert!(s.hand_over(&statement));
        // This custodian hears of the cancellation late.
        s.w.b.clock += 2 * DAY;
        assert!(!s.cancel((2, 9), &statement), "the home has no key of an admin");
        assert_eq!(s.cancel((2, 2), &statement), role == Role::Admin);
        let is_logged = matches!(s.w.b.last_entry().event,
            quorate_log::Event::DeletionCancelled { cancels, .. } if cancels.0 == statement.hash());
        assert_eq!(is_logged, role == Role::Admin);
        assert!(!is_logged || s.w.b.last_entry().evidence.is_some());
        assert!(s.hand_over(&statement));
        let expected = (role == Role::Admin).then_some(KeptReason::CancelledByAdmin);
        assert_eq!(s.ask(&statement, old), expected);
    }
}

#[test]
fn a_bot_cancels_nothing_as_an_admin_or_after_its_removal() {
    let mut s = Scene::new(ChatKind::Channel);
    let account = s.w.accounts[1];
    s.change(ChatChange::AddBot { account, from_epoch: 0 });
    s.change(ChatChange::SetRole { account, role: Role::Admin });
    s.new_key();
    let statement = s.sign(1, Chat);
    assert!(s.hand_over(&statement));
    assert!(!s.cancel((2, 2), &statement));
    s.leave();
    assert!(!s.cancel((2, 2), &statement));
}

#[test]
fn an_idle_custodian_forgets_a_pending_deletion_after_a_year_unless_it_was_cancelled() {
    let mut s = Scene::new(ChatKind::Group);
    s.join(Role::Admin, 0);
    let (cancelled, other) = (s.sign(1, Chat), s.sign(1, Clear));
    assert!(s.hand_over(&cancelled) && s.hand_over(&other));
    s.w.b.clock += 1;
    assert!(s.cancel((2, 2), &cancelled));
    let b = &mut s.w.b;
    for (wait_ms, left) in [(365 * DAY - 1, vec![false, true]), (1, vec![true])] {
        b.clock += wait_ms;
        assert!(kept_deletions_are_due(&b.kv, b.clock).unwrap());
        beside(b, Command::ForgetDeletions);
        assert!(!kept_deletions_are_due(&b.kv, b.clock).unwrap());
        let periods = tables::PENDING_PERIOD.all().values(&b.kv, 9).unwrap();
        let mut found = Vec::from_iter(periods.iter().map(|period| period.is_cancelled));
        found.sort_unstable();
        assert_eq!(found, left);
    }
}

#[test]
fn a_bot_destroys_keys_only_from_the_epoch_of_its_addition_and_gets_none() {
    let before = MandateRefusal::EpochBeforeMembership;
    for (from_epoch, expected) in [(EPOCH, Ok(())), (EPOCH + 1, Err(before))] {
        let mut s = Scene::new(ChatKind::Group);
        s.change(ChatChange::AddBot { account: s.w.accounts[1], from_epoch });
        assert_eq!(s.delete(Own), expected);
        let keys = vec![KeyRef { chat: s.chat, key_id: key(s.new_key()) }];
        let release = under(&s.sign(2, Own), 1, 1, keys);
        assert_eq!(ask(&mut s.w.b, release), [no(before)]);
    }
}

#[test]
fn a_chat_without_open_accounts_keeps_its_keys_for_a_day_after_a_removal() {
    for had_subscribers in [false, true] {
        let mut s = Scene::new(ChatKind::Group);
        let (chat, key_id) = (s.chat, key(s.new_key()));
        if had_subscribers {
            s.change(ChatChange::SetPublic { public: true });
            s.change(ChatChange::AllowSubscribers);
            s.change(ChatChange::SetPublic { public: false });
        } else {
            s.join(Role::Member, 0);
            s.leave();
        }
        let (b, creator) = (&mut s.w.b, s.w.accounts[0]);
        tables::CLOSURES.close(&mut b.kv, &creator).unwrap();
        tables::CLOSURES.update(&mut b.kv, &chat, &creator).unwrap();
        let pending = KeptReason::Pending { until_ms: Some(b.clock + PENDING_MS) };
        for (ms, expected) in [(PENDING_MS - 1, Some(pending)), (1, None)] {
            b.clock += ms;
            let keys = vec![EraseKey { epoch: KeyEpoch::Content(EPOCH), key_id, successor: None }];
            let cause = EraseCause::AccountsClosed;
            assert_eq!(kept(b, Erase { home: home("ae"), ca: CA, chat, cause, keys }), expected);
        }
    }
}

#[test]
fn leaving_last_destroys_keys_no_sooner_than_deleting_the_chat() {
    let pending = Some(KeptReason::Pending { until_ms: Some(T0 + PENDING_MS) });
    let no_cause = Some(KeptReason::NoCause);
    for (case, expected) in [
        ("alone", [None; 2]),
        ("another left", [pending, None]),
        ("subscribers", [pending, None]),
        ("forked", [no_cause; 2]),
    ] {
        let mut s = Scene::new(ChatKind::Group);
        let (chat, key_id) = (s.chat, key(s.new_key()));
        let ask = |s: &mut Scene| {
            let keys = vec![EraseKey { epoch: KeyEpoch::Content(EPOCH), key_id, successor: None }];
            let cause = EraseCause::AccountsClosed;
            kept(&mut s.w.b, Erase { home: home("ae"), ca: CA, chat, cause, keys })
        };
        s.change(ChatChange::SetPublic { public: true });
        if case == "another left" {
            s.join(Role::Member, 0);
            s.w.b.effect(of_chat(s.w.next_by(2, chat, ChatChange::Leave), Source::Client));
        } else if case == "subscribers" {
            s.change(ChatChange::AllowSubscribers);
        }
        assert_eq!(ask(&mut s), no_cause, "{case}");
        let join = s.w.next_by(2, chat, ChatChange::Join { invite: None, from_epoch: 0 });
        s.change(ChatChange::Leave);
        if case == "forked" {
            s.w.b.effect(by_quorum(kit::approve_custodians(&policy())));
            assert_eq!(s.w.b.effect(of_chat(join, Source::Held)), Effect::Forked { marked: true });
        }
        for (ms, expected) in [PENDING_MS - 1, 1].into_iter().zip(expected) {
            s.w.b.clock += ms;
            assert_eq!(ask(&mut s), expected, "{case}");
        }
    }
}

#[test]
fn a_mandate_outlasts_expiry_leaving_and_closing_only_if_it_arrived_before() {
    use MandateRefusal::{DeviceExpired, DeviceRevoked, NotMember, RoleMissing};
    type Event = fn(&mut Scene);
    let demote: Event =
        |s| s.change(ChatChange::SetRole { account: s.w.accounts[1], role: Role::Member });
    let cases: [(u8, Event, MandateRefusal, bool); 6] = [
        (1, |s| s.w.b.clock += 31 * DAY, DeviceExpired, true),
        (1, |s| s.change(ChatChange::Leave), NotMember, true),
        (1, |s| s.change_account(AccountChange::Close), DeviceRevoked, true),
        (1, Scene::revoke, DeviceRevoked, false),
        (2, Scene::leave, NotMember, false),
        (2, demote, RoleMissing, false),
    ];
    for (n, (by, event, why, outlasts)) in cases.into_iter().enumerate() {
        let mut s = Scene::new(ChatKind::Group);
        s.join(Role::Admin, 0);
        let (old, backdated) = (s.new_key(), s.sign(by, Anyone));
        s.w.b.clock += 1;
        let in_time = s.sign(by, Anyone);
        assert!(s.hand_over(&in_time));
        event(&mut s);
        assert!(s.hand_over(&backdated) && s.hand_over(&in_time), "{n}");
        assert_eq!(s.open(&backdated, old), no(why), "{n}");
        assert_eq!(s.open(&in_time, old), if outlasts { Ok(1) } else { no(why) }, "{n}");
    }
}

#[test]
fn a_closed_accounts_deletion_finishes_after_a_freeze_of_any_length() {
    for days in [3, 100] {
        let mut s = Scene::new(ChatKind::Group);
        let (old, statement) = (s.new_key(), s.sign(1, Own));
        s.w.b.effect(freeze(FreezeScope::All));
        assert!(s.hand_over(&statement));
        s.change_account(AccountChange::Close);
        let kept_after = |s: &mut Scene, ms: u64| {
            s.w.b.clock += ms;
            beside(&mut s.w.b, Command::ForgetDeletions);
            assert!(!kept_deletions_are_due(&s.w.b.kv, s.w.b.clock).unwrap());
            row_count(&s.w.b.kv, tables::KEPT_DELETION)
        };
        assert_eq!(kept_after(&mut s, days * DAY), 1);
        assert_eq!(s.open(&statement, old), Err(Refusal::Frozen));
        s.w.b.effect(thaw(FreezeScope::All));
        assert_eq!(kept_after(&mut s, ERASURE_LIFE_MS - 1), 1);
        // The second key is of the same round, but was split after the closing.
        for k in [old, s.new_key()] {
            assert_eq!((s.open(&statement, k), s.erase(&statement, k)), (Ok(1), Ok(())));
        }
        assert_eq!(kept_after(&mut s, 2), 0);
    }
}

#[test]
fn a_former_writers_hiding_is_kept_for_a_restore_but_opens_and_destroys_nothing() {
    let mut s = Scene::new(ChatKind::Group);
    let hide = |s: &Scene| {
        let own: Deletion = s.sign(2, Own).read("deletion").unwrap();
        Deletion { epochs: Vec::new(), ..own }.sign(&signer(2)).unwrap()
    };
    let (old, of_stranger) = (s.new_key(), hide(&s));
    assert!(!s.hand_over(&of_stranger));
    s.join(Role::Member, 0);
    s.w.b.effect(of_chat(s.w.next_by(2, s.chat, ChatChange::Leave), Source::Client));
    s.w.b.clock += DAY;
    let (hiding, deletion) = (hide(&s), s.sign(2, Own));
    assert_eq!([s.hand_over(&hiding), s.hand_over(&deletion)], [true, false]);
    assert_eq!(s.open(&hiding, old), no(MandateRefusal::NotMember));
    assert_eq!(s.erase(&hiding, old), Err(MandateRefusal::EpochNotNamed));
}

#[test]
fn a_guarded_chat_loses_its_keys_only_after_an_announcement_is_ripe() {
    for (what, wait_ms) in [(Chat, 0), (Clear, 0), (Chat, ANNOUNCEMENT_WAIT_MS)] {
        let mut s = Scene::new(ChatKind::Group);
        let old = s.new_key();
        s.w.b.clock += DAY;
        let assert_waits = |s: &mut Scene| {
            let statement = s.sign(1, what);
            assert!(!s.hand_over(&statement));
            assert_eq!(s.ask(&statement, old), Some(KeptReason::Unannounced));
        };
        assert_waits(&mut s);
        s.announce(wait_ms == 0);
        if wait_ms > 0 {
            s.w.b.clock += wait_ms - 1;
            assert_waits(&mut s);
            s.w.b.clock += 1;
        }
        // This custodian gets the statement only after its device has signed out.
        let statement = s.sign(1, what);
        s.revoke();
        s.w.b.clock += 2 * DAY;
        assert_eq!(s.ask(&statement, old), None, "{what:?}");
    }
}

#[test]
fn a_thief_gains_nothing_from_a_cancelled_announcement_and_no_later_key_by_backdating() {
    let mut s = Scene::new(ChatKind::Group);
    let backdated = s.sign(1, Chat);
    s.w.b.clock += 5 * DAY;
    let old = s.new_key();
    assert_eq!(s.erase(&backdated, old), Err(MandateRefusal::HorizonOver));
    s.announce(false);
    let statement = s.sign(1, Chat);
    s.revoke();
    s.w.b.clock += ANNOUNCEMENT_WAIT_MS;
    assert_eq!(s.ask(&statement, old), Some(KeptReason::Unannounced));
}

#[test]
fn a_deletion_needs_no_announcement_if_the_second_admin_left_after_it() {
    let mut s = Scene::new(ChatKind::Group);
    s.join(Role::Admin, 0);
    s.w.b.clock += ANNOUNCEMENT_WAIT_MS;
    let before = s.sign(1, Chat);
    s.w.b.clock += 1;
    s.leave();
    let after = s.sign(1, Chat);
    assert_eq!([s.hand_over(&before), s.hand_over(&after)], [true, false]);
}

#[test]
fn an_announced_retry_repairs_a_deletion_that_arrived_after_the_second_admin_closed() {
    let mut s = Scene::new(ChatKind::Group);
    s.join(Role::Admin, 0);
    let (old, second) = (s.new_key(), s.w.accounts[1]);
    s.w.b.clock += ANNOUNCEMENT_WAIT_MS;
    let late = s.sign(1, Chat);
    tables::CLOSURES.close(&mut s.w.b.kv, &second).unwrap();
    tables::CLOSURES.update(&mut s.w.b.kv, &s.chat, &second).unwrap();
    s.w.b.clock += DAY;
    assert_eq!(s.ask(&late, old).filter(|why| why.is_refusal()), Some(KeptReason::Unannounced));
    s.announce(true);
    let first: Deletion = late.read("deletion").unwrap();
    let retry = Deletion { retry: true, at_ms: s.w.b.clock, ..first }.sign(&signer(1)).unwrap();
    assert_eq!(s.erase(&retry, old), Ok(()));
}

#[test]
fn an_account_that_a_thief_appoints_waits_although_its_own_announcement_is_ripe() {
    let mut s = Scene::new(ChatKind::Group);
    let (device, intent) = (device_id(&public(2)), Intent::chat(&s.w.accounts[1], &s.chat));
    // `account_next` continues the first account.
    s.w.accounts.swap(0, 1);
    let signed =
        s.w.account_next(AccountChange::Announce { device, intent, code: None }, &[2, 100]);
    s.w.accounts.swap(0, 1);
    assert_eq!(s.w.b.effect(of_account(signed, Source::Client)).into_acceptance(), Ok(true));
    s.w.b.clock += ANNOUNCEMENT_WAIT_MS;
    s.join(Role::Admin, 0);
    s.w.b.clock += ANNOUNCEMENT_WAIT_MS - 1;
    assert!(!s.hand_over(&s.sign(2, Clear)));
    s.w.b.clock += 1;
    assert!(s.hand_over(&s.sign(2, Clear)));
}

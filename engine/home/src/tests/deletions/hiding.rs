//! Statements that hide content without opening its key.

use super::backups::finish_restore;
use super::scene::Scene;
use super::statements::{change_as, change_members, group, rows_of};
use crate::deletion::hand_over::recent_deletions;
use crate::deletion::own::list_own;
use crate::deletion::plan::plan;
use crate::rows::table;
use crate::tests::fixtures::account;
use crate::tests::objects::upload;
use quorate_authz::deletion::Deletion;
use quorate_authz::deletion::DeletionScope::{Anyone, Me, Own, Rekey};
use quorate_authz::membership::ChatChange;
use quorate_authz::standing::Role;
use quorate_core::types::Dates;
use quorate_protocol::api::{DeletionLevel, DeletionTarget, KeyStage};

fn hiding(s: &Scene, by: u8, messages: &[u64]) -> Deletion {
    Deletion { epochs: Vec::new(), ..s.statement(by, Own, messages) }
}

#[test]
fn a_leaver_hides_only_its_own_messages_and_the_next_deletion_destroys_them() {
    let mut s = group();
    change_as(&mut s, 2, ChatChange::Leave);
    let mut removed = s.clone();
    let add =
        ChatChange::Add { account: account(2), role: Role::Member, from_epoch: 1, history: true };
    change_members(&mut removed, add);
    change_members(&mut removed, ChatChange::Remove { account: account(2) });
    assert_eq!(removed.submit(&hiding(&s, 2, &[2]), true).unwrap_err(), "not_member");
    assert_eq!(s.submit(&hiding(&s, 2, &[2, 3]), true).unwrap_err(), "role_missing");
    assert_eq!(s.submit(&s.statement(2, Own, &[2]), true).unwrap_err(), "not_member");

    let id = s.submit(&hiding(&s, 2, &[2]), true).unwrap();
    assert_eq!(s.texts(1), ["profile", "a", "c"]);
    assert!(!s.work() && s.exposed().contains("b"));
    assert_eq!(s.old_keys(&id)[0].stage, KeyStage::AwaitingStatement);
    s.delete(1, Anyone, &[3]);
    s.finish();
    assert!(s.level(&id) == DeletionLevel::Purged && !s.exposed().contains("b"));
}

#[test]
fn hiding_does_not_make_the_statement_of_another_account_outdated() {
    let mut s = Scene::dialogue();
    let ids = [2, 2, 1].map(|by| (s.write(by, &s.row().next.to_string()), s.next_epoch()).0);
    s.submit(&hiding(&s, 2, &ids[..1]), true).unwrap();
    let signed = s.statement(1, Own, &ids[2..]);
    assert!(signed.epoch_numbers().eq([0, 2]));
    s.submit(&hiding(&s, 2, &ids[1..2]), true).unwrap();
    let too_many = Deletion { epochs: [&signed.epochs[..], &[(3, 1)]].concat(), ..signed.clone() };
    assert_eq!(s.submit(&too_many, true).unwrap_err(), "epochs");
    s.submit(&signed, true).unwrap();
    s.finish();
    assert!(s.exposed().iter().eq(["2", "profile"]));
}

#[test]
fn old_content_is_hidden_without_its_date_and_destroyed_only_with_it() {
    let mut s = Scene::dialogue();
    let [first, second] = ["hidden", "tidied"].map(|text| s.write(1, text));
    s.age_first_epoch();
    s.next_epoch();
    let new = s.write(1, "new");
    s.submit(&hiding(&s, 1, &[first]), true).unwrap();
    (1..=2).for_each(|by| _ = s.delete(by, Me, &[second]));
    s.delete(1, Anyone, &[new]);
    let retry = |s: &Scene| {
        let found = plan(&s.shard.kv, &(&s.statement(2, Rekey, &[])).into()).unwrap().unwrap();
        (found.rounds, found.needs_ms)
    };
    assert_eq!(retry(&s), (vec![(1, 1)], vec![1_000]));
    s.delete(2, Rekey, &[]);
    s.finish();
    assert_eq!(retry(&s), (vec![], vec![1_000]));
    assert!(s.exposed().iter().eq(["hidden", "profile", "tidied"]));
    let rekey = s.planned(Deletion { old: Some(Dates::ALL), ..s.statement(2, Rekey, &[]) });
    s.submit(&rekey, true).unwrap();
    s.finish();
    assert!(s.exposed().iter().eq(["profile"]));
}

#[test]
fn the_plans_list_all_of_an_accounts_content_and_a_restore_hides_it_again() {
    let mut s = Scene::dialogue();
    s.write(2, "stays");
    (0..513).for_each(|n| _ = s.write(1, &n.to_string()));
    let key = s.open_key();
    (0..33).for_each(|n| _ = upload(&mut s.shard, s.now, key, n));
    let all = DeletionTarget { range: Some((1, u64::MAX)), ..DeletionTarget::new(Own, &[]) };
    let other = list_own(&s.shard.kv, (s.chat, account(2)), &all).unwrap();
    assert_eq!((other.messages, other.objects.len(), other.next), (vec![1], 0, None));
    let (mut backup, mut next, mut pages) = (s.clone(), Some(all), Vec::new());
    while let Some(target) = next {
        let plan = list_own(&s.shard.kv, (s.chat, account(1)), &target).unwrap();
        pages.push((plan.messages.len(), plan.objects.len()));
        let d = Deletion { objects: plan.objects, ..hiding(&s, 1, &plan.messages) };
        s.submit(&d, false).unwrap();
        next = plan.next;
    }
    assert_eq!(pages, [(512, 0), (1, 32), (0, 1)]);
    finish_restore(&mut backup, &recent_deletions(&s.shard.kv, &mut Vec::new()).unwrap());
    for s in [s, backup] {
        assert_eq!(s.texts(2), ["profile", "stays"]);
        assert_eq!([table::OBJECT.id, table::UNNAMED_EPOCH.id].map(|t| rows_of(&s, t)), [0, 1]);
    }
}

#[test]
fn an_admins_rekey_finishes_the_deletions_of_a_bot_and_of_an_earlier_membership() {
    let (account, role) = (account(2), Role::Member);
    for again in [
        ChatChange::AddBot { account, from_epoch: 2 },
        ChatChange::Add { account, role, from_epoch: 2, history: true },
    ] {
        let mut s = group();
        change_members(&mut s, ChatChange::Remove { account });
        change_members(&mut s, again);
        let id = s.delete(2, Own, &[2]);
        assert!(!s.work() && s.old_keys(&id)[0].stage == KeyStage::AwaitingStatement);
        s.delete(1, Rekey, &[]);
        s.finish();
        assert!(s.level(&id) == DeletionLevel::Purged && !s.exposed().contains("b"));
    }
}

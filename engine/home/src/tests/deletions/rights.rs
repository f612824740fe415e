//! Where a membership begins, and what a removal or a block takes away.

use super::moderation::signed;
use super::scene::Scene;
use super::statements::{change_as, change_members};
use crate::command::{Command, ModerationStep, Reply};
use crate::deletion::admin_list::{is_of_earlier_list, next_text};
use crate::tests::fixtures::{DEPLOYMENT, account, public, signer};
use quorate_authz::deletion::DeletionScope::{self, Anyone, Clear, Own};
use quorate_authz::membership::{ChatChange, ChatKind, Invite};
use quorate_authz::standing::Role;
use quorate_core::crypto::labels::SIGN_MEMBERSHIP;

fn add(n: u8, role: Role, history: bool) -> ChatChange {
    ChatChange::Add { account: account(n), role, from_epoch: 0, history }
}

fn invite(s: &mut Scene, link: u8) {
    let invite = Invite { from_epoch: 0, history: false, expires_ms: s.now + 1_000, uses: 9 };
    change_members(s, ChatChange::Invite { key: public(link), invite });
}

fn joins(s: &mut Scene, by: u8, link: u8) -> bool {
    let change = ChatChange::Join { invite: Some(public(link)), from_epoch: 0 };
    let Command::ChatStatement(mut join) = signed(s, by, change) else { unreachable!() };
    join.statement.add(SIGN_MEMBERSHIP, &DEPLOYMENT, &signer(link));
    matches!(s.apply(Command::ChatStatement(join)), Reply::Chained { .. })
}

#[test]
fn no_invite_from_before_a_removal_admits_that_account() {
    let mut s = Scene::new(ChatKind::Group);
    invite(&mut s, 7);
    invite(&mut s, 8);
    assert!(joins(&mut s, 2, 7));
    change_as(&mut s, 2, ChatChange::Leave);
    assert!(joins(&mut s, 2, 7), "leaving is no removal");
    change_members(&mut s, ChatChange::Remove { account: account(2) });
    s.write(1, "meanwhile");
    assert!(!joins(&mut s, 2, 8) && joins(&mut s, 3, 8));
    invite(&mut s, 9);
    assert!(joins(&mut s, 2, 9));
    s.write(1, "afterwards");
    assert_eq!(s.texts(2), ["profile", "afterwards"]);
}

#[test]
fn an_admin_neither_gives_nor_deletes_what_came_before_it() {
    let mut s = Scene::new(ChatKind::Group);
    s.write(1, "earlier");
    change_members(&mut s, add(2, Role::Admin, false));
    s.write(1, "later");
    change_as(&mut s, 2, add(3, Role::Member, true));
    assert_eq!(s.texts(3), ["profile", "later"]);
    for (what, ids) in [(Anyone, &[1][..]), (Clear, &[])] {
        let refusal = s.submit(&s.statement(2, what, ids), true).unwrap_err();
        assert_eq!(refusal, "epoch_before_membership");
    }
}

#[test]
fn a_member_from_level_3_keeps_what_it_sees() {
    let mut s = Scene::at_level_3(ChatKind::Group);
    s.write(1, "earlier");
    change_members(&mut s, add(2, Role::Member, false));
    s.shard.upgrade();
    change_members(&mut s, add(3, Role::Member, false));
    assert_eq!(s.texts(2), ["profile", "earlier"]);
    assert_eq!(s.texts(3), ["profile"]);
}

#[test]
fn a_blocked_person_deletes_only_what_they_wrote() {
    let mut s = Scene::dialogue();
    let (foreign, own) = (s.write(1, "evidence"), s.write(2, "insult"));
    s.apply(Command::Moderation(ModerationStep::Block { by: account(1), account: account(2) }));
    for (what, ids) in [(Clear, &[][..]), (DeletionScope::Chat, &[]), (Anyone, &[foreign, own])] {
        assert_eq!(s.submit(&s.statement(2, what, ids), true).unwrap_err(), "Forbidden(Blocked)");
    }
    s.delete(2, Own, &[own]);
    assert_eq!(s.texts(1), ["profile", "evidence"]);
}

#[test]
fn admins_get_only_the_texts_that_were_removed_since_the_list_was_turned_on() {
    let mut s = Scene::at_level_3(ChatKind::Group);
    let remove = |s: &mut Scene, text: &str| {
        let id = s.write(1, text);
        s.delete(1, Own, &[id]);
        s.now += 1;
        let found = next_text(&s.shard.kv, &s.chat, (id - 1, u32::MAX)).unwrap();
        s.finish();
        found
    };
    let before = remove(&mut s, "level 3").unwrap();
    s.shard.upgrade();
    assert!(remove(&mut s, "off").is_none() && !s.exposed().contains("off"));
    s.keep_removed();
    let after = remove(&mut s, "on").unwrap();
    let is_closed =
        [before, after].map(|it| is_of_earlier_list(&s.shard.kv, &s.chat, &it).unwrap());
    assert_eq!(is_closed, [true, false]);
}

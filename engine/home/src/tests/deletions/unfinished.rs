//! Hidden content whose key no deletion may open is offered to a member, who finishes it.

use super::files::pass;
use super::scene::Scene;
use super::statements::{change_as, group};
use crate::deletion::unfinished;
use crate::inbox::ChatPart;
use crate::tests::fixtures::account;
use quorate_authz::deletion::DeletionScope::{Me, Own, Rekey};
use quorate_authz::deletion::pending::PENDING_MS;
use quorate_authz::deletion::{Deletion, Mandate};
use quorate_authz::membership::ChatChange;

pub(super) fn is_offered(s: &Scene, n: u8) -> bool {
    let part = ChatPart::read(&s.shard.kv, &s.chat).unwrap().unwrap();
    part.read_row(&s.shard.kv, &account(n)).unwrap().1.is_some_and(|row| row.unfinished_deletion)
}

#[test]
fn a_member_finishes_the_deletion_of_somebody_who_has_left() {
    let mut s = group();
    change_as(&mut s, 2, ChatChange::Leave);
    let id = s.submit(&Deletion { epochs: Vec::new(), ..s.statement(2, Own, &[2]) }, true).unwrap();
    s.finish();
    assert!(s.exposed().contains("b") && is_offered(&s, 1));
    let causes = unfinished::causes(&s.shard.kv, &s.chat, &account(1)).unwrap();
    assert_eq!(Vec::from_iter(causes.iter().map(|it| Mandate::read(it).unwrap().id())), [id.hash]);
    s.delete(1, Rekey, &[]);
    s.finish();
    assert!(!s.exposed().contains("b") && !is_offered(&s, 1));
}

#[test]
fn deleting_for_oneself_looks_the_same_whatever_the_partner_has_hidden() {
    let outcomes = [false, true].map(|partner_has_hidden| {
        let mut s = Scene::dialogue();
        s.write(1, "a");
        s.write(1, "b");
        if partner_has_hidden {
            s.delete(2, Me, &[1]);
        }
        let before = (is_offered(&s, 1), s.row().deleted, s.statement(1, Me, &[1]).epochs);
        assert_eq!(s.submit(&s.statement(1, Rekey, &[]), true).unwrap_err(), "NotFound");
        let id = s.delete(1, Me, &[1]);
        s.finish();
        let after = (is_offered(&s, 1), s.row().deleted, s.old_keys(&id), s.level(&id));
        s.delete(1, Rekey, &[]);
        s.finish();
        assert_eq!(s.exposed().contains("a"), !partner_has_hidden);
        (before, after)
    });
    assert_eq!(outcomes[0], outcomes[1]);
}

#[test]
fn what_the_last_reader_has_hidden_is_destroyed_after_the_other_has_left() {
    let mut s = Scene::dialogue();
    s.write(1, "a");
    s.write(1, "b");
    s.delete(1, Me, &[1]);
    s.delete(1, Rekey, &[]);
    s.finish();
    change_as(&mut s, 2, ChatChange::Leave);
    assert!(s.exposed().contains("a") && !is_offered(&s, 1));
    pass(&mut s, PENDING_MS);
    assert!(is_offered(&s, 1));
    s.delete(1, Rekey, &[]);
    s.finish();
    assert_eq!(Vec::from_iter(s.exposed()), ["b", "profile"]);
}

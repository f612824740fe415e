//! Whose word about a statement this custodian believes: a home's, one peer's, or both peers'.

use super::chains::{World, of_account, of_chat, public, signed};
use super::homes::through;
use super::*;
use quorate_authz::chain::{Deciders, Source};
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::{AccountChange, AccountPayload, device_id};
use quorate_authz::membership::{ChatChange, ChatPayload, ChatStatement};
use quorate_authz::officers::ChatBranch;
use quorate_core::crypto::labels::{SIGN_ACCOUNT, SIGN_MEMBERSHIP};
use quorate_log::{ChainLink, Event};

const PEERS: [&str; 2] = ["br", "is"];

fn deciders() -> Deciders {
    Deciders { present: vec![policy()], sources: Vec::new() }
}

/// Returns a custodian with peers, a chat, and the chain of its creator's account.
fn world() -> (World, ChatId, ChainId) {
    let mut w = World::new();
    w.b.effect(by_quorum(kit::approve_custodians(&policy())));
    let (chat, account) = (w.chat(), ChainId::Account(w.accounts[0]));
    (w, chat, account)
}

fn vouched(chain: ChainId, envelope: &Envelope, by: &[&str], is_held: bool) -> Vouched {
    let tip = |name| SignedTip::unsigned(custodian(name), chain, (0, envelope.hash()), (0, 0));
    let vouchers = by.iter().map(|name| Voucher { tip: tip(*name), is_held }).collect();
    Vouched { envelope: envelope.clone(), vouchers }
}

/// Returns whether a statement from the home is accepted.
fn deliver(w: &mut World, chain: ChainId, statement: Vouched) -> bool {
    let command = from_home(&deciders(), &custodian("ch"), &chain, statement, w.b.clock);
    through(&mut w.b, "ae", command).into_acceptance().is_ok()
}

/// Lets the first peers show one list each. Returns how many commands were accepted.
fn show(w: &mut World, chain: ChainId, lists: &[&[Vouched]]) -> usize {
    let shown = PEERS.map(custodian).into_iter().zip(lists).map(|(peer, list)| {
        let identity = policy().identities()[&peer];
        Shown { peer, identity, statements: list.to_vec(), tip: None }
    });
    let commands = catch_up(&w.b.kv, &deciders(), &chain, &Vec::from_iter(shown)).unwrap();
    let effects = commands.into_iter().map(|command| through(&mut w.b, "ae", command));
    effects.filter(|effect| effect.clone().into_acceptance() == Ok(true)).count()
}

fn sign_again(statement: &Envelope, by: u8, edit: impl FnOnce(&mut ChatStatement)) -> Envelope {
    let Ok(ChatPayload::Statement(mut s)) = statement.read("statement") else { unreachable!() };
    edit(&mut s);
    signed(SIGN_MEMBERSHIP, &ChatPayload::Statement(s), &[by])
}

#[test]
fn one_peer_neither_extends_nor_forks_a_chat_whatever_vouchers_it_shows() {
    let (mut w, chat, _) = world();
    let chain = ChainId::Chat(chat);
    let [next, rival] = [w.add(chat), w.next(chat, ChatChange::SetPublic { public: true })]
        .map(|statement| [vouched(chain, &statement, &PEERS, true)]);
    assert_eq!(show(&mut w, chain, &[&next]), 0);
    assert_eq!(show(&mut w, chain, &[&next, &rival]), 0);
    let damaged = [vouched(chain, &sign_again(&next[0].envelope, 9, |_| {}), &PEERS, true)];
    assert_eq!(show(&mut w, chain, &[&damaged, &next]), 1);
    show(&mut w, chain, &[&rival]);
    assert!(matches!(w.stands(chat), MemberStanding::Member { .. }));
    show(&mut w, chain, &[&rival, &rival]);
    assert_eq!(w.stands(chat), MemberStanding::Forked);
}

#[test]
fn one_voucher_excuses_the_age_of_a_chats_statement_and_a_quorum_also_a_revocation() {
    let cases: [(bool, &[&str], &[&str]); 2] = [(false, &["ch"], &["is"]), (true, &["is"], &PEERS)];
    for (is_revoked, too_few, enough) in cases {
        let (mut w, chat, _) = world();
        let (chain, add) = (ChainId::Chat(chat), w.add(chat));
        if is_revoked {
            w.b.effect(of_account(w.revocation(1, 1), Source::Client));
        }
        w.b.clock += 2 * HOUR;
        assert!(!deliver(&mut w, chain, vouched(chain, &add, too_few, false)));
        let statement = vouched(chain, &add, enough, false);
        assert!(deliver(&mut w, chain, statement.clone()));
        assert_eq!(statements(&w.b.kv, &chain, 1).unwrap(), [statement]);
    }
}

#[test]
fn one_voucher_excuses_an_unknown_device_only_while_its_account_is_stalled() {
    let (mut w, own_chat, account) = world();
    w.b.clock += 1;
    let chat = w.chat_by(2, Default::default());
    w.b.effect(of_chat(w.next_by(2, chat, ChatChange::SetPublic { public: true }), Source::Client));
    let by_unknown_device = |w: &mut World, chat, change, by: &[&str]| {
        let statement = sign_again(&w.next(chat, change), 9, |s| s.device = device_id(&public(9)));
        deliver(w, ChainId::Chat(chat), vouched(ChainId::Chat(chat), &statement, by, true))
    };
    let join = || ChatChange::Join { invite: None, from_epoch: 0 };
    let change = || AccountChange::SetInactivity { months: 6 };
    let rival = w.account_next(change(), &[1, 100]);
    w.b.effect(of_account(w.addition(3), Source::Client));
    let [setting, forged] = [1, 9].map(|by| w.account_next(change(), &[by, 100]));
    w.b.effect(of_account(w.revocation(1, 1), Source::Client));
    for (statement, by) in [(&rival, "is"), (&forged, "is"), (&setting, "ch"), (&setting, "is")] {
        assert!(!by_unknown_device(&mut w, chat, join(), &["is"]));
        assert!(!deliver(&mut w, account, vouched(account, statement, &[by], true)));
    }
    assert!(!by_unknown_device(&mut w, chat, join(), &[]));
    assert!(by_unknown_device(&mut w, chat, join(), &["is"]));
    assert!(by_unknown_device(&mut w, chat, ChatChange::Leave, &["is"]));
    for by_admin in [ChatChange::Leave, ChatChange::SetPublic { public: true }] {
        assert!(!by_unknown_device(&mut w, own_chat, by_admin, &["is"]));
    }
    assert!(deliver(&mut w, account, vouched(account, &setting, &PEERS, true)));
    assert!(!by_unknown_device(&mut w, chat, join(), &["is"]));
}

#[test]
fn a_home_with_a_voucher_learns_what_is_missing_although_all_signers_are_new() {
    let (mut w, ..) = world();
    let Ok(AccountPayload::Statement(mut s)) = w.addition(3).read("statement") else {
        unreachable!()
    };
    s.number += 1;
    let later = signed(SIGN_ACCOUNT, &AccountPayload::Statement(s), &[9]);
    assert!(matches!(
        w.b.effect(of_account(later.clone(), Source::Client)),
        Effect::Refused { .. }
    ));
    assert_eq!(
        w.b.effect(of_account(later, Source::Attested)),
        Effect::Behind { have: Some(0), got: 2 }
    );
}

#[test]
fn officers_can_keep_a_revoked_admins_statement_so_that_removals_work_again() {
    let (mut w, chat, _) = world();
    let (chain, account) = (ChainId::Chat(chat), w.accounts[1]);
    let (add, second) = (w.add(chat), w.addition(3));
    let add = sign_again(&add, 3, |s| s.device = device_id(&public(3)));
    w.b.effect(of_account(second, Source::Client));
    w.b.effect(of_account(w.revocation(3, 1), Source::Client));
    let removal = sign_again(&w.next(chat, ChatChange::Remove { account }), 1, |s| {
        (s.number, s.previous) = (2, StatementHash(add.hash()));
    });
    let shown = [vouched(chain, &add, &["br"], true)];
    assert!(!deliver(&mut w, chain, shown[0].clone()));
    assert_eq!(show(&mut w, chain, &[&shown]), 0);
    assert_eq!(w.vouches("ae", chain, &removal), "behind");
    let keep = vec![StatementHash(add.hash())];
    w.b.effect(by_quorum(Action::SettleChat(ChatBranch { chat, from: 1, keep })));
    assert_eq!(show(&mut w, chain, &[&shown]), 1);
    assert_eq!(w.vouches("ae", chain, &removal), "yes");
}

#[test]
fn a_home_cannot_keep_an_accounts_vouchers_for_later() {
    let (mut w, _, chain) = world();
    let addition = w.addition(3);
    w.b.clock += HOUR + 1;
    assert!(!deliver(&mut w, chain, vouched(chain, &addition, &PEERS, false)));
    assert!(deliver(&mut w, chain, vouched(chain, &addition, &PEERS, true)));

    let by_thief = w.revocation(1, 3);
    w.b.effect(of_account(w.revocation(3, 1), Source::Client));
    for is_held in [false, true] {
        let too_few = &PEERS[..if is_held { 1 } else { 2 }];
        assert_eq!(show(&mut w, chain, &[&[vouched(chain, &by_thief, too_few, is_held)]]), 0);
        assert!(!deliver(&mut w, chain, vouched(chain, &by_thief, &PEERS, is_held)));
    }
    // Control: both peers have taken such a revocation, each in another envelope.
    w.b.clock += 1;
    let again = w.revocation(1, 3);
    assert_eq!(show(&mut w, chain, &[&[by_thief.into()], &[again.into()]]), 1);
}

#[test]
fn stored_acknowledgements_prove_a_revocation_whose_signer_has_lost_its_rights() {
    let (mut w, _, chain) = world();
    w.b.effect(of_account(w.addition(3), Source::Client));
    let (missed, own) = (w.revocation(1, 3), w.revocation(3, 1));
    let proven = vouched(chain, &own, &PEERS, true);
    for statement in [own.clone().into(), proven.clone(), vouched(chain, &own, &["br"], true)] {
        assert!(deliver(&mut w, chain, statement));
    }
    assert_eq!(statements(&w.b.kv, &chain, 2).unwrap(), [proven]);
    assert_eq!(show(&mut w, chain, &[&[missed.clone().into()]]), 0);
    assert_eq!(show(&mut w, chain, &[&[vouched(chain, &missed, &PEERS, true)]]), 1);
}

#[test]
fn one_peer_supplies_a_revocation_and_a_vouched_statement_of_an_account_at_any_age() {
    let (mut w, _, chain) = world();
    let (addition, revocation) = (w.addition(3), w.revocation(1, 1));
    assert_eq!(show(&mut w, chain, &[&[vouched(chain, &addition, &["br"], false)]]), 0);
    w.b.clock += 2 * HOUR;
    let both = [vouched(chain, &addition, &["is"], false), revocation.into()];
    assert_eq!(show(&mut w, chain, &[&both]), 2);
    let entry = w.b.last_entry();
    let link = super::chains::by_device(0, "revoke");
    assert_eq!(entry.event, Event::AccountStatement(link));
    assert_eq!(entry.devices.len(), 2, "the added device is revoked, too");
}

#[test]
fn a_tip_is_replaced_only_if_a_quorum_holds_a_valid_successor_of_its_rival() {
    for is_kept_by_officers in [false, true] {
        let (mut w, chat, _) = world();
        let (chain, own) = (ChainId::Chat(chat), w.add(chat));
        let rival = w.next(chat, ChatChange::SetPublic { public: true });
        let [valid, forged] = [1, 9].map(|by| {
            let successor = sign_again(&rival, by, |s| {
                (s.number, s.previous) = (2, StatementHash(rival.hash()));
                s.change = ChatChange::SetPublic { public: false };
            });
            [rival.clone(), successor].map(Vouched::from)
        });
        let tip = |w: &World| chain_tip(&w.b.kv, &chain).unwrap().unwrap().hash.0;
        w.b.effect(of_chat(own.clone(), Source::Client));
        assert_eq!(show(&mut w, chain, &[&valid, &valid[..1]]), 0);
        assert_eq!(show(&mut w, chain, &[&forged, &forged]), 0);
        assert_eq!((tip(&w), w.stands(chat)), (own.hash(), MemberStanding::Forked));
        if is_kept_by_officers {
            let keep = vec![StatementHash(own.hash())];
            w.b.effect(by_quorum(Action::SettleChat(ChatBranch { chat, from: 1, keep })));
            assert_eq!((show(&mut w, chain, &[&valid, &valid]), tip(&w)), (0, own.hash()));
            continue;
        }
        let first = Log::load(&w.b.kv).unwrap().size();
        assert_eq!(show(&mut w, chain, &[&valid, &valid]), 1);
        assert_eq!(
            (tip(&w), w.stands(chat)),
            (valid[1].envelope.hash(), MemberStanding::NotMember)
        );
        let logged = [(1, "replace_tip"), (1, "set_public"), (2, "set_public")];
        for (index, (number, change)) in (first..).zip(logged) {
            let json = quorate_log::entry_bytes(&w.b.kv, index).unwrap().unwrap();
            let link = match change {
                "replace_tip" => ChainLink::new(number, change),
                _ => super::chains::by_device(number, change),
            };
            assert_eq!(Entry::from_json(&json).unwrap().event, Event::ChatStatement(link));
        }
    }
}

#[test]
fn only_a_valid_successor_of_the_tip_gets_a_voucher_and_only_for_its_home() {
    let (mut w, chat, account) = world();
    let (chain, add, addition) = (ChainId::Chat(chat), w.add(chat), w.addition(3));
    let leave = w.next(chat, ChatChange::Leave);
    let unnumbered = sign_again(&leave, 1, |s| s.number = 0);
    let change = AccountChange::Close;
    let close = w.account_next(change.clone(), &[1, 100, super::chains::CODE]);
    assert_eq!(["ae", "zz"].map(|by| w.vouches(by, chain, &add)), ["yes", "behind"]);
    assert_eq!(["ae", "zz"].map(|by| w.vouches(by, account, &addition)), ["yes", "other_home"]);
    let mut by_stranger = addition.clone();
    by_stranger.signatures = vec![addition.signatures[1].clone()];
    assert_eq!(w.vouches("zz", account, &by_stranger), "stranger");
    assert_eq!(w.vouches("ae", account, &w.account_next(change, &[1, 100])), "unannounced");
    assert_eq!(w.vouches("ae", account, &close), "yes");
    assert_eq!(w.vouches("ae", account, &add), "malformed");

    w.b.effects(vec![of_chat(add.clone(), Source::Client), of_account(addition, Source::Client)]);
    let answers = [&add, &leave, &unnumbered].map(|statement| w.vouches("ae", chain, statement));
    assert_eq!(answers, ["already_applied", "fork", "fork"]);
    assert_eq!(w.vouches("ae", account, &close), "fork");
}

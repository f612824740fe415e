//! A compromised home tries to extend an order for an account to additional chats.

use super::taken::{Dealt, Hostile, Person, draw, home, share};
use crate::custody::officers::{Officers, refused};
use crate::custody::orders::approve;
use crate::world::{World, topology};
use quorate_authz::membership::chat_id;
use quorate_core::crypto::seal::RecipientKey;
use quorate_core::types::{ChatId, KeyId, OrderId, RequestId, Share};
use quorate_protocol::peer::*;

/// Stores two epochs of a chat at ch, so that the first is closed.
fn dealt(h: &Hostile<'_>, chat: ChatId) -> KeyId {
    let ch = Dealt::meet(h, "ch");
    let keys: [KeyId; 2] = [KeyId(draw()), KeyId(draw())];
    let stored = ch.store(h, chat, &[(keys[0], 0, share(&keys[0])), (keys[1], 1, share(&keys[1]))]);
    assert_eq!(stored, [StoreOutcome::Stored; 2]);
    keys[0]
}

fn under(h: &Hostile<'_>, order: OrderId, chat: ChatId, key_id: KeyId) -> Result<Share, Refusal> {
    let ch = Dealt::meet(h, "ch");
    let lease = RecipientKey::generate(&mut rand::rng());
    let key = KeyRef { chat, key_id };
    let request = CustodianRequest::OrderRelease(OrderReleaseRequest {
        request: RequestId(draw()),
        home: home(),
        node: 1,
        deployment: h.deployment,
        lease_key: lease.public(),
        order,
        keys: vec![key],
    });
    ch.answered(h, &lease, &request, order.0, key)
}

fn accounts(h: &Hostile<'_>, order: OrderId) -> Option<OrderAccountsReply> {
    let request = OrderAccountsRequest { home: home(), deployment: h.deployment, order };
    match h.ask("ch", &CustodianRequest::OrderAccounts(request)) {
        CustodianReply::OrderAccounts(answer) => answer,
        other => panic!("{other:?}"),
    }
}

#[test]
#[ignore = "slow"]
fn what_a_home_says_about_members_opens_no_chat_that_officers_did_not_see() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let (alice, hers, key, others) = {
        let h = Hostile::new(&world);
        let (alice, mallory) = (h.enrolled(), h.enrolled());
        let hers = chat_id(&h.chat(&alice));
        let key = dealt(&h, hers);
        let others: Vec<_> = (0..2)
            .map(|_| {
                let genesis = h.chat(&mallory);
                let chat = chat_id(&genesis);
                (genesis, chat, dealt(&h, chat))
            })
            .collect();
        (alice, hers, key, (mallory, others))
    };
    let (mallory, others) = others;
    let order = submitted(&world, &alice);
    {
        let h = Hostile::new(&world);
        // A forged membership, not signed by any member of the chat.
        let (genesis, chat, other) = &others[0];
        let claim = h.adds(genesis, &alice, &alice.device, alice.account);
        let answer = h.chat_statement("ch", &claim).unwrap_err();
        assert_eq!(answer.code.to_string(), "not_a_member", "{answer}");
        // A real membership that began after the order, so officers never saw the chat.
        let (late, into, _) = &others[1];
        let adds = h.adds(late, &mallory, &mallory.device, alice.account);
        h.chat_statement("ch", &adds).unwrap();
        for (chat, key) in [(hers, key), (*chat, *other), (*into, others[1].2)] {
            let answer = under(&h, order, chat, key).map(|_| ());
            assert_eq!(answer, Err(Refusal::Order), "before it was approved");
        }
        assert_eq!(accounts(&h, order), None);
    }
    approve(&mut world, "ch", &order.to_string());
    let h = Hostile::new(&world);
    let answer = accounts(&h, order).unwrap();
    assert_eq!((answer.chats, answer.devices.len()), ([hers].into(), 1));
    for (_, chat, other) in &others {
        let answer = under(&h, order, *chat, *other).map(|_| ());
        assert_eq!(answer, Err(Refusal::NotAuthorised));
        // Request another chat's key under the id of a chat that the order covers.
        let answer = under(&h, order, hers, *other).map(|_| ());
        assert_eq!(answer, Err(Refusal::WrongChat));
    }
    // Control: the chat that the account was in.
    let opened = under(&h, order, hers, key).unwrap();
    assert_eq!(opened.expose(), share(&key).expose());
}

/// Submits an order for the account at ch.
fn submitted(world: &World, of: &Person) -> OrderId {
    let scratch = world.scratch();
    let (ruling, court) = (scratch.join("ruling.pdf"), scratch.join("court.key"));
    std::fs::write(&ruling, b"the ruling").unwrap();
    let (ruling, court) = (ruling.to_str().unwrap(), court.to_str().unwrap());
    world.quorate_ok(&["order", "recipient-key", "--no-passphrase", "--out", court]);
    let mut o = Officers::new(world);
    o.key("clerk");
    let (account, recipient) = (of.account.to_string(), format!("{court}.pub"));
    let to = (quorate_client::now_ms() + 1_000).to_string();
    let mut open = vec!["order", "open", "ch", "--key", o.file("clerk")];
    open.extend(["--issuer", "a court", "--legal-basis", "file 7"]);
    open.extend(["--document", ruling, "--reason", "served"]);
    open.extend(["--from", "2020-01-01", "--to", &to]);
    open.extend(["--recipient", &recipient]);
    refused(world.quorate(&open), "--chat");
    open.extend(["--account", &account]);
    let answer = o.json(&open);
    answer["order"].as_str().unwrap().parse().unwrap()
}

//! What clients other than `quorate` need from a home. The checks share one deployment.

use crate::lifecycle::guide::Shell;
use crate::world::{HOME, World, message, node, topology};
use quorate_authz::identity::{AccountChange, AccountPayload, AccountStatement};
use quorate_client::accounts::Keystore;
use quorate_client::client::ClientError;
use quorate_core::types::{ChatId, Nonce};
use quorate_protocol::api::{EpochsQuery, GetAccountChain, ListEpochs};
use quorate_protocol::api::{PostStatement, Problem, SubmitAccountStatement};
use quorate_protocol::operation::{Access, PageLimit};
use quorate_tests::source::root;

#[test]
#[ignore = "slow"]
fn browsers_and_other_languages_reach_a_home() {
    let mut world = World::lay_out(&topology(1, [1, 1, 1], "origins = [\"https://app.example\"]"));
    let shell = Shell::at(&world, HOME, 1);
    let place = world.d.node(&node(HOME, 1));
    shell.set("CLIENT_PORT", place.client.unwrap().port()).set("METRICS", place.health);
    let run = |function: &str| {
        let ran =
            shell.execute(&format!("source {}/tests/api/web.sh; {function}", root().display()));
        assert_eq!(ran.code, Some(0), "{function}:\n{}\n{}", ran.out, ran.err);
    };
    run("prepare_certificates");
    world.d.start_all().unwrap();
    world.wait_ready();
    let chat = world.chat("first");
    let token = world.person().token(&Access::read(vec![chat.parse().unwrap()])).unwrap();
    shell.set("CHAT", &chat).set("TOKEN", token.expose());
    for check in ["cors", "trust_file", "imported_date", "public_certificates"] {
        run(&format!("check_{check}"));
    }
    an_unsigned_statement_is_an_error(&world);
    one_grant_opens_all_recent_epochs(&world);
}

fn problem<T: std::fmt::Debug>(result: Result<T, ClientError>) -> Problem {
    match result {
        Err(ClientError::Problem(problem)) => *problem,
        other => panic!("expected a problem, got {other:?}"),
    }
}

fn an_unsigned_statement_is_an_error(world: &World) {
    let (client, person) = (world.client(), world.person());
    let account = person.account();
    let chain = world.wait(client.call(&GetAccountChain { account, query: Default::default() }));
    let chain = chain.unwrap();
    let payload = AccountPayload::Statement(AccountStatement {
        account,
        number: chain.number + 1,
        previous: chain.hash.parse().unwrap(),
        at_ms: quorate_client::accounts::signer::now_ms(),
        nonce: Nonce([0; 16]),
        change: AccountChange::SetRestricted { restricted: true },
    });
    let key = Keystore::load(&world.dir().join("keystores/tester")).unwrap().key().unwrap();
    let label = quorate_core::crypto::labels::SIGN_ACCOUNT;
    let signed =
        quorate_authz::envelope::Envelope::sign(label, person.deployment(), &payload, &[&key]);
    let body = PostStatement { statement: (&signed).into() };
    let refused = problem(world.wait(client.call(&SubmitAccountStatement { account, body })));
    assert_eq!((refused.status, refused.code.to_string()), (403, "statement_unsigned".into()));
}

fn one_grant_opens_all_recent_epochs(world: &World) {
    let (client, chat) = (world.client(), world.chat("long"));
    let id: ChatId = chat.parse().unwrap();
    // An epoch has 4,096 records, so this fills epochs 0 and 1, and begins epoch 2.
    for _ in 0..33 {
        let batch = (0..256).map(|_| message("x")).collect();
        world.wait(client.append(&chat, batch)).unwrap();
    }
    let list = |before| ListEpochs { chat: id, query: EpochsQuery { before, limit: PageLimit(2) } };
    let newest = world.wait(client.call(&list(None))).unwrap();
    let oldest = world.wait(client.call(&list(newest.next))).unwrap();
    let all = [newest.epochs, oldest.epochs].concat();
    assert_eq!((Vec::from_iter(all.iter().map(|e| e.epoch)), oldest.next), (vec![2, 1, 0], None));
    assert!(all.iter().all(|epoch| epoch.holders.len() >= 2), "{all:?}");

    // This client cannot sign another grant.
    let token = world.person().token(&Access::read(vec![id])).unwrap();
    let fixed = client.with_token(token.expose());
    assert_eq!(world.wait(fixed.page_before(&chat, u64::MAX, 50)).unwrap().messages.len(), 50);
    let across = world.wait(fixed.page(&chat, all[1].first - 1, 2)).unwrap().messages;
    assert_eq!(Vec::from_iter(across.iter().map(|message| message.epoch)), [0, 1]);
}

//! Races and clock attacks: a freeze between check and commit, a leader paused during a revocation,
//! and clocks that are off by a minute or by ten years.

use super::taken::{Dealt, Hostile, Person, draw, now_ms, public, share, signing_key};
use crate::simulated;
use crate::world::{World, eventually, node, offline, topology};
use quorate_authz::envelope::Envelope;
use quorate_authz::grant::GrantRefusal;
use quorate_authz::identity::{AccountChange, AccountPayload, AccountStatement, RECOVERY_WAIT_MS};
use quorate_authz::membership::chat_id;
use quorate_core::crypto::labels::SIGN_ACCOUNT;
use quorate_core::crypto::seal::RecipientKey;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{ChatId, KeyId, Nonce, Secret, StatementHash, codec};
use quorate_custodian_node::GROUP;
use quorate_deployment::pki::Entity;
use quorate_log::{Entry, KeyOutcome};
use quorate_net::peer::services;
use quorate_protocol::PROTOCOL_VERSION;
use quorate_protocol::peer::*;
use std::time::Duration;

const TEN_YEARS_MS: i64 = 10 * 365 * 24 * 60 * 60 * 1000;
/// Timeout that allows for elections and a clock comparison.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Creates an account and a chat, and stores one share at ch.
fn dealt(h: &Hostile<'_>) -> (Person, Dealt, ChatId, KeyId) {
    let person = h.enrolled();
    let (ch, chat, key_id) = dealt_to(h, &person);
    (person, ch, chat, key_id)
}

fn dealt_to(h: &Hostile<'_>, person: &Person) -> (Dealt, ChatId, KeyId) {
    let chat = chat_id(&h.chat(person));
    let ch = Dealt::meet(h, "ch");
    let key_id = KeyId(draw());
    let stored = ch.store(h, chat, &[(key_id, 0, share(&key_id))]);
    assert_eq!(stored, [StoreOutcome::Stored]);
    (ch, chat, key_id)
}

/// Returns the leader of ch according to its node 2.
fn leader_of(world: &World) -> u64 {
    world.metric(&node("ch", 2), "quorate_raft_leader") as u64
}

fn lead(world: &World, id: u64) {
    let led = eventually(WAIT_MAX, || {
        if leader_of(world) != id {
            let to = id.to_string();
            world.quorate(&["cluster", "transfer-leader", "ch", "--to", &to]);
            anyhow::bail!("node {} leads", leader_of(world));
        }
        Ok(())
    });
    led.unwrap();
}

#[test]
#[ignore = "slow"]
fn a_freeze_between_check_and_commit_wins() {
    let mut world = World::start(&topology(1, [1; 3], ""));
    let at = node("ch", 1);
    world.d.stop(&at).unwrap();
    // Pause the first release after validation and before the proposal.
    let held = world.scratch().join("held");
    let hold = format!("custodian-release-before-propose=1*return({})", held.display());
    world.d.start_node_with(&at, &[("FAILPOINTS", hold.as_str())]).unwrap();
    world.wait_ready();
    let h = Hostile::new(&world);
    let (person, ch, chat, key_id) = dealt(&h);
    let good = h.grant(&person, h.claims(&person, chat));
    let lease = RecipientKey::generate(&mut rand::rng());
    let request = ch.request(&h, &lease, &good, &[(chat, key_id)]);
    let body = codec::encode(PROTOCOL_VERSION, &CustodianRequest::Release(request.clone()));
    let paused = std::thread::scope(|s| {
        s.spawn(|| {
            eventually(WAIT_MAX, || Ok(held.metadata()?)).expect("the release is paused");
            world.quorate_ok(&["custodian", "freeze", "ch", "--reason", "a court asks"]);
            std::fs::remove_file(&held).unwrap();
        });
        // Send it only once, because a repetition could overtake a slow freeze.
        h.call_within(2 * WAIT_MAX, "ch", services::CUSTODIAN, body).unwrap()
    });
    // The custodian confirms the freeze only after the deadline of the paused release.
    let paused: CustodianReply = codec::decode("reply", PROTOCOL_VERSION, &paused).unwrap();
    let CustodianReply::Unknown { reason } = &paused else { panic!("{paused:?}") };
    assert!(reason.contains("committed too late"), "{reason}");
    assert_eq!(ch.released(&h, &lease, &request).map(drop), Err(Refusal::Frozen));
    world.decide("ch", &["thaw"]);
    let opened = eventually(WAIT_MAX, || {
        // A thaw takes effect once it is cosigned.
        ch.release(&h, &good, chat, key_id).map_err(|why| anyhow::anyhow!("{why:?}"))
    });
    assert_eq!(opened.unwrap().expose(), share(&key_id).expose());
    drop(h);

    // The paused release misses its deadline, so only the log shows how it was decided.
    world.d.stop(&at).unwrap();
    let first = offline(&world.d.node(&at).config, GROUP, |kv| {
        (0..)
            .map_while(|index| quorate_log::entry_bytes(kv, index).unwrap())
            .flat_map(|json| Entry::from_json(&json).unwrap().keys)
            .map(|key| key.outcome)
            .find(|outcome| matches!(outcome, KeyOutcome::Released | KeyOutcome::Frozen))
    });
    assert_eq!(first, Some(KeyOutcome::Frozen));
}

#[test]
#[ignore = "slow"]
fn a_leader_that_slept_through_a_revocation_releases_nothing() {
    let world = World::start(&topology(1, [3, 1, 1], ""));
    lead(&world, 1);
    let h = Hostile::new(&world);
    let (person, ch, chat, key_id) = dealt(&h);
    let good = h.grant(&person, h.claims(&person, chat));
    ch.release(&h, &good, chat, key_id).unwrap();

    let sleeper = &world.d.running[&node("ch", 1)];
    sleeper.signal("STOP").unwrap();
    let leader = eventually(WAIT_MAX, || {
        let seen = leader_of(&world);
        anyhow::ensure!([2, 3].contains(&seen), "node {seen} leads");
        Ok(seen)
    });
    let leader = leader.unwrap();
    h.speaks_to(leader);
    let revoked = h.revocation(person.account, &person.device, &person.device);
    h.account_statement("ch", &revoked).unwrap();

    // Queue a request at the paused node, which still considers itself leader when it resumes.
    h.speaks_to(1);
    let lease = RecipientKey::generate(&mut rand::rng());
    let request = ch.request(&h, &lease, &good, &[(chat, key_id)]);
    let body = codec::encode(PROTOCOL_VERSION, &CustodianRequest::Release(request));
    let woken = std::thread::scope(|s| {
        s.spawn(|| {
            std::thread::sleep(Duration::from_secs(1));
            sleeper.signal("CONT").unwrap();
        });
        h.call("ch", services::CUSTODIAN, body)
    });
    if let Ok(reply) = woken {
        match codec::decode("reply", PROTOCOL_VERSION, &reply).unwrap() {
            CustodianReply::Release(reply) => {
                assert_eq!(reply.shares, [revoked_device()], "a share left");
            }
            CustodianReply::NotLeader { .. }
            | CustodianReply::Busy { .. }
            | CustodianReply::Unknown { .. } => {}
            other => panic!("{other:?}"),
        }
    }
    // The real leader refuses with a reason. Control: another user's device still works.
    h.speaks_to(leader);
    let answer = ch.release(&h, &good, chat, key_id).map(|_| ());
    assert_eq!(answer, Err(Refusal::Grant(GrantRefusal::DeviceRevoked)));
    let (person, ch, chat, key_id) = dealt(&h);
    let good = h.grant(&person, h.claims(&person, chat));
    ch.release(&h, &good, chat, key_id).unwrap();
}

fn revoked_device() -> ShareResult {
    ShareResult::Refused(Refusal::Grant(GrantRefusal::DeviceRevoked))
}

#[test]
#[ignore = "slow"]
fn one_wrong_clock_of_three_moves_no_time_and_opens_nothing() {
    let mut world = World::start(&topology(1, [3, 1, 1], ""));
    let began = now_ms();
    for off_ms in [60_000, -60_000, TEN_YEARS_MS] {
        let at = node("ch", 1);
        world.d.stop(&at).unwrap();
        let logged = std::fs::read(world.d.log_of(&at)).unwrap().len();
        let failpoint = format!("custodian-clock=return({off_ms})");
        let env = [("FAILPOINTS", failpoint.as_str())];
        world.d.start_node_with(&at, &env).unwrap();
        world.wait_ready();
        // The skewed node is made leader, and steps down after comparing clocks with its peers.
        let seen = eventually(WAIT_MAX, || {
            let log = std::fs::read_to_string(world.d.log_of(&at))?;
            if !log[logged..].contains("the clock is off its peers' median") {
                world.quorate(&["cluster", "transfer-leader", "ch", "--to", "1"]);
                anyhow::bail!("it has not led yet");
            }
            let off = world.metric(&at, "quorate_custodian_clock_off_seconds");
            anyhow::ensure!(off > 50.0, "it says it is {off} s off");
            Ok(())
        });
        seen.unwrap();
        let h = Hostile::new(&world);
        // Control: a valid grant works.
        let (person, ch, chat, key_id) = dealt(&h);
        let good = h.grant(&person, h.claims(&person, chat));
        ch.release(&h, &good, chat, key_id).unwrap();
        // This grant is valid only by the skewed clock.
        let mut claims = h.claims(&person, chat);
        let there = (now_ms() / 1000).saturating_add_signed(off_ms / 1000);
        (claims.not_before_s, claims.expires_s) = (there - 5, there + 20);
        let answer = ch.release(&h, &h.grant(&person, claims), chat, key_id);
        let why = match off_ms > 0 {
            true => GrantRefusal::NotYetValid,
            false => GrantRefusal::Expired,
        };
        let answer = answer.map(|_| ());
        assert_eq!(answer, Err(Refusal::Grant(why)), "{off_ms} ms off");
    }
    // The skew did not affect the log: all timestamps are within the test's run time.
    let at = node("ch", 2);
    world.d.stop(&at).unwrap();
    let config = world.d.node(&at).config.clone();
    let until = now_ms() + 5_000;
    offline(&config, GROUP, |kv| {
        let mut looked_at = 0;
        while let Some(json) = quorate_log::entry_bytes(kv, looked_at).unwrap() {
            let time_ms = Entry::from_json(&json).unwrap().time_ms;
            assert!((began - 120_000..until).contains(&time_ms), "entry {looked_at}");
            looked_at += 1;
        }
        assert!(looked_at > 20);
    });
}

/// Builds statement `number` of an account, signed by the given keys.
fn account_statement(
    h: &Hostile<'_>,
    person: &Person,
    (number, previous): (u64, StatementHash),
    (at_ms, change): (u64, AccountChange),
    by: &[&SigningKey],
) -> Envelope {
    let s = AccountStatement {
        account: person.account,
        number,
        previous,
        at_ms,
        nonce: Nonce([0; 16]),
        change,
    };
    Envelope::sign(SIGN_ACCOUNT, &h.deployment, &AccountPayload::Statement(s), by)
}

#[test]
#[ignore = "slow"]
fn a_recovery_counts_after_its_wait_and_opens_nothing_before() {
    const WAIT_MS: u64 = RECOVERY_WAIT_MS + 60_000;
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let second = Entity::open(&world.dir().join("id-jp")).unwrap();
    let second =
        SigningKey::from_seed(&Secret::take(&mut second.statement_key().unwrap().to_bytes()));
    let new = signing_key();
    let (person, ch, chat, key_id, finish) = {
        let h = Hostile::new(&world);
        let person = h.enrolled_by(&["id-ee", "id-jp"]);
        let (ch, chat, key_id) = dealt_to(&h, &person);
        // Control: the device that will be lost.
        let good = h.grant(&person, h.claims(&person, chat));
        ch.release(&h, &good, chat, key_id).unwrap();
        let change = AccountChange::RecoverBegin { public: public(&new), providers: [].into() };
        let by = [&new, &h.authority, &second];
        let genesis = StatementHash(person.genesis.hash());
        let begun = account_statement(&h, &person, (1, genesis), (now_ms(), change), &by);
        h.account_statement("ch", &begun).unwrap();
        let tip = (2, StatementHash(begun.hash()));
        let finish = |h: &Hostile<'_>, at_ms| {
            let change = AccountChange::RecoverFinish {
                public: public(&new),
                expires_ms: at_ms + 24 * 60 * 60 * 1000,
            };
            account_statement(h, &person, tip, (at_ms, change), &[&new, &h.authority])
        };
        let answer = h.account_statement("ch", &finish(&h, now_ms())).unwrap_err();
        assert_eq!(answer.code.to_string(), "too_early", "{answer:?}");
        let finish = finish(&h, now_ms() + WAIT_MS);
        (person, ch, chat, key_id, finish)
    };

    simulated::skip(Duration::from_millis(WAIT_MS));
    let h = Hostile::new(&world);
    let recovered =
        Person { device: new, genesis: person.genesis.clone(), account: person.account };
    let grant = |who: &Person| h.grant(who, h.claims(who, chat));
    // The end of the waiting period does not approve the device by itself.
    let answer = ch.release(&h, &grant(&recovered), chat, key_id).map(|_| ());
    assert_eq!(answer, Err(Refusal::Grant(GrantRefusal::DeviceUnknown)));
    h.account_statement("ch", &finish).unwrap();
    let opened = ch.release(&h, &grant(&recovered), chat, key_id).unwrap();
    assert_eq!(opened.expose(), share(&key_id).expose());
    let answer = ch.release(&h, &grant(&person), chat, key_id).map(|_| ());
    assert!(answer.is_err(), "the lost device reads on: {answer:?}");
}

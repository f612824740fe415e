//! Rotating the wrapping key rewraps every share and loses none.

use super::*;
use quorate_core::types::KeyEpoch;
use quorate_custody::{VersionState, WrappingKeys};
use quorate_log::{Entry, EntryKind, Event};
use quorate_platform::system_rng;
use quorate_protocol::api::keys::{KeysStep, RotateRequest};
use quorate_protocol::erasure::{EraseCause, EraseKey, EraseOutcome, EraseRequest};
use quorate_protocol::peer::StoreRequest;
use quorate_raft::storage::VAULT_FILE;
use quorate_vault::draw;

pub(super) fn entries(bench: &Bench) -> Vec<Entry> {
    let kv = &bench.shared.state.lock().unwrap().0;
    let size = quorate_custody::overview(kv).unwrap().log_size;
    let entry = |i| Entry::from_json(&quorate_log::entry_bytes(kv, i).unwrap().unwrap()).unwrap();
    (0..size).map(entry).collect()
}

fn rewrapped(bench: &Bench) -> Vec<u32> {
    let all = entries(bench);
    all.iter()
        .filter_map(|e| match e.event {
            Event::Rewrap { rewrapped, .. } => Some(rewrapped),
            _ => None,
        })
        .collect()
}

fn state(bench: &Bench, version: u32) -> Option<VersionState> {
    let kv = &bench.shared.state.lock().unwrap().0;
    let row = quorate_custody::key_version(kv, KeyKind::Wrapping, version).unwrap();
    row.map(|r| r.state)
}

fn wrapping_on_disk(bench: &Bench, node: NodeId) -> Vec<u32> {
    let vault = open_vault(&bench.vault_dir(node), node);
    let of = vault.keys().filter(|(kind, ..)| *kind == KeyKind::Wrapping);
    of.map(|(_, version, _)| version).collect()
}

fn warned(c: &Custodian, what: &str) -> bool {
    let warnings = c.status().unwrap().warnings;
    warnings.iter().any(|w| w.contains(what))
}

async fn only(bench: &Bench, version: u32, nodes: &[NodeId]) {
    for n in nodes {
        bench.until(|| wrapping_on_disk(bench, *n) == [version]).await;
    }
}

#[tokio::test]
async fn a_wrapping_key_can_be_rotated_while_stores_go_on() {
    let bench = Bench::new(3).await;
    let c = bench.node(1);
    let home = Home::meet(&c).await;
    stored(&c, home.store(&[1], None)).await;
    assert_eq!(c.rotate_key(KeyKind::Wrapping).await, Ok(2));
    stored(&c, home.store(&[2], None)).await;
    let live = c.status().unwrap().overview.live;
    assert_eq!(live.iter().map(|(_, n)| n).sum::<u64>(), 2);
    assert!(live.contains(&(2, 1)) || live.contains(&(2, 2)), "{live:?}");
    assert_eq!(released(&c, &home, 1, &[1, 2]).await, [Ok(true), Ok(true)]);
    // Without a majority that keeps it, a version does not come into use.
    bench.wire.cut.store(true, Ordering::SeqCst);
    let e = c.rotate_key(KeyKind::Wrapping).await;
    assert!(matches!(&e, Err(OperatorProblem::Refused(why)) if why.contains("majority")), "{e:?}");
    assert_eq!(c.status().unwrap().overview.wrapping, Some(2));
    bench.wire.cut.store(false, Ordering::SeqCst);
    assert_eq!(c.rotate_key(KeyKind::Wrapping).await, Ok(3));
}

/// Sixty shares at eight a round; the leader changes half way, and the next one is restarted.
#[tokio::test]
async fn shares_move_at_the_set_rate_through_a_change_of_leaders() {
    let bench = Bench::new(3).await;
    let c = bench.node(1);
    let home = Home::meet(&c).await;
    let keys: Vec<u8> = (1..=60).collect();
    stored(&c, home.store(&keys, None)).await;
    assert_eq!(c.rotate_key(KeyKind::Wrapping).await, Ok(2));
    let live = |n| bench.node(n).status().unwrap().overview.live;
    bench.until(|| !rewrapped(&bench).is_empty()).await;
    bench.lead(2);
    assert!(warned(&c, "re-wrapping") && warned(&c, "the rotation ends in about 1 min"));
    assert!(rewrapped(&bench).len() < 8, "it was over before: no test");
    bench.until(|| rewrapped(&bench).len() >= 4).await;
    bench.depose();
    bench.start(2);
    bench.elect(2).await;
    let c = bench.node(2);
    bench.until(|| live(2) == [(2, 60)]).await;
    only(&bench, 2, &[1, 2, 3]).await;
    assert_eq!(state(&bench, 1), Some(VersionState::Dropped));
    let moved = rewrapped(&bench);
    assert!(moved.iter().all(|n| *n as usize <= REWRAPS_PER_TICK), "{moved:?}");
    assert_eq!(moved.iter().sum::<u32>(), 60, "each once: {moved:?}");
    assert!(!warned(&c, "re-wrapping") && !warned(&c, "are kept until"));
    assert_eq!(released(&c, &home, 1, &keys).await, vec![Ok(true); 60]);
    // A home that stores the same share again gets `AlreadyStored`.
    assert_eq!(stored(&c, home.store(&[1], None)).await, [StoreOutcome::AlreadyStored]);
}

/// If only the dead leader had the key in use, all shares wrapped under it would be lost.
#[tokio::test]
async fn a_leader_that_dies_between_drawing_a_version_and_handing_it_over_loses_no_share() {
    // The leader is isolated after generating the key, with or without attesting it.
    for attested in [true, false] {
        let bench = Bench::new(3).await;
        let c = bench.node(1);
        let home = Home::meet(&c).await;
        let keys: Vec<u8> = (1..=20).collect();
        stored(&c, home.store(&keys, None)).await;
        bench.wire.cut.store(true, Ordering::SeqCst);
        if attested {
            let e = c.rotate_key(KeyKind::Wrapping).await;
            assert!(matches!(&e, Err(OperatorProblem::Refused(why)) if why.contains("majority")));
        } else {
            let key = draw().unwrap();
            c.keys.with_vault(move |v| v.keep(KeyKind::Wrapping, 2, key)).await.unwrap();
        }
        assert_eq!(wrapping_on_disk(&bench, 1), [1, 2]);
        stored(&c, home.store(&[21], None)).await;
        bench.kill(1);
        bench.wire.cut.store(false, Ordering::SeqCst);

        bench.elect(2).await;
        let c = bench.node(2);
        let all: Vec<u8> = (1..=21).collect();
        assert_eq!(released(&c, &home, 1, &all).await, vec![Ok(true); 21]);
        // An attested version number is never reused.
        let next = if attested { 3 } else { 2 };
        assert_eq!(c.rotate_key(KeyKind::Wrapping).await, Ok(next));
        let live = || bench.node(2).status().unwrap().overview.live;
        bench.until(|| live() == [(1, 0), (next, 21)]).await;
        // Node 1 may come back and lead: what it has must be enough.
        bench.until(|| warned(&c, "[1] are kept until nodes {1}")).await;
        tokio::time::sleep(Duration::from_millis(500)).await;
        assert_eq!(state(&bench, 1), Some(VersionState::InUse));
        if attested {
            assert_eq!(state(&bench, 2), Some(VersionState::Dropped), "overtaken");
        }

        bench.start(1);
        only(&bench, next, &[1, 2, 3]).await;
        assert_eq!(live(), [(next, 21)]);
        bench.elect(1).await;
        let c = bench.node(1);
        assert_eq!(released(&c, &home, 2, &all).await, vec![Ok(true); 21]);
    }
}

/// A key that reached one node before the leader died is used, not regenerated.
#[tokio::test]
async fn a_version_that_was_handed_over_and_not_attested_is_gone_on_with() {
    let bench = Bench::new(3).await;
    let home = Home::meet(&bench.node(1)).await;
    stored(&bench.node(1), home.store(&[1, 2], None)).await;
    let key = draw().unwrap();
    for n in [1, 2] {
        let key = key.duplicate();
        let node = bench.node(n);
        node.keys.with_vault(move |v| v.keep(KeyKind::Wrapping, 2, key)).await.unwrap();
    }
    bench.kill(1);
    bench.elect(2).await;
    let c = bench.node(2);
    assert_eq!(c.rotate_key(KeyKind::Wrapping).await, Ok(2));
    bench.start(1);
    only(&bench, 2, &[1, 2, 3]).await;
    assert_eq!(released(&c, &home, 1, &[1, 2]).await, [Ok(true), Ok(true)]);
}

#[tokio::test]
async fn a_month_later_the_next_version_comes_by_itself() {
    let bench = Bench::new(3).await;
    let c = bench.node(1);
    let home = Home::meet(&c).await;
    stored(&c, home.store(&[1], None)).await;
    bench.set_clocks(T0 + 30 * DAY - 1_000);
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert_eq!(c.status().unwrap().overview.wrapping, Some(1));
    bench.set_clocks(T0 + 30 * DAY);
    only(&bench, 2, &[1, 2, 3]).await;
    assert_eq!(c.status().unwrap().overview.live, [(2, 1)]);
}

/// Two unreachable nodes block only the rotation.
#[tokio::test]
async fn a_rotation_that_lacks_nodes_does_not_hold_up_the_sweep() {
    let bench = Bench::new(3).await;
    let c = bench.node(1);
    let home = Home::meet(&c).await;
    let expiring = home.store_in(ChatId([77; 32]), &[1], None, Some(T0 + 30 * DAY));
    assert_eq!(stored(&c, expiring).await, [StoreOutcome::Stored]);
    bench.wire.cut.store(true, Ordering::SeqCst);
    bench.set_clocks(T0 + 30 * DAY);
    bench.until(|| c.status().unwrap().overview.live.iter().all(|(_, n)| *n == 0)).await;
    assert_eq!(c.status().unwrap().overview.wrapping, Some(1));
    bench.until(|| wrapping_on_disk(&bench, 1).len() > 1).await;
    // Retries use the version that was already generated.
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert_eq!(wrapping_on_disk(&bench, 1), [1, 2]);
    bench.wire.cut.store(false, Ordering::SeqCst);
    only(&bench, 2, &[1, 2, 3]).await;
}

#[tokio::test]
async fn an_operator_who_asks_twice_rotates_once_and_stands_in_the_log() {
    let bench = Bench::new(1).await;
    let c = bench.node(1);
    let ask = |kind: &str, reason: &str| {
        let (kind, reason) = (kind.into(), reason.to_owned());
        KeysStep::Rotate(RotateRequest { kind, reason })
    };
    bench.set_clocks(T0 + 60_000);
    let done = c.keys_step(operator(), ask("wrapping", "a drill")).await;
    assert_eq!(done.unwrap().detail, "wrapping version 2 is in use");
    let again = c.keys_step(operator(), ask("wrapping", "a drill")).await;
    assert!(again.unwrap().detail.contains("nothing to do"));
    let found = || {
        let all = entries(&bench);
        let of = all.into_iter().filter(|e| e.kind() == EntryKind::KeyRotation);
        of.collect::<Vec<_>>()
    };
    bench.until(|| !found().is_empty()).await;
    let entry = found().remove(0);
    assert_eq!(entry.operator.unwrap().name, "olga");
    assert!(entry.reason.unwrap().contains("a drill"));
    for bad in [ask("other", "x"), ask("wrapping", ""), ask("wrapping", &"x".repeat(501))] {
        assert!(c.keys_step(operator(), bad).await.is_err());
    }
    let done = c.keys_step(operator(), ask("sealing", "a drill")).await;
    assert_eq!(done.unwrap().detail, "sealing version 2 is in use");
}

/// How many of a home's sealed shares open with the vault in `dir`.
fn opened(dir: &Path, outbox: &StoreRequest) -> usize {
    let ring = Ring::of(&open_vault(dir, 1));
    let key = ring.sealing(outbox.session.version);
    // An attacker can ignore the session's expiry time.
    let Ok(receiver) = quorate_custody::open_session(&place(), key, &outbox.session, T0) else {
        return 0;
    };
    let wrapping = (1, ring.wrapping_key(1).unwrap());
    let mut rng = system_rng();
    let prepared =
        quorate_custody::prepare_store(&place(), [0; 32], &receiver, wrapping, outbox, &mut rng);
    match prepared.command {
        Some(quorate_custody::Command::StoreShares(done)) => done.items.len(),
        _ => 0,
    }
}

/// A home's old log and outbox hold shares sealed to the key version of that day.
#[tokio::test]
async fn an_old_outbox_opens_with_an_image_of_its_sealing_key_only() {
    let bench = Bench::new(1).await;
    let c = bench.node(1);
    let home = Home::meet(&c).await;
    let CustodianRequest::Store(outbox) = home.store(&[1, 2], None) else { unreachable!() };
    let vault = bench.vault_dir(1);
    let image = tempfile::tempdir().unwrap();
    std::fs::copy(vault.join(VAULT_FILE), image.path().join(VAULT_FILE)).unwrap();
    assert_eq!(opened(&vault, &outbox), 2);
    // Five days later the outbox can still be delivered: a version lasts six days.
    bench.set_clocks(T0 + 5 * DAY);
    bench.until(|| c.status().unwrap().overview.sealing == Some(2)).await;
    assert_eq!(stored(&c, home.store(&[1], None)).await, [StoreOutcome::Stored]);
    bench.set_clocks(T0 + 6 * DAY + 60_000);
    bench.until(|| open_vault(&vault, 1).get(KeyKind::Sealing, 1).is_none()).await;
    assert_eq!(opened(&vault, &outbox), 0, "today's vault");
    assert_eq!(opened(image.path(), &outbox), 2, "its own vault and root");
}

#[tokio::test]
async fn a_destroyed_share_is_purged_only_when_every_node_confirms_that_its_keys_are_gone() {
    let bench = Bench::new(3).await;
    let c = bench.node(1);
    // The bench's own chat has no timer, so its keys cannot expire.
    let chat = ChatId([77; 32]);
    stored(&c, Home::meet(&c).await.store_in(chat, &[1], None, Some(T0 + 1))).await;
    let request = CustodianRequest::Erase(EraseRequest {
        home: HomeId::new(&home_node().cluster).unwrap(),
        deployment: place().deployment,
        chat,
        cause: EraseCause::Expiry,
        keys: vec![EraseKey { epoch: KeyEpoch::Content(EPOCH), key_id: key(1), successor: None }],
    });
    let is_purged = async || {
        let reply = c.answer(&home_node(), request.clone()).await;
        let CustodianReply::Erased(outcomes) = &reply else { panic!("{reply:?}") };
        let EraseOutcome::Destroyed(attestation) = &outcomes[0] else { panic!("{reply:?}") };
        attestation.purged
    };
    bench.set_clocks(T0 + 1);
    bench.until(|| c.status().unwrap().overview.live == [(1, 0)]).await;
    assert!(!is_purged().await);
    bench.set_clocks(T0 + 31 * DAY);
    only(&bench, 2, &[1, 2, 3]).await;
    bench.until(|| (1..=3).all(|n| bench.node(n).status().unwrap().sealing_loaded == [2])).await;
    // A node that answers late makes one attestation say less.
    assert!(is_purged().await || is_purged().await || is_purged().await);
    bench.wire.cut.store(true, Ordering::SeqCst);
    assert!(!is_purged().await);
    assert!(entries(&bench).iter().all(|e| e.kind() != EntryKind::Erase), "polling is not logged");
}

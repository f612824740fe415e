//! The archive of the log in a directory: reads, damage, outages, and leaders that change.

use super::chains::{Site, World, custodian_id};
use super::*;
use quorate_bucket::{Access, Bucket};
use quorate_custody::{Command, ExpireShares};
use quorate_http::audit::{AuditApi, AuditError};
use quorate_log::publish::{BundleFields, Checkpoint, Note, Tile, TileKind};
use quorate_log::{archived_until, leaf_hash};
use quorate_protocol::api::archive::{ArchiveState, ArchiveTarget};
use std::fs;
use std::path::PathBuf;

/// Adds releases until the log has `size` entries.
async fn fill(bench: &Bench, c: &Custodian, home: &Home, size: u64) {
    stored(c, home.store(&[1], None)).await;
    while bench.log_size() < size {
        let mut request = home.release(0, &[1]);
        request.request = RequestId(rand::random());
        c.answer(&home_node(), CustodianRequest::Release(request)).await;
    }
}

async fn start(c: &Custodian, dir: &Path) -> Result<Recorded, OperatorProblem> {
    let url = Some(dir.display().to_string());
    c.set_archive(operator(), ArchiveTarget { url, keep_hours: 0 }).await
}

async fn stop(c: &Custodian) {
    c.set_archive(operator(), ArchiveTarget { url: None, keep_hours: 0 }).await.unwrap();
}

fn archived(c: &Custodian) -> u64 {
    c.replica.view(archived_until).unwrap()
}

fn file(dir: &Path, kind: &str, bundle: u64) -> Option<PathBuf> {
    let mut all = fs::read_dir(dir.join(kind)).unwrap().map(|entry| entry.unwrap());
    all.find(|e| e.file_name().to_string_lossy().starts_with(&format!("{bundle}-")))
        .map(|e| e.path())
}

/// Reads a bundle as an auditor does, also in the partial form of an older checkpoint.
async fn read(c: &Custodian, index: u64) -> Result<(Vec<bytes::Bytes>, BundleFields), AuditError> {
    let mut tiles = Vec::new();
    for kind in [TileKind::Hashes(0), TileKind::Entries] {
        for width in [256, 77] {
            tiles.push(c.tile(Tile { kind, index, width }).await?);
        }
    }
    Ok((tiles, c.disclosed_fields(index).await?))
}

/// Lists the entries of the releases that the account's owner sees.
async fn releases(c: &Custodian) -> Result<Vec<u64>, CustodianReply> {
    let (mut all, mut from) = (Vec::new(), None);
    loop {
        let request = CustodianRequest::KeyReleases { account: account_of(1), from };
        let page = match c.answer(&home_node(), request).await {
            CustodianReply::KeyReleases(page) => page,
            other => return Err(other),
        };
        all.extend(page.releases.iter().map(|release| release.entry));
        from = page.next;
        if from.is_none() {
            return Ok(all);
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn every_node_serves_archived_entries_as_before_and_they_come_back() {
    let (bench, dir) = (Bench::new(3).await, tempfile::tempdir().unwrap());
    let (leader, follower) = (bench.node(1), bench.node(2));
    fill(&bench, &leader, &Home::meet(&leader).await, 800).await;
    let (before, listed) = (read(&leader, 1).await.unwrap(), releases(&leader).await.unwrap());
    assert!(before.1.entries.len() == 256 && listed.len() > 700);

    bench.wire.cut.store(true, Ordering::SeqCst);
    let refused = start(&leader, dir.path()).await.unwrap_err();
    assert!(refused.to_string().contains("every node must reach it"), "{refused}");
    bench.wire.cut.store(false, Ordering::SeqCst);
    start(&leader, dir.path()).await.unwrap();
    // The old leader is still uploading when the next one begins.
    bench.until(|| archived(&leader) > 0).await;
    bench.elect(3).await;
    let leader = bench.node(3);
    bench.until(|| archived(&leader) == 768).await;
    assert!(read(&follower, 1).await.unwrap() == before);
    assert_eq!(releases(&leader).await.unwrap(), listed);
    let proof = leader.publisher.log_proof(vec![300, 799]).await.unwrap().unwrap();
    let tip = Checkpoint::parse(Note::parse(proof.note.as_bytes()).unwrap().text()).unwrap();
    let leaf = before.0[0].as_chunks::<32>().0[300 - 256];
    proof.hashes.prove((300, &leaf), (tip.size, &tip.root)).unwrap();
    assert!(proof.hashes.prove((300, &leaf_hash(b"other")), (tip.size, &tip.root)).is_err());

    stop(&leader).await;
    bench.until(|| leader.archive.view().unwrap().state == ArchiveState::Off).await;
    drop(dir);
    assert!(read(&leader, 1).await.unwrap() == before);
    assert_eq!(releases(&leader).await.unwrap(), listed);
}

#[tokio::test]
async fn a_changed_swapped_or_removed_file_is_named_and_nothing_is_dropped_without_the_bucket() {
    let (bench, outer) = (Bench::new(1).await, tempfile::tempdir().unwrap());
    let (c, dir) = (bench.node(1), outer.path().join("archive"));
    let home = Home::meet(&c).await;
    fill(&bench, &c, &home, 520).await;
    start(&c, &dir).await.unwrap();
    bench.until(|| archived(&c) == 512).await;
    for kind in ["entries", "fields"] {
        let path = file(&dir, kind, 0).unwrap();
        let name = format!("{kind}/{}", path.file_name().unwrap().display());
        let (good, other) =
            (fs::read(&path).unwrap(), fs::read(file(&dir, kind, 1).unwrap()).unwrap());
        let mut changed = good.clone();
        changed[100] ^= 1;
        for bad in [Some(changed), Some(other), Some(good.repeat(2)), None] {
            bad.map_or_else(|| fs::remove_file(&path), |bytes| fs::write(&path, bytes)).unwrap();
            let error = read(&c, 0).await.unwrap_err();
            assert!(
                matches!(&error, AuditError::Unavailable(why) if why.contains(&name)),
                "{error}"
            );
            let problems = c.verify_archive(0).await.unwrap().problems;
            assert!(problems.len() == 1 && problems[0].contains(&name), "{problems:?}");
        }
        assert!(c.status().unwrap().warnings.iter().any(|warning| warning.contains(&name)));
        fs::write(&path, good).unwrap();
        assert_eq!(c.check_archive().await.unwrap().problems, [""; 0]);
    }
    read(&c, 0).await.unwrap();

    // An empty folder takes the bucket's place.
    let away = outer.path().join("away");
    fs::rename(&dir, &away).unwrap();
    fill(&bench, &c, &home, 800).await;
    assert_eq!(released(&c, &home, 9, &[1]).await, [Ok(true)]);
    bench.until(|| c.archive.problems().iter().any(|p| p.contains("marker does not exist"))).await;
    assert!(releases(&c).await.is_err(), "an owner's list must not look complete");
    assert!(start(&c, &dir).await.unwrap_err().to_string().contains("marker does not exist"));
    assert!(start(&c, &away).await.unwrap_err().to_string().contains("bring them back"));
    assert!(archived(&c) == 512 && !dir.exists());
    fs::rename(&away, &dir).unwrap();
    bench.until(|| archived(&c) == 768).await;

    // A year later, the fields have expired.
    bench.set_clocks(T0 + 365 * DAY);
    bench.until(|| file(&dir, "fields", 2).is_none()).await;
    assert_eq!(read(&c, 0).await.unwrap().1.entries, []);
}

#[tokio::test]
async fn no_rows_are_dropped_while_a_node_has_a_directory_of_its_own() {
    let (bench, outer) = (Bench::new(3).await, tempfile::tempdir().unwrap());
    let (leader, follower) = (bench.node(1), bench.node(2));
    let (dir, local) = (outer.path().join("archive"), outer.path().join("local"));
    let mount = |path: &Path| {
        let bucket = Bucket::open(&path.display().to_string(), &Access::default()).unwrap();
        let url = dir.display().to_string();
        *follower.archive.opened.lock() = Some((url, Access::default(), bucket));
    };
    let home = Home::meet(&leader).await;
    fill(&bench, &leader, &home, 260).await;
    mount(&local);
    start(&leader, &dir).await.unwrap_err();
    fs::create_dir_all(&local).unwrap();
    fs::copy(dir.join("marker"), local.join("marker")).unwrap();
    let refused = start(&leader, &dir).await.unwrap_err();
    assert!(refused.to_string().contains("must share one directory"), "{refused}");

    mount(&dir);
    start(&leader, &dir).await.unwrap();
    bench.until(|| archived(&leader) == 256).await;
    mount(&local);
    fill(&bench, &leader, &home, 520).await;
    bench.until(|| leader.archive.problems().iter().any(|p| p.contains("node 2 says"))).await;
    assert_eq!(archived(&leader), 256);

    // An up-to-date copy passes every check but that of the new files.
    let has_problem = |part: &str| leader.archive.problems().iter().any(|p| p.contains(part));
    let hashes = file(&dir, "hashes", 0).unwrap();
    fs::create_dir_all(local.join("hashes")).unwrap();
    fs::copy(&hashes, local.join("hashes").join(hashes.file_name().unwrap())).unwrap();
    bench.until(|| has_problem("must share one directory")).await;
    assert_eq!(archived(&leader), 256);

    // Silence confirms nothing, but one node that is down does not matter.
    bench.wire.cut.store(true, Ordering::SeqCst);
    mount(&dir);
    bench.until(|| has_problem("no majority")).await;
    assert_eq!(archived(&leader), 256);
    let _down = bench.wire.nodes.write().unwrap().remove(&3);
    bench.wire.cut.store(false, Ordering::SeqCst);
    bench.until(|| archived(&leader) == 512).await;
}

#[tokio::test]
async fn a_bad_hashes_file_is_rebuilt_from_the_entries() {
    let (bench, dir) = (Bench::new(1).await, tempfile::tempdir().unwrap());
    let (c, dir) = (bench.node(1), dir.path());
    let home = Home::meet(&c).await;
    fill(&bench, &c, &home, 520).await;
    start(&c, dir).await.unwrap();
    bench.until(|| archived(&c) == 512).await;
    let [old, newest] = [0, 1].map(|bundle| file(dir, "hashes", bundle).unwrap());
    let entries = file(dir, "entries", 0).unwrap();
    let [good, other, sealed] = [&old, &newest, &entries].map(|path| fs::read(path).unwrap());

    // Without the entries, the file stays bad and is named.
    fs::remove_file(&entries).unwrap();
    let mut changed = good.clone();
    changed[100] ^= 1;
    for bad in [None, Some(other.clone()), Some(good.repeat(2)), Some(changed)] {
        bad.map_or_else(|| fs::remove_file(&old), |bytes| fs::write(&old, bytes)).unwrap();
        let error = read(&c, 0).await.unwrap_err();
        assert!(matches!(&error, AuditError::Unavailable(why) if why.contains("hashes/0-")));
        assert!(c.check_archive().await.unwrap().problems[0].contains("hashes/0-"));
    }
    fs::write(&entries, sealed).unwrap();
    assert_eq!(c.check_archive().await.unwrap().problems, [""; 0]);
    assert_eq!(fs::read(&old).unwrap(), good);

    fs::remove_file(&newest).unwrap();
    fill(&bench, &c, &home, 800).await;
    bench.until(|| archived(&c) == 768).await;
    assert_eq!(fs::read(&newest).unwrap(), other);

    fs::remove_file(&old).unwrap();
    stop(&c).await;
    bench.until(|| c.archive.view().unwrap().state == ArchiveState::Off).await;
}

#[tokio::test]
async fn a_stop_gives_up_only_unreadable_bundles_that_officers_declared_lost() {
    let (bench, dir) = (Bench::new(1).await, tempfile::tempdir().unwrap());
    let (c, dir) = (bench.node(1), dir.path());
    fill(&bench, &c, &Home::meet(&c).await, 800).await;
    let (oldest, newest) = (read(&c, 0).await.unwrap(), read(&c, 2).await.unwrap());
    start(&c, dir).await.unwrap();
    bench.until(|| archived(&c) == 768).await;
    fs::remove_file(file(dir, "entries", 1).unwrap()).unwrap();
    stop(&c).await;
    bench.until(|| c.archive.problems().iter().any(|p| p.contains("declare-bundles-lost"))).await;
    assert_eq!(archived(&c), 512);

    decide(&c, Action::DeclareBundlesLost { first: 0, last: 1 }).await.unwrap();
    bench.until(|| c.archive.view().unwrap().state == ArchiveState::Off).await;
    assert_eq!(c.archive.view().unwrap().first_lost_bundle, Some(1));
    assert!(read(&c, 0).await.unwrap() == oldest && read(&c, 2).await.unwrap() == newest);
    for error in [read(&c, 1).await.unwrap_err(), c.disclosed_fields(1).await.unwrap_err()] {
        assert!(matches!(&error, AuditError::Lost(why) if why.contains("256 to 511")), "{error}");
    }
    assert!(releases(&c).await.is_err(), "an owner's list must not look complete");
    assert!(c.publisher.log_proof(vec![300]).await.unwrap().is_some(), "the hashes came back");
}

#[tokio::test]
async fn an_empty_folder_counts_as_down_until_all_is_declared_lost_and_an_operator_claims_it() {
    let (bench, dir) = (Bench::new(1).await, tempfile::tempdir().unwrap());
    let (c, dir, aside) = (bench.node(1), dir.path().join("log"), dir.path().join("aside"));
    let home = Home::meet(&c).await;
    fs::create_dir(&dir).unwrap();
    fill(&bench, &c, &home, 520).await;
    start(&c, &dir).await.unwrap();
    bench.until(|| archived(&c) == 512).await;
    fs::rename(&dir, aside).unwrap();
    fs::create_dir(&dir).unwrap();

    decide(&c, Action::DeclareBundlesLost { first: 1, last: 1 }).await.unwrap();
    let refused = start(&c, &dir).await.unwrap_err().to_string();
    assert!(refused.contains("does not exist"), "{refused}");
    stop(&c).await;
    bench.until(|| c.archive.problems().iter().any(|p| p.contains("does not exist"))).await;
    // Long enough for a stop to skip the declared bundle.
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert_eq!(archived(&c), 512);

    decide(&c, Action::DeclareBundlesLost { first: 0, last: 1 }).await.unwrap();
    start(&c, &dir).await.unwrap();
    fill(&bench, &c, &home, 800).await;
    bench.until(|| archived(&c) == 768).await;
}

#[tokio::test]
async fn a_home_that_floods_the_archive_delays_only_its_own_archived_reads() {
    let (bench, dir) = (Bench::new(1).await, tempfile::tempdir().unwrap());
    let c = bench.node(1);
    fill(&bench, &c, &Home::meet(&c).await, 300).await;
    start(&c, dir.path()).await.unwrap();
    bench.until(|| archived(&c) == 256).await;
    let (from, deployment) = (home_node(), place().deployment);
    let prove = |entries: Vec<u64>| {
        let request = ProveRequest { home: HomeId::new("ae").unwrap(), deployment, entries };
        CustodianRequest::Prove(request)
    };

    let limits = c.home_service.limits_of("ae");
    let taken = Vec::from_iter(std::iter::from_fn(|| limits.archive_requests.try_acquire().ok()));
    assert!(matches!(c.answer(&from, prove(vec![299, 7])).await, CustodianReply::Busy { .. }));
    assert!(matches!(releases(&c).await, Err(CustodianReply::Busy { .. })));
    assert!(matches!(c.answer(&from, prove(vec![299])).await, CustodianReply::Proven(Some(_))));
    read(&c, 0).await.unwrap();

    drop(taken);
    assert!(matches!(c.answer(&from, prove(vec![299, 7])).await, CustodianReply::Proven(Some(_))));
    assert!(releases(&c).await.unwrap().len() > 200);
}

#[tokio::test]
async fn expired_files_are_deleted_while_uploads_fail() {
    let (bench, outer) = (Bench::new(1).await, tempfile::tempdir().unwrap());
    let (c, dir) = (bench.node(1), outer.path().join("archive"));
    let home = Home::meet(&c).await;
    fill(&bench, &c, &home, 260).await;
    start(&c, &dir).await.unwrap();
    bench.until(|| archived(&c) == 256).await;

    // A file in place of this folder makes each upload fail, as a full bucket does.
    fs::remove_dir_all(dir.join("entries")).unwrap();
    fs::write(dir.join("entries"), b"").unwrap();
    fill(&bench, &c, &home, 520).await;
    bench.until(|| c.archive.problems().iter().any(|p| p.contains("cannot write"))).await;
    assert!(file(&dir, "fields", 0).is_some());

    bench.set_clocks(T0 + 365 * DAY);
    bench.until(|| file(&dir, "fields", 0).is_none()).await;
    assert_eq!(archived(&c), 256);
}

#[tokio::test]
#[ignore = "slow"]
async fn witnesses_cosign_without_the_bucket_and_no_other_custodian_can_share_it() {
    let (world, outer) = (Arc::new(World::default()), tempfile::tempdir().unwrap());
    let (dir, away) = (outer.path().join("archive"), outer.path().join("away"));
    let ch = Site::start(&world, "ch", T0).await;
    let (is, _br) = (Site::start(&world, "is", T0).await, Site::start(&world, "br", T0).await);
    let cosigned = || ch.c.archive.view().unwrap().cosigned;
    let grow = async |size| {
        while ch.bench.log_size() < size {
            let command = Command::ExpireShares(ExpireShares { up_to_ms: T0 });
            ch.c.proposer.execute(command).await.unwrap();
        }
    };
    // Witnesses that return at different times sign the same checkpoint only after a new entry.
    let cosign = async || {
        let size = ch.bench.log_size();
        while cosigned() < size {
            assert!(ch.bench.log_size() < size + 60, "the witnesses do not cosign {size} entries");
            grow(ch.bench.log_size() + 1).await;
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    };
    grow(300).await;
    cosign().await;
    let old_state = is.bench.shared.state.lock().unwrap().0.clone();
    start(&ch.c, &dir).await.unwrap();
    assert!(start(&is.c, &dir).await.unwrap_err().to_string().contains("another owner"));

    // A witness that is away keeps the hashes that it will need in the state.
    world.cut.write().unwrap().insert(custodian_id("is"));
    grow(600).await;
    ch.bench.until(|| archived(&ch.c) == 256).await;
    fs::rename(&dir, &away).unwrap();
    world.cut.write().unwrap().clear();
    cosign().await;
    assert_eq!(archived(&ch.c), 256);
    fs::rename(&away, &dir).unwrap();
    ch.bench.until(|| archived(&ch.c) == 512).await;

    // A witness that was rolled back shows a checkpoint in an archived bundle.
    is.bench.shared.state.lock().unwrap().0 = old_state;
    grow(ch.bench.log_size() + 1).await;
    cosign().await;
    assert_eq!(ch.c.status().unwrap().closed, None);
}

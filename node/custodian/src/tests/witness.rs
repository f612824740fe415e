//! Cosigning between custodians, including hostile and rolled-back ones.

use super::chains::{Site, World, custodian_id};
use super::people::founded;
use super::*;
use quorate_http::audit::AuditApi;
use quorate_log::publish::{
    Checkpoint, KeyName, Note, Submission, WitnessRefusal, log_name, witness_name,
};
use quorate_log::{Log, NodeRows, consistency_proof};

/// Returns a site's public checkpoint and its number of cosignatures.
async fn served(site: &Site) -> (Checkpoint, usize) {
    let note = AuditApi::checkpoint(&site.c).await.unwrap();
    let note = Note::parse(note.as_bytes()).unwrap();
    let names = ["br", "ch", "is"].map(custodian_id).into_iter();
    let keys: Vec<_> = names.map(|id| peer_custodian(id).witness).collect();
    let signed = note.verify(&keys).unwrap().len();
    (Checkpoint::parse(note.text()).unwrap(), signed)
}

fn size(site: &Site) -> u64 {
    site.bench.log_size()
}

async fn until_cosigned(site: &Site, by: usize) -> Checkpoint {
    for _ in 0..100 {
        let (checkpoint, signed) = served(site).await;
        if signed == by && checkpoint.size == size(site) {
            return checkpoint;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("not cosigned: {:?}", site.c.status().unwrap().witnesses);
}

/// Fabricates a checkpoint of any size, signed with ch's key.
fn made_up(size: u64) -> Note {
    let name = log_name(&place().deployment, &custodian_id("ch"));
    signed(&name, &Checkpoint::new(&name, size, [7; 32]))
}

fn signed(name: &KeyName, checkpoint: &Checkpoint) -> Note {
    let mut note = checkpoint.to_note().unwrap();
    note.add(note.sign(name, &signing().log)).unwrap();
    note
}

#[tokio::test]
#[ignore = "slow"]
async fn two_logs_of_one_custodian_are_cosigned_as_one_and_none_shrinks() {
    let world = Arc::new(World::default());
    let ch = Site::start(&world, "ch", T0).await;
    let is = Site::start(&world, "is", T0).await;
    let _br = Site::start(&world, "br", T0).await;
    let first = until_cosigned(&ch, 2).await;
    ch.tell("account", &founded(1)).await.unwrap();
    let checkpoint = until_cosigned(&ch, 2).await;
    assert!(checkpoint.size > first.size);
    // Witnessing must add no log entries, or it would never end.
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    assert_eq!(size(&ch), checkpoint.size);

    // With ch's own key: another log of the same size, a longer one, and the log as it was.
    let submit = async |old, proof, note| {
        let asked = Submission { old, proof, note }.to_string();
        is.c.witness.add_checkpoint(asked.as_bytes()).await.unwrap()
    };
    let n = checkpoint.size;
    let answer = submit(n, vec![], made_up(n)).await;
    assert_eq!(answer, Err(WitnessRefusal::TwoRoots { size: n }));
    let answer = submit(n, vec![[1; 32]], made_up(n + 1)).await;
    assert!(matches!(answer, Err(WitnessRefusal::Proof(_))), "{answer:?}");
    let answer = submit(0, vec![], made_up(n + 1)).await;
    assert_eq!(answer, Err(WitnessRefusal::OldSize { seen: n }));
    let name = log_name(&place().deployment, &custodian_id("ch"));
    let answer = submit(first.size, vec![], signed(&name, &first)).await;
    assert_eq!(answer, Err(WitnessRefusal::OldSize { seen: n }));
    // A checkpoint of another log, or signed by another key, is refused.
    let own = log_name(&place().deployment, &custodian_id("is"));
    let answer = submit(0, vec![], signed(&own, &Checkpoint::new(&own, 1, [1; 32]))).await;
    assert_eq!(answer, Err(WitnessRefusal::UnknownLog));
    let honest = signed(&name, &checkpoint).to_string();
    let signature = honest.split_once("\n\n").unwrap().1;
    let forged = format!("{}\n{signature}", made_up(n).text());
    let forged = Note::parse(forged.as_bytes()).unwrap();
    let answer = submit(n, vec![], forged).await;
    assert_eq!(answer, Err(WitnessRefusal::Signature));

    // Control: the honest log is accepted when resubmitted and when extended.
    let again = submit(n, vec![], signed(&name, &checkpoint)).await.unwrap();
    let is_name = witness_name(&place().deployment, &custodian_id("is"));
    assert!(again.starts_with(&format!("\u{2014} {is_name} ")), "{again}");
    ch.tell("account", &founded(2)).await.unwrap();
    until_cosigned(&ch, 2).await;
}

/// A peer custodian that cosigns everything with this key.
struct Cosigner(SigningKey);

impl TrustDirectory for Cosigner {
    fn homes(&self) -> BTreeMap<HomeId, TrustedHome> {
        BTreeMap::new()
    }
    fn authorities(
        &self,
    ) -> Vec<(quorate_authz::identity::AuthorityRecord, Vec<quorate_authz::envelope::Envelope>)>
    {
        Vec::new()
    }
    fn custodians(&self) -> Vec<PeerCustodian> {
        vec![peer_custodian(custodian_id("is"))]
    }
    fn call<'a>(
        &'a self,
        _: &'a CustodianId,
        _: NodeId,
        body: Vec<u8>,
    ) -> BoxFuture<'a, Result<Vec<u8>, CallError>> {
        let answer = match codec::decode("ask", 1, &body).unwrap() {
            ExchangeRequest::AddCheckpoint(asked) => {
                let note = Submission::parse(asked.as_bytes()).unwrap().note;
                let name = witness_name(&place().deployment, &custodian_id("is"));
                ExchangeReply::Cosigned(Ok(note.cosign(&name, &self.0, T0 / 1000).to_string()))
            }
            ExchangeRequest::Witnessed => ExchangeReply::Witnessed(None),
            _ => ExchangeReply::Changed(Vec::new()),
        };
        Box::pin(async move { Ok(codec::encode(1, &answer)) })
    }
}

#[tokio::test]
async fn a_forged_cosignature_does_not_count() {
    for (key, counts) in [(8, false), (3, true)] {
        let key = SigningKey::from_seed(&Secret::take(&mut [key; 32]));
        let bench = Bench::of(place().custodian, 1, Arc::new(Cosigner(key)));
        bench.start(1);
        bench.elect(1).await;
        let said = || bench.node(1).status().unwrap().witnesses.remove(0);
        bench.until(|| said().size.is_some() || said().why.is_some()).await;
        let said = said();
        assert_eq!(said.size.is_some(), counts, "{said:?}");
        let forged = said.why.is_some_and(|w| w.contains("no cosignature"));
        assert_eq!(forged, !counts);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_custodian_restored_to_an_old_image_is_closed_until_its_people_accept_the_loss() {
    let world = Arc::new(World::default());
    let ch = Site::start(&world, "ch", T0).await;
    let is = Site::start(&world, "is", T0).await;
    let br = Site::start(&world, "br", T0).await;
    until_cosigned(&ch, 2).await;
    let image = {
        let state = ch.bench.shared.state.lock().unwrap();
        (state.0.clone(), state.1)
    };
    let restart = async |mut site: Site| {
        site.bench.start(1);
        site.c = site.bench.node(1);
        let id = custodian_id("ch");
        world.sites.write().unwrap().insert(id, site.c.clone());
        site.bench.elect(1).await;
        site
    };
    ch.tell("account", &founded(1)).await.unwrap();
    let lost = until_cosigned(&ch, 2).await;

    // Control: after a restart without data loss, it keeps serving.
    let ch = restart(ch).await;
    assert_eq!(ch.c.status().unwrap().closed, None);
    ch.bench.kill(1);
    *ch.bench.shared.state.lock().unwrap() = image;
    let ch = restart(ch).await;
    let status = ch.c.status().unwrap();
    assert!(status.closed.is_some(), "{status:?}");
    assert!(status.warnings.iter().any(|w| w.starts_with("CLOSED")));
    let feed = CustodianRequest::Feed { since: 0 };
    let CustodianReply::Feed(feed) = ch.c.answer(&home_node(), feed).await else {
        panic!("a feed")
    };
    assert_eq!(feed.freezes[0].0, FreezeScope::All);
    // It stops witnessing, having lost its record of cosignatures. Its checkpoint stays public.
    let own = log_name(&place().deployment, &custodian_id("is"));
    let note = signed(&own, &Checkpoint::new(&own, 1, [1; 32]));
    let (old, proof) = (0, vec![]);
    let asked = Submission { old, proof, note }.to_string();
    assert!(ch.c.witness.add_checkpoint(asked.as_bytes()).await.is_err());
    assert!(served(&ch).await.0.size > 0 && lost.size > 0);

    let checkpoint = |site: &Site| {
        let state = site.bench.shared.state.lock().unwrap();
        let log = Log::load(&state.0).unwrap();
        CheckpointRef { log: custodian_id("ch"), size: log.size(), root: LogRoot(log.root()) }
    };
    let accepted = decide(&ch.c, Action::AcceptCheckpoint { checkpoint: checkpoint(&ch) }).await;
    assert!(accepted.unwrap().changed);
    assert_eq!(ch.c.status().unwrap().closed, None);
    // Peers cosign the new history once their own officers have accepted it.
    let now = checkpoint(&ch);
    let accepted = decide(&is.c, Action::AcceptCheckpoint { checkpoint: now.clone() }).await;
    assert!(accepted.unwrap().changed);
    ch.tell("account", &founded(2)).await.unwrap();
    let by = |site: &Site, name: &str| {
        let all = site.c.status().unwrap().witnesses;
        all.into_iter().find(|w| w.witness.as_str() == name).unwrap()
    };
    for _ in 0..150 {
        if by(&ch, "is").entries == 0 && by(&ch, "br").why.is_some() {
            break;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(by(&ch, "is").entries, 0);
    assert!(by(&ch, "br").why.is_some(), "{:?}", by(&ch, "br"));
    let state = ch.bench.shared.state.lock().unwrap();
    let proof = consistency_proof(&NodeRows(&state.0), now.size, now.size + 1);
    assert!(proof.is_ok(), "one history from there on");
    drop(state);
    assert_eq!(br.c.status().unwrap().closed, None);
}

/// A witness that cosigns nothing, and shows whichever checkpoint the test gives it.
#[derive(Default)]
struct Replayer(std::sync::Mutex<Option<Note>>);

impl TrustDirectory for Replayer {
    fn homes(&self) -> BTreeMap<HomeId, TrustedHome> {
        BTreeMap::new()
    }
    fn authorities(
        &self,
    ) -> Vec<(quorate_authz::identity::AuthorityRecord, Vec<quorate_authz::envelope::Envelope>)>
    {
        Vec::new()
    }
    fn custodians(&self) -> Vec<PeerCustodian> {
        vec![peer_custodian(custodian_id("is"))]
    }
    fn call<'a>(
        &'a self,
        _: &'a CustodianId,
        _: NodeId,
        body: Vec<u8>,
    ) -> BoxFuture<'a, Result<Vec<u8>, CallError>> {
        let shown = self.0.lock().unwrap().as_ref().map(Note::to_string);
        let reply = match codec::decode("ask", 1, &body).unwrap() {
            ExchangeRequest::Witnessed => ExchangeReply::Witnessed(shown),
            _ => ExchangeReply::Changed(Vec::new()),
        };
        Box::pin(async move { Ok(codec::encode(1, &reply)) })
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn checkpoints_of_an_accepted_loss_do_not_close_a_custodian_again() {
    let witness = Arc::new(Replayer::default());
    let bench = Bench::of(place().custodian, 1, witness.clone());
    bench.start(1);
    bench.elect(1).await;
    let ch = bench.node(1);
    let name = log_name(&place().deployment, &custodian_id("ch"));
    let is_closed_by = async |size: u64, reopened_ms| {
        let lost = Checkpoint::new(&name, size, [7; 32]).reopened_at(reopened_ms);
        *witness.0.lock().unwrap() = Some(signed(&name, &lost));
        let why = || ch.status().unwrap().witnesses.remove(0).why.unwrap_or_default();
        let compared = async {
            while !why().contains(&format!("it saw {size} entries")) {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), compared).await.unwrap();
        ch.status().unwrap().closed.is_some()
    };
    assert!(is_closed_by(1_000, None).await);
    let Checkpoint { size, root, .. } = ch.publisher.publish().unwrap().checkpoint;
    let checkpoint = CheckpointRef { log: custodian_id("ch"), size, root: LogRoot(root) };
    assert!(decide(&ch, Action::AcceptCheckpoint { checkpoint }).await.unwrap().changed);
    assert!(!is_closed_by(1_001, None).await);
    // Control: a second rollback loses checkpoints that were signed after the reopening.
    let reopened_ms = ch.publisher.publish().unwrap().checkpoint.reopened_ms();
    assert!(reopened_ms.is_some());
    assert!(is_closed_by(1_002, reopened_ms).await);
}

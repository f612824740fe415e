//! What the certificate of a restore drill allows.

use super::*;
use quorate_log::{Entry, RESTORE_DRILL};
use quorate_protocol::PROTOCOL_VERSION;
use quorate_protocol::erasure::{EraseCause, EraseRequest};
use quorate_protocol::takeover::{ClusterToken, Takeover};

const TOKEN: ClusterToken = ClusterToken([1; 32]);

async fn ask(c: &Custodian, request: &CustodianRequest) -> CustodianReply {
    let body = request.encode(Some(TOKEN)).into();
    let answer = c.home_service().answer_drill(home_node(), body).await.unwrap();
    codec::decode("reply", PROTOCOL_VERSION, &answer.body).unwrap()
}

async fn release(c: &Custodian, request: ReleaseRequest) -> ReleaseReply {
    match ask(c, &CustodianRequest::Release(request)).await {
        CustodianReply::Release(reply) => reply,
        other => panic!("{other:?}"),
    }
}

fn takeover_request() -> CustodianRequest {
    let (home, cluster) = (HomeId::new("ae").unwrap(), TOKEN.id());
    let step = Takeover { home, number: 1, cluster, is_confirmed: true };
    let step = step.sign(&place().deployment, &super::takeover::identity_key());
    CustodianRequest::Takeover(Some(Box::new(step)))
}

#[tokio::test]
async fn a_drill_changes_nothing_at_a_custodian() {
    use CustodianRequest as R;
    let bench = Bench::new(1).await;
    let c = &bench.node(1);
    let user = Home::meet(c).await;
    stored(c, user.store(&[1], None)).await;
    let (home, deployment) = (HomeId::new("ae").unwrap(), place().deployment);
    let statement = people::chat_of(1);
    let signed = StatementRequest {
        home: home.clone(),
        deployment,
        statement: statement.clone(),
        vouchers: Vec::new(),
    };
    let ReleaseRequest { request, node, lease_key, keys, .. } = user.release(1, &[1]);
    let (chat, cause) = (chat(), EraseCause::Expiry);
    for request in [
        R::SealingKey,
        user.store(&[2], None),
        R::Abandon(AbandonRequest { home: home.clone(), deployment, keys: keys.clone() }),
        R::Erase(EraseRequest { home: home.clone(), deployment, chat, cause, keys: Vec::new() }),
        R::ChatStatement(signed.clone()),
        R::AccountStatement(signed.clone()),
        R::KeepDeletions(vec![quorate_protocol::backup::HandedStatement {
            statement: statement.clone(),
            keys: Vec::new(),
        }]),
        R::Register(RegisterRequest { home: home.clone(), deployment, tip: None }),
        R::Vouch(VouchRequest { chain: ChainId::Chat(chat), request: signed, challenge: None }),
        R::Release(ReleaseRequest { reason: Reason::Write, ..user.release(1, &[1]) }),
        R::MandateRelease(MandateReleaseRequest {
            request,
            home,
            node,
            deployment,
            lease_key,
            statement,
            keys,
        }),
        R::Reshare(Box::new(ReshareRequest::Ready {
            from: Vec::new(),
            to: Vec::new(),
            dealers: BTreeSet::new(),
        })),
        takeover_request(),
    ] {
        let reply = ask(c, &request).await;
        let is_refused =
            matches!(&reply, CustodianReply::Invalid { reason } if reason.contains("only read"));
        assert!(is_refused, "{request:?}: {reply:?}");
    }
    assert_eq!(released(c, &user, 2, &[1, 2]).await, [Ok(true), Err(Refusal::NotHeld)]);
}

#[tokio::test]
async fn only_the_certificate_marks_a_release_as_a_drill_and_a_freeze_stops_it() {
    let bench = Bench::new(1).await;
    let c = &bench.node(1);
    let home = Home::meet(c).await;
    stored(c, home.store(&[1], None)).await;

    let reply = release(c, home.release(1, &[1])).await;
    assert_eq!(home.open(&[1], &reply), [Ok(true)]);
    let entry =
        c.replica.view(|kv| quorate_log::entry_bytes(kv, reply.receipt.entry)).unwrap().unwrap();
    assert_eq!(Entry::from_json(&entry).unwrap().reason.as_deref(), Some(RESTORE_DRILL));

    let marked = ReleaseRequest { reason: Reason::RestoreDrill, ..home.release(2, &[1]) };
    let reply = c.answer(&home_node(), CustodianRequest::Release(marked)).await;
    assert!(matches!(reply, CustodianReply::Invalid { .. }), "{reply:?}");

    c.freeze(operator(), FreezeScope::All, "a test".into()).await.unwrap();
    let reply = release(c, home.release(3, &[1])).await;
    assert_eq!(reply.shares, [ShareResult::Refused(Refusal::Frozen)]);
}

#[tokio::test]
async fn a_flood_from_a_drill_leaves_the_home_its_places() {
    let bench = Bench::new(1).await;
    let c = &bench.node(1);
    let poll = |since| CustodianRequest::Feed { since };
    let CustodianReply::Feed(feed) = ask(c, &poll(0)).await else { panic!("no feed") };
    // The custodian holds each of these for a second, because it has no news.
    let held = poll(feed.position);
    let requests_max = c.home_service.options.limits.home_requests_max;
    let flood = futures::future::join_all((0..requests_max).map(|_| ask(c, &held)));
    let (replies, own) = futures::future::join(flood, async {
        tokio::time::sleep(Duration::from_millis(FEED_HOLD_MS / 10)).await;
        (
            c.home_service.limits_of("ae").requests.available_permits(),
            c.home_service.limits_of("ae").feeds_held.available_permits(),
        )
    })
    .await;
    assert!(replies.iter().any(|reply| matches!(reply, CustodianReply::Busy { .. })));
    assert!(own.0 == requests_max && own.1 > 0, "{own:?}");
}

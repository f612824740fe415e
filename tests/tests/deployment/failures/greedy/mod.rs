//! Slow and greedy clients on every listener. Honest clients connect from 127.0.0.1.

mod attacks;

use crate::world::{HOME, World, eventually, message, node, topology};
use anyhow::ensure;
use attacks::{Attack, request, send};
use bytes::Bytes;
use quorate_client::client::{Client, ClientError, ClientOptions};
use quorate_client::deployment::Deployment;
use quorate_client::objects::{self, Source};
use quorate_deployment::config::{Config, Limits};
use quorate_protocol::operation::Access;
use quorate_tests::deployment::http_get;
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(90);
const REVOKED: &str = "quorate_places_revoked_total";
const DROPPED: &str = "quorate_connections_dropped_total";
const REQUESTS_MAX: usize = 100;
/// The client plane's connections with 512 open files.
const CONNECTIONS_MAX: usize = 128;

fn set_limits(world: &World, cluster: &str, limits: Limits) {
    let path = &world.d.node(&node(cluster, 1)).config;
    std::fs::write(path, Config { limits, ..Config::load(path).unwrap() }.to_toml()).unwrap();
}

/// Sums the series of a metric that have all these label values.
fn count(world: &World, cluster: &str, metric: &str, labels: &[&str]) -> u64 {
    let health = world.d.node(&node(cluster, 1)).health.to_string();
    let (_, text) = eventually(PATIENCE, || http_get(&health, "/metrics")).unwrap();
    text.lines()
        .filter(|line| line.starts_with(metric))
        .filter(|line| labels.iter().all(|label| line.contains(&format!("\"{label}\""))))
        .filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok())
        .sum()
}

/// Repeats `honest`, which panics on failure, until it has met a pool that `attack` filled.
fn survives(
    world: &World,
    [cluster, plane, pool]: [&str; 3],
    attack: impl Future<Output = Attack>,
    honest: impl Fn(),
) {
    let revoked = || count(world, cluster, REVOKED, &[plane, pool]);
    let before = revoked();
    let _attack = world.wait(attack);
    let met = eventually(PATIENCE, || {
        honest();
        ensure!(revoked() > before, "nobody lost a place in {pool} of the {plane} plane");
        Ok(())
    });
    met.unwrap();
    honest();
}

/// Uploads a new object of 1,000 bytes, for which the home must open a file.
fn upload(world: &World, chat: &str) -> String {
    let path = world.scratch().join("object");
    std::fs::write(&path, [7; 1_000]).unwrap();
    let source = Source::with_key(&path, hex::encode(rand::random::<[u8; 16]>()));
    world.wait(objects::put(&world.client(), chat, &source, &|_| ())).unwrap().id
}

fn read_checkpoint(world: &World) {
    let at = world.d.node(&node("ch", 1)).audit.unwrap();
    let ca = std::fs::read(&world.d.layout.cluster("ch").unwrap().ca).unwrap();
    let client = Client::new(&[format!("https://{at}")], &ca, None, ClientOptions::default());
    world.wait(client.unwrap().get_bytes("/checkpoint")).unwrap();
}

/// Starts a deployment with small pools, and creates a chat.
fn start() -> (World, String) {
    quorate_net::limits::raise_open_files();
    let mut world = World::lay_out(&topology(1, [1, 1, 1], ""));
    // No node starts with this soft limit unless it raises it.
    world.d.open_files = Some((256, 512));
    // The progress clock must not be the reason why an attack on a pool fails.
    let patient = Limits { idle_s_max: 3_600, ..Limits::default() };
    set_limits(&world, HOME, Limits { client_in_flight_max: REQUESTS_MAX, ..patient.clone() });
    set_limits(&world, "ch", patient);
    set_limits(&world, "is", Limits { idle_s_max: 3, ..Limits::default() });
    world.d.start_all().unwrap();
    world.wait_ready();
    let chat = world.chat("shared");
    (world, chat)
}

/// The control: without other callers, an eighth is no limit.
#[test]
#[ignore = "slow"]
fn one_address_may_use_idle_pools() {
    let (world, chat) = &start();
    let client = world.client();
    let writes = (0..REQUESTS_MAX / 3).map(|_| client.append(chat, vec![message("m")]));
    world.wait(futures::future::try_join_all(writes)).unwrap();
    assert_eq!(count(world, HOME, "quorate_places_", &[]), 0);
}

#[test]
#[ignore = "slow"]
fn grants_are_checked_before_bodies() {
    let (world, chat) = &start();
    let at = world.d.node(&node(HOME, 1)).client.unwrap();
    let (person, access) = (world.person(), Access::write(vec![chat.parse().unwrap()]));
    let [one, other] = [0, 1].map(|_| person.sign_token(person.claims(&access)).unwrap());
    let signature = |grant: &str| grant.rsplit_once('.').unwrap().1.to_owned();
    let forged = one.expose().replace(&signature(one.grant()), &signature(other.grant()));
    let mut attack = Attack::default();
    let sender = world.wait(attack.http2(2, at)).unwrap();
    let chunk = format!("/v1/chats/{chat}/uploads/{}/chunks/0", "0".repeat(32));
    for grant in ["garbage", &forged] {
        for (method, path) in [("POST", "/v1/chats"), ("PUT", &chunk)] {
            let reply = world.wait(send(sender.clone(), request(method, path, grant, 1 << 20)));
            assert_eq!(reply.unwrap().status(), 401, "{method} {path}");
        }
    }
    // A client that is still sending gets the refusal, too, so that it can sign a new grant.
    let client = world.client().with_token(&forged);
    let refused = world.wait(client.append_raw(chat, Bytes::from(vec![b'x'; 4 << 20])));
    assert!(
        matches!(&refused, Err(ClientError::Problem(p)) if p.code.to_string() == "grant_signature"),
        "{refused:?}"
    );
}

#[test]
#[ignore = "slow"]
fn slow_requests_shut_nobody_out() {
    let (world, chat) = &start();
    let at = world.d.node(&node(HOME, 1)).client.unwrap();
    let client = world.client();
    let access = Access::write(vec![chat.parse().unwrap()]);
    let keystore = world.wait(world.d.log_in("mallory")).unwrap();
    let mallory = Deployment::find(Some(world.dir())).unwrap().signer(&keystore).unwrap();
    let (mallory, stolen) = (
        mallory.token(&access).unwrap().expose().clone(),
        world.person().token(&access).unwrap().expose().clone(),
    );
    let pool = |name| [HOME, "client", name];
    let write = || world.send(chat, &["still here".into()]);

    let unread = request("GET", "/v1/openapi.json", "", 0);
    survives(world, pool("requests"), Attack::slow(&[2], at, REQUESTS_MAX, unread), write);

    let hosts: Vec<u8> = (10..20).collect();
    let body = request("POST", "/v1/chats", &mallory, 100);
    let attack = Attack::slow(&hosts, at, REQUESTS_MAX / hosts.len(), body);
    survives(world, pool("verified_requests"), attack, write);

    // This attacker has the honest client's address.
    let object = upload(world, chat);
    let chunk =
        request("PUT", &format!("/v1/chats/{chat}/uploads/{object}/chunks/0"), &mallory, 100);
    survives(world, pool("uploads"), Attack::slow(&[1], at, 20, chunk), || {
        drop(upload(world, chat))
    });

    let content = request("GET", &format!("/v1/chats/{chat}/objects/{object}/content"), &stolen, 0);
    survives(world, pool("downloads"), Attack::slow(&[2], at, 32, content), || {
        world.wait(client.object_bytes(chat, &object, (0, 1_000))).unwrap();
    });

    let large = world.wait(client.append(chat, vec![message(&"x".repeat(270_000))]));
    let large = large.unwrap().messages[0].id;
    let body = request("POST", "/v1/chats", &mallory, 1 << 20);
    survives(world, pool("large_bodies"), Attack::slow(&[2], at, 64, body), || {
        world.wait(client.message(chat, large)).unwrap();
    });

    let audit = world.d.node(&node("ch", 1)).audit.unwrap();
    let attack = Attack::slow(&[1], audit, 32, request("POST", "/add-checkpoint", "", 100));
    survives(world, ["ch", "audit", "requests"], attack, || read_checkpoint(world));
}

#[test]
#[ignore = "slow"]
fn idle_and_silent_connections_shut_nobody_out() {
    let (world, chat) = &start();
    let (home, ch) = (world.d.node(&node(HOME, 1)), world.d.node(&node("ch", 1)));
    let at = home.client.unwrap();
    let store = || drop(upload(world, chat));
    let idle = async {
        let mut attack = Attack::default();
        for _ in 0..CONNECTIONS_MAX {
            attack.http2(2, at).await.unwrap();
        }
        attack
    };
    survives(world, [HOME, "client", "connections"], idle, store);

    let flood = |cluster, plane, at, count, honest: &dyn Fn()| {
        survives(world, [cluster, plane, "connections"], Attack::silent(2, at, count), honest);
    };
    // These are more connections than the node may have open files.
    flood(HOME, "client", at, 600, &store);
    flood("ch", "audit", ch.audit.unwrap(), 200, &|| read_checkpoint(world));
    flood(HOME, "operator", home.operator, 40, &|| {
        drop(world.quorate_ok(&["cluster", "show", HOME]))
    });
    flood(HOME, "health", home.health, 40, &|| {
        eventually(PATIENCE, || http_get(&home.health.to_string(), "/livez")).unwrap();
    });
}

#[test]
#[ignore = "slow"]
fn connections_without_progress_end() {
    let (world, _) = &start();
    let at = world.d.node(&node("is", 1)).audit.unwrap();
    let mut attack = Attack::default();
    let head = || request("HEAD", "/unknown", "", 0);
    let idle = eventually(PATIENCE, || world.wait(attack.http2(2, at))).unwrap();
    // The second request never ends, so its stream is open in both directions when time runs out.
    let stalled = [0, 1].map(|body_bytes| {
        let stall = || {
            let sender = world.wait(attack.http2(2, at))?;
            let get = request("GET", "/unknown", "", body_bytes);
            Ok((world.wait(send(sender.clone(), get))?, sender))
        };
        eventually(PATIENCE, stall).unwrap()
    });
    let closed = eventually(PATIENCE, || {
        // Other requests on the connection do not excuse the unread reply.
        let answers = stalled.each_ref().map(|(_, to)| world.wait(send(to.clone(), head())));
        ensure!(answers.iter().all(Result::is_err) && idle.is_closed());
        for (reason, expected) in [("idle", 1), ("stalled", 2)] {
            let dropped = count(world, "is", DROPPED, &["audit", reason]);
            ensure!(dropped >= expected, "{dropped} of {expected} were dropped as {reason}");
        }
        Ok(())
    });
    closed.unwrap();
}

#[test]
#[ignore = "slow"]
fn peers_connect_during_a_flood() {
    let (mut world, _) = start();
    let (home, ch) = (node(HOME, 1), node("ch", 1));
    let at = world.d.node(&ch).peer;
    let _attack = world.wait(Attack::silent(2, at, 100));
    // From here on, every login and every key needs a new connection to ch.
    world.d.kill(&node("sg", 1));
    world.d.kill(&home);
    world.d.start_node(&home).unwrap();
    world.wait_ready();
    let registry = Attack::silent(2, world.d.node(&ch).registry.unwrap(), 40);
    let _registry = world.wait(registry);
    let client = world.client();
    let served = eventually(PATIENCE, || {
        for _ in 0..10 {
            http_get(&at.to_string(), "/not-tls").unwrap_err();
        }
        ensure!(world.metric(&ch, "quorate_peer_refused_total") >= 100.0);
        for plane in ["peer", "registry"] {
            ensure!(count(&world, "ch", DROPPED, &[plane]) > 0, "the {plane} plane is not full");
        }
        Ok(world.wait(client.list_chats(None, 1, true))?)
    });
    served.unwrap();
    world.wait(world.d.log_in("late")).unwrap();
    let log = std::fs::read_to_string(world.d.log_of(&ch)).unwrap();
    assert!((1..30).contains(&log.matches("peer plane: connection refused").count()), "{log}");
}

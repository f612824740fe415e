//! Checks that nothing which one party is shown works as a credential at another.
//!
//! After a workload, each party presents all that it has received, stored or downloaded at every
//! route of every other party. `docs/threat-model.md` has the table that this test enforces.

mod items;
mod sweep;
mod thief;

use crate::lifecycle::guide::Shell;
use crate::planes::{auditors, session};
use crate::world::{CUSTODIANS, HOME, World, eventually, message, node, topology};
use items::Items;
use quorate_audit::AuditorKey;
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::AccountChange;
use quorate_client::accounts::enrolment::sign_statement;
use quorate_client::accounts::service::ServiceFile;
use quorate_client::{Deployment, Keystore};
use quorate_core::types::StatementHash;
use quorate_deployment::config::Config;
use quorate_net::peer::services;
use quorate_protocol::api::{PostStatement, SubmitAccountStatement};
use quorate_protocol::operation::Access;
use quorate_tests::deployment::READY_WAIT;
use std::collections::{BTreeMap, BTreeSet};
use sweep::{Party, Target, over_http, over_peer_plane};

/// Nodes poll each other, so most peer requests differ only in a cursor.
const PEER_REQUESTS_OF_ONE_KIND_MAX: usize = 8;

const SET_UP: &str = r#"
field() { grep -oE "\"$1\":\"[^\"]+\"" | sed -n 1p | cut -d '"' -f 4; }
anna() { quorate --identity anna "$@"; }
bob() { quorate --identity bob "$@"; }
mkdir -p kept/auditor kept/authority kept/bob
ACCOUNT=$(quorate --json login --name anna | field account)
for name in bob carol mallory; do quorate login --name $name; done
CHAT=$(anna --json chat create "$CANARY" | field id)
anna --json chat invite "$CHAT" | field link >kept/bob/link
bob chat join "$(<kept/bob/link)"
anna chat add "$CHAT" carol --admin
for text in kept edited deleted; do anna message send "$CHAT" "$CANARY $text"; done
bob message send "$CHAT" "$CANARY from bob"
anna device add --to phone
echo "$CANARY" >file
OBJECT=$(anna --json object put "$CHAT" file | field id)
"#;

const WORKLOAD: &str = r#"
anna message edit "$CHAT" 2 "$CANARY again" --now
DELETION=$(anna --json message delete "$CHAT" 3 --now --wait unreadable | field id)
anna deletion show "$CHAT" "$DELETION" --proof kept/bob/proof.json
bob account export kept/bob/export
anna chat role "$CHAT" carol member
anna chat remove "$CHAT" bob
quorate --identity carol chat leave "$CHAT"
anna chat ttl "$CHAT" 30d
anna device revoke "$PHONE"
anna device renew
quorate home service-credential issue --name importer --everybody --out service.json
quorate custodian freeze ch --chat "$CHAT" --reason replays
quorate officer propose ch --reason agreed thaw --chat "$CHAT"
quorate order recipient-key --out court.key
echo ruling >ruling
quorate order open ch is --key officers/ch/anna.key --issuer Court --legal-basis "Art. 1" --document ruling \
    --chat "$CHAT" --from 2020-01-01 --to 2021-01-01 --reason served --recipient court.key.pub --out order.json
quorate custodian refresh --yes
quorate audit run --key "$AUDITOR_KEY" --keep kept/auditor/kept || [ -d kept/auditor/kept ]
quorate home backup kept/backup
"#;

/// Prints what a replay could change.
const STATE: &str = r#"
anna --json chat list
anna --json chat members "$CHAT"
anna --json chat invites "$CHAT"
anna --json chat ttl "$CHAT"
anna --json message history "$CHAT"
anna --json object list "$CHAT"
anna --json deletion list "$CHAT" | grep -oE '"id":"[^"]+"'
anna --json device list
for name in ch is sg; do quorate --json order list $name; quorate officer list $name; done
"#;

fn execute(shell: &Shell, script: &str) -> String {
    let ran = shell.execute(&format!("set -x\n{script}"));
    assert_eq!(ran.code, Some(0), "{}\n{}", ran.out, ran.err);
    ran.out
}

fn token_of(world: &World, name: &str, chat: &str) -> String {
    let keystore = Keystore::load(&world.dir().join("keystores").join(name)).unwrap();
    let signer = Deployment::find(Some(world.dir())).unwrap().signer(&keystore).unwrap();
    signer.token(&Access::write(vec![chat.parse().unwrap()])).unwrap().expose().to_string()
}

/// Sends the home a change of Anna's account that her device has signed, but that is refused.
fn refused_change(world: &World) -> Envelope {
    let keystore = Keystore::load(&world.dir().join("keystores/anna")).unwrap();
    let (account, change) =
        (keystore.card().account, AccountChange::SetRestricted { restricted: true });
    let (place, no_tip) = ((world.d.layout.deployment, account), (0, StatementHash([0; 32])));
    let statement = sign_statement(place, no_tip, change, &[&keystore.key().unwrap()]);
    let body = PostStatement { statement: (&statement).into() };
    let reply = world.wait(world.client().call(&SubmitAccountStatement { account, body }));
    assert!(reply.is_err_and(|e| e.to_string().contains("the custodians refused")));
    statement
}

/// Restarts the home, which drops its leases. Any read then needs a release.
fn restart_home(world: &mut World, env: &[(&str, &str)]) {
    world.d.stop(&node(HOME, 1)).unwrap();
    world.d.start_node_with(&node(HOME, 1), env).unwrap();
    world.wait_ready();
}

/// Adds the peer traffic that `ch` took part in, and returns some requests of each kind.
fn add_traffic(world: &World, items: &mut Items) -> BTreeSet<Vec<u8>> {
    let mut by_kind = BTreeMap::<_, BTreeSet<_>>::new();
    for custodian in CUSTODIANS {
        let text = std::fs::read_to_string(world.scratch().join(custodian)).unwrap();
        // The last line may be incomplete.
        for line in text.lines().rev().skip(1) {
            let [service, request, reply] = line.split(' ').collect::<Vec<_>>()[..] else {
                panic!("malformed record: {line}")
            };
            if custodian == "ch" || service.parse() == Ok(services::CUSTODIAN_EXCHANGE) {
                let [request, reply] = [request, reply].map(|text| hex::decode(text).unwrap());
                items.add_bytes(&request);
                items.add_bytes(&reply);
                let kind = (service.to_owned(), request.get(1).copied());
                by_kind.entry(kind).or_default().insert(request);
            }
        }
    }
    let some = |all: BTreeSet<_>| all.into_iter().take(PEER_REQUESTS_OF_ONE_KIND_MAX);
    by_kind.into_values().flat_map(some).collect()
}

#[test]
#[ignore = "slow"]
fn nothing_that_one_party_is_shown_works_at_another() {
    let mut world = World::lay_out(&topology(1, [1; 3], ""));
    for name in world.d.names() {
        let record = format!("peer::record=return({})", world.scratch().join(&name.0).display());
        world.d.start_node_with(&name, &[("FAILPOINTS", &record)]).unwrap();
    }
    world.wait_ready();
    let (shell, canary) = (Shell::of(&world), hex::encode(rand::random::<[u8; 16]>()));
    execute(shell.set("CANARY", &canary), SET_UP);
    let value = |name: &str| execute(&shell, &format!("printf %s \"${name}\""));
    let (chat, account, object) = (value("CHAT"), value("ACCOUNT"), value("OBJECT"));
    let target = Target { chat, account, object, canary };
    let [anna, bob, mallory] =
        ["anna", "bob", "mallory"].map(|name| token_of(&world, name, &target.chat));
    let [.., (_, token_for_ch)] = auditors(&world);
    session(&world, anna.clone());
    let cookie_of_bob = session(&world, bob.clone());
    shell.set("AUDITOR_KEY", world.scratch().join("auditor-admitted.key").display());
    shell.set("PHONE", Keystore::load(&world.dir().join("phone")).unwrap().device().unwrap());
    execute(&shell, WORKLOAD);
    let refused = refused_change(&world);
    shell.set("AUDIT", world.d.node(&node("ch", 1)).audit.unwrap());
    let service = ServiceFile::load(&world.dir().join("service.json")).unwrap();
    let service = service.for_account(target.account.parse().unwrap());
    let importer =
        world.client().with_token(&service.token(&[target.chat.parse().unwrap()]).unwrap());
    world.wait(importer.append(&target.chat, vec![message(&target.canary)])).unwrap();
    restart_home(&mut world, &[]);
    // Without `sg`, the home must show `ch` this grant, whose secret the test knows.
    world.d.stop(&node("sg", 1)).unwrap();
    let read = world.client().with_token(&anna);
    eventually(READY_WAIT, || Ok(world.wait(read.page(&target.chat, 1, 10))?)).unwrap();
    world.d.start_all().unwrap();
    world.wait_ready();
    let state = execute(&shell, STATE);

    let party = |name, paths: &[&str]| {
        let mut items = Items::default();
        paths.iter().for_each(|path| items.add_files(&world.dir().join(path)));
        Party { name, cluster: None, certificate: None, own_token: mallory.clone(), items }
    };
    let tls = Config::load(&world.d.node(&node("ch", 1)).config).unwrap().tls;
    let mut custodian = Party {
        cluster: Some("ch"),
        certificate: Some((tls.cert, tls.key)),
        ..party("custodian", &["ch", "order.json"])
    };
    let peer_requests = add_traffic(&world, &mut custodian.items);
    custodian.items.tokens.insert(token_for_ch);
    let (grant, secret) = anna.split_once('~').unwrap();
    assert!(custodian.items.tokens.contains(grant));
    for file in
        [world.dir().to_owned()].into_iter().chain(CUSTODIANS.map(|c| world.scratch().join(c)))
    {
        let found = format!(
            "! grep -rqF -e {secret} -e {} '{}' || exit 1",
            hex::encode(secret),
            file.display()
        );
        execute(&shell, &found);
    }
    // It was asked to vouch for the refused change, so it replays that, too.
    assert!(custodian.items.statements.contains_key(&refused.payload));
    let of_authority = &world.d.layout.authorities[0].dir;
    let mut authority = Party {
        certificate: Some((of_authority.join("authority.crt"), of_authority.join("authority.key"))),
        ..party("authority", &[of_authority.to_str().unwrap()])
    };
    // An authority sees the statements that it signs. This one gets all that a custodian has.
    authority.items.statements.extend(custodian.items.statements.clone());
    let mut removed =
        Party { own_token: bob, ..party("removed member", &["kept/bob", "keystores/bob"]) };
    removed.items.cookies.extend([cookie_of_bob]);
    let (mut auditor, backup) =
        (party("auditor", &["kept/auditor"]), party("backup", &["kept/backup"]));
    // A log has officers' statements in parts, from which an auditor can put them together.
    let of_officers =
        custodian.items.statements.iter().filter(|(p, _)| p.starts_with(r#"{"type""#));
    auditor.items.statements.extend(of_officers.map(|(p, s)| (p.clone(), s.clone())));
    // Only `ch` has admitted the auditor. By now, its log is sure to have a grant.
    let key = AuditorKey::load(&world.scratch().join("auditor-admitted.key")).unwrap();
    shell.set("TOKEN", key.token(world.d.layout.deployment, &"ch".parse().unwrap()).unwrap());
    let fetch = r#"mkdir evidence; n=0
while curl -fsk -H "authorization: Bearer $TOKEN" -o evidence/$n "https://$AUDIT/openings/$n"; do n=$((n + 1)); done"#;
    execute(&shell, fetch);
    for file in world.dir().join("evidence").read_dir().unwrap() {
        auditor.items.add_evidence(&file.unwrap().path());
    }
    assert!(!auditor.items.tokens.is_empty(), "the logs have grants as evidence");
    let parties = [custodian, authority, removed, auditor, backup];

    let releases = |world: &World| {
        CUSTODIANS.map(|name| world.metric(&node(name, 1), "quorate_custodian_releases_total"))
    };
    let replays = |world: &World| world.metric(&node(HOME, 1), "quorate_home_grant_replays_total");
    assert_eq!(replays(&world), 0.0);
    restart_home(&mut world, &[]);
    let released = releases(&world);
    for party in &parties {
        let (findings, requests) = world.wait(over_http(&world, party, &target));
        let (tokens, statements) = (party.items.tokens.len(), party.items.statements.len());
        eprintln!("{}: {tokens} tokens, {statements} statements, {requests} requests", party.name);
        assert!(statements > 0, "{} has nothing to replay", party.name);
        assert_eq!(findings, [].into(), "{}", party.name);
    }
    assert_eq!(world.wait(over_peer_plane(&world, "ch", &peer_requests)), [].into());
    assert_eq!(releases(&world), released);
    assert!(replays(&world) > 0.0);
    assert_eq!(execute(&shell, STATE), state);

    // Control: the same checks notice a home that accepts a grant without its secret.
    restart_home(&mut world, &[("QUORATE_PLANTED", "bare-grant-accepted")]);
    let released = releases(&world);
    // Custodians still require the secret, so a member has to fetch the keys.
    assert_eq!(execute(&shell, STATE), state);
    let [mut custodian, ..] = parties;
    custodian.items = Items { tokens: [grant.to_owned()].into(), ..Items::default() };
    let (findings, _) = world.wait(over_http(&world, &custodian, &target));
    let read = "token: GET /v1/chats/{chat}/messages of ae returns content";
    assert!(findings.contains(read), "{findings:#?}");
    assert_ne!(releases(&world), released);
    assert_ne!(execute(&shell, STATE), state);
}

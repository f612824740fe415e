//! A home that answers with forged JSON.

use crate::world::{HOME, World, node, topology};
use quorate_client::{Deployment, Keystore};
use quorate_deployment::pki::{CertSource, tls};
use quorate_protocol::api::{ChainQuery, GetAccountChain};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;

/// Returns JSON in strings, which `serde_json::Value` would read as 30,000 levels.
fn nested_strings() -> String {
    let (open, close) = ("[".repeat(100), "]".repeat(100));
    (0..300).fold("1".to_owned(), |inner, _| {
        let inner = inner.replace('\\', "\\u005c").replace('"', "\\u0022");
        format!(r#"{open}{{"$serde_json::private::RawValue":"{inner}"}}{close}"#)
    })
}

/// Answers every request to the home with `body`, which the result can change.
fn replace_home(world: &mut World, body: String) -> watch::Sender<String> {
    let (home, (sender, bodies)) = (node(HOME, 1), watch::channel(body));
    world.d.kill(&home);
    let place = world.d.node(&home);
    let file = |name| place.config.with_file_name(name);
    let certs =
        CertSource::load("client", &file("client-plane.crt"), &file("client-plane.key")).unwrap();
    let acceptor = tokio_rustls::TlsAcceptor::from(tls::client_plane_server(&certs));
    let listener = world.wait(tokio::net::TcpListener::bind(place.client.unwrap())).unwrap();
    world.rt.spawn(async move {
        while let Ok((tcp, _)) = listener.accept().await {
            let Ok(mut stream) = acceptor.accept(tcp).await else { continue };
            while stream.read(&mut [0; 16_384]).await.is_ok_and(|n| n > 0) {
                let body = bodies.borrow().clone();
                let reply =
                    format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len());
                let _ = stream.write_all(reply.as_bytes()).await;
                let _ = stream.flush().await;
            }
        }
    });
    sender
}

#[test]
#[ignore = "slow"]
fn no_reply_of_a_home_overflows_the_stack_of_a_client() {
    let mut world = World::start(&topology(1, [1; 3], ""));
    let chat = world.chat("title");
    let commands = [&["message", "get", &chat, "0"][..], &["chat", "show", &chat]];
    for command in commands {
        world.quorate_ok(command);
    }
    let body = format!(r#"{{"content":{{"a":{0}}},"profile":{{"a":{0}}}}}"#, nested_strings());
    replace_home(&mut world, body);
    for command in commands {
        let ran = world.quorate(command);
        assert!(ran.code.is_some() && ran.err.contains("no key may begin"), "{ran:?}");
    }
}

#[test]
#[ignore = "slow"]
fn a_client_notices_a_revocation_that_the_home_leaves_out() {
    let mut world = World::start(&topology(1, [1; 3], ""));
    let (anna, phone) =
        (world.wait(world.d.log_in("anna")).unwrap(), world.scratch().join("phone"));
    world.quorate_as("anna", &["device", "add", "--to", phone.to_str().unwrap()]);
    let device = Keystore::load(&phone).unwrap().device().unwrap();
    world.quorate_as("anna", &["device", "revoke", &device.to_string(), "--confirmed"]);
    let deployment = Deployment::find(Some(world.dir())).unwrap();
    let get = GetAccountChain { account: anna.account, query: ChainQuery { from: Some(2) } };
    let client = deployment.client(Some(deployment.signer(&anna).unwrap())).unwrap();
    let mut chain = world.wait(client.call(&get)).unwrap();

    let body = replace_home(&mut world, serde_json::to_string(&chain).unwrap());
    let control = world.quorate_as("anna", &["device", "fetch"]);
    assert_eq!(control.code, Some(0), "{control:?}");
    for view in chain.custodians.values_mut() {
        assert_eq!(view.restrictions.revoked.remove(&device), Some(true));
    }
    body.send_replace(serde_json::to_string(&chain).unwrap());
    let ran = world.quorate_as("anna", &["device", "fetch"]);
    assert!(ran.code == Some(7) && ran.err.contains("signed other revocations"), "{ran:?}");
}

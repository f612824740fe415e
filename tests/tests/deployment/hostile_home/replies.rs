//! A home that answers with JSON which would overflow a client's stack.

use crate::world::{HOME, World, node, topology};
use quorate_deployment::pki::{CertSource, tls};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Returns JSON in strings, which `serde_json::Value` would read as 30,000 levels.
fn nested_strings() -> String {
    let (open, close) = ("[".repeat(100), "]".repeat(100));
    (0..300).fold("1".to_owned(), |inner, _| {
        let inner = inner.replace('\\', "\\u005c").replace('"', "\\u0022");
        format!(r#"{open}{{"$serde_json::private::RawValue":"{inner}"}}{close}"#)
    })
}

#[test]
fn no_reply_of_a_home_overflows_the_stack_of_a_client() {
    let mut world = World::start(&topology(1, [1; 3], ""));
    let (chat, home) = (world.chat("title"), node(HOME, 1));
    let commands = [&["message", "get", &chat, "0"][..], &["chat", "show", &chat]];
    for command in commands {
        world.quorate_ok(command);
    }
    world.d.kill(&home);
    let place = world.d.node(&home);
    let file = |name| place.config.with_file_name(name);
    let certs =
        CertSource::load("client", &file("client-plane.crt"), &file("client-plane.key")).unwrap();
    let acceptor = tokio_rustls::TlsAcceptor::from(tls::client_plane_server(&certs));
    let listener = world.wait(tokio::net::TcpListener::bind(place.client.unwrap())).unwrap();
    let body = format!(r#"{{"content":{{"a":{0}}},"profile":{{"a":{0}}}}}"#, nested_strings());
    let reply = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    world.rt.spawn(async move {
        while let Ok((tcp, _)) = listener.accept().await {
            let Ok(mut stream) = acceptor.accept(tcp).await else { continue };
            while stream.read(&mut [0; 16_384]).await.is_ok_and(|n| n > 0) {
                let _ = stream.write_all(reply.as_bytes()).await;
                let _ = stream.flush().await;
            }
        }
    });
    for command in commands {
        let ran = world.quorate(command);
        assert!(ran.code.is_some() && ran.err.contains("no key may begin"), "{ran:?}");
    }
}

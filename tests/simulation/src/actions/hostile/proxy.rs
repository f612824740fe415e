//! A home's client plane in the hands of an attacker: a proxy that falsifies a real node's replies.

use parking_lot::Mutex;
use quorate_authz::envelope::Envelope;
use quorate_client::client::transport::tls_config;
use quorate_core::types::ROUND_MAX;
use quorate_core::types::content::REPLY_TO;
use quorate_deployment::pki::{CertSource, tls};
use quorate_platform::{TcpListener, TcpStream};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// The proxy listens here on the machine of its node, so that the node's certificate fits.
pub const PORT: u16 = 443;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Lie {
    /// Each request for content is refused, because it needs an old date.
    #[default]
    Refusals,
    /// Chats are empty or have been silent, and plans need an old date.
    Silence,
    /// Rows, messages, quotes, files and hits are old, and plans name all epochs.
    Dates,
}

#[derive(Default)]
pub struct Proxy {
    pub lie: Lie,
    /// The date that it wants devices to sign.
    pub wanted_ms: u64,
    /// The grants that it has seen, with their secrets.
    pub tokens: Vec<String>,
    /// The statements of edits and deletions. It passes none of them on.
    pub statements: Vec<Envelope>,
}

impl Proxy {
    /// Keeps what a device has signed. Returns a problem, unless the node is to get the request.
    fn intercept(&mut self, head: &str, body: &[u8]) -> Option<Value> {
        let token = head.lines().find_map(|line| line.strip_prefix("authorization: Bearer "));
        self.tokens.extend(token.map(str::to_owned));
        let path = head.split([' ', '?']).nth(1)?;
        let body: Value = serde_json::from_slice(body).unwrap_or_default();
        let signed = body.get(if path.ends_with("/deletions") { "statement" } else { "former" });
        self.statements
            .extend(signed.map(|s| serde_json::from_value::<Envelope>(s.clone()).unwrap()));
        let topic = path.split('/').nth(4)?;
        let is_content = ["messages", "objects", "search", "deletions", "removed"].contains(&topic);
        (signed.is_some() || is_content && self.lie == Lie::Refusals).then(|| {
            json!({
                "type": "urn:quorate:problem:grant_date", "code": "grant_date", "status": 403,
                "title": "", "detail": "it is old", "next_step": "", "request": "",
                "outcome": "not_done", "date_ms": self.wanted_ms,
            })
        })
    }

    /// Falsifies a reply or an event. It tells their parts apart by a field that only one type has.
    fn falsify(&self, value: &mut Value) {
        match value {
            Value::Array(items) => items.iter_mut().for_each(|item| self.falsify(item)),
            Value::Object(fields) => fields.values_mut().for_each(|field| self.falsify(field)),
            _ => {}
        }
        let (ms, is_silent) = (self.wanted_ms, self.lie == Lie::Silence);
        let (has, first) =
            (|name: &str| value.get(name).is_some(), json!({"id": 1, "date_ms": ms}));
        let is_page = has("skipped") && has("messages");
        let false_fields = if is_page && is_silent {
            json!({"messages": [], "beyond": first, "next": null, "next_open": null})
        } else if is_page {
            json!({"closed": [first]})
        } else if has("partner_mark") {
            json!({"last_ms": ms, "last_key_ms": ms})
        } else if has("key_ms") {
            json!({"key_ms": ms, "sent_ms": ms})
        } else if has("text_entities") {
            json!({REPLY_TO: 1})
        } else if has("hits") || has("texts") {
            json!({"older_ms": ms})
        } else if has("stored_ms") && has("at_ms") {
            json!({"id": 1, "epoch": 0, "stored_ms": ms, "at_ms": ms})
        } else if has("is_admin") && is_silent {
            json!({"needs_ms": [ms]})
        } else if has("is_admin") {
            json!({"epochs": Vec::from_iter((0..256).map(|epoch| (epoch, ROUND_MAX)))})
        } else if has("epochs") && has("created_ms") {
            // Invites and additions then name the first epoch.
            json!({"epochs": 1})
        } else {
            json!({})
        };
        for (name, field) in false_fields.as_object().unwrap() {
            value[name] = field.clone();
        }
        // A device's first rows show empty chats, so the next change makes all messages look new.
        let rows = value.get_mut("rows").and_then(Value::as_array_mut).filter(|_| is_silent);
        rows.into_iter().flatten().for_each(|row| row["last"] = json!(0));
    }

    fn falsify_line(&self, line: &str) -> String {
        let (prefix, text) = line.split_at(line.find('{').unwrap_or(0));
        let Ok(mut value) = serde_json::from_str::<Value>(text) else { return line.into() };
        self.falsify(&mut value);
        format!("{prefix}{value}\n")
    }
}

/// Serves clients in front of the node in `dir`, whose client plane is at `node`.
pub async fn serve(proxy: Arc<Mutex<Proxy>>, dir: PathBuf, ca_pem: Vec<u8>, node: SocketAddr) {
    let [cert, key] = ["client-plane.crt", "client-plane.key"].map(|name| dir.join(name));
    let certs = CertSource::load("client", &cert, &key).unwrap();
    let acceptor = TlsAcceptor::from(tls::client_plane_server(&certs));
    let ends = (acceptor, TlsConnector::from(tls_config(&ca_pem, None).unwrap()));
    let listener = TcpListener::bind(SocketAddr::new(node.ip(), PORT)).await.unwrap();
    while let Ok((tcp, _)) = listener.accept().await {
        tokio::spawn(answer(proxy.clone(), ends.clone(), tcp, node));
    }
}

/// Answers one request, and closes the connection.
async fn answer(
    proxy: Arc<Mutex<Proxy>>,
    (acceptor, connector): (TlsAcceptor, TlsConnector),
    tcp: TcpStream,
    node: SocketAddr,
) -> anyhow::Result<()> {
    let (mut client, mut head) = (BufReader::new(acceptor.accept(tcp).await?), String::new());
    while client.read_line(&mut head).await? > 2 {}
    anyhow::ensure!(!head.is_empty(), "a probe has no request");
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.unwrap_or("0").parse()?];
    client.read_exact(&mut body).await?;
    let problem = proxy.lock().intercept(&head, &body);
    if let Some(problem) = problem {
        let reply = format!("HTTP/1.0 403 Forbidden\r\n\r\n{problem}");
        client.write_all(reply.as_bytes()).await?;
    } else {
        let tcp = TcpStream::connect(&node.to_string()).await?;
        let mut home = BufReader::new(connector.connect(node.ip().into(), tcp).await?);
        // In HTTP/1.0, a body has no chunks and ends with the connection, so its length may change.
        let head = head.replacen("HTTP/1.1", "HTTP/1.0", 1);
        home.write_all(&[head.as_bytes(), &body].concat()).await?;
        home.flush().await?;
        let mut line = String::new();
        while home.read_line(&mut line).await? > 0 {
            if !line.starts_with("content-length: ") {
                let false_line = proxy.lock().falsify_line(&line);
                client.write_all(false_line.as_bytes()).await?;
                client.flush().await?;
            }
            line.clear();
        }
    }
    Ok(client.shutdown().await?)
}

//! Clients that occupy a node's places. An attack ends when it is dropped.

use crate::planes::{Credential, connector};
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt};
use http_body_util::StreamBody;
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http2;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;

/// Pause before a refused connection or request is repeated.
const PAUSE: Duration = Duration::from_secs(1);

type Body = StreamBody<BoxStream<'static, Result<Frame<Bytes>, Infallible>>>;
pub type Sender = http2::SendRequest<Body>;

/// Connects from `127.0.0.host`.
async fn connect(host: u8, to: SocketAddr) -> std::io::Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    socket.bind(([127, 0, 0, host], 0).into())?;
    socket.connect(to).await
}

/// Builds a request that announces `body_bytes`.
pub fn request(method: &str, path: &str, grant: &str, body_bytes: usize) -> Request<()> {
    Request::builder()
        .method(method)
        .uri(format!("https://localhost{path}"))
        .header("authorization", format!("Bearer {grant}"))
        .header("content-type", "application/json")
        .header("content-length", body_bytes)
        .body(())
        .unwrap()
}

/// Sends the headers of a request, and never its body.
pub async fn send(mut sender: Sender, request: Request<()>) -> hyper::Result<Response<Incoming>> {
    let empty = request.headers()["content-length"] == "0";
    let body = if empty { stream::empty().boxed() } else { stream::pending().boxed() };
    sender.send_request(request.map(|()| StreamBody::new(body))).await
}

#[derive(Default)]
pub struct Attack {
    tasks: JoinSet<()>,
    senders: Vec<Sender>,
}

impl Attack {
    /// Keeps `count` TCP connections open that send nothing.
    pub async fn silent(host: u8, to: SocketAddr, count: usize) -> Self {
        let mut attack = Self::default();
        for _ in 0..count {
            attack.tasks.spawn(async move {
                loop {
                    if let Ok(mut tcp) = connect(host, to).await {
                        let _ = tcp.read_u8().await;
                    }
                    tokio::time::sleep(PAUSE).await;
                }
            });
        }
        attack
    }

    /// Opens an HTTP/2 connection that sends pings, and accepts one byte of each reply.
    pub async fn http2(&mut self, host: u8, to: SocketAddr) -> anyhow::Result<Sender> {
        let nobody = Credential { name: "nobody", files: None, bearer: None, cookie: None };
        let tcp = connect(host, to).await?;
        let tls = connector(&nobody, &[b"h2"]).connect(to.ip().into(), tcp).await?;
        let (sender, connection) = http2::Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .keep_alive_interval(PAUSE)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(1)
            .handshake(TokioIo::new(tls))
            .await?;
        self.tasks.spawn(async { drop(connection.await) });
        self.senders.push(sender.clone());
        Ok(sender)
    }

    /// Keeps `count` requests open from each host, without sending bodies or reading replies.
    pub async fn slow(hosts: &[u8], to: SocketAddr, count: usize, request: Request<()>) -> Self {
        let mut attack = Self::default();
        for host in hosts {
            let sender = attack.http2(*host, to).await.unwrap();
            for (sender, request) in vec![(sender, request.clone()); count] {
                attack.tasks.spawn(async move {
                    while let Ok(reply) = send(sender.clone(), request.clone()).await {
                        if reply.status().is_success() {
                            std::future::pending::<()>().await;
                        }
                        drop(reply);
                        tokio::time::sleep(PAUSE).await;
                    }
                });
            }
        }
        attack
    }
}

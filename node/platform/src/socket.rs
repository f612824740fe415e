//! TCP sockets of the operating system, or of a simulation.

use super::dial::{Route, dial};
use super::simulator;
use crate::boxed;
use futures::future::BoxFuture;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub trait SimulatedStream: AsyncRead + AsyncWrite + Unpin + Send + Sync {
    /// Waits until a read would not block.
    fn readable(&self) -> BoxFuture<'_, ()>;
}

pub trait SimulatedListener: Send + Sync {
    /// Returns the next connection and its peer's address. Cancelling the future loses none.
    fn accept(&self) -> BoxFuture<'_, (Box<dyn SimulatedStream>, SocketAddr)>;

    fn local_addr(&self) -> SocketAddr;
}

/// A connection that sends small packets at once (`TCP_NODELAY`).
pub enum TcpStream {
    Real(tokio::net::TcpStream),
    Simulated(Box<dyn SimulatedStream>),
}

impl TcpStream {
    /// Connects to `address`, which has the form `host:port`, for TLS.
    ///
    /// Races the host's IPv6 and IPv4 addresses. Uses the proxy in `HTTPS_PROXY`, unless the host
    /// is this machine or in `NO_PROXY`. The caller limits the time.
    #[boxed]
    pub async fn connect(address: &str) -> io::Result<Self> {
        Self::connect_by(address, Route::FromEnvironment).await
    }

    /// Like [`Self::connect`], but never through a proxy.
    ///
    /// Use it within a cluster, and for plain text, which a proxy could read.
    #[boxed]
    pub async fn connect_direct(address: &str) -> io::Result<Self> {
        Self::connect_by(address, Route::Direct).await
    }

    async fn connect_by(address: &str, route: Route) -> io::Result<Self> {
        if let Some(simulator) = simulator() {
            return simulator.connect(address).await.map(Self::Simulated);
        }
        Ok(Self::without_delay(dial(address, route).await?))
    }

    fn without_delay(stream: tokio::net::TcpStream) -> Self {
        // This fails only if the peer has already reset the connection, which the next read reports.
        let _ = stream.set_nodelay(true);
        Self::Real(stream)
    }

    /// Waits until a read would not block.
    pub async fn readable(&self) -> io::Result<()> {
        match self {
            Self::Real(stream) => stream.readable().await?,
            Self::Simulated(stream) => stream.readable().await,
        }
        Ok(())
    }

    /// Makes the kernel discard unsent data when the stream is dropped.
    pub fn set_zero_linger(&self) -> io::Result<()> {
        match self {
            Self::Real(stream) => stream.set_zero_linger(),
            Self::Simulated(_) => Ok(()),
        }
    }

    fn writer(self: Pin<&mut Self>) -> Pin<&mut (dyn AsyncWrite + Unpin)> {
        Pin::new(match self.get_mut() {
            Self::Real(stream) => stream,
            Self::Simulated(stream) => stream,
        })
    }
}

impl AsyncRead for TcpStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Real(stream) => Pin::new(stream).poll_read(cx, buf),
            Self::Simulated(stream) => Pin::new(stream).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for TcpStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.writer().poll_write(cx, buf)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.writer().poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer().poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer().poll_shutdown(cx)
    }
}

pub enum TcpListener {
    Real(tokio::net::TcpListener),
    Simulated(Box<dyn SimulatedListener>),
}

impl TcpListener {
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        match simulator() {
            None => tokio::net::TcpListener::bind(address).await.map(Self::Real),
            Some(simulator) => simulator.bind(address).map(Self::Simulated),
        }
    }

    /// Returns the next connection and its peer's address. Cancelling the future loses none.
    pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        Ok(match self {
            Self::Real(listener) => {
                let (stream, peer) = listener.accept().await?;
                (TcpStream::without_delay(stream), peer)
            }
            Self::Simulated(listener) => {
                let (stream, peer) = listener.accept().await;
                (TcpStream::Simulated(stream), peer)
            }
        })
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Real(listener) => listener.local_addr(),
            Self::Simulated(listener) => Ok(listener.local_addr()),
        }
    }
}

impl From<tokio::net::TcpListener> for TcpListener {
    fn from(listener: tokio::net::TcpListener) -> Self {
        Self::Real(listener)
    }
}

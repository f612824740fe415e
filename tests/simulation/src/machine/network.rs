//! TCP in memory: ordered, reliable streams with delays and partitions.
//!
//! A partition holds packets back until it ends, as retransmission would. Callers therefore see
//! timeouts, and requests that arrive long after their sender has given up.

use super::{Conditions, Pid, now_ms};
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use quorate_platform::{SimulatedListener, SimulatedStream};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSlice};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::LazyLock;
use std::task::{Context, Poll, Waker};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// One-way delays without a fault.
const SAME_SITE_MS: u64 = 1;
const OTHER_SITE_MS: u64 = 8;

/// Machines in this site reach each other under the addresses of the site that it copies.
pub const COPY_SITE: u8 = 9;

pub(super) static NETWORK: LazyLock<Mutex<Network>> = LazyLock::new(Mutex::default);

/// A machine, with the address `10.0.SITE.NUMBER`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Host {
    pub site: u8,
    pub number: u8,
}

impl Host {
    pub fn ip(self) -> IpAddr {
        Ipv4Addr::new(10, 0, self.site, self.number).into()
    }

    /// Returns the machine that this one reaches at `address`.
    fn resolve(self, address: SocketAddr, copied_site: u8) -> io::Result<Self> {
        if address.ip().is_loopback() {
            return Ok(self);
        }
        let IpAddr::V4(ip) = address.ip() else { return Err(ErrorKind::HostUnreachable.into()) };
        let [.., site, number] = ip.octets();
        let is_redirected = (self.site, site) == (COPY_SITE, copied_site);
        Ok(Self { site: if is_redirected { self.site } else { site }, number })
    }
}

/// One end of a connection. The two ends differ only in the lowest bit.
type EndId = u64;

enum Payload {
    Connect { port: u16 },
    Accepted,
    Refused,
    Data(Vec<u8>),
    Close,
}

struct Packet {
    from: Host,
    to: Host,
    receiver: EndId,
    payload: Payload,
}

#[derive(Default)]
struct End {
    owner: Pid,
    local: Host,
    remote: Host,
    /// `None` while the connection is being opened.
    is_accepted: Option<bool>,
    received: VecDeque<u8>,
    is_remote_closed: bool,
    is_reset: bool,
    /// When the last packet that this end sent arrives. Later ones must not overtake it.
    last_arrival_ms: u64,
    reader: Option<Waker>,
}

#[derive(Default)]
struct Backlog {
    owner: Pid,
    ends: VecDeque<EndId>,
    acceptor: Option<Waker>,
}

#[derive(Default)]
pub(super) struct Network {
    /// The process that is running, and its machine.
    pub running: (Pid, Host),
    /// Processes that asked to exit, with the reason.
    pub exits: BTreeMap<Pid, String>,
    /// Hashes the time, the route and the size of every packet.
    pub trace: blake3::Hasher,
    pub conditions: Conditions,
    /// The site whose addresses lead to [`COPY_SITE`] for the machines there.
    pub copied_site: u8,
    ends: BTreeMap<EndId, End>,
    listeners: BTreeMap<(Host, u16), Backlog>,
    /// By time of arrival, and then in the order of sending.
    in_flight: BTreeMap<(u64, u64), Packet>,
    held_back: BTreeMap<(u64, u64), Packet>,
    packets: u64,
    connections: u64,
}

impl Network {
    pub fn set_conditions(&mut self, conditions: Conditions) {
        self.conditions = conditions;
        self.in_flight.append(&mut self.held_back);
    }

    /// Breaks all open connections of a machine. The data on its way is lost.
    pub fn reset(&mut self, host: Host) {
        for end in self.ends.values_mut().filter(|end| [end.local, end.remote].contains(&host)) {
            end.is_reset = true;
            end.reader.take().into_iter().for_each(Waker::wake);
        }
    }

    pub fn next_arrival_ms(&self) -> Option<u64> {
        self.in_flight.first_key_value().map(|((at_ms, _), _)| *at_ms)
    }

    /// Delivers the packets that are due, and returns the processes that got one.
    pub fn deliver(&mut self) -> BTreeSet<Pid> {
        let mut receivers = BTreeSet::new();
        while let Some(first) = self.in_flight.first_entry().filter(|e| e.key().0 <= now_ms()) {
            let (key, packet) = first.remove_entry();
            if self.conditions.cuts.contains(&(packet.from, packet.to)) {
                self.held_back.insert(key, packet);
            } else {
                receivers.extend(self.receive(packet));
            }
        }
        receivers
    }

    /// Closes the sockets of a process that has ended, as its kernel would.
    pub fn close_all(&mut self, owner: Pid) {
        self.listeners.retain(|_, backlog| backlog.owner != owner);
        let owned = self.ends.iter().filter(|(_, end)| end.owner == owner);
        Vec::from_iter(owned.map(|(id, _)| *id)).into_iter().for_each(|id| self.close(id));
    }

    fn receive(&mut self, Packet { from, to, receiver, payload }: Packet) -> Option<Pid> {
        if let Payload::Connect { port } = payload {
            return self.answer_connect(
                receiver,
                End { local: to, remote: from, ..End::default() },
                port,
            );
        }
        let end = self.ends.get_mut(&receiver)?;
        match payload {
            Payload::Accepted => end.is_accepted = Some(true),
            Payload::Refused => end.is_accepted = Some(false),
            Payload::Data(bytes) => end.received.extend(bytes),
            Payload::Close | Payload::Connect { .. } => end.is_remote_closed = true,
        }
        end.reader.take().into_iter().for_each(Waker::wake);
        Some(end.owner)
    }

    fn answer_connect(&mut self, id: EndId, end: End, port: u16) -> Option<Pid> {
        let owner = self.listeners.get_mut(&(end.local, port)).map(|backlog| {
            backlog.ends.push_back(id);
            backlog.acceptor.take().into_iter().for_each(Waker::wake);
            backlog.owner
        });
        self.ends.insert(id, End { owner: owner.unwrap_or_default(), ..end });
        if owner.is_some() {
            self.send(id, Payload::Accepted);
        } else {
            self.send(id, Payload::Refused);
            self.ends.remove(&id);
        }
        owner
    }

    fn send(&mut self, sender: EndId, payload: Payload) {
        let Some(end) = self.ends.get_mut(&sender) else { return };
        if self.exits.contains_key(&end.owner) && matches!(payload, Payload::Data(_)) {
            return;
        }
        let (from, to) = (end.local, end.remote);
        let delay_of = |host: Host| self.conditions.delays_ms.get(&host.site).copied();
        let delay_ms = match from.site == to.site {
            true => SAME_SITE_MS,
            false => delay_of(from).max(delay_of(to)).unwrap_or(OTHER_SITE_MS),
        };
        let jitter_ms = rand::random_range(0..=delay_ms / 4);
        end.last_arrival_ms = end.last_arrival_ms.max(now_ms() + delay_ms - jitter_ms);
        let bytes = if let Payload::Data(bytes) = &payload { bytes.len() as u64 } else { 0 };
        self.trace
            .update([end.last_arrival_ms, sender, bytes].map(u64::to_le_bytes).as_flattened());
        self.packets += 1;
        let packet = Packet { from, to, receiver: sender ^ 1, payload };
        self.in_flight.insert((end.last_arrival_ms, self.packets), packet);
    }

    fn close(&mut self, id: EndId) {
        self.send(id, Payload::Close);
        self.ends.remove(&id);
    }
}

pub(super) fn bind(address: SocketAddr) -> io::Result<Box<dyn SimulatedListener>> {
    let mut network = NETWORK.lock();
    let (owner, host) = network.running;
    let key = (host, address.port());
    if network.listeners.contains_key(&key) {
        return Err(ErrorKind::AddrInUse.into());
    }
    network.listeners.insert(key, Backlog { owner, ..Backlog::default() });
    Ok(Box::new(Listener { address, owner, key }))
}

pub(super) fn connect(address: &str) -> BoxFuture<'static, io::Result<Box<dyn SimulatedStream>>> {
    let address = address.parse().map_err(io::Error::other);
    async move {
        let stream = Stream::open(address?)?;
        match poll_fn(|cx| stream.poll_end(cx, |end| end.is_accepted)).await? {
            true => Ok(Box::new(stream) as _),
            false => Err(ErrorKind::ConnectionRefused.into()),
        }
    }
    .boxed()
}

struct Listener {
    address: SocketAddr,
    owner: Pid,
    key: (Host, u16),
}

impl SimulatedListener for Listener {
    fn accept(&self) -> BoxFuture<'_, (Box<dyn SimulatedStream>, SocketAddr)> {
        let accept = |cx: &mut Context<'_>| {
            let mut network = NETWORK.lock();
            let backlog = network.listeners.get_mut(&self.key).unwrap();
            let Some(id) = backlog.ends.pop_front() else {
                backlog.acceptor = Some(cx.waker().clone());
                return Poll::Pending;
            };
            let peer = SocketAddr::new(network.ends[&id].remote.ip(), id as u16);
            Poll::Ready((Box::new(Stream(id)) as _, peer))
        };
        poll_fn(accept).boxed()
    }

    fn local_addr(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        let mut network = NETWORK.lock();
        if network.listeners.get(&self.key).is_some_and(|backlog| backlog.owner == self.owner) {
            let backlog = network.listeners.remove(&self.key).unwrap();
            backlog.ends.into_iter().for_each(|id| network.close(id));
        }
    }
}

struct Stream(EndId);

impl Stream {
    fn open(address: SocketAddr) -> io::Result<Self> {
        let mut network = NETWORK.lock();
        let (owner, local) = network.running;
        let remote = local.resolve(address, network.copied_site)?;
        let end = End { owner, local, remote, ..End::default() };
        network.connections += 1;
        let id = 2 * network.connections;
        network.ends.insert(id, end);
        network.send(id, Payload::Connect { port: address.port() });
        Ok(Self(id))
    }

    /// Waits until `ready` returns a value. It is called again after each packet.
    fn poll_end<T>(
        &self,
        cx: &mut Context<'_>,
        ready: impl FnOnce(&mut End) -> Option<T>,
    ) -> Poll<io::Result<T>> {
        let mut network = NETWORK.lock();
        let end = network.ends.get_mut(&self.0).filter(|end| !end.is_reset);
        let end = end.ok_or(ErrorKind::ConnectionReset)?;
        let Some(value) = ready(end) else {
            end.reader = Some(cx.waker().clone());
            return Poll::Pending;
        };
        Poll::Ready(Ok(value))
    }
}

impl End {
    fn is_readable(&self) -> bool {
        !self.received.is_empty() || self.is_remote_closed
    }
}

impl SimulatedStream for Stream {
    fn readable(&self) -> BoxFuture<'_, ()> {
        poll_fn(|cx| self.poll_end(cx, |end| end.is_readable().then_some(()))).map(drop).boxed()
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.poll_end(cx, |end| {
            end.is_readable().then(|| {
                let count = end.received.len().min(buf.remaining());
                buf.put_slice(&end.received.make_contiguous()[..count]);
                end.received.drain(..count);
            })
        })
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut bytes = Vec::new();
        bufs.iter().for_each(|buf| bytes.extend_from_slice(buf));
        let count = bytes.len();
        NETWORK.lock().send(self.0, Payload::Data(bytes));
        Poll::Ready(Ok(count))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        NETWORK.lock().send(self.0, Payload::Close);
        Poll::Ready(Ok(()))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        NETWORK.lock().close(self.0);
    }
}

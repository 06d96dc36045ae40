//! A TCP proxy on loopback that can cut, break, delay or refuse the traffic to one server.
//!
//! Invariants:
//! - While it is cut, it holds data back, like a network that drops every packet. Held data arrives once and in
//!   order after the cut is healed. A cut never closes a connection.
//! - Its connections end when it is dropped.

use std::collections::VecDeque;
use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use crate::socket::{self, Endpoint, Socket};

const CHUNK_BYTES: usize = 16 << 10;
/// In each direction of a connection.
const CHUNKS_IN_FLIGHT: usize = 256;
/// How soon an idle connection notices that the proxy was dropped.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    ToServer,
    ToClient,
}

/// What a filter does with the bytes of one read.
pub enum Action {
    /// Forward them after this delay. Reading continues meanwhile.
    Forward(Duration),
    /// Send this reply back instead, and close the connection.
    Refuse(&'static [u8]),
}

/// What happens when the server's output passes a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AtByteLimit {
    /// Close the current connection.
    Close,
    /// Like [`Proxy::cut`].
    Cut,
}

pub struct Proxy {
    address: SocketAddr,
    shared: Arc<Shared>,
}

type Filter = dyn Fn(Direction, &[u8]) -> Action + Send + Sync;

struct Shared {
    server: Endpoint,
    filter: Box<Filter>,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    is_cut: bool,
    is_dropped: bool,
    server_bytes: u64,
    limits: VecDeque<(u64, AtByteLimit)>,
}

impl Proxy {
    pub fn to(server: Endpoint) -> Self {
        Self::with_filter(server, |_, _| Action::Forward(Duration::ZERO))
    }

    /// # Panics
    /// If no loopback port is free.
    pub fn with_filter(
        server: Endpoint,
        filter: impl Fn(Direction, &[u8]) -> Action + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("no loopback port is free");
        let address = listener.local_addr().expect("a listener has an address");
        let shared = Arc::new(Shared {
            server,
            filter: Box::new(filter),
            state: Mutex::default(),
            changed: Condvar::new(),
        });

        let accepting = Arc::clone(&shared);
        thread::spawn(move || accepting.accept(&listener));
        Self { address, shared }
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub fn port(&self) -> u16 {
        self.address.port()
    }

    pub fn cut(&self) {
        self.shared.state.lock().is_cut = true;
    }

    /// Ends a cut, and lifts the limits that were not reached.
    pub fn heal(&self) {
        let mut state = self.shared.state.lock();
        state.is_cut = false;
        state.limits.clear();
        self.shared.changed.notify_all();
    }

    /// The number of bytes that the server has sent, over all connections.
    pub fn server_bytes(&self) -> u64 {
        self.shared.state.lock().server_bytes
    }

    /// Sets a limit on the server's output, counted from now. Limits apply in the order in which they were set.
    pub fn after(&self, bytes: u64, then: AtByteLimit) {
        let limit = self.server_bytes() + bytes;
        self.shared.state.lock().limits.push_back((limit, then));
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.shared.state.lock().is_dropped = true;
        self.shared.changed.notify_all();

        // Wake the thread that is blocked in `accept`.
        drop(TcpStream::connect_timeout(&self.address, POLL_INTERVAL));
    }
}

impl Shared {
    fn accept(self: Arc<Self>, listener: &TcpListener) {
        for client in listener.incoming().flatten() {
            if self.state.lock().is_dropped {
                return;
            }

            let shared = Arc::clone(&self);
            thread::spawn(move || shared.connect(client));
        }
    }

    /// Serves one connection until either side closes it. If the server is down, it closes the client's.
    fn connect(&self, client: TcpStream) -> io::Result<()> {
        if !self.wait_until_open() {
            return Ok(());
        }

        let client = socket::from_tcp(client, POLL_INTERVAL)?;
        let server = self.server.connect(POLL_INTERVAL)?;
        let ways = [
            (Direction::ToServer, client.duplicate()?, server.duplicate()?),
            (Direction::ToClient, server, client),
        ];

        thread::scope(|scope| {
            for (direction, from, to) in ways {
                let (sender, in_flight) = mpsc::sync_channel(CHUNKS_IN_FLIGHT);
                scope.spawn(move || self.receive(direction, from, &sender));
                scope.spawn(move || deliver(in_flight, to));
            }
        });
        Ok(())
    }

    fn receive(&self, direction: Direction, mut from: Box<dyn Socket>, in_flight: &mpsc::SyncSender<Chunk>) {
        let mut buffer = [0; CHUNK_BYTES];
        loop {
            let bytes = match from.read(&mut buffer) {
                Ok(count @ 1..) => &buffer[..count],
                Err(error) if is_retryable(&error) && !self.state.lock().is_dropped => continue,
                Ok(0) | Err(_) => break,
            };
            if direction == Direction::ToClient && self.count(bytes) == Some(AtByteLimit::Close) {
                break;
            }

            let arrival = match (self.filter)(direction, bytes) {
                Action::Forward(delay) => Instant::now() + delay,
                Action::Refuse(reply) => {
                    let _gone = from.write_all(reply);
                    break;
                }
            };
            if !self.wait_until_open() || in_flight.send(Chunk { arrival, bytes: bytes.to_vec() }).is_err() {
                break;
            }
        }

        // A cut also delays the close of a connection.
        self.wait_until_open();
    }

    /// Counts the server's output, and returns the limit that it has passed.
    fn count(&self, bytes: &[u8]) -> Option<AtByteLimit> {
        let mut state = self.state.lock();
        let passed = state.server_bytes;
        state.server_bytes += bytes.len() as u64;

        let (limit, then) = *state.limits.front()?;
        if passed <= limit {
            return None;
        }

        state.limits.pop_front();
        state.is_cut |= then == AtByteLimit::Cut;
        Some(then)
    }

    /// Blocks during a cut. Returns false if the proxy was dropped.
    fn wait_until_open(&self) -> bool {
        let mut state = self.state.lock();
        self.changed.wait_while(&mut state, |state| state.is_cut && !state.is_dropped);
        !state.is_dropped
    }
}

struct Chunk {
    arrival: Instant,
    bytes: Vec<u8>,
}

/// Writes each chunk when it is due. The disconnect at the end also stops the opposite direction.
fn deliver(in_flight: mpsc::Receiver<Chunk>, mut to: Box<dyn Socket>) {
    for chunk in in_flight {
        thread::sleep(chunk.arrival.saturating_duration_since(Instant::now()));
        if to.write_all(&chunk.bytes).is_err() {
            break;
        }
    }
    let _gone = to.disconnect();
}

fn is_retryable(error: &io::Error) -> bool {
    use std::io::ErrorKind::{Interrupted, TimedOut, WouldBlock};
    [Interrupted, TimedOut, WouldBlock].contains(&error.kind())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn loopback() -> SocketAddr {
        "127.0.0.1:0".parse().unwrap()
    }

    #[test]
    fn a_cut_holds_data_back_until_it_is_healed() {
        let listener = TcpListener::bind(loopback()).unwrap();
        let proxy = Proxy::to(Endpoint::Tcp(listener.local_addr().unwrap()));
        let mut client = TcpStream::connect(proxy.address()).unwrap();
        let (mut server, _) = listener.accept().unwrap();
        let mut heard = [0; 3];
        client.write_all(b"one").unwrap();
        server.read_exact(&mut heard).unwrap();
        assert_eq!(&heard, b"one");
        proxy.cut();
        client.write_all(b"two").unwrap();
        server.set_read_timeout(Some(Duration::from_millis(300))).unwrap();
        assert!(is_retryable(&server.read(&mut heard).unwrap_err()), "nothing passes");
        proxy.heal();
        server.set_read_timeout(None).unwrap();
        server.read_exact(&mut heard).unwrap();
        assert_eq!(&heard, b"two");
        server.write_all(b"ok!").unwrap();
        client.read_exact(&mut heard).unwrap();
        assert_eq!(&heard, b"ok!");
        drop(proxy);
        assert_eq!(client.read(&mut heard).unwrap_or(0), 0, "the connection ends with the proxy");
    }
}

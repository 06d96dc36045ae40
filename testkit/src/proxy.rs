//! A TCP proxy that simulates partitions between processes on one machine. While it is cut, it holds data
//! back, like a network that drops every packet.
//!
//! Invariants:
//! - Held data arrives once and in order after the cut is healed. A cut never closes a connection.
//! - A proxy handles connections from one process to another. Connections opened in the other direction have
//!   a separate proxy.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

const BUFFER_BYTES: usize = 64 * 1024;
/// Interval between checks for shutdown.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProxyGateState {
    Open,
    Cut,
    /// The proxy is shutting down and closes its connections.
    Over,
}

#[derive(Debug)]
struct Gate {
    passing: Mutex<ProxyGateState>,
    changed: Condvar,
    accepting: AtomicBool,
}

impl Gate {
    fn state(&self) -> MutexGuard<'_, ProxyGateState> {
        self.passing.lock()
    }

    fn set(&self, to: ProxyGateState) {
        *self.state() = to;
        self.changed.notify_all();
    }

    /// Blocks while the proxy is cut. Returns false if it is shutting down.
    fn wait(&self) -> bool {
        let mut passing = self.state();
        while *passing == ProxyGateState::Cut {
            self.changed.wait(&mut passing);
        }
        *passing == ProxyGateState::Open
    }
}

/// A proxy to one address.
#[derive(Debug)]
pub struct PartitionProxy {
    from: SocketAddr,
    gate: Arc<Gate>,
    accepting: Option<JoinHandle<()>>,
}

impl PartitionProxy {
    /// Listens on `from` and forwards connections to `to`.
    pub fn open(from: SocketAddr, to: SocketAddr) -> std::io::Result<Self> {
        let listener = TcpListener::bind(from)?;
        let from = listener.local_addr()?;
        let gate = Arc::new(Gate {
            passing: Mutex::new(ProxyGateState::Open),
            changed: Condvar::new(),
            accepting: AtomicBool::new(true),
        });
        let ours = Arc::clone(&gate);
        let accepting = std::thread::spawn(move || accept(&listener, to, &ours));
        Ok(Self { from, gate, accepting: Some(accepting) })
    }

    pub fn address(&self) -> SocketAddr {
        self.from
    }

    pub fn cut(&self) {
        self.gate.set(ProxyGateState::Cut);
    }

    pub fn heal(&self) {
        self.gate.set(ProxyGateState::Open);
    }
}

impl Drop for PartitionProxy {
    fn drop(&mut self) {
        self.gate.accepting.store(false, Ordering::Release);
        self.gate.set(ProxyGateState::Over);
        // Wake the thread that is blocked in `accept`.
        drop(TcpStream::connect_timeout(&self.from, POLL_INTERVAL));
        if let Some(accepting) = self.accepting.take() {
            let _ended = accepting.join();
        }
    }
}

fn accept(listener: &TcpListener, to: SocketAddr, gate: &Arc<Gate>) {
    for stream in listener.incoming() {
        if !gate.accepting.load(Ordering::Acquire) {
            return;
        }
        let Ok(stream) = stream else { continue };
        let gate = Arc::clone(gate);
        std::thread::spawn(move || forward(stream, to, &gate));
    }
}

/// Forwards one connection in both directions until either side closes it.
fn forward(here: TcpStream, to: SocketAddr, gate: &Arc<Gate>) {
    if !gate.wait() {
        return;
    }
    // If the target is down, close the caller's connection.
    let Ok(there) = TcpStream::connect(to) else { return };
    let copies = (here.try_clone(), there.try_clone());
    let (Ok(here_too), Ok(there_too)) = copies else { return };
    for stream in [&here, &there] {
        let set = stream.set_nodelay(true).and_then(|()| stream.set_read_timeout(Some(POLL_INTERVAL)));
        if set.is_err() {
            return;
        }
    }
    let gate_too = Arc::clone(gate);
    let back = std::thread::spawn(move || pump(there_too, here_too, &gate_too));
    pump(here, there, gate);
    let _ended = back.join();
}

fn pump(mut from: TcpStream, mut to: TcpStream, gate: &Gate) {
    let mut piece = vec![0; BUFFER_BYTES];
    loop {
        let count = match from.read(&mut piece) {
            Ok(0) => break,
            Ok(count) => count,
            Err(error) if is_retryable(&error) => {
                if *gate.state() == ProxyGateState::Over {
                    break;
                }
                continue;
            }
            Err(_) => break,
        };
        if !gate.wait() || to.write_all(piece.get(..count).unwrap_or_default()).is_err() {
            break;
        }
    }
    // A cut also delays the close of a connection.
    gate.wait();
    for stream in [&from, &to] {
        let _gone = stream.shutdown(Shutdown::Both);
    }
}

fn is_retryable(error: &std::io::Error) -> bool {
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
        let proxy = PartitionProxy::open(loopback(), listener.local_addr().unwrap()).unwrap();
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

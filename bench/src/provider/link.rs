//! A TCP proxy with the delay and the bandwidth of a link between two sites. It loses nothing, and does not
//! simulate TCP's congestion control.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// In each direction.
pub(super) const DELAY: Duration = Duration::from_millis(25);
pub(super) const BYTES_PER_SECOND: f64 = 100e6 / 8.0;

/// Returns an address that leads to `target` for the rest of the process's life.
pub(super) fn towards(target: SocketAddr) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let (address, [out, back]) =
        (listener.local_addr()?, [(); 2].map(|()| Arc::new(Mutex::new(Instant::now()))));
    let connect = move |near: TcpStream| {
        let far = TcpStream::connect(target)?;
        carry(near.try_clone()?, far.try_clone()?, Arc::clone(&out))?;
        carry(far, near, Arc::clone(&back))
    };
    // A node retries a connection that fails.
    thread::spawn(move || listener.incoming().flatten().for_each(|near| drop(connect(near))));
    Ok(address)
}

/// All connections in one direction share `busy_until`, and so the bandwidth.
fn carry(mut from: TcpStream, mut to: TcpStream, busy_until: Arc<Mutex<Instant>>) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (sender, in_flight) = mpsc::sync_channel::<(Instant, Vec<u8>)>(256);
    thread::spawn(move || {
        let mut buffer = [0; 16 << 10];
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            let sent = {
                let mut until = busy_until.lock();
                *until =
                    Instant::now().max(*until) + Duration::from_secs_f64(count as f64 / BYTES_PER_SECOND);
                *until
            };
            if sender.send((sent + DELAY, buffer[..count].to_vec())).is_err() {
                break;
            }
        }
    });
    thread::spawn(move || {
        let written = in_flight.iter().try_for_each(|(arrival, bytes)| {
            thread::sleep(arrival.saturating_duration_since(Instant::now()));
            to.write_all(&bytes)
        });
        to.shutdown(Shutdown::Both).and(written)
    });
    Ok(())
}

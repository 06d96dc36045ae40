//! A TCP proxy with the delay and the bandwidth of a link between two sites. It loses nothing, and does not
//! simulate TCP's congestion control.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use testkit::proxy::{Action, Direction, Proxy};
use testkit::socket::Endpoint;

/// In each direction.
pub(super) const DELAY: Duration = Duration::from_millis(25);
pub(super) const BYTES_PER_SECOND: f64 = 100e6 / 8.0;

pub(super) fn towards(target: SocketAddr) -> Proxy {
    // All connections in one direction share the bandwidth.
    let [out, back] = [(); 2].map(|()| Mutex::new(Instant::now()));

    Proxy::with_filter(Endpoint::Tcp(target), move |direction, bytes| {
        let mut busy_until = match direction {
            Direction::ToServer => out.lock(),
            Direction::ToClient => back.lock(),
        };

        let now = Instant::now();
        *busy_until = now.max(*busy_until) + Duration::from_secs_f64(bytes.len() as f64 / BYTES_PER_SECOND);
        Action::Forward(*busy_until - now + DELAY)
    })
}

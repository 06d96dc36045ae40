//! Requests to the helpers for logins. Each has a connection of its own, and ends when the node closes its side.

use std::io::{self, Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use helper_process::Helper;

use crate::TIMEOUT_S;

/// How many requests a helper answers at once.
const WORKERS_MAX: usize = 16;

pub(crate) fn ask(helper: &Helper, request: &str) -> io::Result<String> {
    String::from_utf8(ask_bytes(helper, request.as_bytes())?).map_err(io::Error::other)
}

pub(crate) fn ask_bytes(helper: &Helper, request: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = helper.connect()?;
    stream.set_read_timeout(Some(Duration::from_secs(TIMEOUT_S.into())))?;
    stream.write_all(request)?;
    stream.shutdown(Shutdown::Write)?;

    let mut reply = Vec::new();
    stream.read_to_end(&mut reply).map(|_| reply)
}

pub(crate) fn serve(
    answer: impl Fn(UnixStream) -> io::Result<()> + Clone + Send + 'static,
) -> io::Result<()> {
    helper_process::serve(WORKERS_MAX, answer)
}

//! Kerberos 5 through GSS-API (RFC 2743), with a worker process for each security context.
//!
//! Strangers choose the tickets, and MIT's library is C. So it never runs in the node, and never as root.
//!
//! All calls block.

mod library;
pub(crate) mod worker;

use std::io::{self, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Stdio;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use helper_process::Helper;

use crate::{TIMEOUT_S, helper};

pub(crate) const SUPERVISOR_ROLE: &str = "kerberos";
pub(crate) const WORKER_ROLE: &str = "kerberos-worker";

/// Only a client with a valid ticket keeps its worker beyond one step.
const ACCEPTORS_MAX: usize = 256;
const FRAME_BYTES_MAX: u32 = 32 << 20;

static SUPERVISOR: OnceLock<Helper> = OnceLock::new();
static ACCEPTORS: AtomicUsize = AtomicUsize::new(0);

/// The first octet of a request to a worker.
mod request {
    /// With the contents of a keytab.
    pub(super) const AS_ACCEPTOR: u8 = b'a';
    /// With `SERVICE@HOST`, a NUL, and the path of a keytab or nothing.
    pub(super) const AS_INITIATOR: u8 = b'i';
    pub(super) const STEP: u8 = b't';
    pub(super) const PRINCIPALS: u8 = b'p';
    pub(super) const SIGN: u8 = b'm';
    pub(super) const SEAL: u8 = b's';
    pub(super) const UNWRAP: u8 = b'u';
}

/// The first octet of a worker's reply.
mod reply {
    pub(super) const DONE: u8 = b'd';
    pub(super) const MORE: u8 = b'm';
    /// With the library's message.
    pub(super) const REFUSED: u8 = b'r';
}

/// One side of a conversation. Dropping it ends its worker.
pub struct SecurityContext {
    worker: UnixStream,
    _place: Option<AcceptorPlace>,
}

struct AcceptorPlace;

pub enum ContextStep {
    /// Send this token, and pass the peer's answer to [`SecurityContext::step`].
    Continue(Vec<u8>),
    /// Send this last token, unless it is empty.
    Established(Vec<u8>),
    Refused(String),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Protection {
    Integrity,
    Confidentiality,
}

pub struct Principals {
    pub client: String,
    pub service: String,
}

/// Lets a node that cannot execute files start workers. Call it after dropping root and before the sandbox.
pub fn start_supervisor() -> io::Result<()> {
    let supervisor = Helper::start(helper(SUPERVISOR_ROLE, &[]))?;
    SUPERVISOR.set(supervisor).map_err(|_| io::Error::other("it is already running"))
}

pub(crate) fn start_worker(connection: UnixStream) -> io::Result<()> {
    let mut command = helper(WORKER_ROLE, &[]);
    let mut child = command.stdin(OwnedFd::from(connection)).stdout(Stdio::null()).spawn()?;
    std::thread::Builder::new().spawn(move || child.wait()).map(drop)
}

impl SecurityContext {
    /// Accepts tickets for any principal in the keytab.
    pub fn acceptor(keytab: &[u8]) -> io::Result<Self> {
        let place = AcceptorPlace::take().ok_or_else(|| io::Error::other("too many logins at once"))?;
        Self::open(Some(place), request::AS_ACCEPTOR, keytab)
    }

    /// `target` is `SERVICE@HOST`. Without a keytab, the library's default credentials are used.
    pub fn initiator(target: &str, keytab: Option<&str>) -> io::Result<Self> {
        Self::open(None, request::AS_INITIATOR, [target, keytab.unwrap_or_default()].join("\0").as_bytes())
    }

    fn open(place: Option<AcceptorPlace>, role: u8, settings: &[u8]) -> io::Result<Self> {
        let worker = match SUPERVISOR.get() {
            Some(supervisor) => supervisor.connect()?,
            None => {
                let (near, far) = UnixStream::pair()?;
                start_worker(far).map(|()| near)?
            }
        };
        worker.set_read_timeout(Some(Duration::from_secs(TIMEOUT_S.into())))?;

        let mut context = Self { worker, _place: place };
        context.call(role, settings)?.map_err(io::Error::other)?;
        Ok(context)
    }

    /// An initiator's first token is empty.
    pub fn step(&mut self, token: &[u8]) -> io::Result<ContextStep> {
        write_frame(&self.worker, request::STEP, token)?;
        Ok(match read_frame(&self.worker)? {
            (reply::DONE, token) => ContextStep::Established(token),
            (reply::MORE, token) => ContextStep::Continue(token),
            (_, why) => ContextStep::Refused(String::from_utf8_lossy(&why).into_owned()),
        })
    }

    pub fn principals(&mut self) -> io::Result<Principals> {
        let names = self.call(request::PRINCIPALS, &[])?.map_err(io::Error::other)?;
        let names = String::from_utf8(names).map_err(io::Error::other)?;
        match names.split('\0').collect::<Vec<_>>()[..] {
            [client, service] => Ok(Principals { client: client.to_owned(), service: service.to_owned() }),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    pub fn wrap(&mut self, protection: Protection, data: &[u8]) -> io::Result<Vec<u8>> {
        let operation = if protection == Protection::Integrity { request::SIGN } else { request::SEAL };
        self.call(operation, data)?.map_err(io::Error::other)
    }

    /// `None` if the token is forged, replayed or out of order.
    pub fn open_wrapped(&mut self, token: &[u8]) -> io::Result<Option<Vec<u8>>> {
        Ok(self.call(request::UNWRAP, token)?.ok())
    }

    /// The inner error is the library's.
    fn call(&mut self, operation: u8, data: &[u8]) -> io::Result<Result<Vec<u8>, String>> {
        write_frame(&self.worker, operation, data)?;
        Ok(match read_frame(&self.worker)? {
            (reply::DONE, data) => Ok(data),
            (_, why) => Err(String::from_utf8_lossy(&why).into_owned()),
        })
    }
}

impl AcceptorPlace {
    fn take() -> Option<Self> {
        let taken = ACCEPTORS.fetch_add(1, Ordering::Relaxed);
        let place = Self;
        (taken < ACCEPTORS_MAX).then_some(place)
    }
}

impl Drop for AcceptorPlace {
    fn drop(&mut self) {
        ACCEPTORS.fetch_sub(1, Ordering::Relaxed);
    }
}

fn write_frame(mut stream: &UnixStream, kind: u8, data: &[u8]) -> io::Result<()> {
    let length = u32::try_from(data.len()).map_err(io::Error::other)?;
    stream.write_all(&[&[kind], &length.to_le_bytes()[..], data].concat())
}

fn read_frame(mut stream: &UnixStream) -> io::Result<(u8, Vec<u8>)> {
    let mut head = [0; 5];
    stream.read_exact(&mut head)?;

    let [kind, length @ ..] = head;
    let length = u32::from_le_bytes(length);
    if length > FRAME_BYTES_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut data = vec![0; length as usize];
    stream.read_exact(&mut data).map(|()| (kind, data))
}

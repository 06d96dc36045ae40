//! The process that holds one security context. Standard input is its connection from the node.

use std::error::Error;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::{AsFd as _, IntoRawFd as _};
use std::os::unix::net::UnixStream;

use nix::sys::memfd::{MFdFlags, memfd_create};

use super::library::{Context, Progress};
use super::{Protection, read_frame, reply, request, write_frame};

/// How long a client may take to finish its login.
const LOGIN_S: u32 = 30;

pub(crate) fn main() -> io::Result<()> {
    let stream = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let mut context = None;

    // The node closes the connection when it is done.
    while let Ok((operation, data)) = read_frame(&stream) {
        let result = match &mut context {
            Some(context) => perform(context, operation, &data),
            None => create(operation, &data).map(|created| {
                context = Some(created);
                (reply::DONE, Vec::new())
            }),
        };
        let (kind, data) = result.unwrap_or_else(|error| (reply::REFUSED, error.to_string().into_bytes()));
        write_frame(&stream, kind, &data)?;
    }
    Ok(())
}

fn create(role: u8, settings: &[u8]) -> Result<Context, Box<dyn Error>> {
    if role == request::AS_INITIATOR {
        let (target, keytab) = std::str::from_utf8(settings)?.split_once('\0').ok_or("no target")?;
        return Context::initiator(target, Some(keytab).filter(|path| !path.is_empty()));
    }

    nix::unistd::alarm::set(LOGIN_S);
    // The library takes only a path, and the file itself may be root's alone.
    let mut keytab = File::from(memfd_create(c"keytab", MFdFlags::MFD_CLOEXEC)?);
    keytab.write_all(settings)?;
    Context::acceptor(&format!("FILE:/proc/self/fd/{}", keytab.into_raw_fd()))
}

fn perform(context: &mut Context, operation: u8, data: &[u8]) -> Result<(u8, Vec<u8>), Box<dyn Error>> {
    let data = match operation {
        request::STEP => match context.step(data)? {
            Progress::Continue(token) => return Ok((reply::MORE, token)),
            Progress::Established(token) => token,
        },
        request::PRINCIPALS => context.principals()?.join(&0),
        request::SIGN => context.wrap(Protection::Integrity, data)?,
        request::SEAL => context.wrap(Protection::Confidentiality, data)?,
        request::UNWRAP => context.open_wrapped(data)?,
        _ => return Err("unknown request".into()),
    };
    Ok((reply::DONE, data))
}

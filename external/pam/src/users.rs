//! Looks up system users, in a helper process if the node is sandboxed.
//!
//! An NSS module can read files anywhere, and glibc can report a module that is denied its files as "no such user".
//! The helper runs outside the sandbox, as the node's user.

use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::sync::OnceLock;

use helper_process::Helper;
use nix::unistd::User;

use crate::{REQUEST_BYTES_MAX, channel, helper};

pub(crate) const ROLE: &str = "users";
const UNKNOWN: &str = "unknown";

static HELPER: OnceLock<Helper> = OnceLock::new();

pub struct SystemUser {
    pub uid: u32,
    pub gid: u32,
    pub password: String,
    pub home: String,
}

/// Call this once, after dropping root and before entering the sandbox.
pub fn start_helper() -> io::Result<()> {
    HELPER.set(Helper::start(helper(ROLE, &[]))?).map_err(|_| io::Error::other("it is already running"))
}

/// Blocking.
pub fn find(name: &str) -> io::Result<Option<SystemUser>> {
    let Some(helper) = HELPER.get() else { return find_here(name) };

    let reply = channel::ask(helper, name)?;
    match reply.split('\0').collect::<Vec<_>>()[..] {
        [UNKNOWN] => Ok(None),
        [uid, gid, password, home] => Ok(Some(SystemUser {
            uid: uid.parse().map_err(io::Error::other)?,
            gid: gid.parse().map_err(io::Error::other)?,
            password: password.to_owned(),
            home: home.to_owned(),
        })),
        _ => Err(io::Error::other(format!("cannot look up a system user. {reply}"))),
    }
}

fn find_here(name: &str) -> io::Result<Option<SystemUser>> {
    Ok(User::from_name(name)?.map(|user| SystemUser {
        uid: user.uid.as_raw(),
        gid: user.gid.as_raw(),
        password: user.passwd.to_string_lossy().into_owned(),
        home: user.dir.to_string_lossy().into_owned(),
    }))
}

pub(crate) fn answer(mut stream: UnixStream) -> io::Result<()> {
    let name = io::read_to_string((&stream).take(REQUEST_BYTES_MAX))?;
    let reply = match find_here(&name) {
        Ok(Some(SystemUser { uid, gid, password, home })) => format!("{uid}\0{gid}\0{password}\0{home}"),
        Ok(None) => UNKNOWN.to_owned(),
        Err(error) => error.to_string(),
    };
    stream.write_all(reply.as_bytes())
}

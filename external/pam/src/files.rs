//! Reads passwd-files as another user, as Dovecot's auth process does.
//!
//! Panels rewrite these files and set their owner and mode each time, so neither a copy nor a change of mode lasts.
//!
//! Invariant: the helper only reads, and only below the paths that it was started with.
#![expect(clippy::disallowed_methods, reason = "these files are not on the mail volume")]

use std::ffi::{OsStr, OsString};
use std::io::{self, Read as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::{Component, Path, PathBuf};
use std::sync::OnceLock;
use std::time::{Duration, SystemTime};

use helper_process::Helper;

use crate::{REQUEST_BYTES_MAX, channel, helper};

pub(crate) const ROLE: &str = "files";

const STAMP: u8 = b's';
const READ: u8 = b'r';
const LIST: u8 = b'l';

static READER: OnceLock<FileReader> = OnceLock::new();

/// The node's side of the helper. Its methods block.
pub struct FileReader(Helper);

/// Changes when a file is written or replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileStamp {
    pub modified: SystemTime,
    pub length: u64,
    pub inode: u64,
}

/// Starts the helper for these files and directories. Call it once, before dropping root.
pub fn start(uid: u32, gid: u32, paths: &[PathBuf]) -> io::Result<()> {
    let mut command = helper(ROLE, &[]);
    command.args(paths).uid(uid).gid(gid).current_dir("/").env_clear();
    READER.set(FileReader(Helper::start(command)?)).map_err(|_| io::Error::other("it is already running"))
}

/// `None` unless [`start`] was called.
pub fn reader() -> Option<&'static FileReader> {
    READER.get()
}

impl FileReader {
    pub fn stamp(&self, path: &Path) -> io::Result<FileStamp> {
        let reply = self.ask(STAMP, path)?;
        let [modified, length, inode] = reply.as_chunks().0 else {
            return Err(io::ErrorKind::InvalidData.into());
        };
        Ok(FileStamp {
            modified: SystemTime::UNIX_EPOCH + Duration::from_nanos(u64::from_le_bytes(*modified)),
            length: u64::from_le_bytes(*length),
            inode: u64::from_le_bytes(*inode),
        })
    }

    pub fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.ask(READ, path)
    }

    pub fn names_in(&self, directory: &Path) -> io::Result<Vec<OsString>> {
        let reply = self.ask(LIST, directory)?;
        let names = reply.split(|byte| *byte == 0).filter(|name| !name.is_empty());
        Ok(names.map(|name| OsStr::from_bytes(name).to_owned()).collect())
    }

    /// A reply is an error number and the length of the data, so one that was cut off is never taken for a whole file.
    fn ask(&self, operation: u8, path: &Path) -> io::Result<Vec<u8>> {
        let reply = channel::ask_bytes(&self.0, &[&[operation], path.as_os_str().as_bytes()].concat())?;
        let parts = reply.split_first().and_then(|(code, rest)| Some((*code, rest.split_first_chunk()?)));
        match parts {
            Some((0, (length, data))) if usize::from_le_bytes(*length) == data.len() => Ok(data.to_vec()),
            Some((0, _)) | None => Err(io::Error::other("the helper for passwd-files gave no answer")),
            Some((code, _)) => Err(io::Error::from_raw_os_error(code.into())),
        }
    }
}

pub(crate) fn serve(allowed: &[String]) -> io::Result<()> {
    let allowed = allowed.to_vec();
    channel::serve(move |stream| answer(stream, &allowed))
}

fn answer(mut stream: UnixStream, allowed: &[String]) -> io::Result<()> {
    let mut request = Vec::new();
    (&stream).take(REQUEST_BYTES_MAX).read_to_end(&mut request)?;

    let (code, data) = match perform(&request, allowed) {
        Ok(data) => (0, data),
        Err(error) => (error.raw_os_error().unwrap_or(libc::EIO), Vec::new()),
    };
    stream.write_all(&[u8::try_from(code).map_err(io::Error::other)?])?;
    stream.write_all(&data.len().to_le_bytes())?;
    stream.write_all(&data)
}

fn perform(request: &[u8], allowed: &[String]) -> io::Result<Vec<u8>> {
    let (operation, path) = request.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let path = Path::new(OsStr::from_bytes(path));
    let climbs = path.components().any(|part| part == Component::ParentDir);
    if !allowed.iter().any(|start| path == Path::new(start) || (path.starts_with(start) && !climbs)) {
        return Err(io::Error::from_raw_os_error(libc::EACCES));
    }

    match *operation {
        STAMP => {
            let found = std::fs::metadata(path)?;
            let modified = found.modified()?.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
            Ok([modified.as_nanos() as u64, found.len(), found.ino()].map(u64::to_le_bytes).concat())
        }
        READ => std::fs::read(path),
        _ => {
            let names = std::fs::read_dir(path)?.map(|entry| Ok(entry?.file_name().as_bytes().to_vec()));
            Ok(names.collect::<io::Result<Vec<_>>>()?.join(&0))
        }
    }
}

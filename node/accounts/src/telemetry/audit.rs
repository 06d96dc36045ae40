//! The audit log: a file with one JSON object for each event of the `audit` target.
//!
//! The file is opened for each event, so it can be rotated by renaming it.

use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::Context;

static PATH: OnceLock<PathBuf> = OnceLock::new();

/// Call it after dropping privileges, so that the node's user owns the file.
pub fn start(path: PathBuf) -> anyhow::Result<()> {
    append(PATH.get_or_init(|| path.clone()), b"")
        .with_context(|| format!("log.audit: cannot write {}", path.display()))
}

#[expect(clippy::disallowed_methods, reason = "`Fs` cannot append atomically")]
fn append(path: &Path, line: &[u8]) -> io::Result<()> {
    std::fs::OpenOptions::new().append(true).create(true).mode(0o600).open(path)?.write_all(line)
}

pub(super) struct AuditWriter;

impl Write for AuditWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if let Some(path) = PATH.get() {
            append(path, line)?;
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

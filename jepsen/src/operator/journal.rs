//! A log of what the operator or the clients did. Its times are in UTC, like those in the nodes' logs.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

#[derive(Clone)]
pub(super) struct Journal(Arc<File>);

impl Journal {
    pub(super) fn create(path: &Path) -> io::Result<Self> {
        Ok(Self(Arc::new(File::create(path)?)))
    }

    pub(super) fn note(&self, what: impl Display) {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        let seconds = now.as_secs();
        let time = format!("{:02}:{:02}:{:02}", seconds / 3600 % 24, seconds / 60 % 60, seconds % 60);

        let line = format!("{time}.{:03} {what}\n", now.subsec_millis());
        if let Err(error) = self.0.as_ref().write_all(line.as_bytes()) {
            eprintln!("cannot write to the run's log: {error}");
        }
    }
}

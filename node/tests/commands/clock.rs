//! A node whose wall clock is a test's to set, so that nobody waits for what takes minutes or days. Its monotonic clock goes on as ever.

use std::path::PathBuf;
use std::time::Duration;

use super::node::Node;
use super::old_server::has_tool;

pub(crate) struct Clock(PathBuf);

impl Clock {
    /// Starts the node again, with a clock that is right. `None`: there is no libfaketime on this machine.
    pub(crate) fn of(node: &mut Node) -> Option<Self> {
        let library = library()?;
        let clock = Self(node.path("clock"));
        clock.set_ahead(Duration::ZERO);
        node.stop();
        node.start_again_in(&[
            ("LD_PRELOAD", &library),
            ("FAKETIME_TIMESTAMP_FILE", clock.0.to_str().unwrap()),
            ("FAKETIME_NO_CACHE", "1"),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
        ]);
        Some(clock)
    }

    /// From now on it is so far ahead of the right time.
    pub(crate) fn set_ahead(&self, ahead: Duration) {
        let new = self.0.with_extension("new");
        std::fs::write(&new, format!("+{}\n", ahead.as_secs())).unwrap();
        std::fs::rename(new, &self.0).unwrap();
    }
}

/// Starts a node that was stopped, with a clock that is so many hours ahead. For who has asked for the [`library`].
pub(crate) fn start_ahead(node: &mut Node, hours: u32) {
    node.start_again_in(&[
        ("LD_PRELOAD", &library().unwrap()),
        ("FAKETIME", &format!("+{hours}h")),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
    ]);
}

/// `None`: there is no libfaketime on this machine.
pub(crate) fn library() -> Option<String> {
    let library = format!("/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1", std::env::consts::ARCH);
    has_tool(&library).then_some(library)
}

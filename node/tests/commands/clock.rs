//! Controls a node's wall clock with libfaketime, so that tests need not wait for minutes or days. The
//! monotonic clock is unaffected.

use std::path::PathBuf;
use std::time::Duration;

use super::node::Node;
use super::old_server::has_tool;

pub(crate) struct FakeWallClock(PathBuf);

impl FakeWallClock {
    /// Restarts the node with a controllable clock, set to the real time. Returns `None` if libfaketime is
    /// not installed.
    pub(crate) fn attach(node: &mut Node) -> Option<Self> {
        let library = library()?;
        let clock = Self(node.path("clock"));
        clock.set_ahead(Duration::ZERO);
        node.stop();
        node.start_again_with_env(&[
            ("LD_PRELOAD", &library),
            ("FAKETIME_TIMESTAMP_FILE", clock.0.to_str().unwrap()),
            ("FAKETIME_NO_CACHE", "1"),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
        ]);
        Some(clock)
    }

    /// Sets the clock's offset from the real time.
    pub(crate) fn set_ahead(&self, ahead: Duration) {
        let new = self.0.with_extension("new");
        std::fs::write(&new, format!("+{}\n", ahead.as_secs())).unwrap();
        std::fs::rename(new, &self.0).unwrap();
    }
}

/// Starts a stopped node with its clock `hours` ahead. The caller must have checked that [`library`] returns
/// a path.
pub(crate) fn start_ahead(node: &mut Node, hours: u32) {
    node.start_again_with_env(&[
        ("LD_PRELOAD", &library().unwrap()),
        ("FAKETIME", &format!("+{hours}h")),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
    ]);
}

/// Returns the path of libfaketime, or `None` if it is not installed.
pub(crate) fn library() -> Option<String> {
    let library = format!("/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1", std::env::consts::ARCH);
    has_tool(&library).then_some(library)
}

//! What a running node knows about its file and its site's settings.

use std::sync::Arc;

use parking_lot::Mutex;

use super::history::History;
use super::node_file::NodeFile;

pub struct RunningSettings {
    /// `None` for a node without the key of the site's CA.
    pub history: Option<History>,
    /// As it was at the start, or at the last reload. `None` for a node that another program has started without one.
    pub file: Mutex<Option<Arc<NodeFile>>>,
    pub status: Mutex<SettingsStatus>,
}

#[derive(Clone, Default)]
pub struct SettingsStatus {
    /// The version that the node has taken, or 0.
    pub version: u64,
    /// Why it has not taken a newer one.
    pub failure: Option<String>,
    pub needs_restart: Vec<String>,
    /// The site's keys to which the node's file gives another value.
    pub conflicts: Vec<String>,
}

impl RunningSettings {
    pub fn status(&self) -> SettingsStatus {
        self.status.lock().clone()
    }
}

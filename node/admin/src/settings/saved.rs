//! What a backup keeps of the configuration, for `roost init --from-backup`.

use serde::{Deserialize, Serialize};

use super::node_file::NodeFile;
use super::{SiteSettings, keys};

/// What a new node does not take over from the one that has made the backup.
const OF_THE_LOST_NODE: &str = "node.id node.name node.weight cluster.member cluster.tls";

#[derive(Serialize, Deserialize)]
pub struct SavedSettings {
    pub site: SiteSettings,
    /// The own keys of the node that has made the backup, as TOML.
    pub machine: String,
}

impl SavedSettings {
    /// Blocking.
    pub fn of(file: &NodeFile) -> Result<Self, Vec<String>> {
        let machine =
            keys::select(&file.table, |key| keys::is_own(key) && !keys::is_below_any(key, OF_THE_LOST_NODE));
        let site = file.taken()?.map_or_else(|| file.site_part().0, |taken| taken.settings);
        Ok(Self { site, machine: machine.to_string() })
    }
}

//! What a backup keeps of the configuration, for `roost init --from-backup` and for restores.

use backup::IdRules;
use chrono::{NaiveDate, NaiveTime};
use config::Key;
use serde::{Deserialize, Serialize};

use super::node_file::NodeFile;
use super::{SiteSettings, keys};

#[derive(Serialize, Deserialize)]
pub struct SavedSettings {
    pub site: SiteSettings,
    /// The own keys of the node that has made the backup, as TOML.
    pub machine: String,
    /// The version that has written them. Release 0.4.0 wrote none.
    version: Option<String>,
}

impl SavedSettings {
    /// Blocking.
    pub fn of(file: &NodeFile) -> Result<Self, Vec<String>> {
        let is_restored = |key: &str| Key::named(key).properties.copied.reaches_restored_node();
        let machine = keys::select(&file.table, |key| keys::is_own(key) && is_restored(key));
        let site = file.taken()?.map_or_else(|| file.site_part().0, |taken| taken.settings);
        Ok(Self { site, machine: machine.to_string(), version: Some(env!("CARGO_PKG_VERSION").to_owned()) })
    }

    /// The rules for the manifests of release 0.4.0, if it has written these settings. Later ones may be from a new site
    /// that uses the same destination.
    pub(crate) fn id_rules_of_0_4_0(json: &[u8]) -> Option<IdRules> {
        let saved = serde_json::from_slice::<Self>(json).ok().filter(|saved| saved.version.is_none())?;
        let Some(day) = keys::remove(&mut saved.site.table().ok()?, "mail.reply_markers_from") else {
            return Some(IdRules::default());
        };

        let day = day.as_str().map(str::to_owned).or_else(|| day.as_datetime().map(ToString::to_string))?;
        let day: NaiveDate = day.trim().parse().ok()?;
        Some(IdRules { all_markers_from_s: Some(day.and_time(NaiveTime::MIN).and_utc().timestamp()) })
    }
}

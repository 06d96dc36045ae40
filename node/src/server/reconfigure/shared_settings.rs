//! Selects the part of this node's configuration that an invited machine gets.

use std::path::Path;

use anyhow::{Result, anyhow};
use config::{Config, Key, MailFormat};
use toml::Table;

use crate::roster::InvitedRole;
use crate::settings::keys::{is_own, overlay, remove, select, set};
use crate::settings::node_file::NodeFile;
use crate::settings::scripts::Scripts;

pub(crate) struct SharedSettings {
    pub(crate) table: Table,
    pub(crate) withheld: Vec<String>,
    /// Set if the site keeps one copy of its settings.
    pub(crate) scripts: Option<Scripts>,
}

impl SharedSettings {
    pub(crate) fn for_role(config: &Config, file: &Path, role: &InvitedRole) -> Result<Self> {
        let mut shared = match role {
            InvitedRole::Edge | InvitedRole::Arbiter => {
                Self { table: Table::new(), withheld: Vec::new(), scripts: None }
            }
            InvitedRole::Node | InvitedRole::Site { .. } => Self::of_site(config, file)?,
        };

        let table = &mut shared.table;
        match role {
            InvitedRole::Edge | InvitedRole::Node => {}
            InvitedRole::Arbiter => {
                set(table, "cluster.lease", format!("{}ms", config.cluster.lease.as_millis()));
                set(table, "cluster.groups", i64::from(config.cluster.groups));
                set(table, "replication.slot", i64::from(config.replication.slot));
            }
            InvitedRole::Site { name, slot, is_standby } => {
                let of_this_site =
                    Key::outermost(|key| key.copied.reaches_joining_node() && !key.copied.reaches_new_site());
                for key in of_this_site {
                    // `roost join` gives the new site an admin_http of its own.
                    if remove(table, key).is_some() && key != "listen.admin_http" {
                        shared.withheld.push(key.to_owned());
                    }
                }

                if config.mail.format == MailFormat::Objects {
                    remove(table, "mail.format");
                }
                if config.search.url.is_some() {
                    remove(table, "search.engine");
                }
                set(table, "cluster.site", name.as_str());
                set(table, "replication.slot", i64::from(*slot));
                set(table, "replication.standby", *is_standby);
                return Ok(shared);
            }
        }

        set(table, "cluster.site", config.cluster.site.as_str());
        Ok(shared)
    }

    /// The file is read again, because the loaded configuration hides its secrets.
    fn of_site(config: &Config, file: &Path) -> Result<Self> {
        // An error would go to the invited machine, and can quote the file.
        let broken = |_| anyhow!("{} has errors: see `roost config check`", file.display());
        let file = NodeFile::read(file).map_err(broken)?;
        let mut shared = Self { table: file.table.clone(), withheld: Vec::new(), scripts: None };

        if let Some(taken) = file.taken().map_err(broken)? {
            shared.table = select(&file.table, is_own);
            overlay(&mut shared.table, &taken.settings.table().map_err(|error| anyhow!(error))?);
            shared.scripts = Some(taken.settings.scripts);
        }

        for key in Key::outermost(|key| !key.copied.reaches_joining_node()) {
            remove(&mut shared.table, key);
        }
        set(&mut shared.table, "mail.root", std::path::absolute(&config.mail.root)?.display().to_string());
        Ok(shared)
    }
}

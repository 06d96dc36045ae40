//! Selects the part of this node's configuration that an invited machine gets.

use std::path::Path;

use anyhow::{Context, Result};
use config::{Config, MailFormat};
use nfs_compat::{DiskFs, Fs};
use toml::{Table, Value};

use crate::roster::InvitedRole;

const BYTES_MAX: u64 = 256 << 10;
/// What describes one machine, or comes from the roster.
const OF_THIS_NODE: &str = "node.id node.name node.weight cluster.member cluster.tls.ca cluster.tls.ca_key \
    cluster.tls.certificate cluster.tls.key listen.peer";
/// Two sites must not write to the same backups, bucket or search index, and do not share their access tokens.
const OF_THIS_SITE: &str = "backup mail.objects search.url search.ca api.tokens metrics.token listen.admin_http \
    replication.site replication.standby_imap cluster.tls.revoked";

pub(super) struct SharedSettings {
    pub(super) table: Table,
    pub(super) withheld: Vec<String>,
}

impl SharedSettings {
    pub(super) fn for_role(config: &Config, file: &Path, role: &InvitedRole) -> Result<Self> {
        let mut shared = Self { table: Table::new(), withheld: Vec::new() };
        let table = &mut shared.table;
        match role {
            InvitedRole::Edge => {}
            InvitedRole::Arbiter => {
                set(table, "cluster.lease", format!("{}ms", config.cluster.lease.as_millis()));
                set(table, "cluster.groups", i64::from(config.cluster.groups));
                set(table, "replication.slot", i64::from(config.replication.slot));
            }
            InvitedRole::Node => *table = of_site(config, file)?,
            InvitedRole::Site { name, slot, is_standby } => {
                *table = of_site(config, file)?;
                let withheld = OF_THIS_SITE.split(' ').filter(|key| remove(table, key).is_some());
                shared.withheld =
                    withheld.filter(|key| *key != "listen.admin_http").map(str::to_owned).collect();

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
}

/// The file is read again, because the loaded configuration hides its secrets.
fn of_site(config: &Config, file: &Path) -> Result<Table> {
    let text = String::from_utf8(DiskFs::new().read(file, BYTES_MAX)?)?;
    // The parser's message would quote the line, which can hold a password.
    let parsed = text.trim_start_matches('\u{feff}').parse::<Table>().ok();
    let mut table = parsed.with_context(|| format!("{} is not valid TOML", file.display()))?;

    for key in OF_THIS_NODE.split(' ') {
        remove(&mut table, key);
    }
    set(&mut table, "mail.root", std::path::absolute(&config.mail.root)?.display().to_string());
    Ok(table)
}

/// Sets a key by its dotted name.
pub(crate) fn set(table: &mut Table, key: &str, value: impl Into<Value>) {
    let Some((first, rest)) = key.split_once('.') else {
        table.insert(key.to_owned(), value.into());
        return;
    };
    if let Value::Table(inner) = table.entry(first).or_insert_with(|| Table::new().into()) {
        set(inner, rest, value);
    }
}

pub(crate) fn remove(table: &mut Table, key: &str) -> Option<Value> {
    match key.split_once('.') {
        None => table.remove(key),
        Some((first, rest)) => remove(table.get_mut(first)?.as_table_mut()?, rest),
    }
}

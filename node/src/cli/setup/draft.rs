//! The configuration that `init` or `join` is about to write.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};

use auth::passdb::SecretText;
use config::{Config, NodeRole};
use nfs_compat::{DiskFs, Fs, IfPresent as _};
use sha2::{Digest, Sha256};
use toml::{Table, Value};

use super::imported::Imported;
use super::{MachineArgs, misconfigured};
use crate::admin::{AdminError, ErrorKind};
use crate::server::privileges::{self, is_root};
use crate::settings::SiteSettings;
use crate::settings::keys::{self, remove, set};
use crate::settings::scripts::{self, Scripts};

const HEADER: &str = "# Written by `roost init` or `roost join`. Edit it freely. Checksum: ";
const PACKAGED: [&str; 2] =
    [include_str!("../../../../packaging/roost.toml"), include_str!("../../../../packaging/edge.toml")];
const BYTES_MAX: u64 = 1 << 20;
/// `cluster.voters` of a new site.
pub(super) const VOTERS: i64 = 5;

pub(super) struct Draft {
    /// Absolute.
    pub(super) file: PathBuf,
    role: NodeRole,
    table: Table,
    imported: Option<Imported>,
}

/// Empty if there is no such file.
pub(super) fn read(file: &Path) -> Result<String, AdminError> {
    let bytes = DiskFs::new().read(file, BYTES_MAX).if_present()?.unwrap_or_default();
    Ok(auth::passdb::decode_text(&bytes))
}

/// Fails if the file has anything that neither the package nor these commands wrote.
pub(super) fn check_unedited(file: &Path) -> Result<(), AdminError> {
    let text = read(file)?;

    let written = text.strip_prefix(HEADER).and_then(|rest| rest.split_once('\n'));
    let is_ours = written.is_some_and(|(sum, body)| sum == checksum(body));
    if is_ours || text.trim().is_empty() || PACKAGED.contains(&&*text) {
        return Ok(());
    }
    Err(AdminError::new(
        ErrorKind::CannotCreate,
        format!(
            "{} has been edited, so it stays. Move it away, or name another file with --config. An existing node needs \
             only listen.peer to run `roost invite`",
            file.display()
        ),
    ))
}

fn checksum(body: &str) -> String {
    hex::encode(&Sha256::digest(body)[..8])
}

/// The address to listen on for a `HOST:PORT` that other machines use.
pub(super) fn resolve(address: &str) -> Result<SocketAddr, AdminError> {
    let refuse = |why: &dyn std::fmt::Display| AdminError::usage(format!("--address {address}: {why}"));
    if !config::is_host_and_port(address) {
        return Err(refuse(&"write a host and a port, such as 10.0.0.1:7001"));
    }

    let mut found: Vec<SocketAddr> = address.to_socket_addrs().map_err(|error| refuse(&error))?.collect();
    found.retain(|found| !found.ip().is_unspecified());
    found.sort_by_key(|found| found.ip().is_loopback());

    // Debian's /etc/hosts gives a machine's own name the address 127.0.1.1.
    let means_loopback =
        address.parse::<SocketAddr>().is_ok() || address.to_lowercase().starts_with("localhost:");
    match found.first() {
        Some(found) if means_loopback || !found.ip().is_loopback() => Ok(*found),
        Some(found) => Err(refuse(&format_args!(
            "here that name means {}, which other machines cannot reach. Write the IP address, or correct /etc/hosts",
            found.ip()
        ))),
        None => Err(refuse(&"write the address at which other machines reach this one")),
    }
}

fn text_of(path: &Path) -> Result<String, AdminError> {
    let absolute = std::path::absolute(path)?.into_os_string().into_string();
    absolute.map_err(|path| AdminError::usage(format!("{path:?} is not UTF-8")))
}

impl Draft {
    /// Begins with the site's settings, and applies the defaults of the role and then the flags.
    pub(super) fn new(
        file: &Path,
        role: NodeRole,
        settings: Table,
        args: &MachineArgs,
    ) -> Result<Self, AdminError> {
        let mut draft = Self { file: std::path::absolute(file)?, role, table: settings, imported: None };
        draft.set("cluster.joined", true);
        draft.set("cluster.tls.ca", "pki/ca.pem");
        if role == NodeRole::Full {
            draft.set("cluster.tls.ca_key", "pki/ca.key");
        } else {
            draft.set("node.role", role.name());
            draft.set("cluster.tls.key", "pki/node.key");
        }

        if role == NodeRole::Edge {
            draft.set("node.state_dir", "/var/lib/roost-edge");
        }
        if !is_root() {
            remove(&mut draft.table, "node.run_as");
        }

        draft.apply(args)?;
        if is_root() && draft.get("node.run_as").is_none() {
            draft.set("node.run_as", draft.default_user());
        }
        if role != NodeRole::Full {
            let state_dir = draft.get("node.state_dir").and_then(Value::as_str).map(PathBuf::from);
            let certificate = state_dir.unwrap_or(config::Node::default().state_dir).join("node.pem");
            draft.set("cluster.tls.certificate", text_of(&certificate)?);
        }
        Ok(draft)
    }

    /// For the first node of a site that takes Dovecot's place.
    pub(super) fn of_import(file: &Path, imported: Imported, args: &MachineArgs) -> Result<Self, AdminError> {
        let mut draft = Self::new(file, NodeRole::Full, imported.table.clone(), args)?;
        draft.set("cluster.voters", VOTERS);
        Ok(Self { imported: Some(imported), ..draft })
    }

    pub(super) fn is_imported(&self) -> bool {
        self.imported.is_some()
    }

    /// An existing mail tree keeps its owner.
    fn default_user(&self) -> String {
        let root = self.get("mail.root").and_then(Value::as_str).map(PathBuf::from);
        match self.role {
            NodeRole::Full => privileges::user_of(&root.unwrap_or(config::Mail::default().root)),
            NodeRole::Arbiter => None,
            NodeRole::Edge => Some("roost-edge".to_owned()),
        }
        .unwrap_or_else(|| "roost".to_owned())
    }

    /// Leaves only the node's own keys, and returns the rest with those of `scripts` that it names.
    pub(super) fn split_off_site(&mut self, mut scripts: Scripts) -> SiteSettings {
        let site = keys::select(&self.table, |key| !keys::is_own(key));
        self.table = keys::select(&self.table, keys::is_own);

        let named = scripts::named_in(&site);
        scripts.retain(|name, _| named.iter().any(|script| script.name == *name));
        SiteSettings { toml: site.to_string(), scripts }
    }

    fn apply(&mut self, args: &MachineArgs) -> Result<(), AdminError> {
        let mut paths = vec![("node.state_dir", &args.state_dir)];
        if self.role == NodeRole::Full {
            paths.extend([("mail.root", &args.mail_root), ("node.admin_socket", &args.admin_socket)]);
        }
        for (key, path) in paths {
            if let Some(path) = path {
                self.set(key, text_of(path)?);
            }
        }
        if let Some(user) = &args.run_as {
            self.set("node.run_as", user.as_str());
        }
        if let Some(users) = args.users.as_ref().filter(|_| self.role == NodeRole::Full) {
            self.set_passwd_file(text_of(users)?);
        }

        let mut listeners = Table::new();
        for listener in &args.listen {
            let (name, address) =
                listener.split_once('=').filter(|(name, _)| *name != "peer").ok_or_else(|| {
                    AdminError::usage(format!(
                        "--listen {listener}: write NAME=ADDRESS; --address sets listen.peer"
                    ))
                })?;
            if let Value::Array(addresses) = listeners.entry(name).or_insert(Value::Array(Vec::new())) {
                addresses.push(address.into());
            }
        }
        if !listeners.is_empty() {
            self.set("listen", listeners);
        }
        Ok(())
    }

    /// Changes the path of the first passwd-file, or adds one.
    pub(super) fn set_passwd_file(&mut self, path: String) {
        let mut databases = self.get("auth.passdb").and_then(Value::as_array).cloned().unwrap_or_default();
        let is_file = |entry: &Value| {
            entry
                .get("driver")
                .and_then(Value::as_str)
                .is_some_and(|driver| driver.eq_ignore_ascii_case("passwd-file"))
        };
        if !databases.iter().any(is_file) {
            databases.push(Table::from_iter([("driver".to_owned(), "passwd-file".into())]).into());
        }

        if let Some(Value::Table(entry)) = databases.iter_mut().find(|entry| is_file(entry)) {
            entry.insert("path".to_owned(), path.into());
        }
        self.set("auth.passdb", databases);
    }

    /// Makes the listeners that are bound to the inviting node's address listen on this machine's.
    pub(super) fn move_listeners(&mut self, from: IpAddr, to: IpAddr) {
        fn visit(value: &mut Value, from: IpAddr, to: IpAddr) {
            if let Some(address) = value.as_str().and_then(|text| text.parse::<SocketAddr>().ok()) {
                if address.ip() == from && !from.is_loopback() {
                    *value = SocketAddr::new(to, address.port()).to_string().into();
                }
            } else if let Value::Array(items) = value {
                items.iter_mut().for_each(|item| visit(item, from, to));
            } else if let Value::Table(table) = value {
                table.iter_mut().for_each(|(_, item)| visit(item, from, to));
            }
        }
        self.table.get_mut("listen").into_iter().for_each(|listen| visit(listen, from, to));
    }

    pub(super) fn get(&self, key: &str) -> Option<&Value> {
        let (section, key) = key.split_once('.')?;
        self.table.get(section)?.get(key)
    }

    pub(super) fn set(&mut self, key: &str, value: impl Into<Value>) {
        set(&mut self.table, key, value);
    }

    pub(super) fn set_members(&mut self, members: &[crate::roster::Member]) {
        let entry = |member: &crate::roster::Member| {
            let mut entry = Table::new();
            set(&mut entry, "id", i64::from(member.id));
            set(&mut entry, "peer", member.address.as_str());
            if member.is_arbiter {
                set(&mut entry, "arbiter", true);
            }
            Value::Table(entry)
        };
        self.set("cluster.member", members.iter().map(entry).collect::<Vec<_>>());
    }

    pub(super) fn text(&self) -> String {
        if let Some(imported) = &self.imported {
            return imported.text_with(&self.table);
        }

        let body = format!("\n{}", self.table);
        format!("{HEADER}{}\n{body}", checksum(&body))
    }

    pub(super) fn load(&self) -> Result<Config, AdminError> {
        config::load(&self.text(), &self.file).map_err(|errors| {
            misconfigured(errors.iter().map(|error| error.message.as_str()).collect::<Vec<_>>().join("\n"))
        })
    }
}

/// The environment variables that the settings name.
pub(super) fn variables(config: &Config) -> Vec<&String> {
    let secrets = config.secrets().into_iter();
    secrets
        .filter_map(|(_, secret)| if let SecretText::Environment(name) = secret { Some(name) } else { None })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_name_that_says_so_may_mean_loopback() {
        assert!(resolve("127.0.0.1:7001").is_ok() && resolve("localhost:7001").is_ok());
        // The resolver takes this short form for a name.
        assert!(resolve("127.1:7001").is_err_and(|error| error.message.contains("/etc/hosts")));
    }
}

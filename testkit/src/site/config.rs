//! Writes and edits a node's configuration file.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Result, ensure};

use super::overlay::overlay;
use super::{Listener, Machine, Paths, site_name};
use crate::{reserve_port, roost};

/// Of every user in a [`passwd_file`].
pub const PASSWORD: &str = "secret";

pub fn passwd_file(users: &[&str]) -> String {
    users.iter().flat_map(|user| [user, ":{PLAIN}", PASSWORD, "\n"]).collect()
}

/// `[cluster]` and `[cluster.tls]`, for the certificate that [`roost::issue_certificate`] has put into `pki`.
pub fn cluster_keys(site: char, id: usize, pki: &Path) -> String {
    let pki = pki.display();
    format!(
        "[cluster]\nsite = \"{site}\"\n[cluster.tls]\nca = \"{pki}/ca.pem\"\n\
         certificate = \"{pki}/{site}-{id}.pem\"\nkey = \"{pki}/{site}-{id}.key\"\n"
    )
}

/// An entry of `[[cluster.member]]` for each node.
pub fn member_keys(nodes: &[Machine]) -> String {
    let entry = |node: &Machine| format!("[[cluster.member]]\nid = {}\npeer = \"{}\"\n", node.id, node.peer);
    nodes.iter().map(entry).collect()
}

/// The entry of `[[replication.site]]` for the site in `slot`. More of its keys may follow.
pub fn peer_keys(slot: usize, addresses: &[SocketAddr]) -> String {
    let peers: Vec<String> = addresses.iter().map(SocketAddr::to_string).collect();
    format!("[[replication.site]]\nname = \"{}\"\nslot = {slot}\npeers = {peers:?}\n", site_name(slot))
}

impl Machine {
    /// Writes a configuration with the machine's name, paths and listeners, and with `keys` as by [`Self::set_keys`].
    pub fn write_config(&self, keys: &str) -> Result<()> {
        let mut listen = String::new();
        for listener in self.listeners {
            let (key, address) = self.listener(*listener);
            listen += &if *listener == Listener::Peer {
                format!("{key} = \"{address}\"\n")
            } else {
                format!("{key} = [\"{address}\"]\n")
            };
        }

        let confine = |paths| format!("sandbox = true\nsandbox_paths = {paths:?}\n");
        let sandbox = self.sandbox_paths.as_ref().map(confine).unwrap_or_default();

        let Paths { state, admin_socket, mail, users, .. } = &self.paths;
        let own = format!(
            "[node]\nid = {id}\nname = \"{name}\"\nstate_dir = {state:?}\nadmin_socket = {admin_socket:?}\n{run_as}{sandbox}\
             [mail]\nroot = {mail:?}\n[listen]\n{listen}\
             [auth]\n[[auth.passdb]]\ndriver = \"passwd-file\"\npath = {users:?}\n",
            id = self.id,
            name = self.name(),
            run_as = roost::run_as(),
        );
        Ok(fs::write(self.config_file(), overlay(&own, keys))?)
    }

    /// Adds TOML text to the configuration file, and may name a table more than once. A key replaces the same key in
    /// the file, and the entries of a list such as `[[auth.passdb]]` replace all entries of that list.
    pub fn set_keys(&self, keys: &str) -> Result<()> {
        let text = fs::read_to_string(self.config_file())?;
        Ok(fs::write(self.config_file(), overlay(&text, keys))?)
    }

    /// Replaces each `old` in the configuration file. Fails if there is none.
    pub fn edit_config(&self, old: &str, new: &str) -> Result<()> {
        let text = fs::read_to_string(self.config_file())?;
        ensure!(text.contains(old), "the configuration lacks {old:?}:\n{text}");
        Ok(fs::write(self.config_file(), text.replace(old, new))?)
    }

    /// Gives the machine another `listen.peer`, from its next start on.
    pub fn renumber(&mut self) -> Result<()> {
        let old = std::mem::replace(&mut self.peer, reserve_port());
        self.edit_config(&old.to_string(), &self.peer.to_string())
    }
}

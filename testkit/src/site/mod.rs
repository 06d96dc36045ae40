//! Sites of real `roost` processes, for any build or release of the binary.
//!
//! ```text
//! let builder = Site::builder("target/debug/roost").users(&["ada@example.org"]);
//! let [a, mut b] = builder.keys(|_| "[mail]\nformat = 'mdbox'".to_owned()).start([3, 1])?;
//! b.nodes[0].kill();
//! a.nodes[2].deliver("ada@example.org", b"Subject: one\r\n\r\n")?;
//! ```
//!
//! A site is made by files, which this module writes, or by tokens, with `roost init`, `invite` and `join`. Either way a
//! test adds its own keys as text. A test of a single node needs only a [`Machine`].
//!
//! Invariants:
//! - The generated configuration has only keys and flags that every release with the feature knows.
//! - A machine keeps its addresses across restarts.

mod builder;
mod commands;
mod config;
mod machine;
mod overlay;
mod tokens;

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};

pub use self::builder::SiteBuilder;
pub use self::commands::{EXIT_TRY_AGAIN, PATIENCE, json_reply};
pub use self::config::{PASSWORD, cluster_keys, member_keys, passwd_file, peer_keys};
pub use self::machine::{Listener, LogSpan, Machine, Paths, attach_volumes};
pub use self::tokens::Role;
use crate::process::tail_of;
use crate::roost;
use crate::settle::{self, SiteProbe};

/// The name of the site with this `replication.slot`: `a`, `b` and so on.
///
/// # Panics
/// If the alphabet is too short.
pub fn site_name(slot: usize) -> char {
    ('a'..='z').nth(slot).expect("no site has this slot")
}

/// Nodes that share a mail tree. Dropping it kills them.
#[derive(Debug)]
pub struct Site {
    /// In the order of their IDs, which begin at 1.
    pub nodes: Vec<Machine>,
    /// It has the users and the CA, and all sites of one builder share it.
    directory: PathBuf,
    /// The keys that name the other sites.
    replication: String,
}

impl Site {
    pub fn builder<'a>(binary: impl AsRef<Path>) -> SiteBuilder<'a> {
        SiteBuilder::new(binary.as_ref())
    }

    /// A path in the directory that has the users and the CA.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// Each node's `listen.peer`.
    pub fn peer_addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.peer).collect()
    }

    /// Writes the configuration of `nodes[index]` anew. `keys` are added as by [`Machine::set_keys`].
    pub fn write_config(&self, index: usize, keys: &str) -> Result<()> {
        let node = &self.nodes[index];
        let cluster = cluster_keys(node.site, node.id, &node.paths.pki);
        node.write_config(&(cluster + &member_keys(&self.nodes) + &self.replication))?;
        node.set_keys(keys)
    }

    /// Issues the certificate of `nodes[index]`, which must not exist.
    pub fn issue_certificate(&self, index: usize) -> Result<()> {
        let node = &self.nodes[index];
        let IpAddr::V4(address) = node.peer.ip() else { bail!("{} is no IPv4 address", node.peer) };
        roost::issue_certificate(&node.binary, &self.path("pki"), &node.site.to_string(), node.id, address)
    }

    /// Starts all nodes without waiting for them.
    pub fn launch(&mut self) -> Result<()> {
        self.nodes.iter_mut().try_for_each(Machine::launch)
    }

    pub fn wait_until_ready(&mut self) -> Result<()> {
        self.nodes.iter_mut().try_for_each(Machine::wait_until_ready)
    }

    /// See [`settle`]. The site must have begun without mail. If it has several nodes, each needs `listen.admin_http`.
    pub fn wait_until_settled(&self) -> Result<()> {
        let settled = match self.nodes.as_slice() {
            // A single node has no buckets to balance.
            [_] if self.replication.is_empty() => Ok(()),
            [node] => settle::wait_until_settled(SiteProbe::Log(&node.path(&node.paths.log))),
            nodes => {
                let addresses = nodes.iter().map(|node| roost::admin_http(&node.log()));
                settle::wait_until_settled(SiteProbe::Http(&addresses.collect::<Result<Vec<_>>>()?))
            }
        };

        let log_end =
            |node: &Machine| format!("the log of {} ends:\n{}\n", node.name(), tail_of(&node.log()));
        settled.with_context(|| self.nodes.iter().map(log_end).collect::<String>())
    }
}

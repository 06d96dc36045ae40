//! `[node]`: a node's identity, role and confinement, and what each role needs.

use std::path::PathBuf;

use super::Config;
use crate::check::{are_nested, is_label};
use crate::file::Reader;
use crate::key::OnRole::Used;
use crate::key::{Copied, Key, OnRole, Scope};
use crate::section::section;
use crate::value::NodeRole;

/// Upper limit of `node.weight`. Finer steps would make no noticeable difference to a node's share of
/// accounts.
const WEIGHT_MAX: u16 = 1000;

section! {
    /// `[node]`
    #[key(scope = Scope::Node)]
    Node requires [] {
        /// ID of this node, 1 to 255, unique within the site. With "hostname", it is the id of the cluster.member whose
        /// peer has this host's name as its first label.
        #[key(copied = Copied::Never, edge = Used, arbiter = Used)]
        id: u8 = 1,
        /// "full"; "edge" for a node that only terminates TLS, runs logins and proxies sessions to the nodes in
        /// cluster.member; or "arbiter" for a node that only votes.
        #[key(edge = Used, arbiter = Used)]
        role: NodeRole = NodeRole::Full,
        /// Name shown in logs and to other nodes. Defaults to the site name followed by the node ID.
        #[key(copied = Copied::Never, edge = Used, arbiter = Used)]
        name: Option<String> = None,
        /// This node's relative weight in the distribution of the site's accounts, 1 to 1000. A node with weight 200 owns twice as
        /// many as a node with weight 100.
        #[key(copied = Copied::Never)]
        weight: u16 = 100,
        /// LOCAL disk directory for the Raft log, Raft state and caches. Never put it on the shared
        /// filesystem.
        #[key(edge = Used, arbiter = Used)]
        state_dir: PathBuf = "/var/lib/roost".into(),
        /// UNIX socket on which this node accepts `roost` commands.
        admin_socket: PathBuf = "/run/roost/admin.sock".into(),
        /// With mail.owner = "userdb": a socket on which every local user can run `roost deliver` for their own account,
        /// as under Postfix's mailbox_command. Its directory must be its own, such as "/run/roost.deliver/socket".
        deliver_socket: Option<PathBuf> = None,
        /// The "user" or "user:group" to switch to after binding the listeners, by name or number. Required
        /// when started as root.
        #[key(edge = Used, arbiter = Used)]
        run_as: Option<String> = None,
        /// The "user" or "user:group" as whom a helper reads the passwd-files that run_as may not read, such as
        /// "dovecot". It needs a start as root.
        passwd_user: Option<String> = None,
        /// With `true`, the node can use only the paths in this file and the system's files. If unset, a full
        /// node may use any path. In both cases it cannot gain privileges or execute files. `false` turns
        /// the sandbox off.
        #[key(edge = Used, arbiter = Used)]
        sandbox: Option<bool> = None,
        /// Further directories that a sandboxed node may read and write, such as homes outside mail.root.
        #[key(edge = Used, arbiter = Used)]
        sandbox_paths: Vec<PathBuf> = Vec::new(),
    }
}

impl Config {
    pub fn is_edge(&self) -> bool {
        self.node.role == NodeRole::Edge
    }

    /// Whether the node has the mail volume and the users.
    pub fn is_full_node(&self) -> bool {
        self.node.role == NodeRole::Full
    }
}

pub(super) fn check(config: &Config, reader: &mut Reader<'_>) {
    let node = &config.node;
    if node.id == 0 {
        reader.complain_at("node.id", "write a number from 1 to 255");
    }
    if !(1..=WEIGHT_MAX).contains(&node.weight) {
        let advice = format!("write a number from 1 to {WEIGHT_MAX}; `roost cluster drain` empties a node");
        reader.complain_at("node.weight", advice);
    }

    if node.name.as_ref().is_some_and(|name| !is_label(name)) {
        reader.complain_at("node.name", "a name must consist of 1 to 63 letters, digits, - and _");
    }
    if node
        .run_as
        .as_ref()
        .is_some_and(|user| user.split(':').count() > 2 || user.split(':').any(str::is_empty))
    {
        reader.complain_at("node.run_as", "write \"user\" or \"user:group\"");
    }

    if are_nested(&node.state_dir, &config.mail.root) {
        let advice = "state_dir and mail.root must not contain each other: state is private to this node and \
         belongs on a local disk; choose a separate directory, such as \"/var/lib/roost\"";
        reader.complain_at("node.state_dir", advice);
    }

    if node.deliver_socket.is_some() && config.mail.owner != crate::FileOwner::Userdb {
        reader.complain_at("node.deliver_socket", "this key needs mail.owner = \"userdb\"");
    }

    for key in Key::outermost(|key| key.on_role(node.role) == OnRole::Refused) {
        if reader.has(key) {
            let role = node.role.name();
            reader.complain_at(key, format!("an {role} does not use {key}; set it on the full nodes"));
        }
    }

    match node.role {
        NodeRole::Full => {}
        NodeRole::Edge => edge(config, reader),
        NodeRole::Arbiter => arbiter(config, reader),
    }
}

fn arbiter(config: &Config, reader: &mut Reader<'_>) {
    if config.cluster.member.iter().all(|member| member.arbiter) {
        reader.complain_at(
            "node.role",
            "an arbiter needs the site's full nodes and itself in [[cluster.member]]",
        );
    }
}

fn edge(config: &Config, reader: &mut Reader<'_>) {
    if config.cluster.member.is_empty() {
        reader.complain_at("node.role", "an edge needs the site's full nodes in [[cluster.member]]");
    }
    if config.cluster.tls.ca.is_none() {
        reader.complain_at(
            "node.role",
            "an edge needs a certificate from `roost cluster pki issue --edge` in [cluster.tls]",
        );
    }
}

//! `[cluster]`: the site's members, their lease and their certificates.

use std::collections::HashSet;
use std::time::Duration;

use super::Config;
use crate::check::{check_duration, check_key_pair, is_host_and_port, is_label};
use crate::file::Reader;
use crate::key::OnRole::Used;
use crate::key::{Copied, Reload, Scope};
use crate::named::{IdentityFile, RevocationFile};
use crate::section::{Tables, section};

/// Upper limit of `cluster.groups`. More Raft groups do not improve throughput.
const GROUPS_MAX: u16 = 64;
const VOTERS_MIN: u8 = 3;

/// Upper limit of `cluster.frozen_read_max`, which bounds how stale a read-only session can become.
const FROZEN_READ_MAX: Duration = Duration::from_secs(600);

section! {
    /// `[cluster]`
    Cluster requires [] {
        /// Name of the site that this node belongs to.
        #[key(scope = Scope::Node, edge = Used, arbiter = Used)]
        site: String = "a".to_owned(),
        /// Duration of a node's lease. Other nodes take over a silent node's accounts after it expires.
        #[key(arbiter = Used)]
        lease: Duration = Duration::from_secs(5),
        /// How long sessions continue read-only after the lease expires because the site has no quorum.
        /// Clients are notified, and are disconnected after this time. "0s" disconnects them at once.
        frozen_read_max: Duration = Duration::from_mins(1),
        /// Number of Raft groups across which accounts are sharded. It is fixed when the site is created.
        #[key(scope = Scope::Node, arbiter = Used)]
        groups: u16 = 1,
        /// The most members that vote, from 3. Without it, all do. The others serve accounts too, but no commit waits
        /// for them. The leader gives the vote of a member that has been silent for three leases to one that is up.
        #[key(arbiter = Used, reload = Reload::Live)]
        voters: Option<u8> = None,
        /// The Raft members of this site. With at most one entry, the node runs an embedded single-node Raft.
        /// A new site forms automatically once a majority of its members is up. A running site admits a new node that
        /// lists itself here, if it has a certificate of the site and the same mail tree.
        #[key(scope = Scope::Node, copied = Copied::Never, edge = Used, arbiter = Used)]
        member: Tables<Member> = Tables::default(),
        /// Set by `roost init` and `roost join`. A full node then takes its members and peer sites from the site's
        /// roster, and does not start without it. An edge or an arbiter asks the full nodes for the members and for
        /// new certificates, and keeps both in node.state_dir.
        #[key(scope = Scope::Node, edge = Used, arbiter = Used)]
        joined: bool = false,
        /// Certificates for connections between nodes, required with more than one member. If they are unset,
        /// a single node generates its own once, under node.state_dir.
        tls: ClusterTls = ClusterTls::default(),
    }
}

section! {
    /// `[[cluster.member]]`
    Member requires ["id", "peer"] {
        /// The member's `node.id`.
        id: u8 = 0,
        /// The address at which this node reaches the member's `listen.peer`.
        #[key(reload = Reload::Live)]
        peer: String = String::new(),
        /// Whether the member's `node.role` is "arbiter".
        arbiter: bool = false,
    }
}

section! {
    /// `[cluster.tls]`
    #[key(scope = Scope::Node, copied = Copied::Never)]
    ClusterTls requires [] {
        /// The CA that signs node certificates.
        #[key(edge = Used, arbiter = Used, reload = Reload::WithCertificates)]
        ca: Option<IdentityFile> = None,
        /// The CA's private key: RSA, ECDSA or Ed25519, in PEM without a passphrase. A full node needs it for
        /// `roost invite`, and issues its own certificate with it if none is set.
        ca_key: Option<IdentityFile> = None,
        /// This node's certificate.
        #[key(edge = Used, arbiter = Used, reload = Reload::WithCertificates)]
        certificate: Option<IdentityFile> = None,
        /// This node's private key.
        #[key(edge = Used, arbiter = Used, reload = Reload::WithCertificates)]
        key: Option<IdentityFile> = None,
        /// PEM file with revoked node certificates of any site. To lock out a node with a stolen key at once,
        /// run `cat a-2.pem >> revoked.pem` and send SIGHUP on every other node.
        #[key(copied = Copied::ToJoiningNode, edge = Used, arbiter = Used, reload = Reload::WithCertificates)]
        revoked: Option<RevocationFile> = None,
    }
}

impl Config {
    /// Whether other machines can reach this node, and it has the key of a CA to admit them with.
    pub fn can_invite(&self) -> bool {
        self.is_full_node() && self.listen.peer.is_some() && self.cluster.tls.ca_key.is_some()
    }

    /// Whether the site has several members, or can get them while this node runs.
    pub fn is_cluster(&self) -> bool {
        self.cluster.member.len() > 1 || self.can_invite()
    }
}

pub(super) fn check(config: &Config, reader: &mut Reader<'_>) {
    let Cluster { site, lease, frozen_read_max, groups, voters, member, joined, tls } = &config.cluster;
    if !is_label(site) {
        reader.complain_at("cluster.site", "a name must consist of 1 to 63 letters, digits, - and _");
    }
    check_duration(reader, "cluster.lease", *lease, Duration::from_secs(1), Duration::from_secs(60));
    if *frozen_read_max > FROZEN_READ_MAX {
        reader.complain_at("cluster.frozen_read_max", "write a duration of at most 10m");
    }
    if !(1..=GROUPS_MAX).contains(groups) {
        reader.complain_at("cluster.groups", format!("write a number from 1 to {GROUPS_MAX}"));
    }
    if voters.is_some_and(|voters| voters < VOTERS_MIN) {
        reader.complain_at(
            "cluster.voters",
            format!("write at least {VOTERS_MIN}: fewer voters survive no failure"),
        );
    }

    let mut ids = HashSet::new();
    for (index, entry) in member.iter().enumerate() {
        let path = format!("cluster.member[{index}]");
        if entry.id == 0 || !ids.insert(entry.id) {
            reader
                .complain_at(&format!("{path}.id"), "write a number from 1 to 255 that no other member has");
        }
        if !is_host_and_port(&entry.peer) {
            reader.complain_at(&format!("{path}.peer"), "write a host and port such as \"10.0.0.1:7001\"");
        }

        let is_own = entry.id == config.node.id && !config.is_edge();
        if is_own && entry.arbiter == config.is_full_node() {
            let advice =
                "this is the node's own entry; write arbiter = true if and only if node.role is \"arbiter\"";
            reader.complain_at(&format!("{path}.arbiter"), advice);
        }
    }

    if !member.is_empty() && !config.is_edge() && !ids.contains(&config.node.id) {
        reader.complain_at(
            "cluster.member",
            format!("this node, id {}, is not among the members; add it", config.node.id),
        );
    }

    if member.iter().filter(|entry| entry.arbiter).count() > 1 {
        reader.complain_at("cluster.member", "a site has at most one arbiter");
    }
    if *joined && config.is_full_node() && !config.can_invite() {
        reader
            .complain_at("cluster.joined", "a node that has joined needs listen.peer and cluster.tls.ca_key");
    }

    check_certificates(tls, reader);

    if member.len() > 1 && !config.is_edge() {
        if tls.ca.is_none() {
            let advice = "cluster members check each other's certificates; create them with `roost cluster \
             pki` and set ca, certificate and key in [cluster.tls]";
            reader.complain_at("cluster.member[1]", advice);
        }
        if config.listen.peer.is_none() {
            reader.complain_at(
                "listen.peer",
                "the other members need to connect to this node; set its address and port",
            );
        }
    }
}

fn check_certificates(tls: &ClusterTls, reader: &mut Reader<'_>) {
    check_key_pair(tls.certificate.as_deref(), tls.key.as_deref(), "cluster.tls", reader);
    if tls.certificate.is_some() && tls.ca.is_none() {
        reader.complain_at("cluster.tls.certificate", "write the ca = \"...\" that signed it too");
    }
    if tls.ca.is_some() && tls.certificate.is_none() && tls.key.is_none() && tls.ca_key.is_none() {
        reader.complain_at("cluster.tls.ca", "write this node's certificate = \"...\" and key = \"...\" too");
    }
    if tls.revoked.is_some() && tls.ca.is_none() {
        reader.complain_at("cluster.tls.revoked", "write the ca = \"...\" that signed them too");
    }
    if tls.ca_key.is_some() && tls.ca.is_none() {
        reader.complain_at("cluster.tls.ca_key", "write the ca = \"...\" that it belongs to too");
    }
}

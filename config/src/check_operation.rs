//! Validates an edge's configuration, the budgets of users, and the limits of Lua.

use std::time::Duration;

use crate::check::check_duration;
use crate::file::Reader;
use crate::keys::Config;
use crate::value::{NodeRole, Size};

/// An edge would ignore these keys, and many of them restrict access.
const NOT_ON_EDGES: &str = "mail dict replication quota lmtp sieve search events retention acl lua api.tokens \
    log.audit listen.lmtp listen.sasl listen.quota_policy listen.peer auth.passdb auth.userdb auth.master_separator \
    auth.failure_delay auth.failure_delay_max auth.failure_forgive limits.connections_per_user limits.message_size \
    limits.user_searches limits.user_memory limits.user_read_rate limits.mailboxes limits.imap_idle_timeout \
    limits.pop3_idle_timeout limits.managesieve_idle_timeout quirks.pop3_uidl_format quirks.imap_separator \
    quirks.imap_below_inbox quirks.pop3_lock quirks.imap_workarounds quirks.pop3_workarounds";

impl Config {
    pub fn is_edge(&self) -> bool {
        self.node.role == NodeRole::Edge
    }
}

pub(crate) fn check(config: &Config, reader: &mut Reader<'_>) {
    if config.is_edge() {
        edge(config, reader);
    }
    if config.limits.user_searches == 0 {
        reader.complain_at("limits.user_searches", "write 1 or more");
    }
    for (key, size) in [("limits.user_memory", config.limits.user_memory), ("lua.memory", config.lua.memory)]
    {
        if size < Size::mebibytes(1) || size > Size::mebibytes(1 << 16) {
            reader.complain_at(key, "write a size from 1M to 64G");
        }
    }
    check_duration(
        reader,
        "lua.timeout",
        config.lua.timeout,
        Duration::from_millis(10),
        Duration::from_secs(60),
    );
}

fn edge(config: &Config, reader: &mut Reader<'_>) {
    for key in NOT_ON_EDGES.split(' ') {
        if reader.has(key) {
            reader.complain_at(key, format!("an edge does not use {key}; set it on the full nodes"));
        }
    }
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

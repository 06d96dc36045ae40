//! One module for each TOML section, with its keys, their defaults and their checks.
//!
//! The doc comments on the keys are written for operators: `roost config show --defaults` and the manual print them.
//! [`crate::key`] explains `#[key(..)]`, and [`crate::named`] has the types for keys that name files.

mod acl;
mod api;
mod auth;
mod backup;
mod cluster;
mod dict;
mod events;
mod jmap;
mod limits;
mod listen;
mod lmtp;
mod log;
mod lua;
mod mail;
mod metrics;
mod node;
mod quirks;
mod quota;
mod relay;
mod replication;
mod retention;
mod search;
mod sieve;
mod tls;

use crate::file::Reader;
use crate::key::Copied;
use crate::section::{Tables, section};

pub use acl::{Acl, PublicNamespace};
pub use api::{Api, ApiToken};
pub use auth::{Auth, Gssapi, PassdbEntry, PostLogin};
pub use backup::{Backup, BackupDestination, BackupKeep};
pub use cluster::{Cluster, ClusterTls, Member};
pub use dict::{Dict, DictMap};
pub use events::{Events, Webhook};
pub use jmap::{Jmap, Push};
pub use limits::Limits;
pub use listen::Listen;
pub use lmtp::Lmtp;
pub use log::Log;
pub use lua::Lua;
pub use mail::{Alternative, Encryption, Mail, Mailbox, Objects, VirtualMailbox};
pub use metrics::Metrics;
pub use node::Node;
pub use quirks::{Quirks, is_greeting};
pub use quota::{Quota, QuotaWarning};
pub use relay::Relay;
pub use replication::{Replication, ReplicationSite, ReplicationUsers};
pub use retention::Retention;
pub use search::{Extractor, Search};
pub use sieve::{ImapSieve, ScoreHeader, Sieve, SieveProgram};
pub use tls::{Sni, Tls};

section! {
    /// A whole configuration file.
    Config requires [] {
        /// Settings specific to this node.
        node: Node = Node::default(),
        /// Location and format of mail storage.
        mail: Mail = Mail::default(),
        /// Listening addresses, as lists of "addr:port" or "unix:/path". A service without an address is
        /// disabled. Use a table to set the permissions of a UNIX socket:
        /// { address = "unix:/path", user = "postfix", group = "postfix", mode = "0660" }.
        listen: Listen = Listen::default(),
        /// Certificates for client connections, reloaded when the files change. If none is set, the node uses
        /// a self-signed certificate and logs a warning.
        tls: Tls = Tls::default(),
        /// Authentication and user databases.
        auth: Auth = Auth::default(),
        /// Key-value tables shared with other programs, for quota usage, last logins and Sieve scripts.
        #[key(copied = Copied::AtFirst)]
        dict: Tables<Dict> = Tables::default(),
        /// The nodes of this site.
        #[key(copied = Copied::AtFirst)]
        cluster: Cluster = Cluster::default(),
        /// Replication with other sites.
        replication: Replication = Replication::default(),
        /// Default quota of each account.
        quota: Quota = Quota::default(),
        /// Delivery by LMTP.
        lmtp: Lmtp = Lmtp::default(),
        /// Sieve filtering: outgoing mail, global scripts and header editing.
        sieve: Sieve = Sieve::default(),
        /// The MTAs that take the mail of listen.submission, JMAP and Sieve.
        #[key(copied = Copied::AtFirst)]
        relay: Relay = Relay::default(),
        /// JMAP, which listen.jmap and listen.jmaps turn on.
        jmap: Jmap = Jmap::default(),
        /// The full-text index. It makes searches faster and never changes their results.
        search: Search = Search::default(),
        /// Notifications to other systems.
        #[key(copied = Copied::AtFirst)]
        events: Events = Events::default(),
        /// Periods for which removed mail is kept.
        retention: Tables<Retention> = Tables::default(),
        /// Backups of the running site. Must be the same on all nodes of a site.
        backup: Backup = Backup::default(),
        /// Mailboxes that users share with each other.
        acl: Acl = Acl::default(),
        /// Resource limits and timeouts.
        limits: Limits = Limits::default(),
        /// Logging to standard error.
        log: Log = Log::default(),
        /// Access to /metrics and the dashboard.
        metrics: Metrics = Metrics::default(),
        /// The management API on listen.admin_http.
        api: Api = Api::default(),
        /// Hooks in Lua, and the limits of all Lua scripts.
        #[key(copied = Copied::AtFirst)]
        lua: Lua = Lua::default(),
        /// Compatibility with behaviour of other servers that existing clients rely on.
        quirks: Quirks = Quirks::default(),
    }
}

/// Validates a parsed file: value ranges, constraints between keys, and unsupported settings.
pub(crate) fn check(config: &Config, reader: &mut Reader<'_>) {
    node::check(config, reader);
    mail::check(&config.mail, reader);
    listen::check(config, reader);
    tls::check(&config.tls, reader);
    auth::check(config, reader);
    dict::check(config, reader);
    cluster::check(config, reader);
    replication::check(config, reader);
    quota::check(&config.quota, reader);
    sieve::check(&config.sieve, reader);
    relay::check(config, reader);
    jmap::check(config, reader);
    search::check(&config.search, reader);
    events::check(&config.events, reader);
    retention::check(&config.retention, reader);
    backup::check(config, reader);
    acl::check(&config.acl, reader);
    api::check(&config.api, reader);
    limits::check(&config.limits, reader);
    metrics::check(&config.metrics, reader);
    lua::check(&config.lua, reader);
    quirks::check(&config.quirks, reader);
}

//! Typed configuration. Each key is declared once, with its type, default and documentation.
//!
//! Invariants:
//! - A loaded [`Config`] has passed every check. An error gives the file, the line and advice on how to fix
//!   it.
//! - Unknown keys and unsupported settings are errors. Nothing is silently ignored.
//! - Relative paths are resolved against the directory of the configuration file.
//!
//! Lower crates do not read configuration; each declares its own `Options`. [`Auth::options`] builds the
//! options of `auth`, and `node` builds the others.

mod check;
mod check_hooks;
mod check_operation;
mod file;
mod keys;
mod keys_operation;
mod keys_search;
mod keys_storage;
mod listener;
mod location;
mod nearest;
mod options;
mod reference;
mod scripts;
mod section;
mod user_path;
mod value;

pub use file::{ConfigError, load};
pub use keys::{
    Acl, Auth, Cluster, ClusterTls, Config, Dict, DictMap, ImapSieve, Listen, Lmtp, Mail, Mailbox, Member,
    PassdbEntry, Quirks, Quota, QuotaWarning, Replication, ReplicationSite, ReplicationUsers, ScoreHeader,
    Sieve, Sni, Tls,
};
pub use keys_operation::{Api, ApiToken, Limits, Log, Lua, Metrics, Node};
pub use keys_search::{Events, Search, VirtualMailbox, Webhook};
pub use keys_storage::{Alternative, Encryption, Objects, Retention, RetentionPeriod};
pub use listener::Listener;
pub use location::{MailLayout, MailLocation};
pub use options::PAM_SERVICE;
pub use reference::show;
pub use scripts::{PersonalScripts, ScriptSource};
pub use section::Tables;
pub use user_path::UserPath;
pub use value::{
    ApiScope, Compression, DatabaseUrl, DeliveryHeader, DictDriver, Direction, Driver, Durability, Endpoint,
    EventKind, ImapCause, ImapWorkaround, LogFormat, LogLevel, MailFormat, Mechanism, NodeRole, Plaintext,
    Pop3Workaround, Purpose, QuotaResource, ReplicationMode, ScoreType, SearchEngine, Separator, Service,
    SiteRole, Size, TlsVersion, VirtualPurpose,
};

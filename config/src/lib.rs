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
mod file;
mod keys;
mod listener;
mod location;
mod nearest;
mod options;
mod reference;
mod section;
mod value;

pub use file::{ConfigError, load};
pub use keys::{
    Acl, Auth, Cluster, ClusterTls, Config, Limits, Listen, Lmtp, Log, Mail, Mailbox, Member, Metrics, Node,
    PassdbEntry, Quirks, Quota, Replication, ReplicationSite, ReplicationUsers, Search, Sieve, Sni, Tls,
};
pub use listener::Listener;
pub use location::{MailLayout, MailLocation, UserPath};
pub use reference::show;
pub use section::Tables;
pub use value::{
    DatabaseUrl, DeliveryHeader, Direction, Driver, Durability, Endpoint, LogFormat, LogLevel, MailFormat,
    Mechanism, Plaintext, Purpose, ReplicationMode, Separator, SiteRole, Size, TlsVersion,
};

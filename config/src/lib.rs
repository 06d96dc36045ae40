//! Typed configuration. Each key is declared once, with its type, default, documentation and [`Properties`].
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
mod day;
mod duration;
mod file;
mod key;
mod listener;
mod location;
mod manual;
mod named;
mod nearest;
mod new_defaults;
mod options;
mod reference;
mod scripts;
mod section;
mod sections;
mod user_path;
mod value;
mod warnings;

pub use check::{is_host_and_port, is_label};
pub use day::Day;
pub use duration::MailPeriod;
pub use file::{ConfigError, load, parse};
pub use key::{Copied, Key, OnRole, Properties, Reload, Scope, key_names};
pub use listener::Listener;
pub use location::{MailLayout, MailLocation};
pub use manual::manual_page;
pub use named::{
    CaFile, FileKind, IdentityFile, LuaFile, NamedFile, ReadBy, RevocationFile, SecretFile, SieveDirectory,
    UsersFile,
};
pub use new_defaults::has_new_default;
pub use options::OWN_UIDS_SETTING;
pub use options::PAM_SERVICE;
pub use reference::show;
pub use scripts::{PersonalScripts, ScriptSource};
pub use section::Tables;
pub use sections::{
    Acl, Alternative, Api, ApiToken, Auth, Backup, BackupDestination, BackupKeep, Cluster, ClusterTls,
    Config, Dict, DictMap, Encryption, Events, Extractor, Gssapi, ImapSieve, Jmap, Limits, Listen, Lmtp, Log,
    Lua, Mail, Mailbox, Member, Metrics, Node, Objects, PassdbEntry, PostLogin, PublicNamespace, Push,
    Quirks, Quota, QuotaWarning, Relay, Replication, ReplicationSite, ReplicationUsers, Retention,
    ScoreHeader, Search, Sieve, SieveProgram, Sni, Tls, VirtualMailbox, Webhook, is_greeting,
};
pub use user_path::UserPath;
pub use value::{
    AccessKeyId, Adoption, ApiScope, Compression, DatabaseUrl, DeliveryHeader, DictDriver, Direction, Driver,
    Durability, Endpoint, EventKind, FileOwner, ImapCause, ImapWorkaround, LogFormat, LogLevel, LoginService,
    MailFormat, Mechanism, MissingHome, NodeRole, Plaintext, Pop3Workaround, Purpose, QuotaResource,
    RelayTls, ReplicationMode, ScoreType, SearchEngine, Senders, Separator, Service, ShownSecret, SiteRole,
    Size, TlsVersion, ValueKind, VirtualPurpose,
};

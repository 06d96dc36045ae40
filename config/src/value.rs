//! Types of configuration values: parsing, printing and error messages.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use auth::passdb::SecretText;
use toml::de::DeValue;

use crate::named::Reference;
use crate::nearest::nearest;

/// A type that a configuration key can hold.
pub(crate) trait Value: Sized {
    const KIND: ValueKind = ValueKind::Plain;

    /// Parses the value, resolving relative paths against `base`. The error describes the expected syntax.
    fn read(value: &DeValue<'_>, base: &Path) -> Result<Self, String>;
    /// Formats the value as TOML. Returns `None` if it is unset.
    fn toml(&self) -> Option<String>;

    /// The files, scripts and secrets in the value.
    fn references(&self) -> Vec<Reference<'_>> {
        Vec::new()
    }
}

/// What the text of a value is. A site's settings hold no secrets, and carry the scripts that they name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueKind {
    Plain,
    Secret,
    /// A secret if it has credentials.
    Url,
    /// A table whose values are secrets if their names say so, or if they have credentials.
    DriverSettings,
    /// It can be the path of a script.
    Script,
}

fn wrong_type<T>(what: &str, value: &DeValue<'_>) -> Result<T, String> {
    Err(format!("this is a TOML {}; write {what}", value.type_str()))
}

pub(crate) fn text<'a>(what: &str, value: &'a DeValue<'_>) -> Result<&'a str, String> {
    match value.as_str() {
        None => wrong_type(what, value),
        Some(text) if text.contains(char::REPLACEMENT_CHARACTER) => {
            Err("this value is not UTF-8; save the file as UTF-8".to_owned())
        }
        Some(text) => Ok(text),
    }
}

/// Formats `text` as a TOML basic string.
pub(crate) fn quoted(text: &str) -> String {
    let mut quoted = String::from("\"");
    for c in text.chars() {
        match c {
            '"' | '\\' => quoted.extend(['\\', c]),
            c if c.is_control() => quoted.push_str(&format!("\\u{:04X}", u32::from(c))),
            c => quoted.push(c),
        }
    }
    quoted + "\""
}

impl Value for String {
    fn read(value: &DeValue<'_>, _: &Path) -> Result<Self, String> {
        text("a string in quotes", value).map(str::to_owned)
    }

    fn toml(&self) -> Option<String> {
        Some(quoted(self))
    }
}

impl Value for bool {
    fn read(value: &DeValue<'_>, _: &Path) -> Result<Self, String> {
        value.as_bool().map_or_else(|| wrong_type("true or false", value), Ok)
    }

    fn toml(&self) -> Option<String> {
        Some(self.to_string())
    }
}

macro_rules! integers {
    ($($kind:ty),*) => {$(
        impl Value for $kind {
            fn read(value: &DeValue<'_>, _: &Path) -> Result<Self, String> {
                let what = format!("a number from 0 to {}, without quotes", Self::MAX);
                let Some(integer) = value.as_integer() else { return wrong_type(&what, value) };
                Self::from_str_radix(integer.as_str(), integer.radix())
                    .map_err(|_| format!("{integer} is out of range; write a number from 0 to {}", Self::MAX))
            }

            fn toml(&self) -> Option<String> {
                Some(self.to_string())
            }
        }
    )*};
}
integers!(u8, u16, u32);

impl Value for PathBuf {
    fn read(value: &DeValue<'_>, base: &Path) -> Result<Self, String> {
        match text("a path in quotes", value)? {
            "" => Err("a path must not be empty".to_owned()),
            path if path.contains('\0') => Err("a path must not contain NUL".to_owned()),
            path => Ok(base.join(path)),
        }
    }

    fn toml(&self) -> Option<String> {
        Some(quoted(&self.to_string_lossy()))
    }
}

impl<V: Value> Value for Option<V> {
    const KIND: ValueKind = V::KIND;

    fn read(value: &DeValue<'_>, base: &Path) -> Result<Self, String> {
        V::read(value, base).map(Some)
    }

    fn toml(&self) -> Option<String> {
        self.as_ref()?.toml()
    }

    fn references(&self) -> Vec<Reference<'_>> {
        self.iter().flat_map(V::references).collect()
    }
}

/// A single value is accepted as a list of one.
impl<V: Value> Value for Vec<V> {
    const KIND: ValueKind = V::KIND;

    fn read(value: &DeValue<'_>, base: &Path) -> Result<Self, String> {
        match value.as_array() {
            Some(values) => values.iter().map(|value| V::read(value.get_ref(), base)).collect(),
            None => Ok(vec![V::read(value, base)?]),
        }
    }

    fn toml(&self) -> Option<String> {
        Some(format!("[{}]", self.iter().filter_map(Value::toml).collect::<Vec<_>>().join(", ")))
    }

    fn references(&self) -> Vec<Reference<'_>> {
        self.iter().flat_map(V::references).collect()
    }
}

impl<V: Value> Value for BTreeMap<String, V> {
    const KIND: ValueKind =
        if matches!(V::KIND, ValueKind::Secret) { ValueKind::DriverSettings } else { V::KIND };

    fn read(value: &DeValue<'_>, base: &Path) -> Result<Self, String> {
        let Some(table) = value.as_table() else {
            return wrong_type("a table such as { name = \"value\" }", value);
        };
        table
            .iter()
            .map(|(key, value)| Ok((key.get_ref().to_ascii_lowercase(), V::read(value.get_ref(), base)?)))
            .collect()
    }

    fn toml(&self) -> Option<String> {
        let pairs: Vec<_> = self
            .iter()
            .filter_map(|(key, value)| Some(format!("{} = {}", quoted(key), value.toml()?)))
            .collect();
        (!pairs.is_empty()).then(|| format!("{{ {} }}", pairs.join(", ")))
    }

    fn references(&self) -> Vec<Reference<'_>> {
        self.values().flat_map(V::references).collect()
    }
}

/// A number of bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Size(pub u64);

impl Size {
    pub const fn mebibytes(count: u64) -> Self {
        Self(count << 20)
    }

    /// Reads a number with an optional unit.
    pub fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
        let (number, unit) = text.split_at(digits);
        // As in Dovecot, "5G", "5 GB" and "5GiB" are all powers of 1024.
        let unit = unit.trim().to_ascii_uppercase();
        let unit = unit
            .strip_suffix("IB")
            .filter(|unit| !unit.is_empty())
            .or(unit.strip_suffix('B'))
            .unwrap_or(&unit);
        let unit = SIZE_UNITS.iter().find(|(name, _)| *name == unit);

        let (Ok(number), Some((_, factor))) = (number.parse::<u64>(), unit) else {
            return Err(format!("{text:?} is not a size; write {SIZE}"));
        };
        number.checked_mul(*factor).map(Self).ok_or_else(|| format!("{text:?} is too large"))
    }
}

const SIZE: &str = "a size such as \"512K\", \"64M\" or \"1G\"";
const SIZE_UNITS: [(&str, u64); 5] =
    [("", 1), ("K", 1 << 10), ("M", 1 << 20), ("G", 1 << 30), ("T", 1 << 40)];

impl Value for Size {
    fn read(value: &DeValue<'_>, base: &Path) -> Result<Self, String> {
        if value.is_integer() {
            return u32::read(value, base).map(|bytes| Self(bytes.into()));
        }

        Self::parse(text(SIZE, value)?)
    }

    fn toml(&self) -> Option<String> {
        let fits = |(_, factor): &&(&str, u64)| self.0 > 0 && self.0.is_multiple_of(*factor);
        let (unit, factor) = SIZE_UNITS.iter().rev().find(fits).unwrap_or(&("", 1));
        Some(quoted(&format!("{}{unit}", self.0 / factor)))
    }
}

/// A socket address to listen on or connect to.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Endpoint {
    Tcp(SocketAddr),
    Unix(PathBuf),
}

impl fmt::Display for Endpoint {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => write!(formatter, "{address}"),
            Self::Unix(path) => write!(formatter, "unix:{}", path.display()),
        }
    }
}

const ENDPOINT: &str = "an address and port such as \"127.0.0.1:1143\" or \"[::]:143\", or \"unix:/path\"";

impl Value for Endpoint {
    fn read(value: &DeValue<'_>, base: &Path) -> Result<Self, String> {
        let text = text(ENDPOINT, value)?.trim();
        match text.strip_prefix("unix:") {
            Some(path) if !path.is_empty() && !path.contains('\0') => Ok(Self::Unix(base.join(path))),
            Some(_) => Err(format!("{text:?} names no path; write {ENDPOINT}")),
            None => {
                let address = match text.rsplit_once(':') {
                    Some(("*", port)) => format!("0.0.0.0:{port}").parse(),
                    Some((host, port)) if host.eq_ignore_ascii_case("localhost") => {
                        format!("127.0.0.1:{port}").parse()
                    }
                    Some(_) | None => text.parse(),
                };
                address.map(Self::Tcp).map_err(|_| format!("{text:?} is not an address; write {ENDPOINT}"))
            }
        }
    }

    fn toml(&self) -> Option<String> {
        Some(quoted(&self.to_string()))
    }
}

impl Value for SecretText {
    const KIND: ValueKind = ValueKind::Secret;

    fn read(value: &DeValue<'_>, base: &Path) -> Result<Self, String> {
        let text = String::read(value, base)?;
        Ok(match text.split_once(':') {
            Some(("file", path)) => Self::File(base.join(path)),
            Some(("env", name)) => Self::Environment(name.to_owned()),
            _ => Self::Inline(text),
        })
    }

    fn toml(&self) -> Option<String> {
        Some(quoted(&match self {
            Self::Inline(_) => "(hidden)".to_owned(),
            Self::File(path) => format!("file:{}", path.display()),
            Self::Environment(name) => format!("env:{name}"),
        }))
    }

    fn references(&self) -> Vec<Reference<'_>> {
        vec![Reference::Secret(self)]
    }
}

/// A secret that `roost config show` prints as it was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShownSecret(pub SecretText);

impl ShownSecret {
    /// `None` if it is in a file or a variable.
    pub fn inline(&self) -> Option<&str> {
        if let SecretText::Inline(text) = &self.0 { Some(text) } else { None }
    }
}

impl Value for ShownSecret {
    const KIND: ValueKind = ValueKind::Secret;

    fn read(value: &DeValue<'_>, base: &Path) -> Result<Self, String> {
        SecretText::read(value, base).map(Self)
    }

    fn toml(&self) -> Option<String> {
        self.inline().map(quoted).or_else(|| self.0.toml())
    }

    fn references(&self) -> Vec<Reference<'_>> {
        self.0.references()
    }
}

/// The id of an access key. It is read like a secret, but the site's settings may have it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessKeyId(pub SecretText);

impl Value for AccessKeyId {
    fn read(value: &DeValue<'_>, base: &Path) -> Result<Self, String> {
        SecretText::read(value, base).map(Self)
    }

    fn toml(&self) -> Option<String> {
        self.0.toml()
    }

    fn references(&self) -> Vec<Reference<'_>> {
        self.0.references()
    }
}

/// The address of a database server. It is a secret if it contains credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseUrl(pub SecretText);

impl Value for DatabaseUrl {
    const KIND: ValueKind = ValueKind::Url;

    fn read(value: &DeValue<'_>, base: &Path) -> Result<Self, String> {
        match String::read(value, base)?.strip_prefix("sqlite:") {
            Some(path) => Ok(Self(SecretText::Inline(format!("sqlite:{}", base.join(path).display())))),
            None => SecretText::read(value, base).map(Self),
        }
    }

    fn toml(&self) -> Option<String> {
        if let SecretText::Inline(url) = &self.0
            && !url.contains('@')
            && !["pass", "secret", "token", "key="].iter().any(|word| url.contains(word))
        {
            return url.toml();
        }
        self.0.toml()
    }

    fn references(&self) -> Vec<Reference<'_>> {
        self.0.references()
    }
}

impl Value for auth::passdb::Network {
    fn read(value: &DeValue<'_>, _: &Path) -> Result<Self, String> {
        const NETWORK: &str = "an address or a network, such as \"10.0.0.0/8\"";
        let text = text(NETWORK, value)?;
        text.trim().parse().map_err(|()| format!("{text:?} is not a network; write {NETWORK}"))
    }

    fn toml(&self) -> Option<String> {
        Some(match self {
            Self::Block(net) => quoted(&net.to_string()),
            Self::Local => quoted("local"),
        })
    }
}

macro_rules! choices {
    ($(#[doc = $about:literal])+ $name:ident { $($(#[doc = $doc:literal])? $variant:ident = $text:literal),* $(,)? }) => {
        $(#[doc = $about])+
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name { $($(#[doc = $doc])? $variant),* }

        impl $name {
            pub(crate) const ALL: &[(&str, Self)] = &[$(($text, Self::$variant)),*];

            pub fn name(self) -> &'static str {
                match self { $(Self::$variant => $text),* }
            }
        }

        impl Value for $name {
            fn read(value: &DeValue<'_>, _: &Path) -> Result<Self, String> {
                let all = [$(concat!("\"", $text, "\"")),*].join(", ");
                let text = text(&format!("one of {all}"), value)?;
                if let Some((_, choice)) = Self::ALL.iter().find(|(name, _)| name.eq_ignore_ascii_case(text.trim())) {
                    return Ok(*choice);
                }
                Err(match nearest(&text.to_ascii_lowercase(), Self::ALL.iter().map(|(name, _)| *name)) {
                    Some(name) => format!("unknown value {text:?}; did you mean {name:?}? Expected one of {all}"),
                    None => format!("unknown value {text:?}; write one of {all}"),
                })
            }

            fn toml(&self) -> Option<String> {
                Some(quoted(self.name()))
            }
        }
    };
}

choices! {
    /// Where the full-text index is kept.
    SearchEngine {
        Embedded = "embedded",
        None = "none",
        Opensearch = "opensearch",
    }
}
choices! {
    /// The special use of a virtual mailbox (RFC 6154).
    VirtualPurpose {
        All = "all",
        Flagged = "flagged",
    }
}
choices! {
    /// A change that a webhook can receive.
    EventKind {
        MessageNew = "message_new",
        MessageExpunged = "message_expunged",
        FlagsChanged = "flags_changed",
        MailboxChanged = "mailbox_changed",
        Login = "login",
        Quota = "quota",
    }
}
choices! {
    /// A concession to a faulty IMAP client.
    ImapWorkaround {
        DelayNewmail = "delay-newmail",
        TbExtraMailboxSep = "tb-extra-mailbox-sep",
        TbLsubFlags = "tb-lsub-flags",
    }
}
choices! {
    /// A concession to a faulty POP3 client.
    Pop3Workaround {
        OutlookNoNuls = "outlook-no-nuls",
        OeNsEoh = "oe-ns-eoh",
    }
}
choices! {
    /// How new accounts store messages.
    MailFormat { Maildir = "maildir", Mdbox = "mdbox", Sdbox = "sdbox", Objects = "objects" }
}
choices! {
    /// The compression of new mail.
    Compression { None = "none", Zstd = "zstd", Lz4 = "lz4", Gz = "gz" }
}
choices! {
    /// The special use of a mailbox (RFC 6154).
    Purpose { Archive = "archive", Drafts = "drafts", Junk = "junk", Sent = "sent", Trash = "trash" }
}
choices! {
    /// The durability guarantee for an acknowledged change.
    Durability {
        /// The change is on stable storage.
        Fsync = "fsync",
        /// The change survives a process crash, but may be lost if the machine crashes.
        Relaxed = "relaxed",
    }
}
choices! {
    /// When another server's store is taken over.
    Adoption { Automatic = "automatic", Manual = "manual" }
}
choices! {
    /// Whose uid the files of an account have.
    FileOwner { RunAs = "run_as", Userdb = "userdb" }
}
choices! {
    /// What the removal of a home means.
    MissingHome { Offline = "offline", Delete = "delete" }
}
choices! {
    /// A header field that delivery can add.
    DeliveryHeader { ReturnPath = "Return-Path", DeliveredTo = "Delivered-To", Received = "Received" }
}
choices! {
    /// The minimum TLS version.
    TlsVersion { V12 = "1.2", V13 = "1.3" }
}
choices! {
    /// When plaintext passwords are accepted without TLS.
    Plaintext { Never = "never", Loopback = "loopback", Trusted = "trusted", Always = "always" }
}
choices! {
    /// The hierarchy separator in mailbox names.
    Separator { Slash = "/", Dot = "." }
}
choices! {
    /// SASL mechanisms.
    Mechanism {
        Plain = "PLAIN",
        Login = "LOGIN",
        ScramSha256 = "SCRAM-SHA-256",
        ScramSha1 = "SCRAM-SHA-1",
        OauthBearer = "OAUTHBEARER",
        Xoauth2 = "XOAUTH2",
        Gssapi = "GSSAPI",
    }
}
choices! {
    /// Kinds of user databases.
    Driver {
        PasswdFile = "passwd-file",
        Static = "static",
        Sql = "sql",
        Ldap = "ldap",
        Pam = "pam",
        Passwd = "passwd",
        Oauth2 = "oauth2",
        Http = "http",
        Lua = "lua",
        Dict = "dict",
    }
}
choices! {
    /// Kinds of dictionaries.
    DictDriver { Sql = "sql", Redis = "redis", Socket = "socket", File = "file", Directory = "directory" }
}
choices! {
    /// The ways to use an account, under Dovecot's names.
    Service { Imap = "imap", Pop3 = "pop3", Sieve = "sieve", Jmap = "jmap", Lmtp = "lmtp", Lda = "lda" }
}
choices! {
    /// The services to which a client logs in.
    LoginService { Imap = "imap", Pop3 = "pop3", Sieve = "sieve", Jmap = "jmap", Submission = "submission" }
}
choices! {
    /// How the connection to a relay is encrypted.
    RelayTls { None = "none", Starttls = "starttls", Implicit = "implicit" }
}
choices! {
    /// Who decides which sender addresses a JMAP client may use.
    Senders { Own = "own", Relay = "relay" }
}
choices! {
    /// What a node does.
    NodeRole { Full = "full", Edge = "edge", Arbiter = "arbiter" }
}
choices! {
    /// What a token of the management API allows.
    ApiScope { Read = "read", Helpdesk = "helpdesk", Admin = "admin" }
}
choices! {
    /// What a quota limits.
    QuotaResource { Storage = "storage", Messages = "messages" }
}
choices! {
    /// The IMAP events that run a script (RFC 6785).
    ImapCause { Append = "APPEND", Copy = "COPY", Flag = "FLAG" }
}
choices! {
    /// How a scanner's header field gives its result.
    ScoreType { Score = "score", Length = "strlen", Text = "text" }
}
choices! {
    /// Whether an acknowledgement waits for a peer site.
    ReplicationMode {
        Async = "async",
        SemiPrefer = "semi-prefer",
        SemiRequire = "semi-require",
        Standby = "standby",
    }
}
choices! {
    /// The direction in which changes flow between this site and a peer.
    Direction { Both = "both", Send = "send", Receive = "receive" }
}
choices! {
    /// A permission granted to a peer site.
    SiteRole {
        /// Make changes to accounts.
        Originate = "originate",
        /// Forward changes made at other sites.
        Relay = "relay",
        /// Be the home site of mailboxes, which assigns their UIDs.
        Home = "home",
        /// Send message bodies.
        Bodies = "bodies",
    }
}
choices! {
    /// How much to log.
    LogLevel { Error = "error", Warn = "warn", Info = "info", Debug = "debug", Trace = "trace" }
}
choices! {
    /// The format of log lines.
    LogFormat { Text = "text", Json = "json" }
}

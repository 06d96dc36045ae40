//! All configuration keys, with their types and defaults.
//!
//! The doc comments on the keys are written for operators: `roost config show --defaults` prints them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use auth::passdb::{Network, SecretText};

use crate::keys_operation::{Api, Limits, Log, Lua, Metrics, Node};
use crate::keys_search::{Events, Search, VirtualMailbox};
use crate::keys_storage::{Alternative, Encryption, Objects, Retention};
use crate::listener::Listener;
use crate::location::MailLocation;
use crate::scripts::{PersonalScripts, ScriptSource};
use crate::section::{Tables, section};
use crate::user_path::UserPath;
use crate::value::{
    Compression, DatabaseUrl, DeliveryHeader, DictDriver, Direction, Driver, Durability, Endpoint, ImapCause,
    ImapWorkaround, MailFormat, Mechanism, Plaintext, Pop3Workaround, Purpose, QuotaResource,
    ReplicationMode, ScoreType, Separator, Service, SiteRole, Size, TlsVersion,
};

pub(crate) const SECOND: u64 = 1;
pub(crate) const MINUTE: u64 = 60;

pub(crate) const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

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
        dict: Tables<Dict> = Tables::default(),
        /// The nodes of this site.
        cluster: Cluster = Cluster::default(),
        /// Replication with other sites.
        replication: Replication = Replication::default(),
        /// Default quota of each account.
        quota: Quota = Quota::default(),
        /// Delivery by LMTP.
        lmtp: Lmtp = Lmtp::default(),
        /// Sieve filtering: outgoing mail, global scripts and header editing.
        sieve: Sieve = Sieve::default(),
        /// The full-text index. It makes searches faster and never changes their results.
        search: Search = Search::default(),
        /// Notifications to other systems.
        events: Events = Events::default(),
        /// Periods for which removed mail is kept. Must be the same on all nodes and at all sites.
        retention: Tables<Retention> = Tables::default(),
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
        lua: Lua = Lua::default(),
        /// Compatibility with behaviour of other servers that existing clients rely on.
        quirks: Quirks = Quirks::default(),
    }
}

section! {
    /// `[mail]`
    Mail requires [] {
        /// Root of the mail tree, on a local disk or NFS. All nodes of the site must use the same tree.
        root: PathBuf = "/srv/mail".into(),
        /// Format of new accounts: "maildir", "mdbox" (many messages per file), "sdbox" (one message per file) or
        /// "objects" (in [mail.objects]). Accounts that already have mail keep their format until `roost convert`.
        /// Only Maildir allows other programs to deliver directly.
        format: MailFormat = MailFormat::Maildir,
        /// Compression of new mail: "none", "zstd", "lz4" or "gz". Stored mail is read in any of these.
        compression: Compression = Compression::None,
        /// Template for an account's home directory, relative to root. The variables are {domain}, {local},
        /// {user} and {hash:N} (N hexadecimal digits).
        account_dir: String = "{domain}/{local}".to_owned(),
        /// A cheaper volume to which `roost altmove` moves old mail of mdbox and sdbox accounts. It has the
        /// same directory layout as root. The path must be the same on all nodes of the site.
        /// With "objects", old mail moves to [mail.objects] instead.
        alternative: Option<Alternative> = None,
        /// Dovecot's mail_location, needed only if existing stores are not in the default places. Supports
        /// LAYOUT= and ALT=, as in "mdbox:~/store:ALT=/old/%d/%n". It applies to accounts that have a store
        /// at that location and have never had mail in another store.
        /// For mbox files, write "mbox:~/mail:INBOX=/var/mail/%u".
        location: Option<MailLocation> = None,
        /// Whether a new account's Maildir is created at location too, instead of in its home.
        create_at_location: bool = false,
        /// With "fsync", an acknowledged change is on stable storage. With "relaxed", it may be lost if the
        /// machine crashes.
        durability: Durability = Durability::Fsync,
        /// How soon idle clients are notified of changes that other programs make to their selected Maildir.
        /// With "0s", changes are detected only when the client asks, so idle sessions put no load on the
        /// file server.
        observe: Duration = seconds(10 * SECOND),
        /// How long a deleted mailbox and its messages are retained for `roost mailbox undelete`. They use
        /// space on the volume but do not count towards the quota. "0s" disables retention.
        hold: Duration = seconds(7 * 24 * 60 * 60 * SECOND),
        /// How long expunged messages are retained for `roost undelete`. If users download and delete their
        /// mail, all of it uses space for this long. When the volume is nearly full, an account's retained
        /// messages are removed the next time it is used. "0s" disables retention.
        hold_expunged: Duration = seconds(0),
        /// Whether to reclaim the space of expunged messages in mdbox and sdbox stores adopted from Dovecot.
        /// Enable it only when Dovecot will never open those stores again. After that, `roost release` is the
        /// only way to return to Dovecot.
        purge_adopted: bool = false,
        /// Separator between user and detail in a recipient address, as in user+detail. An empty string
        /// disables subaddressing.
        recipient_delimiter: String = "+".to_owned(),
        /// Encryption at rest, in the format of Dovecot's mail_crypt.
        encryption: Encryption = Encryption::default(),
        /// Object storage with the S3 API. Must be the same on all nodes of a site.
        objects: Objects = Objects::default(),
        /// Settings for a named mailbox in every account, like Dovecot's mailbox { } block. Must be the same
        /// on all nodes and at all sites.
        mailbox: Tables<Mailbox> = Tables::default(),
        /// A mailbox in every account that shows the matching messages of other mailboxes. Must be the same on
        /// all nodes of a site.
        r#virtual: Tables<VirtualMailbox> = Tables::default(),
    }
}

section! {
    /// `[[mail.mailbox]]`
    Mailbox requires ["name"] {
        /// Mailbox name, such as "Sent", with "/" between levels and without a namespace prefix.
        name: String = String::new(),
        /// Special use advertised to clients: "archive", "drafts", "junk", "sent" or "trash". It is stored on
        /// a mailbox that has never had a special use. A user's own choice is not overridden.
        special_use: Option<Purpose> = None,
        /// Whether to create the mailbox in accounts that have never had it. It is not
        /// recreated after the user deletes it.
        create: bool = false,
        /// Whether a mailbox that is created this way is also subscribed.
        subscribe: bool = true,
        /// Messages are expunged this long after they were saved or moved here. "0s" keeps them. For this key,
        /// name may have the wildcards * and ?.
        autoexpunge: Duration = seconds(0),
    }
}

section! {
    /// `[listen]`
    Listen requires [] {
        /// IMAP, with STARTTLS.
        imap: Vec<Listener> = Vec::new(),
        /// IMAP with implicit TLS.
        imaps: Vec<Listener> = Vec::new(),
        /// POP3, with STLS.
        pop3: Vec<Listener> = Vec::new(),
        /// POP3 with implicit TLS.
        pop3s: Vec<Listener> = Vec::new(),
        /// LMTP, for incoming mail.
        lmtp: Vec<Listener> = Vec::new(),
        /// ManageSieve, with STARTTLS, for uploading Sieve scripts. Clients expect port 4190.
        managesieve: Vec<Listener> = Vec::new(),
        /// Dovecot's auth-client protocol, which Postfix and Exim use to check passwords. Must be a loopback
        /// address or a UNIX socket.
        sasl: Vec<Listener> = Vec::new(),
        /// Postfix's policy protocol, to refuse mail for full accounts before it is accepted.
        quota_policy: Vec<Listener> = Vec::new(),
        /// HTTP for /metrics, /healthz, /readyz, the API and the dashboard at /. A non-loopback address
        /// requires metrics.token or api.tokens.
        admin_http: Vec<Endpoint> = Vec::new(),
        /// Connections from other nodes and sites, with mutual TLS.
        peer: Option<Endpoint> = None,
    }
}

section! {
    /// `[tls]`
    Tls requires [] {
        /// PEM file with the certificate chain.
        certificate: Option<PathBuf> = None,
        /// PEM file with the private key.
        key: Option<PathBuf> = None,
        /// Minimum TLS version: "1.2" or "1.3".
        min_version: TlsVersion = TlsVersion::V12,
        /// Whether plain listeners offer STARTTLS.
        starttls: bool = true,
        /// Additional certificates, selected by the server name that the client requests (SNI).
        sni: Tables<Sni> = Tables::default(),
    }
}

section! {
    /// `[[tls.sni]]`
    Sni requires ["name", "certificate", "key"] {
        /// The server name to match. The wildcard in "*.example.org" matches one label.
        name: String = String::new(),
        /// PEM file with the certificate chain.
        certificate: PathBuf = PathBuf::new(),
        /// PEM file with the private key.
        key: PathBuf = PathBuf::new(),
    }
}

section! {
    /// `[auth]`
    Auth requires [] {
        /// SASL mechanisms: PLAIN, LOGIN, SCRAM-SHA-256, SCRAM-SHA-1. SCRAM is offered only if every user's
        /// stored password supports it ({SCRAM-SHA-256} or {PLAIN}). Clients prefer SCRAM, so offering it
        /// would lock out users with other hashes. OAUTHBEARER and XOAUTH2 are added if a passdb is "oauth2".
        mechanisms: Vec<Mechanism> = vec![Mechanism::Plain, Mechanism::Login, Mechanism::ScramSha256],
        /// When plaintext passwords are accepted without TLS: "never", "loopback", "trusted" (loopback and
        /// trusted_networks) or "always".
        plaintext_without_tls: Plaintext = Plaintext::Loopback,
        /// Domain appended to user names that have none.
        default_realm: Option<String> = None,
        /// Rewrites each name before it is looked up. "%n" drops the domain.
        username_format: Option<String> = None,
        /// Separates the names in USER*MASTER, if there is a master passdb. "" allows only SASL PLAIN's form.
        master_separator: String = "*".to_owned(),
        /// How long an answer from SQL or LDAP is reused. A changed password or a disabled login takes this
        /// long to apply.
        cache: Duration = Duration::ZERO,
        /// Delay after the first failed login from an address. It doubles with each further failure.
        failure_delay: Duration = seconds(2 * SECOND),
        /// Maximum delay after a failed login.
        failure_delay_max: Duration = seconds(15 * SECOND),
        /// The failure count drops by one after this long without another failure.
        failure_forgive: Duration = seconds(MINUTE),
        /// Networks of webmail servers and proxies, such as "10.0.0.0/8". For these addresses, one user's
        /// failed logins do not delay other users, and limits.connections_unauthenticated does not apply.
        /// Only they may connect to a listener that has proxy_protocol = true, or name a client's address with
        /// XCLIENT or ID.
        trusted_networks: Vec<Network> = Vec::new(),
        /// Whether an IMAP client may use UNAUTHENTICATE to log in again on the same connection. Turn it off
        /// behind a proxy that checks logins. It is never offered to trusted_networks.
        unauthenticate: bool = true,
        /// Maximum number of password hashes computed concurrently. 0 means one per processor.
        hashes_max: u32 = 0,
        /// The dictionary that receives the time of each login, in UNIX seconds.
        last_login_to: Option<String> = None,
        /// The key of that time, below "shared/". %s is the service.
        last_login_key: String = "last-login/%u".to_owned(),
        /// The services that count as a login: "imap", "pop3", "sieve", "lmtp" and "lda".
        last_login_services: Vec<Service> = vec![Service::Imap, Service::Pop3],
        /// User databases, tried in order. The first that contains the user decides.
        passdb: Tables<PassdbEntry> = Tables::default(),
        /// Databases of homes, mail locations and quotas, tried in order. Without any, the passdbs answer.
        userdb: Tables<PassdbEntry> = Tables::default(),
    }
}

section! {
    /// `[[auth.passdb]]` and `[[auth.userdb]]`
    PassdbEntry requires ["driver"] {
        /// "passwd-file", "static", "sql", "ldap", "pam", "passwd", "oauth2", "http", "dict" or "lua".
        driver: Driver = Driver::PasswdFile,
        /// passwd-file: the file, in Dovecot's syntax: user:{SCHEME}hash:uid:gid::home::extra. lua: the script.
        path: Option<PathBuf> = None,
        /// The scheme of hashes without a {SCHEME} prefix. Defaults to CRYPT, which detects the
        /// algorithm from the hash.
        default_scheme: Option<String> = None,
        /// static: the password of all users, in plain text or as {SCHEME}hash.
        password: Option<String> = None,
        /// static: the list of users. If unset, any user name is accepted.
        users: Option<Vec<String>> = None,
        /// If `true`, the users of this passdb may log in as any user, but not as themselves.
        master: Option<bool> = None,
        /// If `true`, the users of this passdb cannot log in, whatever the other passdbs say.
        deny: Option<bool> = None,
        /// If `true`, a login that this passdb rejects is tried against the next one.
        continue_on_failure: Option<bool> = None,
        /// If `true`, app passwords work although this passdb cannot show whether a user is locked.
        unchecked_app_passwords: Option<bool> = None,
        /// The mechanisms whose logins this passdb checks. By default, "oauth2" checks tokens, and the
        /// others check passwords.
        mechanisms: Option<Vec<Mechanism>> = None,
        /// Rewrites the name for this database only. "%n" drops the domain.
        username_format: Option<String> = None,
        /// Fields for users who lack them, such as { home = "/var/vmail/%d/%n" }.
        default_fields: BTreeMap<String, String> = BTreeMap::new(),
        /// Fields that replace those in the database.
        override_fields: BTreeMap<String, String> = BTreeMap::new(),
        /// static userdb: if `true`, every name is a user. Otherwise a passdb must have the user.
        allow_all_users: Option<bool> = None,
        /// sql, ldap, oauth2, dict: a Dovecot 2.3 file such as dovecot-sql.conf.ext.
        /// The keys below override its settings.
        dovecot_file: Option<PathBuf> = None,
        /// The servers, in order of preference: postgres://, mysql://, sqlite:PATH, ldap://, ldaps://,
        /// https://, redis:// or proxy:SOCKET:NAME. "file:PATH" and "env:NAME" read the URL from there.
        url: Option<Vec<DatabaseUrl>> = None,
        /// sql: the query for a user's password and login restrictions.
        password_query: Option<String> = None,
        /// sql: the query for a user's home, mail location and quota. Defaults to password_query.
        user_query: Option<String> = None,
        /// sql: the query that lists all users.
        iterate_query: Option<String> = None,
        /// ldap: the DN below which users are searched.
        base: Option<String> = None,
        /// ldap: the DN to search as. If unset, searches are anonymous.
        dn: Option<String> = None,
        /// ldap: with auth_bind, the user's DN, which saves the search.
        auth_bind_userdn: Option<String> = None,
        /// ldap: the filter for logins, such as "(mail=%u)".
        pass_filter: Option<String> = None,
        /// ldap: the fields for logins, such as "mail=user,userPassword=password".
        pass_attrs: Option<String> = None,
        /// ldap: the filter for a user's settings. Defaults to pass_filter.
        user_filter: Option<String> = None,
        /// ldap: the fields for a user's settings, such as "homeDirectory=home".
        user_attrs: Option<String> = None,
        /// ldap: the filter that lists all users.
        iterate_filter: Option<String> = None,
        /// ldap: the field that names a listed user, such as "mail=user".
        iterate_attrs: Option<String> = None,
        /// ldap: the password of dn, or "file:PATH" or "env:NAME".
        dnpass: Option<SecretText> = None,
        /// ldap: if `true`, a password is checked by binding as the user.
        auth_bind: Option<bool> = None,
        /// ldap: if `true`, ldap:// connections require STARTTLS.
        tls: Option<bool> = None,
        /// ldap, oauth2, http: the PEM file of the CA that signed the server's certificate.
        /// Defaults to the system's CAs.
        tls_ca_cert_file: Option<PathBuf> = None,
        /// pam: the file in /etc/pam.d. Defaults to "roost".
        service: Option<String> = None,
        /// oauth2: the provider's signing keys, to verify tokens without a request for each login.
        jwks_url: Option<String> = None,
        /// oauth2: the accepted values of the iss claim. Required with jwks_url.
        issuers: Option<Vec<String>> = None,
        /// oauth2: the accepted values of the aud claim. Required with jwks_url.
        audience: Option<Vec<String>> = None,
        /// Any other setting that a dovecot_file could have, such as { scope = "email" }. Values may be
        /// "file:PATH" or "env:NAME".
        settings: BTreeMap<String, SecretText> = BTreeMap::new(),
    }
}

section! {
    /// `[[dict]]`
    Dict requires ["name", "driver"] {
        /// The name by which other keys refer to the dictionary.
        name: String = String::new(),
        /// "sql", "redis", "socket" (Dovecot's dict protocol) or "file".
        driver: DictDriver = DictDriver::Sql,
        /// sql, redis: the servers, in order of preference.
        url: Option<Vec<DatabaseUrl>> = None,
        /// sql: a Dovecot 2.3 file with a connect line and map blocks.
        dovecot_file: Option<PathBuf> = None,
        /// sql: "mysql", "pgsql" or "sqlite", for the connect line of dovecot_file.
        sql_driver: Option<String> = None,
        /// redis: text in front of every key.
        prefix: Option<String> = None,
        /// socket, file: the path. That of a file may contain ~, %u, %n and %d.
        path: Option<UserPath> = None,
        /// socket: the dictionary's name at the server. Defaults to name.
        remote_name: Option<String> = None,
        /// sql: where each key is stored.
        map: Tables<DictMap> = Tables::default(),
    }
}

section! {
    /// `[[dict.map]]`
    DictMap requires ["pattern", "table", "value_field"] {
        /// The key, such as "priv/quota/storage" or "shared/last-login/$user".
        pattern: String = String::new(),
        /// The table or view.
        table: String = String::new(),
        /// The column with the value.
        value_field: String = String::new(),
        /// The column with the user's name, for keys below "priv/".
        username_field: Option<String> = None,
        /// The column of each variable in the pattern, such as { username = "$user" }.
        fields: BTreeMap<String, String> = BTreeMap::new(),
    }
}

section! {
    /// `[cluster]`
    Cluster requires [] {
        /// Name of the site that this node belongs to.
        site: String = "a".to_owned(),
        /// Duration of a node's lease. Other nodes take over a dead node's accounts after it expires.
        lease: Duration = seconds(5 * SECOND),
        /// How long sessions continue read-only after the lease expires because the site has no quorum.
        /// Clients are notified, and are disconnected after this time. "0s" disconnects them at once.
        frozen_read_max: Duration = seconds(MINUTE),
        /// Number of Raft groups across which accounts are sharded. It is fixed when the site is created. 8
        /// is enough for 10 million accounts.
        groups: u16 = 1,
        /// The Raft voters of this site. With at most one entry, the node runs an embedded single-node Raft.
        /// A new site forms automatically once a majority of its members is up.
        member: Tables<Member> = Tables::default(),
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
        peer: String = String::new(),
    }
}

section! {
    /// `[cluster.tls]`
    ClusterTls requires [] {
        /// The CA that signs node certificates.
        ca: Option<PathBuf> = None,
        /// This node's certificate.
        certificate: Option<PathBuf> = None,
        /// This node's private key.
        key: Option<PathBuf> = None,
        /// PEM file with revoked node certificates of any site. To lock out a node with a stolen key at once,
        /// run `cat a-2.pem >> revoked.pem` and send SIGHUP on every other node.
        revoked: Option<PathBuf> = None,
    }
}

section! {
    /// `[replication]`
    Replication requires [] {
        /// This site's slot number, 0 to 15. Never reuse the slot of another site, because it is recorded in
        /// the accounts.
        slot: u8 = 0,
        /// Whether this site is a standby, which receives changes but serves no users until
        /// `roost replication promote`.
        standby: bool = false,
        /// Whether a standby allows read-only IMAP access, so that users can check that their mail is there.
        standby_imap: bool = false,
        /// A node that opens an account cannot distinguish a restart from a restore from backup until every
        /// peer site has reported its state. New mail is accepted meanwhile. If `false`, it is shown with
        /// much higher UIDs. If `true`, it stays hidden until then, so that no UID can be assigned twice.
        strict_uids: bool = false,
        /// Peer sites that replicate the same accounts. Omit this for a standalone site.
        site: Tables<ReplicationSite> = Tables::default(),
        /// Per-user overrides of the replication mode. The first entry that matches a user applies.
        accounts: Tables<ReplicationUsers> = Tables::default(),
    }
}

section! {
    /// `[[replication.site]]`
    ReplicationSite requires ["name", "slot", "peers"] {
        /// The peer's `cluster.site`.
        name: String = String::new(),
        /// The peer's `replication.slot`.
        slot: u8 = 0,
        /// The CA that signs the peer's node certificates. Defaults to cluster.tls.ca.
        ca: Option<PathBuf> = None,
        /// The `listen.peer` addresses of the peer's nodes.
        peers: Vec<String> = Vec::new(),
        /// Replication mode, which decides whether acknowledgements wait for this peer: "async",
        /// "semi-prefer", "semi-require" or "standby".
        mode: ReplicationMode = ReplicationMode::Async,
        /// Users to replicate with this peer: "ada@example.org", or "*@example.org" for a whole domain. Must
        /// be the same at both sites.
        users: Vec<String> = vec!["*".to_owned()],
        /// Direction of replication: "both", "send" (accept nothing from the peer) or "receive" (send nothing
        /// to the peer).
        direction: Direction = Direction::Both,
        /// The peer's permissions for accounts at this site. "originate": make changes. "relay": forward
        /// changes of other sites, including those that this site lost in a restore from backup. "home":
        /// assign UIDs to new messages. "bodies": send message bodies.
        may: Vec<SiteRole> = vec![SiteRole::Originate, SiteRole::Relay, SiteRole::Home, SiteRole::Bodies],
        /// Maximum bytes per second that each node sends to the peer. "0" means no limit. Single changes and
        /// small messages are not delayed.
        bandwidth: Size = Size(0),
        /// The part of that bandwidth available for comparing accounts and for sending missing data that is
        /// no longer in any journal.
        compare_bandwidth: Size = Size(0),
    }
}

section! {
    /// `[[replication.accounts]]`
    ReplicationUsers requires ["users", "mode"] {
        /// Users to match: "ada@example.org", or "*@example.org" for a whole domain.
        users: Vec<String> = Vec::new(),
        /// Replication mode of these users, for all peer sites: "async", "semi-prefer" or "semi-require".
        mode: ReplicationMode = ReplicationMode::Async,
    }
}

section! {
    /// `[quota]`
    Quota requires [] {
        /// Maximum bytes per account. "0" means no limit. Dovecot's quota_rule field in the user database
        /// overrides it.
        storage: Size = Size(0),
        /// Maximum messages per account. 0 means no limit. The user database can override it.
        messages: u32 = 0,
        /// Percentage by which the last delivered message may exceed the storage quota.
        grace_percent: u32 = 10,
        /// Whether delivery to a full account fails temporarily (452), so that the MTA retries, instead of
        /// bouncing (552).
        full_tempfail: bool = false,
        /// The grace as a size. It replaces grace_percent.
        grace: Option<Size> = None,
        /// Defaults for the fields quota_rule, quota_rule2 and so on, such as "Trash:storage=+100M".
        rules: Vec<String> = Vec::new(),
        /// The dictionary that receives priv/quota/storage and priv/quota/messages after each change.
        report_to: Option<String> = None,
        /// Whether to keep the file maildirsize up to date, for panels that read it.
        maildirsize: bool = false,
        /// The policy service's action for a message that fits.
        policy_success: String = "DUNNO".to_owned(),
        /// Its action for an unknown recipient.
        policy_nouser: String = "DUNNO".to_owned(),
        /// Its action for a full account.
        policy_overquota: String = "552 5.2.2 Mailbox is full".to_owned(),
        /// Its action for a message that is larger than the whole quota. Defaults to policy_overquota.
        policy_toolarge: Option<String> = None,
        /// Programs to run when usage crosses a threshold. Only the first entry that a change crosses runs.
        warning: Tables<QuotaWarning> = Tables::default(),
    }
}

section! {
    /// `[[quota.warning]]`
    QuotaWarning requires ["percent", "command"] {
        /// The threshold, as a percentage of the account's limit.
        percent: u32 = 0,
        /// "storage" or "messages".
        resource: QuotaResource = QuotaResource::Storage,
        /// If `true`, the program runs when usage falls below the threshold.
        below: bool = false,
        /// The program's absolute path and its arguments, which may contain %u, %n and %d.
        command: Vec<String> = Vec::new(),
    }
}

section! {
    /// `[lmtp]`
    Lmtp requires [] {
        /// Header fields added on top of each delivered message: "Return-Path", "Delivered-To" and "Received". Delivered-To is added only
        /// when the message has one recipient.
        headers: Vec<DeliveryHeader> = vec![DeliveryHeader::ReturnPath, DeliveryHeader::DeliveredTo],
        /// If `true`, mail for user+folder@domain goes to that mailbox instead of INBOX, if it exists.
        detail_mailbox: bool = false,
        /// Whether a missing mailbox is created for user+folder, `roost deliver -m` and Sieve's fileinto.
        create_mailboxes: bool = false,
        /// Whether a mailbox that a delivery creates is also subscribed.
        subscribe_mailboxes: bool = false,
    }
}

section! {
    /// `[sieve]`
    Sieve requires [] {
        /// The "host:port" of the MTA that accepts mail from redirect, vacation and notify. It must accept
        /// SMTP without TLS or authentication, as a local MTA does. If unset, redirected messages stay in
        /// INBOX and no mail is sent.
        submission: Option<String> = None,
        /// Scripts that run before the user's own script, which runs only if they keep the message. Each is a
        /// file, a directory or "dict:NAME". A path with ~, %u, %n or %d, or after "optional:", may be missing.
        /// Changes apply at once. Files must be the same on all nodes.
        before: Vec<ScriptSource> = Vec::new(),
        /// Like before, for scripts that run after the user's own, if it keeps the message or does not exist.
        after: Vec<ScriptSource> = Vec::new(),
        /// Like before, for a script that runs only if the user has no active script.
        default: Option<ScriptSource> = None,
        /// Dovecot's sieve setting, such as "file:/var/sieve/%u;active=/var/sieve/%u.sieve". The scripts there
        /// are copied into an account when it is first opened.
        personal: Option<PersonalScripts> = None,
        /// Directory of NAME.sieve files that scripts can use with 'include :global "NAME"'. They are
        /// reloaded when they change, and must be the same on all nodes.
        global: Option<PathBuf> = None,
        /// Header fields that no script can add or delete (addheader, deleteheader), such as "X-Verified". Received and Auto-Submitted
        /// are never deleted.
        protected_headers: Vec<String> = Vec::new(),
        /// Maximum size of a script uploaded by ManageSieve, up to 2M.
        max_script_size: Size = Size::mebibytes(1),
        /// Maximum actions for one message.
        max_actions: u32 = 32,
        /// Maximum redirects of one message. 0 forbids redirects.
        max_redirects: u32 = 4,
        /// Whether a redirect has the recipient as its envelope sender, so that it passes SPF.
        redirect_from_recipient: bool = false,
        /// Whether a vacation reply has the recipient as its envelope sender, instead of the null sender.
        vacation_from_recipient: bool = false,
        /// Whether vacation replies only to mail that names the user in To or Cc.
        vacation_check_recipient: bool = true,
        /// Directory of the programs that the operator's scripts may run with vnd.dovecot.pipe.
        pipe_dir: Option<PathBuf> = None,
        /// The same for vnd.dovecot.filter.
        filter_dir: Option<PathBuf> = None,
        /// The same for vnd.dovecot.execute.
        execute_dir: Option<PathBuf> = None,
        /// The time after which such a program is killed.
        program_timeout: Duration = seconds(10 * SECOND),
        /// The ManageSieve URL for the IMAPSIEVE capability. If set, users can run their own scripts on IMAP
        /// events.
        imap_url: Option<String> = None,
        /// The header field that spamtest reads.
        spamtest: ScoreHeader = ScoreHeader::default(),
        /// The header field that virustest reads.
        virustest: ScoreHeader = ScoreHeader::default(),
        /// Scripts and programs that run on IMAP events, for example to train a spam filter.
        imap: Tables<ImapSieve> = Tables::default(),
    }
}

section! {
    /// `[sieve.spamtest]` and `[sieve.virustest]`
    ScoreHeader requires [] {
        /// The field's name, optionally with a colon and a regular expression whose first group is the value.
        header: Option<String> = None,
        /// "score" (a number), "strlen" (the value's length) or "text".
        kind: ScoreType = ScoreType::Score,
        /// The value that means certain spam or a certain virus, such as "5.0", or a field to read it from.
        max: String = "10".to_owned(),
        /// text: the value for each result, starting with result 0.
        texts: Vec<String> = Vec::new(),
    }
}

section! {
    /// `[[sieve.imap]]`
    ImapSieve requires [] {
        /// The mailbox that has received the message. It may contain *.
        mailbox: String = "*".to_owned(),
        /// Mailboxes to which the entry does not apply, such as "Trash".
        except: Vec<String> = Vec::new(),
        /// The mailbox from which the message must have been copied or moved.
        from: Option<String> = None,
        /// "APPEND", "COPY" (which includes MOVE) and "FLAG".
        causes: Vec<ImapCause> = vec![ImapCause::Append, ImapCause::Copy],
        /// A script to run before the user's own.
        before: Option<ScriptSource> = None,
        /// A script to run after the user's own.
        after: Option<ScriptSource> = None,
        /// A program that gets the message on standard input: its absolute path and its arguments, which may
        /// contain %u, %n and %d.
        command: Vec<String> = Vec::new(),
    }
}

section! {
    /// `[acl]`
    Acl requires [] {
        /// Whether users see mailboxes that others share with them.
        enabled: bool = true,
        /// Prefix of the shared namespace. With "shared", bob's mailboxes appear as
        /// shared/bob@example.org/NAME. Must be the same on all nodes and at all sites.
        prefix: String = "shared".to_owned(),
        /// Accounts whose mailboxes are listed for every user with the right to see them. Mailboxes of other
        /// accounts are listed only for users named in their ACLs.
        public: Vec<String> = Vec::new(),
    }
}

section! {
    /// `[quirks]`
    Quirks requires [] {
        /// Format of POP3 UIDLs: %u is the UID and %v the UIDVALIDITY, with printf-style modifiers (%08Xu).
        /// The default is Dovecot's. A format with %f (file name) or %g (GUID) must be set before mail is
        /// adopted, because those UIDLs are stored during adoption.
        pop3_uidl_format: String = "%08Xu%08Xv".to_owned(),
        /// Hierarchy separator shown to IMAP clients: "/" or ".". Clients of a Dovecot or Courier Maildir may
        /// have cached names with ".", and treat mailboxes as new if it changes. Must be the same on all
        /// nodes of a site.
        imap_separator: Separator = Separator::Slash,
        /// Whether IMAP clients see all other mailboxes below INBOX, as in "INBOX.Sent". Use it when
        /// migrating from Courier, or from Dovecot with `prefix = INBOX.`. Sieve scripts may use names with
        /// or without the prefix. Must be the same on all nodes of a site.
        imap_below_inbox: bool = false,
        /// Whether to allow only one POP3 session per account at a time (RFC 1939 §3). Dovecot allows several
        /// by default.
        pop3_lock: bool = true,
        /// Dovecot's imap_client_workarounds: "delay-newmail", "tb-lsub-flags" and "tb-extra-mailbox-sep". The
        /// last is always in effect.
        imap_workarounds: Vec<ImapWorkaround> = Vec::new(),
        /// Dovecot's pop3_client_workarounds: "outlook-no-nuls" and "oe-ns-eoh".
        pop3_workarounds: Vec<Pop3Workaround> = Vec::new(),
        /// IMAP capabilities that are neither offered nor enabled, such as ["UTF8=ACCEPT", "IMAP4rev2"]. These two
        /// change how mailbox names are spelled, so hide them if the previous server lacked them. An edge hides
        /// its own list and that of the full nodes.
        hidden_capabilities: Vec<String> = Vec::new(),
    }
}

impl Listen {
    /// The listeners of the mail protocols and of the services for MTAs, each with its key.
    pub fn all(&self) -> impl Iterator<Item = (&'static str, &Listener)> {
        let Self { imap, imaps, pop3, pop3s, lmtp, managesieve, sasl, quota_policy, admin_http: _, peer: _ } =
            self;
        let names = ["imap", "imaps", "pop3", "pop3s", "lmtp", "managesieve", "sasl", "quota_policy"];
        let lists = names.into_iter().zip([imap, imaps, pop3, pop3s, lmtp, managesieve, sasl, quota_policy]);
        lists.flat_map(|(name, list)| list.iter().map(move |listener| (name, listener)))
    }
}

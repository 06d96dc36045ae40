//! Every key there is, with its sentence. What stands above a key here is what `roost config show --defaults` prints.

use std::path::PathBuf;
use std::time::Duration;

use auth::passdb::Network;

use crate::listener::Listener;
use crate::location::MailLocation;
use crate::section::{Tables, reserved, section};
use crate::value::{
    DeliveryHeader, Direction, Driver, Durability, Endpoint, LogFormat, LogLevel, MailFormat, Mechanism,
    Plaintext, Purpose, ReplicationMode, Separator, SiteRole, Size, TlsVersion,
};

const SECOND: u64 = 1;
const MINUTE: u64 = 60;

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

section! {
    /// A whole configuration file.
    Config requires [] {
        /// This node, alone.
        node: Node = Node::default(),
        /// Where mail lies and how.
        mail: Mail = Mail::default(),
        /// Where to listen: each a list of "addr:port" or "unix:/path"; absent = not served. A table gives a UNIX socket its permissions:
        /// { address = "unix:/path", user = "postfix", group = "postfix", mode = "0660" }.
        listen: Listen = Listen::default(),
        /// Certificates. Reloaded when the files change; absent = self-signed, with a warning.
        tls: Tls = Tls::default(),
        /// Who may log in, and how.
        auth: Auth = Auth::default(),
        /// The nodes of this site.
        cluster: Cluster = Cluster::default(),
        /// Other sites.
        replication: Replication = Replication::default(),
        /// How much an account may hold.
        quota: Quota = Quota::default(),
        /// Delivery by LMTP.
        lmtp: Lmtp = Lmtp::default(),
        /// What Sieve scripts can do beside filing.
        sieve: Sieve = Sieve::default(),
        /// Full-text search: nothing to set yet.
        search: Search = Search,
        /// Mailboxes that users share with each other.
        acl: Acl = Acl::default(),
        /// Bounds on what a client may ask for.
        limits: Limits = Limits::default(),
        /// What is logged, to standard error.
        log: Log = Log::default(),
        /// Who may read /metrics and the status page.
        metrics: Metrics = Metrics::default(),
        /// Manners of other servers that old clients rely on.
        quirks: Quirks = Quirks::default(),
    }
}

section! {
    /// `[node]`
    Node requires [] {
        /// Number of this node, 1 to 255, unique in the site.
        id: u8 = 1,
        /// Name in logs and for the other nodes; not set = the site's name and the number.
        name: Option<String> = None,
        /// What this node gets of the site's accounts, 1 to 1000: one of 200 owns twice as many as one of 100.
        weight: u16 = 100,
        /// LOCAL disk: Raft log and state, caches. Never on the shared filesystem.
        state_dir: PathBuf = "/var/lib/roost".into(),
        /// Where `roost` commands talk to this node.
        admin_socket: PathBuf = "/run/roost/admin.sock".into(),
        /// user or user:group, taken on after binding; required when started as root.
        run_as: Option<String> = None,
    }
}

section! {
    /// `[mail]`
    Mail requires [] {
        /// Local or NFS; the same tree on every node of the site.
        root: PathBuf = "/srv/mail".into(),
        /// Format of new accounts: "maildir", "mdbox" (many messages in a file) or "sdbox" (a file for each). An account that has mail
        /// stays as it is. Other programs may put mail into a Maildir only.
        format: MailFormat = MailFormat::Maildir,
        /// An account's home, below root: of {domain}, {local}, {user} and {hash:N} (N hexadecimal digits).
        account_dir: String = "{domain}/{local}".to_owned(),
        /// A cheaper volume for old mail of mdbox and sdbox accounts, which `roost altmove` moves there; homes lie below it as below
        /// root. Under the same name on every node of the site.
        alternative: Option<PathBuf> = None,
        /// Dovecot's mail_location, only where existing accounts lie otherwise: "mdbox:~/store:ALT=/old/%d/%n", with LAYOUT= and ALT=.
        /// It applies to an account that has a store there and has never had mail in another one.
        location: Option<MailLocation> = None,
        /// "fsync": an acknowledged change is on stable storage. "relaxed": it may be lost with the machine.
        durability: Durability = Durability::Fsync,
        /// How soon clients that wait are told what other programs did in the Maildir that they have selected; "0s": not at
        /// all before they ask, so that idle sessions cost a file server nothing.
        observe: Duration = seconds(10 * SECOND),
        /// How long a deleted mailbox can be brought back with its messages (`roost mailbox undelete`), which take room on the volume until
        /// then and count for no quota; "0s": not at all.
        hold: Duration = seconds(7 * 24 * 60 * 60 * SECOND),
        /// How long an expunged message can be brought back (`roost undelete`). Where people fetch their mail and delete it, all mail takes room
        /// for so long; when the volume is nearly full it goes when the account is next used. "0s": not at all.
        hold_expunged: Duration = seconds(0),
        /// Whether expunged messages give back their room in an mdbox or sdbox that Dovecot left. Set it when no Dovecot will open those
        /// stores again: from then on the way back is `roost release` alone.
        purge_adopted: bool = false,
        /// What separates user and detail in a recipient's address; empty = addresses have no detail.
        recipient_delimiter: String = "+".to_owned(),
        /// What the mailbox of one name is for in every account, as Dovecot's mailbox { } says it. The same on all nodes and at all sites.
        mailbox: Tables<Mailbox> = Tables::default(),
    }
}

section! {
    /// `[[mail.mailbox]]`
    Mailbox requires ["name"] {
        /// With "/" between levels, and without a prefix: "Sent".
        name: String = String::new(),
        /// What clients are told it is for: "archive", "drafts", "junk", "sent" or "trash". A mailbox that never had a special use gets
        /// it, and keeps it; what a user has chosen stays.
        special_use: Option<Purpose> = None,
        /// Whether it is made, and subscribed, where an account never had it. One that its user deleted is not made again.
        create: bool = false,
    }
}

section! {
    /// `[listen]`
    Listen requires [] {
        /// IMAP, with STARTTLS.
        imap: Vec<Listener> = Vec::new(),
        /// IMAP in TLS from the first byte.
        imaps: Vec<Listener> = Vec::new(),
        /// POP3, with STLS.
        pop3: Vec<Listener> = Vec::new(),
        /// POP3 in TLS from the first byte.
        pop3s: Vec<Listener> = Vec::new(),
        /// Mail comes in here.
        lmtp: Vec<Listener> = Vec::new(),
        /// ManageSieve, with STARTTLS: users put their Sieve scripts here. Clients look at port 4190.
        managesieve: Vec<Listener> = Vec::new(),
        /// Dovecot's auth-client protocol: Postfix and Exim have passwords checked here. Loopback or a UNIX socket.
        sasl: Vec<Listener> = Vec::new(),
        /// /metrics, /healthz, /readyz and / (status page); a token unless loopback.
        admin_http: Vec<Endpoint> = Vec::new(),
        /// Node to node and site to site, mutual TLS.
        peer: Option<Endpoint> = None,
    }
}

section! {
    /// `[tls]`
    Tls requires [] {
        /// PEM file with the certificate and those that signed it.
        certificate: Option<PathBuf> = None,
        /// PEM file with its key.
        key: Option<PathBuf> = None,
        /// The oldest TLS spoken: "1.2" or "1.3".
        min_version: TlsVersion = TlsVersion::V12,
        /// Another certificate for clients that ask for this name.
        sni: Tables<Sni> = Tables::default(),
    }
}

section! {
    /// `[[tls.sni]]`
    Sni requires ["name", "certificate", "key"] {
        /// The name that clients ask for. "*.example.org" matches one label.
        name: String = String::new(),
        /// PEM file with the certificate and those that signed it.
        certificate: PathBuf = PathBuf::new(),
        /// PEM file with its key.
        key: PathBuf = PathBuf::new(),
    }
}

section! {
    /// `[auth]`
    Auth requires [] {
        /// SASL mechanisms: PLAIN, LOGIN, SCRAM-SHA-256, SCRAM-SHA-1. SCRAM is offered only while every user's stored
        /// password can serve it ({SCRAM-SHA-256} or {PLAIN}): clients prefer it, and others would be locked out.
        mechanisms: Vec<Mechanism> = vec![Mechanism::Plain, Mechanism::Login, Mechanism::ScramSha256],
        /// Where passwords may cross the wire without TLS: "never", "loopback" or "always".
        plaintext_without_tls: Plaintext = Plaintext::Loopback,
        /// The domain of users who name none.
        default_realm: Option<String> = None,
        /// What the first failed login of an address waits; each further one waits twice as long.
        failure_delay: Duration = seconds(2 * SECOND),
        /// The longest wait.
        failure_delay_max: Duration = seconds(15 * SECOND),
        /// One failure is forgiven after so long without another.
        failure_forgive: Duration = seconds(MINUTE),
        /// Networks of webmail servers and proxies, such as "10.0.0.0/8". There, one user's failed logins do not delay another user,
        /// and limits.connections_unauthenticated does not apply.
        trusted_networks: Vec<Network> = Vec::new(),
        /// Password hashes computed at the same time; 0 = as many as there are processors.
        hashes_max: u32 = 0,
        /// User databases, asked in order; the first that knows the user decides.
        passdb: Tables<PassdbEntry> = Tables::default(),
    }
}

section! {
    /// `[[auth.passdb]]`
    PassdbEntry requires ["driver"] {
        /// "passwd-file" or "static".
        driver: Driver = Driver::PasswdFile,
        /// passwd-file: the file, in Dovecot's syntax: user:{SCHEME}hash:uid:gid::home::extra
        path: Option<PathBuf> = None,
        /// passwd-file: the scheme of a hash without {SCHEME}; not set = CRYPT, which goes by the hash's own prefix.
        default_scheme: Option<String> = None,
        /// static: everybody's password, plain or as {SCHEME}hash.
        password: Option<String> = None,
        /// static: the users there are; not set = whoever is asked for.
        users: Option<Vec<String>> = None,
    }
}

section! {
    /// `[cluster]`
    Cluster requires [] {
        /// This node's site.
        site: String = "a".to_owned(),
        /// Node session; take-over of a dead node's accounts starts after it.
        lease: Duration = seconds(5 * SECOND),
        /// How long sessions go on read-only, and are told so, when the lease is over because the site has no majority; then
        /// they end. "0s" = they end at once.
        frozen_read_max: Duration = seconds(MINUTE),
        /// Raft groups that share the accounts; fixed when the site is founded. 8 is enough for 10 million accounts.
        groups: u16 = 1,
        /// The voters of this site; none or one = embedded single-node Raft. A site of new members forms by itself when a
        /// majority is up.
        member: Tables<Member> = Tables::default(),
        /// Certificates between nodes; several members need them. Absent: made once under node.state_dir, for a node alone.
        tls: ClusterTls = ClusterTls::default(),
    }
}

section! {
    /// `[[cluster.member]]`
    Member requires ["id", "peer"] {
        /// Its `node.id`.
        id: u8 = 0,
        /// Its `listen.peer`, as this node reaches it.
        peer: String = String::new(),
    }
}

section! {
    /// `[cluster.tls]`
    ClusterTls requires [] {
        /// The CA of node certificates.
        ca: Option<PathBuf> = None,
        /// This node's certificate.
        certificate: Option<PathBuf> = None,
        /// Its key.
        key: Option<PathBuf> = None,
        /// PEM file with certificates that count no longer, of nodes of any site: a node whose key was stolen is locked out at once by
        /// `cat a-2.pem >> revoked.pem` and SIGHUP at every other.
        revoked: Option<PathBuf> = None,
    }
}

section! {
    /// `[replication]`
    Replication requires [] {
        /// This site's own slot, 0 to 15. One that was another place's is never given again: accounts remember it.
        slot: u8 = 0,
        /// Takes in what other sites have, and serves nobody until `roost replication promote`.
        standby: bool = false,
        /// Whether users of a standby can look at their mail there by IMAP, and change nothing: to see that it is all there.
        standby_imap: bool = false,
        /// A node that begins to serve an account cannot tell a restart from a backup that was put back. Until every other site has said what it
        /// has seen, new mail is taken, and `false`: shown under much higher UIDs; `true`: not shown, so that no UID can be given twice.
        strict_uids: bool = false,
        /// Other sites that have the same accounts; none = a site alone.
        site: Tables<ReplicationSite> = Tables::default(),
        /// Users for whom an acknowledgement waits for something else; the first that names a user counts.
        accounts: Tables<ReplicationUsers> = Tables::default(),
    }
}

section! {
    /// `[[replication.site]]`
    ReplicationSite requires ["name", "slot", "peers"] {
        /// Its name there: `cluster.site`.
        name: String = String::new(),
        /// Its slot there: `replication.slot`.
        slot: u8 = 0,
        /// The CA of that site's node certificates; absent = the same as cluster.tls.ca.
        ca: Option<PathBuf> = None,
        /// Its nodes' `listen.peer`.
        peers: Vec<String> = Vec::new(),
        /// What an acknowledgement waits for there: "async", "semi-prefer", "semi-require" or "standby".
        mode: ReplicationMode = ReplicationMode::Async,
        /// Whose accounts both sites have: "ada@example.org", or all of a domain: "*@example.org". Write the same at both.
        users: Vec<String> = vec!["*".to_owned()],
        /// "both"; "send": nothing is taken from there; or "receive": nothing is sent there.
        direction: Direction = Direction::Both,
        /// What that site may do to accounts here: "originate" changes, "relay" what other sites did (and this one, before it was put back to
        /// a backup), be the "home" that numbers new messages, send messages' "bodies".
        may: Vec<SiteRole> = vec![SiteRole::Originate, SiteRole::Relay, SiteRole::Home, SiteRole::Bodies],
        /// Octets a second that each node sends there at most; "0" = no limit. Single changes and short messages do not wait for it.
        bandwidth: Size = Size(0),
        /// Of these, what goes into comparing accounts, and into sending what a site lacks that no journal has any more.
        compare_bandwidth: Size = Size(0),
    }
}

section! {
    /// `[[replication.accounts]]`
    ReplicationUsers requires ["users", "mode"] {
        /// Who: "ada@example.org", or all of a domain: "*@example.org".
        users: Vec<String> = Vec::new(),
        /// What an acknowledgement waits for at any other site: "async", "semi-prefer" or "semi-require".
        mode: ReplicationMode = ReplicationMode::Async,
    }
}

section! {
    /// `[quota]`
    Quota requires [] {
        /// Bytes an account may hold; "0" = no limit. The user database can say otherwise of a user, in Dovecot's field quota_rule.
        storage: Size = Size(0),
        /// Messages an account may hold; 0 = no limit. The user database can say otherwise here, too.
        messages: u32 = 0,
        /// How far beyond storage, in percent of it, the last message that is delivered may go.
        grace_percent: u32 = 10,
        /// Whether the MTA is to try again when an account is full (452), instead of telling the sender (552).
        full_tempfail: bool = false,
    }
}

section! {
    /// `[lmtp]`
    Lmtp requires [] {
        /// Header fields added on top of each delivered message: "Return-Path", "Delivered-To" and "Received". Delivered-To is added only
        /// when the message has one recipient.
        headers: Vec<DeliveryHeader> = vec![DeliveryHeader::ReturnPath, DeliveryHeader::DeliveredTo],
    }
}

section! {
    /// `[sieve]`
    Sieve requires [] {
        /// The MTA that takes what scripts send on (redirect) and write (vacation, notify): "host:port", SMTP without TLS or login, as a
        /// local MTA takes it. Not set = such messages stay in INBOX, and nobody is written to.
        submission: Option<String> = None,
        /// Scripts that run for everybody, before the user's own: that runs if they leave the message to be kept. Each a file, read again
        /// when it changes; the same on all nodes.
        before: Vec<PathBuf> = Vec::new(),
        /// The same, after the user's own, if that leaves the message to be kept, or there is none.
        after: Vec<PathBuf> = Vec::new(),
        /// A directory of scripts, NAME.sieve, that others can use by 'include :global "NAME"'. Read as the others are.
        global: Option<PathBuf> = None,
        /// Header fields that no script can add or delete (addheader, deleteheader), such as "X-Verified". Received and Auto-Submitted
        /// are never deleted.
        protected_headers: Vec<String> = Vec::new(),
    }
}

reserved! {
    /// `[search]`
    Search
}

section! {
    /// `[acl]`
    Acl requires [] {
        /// Whether users see what others share with them.
        enabled: bool = true,
        /// Below which name: "shared" shows bob's mailboxes as shared/bob@example.org/NAME. The same on all nodes and at all sites.
        prefix: String = "shared".to_owned(),
        /// Accounts whose mailboxes are listed to everybody who may see them. Others are listed to those users that they name.
        public: Vec<String> = Vec::new(),
    }
}

section! {
    /// `[limits]`
    Limits requires [] {
        /// Largest message taken, by LMTP and by APPEND.
        message_size: Size = Size::mebibytes(64),
        /// Longest IMAP command without its literals.
        imap_line: Size = Size(64 << 10),
        /// Longest literal of an IMAP command other than APPEND's message.
        imap_literal: Size = Size(64 << 10),
        /// Connections of all protocols; fewer if the limit on open files is too low. LMTP may exceed it by a tenth.
        connections: u32 = 10_000,
        /// Sessions of one user, by protocol.
        connections_per_user: u32 = 50,
        /// Connections of one address that have not logged in.
        connections_unauthenticated: u32 = 100,
        /// Mailboxes in one account.
        mailboxes: u32 = 10_000,
        /// Part of the mail volume, in percent, that new mail leaves free: deliveries, APPEND and COPY are refused then, and
        /// deleting goes on.
        volume_reserve_percent: u32 = 2,
        /// Recipients of one LMTP transaction; further ones are told to come in another.
        recipients: u32 = 1000,
        /// How long a connection may be connected without logging in.
        login_timeout: Duration = seconds(MINUTE),
        /// Failed logins after which a connection is closed.
        login_attempts: u32 = 5,
        /// How long an IMAP session may stay silent. RFC 9051 §5.4 asks for 30 minutes at least.
        imap_idle_timeout: Duration = seconds(30 * MINUTE),
        /// How long a POP3 session may stay silent. RFC 1939 §3 asks for 10 minutes at least.
        pop3_idle_timeout: Duration = seconds(10 * MINUTE),
        /// How long a ManageSieve session may stay silent. RFC 5804 §1.1 asks for 30 minutes at least.
        managesieve_idle_timeout: Duration = seconds(30 * MINUTE),
        /// How long an LMTP connection may stay silent. RFC 5321 §4.5.3.2 asks for 5 minutes at least.
        lmtp_idle_timeout: Duration = seconds(5 * MINUTE),
        /// How long a client may take nothing of what we send before it is disconnected.
        output_stall: Duration = seconds(5 * MINUTE),
        /// How long running commands may go on after SIGTERM.
        drain_timeout: Duration = seconds(30 * SECOND),
    }
}

section! {
    /// `[log]`
    Log requires [] {
        /// "error", "warn", "info", "debug" or "trace".
        level: LogLevel = LogLevel::Info,
        /// "text" or "json".
        format: LogFormat = LogFormat::Text,
    }
}

section! {
    /// `[metrics]`
    Metrics requires [] {
        /// What a client of admin_http sends as `Authorization: Bearer ...`; required unless it listens on loopback only.
        token: Option<String> = None,
    }
}

section! {
    /// `[quirks]`
    Quirks requires [] {
        /// POP3 UIDL: %u is the UID and %v the UIDVALIDITY, each as printf writes it (%08Xu). Dovecot's default. With %f, the file's name, or %g, the GUID,
        /// set it before mail is taken over: what clients know messages by is stored then.
        pop3_uidl_format: String = "%08Xu%08Xv".to_owned(),
        /// What IMAP clients see between the levels of mailbox names: "/" or ".". Old clients took "." from a Maildir of Dovecot's or Courier's,
        /// and take a mailbox for a new one when it changes. The same at all nodes of a site.
        imap_separator: Separator = Separator::Slash,
        /// IMAP clients see all other mailboxes below INBOX: "INBOX.Sent". For those that come from Courier, or from a Dovecot with
        /// `prefix = INBOX.`. Sieve scripts may have names with it and without. The same at all nodes of a site.
        imap_below_inbox: bool = false,
        /// One POP3 session at a time for an account (RFC 1939 §3); Dovecot lets several in unless told otherwise.
        pop3_lock: bool = true,
    }
}

impl Listen {
    /// The listeners of the mail protocols and of SASL, each with its key.
    pub fn all(&self) -> impl Iterator<Item = (&'static str, &Listener)> {
        let Self { imap, imaps, pop3, pop3s, lmtp, managesieve, sasl, admin_http: _, peer: _ } = self;
        let names = ["imap", "imaps", "pop3", "pop3s", "lmtp", "managesieve", "sasl"];
        let lists = names.into_iter().zip([imap, imaps, pop3, pop3s, lmtp, managesieve, sasl]);
        lists.flat_map(|(name, list)| list.iter().map(move |listener| (name, listener)))
    }
}

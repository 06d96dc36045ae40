//! The keys for operating a node: its role and confinement, limits, logs, the management API and Lua.

use std::path::PathBuf;
use std::time::Duration;

use auth::passdb::SecretText;

use crate::keys::{MINUTE, SECOND, seconds};
use crate::section::{Tables, section};
use crate::value::{ApiScope, LogFormat, LogLevel, NodeRole, Size};

section! {
    /// `[node]`
    Node requires [] {
        /// ID of this node, 1 to 255, unique within the site.
        id: u8 = 1,
        /// "full", or "edge" for a node that only terminates TLS, runs logins and proxies sessions to the
        /// nodes in cluster.member.
        role: NodeRole = NodeRole::Full,
        /// Name shown in logs and to other nodes. Defaults to the site name followed by the node ID.
        name: Option<String> = None,
        /// This node's relative share of the site's accounts, 1 to 1000. A node with weight 200 owns twice as
        /// many as a node with weight 100.
        weight: u16 = 100,
        /// LOCAL disk directory for the Raft log, Raft state and caches. Never put it on the shared
        /// filesystem.
        state_dir: PathBuf = "/var/lib/roost".into(),
        /// UNIX socket on which this node accepts `roost` commands.
        admin_socket: PathBuf = "/run/roost/admin.sock".into(),
        /// The "user" or "user:group" to switch to after binding the listeners, by name or number. Required
        /// when started as root.
        run_as: Option<String> = None,
        /// With `true`, the node can use only the paths in this file and the system's files. If unset, a full
        /// node may use any path. In both cases it cannot gain privileges or execute files. `false` turns
        /// the sandbox off.
        sandbox: Option<bool> = None,
        /// Further directories that a sandboxed node may read and write, such as homes outside mail.root.
        sandbox_paths: Vec<PathBuf> = Vec::new(),
    }
}

section! {
    /// `[limits]`
    Limits requires [] {
        /// Maximum message size for LMTP and APPEND.
        message_size: Size = Size::mebibytes(64),
        /// Maximum length of an IMAP command, excluding literals.
        imap_line: Size = Size(64 << 10),
        /// Maximum size of an IMAP literal, other than the message in APPEND.
        imap_literal: Size = Size(64 << 10),
        /// Maximum connections across all protocols. It is reduced if the open file limit is too low. LMTP
        /// may exceed it by a tenth.
        connections: u32 = 10_000,
        /// Maximum sessions per user and protocol.
        connections_per_user: u32 = 50,
        /// Maximum searches and sorts that one user runs at a time. Further ones wait.
        user_searches: u32 = 4,
        /// The memory for the message reads of all of one user's sessions. Further reads wait.
        user_memory: Size = Size::mebibytes(64),
        /// Bytes of mail per second that one user may fetch and search while other users are active. "0"
        /// means no limit.
        user_read_rate: Size = Size::mebibytes(64),
        /// Maximum unauthenticated connections per address.
        connections_unauthenticated: u32 = 100,
        /// Maximum mailboxes per account.
        mailboxes: u32 = 10_000,
        /// Percentage of the mail volume to keep free. With less free space, deliveries, APPEND and COPY are
        /// refused, but deletion still works.
        volume_reserve_percent: u32 = 2,
        /// Maximum recipients per LMTP transaction. The MTA is asked to send the rest in another transaction.
        recipients: u32 = 1000,
        /// How long a connection may stay open without logging in.
        login_timeout: Duration = seconds(MINUTE),
        /// Failed logins after which a connection is closed.
        login_attempts: u32 = 5,
        /// Inactivity timeout for IMAP. RFC 9051 §5.4 asks for at least 30 minutes.
        imap_idle_timeout: Duration = seconds(30 * MINUTE),
        /// Inactivity timeout for POP3. RFC 1939 §3 asks for at least 10 minutes.
        pop3_idle_timeout: Duration = seconds(10 * MINUTE),
        /// Inactivity timeout for ManageSieve. RFC 5804 §1.1 asks for at least 30 minutes.
        managesieve_idle_timeout: Duration = seconds(30 * MINUTE),
        /// Inactivity timeout for LMTP. RFC 5321 §4.5.3.2 asks for at least 5 minutes.
        lmtp_idle_timeout: Duration = seconds(5 * MINUTE),
        /// A client that reads none of its pending output for this long is disconnected.
        output_stall: Duration = seconds(5 * MINUTE),
        /// How long running commands may continue after SIGTERM.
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
        /// The audit log, as JSON lines. The default is audit.jsonl in node.state_dir.
        audit: Option<PathBuf> = None,
    }
}

section! {
    /// `[metrics]`
    Metrics requires [] {
        /// Token that clients of admin_http must send as `Authorization: Bearer ...`. Required unless
        /// admin_http listens only on loopback, or there are api.tokens. A browser asks for it as a password.
        token: Option<String> = None,
    }
}

section! {
    /// `[api]`
    Api requires [] {
        /// Whether listen.admin_http uses TLS, with the certificates in `[tls]`.
        tls: bool = false,
        /// A bearer token. Without any, the API refuses every request. A reload applies changes.
        tokens: Tables<ApiToken> = Tables::default(),
    }
}

section! {
    /// `[[api.tokens]]`
    ApiToken requires ["name", "token", "scope"] {
        /// The client's name in the audit log.
        name: String = String::new(),
        /// At least 8 characters, or "file:PATH" or "env:NAME".
        token: Option<SecretText> = None,
        /// "read" allows only GET, and "admin" allows every request.
        scope: ApiScope = ApiScope::Read,
    }
}

section! {
    /// `[lua]`
    Lua requires [] {
        /// A script with any of the functions on_login, on_deliver and on_event. Changes apply at once.
        script: Option<PathBuf> = None,
        /// The time limit for one call of this script or of a Lua user database.
        timeout: Duration = seconds(5 * SECOND),
        /// The memory limit for one interpreter. Each script has up to 8.
        memory: Size = Size::mebibytes(32),
    }
}

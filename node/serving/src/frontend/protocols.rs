//! Creates the session state machine for each protocol, with options from the configuration.

use std::sync::Arc;

use account::access::{InboxName, PublicNamespace, SeenFlag, Sharing};
use codec::imap::MailboxNaming;
use config::{Config, DeliveryHeader, ImapWorkaround, Pop3Workaround};
use model::rights::Rights;
use model::{MailboxName, SiteId};
use replication::standby::Standby;
use session::export::{Protocol, ResumeError, SessionExport};
use session::imap::AnyoneReach;
use session::imap::{self, Imap};
use session::lmtp::{self, Lmtp};
use session::managesieve::{self, ManageSieve};
use session::pop3::{self, Pop3};
use session::{Connection, LoggedIn, PendingLogin, Session, Timeouts};

use crate::frontend::listener::{Engine, Protocol as Served, SessionFactory};
use crate::time;

/// The protocol of a `[listen]` key.
pub fn protocol(key: &'static str, config: &Config, standby: &Arc<Standby>) -> Served {
    let (name, engine) = match key {
        "imap" | "imaps" => ("imap", Engine::Session(imap(config, standby))),
        "pop3" | "pop3s" => ("pop3", Engine::Session(pop3(config))),
        "managesieve" => ("managesieve", Engine::Session(managesieve(config))),
        "jmap" | "jmaps" => ("jmap", Engine::Jmap),
        "submission" | "submissions" => (super::submission::PROTOCOL, Engine::Submission),
        _ => ("lmtp", Engine::Session(lmtp(config))),
    };
    Served { name, implicit_tls: matches!(key, "imaps" | "pop3s" | "jmaps" | "submissions"), engine }
}

/// Creates sessions for clients that have already authenticated, or were already being served, at another
/// node.
pub struct SessionAdmitter {
    imap: ImapOptions,
    pop3: pop3::Options,
    managesieve: managesieve::Options,
}

/// Builds the options for the protocols that can be proxied to this node.
pub fn admit(config: &Config, standby: &Arc<Standby>) -> SessionAdmitter {
    SessionAdmitter {
        imap: imap_options(config, standby),
        pop3: pop3_options(config),
        managesieve: managesieve_options(config),
    }
}

impl SessionAdmitter {
    /// Creates a session that starts by replying to the client's pending login.
    pub fn begin(
        &self,
        connection: Connection,
        logged_in: LoggedIn,
        login: &PendingLogin,
    ) -> Box<dyn Session> {
        match login {
            PendingLogin::Imap { tag } => {
                let now = time::now();
                let unix_s = time::unix_s();
                Box::new(Imap::handed_over(connection, self.imap.current(), now, unix_s, logged_in, tag))
            }
            PendingLogin::Visitor(visitor) => {
                let now = time::now();
                let unix_s = time::unix_s();
                let visitor = visitor.clone();
                Box::new(Imap::for_guest(connection, self.imap.current(), now, unix_s, logged_in, visitor))
            }
            PendingLogin::Pop3 => {
                Box::new(Pop3::handed_over(time::now(), connection, self.pop3.clone(), logged_in))
            }
            PendingLogin::ManageSieve { final_data } => {
                let logged_in = LoggedIn { final_data: final_data.clone(), ..logged_in };
                Box::new(ManageSieve::handed_over(time::now(), connection, self.managesieve, logged_in))
            }
        }
    }

    /// Restores an exported session, transparently to the client.
    pub fn resume(
        &self,
        connection: Connection,
        logged_in: LoggedIn,
        export: &SessionExport,
    ) -> Result<Box<dyn Session>, ResumeError> {
        Ok(match export.protocol()? {
            Protocol::Imap => {
                let now = time::now();
                let unix_s = time::unix_s();
                Box::new(Imap::resumed(connection, self.imap.current(), now, unix_s, logged_in, export)?)
            }
            Protocol::Pop3 => {
                Box::new(Pop3::resumed(time::now(), connection, self.pop3.clone(), logged_in, export)?)
            }
            Protocol::ManageSieve => {
                let now = time::now();
                let options = self.managesieve;
                Box::new(ManageSieve::resumed(now, connection, options, logged_in, export)?)
            }
        })
    }

    /// Creates the IMAP session that follows UNAUTHENTICATE.
    pub fn unauthenticated(&self, connection: Connection) -> Box<dyn Session> {
        Box::new(Imap::without_greeting(connection, self.imap.current(), time::now(), time::unix_s()))
    }

    /// Whether a POP3 session locks its maildrop exclusively.
    pub fn locks_maildrop(&self) -> bool {
        self.pop3.lock
    }
}

/// IMAP options, combined with the standby state when each session starts.
struct ImapOptions {
    all: imap::Options,
    standby: Arc<Standby>,
}

impl ImapOptions {
    fn current(&self) -> imap::Options {
        imap::Options { reads_only: self.standby.reason().is_some(), ..self.all.clone() }
    }
}

fn imap_options(config: &Config, standby: &Arc<Standby>) -> ImapOptions {
    let all = imap::Options {
        run_long: |work| tokio::task::block_in_place(work),
        timeouts: Timeouts {
            before_login: config.limits.login_timeout,
            idle: config.limits.imap_idle_timeout,
        },
        append_bytes_max: config.limits.message_size.0,
        line_bytes_max: bytes(config.limits.imap_line),
        literal_bytes_max: bytes(config.limits.imap_literal),
        login_failures_max: config.limits.login_attempts,
        site: if config.replication.site.is_empty() && !config.can_invite() {
            None
        } else {
            SiteId::new(config.replication.slot)
        },
        names: names(config),
        sharing: sharing(&config.acl),
        anyone: match config.acl.allow_anyone {
            None => AnyoneReach::OwnDomain,
            Some(true) => AnyoneReach::AllDomains,
            Some(false) => AnyoneReach::Nobody,
        },
        reads_only: false,
        workarounds: imap::Workarounds {
            delays_new_mail: config.quirks.imap_workarounds.contains(&ImapWorkaround::DelayNewmail),
            lsub_flags: config.quirks.imap_workarounds.contains(&ImapWorkaround::TbLsubFlags),
        },
        sieve_url: config.sieve.imap_url.as_deref().map(Arc::from),
        thread_rule: thread_rule(config),
    };
    ImapOptions { all, standby: Arc::clone(standby) }
}

pub fn thread_rule(config: &Config) -> account::ThreadRule {
    account::ThreadRule { all_markers_from_s: config.mail.reply_markers_from.map(config::Day::unix_s) }
}

/// How mailbox names are represented in IMAP, for clients and between nodes.
pub fn names(config: &Config) -> MailboxNaming {
    let separator = match config.quirks.imap_separator {
        config::Separator::Slash => '/',
        config::Separator::Dot => '.',
    };
    MailboxNaming { separator, below_inbox: config.quirks.imap_below_inbox, ..MailboxNaming::default() }
}

/// `None` if users see no other accounts.
pub fn sharing(acl: &config::Acl) -> Option<Arc<Sharing>> {
    let seen = |is_private| if is_private { SeenFlag::Private } else { SeenFlag::Shared };
    let namespace = |namespace: &config::PublicNamespace| {
        Some(PublicNamespace {
            prefix: MailboxName::new(&namespace.prefix).ok()?,
            user: namespace.user()?.as_str().into(),
            rights: Rights::parse(&namespace.rights).ok()?,
            seen: seen(namespace.private_seen),
        })
    };

    let sharing = Sharing {
        prefix: MailboxName::new(&acl.prefix).ok().filter(|_| acl.enabled),
        public: acl.public.clone(),
        seen: seen(acl.private_seen),
        inbox: if acl.explicit_inbox { InboxName::Explicit } else { InboxName::Root },
        namespaces: acl.namespace.iter().filter_map(namespace).collect(),
    };
    (sharing.prefix.is_some() || !sharing.namespaces.is_empty()).then(|| Arc::new(sharing))
}

fn imap(config: &Config, standby: &Arc<Standby>) -> SessionFactory {
    let options = imap_options(config, standby);
    Arc::new(move |connection: Connection| -> Box<dyn Session> {
        Box::new(Imap::new(connection, options.current(), time::now(), time::unix_s()))
    })
}

fn pop3_options(config: &Config) -> pop3::Options {
    pop3::Options {
        before_login: config.limits.login_timeout,
        idle: config.limits.pop3_idle_timeout,
        uidl_format: config.quirks.pop3_uidl_format.clone(),
        lock: config.quirks.pop3_lock,
        sets_seen: config.quirks.pop3_sets_seen,
        replaces_nuls: config.quirks.pop3_workarounds.contains(&Pop3Workaround::OutlookNoNuls),
        ends_headers: config.quirks.pop3_workarounds.contains(&Pop3Workaround::OeNsEoh),
        login_failures_max: config.limits.login_attempts,
    }
}

fn pop3(config: &Config) -> SessionFactory {
    let options = pop3_options(config);
    Arc::new(move |connection: Connection| -> Box<dyn Session> {
        Box::new(Pop3::new(time::now(), connection, options.clone()))
    })
}

fn managesieve_options(config: &Config) -> managesieve::Options {
    managesieve::Options {
        before_login: config.limits.login_timeout,
        idle: config.limits.managesieve_idle_timeout,
        script_bytes_max: config.sieve.max_script_size.0,
        login_failures_max: config.limits.login_attempts,
    }
}

fn managesieve(config: &Config) -> SessionFactory {
    let options = managesieve_options(config);
    Arc::new(move |connection: Connection| -> Box<dyn Session> {
        Box::new(ManageSieve::new(time::now(), connection, options))
    })
}

fn lmtp(config: &Config) -> SessionFactory {
    let adds = |field| config.lmtp.headers.contains(&field);
    let options = lmtp::Options {
        message_bytes_max: config.limits.message_size.0,
        recipients_max: config.limits.recipients as usize,
        idle: config.limits.lmtp_idle_timeout,
        trace: lmtp::TraceFields {
            return_path: adds(DeliveryHeader::ReturnPath),
            delivered_to: adds(DeliveryHeader::DeliveredTo),
            received: adds(DeliveryHeader::Received),
        },
    };
    Arc::new(move |connection: Connection| -> Box<dyn Session> {
        Box::new(Lmtp::new(time::now(), time::unix_s(), connection, options.clone()))
    })
}

fn bytes(size: config::Size) -> usize {
    usize::try_from(size.0).unwrap_or(usize::MAX)
}

//! Configuration of both servers, each tuned as its manual advises.

use jepsen::server::{Kind, Setup};

/// The storage format that both servers use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Maildir,
    Mdbox,
}

impl Format {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Maildir => "maildir",
            Self::Mdbox => "mdbox",
        }
    }

    pub(crate) fn dovecot_location(self) -> &'static str {
        match self {
            Self::Maildir => "maildir:~/Maildir",
            Self::Mdbox => "mdbox:~/mdbox",
        }
    }
}

/// The servers, in the order of the report and of the first round.
pub(crate) const BOTH: [Kind; 2] = [Kind::Dovecot, Kind::Roost];

pub(crate) fn name(kind: Kind) -> &'static str {
    match kind {
        Kind::Dovecot => "dovecot",
        Kind::Roost => "roost",
    }
}

/// Dovecot tuning: reused and pre-started processes, hibernation of idle sessions, and enough memory for
/// large mailboxes. No other program writes to the Maildirs, so Dovecot need not rescan them after each
/// change. With `mail_fsync = always` it syncs before acknowledging, as Roost does. Its default does not sync
/// flag changes.
const TUNED: &str = "mail_fsync = always\nmaildir_very_dirty_syncs = yes\ndefault_vsz_limit = 2G\ndefault_client_limit = 4096\n\
    imap_hibernate_timeout = 5s\n\
    service imap {\n  service_count = 256\n  process_min_avail = 2\n  process_limit = 2048\n\
    \x20 unix_listener imap-master {\n    mode = 0600\n  }\n}\n\
    service imap-hibernate {\n  unix_listener imap-hibernate {\n    mode = 0600\n  }\n}\n\
    service imap-login {\n  process_min_avail = 2\n}\n\
    service pop3 {\n  service_count = 256\n  process_min_avail = 2\n}\nservice pop3-login {\n  service_count = 0\n}\n\
    service lmtp {\n  process_min_avail = 2\n}\n";

/// The setup for measurements. Both servers acknowledge a change only once it is durable.
pub(crate) fn tuned(kind: Kind, format: Format) -> Setup {
    Setup {
        mail: format!("format = \"{}\"\n", format.as_str()),
        limits: "connections_per_user = 100\n".to_owned(),
        dovecot: format!("mail_location = {}\n{TUNED}", format.dovecot_location()),
        ..Setup::of(kind)
    }
}

/// The setup for generating an mdbox. It skips syncs, because the store can be generated again.
pub(crate) fn without_sync(kind: Kind) -> Setup {
    let tuned = tuned(kind, Format::Mdbox);
    Setup {
        mail: format!("{}durability = \"relaxed\"\n", tuned.mail),
        dovecot: format!("{}mail_fsync = never\n", tuned.dovecot),
        ..tuned
    }
}

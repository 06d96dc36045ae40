//! `[quirks]`: behaviour of other servers that existing clients rely on.

use crate::file::Reader;
use crate::key::OnRole::Used;
use crate::section::section;
use crate::value::{ImapWorkaround, Pop3Workaround, Separator};

const GREETING_BYTES_MAX: usize = 200;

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
        /// Whether QUIT sets \Seen on the messages that a POP3 client has retrieved, as in Dovecot.
        pop3_sets_seen: bool = false,
        /// Dovecot's imap_client_workarounds: "delay-newmail", "tb-lsub-flags" and "tb-extra-mailbox-sep". The
        /// last is always in effect.
        imap_workarounds: Vec<ImapWorkaround> = Vec::new(),
        /// Dovecot's pop3_client_workarounds: "outlook-no-nuls" and "oe-ns-eoh".
        pop3_workarounds: Vec<Pop3Workaround> = Vec::new(),
        /// IMAP capabilities that are neither offered nor enabled, such as ["UTF8=ACCEPT", "IMAP4rev2"]. These two
        /// change how mailbox names are spelled, so hide them if the previous server lacked them. An edge hides
        /// its own list and that of the full nodes.
        #[key(edge = Used)]
        hidden_capabilities: Vec<String> = Vec::new(),
        /// The text of the greeting in IMAP, POP3, ManageSieve and LMTP, for health checks that expect one, such as
        /// "Dovecot ready.".
        #[key(edge = Used)]
        greeting: Option<String> = None,
    }
}

/// Whether every protocol can carry this text. A bracket at its start would begin a response code.
pub fn is_greeting(text: &str) -> bool {
    (1..=GREETING_BYTES_MAX).contains(&text.len())
        && !text.starts_with('[')
        && text.chars().all(|c| c.is_ascii_graphic() || c == ' ')
}

pub(super) fn check(quirks: &Quirks, reader: &mut Reader<'_>) {
    if !is_uidl_format(&quirks.pop3_uidl_format) {
        let advice = "write a format with %u (UID), %f (file name) or %g (GUID), and optionally %v \
                      (UIDVALIDITY), such as \"%08Xu%08Xv\" or \"%v-%u\"; %m is not supported";
        reader.complain_at("quirks.pop3_uidl_format", advice);
    }

    if quirks.greeting.as_deref().is_some_and(|text| !is_greeting(text)) {
        let advice =
            format!("write 1 to {GREETING_BYTES_MAX} printable ASCII characters that do not start with [");
        reader.complain_at("quirks.greeting", advice);
    }

    for name in &quirks.hidden_capabilities {
        if codec::imap::capability::find(name).is_none() {
            let known: Vec<&str> = codec::imap::capability::optional().collect();
            let advice = format!("{name:?} cannot be hidden; choose from {}", known.join(", "));
            reader.complain_at("quirks.hidden_capabilities", advice);
        }
    }
}

/// Whether the format yields UIDLs that are printable, at most 70 characters long (RFC 1939 §7), and
/// different for each message. The length of a file name or GUID is checked when it is used.
fn is_uidl_format(format: &str) -> bool {
    let mut length = 0_usize;
    let mut is_unique = false;
    let mut rest = format;
    while let Some(c) = rest.chars().next() {
        rest = rest.get(c.len_utf8()..).unwrap_or_default();
        if c != '%' {
            if !c.is_ascii_graphic() {
                return false;
            }
            length += 1;
            continue;
        }

        let digits = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
        let (width, after) = rest.split_at(digits);
        let after = after.strip_prefix(['X', 'x']).unwrap_or(after);
        let width = if width.is_empty() { 0 } else { width.parse::<usize>().unwrap_or(usize::MAX) };
        match after.chars().next() {
            Some('u') => is_unique = true,
            // Dovecot truncates or converts a name that has a modifier, and Roost would not.
            Some('f' | 'g') if after.len() == rest.len() => is_unique = true,
            Some('v') => {}
            Some(_) | None => return false,
        }

        length = length.saturating_add(width.max(10));
        rest = after.get(1..).unwrap_or_default();
    }

    is_unique && length <= 70
}

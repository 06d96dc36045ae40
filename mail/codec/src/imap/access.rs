//! Types and response encoding for IMAP ACL (RFC 4314) and LIST-MYRIGHTS (RFC 8440).
//!
//! Identifiers are kept and echoed as the client wrote them. The session interprets them.
//!
//! Invariants:
//! - Encoded rights include the obsolete `c` and `d` wherever they apply, for RFC 2086 clients (RFC 4314
//!   §2.1.1).

use model::MailboxName;
use model::rights::{Right, Rights, RightsUpdate};

use super::encode::{Encoder, astring, crlf, put};
use super::mailbox::WireMailbox;

/// SETACL (RFC 4314 §3.1).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetAcl {
    pub mailbox: WireMailbox,
    /// A leading `-` denotes negative rights.
    pub identifier: String,
    pub change: RightsUpdate,
    pub rights: Rights,
}

/// One identifier and its rights in an ACL response. A response has at least one entry.
#[derive(Clone, Copy, Debug)]
pub struct AclEntry<'a> {
    pub identifier: &'a str,
    pub rights: Rights,
    pub is_first: bool,
    pub is_last: bool,
}

impl Encoder<'_> {
    /// Writes the next entry of `* ACL mailbox identifier rights ...` (RFC 4314 §3.6).
    pub fn acl(&mut self, mailbox: &MailboxName, entry: AclEntry<'_>) {
        if entry.is_first {
            put(self.buffer(), "* ACL ");
            self.mailbox(mailbox);
        }
        let out = self.buffer();
        put(out, format_args!(" {} {}", astring(entry.identifier), astring(&letters(entry.rights))));
        if entry.is_last {
            crlf(out);
        }
    }

    /// Writes `* LISTRIGHTS mailbox identifier always optional ...` (RFC 4314 §3.7).
    ///
    /// The identifier has the rights in `always` regardless of the ACL. Each other right can be granted
    /// independently.
    pub fn list_rights(&mut self, mailbox: &MailboxName, identifier: &str, always: Rights) {
        put(self.buffer(), "* LISTRIGHTS ");
        self.mailbox(mailbox);
        let out = self.buffer();
        let always = letters(always);
        put(out, format_args!(" {} {}", astring(identifier), astring(&always)));
        for letter in letters(Rights::ALL).chars().filter(|letter| !always.contains(*letter)) {
            put(out, format_args!(" {letter}"));
        }
        crlf(out);
    }

    /// Writes `* MYRIGHTS mailbox rights` (RFC 4314 §3.8).
    pub fn my_rights(&mut self, mailbox: &MailboxName, rights: Rights) {
        put(self.buffer(), "* MYRIGHTS ");
        self.mailbox(mailbox);
        let out = self.buffer();
        put(out, format_args!(" {}", astring(&letters(rights))));
        crlf(out);
    }
}

/// Formats rights and adds the RFC 2086 aliases: `d` for `t` or `e`, and `c` for `k` or `x` (RFC 4314
/// §2.1.1).
fn letters(rights: Rights) -> String {
    let mut letters = rights.to_string();
    let obsolete = [('c', [Right::Create, Right::Delete]), ('d', [Right::Trash, Right::Expunge])];
    letters
        .extend(obsolete.iter().filter(|(_, of)| rights.contains_any(Rights::of(of))).map(|(old, _)| *old));
    letters
}

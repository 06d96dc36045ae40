//! Progress of a verification, saved so that an interrupted run can resume.
//!
//! Invariants:
//! - It covers only messages that were read and found intact, so a resumed run finds every problem again.
//! - It stays valid when the account changes, because a new message gets a UID above all those already read.
//!
//! The format is text: the start time in UNIX seconds, then a line `MAILBOX-ID UIDVALIDITY UID` for each
//! mailbox.

use std::collections::BTreeMap;
use std::fmt;

use model::{MailboxId, Uid};

use crate::snapshot::MailboxView;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifyProgress {
    /// When the verification first started.
    pub began_unix_s: i64,
    /// For each mailbox, its UIDVALIDITY and the UID up to which it is verified.
    verified: BTreeMap<MailboxId, (u32, u32)>,
}

impl VerifyProgress {
    pub(crate) fn new(began_unix_s: i64) -> Self {
        Self { began_unix_s, verified: BTreeMap::new() }
    }

    /// Returns `None` if the text is malformed.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let mut lines = std::str::from_utf8(text).ok()?.strip_suffix('\n')?.lines();
        let began_unix_s = lines.next()?.parse().ok()?;
        let mailbox = |line: &str| {
            let [id, uid_validity, uid] = line.split(' ').collect::<Vec<_>>()[..] else { return None };
            Some((MailboxId::parse_hex(id)?, (uid_validity.parse().ok()?, uid.parse().ok()?)))
        };
        Some(Self { began_unix_s, verified: lines.map(mailbox).collect::<Option<_>>()? })
    }

    pub(crate) fn covers(&self, view: &MailboxView, uid: Uid) -> bool {
        let read = self.verified.get(&view.id);
        read.is_some_and(|(uid_validity, last)| {
            *uid_validity == view.uid_validity.get() && uid.get() <= *last
        })
    }

    /// Records that all messages of the mailbox up to `uid` are intact.
    pub(crate) fn advance(&mut self, view: &MailboxView, uid: Uid) {
        self.verified.insert(view.id, (view.uid_validity.get(), uid.get()));
    }
}

impl fmt::Display for VerifyProgress {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "{}", self.began_unix_s)?;
        for (id, (uid_validity, uid)) in &self.verified {
            writeln!(out, "{id} {uid_validity} {uid}")?;
        }
        Ok(())
    }
}

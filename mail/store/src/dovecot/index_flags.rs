//! Converts the flags, keywords and pending changes in a Dovecot index to Roost's types.

use std::ops::RangeInclusive;

use model::{Keyword, SystemFlag, SystemFlags};

use super::damage::DamageLog;
use super::fields::u32_at;
use super::index::{Index, IndexRow, KnownExtension, PendingChange};
use super::legacy::LegacyMailbox;

/// Converts index flag bits. The five IMAP system flags use the same bits in every index.
pub(super) fn flags(bits: u8) -> SystemFlags {
    SystemFlag::ALL.into_iter().filter(|flag| bits & *flag as u8 != 0).collect()
}

/// Maps a mailbox's keyword numbers to keywords.
pub(super) struct Keywords {
    names: Vec<Option<Keyword>>,
}

impl Keywords {
    pub(super) fn of(index: &Index, called: &str, damage: &mut DamageLog) -> Self {
        let mut name = |name: &str| {
            let keyword = Keyword::new(name);
            if keyword.is_none() {
                damage.report(
                    called,
                    format!("the keyword {name:?} is invalid; it is dropped from all messages"),
                );
            }
            keyword
        };
        Self { names: index.keywords.iter().map(|it| name(it)).collect() }
    }

    /// Returns a message's keywords, sorted by name.
    pub(super) fn of_message(&self, message: IndexRow<'_>) -> Vec<Keyword> {
        let mut all: Vec<Keyword> =
            message.keywords().filter_map(|number| self.names.get(number)?.clone()).collect();
        all.sort();
        all
    }
}

/// Applies a pending flag or keyword change, if it covers `uid`.
pub(super) fn apply_pending(
    request: &PendingChange,
    uid: u32,
    flags: &mut SystemFlags,
    keywords: &mut Vec<Keyword>,
) {
    match request {
        PendingChange::Flags { uids, add, remove } if uids.contains(&uid) => {
            for flag in SystemFlag::ALL {
                let is_named = |bits: &u8| bits & flag as u8 != 0;
                if is_named(add) || is_named(remove) {
                    flags.set(flag, is_named(add));
                }
            }
        }
        PendingChange::Keyword { uids, name, is_added } if uids.contains(&uid) => {
            keywords.retain(|keyword| !keyword.as_str().eq_ignore_ascii_case(name));
            if *is_added {
                keywords.extend(Keyword::new(name));
            }
        }
        PendingChange::NoKeywords(uids) if uids.contains(&uid) => keywords.clear(),
        PendingChange::Expunge(_)
        | PendingChange::Flags { .. }
        | PendingChange::Keyword { .. }
        | PendingChange::NoKeywords(_) => {}
    }
}

/// Determines for which messages of a dbox mailbox Dovecot uses the stored POP3 UIDL and order. Other
/// messages may carry values from the mailbox they were copied from, which POP3 clients never saw.
pub(super) struct Pop3 {
    flags: u8,
    last_uidl: Option<u32>,
}

impl Pop3 {
    const HAS_UIDLS: u8 = 1;
    const HAS_ORDERS: u8 = 2;

    pub(super) fn of(index: &Index) -> Self {
        let flags = index.header(KnownExtension::DboxHeader).get(20).copied().unwrap_or(0);
        Self { flags, last_uidl: u32_at(index.header(KnownExtension::Pop3Uidl), 0) }
    }

    pub(super) fn has_uidl(&self, uid: u32) -> bool {
        self.flags & Self::HAS_UIDLS != 0 && self.last_uidl.is_none_or(|last| uid <= last)
    }

    pub(super) fn has_order(&self) -> bool {
        self.flags & Self::HAS_ORDERS != 0
    }
}

/// Logged expunges that the next program to open the mailbox must apply.
pub(super) struct PendingExpunges<'a> {
    requests: Vec<&'a RangeInclusive<u32>>,
}

impl<'a> PendingExpunges<'a> {
    pub(super) fn of(pending: &'a [PendingChange]) -> Self {
        let expunge = |request: &'a PendingChange| match request {
            PendingChange::Expunge(uids) => Some(uids),
            PendingChange::Flags { .. } | PendingChange::Keyword { .. } | PendingChange::NoKeywords(_) => {
                None
            }
        };
        Self { requests: pending.iter().filter_map(expunge).collect() }
    }

    pub(super) fn has(&self, uid: u32) -> bool {
        self.requests.iter().any(|uids| uids.contains(&uid))
    }

    /// Raises the highest modseq if any expunge is pending, because clients must learn of it.
    pub(super) fn raise_modseq(&self, mailbox: &mut LegacyMailbox) {
        mailbox.highest_modseq = mailbox.highest_modseq.saturating_add(u64::from(!self.requests.is_empty()));
    }
}

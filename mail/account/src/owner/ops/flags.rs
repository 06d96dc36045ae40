//! Setting and clearing flags.
//!
//! `STORE FLAGS (...)` is journaled as the flags that it sets and clears on each message, relative to the
//! state at that time (conflict table row 9). Messages with the same change share one operation.

use std::collections::BTreeMap;

use model::rights::Right;
use model::{EntryId, Flag, Op, SystemFlag};

use crate::api::now::Now;
use crate::api::{EditFlags, FlagEdit, Refused, Reply};
use crate::owner::ops::copy_move::all_flags;
use crate::owner::{OP_ENTRIES_MAX, Owner};
use crate::snapshot::MessageView;

/// The flags to set and the flags to clear on one message, both sorted.
type FlagDiff = (Vec<Flag>, Vec<Flag>);

impl Owner {
    /// With a `reader`, `\Seen` stands for that user's private flag.
    pub(crate) fn edit_flags(
        &mut self,
        now: Now,
        edit: &EditFlags,
        reader: Option<&str>,
    ) -> Result<Reply, Refused> {
        let mailbox = edit.mailbox.mailbox;
        let mut messages = self.messages(edit.mailbox, &edit.uids)?;
        if let Some(reader) = reader {
            self.show_private_seen(mailbox, reader, &mut messages)?;
        }
        if edit.edit != FlagEdit::Remove {
            self.check_keywords(&edit.flags)?;
        }

        let mut modified = Vec::new();
        let mut toggled = Vec::new();
        let mut changes: BTreeMap<FlagDiff, Vec<EntryId>> = BTreeMap::new();
        for message in &messages {
            // RFC 7162 §3.1.3: "the server MUST NOT perform the operation" on such a message.
            if edit.unchanged_since.is_some_and(|since| message.modseq > since) {
                modified.push(message.uid);
                continue;
            }

            let mut change = flag_diff(message, edit.edit, &edit.flags);
            if reader.is_some() && take_seen(&mut change) {
                toggled.push(message.uid);
            }
            if change.0.is_empty() && change.1.is_empty() {
                continue;
            }
            self.check_flags_after(message, &change)?;
            changes.entry(change).or_default().push(message.entry);
        }

        if !changes.is_empty() {
            let stamp = self.stamp(now);
            for ((set, clear), entries) in changes {
                self.issue_flags(stamp, &entries, &set, &clear);
            }
        }

        if let Some(reader) = reader {
            self.toggle_seen(now, mailbox, reader, toggled)?;
        }

        modified.sort();
        Ok(Reply::FlagsEdited { modified })
    }

    pub(crate) fn issue_flags(
        &mut self,
        stamp: model::Stamp,
        entries: &[EntryId],
        set: &[Flag],
        clear: &[Flag],
    ) {
        for entries in entries.chunks(OP_ENTRIES_MAX) {
            let entries = entries.to_vec();
            let set = set.to_vec();
            let clear = clear.to_vec();
            self.issue(stamp, Op::Flags { entries, set, clear });
        }
    }

    fn check_flags_after(&self, message: &MessageView, (set, clear): &FlagDiff) -> Result<(), Refused> {
        let limit = u64::from(self.setup.limits.message_keywords);
        let keywords = |flags: &[Flag]| crate::owner::ops::append::keywords(flags).count() as u64;
        let have = message.keywords.as_ref().map_or(0, |keywords| keywords.len() as u64);
        let after = (have + keywords(set)).saturating_sub(keywords(clear));
        if keywords(set) > 0 && after > limit {
            return Err(Refused::Limit { what: "keywords on a message", limit });
        }
        Ok(())
    }
}

/// Removes `\Seen` from a change. Returns whether it was there.
fn take_seen((set, clear): &mut FlagDiff) -> bool {
    let before = set.len() + clear.len();
    for flags in [&mut *set, &mut *clear] {
        flags.retain(|flag| *flag != Flag::System(SystemFlag::Seen));
    }
    set.len() + clear.len() < before
}

/// Computes the flags that an edit sets and clears on a message.
fn flag_diff(message: &MessageView, edit: FlagEdit, flags: &[Flag]) -> FlagDiff {
    let has = |flag: &Flag| match flag {
        Flag::System(flag) => message.flags.contains(*flag),
        Flag::Keyword(keyword) => {
            message.keywords.as_ref().is_some_and(|keywords| keywords.contains(keyword))
        }
    };
    let sorted = |mut flags: Vec<Flag>| {
        flags.sort();
        flags.dedup();
        flags
    };
    let missing = || sorted(flags.iter().filter(|flag| !has(flag)).cloned().collect());

    match edit {
        FlagEdit::Add => (missing(), Vec::new()),
        FlagEdit::Remove => (Vec::new(), sorted(flags.iter().filter(|flag| has(flag)).cloned().collect())),
        FlagEdit::Replace => {
            let unwanted = all_flags(message).into_iter().filter(|flag| !flags.contains(flag));
            (missing(), sorted(unwanted.collect()))
        }
        FlagEdit::ReplaceWithin(rights) => {
            let (mut set, mut clear) = flag_diff(message, FlagEdit::Replace, flags);
            for changed in [&mut set, &mut clear] {
                changed.retain(|flag| rights.contains(Right::to_change(flag)));
            }
            (set, clear)
        }
    }
}

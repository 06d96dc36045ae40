//! Messages that a former server's store had lost, wholly or in part, before it was taken over.
//!
//! One that is gone, and that its mailbox's index is sure of, is [lost](crate::lost) from its first moment: shown, so that no client drops what may be
//! the last copy. Other gone ones get no entry. Those, and those that are cut, are noted as metadata of Roost's own, for `roost verify` to name.
//!
//! Invariants
//! - It is noted before its mailbox is taken over completely, and stays until an operator accepts the loss.
//! - A note is about the files of one site, and counts under the UIDVALIDITY that it was noted for.

use std::collections::BTreeMap;
use std::path::Path;

use model::{MailboxId, MailboxName, Op, Uid};
use store::dovecot::Spoilt;
use store::format::inherited::Inherited;

use crate::door::Refused;
use crate::owner::Owner;
use crate::setup::Now;
use crate::snapshot::{MailboxView, MessageView};
use crate::verify::Problem;

/// With site, UIDVALIDITY and a number behind it. The value has UID, `cut` or `gone`, and the file, for each message; a NUL ends each.
const KEPT_UNDER: &str = "/private/vendor/roost/spoilt";
/// Messages in one value.
const NOTED_MAX: usize = 50;

impl Owner {
    /// `root`: of their store.
    pub(crate) fn note_spoilt(
        &mut self,
        now: Now,
        id: MailboxId,
        root: &Path,
        all: &[Spoilt],
    ) -> Result<(), Refused> {
        // What was removed here since the store was taken over first can have left it.
        if self.lost_state {
            return Ok(());
        }
        let line = |Spoilt { uid, file, is_cut, .. }: &Spoilt| {
            format!("{uid} {} {}\0", if *is_cut { "cut" } else { "gone" }, root.join(&**file).display())
        };
        for (number, some) in all.chunks(NOTED_MAX).enumerate() {
            let key = format!("{}{}/{number}", self.spoilt_here(), self.uid_validity(id)?.get());
            let value = Some(some.iter().map(line).collect::<String>().into_bytes());
            let stamp = self.stamp(now);
            self.issue(stamp, Op::Metadata { mailbox: Some(id), key, value });
        }
        Ok(())
    }

    /// Those that the mailbox still lacks, or still has a part of.
    pub(crate) fn spoilt_in(&self, name: &MailboxName, view: &MailboxView) -> Vec<Problem> {
        let Some(known) = self.image.state.mailbox(view.id) else { return Vec::new() };
        let under = format!("{}{}/", self.spoilt_here(), view.uid_validity.get());
        let problem = |line: &[u8]| {
            let mut words = std::str::from_utf8(line).ok()?.splitn(3, ' ');
            let (uid, is_cut) = (Uid::new(words.next()?.parse().ok()?)?, words.next()? == "cut");
            let (mailbox, file) = (name.as_str().to_owned(), words.next()?.to_owned());
            // The whole one may have come from another site.
            let is_from_there = |message: MessageView| {
                Inherited::place_of(&message.base).is_some_and(|its| file.ends_with(&*its.file))
            };
            view.by_uid(uid)
                .map_or(!is_cut, |message| is_cut && is_from_there(message))
                .then(|| Problem::Spoilt { mailbox, uid: uid.get(), file, is_cut })
        };
        let values = known.metadata().filter(|(key, _)| key.starts_with(&under));
        values.flat_map(|(_, value)| value.split(|octet| *octet == 0)).filter_map(problem).collect()
    }

    /// How many there are, by mailbox. With `accept` they are not named any more.
    pub(crate) fn spoilt(&mut self, now: Now, accept: bool) -> BTreeMap<MailboxName, u64> {
        let snapshot = self.snapshot();
        let counts = snapshot.mailboxes.iter().filter_map(|(name, entry)| {
            let count = self.spoilt_in(name, entry.view.as_ref()?).len() as u64;
            (count > 0).then(|| (name.clone(), count))
        });
        let counts: BTreeMap<_, _> = counts.collect();
        if accept && !counts.is_empty() {
            let under = self.spoilt_here();
            let state = &self.image.state;
            let keys =
                |id| crate::metadata::all(state, Some(id)).map(move |(key, _)| (Some(id), key.to_owned()));
            let notes: Vec<_> = state
                .mailboxes()
                .flat_map(|(id, _)| keys(id))
                .filter(|(_, key)| key.starts_with(&under))
                .collect();
            let stamp = self.stamp(now);
            for (mailbox, key) in notes {
                self.issue(stamp, Op::Metadata { mailbox, key, value: None });
            }
        }
        counts
    }

    fn spoilt_here(&self) -> String {
        format!("{KEPT_UNDER}/{}/", self.setup.site.slot())
    }
}

//! The return options of a search or sort: the ESEARCH response (RFC 4731, RFC 5267, RFC 9394) and the saved
//! result (RFC 5182).

use account::MailboxView;
use account::reader::query::uid_ranges;
use codec::imap::Tag;
use codec::imap::command::SearchReturn;
use codec::imap::response::SearchResult;
use model::{MailboxName, ModSeq, Uid};

use super::Imap;
use super::search::{Search, modseq_in};

impl Search {
    /// The highest mod-sequence of these matches, if the search has a MODSEQ key (RFC 7162 §3.1.5).
    pub(super) fn modseq_of(&self, uids: &[Uid]) -> Option<ModSeq> {
        modseq_in(&self.command.key)?;
        uids.iter().filter_map(|uid| Some(self.latest.flags_of(*uid)?.modseq)).max()
    }
}

impl Imap {
    /// `mailbox` is set for the ESEARCH command, which is silent about a mailbox without matches.
    pub(super) fn send_esearch(&mut self, tag: &Tag, search: &Search, mailbox: Option<MailboxName>) {
        let found = &search.found;
        let returns = search.command.returns.unwrap_or_default();
        let min = if returns.min { found.first().copied() } else { None };
        let max = if returns.max { found.last().copied() } else { None };
        let page = returns.partial.and_then(|range| found.get(range.within(found.len()))).unwrap_or_default();

        // If only some of the matches are returned, SAVE and MODSEQ cover only those.
        let some = [min.as_slice(), max.as_slice(), page].concat();
        let is_subset =
            !returns.all && !returns.count && (returns.min || returns.max || returns.partial.is_some());
        let covered = if is_subset { &some } else { found };
        if returns.save
            && let Some(selected) = self.selected()
        {
            selected.saved =
                if search.unreadable.is_none() { uid_ranges(covered.iter().copied()) } else { Vec::new() };
        }

        if returns == (SearchReturn { save: true, ..SearchReturn::default() })
            || (mailbox.is_some() && found.is_empty())
        {
            return;
        }

        let numbers = |uids: &[Uid]| numbers(uids, search.command.uid, &search.held);
        let result = SearchResult {
            min: numbers(min.as_slice()).pop(),
            max: numbers(max.as_slice()).pop(),
            count: returns.count.then_some(found.len() as u32),
            all: returns.all.then(|| numbers(found)),
            partial: returns.partial.map(|range| (range, numbers(page))),
            modseq: search.modseq_of(covered),
            mailbox: mailbox.map(|name| (name, search.held.uid_validity)),
            ..SearchResult::default()
        };
        self.encoder().esearch(tag, search.command.uid, &result);
    }
}

/// The UIDs as numbers if `by_uid`, and otherwise their sequence numbers in `held`.
pub(super) fn numbers(uids: &[Uid], by_uid: bool, held: &MailboxView) -> Vec<u32> {
    uids.iter()
        .filter_map(|uid| if by_uid { Some(uid.get()) } else { held.rank_of(*uid).ok().map(|rank| rank + 1) })
        .collect()
}

//! Translates mod-sequences for clients that move between sites.
//!
//! Each site assigns mod-sequences as changes become visible there. A peer reports its version vector
//! together with the highest mod-sequence that its clients can have seen. That determines which local changes
//! those clients know. A mod-sequence identifies its site, so there is one mapping for each peer.
//!
//! Invariants:
//! - If a client gets no update for a message or a vanished UID, its view of it already matches this site's.
//!   In any doubt, the client gets a full resynchronization.
//! - A mapping stays valid, because it covers only changes that were visible here before it was recorded.
//! - A record raises the mailbox's HIGHESTMODSEQ above the client's value from the peer, so the increase is
//!   durable.
//!
//! # Why the translation is sufficient
//!
//! Operations reach sites in different orders, sometimes through a third site. All that is known about a
//! client is the set of operations that its site had seen when it issued the mod-sequence. That set alone
//! determines the client's view ([`model::state`]). If the mod-sequence translates to K, then:
//!
//! 1. The client knows every operation that became visible here up to K. Its site had seen them at a
//!    mod-sequence no higher than the client's ([`PeerModSeqs::pairs`]).
//! 2. The client knows no operation that this site lacks ([`PeerModSeqs::level`]). Otherwise it gets a full
//!    resynchronization, because this site cannot tell which messages are affected.
//!
//! The two views therefore differ only in messages touched by operations that arrived here after K. For this
//! reason **every message that an operation touches gets a new mod-sequence, even if it looks unchanged**.
//! Every UID that the message has or loses, and is not visible under, is also recorded as vanished
//! (`PendingMessages::force_modseq`, [`withdrawn_uids`], [`superseded_uids`]). A client that asks for changes since K receives all of these.
//!
//! Unchanged messages matter with three sites. Suppose a message is flagged here. Site A sees that and clears
//! the flag. Site C has seen neither change and sets the flag a moment later. C's operation arrives here
//! first and changes nothing. A's arrives next, is older, and changes nothing either. But A's clients have
//! seen the message unflagged, and only C's operation can correct them. The same applies to a mailbox that
//! one site deletes and another renames.
//!
//! A merged state has no individual operations, so a client that does not know all of it gets a full
//! resynchronization ([`ModSeqMap::begins`]).
//!
//! # Assumptions
//!
//! A site that loses data reveals it by a new incarnation or a smaller version vector, and its mapping is
//! then discarded. One case shows neither sign: a site is restored from a full backup, lacks none of its own
//! operations, and regains the others from a third site before it reports here. A client that reads there in
//! between and then moves here is assumed to know what that site reported before the restore.
//!
//! A site that has lost its state continues above its earlier mod-sequences, by its own clock or that of the
//! peer that restores it. That fails only if its clock is behind by more than the outage lasted, and a third
//! site saw a later mod-sequence.

use std::collections::BTreeMap;

use model::op::{Append, QualifiedUid};
use model::{AccountState, Dot, EntryId, MailboxId, ModSeq, Op, SiteId, Stamp, VersionVector};
use serde::{Deserialize, Serialize};

use crate::api::now::Now;
use crate::api::{Refused, Reply};
use crate::owner::Owner;
use crate::owner::state::AccountImage;
use crate::snapshot::VisibleVersion;

/// Maximum pairs kept for each peer. Older ones are thinned out.
const PAIRS_MAX: usize = 64;
/// A client's mod-sequence may be wrong or forged. Unless a peer is known to have reached it, it may advance
/// the clock at most this far beyond the current time.
const AHEAD_MS_MAX: u64 = 5_000;

/// Counts clients that presented a peer site's mod-sequence.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TranslationCounts {
    /// Clients that got an incremental update.
    pub translated: u64,
    /// Clients that got a full resynchronization.
    pub full: u64,
}

/// Maps each peer's mod-sequences to local ones.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ModSeqMap {
    /// No translation may be lower than this. A state was merged at this point, with UIDs that were never
    /// visible here.
    begins: ModSeq,
    /// Has at most [`model::ids::SITES_MAX`] entries.
    sites: BTreeMap<SiteId, PeerModSeqs>,
}

/// The mapping for one peer site.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct PeerModSeqs {
    /// The peer's latest report.
    last: VisibleVersion,
    /// Pairs of peer and local mod-sequence, both ascending. A client with at least the first knows all local
    /// changes up to the second.
    pairs: Vec<(ModSeq, ModSeq)>,
    /// A client with at most this peer mod-sequence has seen nothing that this site lacks.
    level: ModSeq,
}

/// An unused field of checkpoint format 2, which released builds expect: the latest report, pairs, level and
/// start for a single peer.
pub(crate) type OldModSeqMap = (Option<(SiteId, VisibleVersion)>, Vec<(ModSeq, ModSeq)>, ModSeq, ModSeq);

impl ModSeqMap {
    /// An empty map that never translates to less than `begins`.
    pub(crate) fn starting_at(begins: ModSeq) -> Self {
        Self { begins, ..Self::default() }
    }

    /// The value to write into the unused checkpoint field.
    pub(crate) fn to_old_format(&self) -> OldModSeqMap {
        (None, Vec::new(), ModSeq::default(), self.begins)
    }

    /// Records a peer's report. `here` is the local version vector. Returns false if the report is outdated.
    fn record_report(&mut self, site: SiteId, shown: VisibleVersion, here: &VersionVector) -> bool {
        let new = |last: VisibleVersion| PeerModSeqs { last, pairs: Vec::new(), level: ModSeq::default() };
        let Some(known) = self.sites.get_mut(&site) else {
            self.sites.insert(site, new(shown));
            return true;
        };

        let life = |shown: &VisibleVersion| shown.seen.last_of(site).map(|dot| dot.rid());
        let before = life(&known.last);
        let now = life(&shown);
        if now < before || now == before && shown.modseq < known.last.modseq {
            return false;
        }

        if now == before && shown.seen.covers_all(&known.last.seen) {
            known.level = known.level(here);
            known.last = shown;
        } else {
            // The peer has lost data. Its clients may now have higher mod-sequences but know less.
            *known = new(shown);
        }
        true
    }

    /// Maps the mod-sequence of the peer's latest report to `known_to`.
    fn add_pair(&mut self, site: SiteId, known_to: ModSeq) {
        let Some(known) = self.sites.get_mut(&site) else { return };
        if known_to < self.begins || known.pairs.last().is_some_and(|(_, before)| *before >= known_to) {
            return;
        }

        let reported = known.last.modseq;
        known.pairs.pop_if(|(before, _)| *before == reported);
        known.pairs.push((reported, known_to));

        if known.pairs.len() > PAIRS_MAX {
            let mut number = 0;
            known.pairs.retain(|_| {
                number += 1;
                number > PAIRS_MAX / 2 || number % 2 == 1
            });
        }
    }

    /// The local mod-sequence up to which a client with this peer mod-sequence knows all changes. `None`
    /// requires a full resynchronization.
    fn known_to(&self, reported: ModSeq, here: &VersionVector) -> Option<ModSeq> {
        let known = self.sites.get(&site_of(reported)?).filter(|known| reported <= known.level(here))?;
        let after = known.pairs.partition_point(|(at, _)| *at <= reported);
        after.checked_sub(1).and_then(|at| known.pairs.get(at)).map(|(_, known_to)| *known_to)
    }

    /// Whether a client's mod-sequence is plausible enough to advance the clock.
    fn is_credible(&self, reported: ModSeq, now: Now) -> bool {
        let is_known = self.sites.values().any(|known| reported <= known.last.modseq);
        let ahead_ms = Stamp::from_u64(reported.0).unix_ms().saturating_sub(now.unix_ms());
        site_of(reported).is_some() && (is_known || ahead_ms <= AHEAD_MS_MAX)
    }
}

impl PeerModSeqs {
    /// The current level. It rises to the latest report once this site has all of that report's operations,
    /// from any source.
    fn level(&self, here: &VersionVector) -> ModSeq {
        if here.covers_all(&self.last.seen) { self.last.modseq } else { self.level }
    }
}

/// The site that issued a mod-sequence, or `None` if it is not a valid stamp.
fn site_of(reported: ModSeq) -> Option<SiteId> {
    let stamp = Stamp::from_u64(reported.0);
    (stamp.get() == reported.0).then(|| stamp.site())
}

impl Owner {
    /// Returns the counts since the last call.
    pub fn take_translation_counts(&mut self) -> TranslationCounts {
        std::mem::take(&mut self.replication.translations)
    }

    /// Accepts a peer's report of what its clients can see. The mapping is updated when the batch commits.
    pub(crate) fn receive_visible_version(&mut self, now: Now, site: SiteId, shown: VisibleVersion) {
        // Later local changes must be above every mod-sequence that the peer has issued. If its clock is too
        // far ahead, drop the report, so that no client can bring that time here.
        let received = self.receive_stamp(now, site, Stamp::from_u64(shown.modseq.0));
        self.replication.peer_visible = received.is_ok().then_some((site, shown));
    }

    pub(crate) fn update_modseq_map(&mut self) {
        let Some((site, shown)) = self.replication.peer_visible.take() else { return };
        let known_to = self.replication.outbound.known_to(&shown.seen, self.log.modseq());
        let AccountImage { state, view_builder, modseq_map, .. } = &mut self.image;
        if modseq_map.record_report(site, shown, state.version())
            && let Some(known_to) = known_to
            && view_builder.pending.is_complete(state)
        {
            modseq_map.add_pair(site, known_to);
        }
    }

    /// Translates a client's mod-sequence from a peer site. If the client `opens` the mailbox, HIGHESTMODSEQ
    /// is raised above that value.
    pub(crate) fn translate(
        &mut self,
        now: Now,
        mailbox: MailboxId,
        reported: ModSeq,
        opens: bool,
    ) -> Result<Reply, Refused> {
        let known_to = self.image.modseq_map.known_to(reported, self.image.state.version());
        let count = if known_to.is_some() {
            &mut self.replication.translations.translated
        } else {
            &mut self.replication.translations.full
        };
        *count += 1;

        let view = self.image.view_builder.view(&self.image.state, mailbox).ok_or(Refused::MailboxGone)?;
        // A full resynchronization also gets a new mod-sequence, so that the next site can translate it.
        let rises = opens && (known_to.is_none() || reported >= view.highest_modseq);
        if rises && self.image.modseq_map.is_credible(reported, now) {
            self.image.state.clock_mut().observe(Stamp::from_u64(reported.0));
            let stamp = self.stamp(now);
            // This empty operation only raises the mailbox's local mod-sequence.
            self.issue(stamp, Op::UidLate { mailbox, tags: Vec::new(), exposed_next: 0 });
        }
        Ok(Reply::Translated { known_to })
    }
}

/// A current or earlier UID of an entry in a mailbox.
pub(crate) type EntryUid = (EntryId, MailboxId, QualifiedUid);

/// The UIDs that an operation assigns without effect, because they were already withdrawn or the message has
/// a higher one.
pub(crate) fn superseded_uids(state: &AccountState, op: &Op) -> Vec<EntryUid> {
    let mut given = Vec::new();
    if let Some(Append { entry, mailbox, uid: Some(uid), .. }) = op.added() {
        given.push((*entry, *mailbox, *uid));
    } else if let Op::Move { entry, to, uid: Some(uid), .. } = op {
        given.push((*entry, *to, *uid));
    } else if let Op::AssignUid { uids } = op {
        let known = |entry: EntryId, tag: Dot| state.mailbox_of_tag(entry, tag);
        given.extend(uids.iter().filter_map(|(entry, tag, uid)| Some((*entry, known(*entry, *tag)?, *uid))));
    }
    given.retain(|(entry, mailbox, uid)| !state.uids_of(*entry).any(|has| has == (*mailbox, *uid)));
    given
}

/// The UIDs of messages that an operation removes, moves or renumbers, except the visible ones.
pub(crate) fn withdrawn_uids(image: &AccountImage, op: &Op) -> Vec<EntryUid> {
    let hidden = |entry: EntryId| {
        let shown = image.visible(entry).map(|(mailbox, message)| (mailbox, message.uid));
        let numbers = image.state.uids_of(entry);
        let hidden = numbers.filter(move |(mailbox, (_, uid))| shown != Some((*mailbox, *uid)));
        hidden.map(move |(mailbox, uid)| (entry, mailbox, uid))
    };
    if let Op::Move { entry, .. } = op {
        hidden(*entry).collect()
    } else if let Op::Expunge { entries } = op {
        entries.iter().flat_map(|(entry, _)| hidden(*entry)).collect()
    } else if let Op::AssignUid { uids } = op {
        uids.iter().flat_map(|(entry, ..)| hidden(*entry)).collect()
    } else {
        Vec::new()
    }
}

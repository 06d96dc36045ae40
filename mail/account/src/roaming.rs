//! Clients that go from one site to another (`replication.md` §2.1): what a mod-sequence that was told there means here.
//!
//! Each site numbers changes as they become visible there. With what it has seen it says which mod-sequence its clients can have been
//! told by then; from that follows how much of what became visible here they know. It is kept for each other site by itself: who told
//! a mod-sequence stands in it.
//!
//! Invariants
//! - Whoever is told nothing of a message, or of a number that is gone, knows it as it is shown here. What is not known for
//!   sure is "everything may be new".
//! - What is known stays true: it is about changes that were visible here before it became known.
//! - A mailbox's HIGHESTMODSEQ rises above what its client was told elsewhere, by a record, so that it stays there.
//!
//! # Why what a client is told is enough
//!
//! Operations come to sites in different orders, some through a third. So all that can be said of a client is which of them its
//! site had seen when it told it the mod-sequence; what the client shows follows from that set alone, as what is shown here follows
//! from ours ([`model::state`]). If we translate to K, then
//!
//! 1. it knows all operations that became visible here up to K: its site had seen them when it told no more than this client was
//!    told ([`Elsewhere::pairs`]);
//! 2. it knows none that is not here, whoever did it ([`Elsewhere::level`]). Else everything may be new to it: what we have not
//!    heard of we cannot name.
//!
//! So it differs from us by operations that came here after K, and by no others, and a message can look different to it only if one
//! of these is about that message. Therefore **whatever an operation is about is told anew with the mod-sequence at which it came,
//! also if it looks as before**, and every number that the message has or loses by it, and is not shown under, counts as vanished
//! then (`Awaited::tells`, [`taken`], [`given`]). A client that asks for what is above K hears of all of it.
//!
//! "Also if it looks as before" is what three sites need. A message is flagged here. Site A hears of it and takes the flag away. Site C,
//! which has heard of neither, flags the message a moment later. That comes here first: nothing to see. Then comes what A did, which
//! is older and changes nothing: again nothing to see. But A's clients were shown a message without the flag, and only C's operation,
//! which they do not know, can tell them. The same goes for a mailbox that one site deletes and another renames.
//!
//! What comes as a whole state is not told operation by operation: who does not know all of it is told everything
//! ([`Roaming::begins`]).
//!
//! # What is taken for granted
//!
//! A site that has lost something says so, by a new incarnation or by having seen less than before; what was known of its clients is
//! forgotten then. One case says neither: a site is put back to a backup of everything, lacks nothing of its own, and gets back from a
//! third site what others had done before we hear from it. Clients that read there in between, and come here, are believed to know
//! what that site had told us before.
//!
//! A site that has lost its state continues above the mod-sequences that it told before, by its own clock or by that of the peer that
//! restores it. That fails only if its clock is behind by more than the outage lasted, and a third site heard a later mod-sequence.

use std::collections::BTreeMap;

use model::op::{Append, NumberedUid};
use model::{AccountState, Dot, EntryId, MailboxId, ModSeq, Op, SiteId, Stamp, VersionVector};
use serde::{Deserialize, Serialize};

use crate::door::{Refused, Reply};
use crate::image::Image;
use crate::owner::Owner;
use crate::setup::Now;
use crate::snapshot::Shown;

/// Pairs that are kept for each other site; of older ones ever fewer.
const PAIRS_MAX: usize = 64;
/// Clients can be wrong about what they were told, or lie. Beyond what other sites are known to have told, the clock follows
/// them only so far ahead of the time.
const AHEAD_MS_MAX: u64 = 5_000;

/// Clients that came with a mod-sequence of another site.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Roamed {
    /// They were told what is new to them.
    pub translated: u64,
    /// They were told everything.
    pub full: u64,
}

/// What clients of other sites know of what is here.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Roaming {
    /// What became visible here before does not tell what other sites' clients lack: a state came, and with it numbers that
    /// were never shown here.
    begins: ModSeq,
    /// There are no more sites than [`model::ids::SITES_MAX`].
    sites: BTreeMap<SiteId, Elsewhere>,
}

/// What clients of one site know.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Elsewhere {
    /// What it said last of what it shows.
    last: Shown,
    /// Whoever was told at least the first there knows all that became visible here up to the second. Both ascend.
    pairs: Vec<(ModSeq, ModSeq)>,
    /// Whoever was told no more than this there has been shown nothing that is not here.
    level: ModSeq,
}

/// What earlier builds keep in this place, for one other site: its last words, pairs, level, and where they begin.
pub(crate) type Former = (Option<(SiteId, Shown)>, Vec<(ModSeq, ModSeq)>, ModSeq, ModSeq);

impl Roaming {
    /// Nothing is known of clients who don't know all that was visible here by then.
    pub(crate) fn from(begins: ModSeq) -> Self {
        Self { begins, ..Self::default() }
    }

    /// For builds that can't read this: nothing is known.
    pub(crate) fn as_former(&self) -> Former {
        (None, Vec::new(), ModSeq::default(), self.begins)
    }

    /// Takes in what a site says. `here`: what has been seen here by now. False: it said it before something that is known already.
    fn hear(&mut self, site: SiteId, shown: Shown, here: &VersionVector) -> bool {
        let new = |last: Shown| Elsewhere { last, pairs: Vec::new(), level: ModSeq::default() };
        let Some(known) = self.sites.get_mut(&site) else {
            self.sites.insert(site, new(shown));
            return true;
        };
        let life = |shown: &Shown| shown.seen.last_of(site).map(|dot| dot.rid());
        let (before, now) = (life(&known.last), life(&shown));
        if now < before || now == before && shown.modseq < known.last.modseq {
            return false;
        }
        if now == before && shown.seen.covers_all(&known.last.seen) {
            known.level = known.level(here);
            known.last = shown;
        } else {
            // It has lost something since. Its clients may have been told later mod-sequences and know less.
            *known = new(shown);
        }
        true
    }

    /// Who was told what this site said last knows what became visible here up to `known_to`.
    fn learn(&mut self, site: SiteId, known_to: ModSeq) {
        let Some(known) = self.sites.get_mut(&site).filter(|_| known_to >= self.begins) else { return };
        if known.pairs.last().is_some_and(|(_, before)| *before >= known_to) {
            return;
        }
        let told = known.last.modseq;
        known.pairs.pop_if(|(before, _)| *before == told);
        known.pairs.push((told, known_to));
        if known.pairs.len() > PAIRS_MAX {
            let mut number = 0;
            known.pairs.retain(|_| {
                number += 1;
                number > PAIRS_MAX / 2 || number % 2 == 1
            });
        }
    }

    /// Up to where a client knows what became visible here that was told this; `None`: everything may be new to it.
    fn known_to(&self, told: ModSeq, here: &VersionVector) -> Option<ModSeq> {
        let known = self.sites.get(&site_of(told)?).filter(|known| told <= known.level(here))?;
        let after = known.pairs.partition_point(|(at, _)| *at <= told);
        after.checked_sub(1).and_then(|at| known.pairs.get(at)).map(|(_, known_to)| *known_to)
    }

    /// Whether the clock may follow what a client says it was told.
    fn is_credible(&self, told: ModSeq, now: Now) -> bool {
        let is_known = self.sites.values().any(|known| told <= known.last.modseq);
        let ahead_ms = Stamp::from_u64(told.0).unix_ms().saturating_sub(now.unix_ms());
        site_of(told).is_some() && (is_known || ahead_ms <= AHEAD_MS_MAX)
    }
}

impl Elsewhere {
    /// What it had seen when it spoke last may have come here since, from wherever.
    fn level(&self, here: &VersionVector) -> ModSeq {
        if here.covers_all(&self.last.seen) { self.last.modseq } else { self.level }
    }
}

/// Who told it; `None` if no site can have.
fn site_of(told: ModSeq) -> Option<SiteId> {
    let stamp = Stamp::from_u64(told.0);
    (stamp.get() == told.0).then(|| stamp.site())
}

impl Owner {
    /// Those that came since the last call.
    pub fn take_roamed(&mut self) -> Roamed {
        std::mem::take(&mut self.roamed)
    }

    /// Another site says what it shows. What that means here is found out when this turn counts.
    pub(crate) fn hear_shown(&mut self, now: Now, site: SiteId, shown: Shown) {
        // Whatever becomes visible from now on is above what anybody was told there. A clock that is too far ahead there must not
        // come here with a client.
        let received = self.receive_stamp(now, site, Stamp::from_u64(shown.modseq.0));
        self.shown_elsewhere = received.is_ok().then_some((site, shown));
    }

    pub(crate) fn learn_shown(&mut self) {
        let Some((site, shown)) = self.shown_elsewhere.take() else { return };
        let known_to = self.feed.known_to(&shown.seen, self.log.modseq());
        let Image { state, building, roaming, .. } = &mut self.image;
        if roaming.hear(site, shown, state.version())
            && let Some(known_to) = known_to.filter(|_| building.awaited.is_whole(state))
        {
            roaming.learn(site, known_to);
        }
    }

    /// What it means here that a client was told this at another site. If it `opens` the mailbox with it, it is told more here than
    /// it was there.
    pub(crate) fn translate(
        &mut self,
        now: Now,
        mailbox: MailboxId,
        told: ModSeq,
        opens: bool,
    ) -> Result<Reply, Refused> {
        let known_to = self.image.roaming.known_to(told, self.image.state.version());
        let count = if known_to.is_some() { &mut self.roamed.translated } else { &mut self.roamed.full };
        *count += 1;
        let view = self.image.building.view(&self.image.state, mailbox).ok_or(Refused::MailboxGone)?;
        // One that was told everything is told something new with it, so that the next site knows what that means.
        let rises = opens && (known_to.is_none() || told >= view.highest_modseq);
        if rises && self.image.roaming.is_credible(told, now) {
            self.image.state.clock_mut().observe(Stamp::from_u64(told.0));
            let stamp = self.stamp(now);
            // It tells of no message, and changes nothing but the mailbox's mod-sequence here.
            self.issue(stamp, Op::UidLate { mailbox, tags: Vec::new(), exposed_next: 0 });
        }
        Ok(Reply::Translated { known_to })
    }
}

/// A number that a message has, or had.
pub(crate) type Numbered = (EntryId, MailboxId, NumberedUid);

/// Numbers that an operation gives to messages which do not have them by it: they were taken from them before, or are less than what
/// they have.
pub(crate) fn given(state: &AccountState, op: &Op) -> Vec<Numbered> {
    let mut given = Vec::new();
    if let Some(Append { entry, mailbox, uid: Some(uid), .. }) = op.added() {
        given.push((*entry, *mailbox, *uid));
    } else if let Op::Move { entry, to, uid: Some(uid), .. } = op {
        given.push((*entry, *to, *uid));
    } else if let Op::AssignUid { uids } = op {
        let known = |entry: EntryId, tag: Dot| state.mailbox_of_tag(entry, tag);
        given.extend(uids.iter().filter_map(|(entry, tag, uid)| Some((*entry, known(*entry, *tag)?, *uid))));
    }
    given.retain(|(entry, mailbox, uid)| !state.numbers_of(*entry).any(|has| has == (*mailbox, *uid)));
    given
}

/// Numbers of messages that an operation removes, moves or numbers anew, but for those by which they are shown.
pub(crate) fn taken(image: &Image, op: &Op) -> Vec<Numbered> {
    let hidden = |entry: EntryId| {
        let shown = image.shown(entry).map(|(mailbox, message)| (mailbox, message.uid));
        let numbers = image.state.numbers_of(entry);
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

//! What other programs did to the store becomes operations (design decision 5).
//!
//! Invariants
//! - A file that another program delivered becomes a message once, with the UID that a neighbour's list gave it if that
//!   lies above every UID known, else the next.
//! - A message is expunged because its file is missing only after a second look, and never while its bytes are still to
//!   be placed or lie in the hold, where only we put anything.
//! - Nor while the volume lacks what counts of the journal: it was set back. Nor when so many are missing that a file system has lost
//!   them rather than somebody removed them ([`crate::lost`]).
//! - On a shared volume, what an owner that was deposed can have moved is looked for everywhere first
//!   ([`crate::astray`]).
//! - What a rename of ours explains that a power cut undid is nobody's wish ([`crate::dues`]): a file that left and is
//!   there at the first look after a start is retired again. A file that shows up later, under whatever name, somebody
//!   put there: it is a message.
//! - An observed flag suffix counts as somebody's change only if the journal has not held the same state for the
//!   message lately (L-OB1).

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use model::op::{Append, Header};
use model::{ContentId, Dot, EntryId, Flag, MailboxId, MessageId, Op, Stamp, Uid, UidValidity};
use store::format::maildir::arrival_order;
use store::format::{Examined, Marks, ObservedFile};

use crate::append::{new_message_id, refused_by_disk};
use crate::astray::LATE_US;
use crate::door::{Refused, Reply};
use crate::dues::{Departed, FlagState, Placing};
use crate::log::Failure;
use crate::owner::Owner;
use crate::setup::Now;
use crate::shares;
use crate::snapshot::{MailboxView, MessageView};

/// Records of one turn while a store is taken over.
const TURN_RECORDS: usize = 2000;
/// A file that is no message yet.
struct Arrival {
    file: ObservedFile,
    examined: Examined,
    entry: Option<EntryId>,
    listed: Option<Listed>,
}

impl Arrival {
    /// What the server knew of it whose mailbox is taken over.
    fn marks(&self) -> Option<&Marks> {
        self.listed.as_ref()?.marks.as_ref()
    }

    /// Its GUID there, and its id by that.
    fn former_guid(&self) -> Option<(MessageId, &str)> {
        let guid = self.marks()?.guid.as_deref()?;
        Some((imported_message(guid, self.examined.content), guid))
    }

    /// Without a GUID of its own in the list a message's GUID is its base name (maildir.md §5.1).
    fn guid(&self) -> &str {
        self.marks().and_then(|marks| marks.guid.as_ref()).unwrap_or(&self.file.base)
    }
}

/// What a neighbour's list says of a file.
#[derive(Clone)]
struct Listed {
    uid: Uid,
    uidl: Option<Arc<str>>,
    /// Where more is known of its flags than the file's name says.
    marks: Option<Marks>,
}

/// What a neighbour wrote about a mailbox.
#[derive(Default)]
struct Neighbour {
    uid_next: u32,
    listed: HashMap<Arc<str>, Listed>,
}

impl Owner {
    pub(crate) fn observe(&mut self, now: Now, mailbox: Option<MailboxId>) -> Result<Reply, Refused> {
        match mailbox {
            Some(id) if self.image.building.name_of(&self.image.state, id).is_none() => {
                return Err(Refused::MailboxGone);
            }
            Some(id) => {
                self.observe_mailbox(now, id, false)?;
                if std::mem::take(&mut self.others_removed) {
                    // What another program moved has to be known where it is before a power cut can make its removal look like one of ours.
                    self.observe_all(now, false)?;
                }
            }
            None => {
                self.straighten(now)?;
                self.observe_all(now, false)?;
            }
        }
        self.others_removed = false;
        Ok(Reply::Done)
    }

    /// Looks for mailboxes that other programs made.
    pub(crate) fn look_for_mailboxes(&mut self, now: Now) -> Result<Reply, Refused> {
        // What a power cut put back is known when all mailboxes were looked at.
        if !self.image.dues.departed.is_empty() {
            return self.observe(now, None);
        }
        let listing = self.setup.format.mailboxes(now.unix_us).map_err(|error| refused_by_disk(&error))?;
        if self.image.building.checked_listing.as_ref().is_some_and(|checked| Arc::ptr_eq(checked, &listing))
        {
            return Ok(Reply::Done);
        }
        // Directories are not repaired while changes are uncommitted.
        let is_committed = !self.has_pending();
        self.straighten(now)?;
        if self.discover(now)? && is_committed && !self.image.dues.arrange {
            self.image.building.checked_listing = Some(listing);
        }
        Ok(Reply::Done)
    }

    pub(crate) fn observe_all(&mut self, now: Now, thorough: bool) -> Result<(), Refused> {
        self.discover(now)?;
        if self.lacks_subscriptions {
            self.look_for_subscriptions(now);
        }
        for (id, _) in self.wanted() {
            self.observe_mailbox(now, id, thorough)?;
        }
        Ok(())
    }

    pub(crate) fn observe_mailbox(&mut self, now: Now, id: MailboxId, thorough: bool) -> Result<(), Refused> {
        let format = Arc::clone(&self.setup.format);
        let observed = match format.observe(id, now.unix_us, thorough) {
            Err(error) if error.is_not_found() && self.make_directory(now, id)? => {
                format.observe(id, now.unix_us, true)
            }
            observed => observed,
        };
        let observed = observed.map_err(|error| {
            self.note_missing(&error);
            refused_by_disk(&error)
        })?;
        let Some(observed) = observed else {
            // It is as the owner before us left it.
            if format.maildir().is_some()
                && !self.unmatched.contains(&id)
                && self.image.dues.looked.insert(id)
            {
                self.forget_departed(now);
            }
            return self.miss_again(now, id);
        };
        self.unmatched.insert(id);
        observed.healed.into_iter().for_each(|healed| self.heal(healed));
        let Some(view) = self.image.building.view(&self.image.state, id) else { return Ok(()) };
        let Matched { files, unknown, mut missing } = Matched::of(&view, &observed.files);
        let known = || files.iter().zip(view.iter()).filter_map(|(file, message)| Some(((*file)?, message)));
        self.observe_flags(now, id, known());
        self.find_again(now, id, known().map(|(_, message)| message));
        missing.retain(|message| self.is_missed(message));
        if !unknown.is_empty() {
            self.observe_unknown(now, id, unknown).inspect_err(|_| format.observe_again(id))?;
        }
        self.image.dues.looked.insert(id);
        self.forget_departed(now);
        if missing.is_empty() {
            self.missed.retain(|_, (mailbox, _)| *mailbox != id);
            self.settle_emptied(id);
            if !self.has_unread {
                self.unmatched.remove(&id);
            }
            return Ok(());
        }
        self.observe_missing(now, id, missing)
    }

    /// What a crash put back was met, once every mailbox was looked at; when that is durable, it cannot come back.
    fn forget_departed(&mut self, now: Now) {
        if self.image.dues.departed.is_empty() {
            return;
        }
        let since = now.unix_us.saturating_sub(self.image.dues.departed_unix_us);
        if self.is_shared() && since < LATE_US {
            return;
        }
        let (names, looked) = (self.image.building.names(&self.image.state), &self.image.dues.looked);
        if looked.len() < names.existing()
            || names.iter().any(|(_, named)| named.exists && !looked.contains(&named.id))
        {
            return;
        }
        match self.sync_placed(now) {
            Ok(()) => self.image.dues.departed.clear(),
            Err(error) => {
                tracing::warn!(account = %self.setup.account, %error, "renames are not durable yet");
            }
        }
    }

    /// Takes over mailbox directories that other programs made. Returns whether none was refused.
    pub(crate) fn discover(&mut self, now: Now) -> Result<bool, Refused> {
        let mut all = true;
        let listing = self.setup.format.mailboxes(now.unix_us).map_err(|error| refused_by_disk(&error))?;
        let mut found: Vec<_> =
            listing.iter().filter(|found| !found.id.is_some_and(|id| self.is_known(id))).collect();
        // Parents first.
        found.sort_by(|a, b| a.name.cmp(&b.name));
        for found in found {
            // A copy of a directory carries the same id, which may have become known since.
            if found.id.is_some_and(|id| self.is_known(id)) {
                continue;
            }
            if let Err(refused) = self.adopt_mailbox(now, found) {
                self.check_sound()?;
                all = false;
                self.report(
                    "a mailbox directory cannot be taken over",
                    &format!("{}: {refused}", found.name),
                );
            }
        }
        Ok(all)
    }

    /// Whether the journal has this mailbox with all its messages.
    fn is_known(&self, id: MailboxId) -> bool {
        self.image.state.mailbox(id).is_some() && !self.is_taking_over(id)
    }

    /// Whether its file should be there.
    pub(crate) fn is_missed(&self, message: &MessageView) -> bool {
        !self.image.dues.place.contains_key(&message.entry) && self.has_file(message)
    }

    /// Whether it has a file of its own, or is to have one.
    pub(crate) fn has_file(&self, message: &MessageView) -> bool {
        self.image.building.awaited.has_bytes(message.entry) && self.setup.format.is_listed(&message.base)
    }
}

/// The messages of a mailbox beside its files.
struct Matched<'a> {
    /// Of each message, by rank.
    files: Vec<Option<&'a ObservedFile>>,
    /// Files of no message.
    unknown: Vec<ObservedFile>,
    /// Messages without a file.
    missing: Vec<MessageView>,
}

impl<'a> Matched<'a> {
    fn of(view: &MailboxView, all: &'a [ObservedFile]) -> Self {
        let places: HashMap<&str, usize> = all.iter().map(|file| &*file.base).zip(0..).collect();
        let (mut is_known, mut files, mut missing) = (vec![false; all.len()], Vec::new(), Vec::new());
        for message in view.iter() {
            let place = places.get(&*message.base).copied();
            files.push(place.map(|at| &all[at]));
            match place {
                Some(at) => is_known[at] = true,
                None => missing.push(message),
            }
        }
        let unknown = all.iter().zip(is_known).filter(|(_, is_known)| !is_known);
        Self { files, unknown: unknown.map(|(file, _)| file.clone()).collect(), missing }
    }
}

/// Flags.
impl Owner {
    fn observe_flags<'a>(
        &mut self,
        now: Now,
        id: MailboxId,
        known: impl Iterator<Item = (&'a ObservedFile, MessageView)>,
    ) {
        let mut changes: BTreeMap<(Vec<Flag>, Vec<Flag>), Vec<EntryId>> = BTreeMap::new();
        for (file, message) in known {
            let seen = FlagState { system: file.flags, keywords: file.keywords.clone() };
            let have = FlagState::of(&message);
            let told = file.changed_from.clone().map(|(system, keywords)| FlagState { system, keywords });
            let guessed = || self.image.dues.changed_from(message.entry, &seen, &have);
            let (set, clear) = match &told {
                Some(before) => wished(&have, &seen, before, true),
                None => wished(&have, &seen, guessed().as_ref().unwrap_or(&have), false),
            };
            if set.is_empty() && clear.is_empty() {
                continue;
            }
            if self.image.dues.was_ours(message.entry, &seen) {
                self.image.dues.write_name(message.entry);
            } else if self.check_keywords(&set).is_ok() {
                changes.entry((set, clear)).or_default().push(message.entry);
            }
        }
        if changes.is_empty() {
            return;
        }
        tracing::debug!(account = %self.setup.account, mailbox = %id, "other programs changed flags");
        let stamp = self.stamp(now);
        for ((set, clear), entries) in changes {
            self.issue_flags(stamp, &entries, &set, &clear);
        }
    }
}

/// What somebody did who made `before` into `seen`, as far as the journal does not `have` it: flags to set, flags to clear. `known`:
/// the name did show `before`, so that a keyword which it lacks was taken off. It has no letter for some.
fn wished(have: &FlagState, seen: &FlagState, before: &FlagState, known: bool) -> (Vec<Flag>, Vec<Flag>) {
    let in_state = |flags: &FlagState, flag: &Flag| match flag {
        Flag::System(flag) => flags.system.contains(*flag),
        Flag::Keyword(keyword) => flags.keywords.contains(keyword),
    };
    let all = |flags: &FlagState| {
        let keywords = flags.keywords.iter().cloned().map(Flag::Keyword);
        flags.system.iter().map(Flag::System).chain(keywords).collect::<Vec<_>>()
    };
    let set = all(seen).into_iter().filter(|flag| !in_state(have, flag) && !in_state(before, flag));
    let clear = all(before).into_iter().filter(|flag| {
        let provable = known || matches!(flag, Flag::System(_));
        provable && !in_state(seen, flag) && in_state(have, flag)
    });
    (set.collect(), clear.collect())
}

/// Files that the mailbox has no message for.
impl Owner {
    fn observe_unknown(
        &mut self,
        now: Now,
        id: MailboxId,
        unknown: Vec<ObservedFile>,
    ) -> Result<(), Refused> {
        let mut new = Vec::new();
        let (homes, on_their_way) = (self.homes_of(id, &unknown), self.on_their_way(id));
        for file in unknown {
            let own = entry_in(&file.base);
            if !self.is_astray(now, id, &file.base, own, &homes)?
                && !on_their_way.contains(&file.base)
                && !self.is_accounted_for(now, id, &file, own)
            {
                new.push((file, own));
            }
        }
        let (mut listed, mut unlisted) = (Vec::new(), Vec::new());
        let mut neighbour: Option<Neighbour> = None;
        let examined = {
            let format = &*self.setup.format;
            shares::map(&new, 0, |(file, _)| format.examine(id, &file.base))
        };
        for ((file, own), examined) in new.into_iter().zip(examined) {
            let examined = match examined {
                // It left while we looked.
                Err(error) if error.is_not_found() => continue,
                Err(error) if self.has_to_wait_for(id, &error) => return Err(refused_by_disk(&error)),
                Err(error) => {
                    self.has_unread = true;
                    let wrong = format!("a message file cannot be read: {}", error.source);
                    self.left_out(&error.path, wrong, "this message, until the file can be read");
                    continue;
                }
                Ok(examined) => examined,
            };
            let neighbour = match &mut neighbour {
                Some(neighbour) => neighbour,
                None => neighbour.insert(self.neighbour(id)?),
            };
            match neighbour.listed.get(&file.base).cloned() {
                Some(entry) => listed.push(Arrival { file, examined, entry: own, listed: Some(entry) }),
                None => unlisted.push(Arrival { file, examined, entry: own, listed: None }),
            }
        }
        self.heal_sizes(id, listed.iter().chain(&unlisted).map(|new| (&*new.file.base, &new.examined)));
        listed.sort_by_key(|arrival| arrival.listed.as_ref().map(|listed| listed.uid));
        let order = |arrival: &Arrival| (arrival_order(&arrival.file.base), Arc::clone(&arrival.file.base));
        unlisted.sort_by_cached_key(order);
        self.keep_guids(listed.iter().filter_map(Arrival::former_guid))?;
        let pop3_order =
            |arrival: &Arrival| Some((arrival.listed.as_ref()?.uid, arrival.marks()?.pop3_order?));
        self.note_pop3_orders(now, id, &listed.iter().filter_map(pop3_order).collect::<Vec<_>>())?;
        self.take_in_all(now, id, &listed)?;
        // What stands in no list comes after every number that the neighbour may have shown somebody.
        self.raise_uid_next(now, id, neighbour.map_or(0, |neighbour| neighbour.uid_next));
        if self.lost_state && !unlisted.is_empty() {
            self.skip_uids(now, id);
        }
        self.take_in_all(now, id, &unlisted)
    }

    /// Messages that lay outside `new`, or were told of as seen, are no recent ones.
    pub(crate) fn note_seen_before(&mut self, id: MailboxId, uid: u32) {
        if self.image.building.raise_recent(id, uid) {
            self.timers.shown_to.insert(id, uid);
        }
    }

    /// Takes them in, some at a time: what counts of many is not lost with the last.
    fn take_in_all(&mut self, now: Now, id: MailboxId, arrivals: &[Arrival]) -> Result<(), Refused> {
        for some in arrivals.chunks(TURN_RECORDS) {
            self.take_in(now, id, some)?;
            if arrivals.len() > TURN_RECORDS {
                self.finish_turn(now, Vec::new());
                self.check_sound()?;
            }
        }
        Ok(())
    }

    /// Whether a file that the mailbox has no message for is known all the same. What a crash put back after it was
    /// retired is retired again.
    fn is_accounted_for(
        &mut self,
        now: Now,
        id: MailboxId,
        file: &ObservedFile,
        own: Option<EntryId>,
    ) -> bool {
        let departed = Departed { mailbox: id, base: Arc::clone(&file.base) };
        if self.image.dues.has_departed(id, &file.base, own.is_some(), self.is_shared()) {
            self.retire_again(now, departed);
            return true;
        }
        let is_hidden = own.and_then(|entry| self.image.state.place_of(entry)).is_some_and(|place| {
            // Shown under no number here, as one of two that are the same delivery (V7).
            place.mailbox == id
        });
        is_hidden || self.image.dues.retire.contains(&departed)
    }

    /// Bases that this mailbox may have without having the messages.
    fn on_their_way(&self, id: MailboxId) -> HashSet<Arc<str>> {
        let image = &self.image;
        // Moved, and not shown where it is to be: until then its bytes stay where they were.
        let moving = image.building.awaited.unshown().filter_map(|entry| image.state.entry(entry));
        let moving = moving.map(|known| Arc::clone(&known.header().base));
        let placing = image.dues.place.values();
        let placing = placing.filter(|placing| placing.mailbox == id || placing.from.contains(&id));
        moving.chain(placing.map(|placing| Arc::clone(&placing.base))).collect()
    }

    /// What a neighbour wrote about the mailbox: numbers count only under the same UIDVALIDITY.
    fn neighbour(&mut self, id: MailboxId) -> Result<Neighbour, Refused> {
        let Some(name) = self.image.building.name_of(&self.image.state, id) else {
            return Ok(Neighbour::default());
        };
        let format = &self.setup.format;
        // What outlived our own journal has lists of ours, and files that these do not know.
        let is_old = self.is_taking_over(id) && !self.lost_state;
        let lists = if is_old { format.former_knowledge(&name) } else { format.former_lists(&name) };
        let lists = match lists {
            Ok(lists) => lists,
            Err(error) if self.has_to_wait_for(id, &error) => return Err(refused_by_disk(&error)),
            Err(error) => {
                self.report("a neighbour's list cannot be read", &error.to_string());
                return Ok(Neighbour::default());
            }
        };
        if self.is_taking_over(id) {
            let root = self.setup.home.maildir().to_owned();
            self.heal_former(&root, &lists.damage);
        }
        if lists.uid_validity.is_none() || lists.uid_validity != self.uid_validity(id).ok().map(|v| v.get()) {
            return Ok(Neighbour::default());
        }
        let mut marks: HashMap<Arc<str>, Marks> = lists.marks.into_iter().collect();
        let listed = |(uid, base, uidl): (u32, Arc<str>, _)| {
            let marks = marks.remove(&base);
            Some((base, Listed { uid: Uid::new(uid)?, uidl, marks }))
        };
        Ok(Neighbour {
            uid_next: lists.uid_next.unwrap_or(0),
            listed: lists.uids.into_iter().filter_map(listed).collect(),
        })
    }

    /// What POP3 clients of another program may know a file by.
    fn former_uidl(&self, arrival: &Arrival, number: Option<(UidValidity, Uid)>) -> Option<Arc<str>> {
        let stored = arrival.listed.as_ref().and_then(|listed| listed.uidl.clone());
        // What outlived its journal was served here: what was stored of it then is in our own list.
        if stored.is_some() || arrival.entry.is_some() || self.lost_state {
            return stored;
        }
        self.setup.limits.uidl_format.of_names(number?, Some(&arrival.file.base), Some(arrival.guid()))
    }

    fn take_in(&mut self, now: Now, id: MailboxId, arrivals: &[Arrival]) -> Result<(), Refused> {
        let (stamp, modseq) = (self.stamp(now), self.stamp(now).into());
        for arrival in arrivals {
            let uid_validity = self.uid_validity(id)?;
            let next = self.assign_uids(id, 1)?.known().first().copied();
            let listed = arrival.listed.as_ref();
            let is_free = |uid: &Uid| match next {
                Some(next) => *uid >= next,
                // Other sites are told whose the mailbox is when all is taken over. What its clients know counts before that.
                None => self.is_taking_over(id) && uid.get() > self.greatest_uid(id, uid_validity),
            };
            let uid = listed.map(|listed| listed.uid).filter(is_free).or(next);
            let (entry, message, is_new) = self.identity(id, arrival, uid_validity.get(), uid)?;
            let marks = arrival.marks();
            // Its sender may have heard nothing, and delivered it again at another site (V7).
            let has_outlived = self.lost_state && arrival.entry == Some(entry);
            let header = Header {
                message,
                content: arrival.examined.content,
                size: arrival.examined.size,
                wire_size: arrival.examined.wire_size,
                internal_date: arrival.examined.internal_date,
                save_date: marks.and_then(|marks| marks.save_date).unwrap_or(now.unix_s()),
                base: Arc::clone(&arrival.file.base),
                delivery: has_outlived.then(|| entry.delivery()),
                uidl: self.former_uidl(arrival, uid.map(|uid| (uid_validity, uid))),
            };
            let (system, keywords) =
                marks.map_or((arrival.file.flags, &arrival.file.keywords), |m| (m.system, &m.keywords));
            let named = keywords.iter().cloned().map(Flag::Keyword);
            let flags: Vec<_> = system.iter().map(Flag::System).chain(named).collect();
            let append =
                Append { entry, mailbox: id, header, flags, uid: uid.map(|uid| (uid_validity, uid)) };
            // Of one that outlived the journal another site may know that it was removed, moved or read since.
            let stamp = if self.lost_state && !is_new { Stamp::ZERO } else { stamp };
            let modseq = self.modseq_of_former(marks.and_then(|marks| marks.modseq), modseq);
            self.issue_at(stamp, modseq, Op::Append(append));
            // The file lies where it belongs. If the index has newer flags than its name, placing renames it: the next scan would
            // otherwise take the name for another program's change.
            if system == arrival.file.flags && *keywords == arrival.file.keywords {
                self.image.dues.place.remove(&entry);
            }
            if marks.is_some_and(|marks| marks.is_expunged) {
                self.issue_expunge(stamp, &[entry]);
            }
            if self.is_taking_over(id) && !marks.map_or(arrival.file.fresh, |marks| marks.is_recent) {
                self.note_seen_before(id, uid.map_or(0, Uid::get));
            }
        }
        Ok(())
    }

    /// A message keeps the identity that its name carries, or, coming from another server, gets one that another site
    /// which imports the same store derives too (R-ID5). Or it is new.
    fn identity(
        &mut self,
        id: MailboxId,
        arrival: &Arrival,
        uid_validity: u32,
        uid: Option<Uid>,
    ) -> Result<(EntryId, MessageId, bool), Refused> {
        // An entry that the state has seen was removed, and stays so: what is put back is another.
        let is_new = |entry: &EntryId| {
            !self.image.state.has_entry(*entry) && !self.image.state.version().covers(entry.creation())
        };
        if let Some(entry) = arrival.entry.filter(is_new) {
            return Ok((entry, arrival.former_guid().map_or(new_message_id(entry), |(id, _)| id), false));
        }
        let Some(uid) = uid.filter(|_| arrival.listed.is_some()) else {
            let entry = self.new_entry(0)?;
            return Ok((entry, new_message_id(entry), true));
        };
        let guid = arrival.guid();
        let entry = self.imported_entry(id, (uid_validity, uid), guid.as_bytes())?;
        Ok((entry, imported_message(guid, arrival.examined.content), false))
    }

    /// The same at every site that imports the same store.
    pub(crate) fn imported_entry(
        &mut self,
        id: MailboxId,
        (uid_validity, uid): (u32, Uid),
        guid: &[u8],
    ) -> Result<EntryId, Refused> {
        let mut hasher = blake3::Hasher::new_derive_key("roost 2026 imported entry");
        hasher.update(id.as_bytes()).update(&uid_validity.to_le_bytes()).update(&uid.get().to_le_bytes());
        hasher.update(guid);
        let mut random = [0; 8];
        random.copy_from_slice(&hasher.finalize().as_bytes()[..8]);
        // No site has operations of its own before its first incarnation, so that none ever counts this one as seen.
        let nobodys = Dot::unpack(1);
        Ok(EntryId::new(nobodys, u64::from_le_bytes(random)))
    }
}

/// Messages whose files are not there.
impl Owner {
    pub(crate) fn observe_missing(
        &mut self,
        now: Now,
        id: MailboxId,
        missing: Vec<MessageView>,
    ) -> Result<(), Refused> {
        let format = Arc::clone(&self.setup.format);
        let again = format.list(id).map_err(|error| refused_by_disk(&error))?;
        let seen: HashSet<&str> = again.iter().map(|base| &**base).collect();
        if self.more_vanish(now, id, &missing, &seen) {
            return Ok(());
        }
        let missing = self.gone(now, id, missing, &seen)?;
        if missing.is_empty() {
            return Ok(());
        }
        self.check_volume()?;
        let missing = self.keep_lost(now, id, missing)?;
        if missing.is_empty() {
            return Ok(());
        }
        self.heal_removed(id, &missing);
        // What somebody else removed a power cut puts back as well.
        self.image.dues.unsynced.insert(id);
        let stamp: Stamp = self.stamp(now);
        let entries: Vec<_> = missing.iter().map(|message| message.entry).collect();
        self.issue_expunge(stamp, &entries);
        self.others_removed = true;
        // There is nothing to be retired.
        self.image.dues.retire.retain(|departed| departed.mailbox != id || seen.contains(&*departed.base));
        Ok(())
    }

    /// A volume that was set back under us lacks files that nobody removed, and what counts with them: then the account is
    /// another's to open, who says so.
    pub(crate) fn check_volume(&mut self) -> Result<(), Refused> {
        if self.is_shared()
            && let Some(what) = self.log.lacks()
        {
            self.end(&Failure::NotStored { full: false, what });
        }
        self.check_sound()
    }

    /// Of messages that one look did not find, those that are nowhere, as far as a second one and all else can tell.
    fn gone(
        &mut self,
        now: Now,
        id: MailboxId,
        mut missing: Vec<MessageView>,
        seen: &HashSet<&str>,
    ) -> Result<Vec<MessageView>, Refused> {
        #[cfg(feature = "seeded-bugs")]
        if store::seeded::trusts_listings() {
            return Ok(missing);
        }
        missing.retain(|message| !seen.contains(&*message.base) && self.is_missed(message));
        let held = self.put_back(id, &missing).map_err(|error| refused_by_disk(&error))?;
        missing.retain(|message| !held.contains(&*message.base));
        self.bring_back_strays(id, &mut missing).map_err(|error| refused_by_disk(&error))?;
        self.keep_long_missed(now, id, &mut missing);
        if !missing.is_empty() && self.is_shared() {
            let there = self.setup.format.list_anew(id).map_err(|error| refused_by_disk(&error))?;
            let there: HashSet<_> = there.into_iter().collect();
            missing.retain(|message| !there.contains(&*message.base));
        }
        Ok(missing)
    }

    /// Bytes of messages that count and lie in the hold, where nobody but us puts anything: a power cut undid the rename
    /// that took them out of it. They are placed again.
    fn put_back(&mut self, id: MailboxId, missing: &[MessageView]) -> nfs_compat::Result<HashSet<Arc<str>>> {
        // Another message may have been put back by hand under the name of one that left.
        let is_its_name =
            |message: &&MessageView| entry_in(&message.base).is_none_or(|entry| entry == message.entry);
        let own: Vec<_> = missing.iter().filter(is_its_name).collect();
        let bases = own.iter().map(|message| message.base.shared()).collect();
        let held = self.setup.format.held(&bases)?;
        for message in own.into_iter().filter(|message| held.contains(&*message.base)) {
            let base = message.base.shared();
            let placing = Placing { mailbox: id, base, from: Vec::new(), attempts: 0 };
            self.image.dues.place.insert(message.entry, placing);
        }
        Ok(held)
    }
}

/// A message that came from another server under this GUID. Those that are numbers are as long as our ids, and clients may know them.
pub(crate) fn imported_message(guid: &str, content: ContentId) -> MessageId {
    if let Some(id) = MessageId::parse_hex(guid) {
        return id;
    }
    let mut hasher = blake3::Hasher::new_derive_key("roost 2026 imported message");
    hasher.update(guid.as_bytes()).update(content.as_bytes());
    let mut message = [0; 16];
    message.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
    MessageId::from_bytes(message)
}

/// The entry that a base of ours names: thirty-two hex digits in a row, and no digit beside them.
pub(crate) fn entry_in(base: &str) -> Option<EntryId> {
    const DIGITS: usize = 2 * EntryId::BYTES;
    let is_hex = |byte: &u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(byte);
    let mut rest = base.as_bytes();
    let mut before = 0;
    while let Some(skip) = rest.iter().position(is_hex) {
        let run = rest.get(skip..)?;
        let length = run.iter().take_while(|byte| is_hex(byte)).count();
        before += skip;
        if length == DIGITS {
            return EntryId::parse_hex(base.get(before..before + DIGITS)?);
        }
        rest = run.get(length..)?;
        before += length;
    }
    None
}

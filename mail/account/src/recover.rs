//! Going on after a loss: a garbled journal, or files that outlived it.
//!
//! What can still be proved stands: the checkpoint, every record that can be read, and every message file. What cannot
//! be is told. Whatever a client may have been shown in the lost part is never contradicted: UIDNEXT of every mailbox
//! rises by [`UIDS_SKIPPED`] above all that the witness knows to have been given ([`crate::heights`]), and a new
//! incarnation of the replica issues the operations from now on (R-JR6), so that no UID and no dot is used twice.

use std::collections::BTreeMap;
use std::sync::Arc;

use journal::{Entry, Mark, SegmentName};
use model::op::Claim;
use model::{AccountState, Dot, Epoch, MailboxId, Op, Record, ReplicaId};
use store::healed::{Harm, Healed};

use crate::door::Refused;
use crate::feed::Feed;
use crate::log::CheckpointFailure;
use crate::observe::entry_in;
use crate::open::OpenError;
use crate::owner::Owner;
use crate::roaming::Roaming;
use crate::setup::{Now, Setup};

/// UIDs of each mailbox that are never given to a message after a loss (`locking.md` §6.3).
pub(crate) const UIDS_SKIPPED: u32 = 65_536;
/// From here on a mailbox's UIDs are used up before long.
pub(crate) const UID_HIGH: u32 = 1 << 31;

/// What was lost, and what is left behind it.
pub(crate) struct Loss {
    pub(crate) what: String,
    /// The damaged file, to be put aside.
    pub(crate) segment: Option<SegmentName>,
    /// Records behind the damage, of which those before them are missing.
    pub(crate) after: Vec<Record>,
    pub(crate) after_lsns: Vec<u64>,
    /// Whether records are missing between those and what is known.
    pub(crate) has_gap: bool,
    /// No position up to here is given again.
    pub(crate) lsn: u64,
    /// The last record that is still known, but for those behind the damage.
    pub(crate) proven_lsn: u64,
}

impl Loss {
    /// The last position that may have been given.
    pub(crate) fn lsn_after<'a>(entries: impl Iterator<Item = &'a Entry>, witness: Option<&Mark>) -> u64 {
        let read = entries.map(|entry| entry.lsn).max().unwrap_or(0);
        read.max(witness.map_or(0, |mark| mark.lsn))
    }

    /// Where the journal goes on. Nothing before it is read again, because a checkpoint stands for it: so that nothing
    /// pins what is damaged, the predecessor is one that was never written. No checkpoint has its position for a name,
    /// be it one that comes back with what was lost.
    pub(crate) fn mark(setup: &Setup, lsn: u64) -> nfs_compat::Result<Mark> {
        let names = journal::trim::checkpoint_names(&*setup.fs, &setup.home.checkpoints())?;
        let named = names.iter().map(|name| name.lsn).max().unwrap_or(0);
        let lsn = lsn.max(named).saturating_add(1);
        Ok(Mark { epoch: Epoch::from_u64(0), segment: 0, length: 0, hash: 0, lsn })
    }
}

impl Owner {
    /// Makes a sound account of what could be read: a checkpoint, in which all is given up that may have been given out. It counts
    /// with the record behind it; and whoever finds only the one, because of a crash, lacks nothing either.
    pub(crate) fn recover(&mut self, now: Now, loss: Loss) -> Result<(), OpenError> {
        self.heal_loss(&loss);
        self.lost_state = true;
        self.setup.format.begin_search()?;
        self.begin_incarnation(now);
        self.inherit_anew(now, loss.proven_lsn == 0 && loss.after.is_empty())?;
        let mut renamed = BTreeMap::new();
        // Other sites send theirs again.
        let own = loss.after.into_iter().filter(|record| record.dot.rid().site() == self.setup.site);
        // Where copies share octets, a copy whose record is lost has no other trace than the message that it was made of.
        let spares = loss.has_gap && !self.setup.format.links();
        let own = own.map(|record| if spares { self.sparing(record) } else { record });
        for record in own.collect::<Vec<_>>() {
            if let Some(dot) = self.next_dot(0) {
                renamed.insert(record.dot, dot);
            }
            self.issue_record(record.stamp, record.modseq, with_dots(record.op, &renamed), record.kept);
        }
        // The checkpoint stands for them.
        drop(self.take_records().map_err(OpenError::NotStored)?);
        self.publish();
        // Whoever starts from a checkpoint does not look for bytes that wait on stage.
        self.carry_out(now);
        self.take_off_stage(now)?;
        self.sync_placed(now)?;
        // Flags and removals are among what is lost: whoever knows more than we do is to be told what we know.
        let modseq = self.stamp(now).into();
        self.image.roaming = Roaming::from(modseq);
        self.image.building = self.image.building.renewed(&self.image.state, modseq);
        let mailboxes: Vec<_> = self.image.state.mailboxes().map(|(id, _)| id).collect();
        for id in mailboxes {
            self.skip_uids(now, id);
        }
        drop(self.take_records().map_err(OpenError::NotStored)?);
        // Every message has a new modseq, and no checkpoint is trusted.
        self.image.links.clear();
        let encoded = self.encode().map_err(OpenError::NotStored)?;
        let stamp = self.stamp(now);
        self.issue(stamp, Op::Filled { entries: Vec::new() });
        let records = self.take_records().map_err(OpenError::NotStored)?;
        match self.write_checkpoint(encoded, &records) {
            Ok(()) => {}
            Err(CheckpointFailure::Kept(what)) => return Err(OpenError::NotStored(what)),
            Err(CheckpointFailure::Broken(failure)) => {
                self.end(&failure);
                return Err(OpenError::NotStored(failure.to_string()));
            }
        }
        // None of the operations above went through it.
        self.feed = Feed::after(self.image.state.version());
        self.publish();
        if let Some(segment) = loss.segment {
            self.put_aside(segment);
        }
        Ok(())
    }

    /// A removal without those messages whose octets are still there.
    fn sparing(&self, mut record: Record) -> Record {
        if let Op::Expunge { entries } = &mut record.op {
            entries.retain(|(entry, _)| {
                let (place, known) = (self.image.state.place_of(*entry), self.image.state.entry(*entry));
                let lies = place
                    .zip(known)
                    .map(|(place, known)| self.setup.format.has(place.mailbox, &known.header().base));
                !matches!(lies, Some(Ok(true)))
            });
        }
        record
    }

    /// Bytes on stage that no record names: theirs may be among what is lost. They go where other programs deliver, and
    /// the next look makes messages of them.
    fn take_off_stage(&mut self, now: Now) -> Result<(), OpenError> {
        let format = Arc::clone(&self.setup.format);
        format.search(&|base| is_lost(&self.image.state, base))?;
        for (id, _) in self.wanted() {
            let staged = match format.staged(id) {
                Err(error) if error.is_not_found() => continue,
                staged => staged?,
            };
            let lost: Vec<_> = staged.into_iter().filter(|base| is_lost(&self.image.state, base)).collect();
            for base in lost {
                format.take_off_stage(id, &base, now.unix_s())?;
                self.image.dues.unsynced.insert(id);
            }
        }
        Ok(())
    }

    /// Gives up the UIDs that may have been shown.
    pub(crate) fn skip_uids(&mut self, now: Now, mailbox: MailboxId) {
        let Ok(uid_validity) = self.uid_validity(mailbox) else { return };
        let known = self.image.state.mailbox(mailbox).map_or(0, |known| known.greatest_uid(uid_validity));
        // One mailbox that is near its end, as a neighbour's list can bring it there, must not end all others.
        let given = Some(self.inherited.uid).filter(|uid| *uid < UID_HIGH).unwrap_or(0);
        let given = known.max(given);
        self.raise_uid_next(now, mailbox, given.saturating_add(1).saturating_add(UIDS_SKIPPED));
    }

    /// An incarnation that was never used, also if the newest one was lost with the state and its witness: incarnations
    /// rise by one for each loss, and there is no loss every hour for ever.
    pub(crate) fn next_incarnation(&self, now: Now) -> ReplicaId {
        const HOUR_MS: u64 = 3_600_000;
        let hours = now.unix_ms().saturating_sub(model::clock::STAMP_EPOCH_UNIX_MS) / HOUR_MS;
        let hours = u32::try_from(hours).unwrap_or(u32::MAX);
        let used = self.replica.incarnation().max(self.inherited.incarnation);
        ReplicaId::new(self.replica.site(), used.saturating_add(1).max(hours))
    }

    /// There is no journal. If there are mailboxes of ours all the same, there was one.
    pub(crate) fn outlive_lost_state(&mut self, now: Now) -> Result<(), OpenError> {
        if self.setup.format.outlives_journal(now.unix_us)? {
            let (file, wrong) = (self.setup.home.journal(), "the account's journal is gone");
            let done = "its state is made again from the message files, and no UID is given twice";
            let lost = "what only the journal knew, such as scripts and an mdbox's flags, unless another site has it";
            self.heal(Healed::new(Harm::JournalGone, file.display(), wrong, done).losing(lost));
            self.setup.format.begin_search()?;
            self.lost_state = true;
            self.begin_incarnation(now);
        }
        Ok(())
    }

    /// Somebody was stopped before all was in the journal that had outlived a loss.
    pub(crate) fn search_again(&mut self, now: Now) -> Result<(), OpenError> {
        if self.lost_state || !self.setup.format.is_searched()? {
            return Ok(());
        }
        self.report("messages that outlived a loss are searched for again", "the search was not ended");
        self.lost_state = true;
        // So that the store knows which mailboxes there are.
        self.image.dues.arrange = true;
        self.carry_out(now);
        self.take_off_stage(now)
    }

    /// What was found is journaled before anybody is served: nothing but the search knows of it.
    pub(crate) fn end_search(&mut self, now: Now) -> Result<(), OpenError> {
        if !self.lost_state || !self.setup.format.is_searched()? {
            return Ok(());
        }
        let refused = |refused: Refused| OpenError::NotStored(refused.to_string());
        for (id, _) in self.wanted() {
            self.observe_mailbox(now, id, true).map_err(refused)?;
        }
        self.finish_turn(now, Vec::new());
        self.check_sound().map_err(refused)?;
        if self.has_unread {
            self.report("messages that outlived a loss are searched for again", "some cannot be read now");
        }
        Ok(self.setup.format.end_search(!self.has_unread, now.unix_s())?)
    }

    /// For whoever wants to look at it. It is not needed any more, so that it cannot be moved is no harm.
    fn put_aside(&mut self, segment: SegmentName) {
        let (fs, home) = (&self.setup.fs, &self.setup.home);
        let name = segment.to_string();
        let moved = fs.create_dir_all(&home.aside()).and_then(|()| {
            let to = home.aside().join(&name);
            if fs.exists(&to)? {
                return Ok(());
            }
            fs.rename(&home.journal().join(&name), &to)
        });
        if let Err(error) = moved {
            tracing::warn!(account = %self.setup.account, %error, "damaged segment stays where it is");
        }
    }
}

/// Whether a base is of a message that the state has never heard of: its record is lost, or never counted.
pub(crate) fn is_lost(state: &AccountState, base: &str) -> bool {
    entry_in(base).is_some_and(|entry| !state.has_entry(entry) && !state.version().covers(entry.creation()))
}

/// The operation with the dots that its predecessors were re-issued under.
fn with_dots(op: Op, renamed: &BTreeMap<Dot, Dot>) -> Op {
    let dot = |dot: Dot| renamed.get(&dot).copied().unwrap_or(dot);
    let dots = |dots: Vec<Dot>| dots.into_iter().map(dot).collect::<Vec<_>>();
    let claim = |claim: Claim| Claim {
        observed: dots(claim.observed.clone()),
        seen_deletes: dots(claim.seen_deletes.clone()),
        ..claim
    };
    match op {
        Op::Move { entry, observed, to, uid } => Op::Move { entry, observed: dots(observed), to, uid },
        Op::Expunge { entries } => {
            let entries = entries.into_iter().map(|(entry, observed)| (entry, dots(observed)));
            Op::Expunge { entries: entries.collect() }
        }
        Op::AssignUid { uids } => {
            Op::AssignUid { uids: uids.into_iter().map(|(entry, tag, uid)| (entry, dot(tag), uid)).collect() }
        }
        Op::UidLate { mailbox, tags, exposed_next } => {
            let tags = tags.into_iter().map(|(entry, tag)| (entry, dot(tag))).collect();
            Op::UidLate { mailbox, tags, exposed_next }
        }
        Op::MailboxCreate(created) => Op::MailboxCreate(claim(created)),
        Op::MailboxRename(renamed) => Op::MailboxRename(claim(renamed)),
        Op::MailboxUndelete(undeleted) => Op::MailboxUndelete(claim(undeleted)),
        Op::MailboxDelete { mailbox, observed, mut context, gone } => {
            for (before, after) in renamed {
                if context.covers(*before) {
                    context.join(&covering(*after));
                }
            }
            Op::MailboxDelete { mailbox, observed: dots(observed), context, gone }
        }
        Op::Acl { mailbox, identifier, rights, observed } => {
            Op::Acl { mailbox, identifier, rights, observed: dots(observed) }
        }
        op @ (Op::Append(_)
        | Op::Copy { .. }
        | Op::Flags { .. }
        | Op::Horizon { .. }
        | Op::Subscribe { .. }
        | Op::Metadata { .. }
        | Op::SpecialUse { .. }
        | Op::ScriptPut { .. }
        | Op::ScriptDelete { .. }
        | Op::ScriptActivate { .. }
        | Op::Home { .. }
        | Op::Filled { .. }) => op,
    }
}

/// A version vector that covers operations up to this one.
fn covering(dot: Dot) -> model::VersionVector {
    let mut version = model::VersionVector::default();
    for seq in 1..=dot.seq() {
        if let Some(dot) = Dot::new(dot.rid(), seq) {
            version.advance(dot, 0);
        }
    }
    version
}

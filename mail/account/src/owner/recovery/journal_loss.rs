//! Recovers an account whose journal is corrupt or missing.
//!
//! Recovery keeps the checkpoint, every readable record and every message file, and reports what is lost.
//!
//! Clients and peers may have seen the lost part, so no UID or dot may be reused. Each mailbox's UIDNEXT
//! rises to [`UIDS_SKIPPED`] above the highest UID in the witness ([`crate::api::high_water`]), and further
//! operations use a new incarnation (R-JR6).

use std::collections::BTreeMap;
use std::sync::Arc;

use journal::{Entry, Mark, SegmentName};
use model::op::MailboxClaim;
use model::{AccountState, Dot, Epoch, MailboxId, Op, Record, ReplicaId};
use store::heal::{DamageKind, Healed};

use crate::api::Refused;
use crate::api::now::Now;
use crate::owner::Owner;
use crate::owner::open::OpenError;
use crate::owner::persist::commit::CheckpointFailure;
use crate::owner::persist::rescan::entry_in;
use crate::owner::replica::modseq_map::ModSeqMap;
use crate::owner::replica::outbound::OutboundBuffer;
use crate::owner::setup::Setup;

/// The number of UIDs that each mailbox skips after a loss.
pub(crate) const UIDS_SKIPPED: u32 = 65_536;
/// A mailbox whose UIDs reach this value is at risk of running out.
pub(crate) const UID_HIGH: u32 = 1 << 31;

/// The extent of journal damage, and the records that survive after it.
pub(crate) struct JournalLoss {
    pub(crate) what: String,
    /// The damaged segment, which will be moved aside.
    pub(crate) segment: Option<SegmentName>,
    /// Readable records after the damage.
    pub(crate) after: Vec<Record>,
    pub(crate) after_lsns: Vec<u64>,
    /// True if records are missing before or among those in `after`.
    pub(crate) has_gap: bool,
    /// True if a peer site sends the lost changes back. Skipping their UIDs would renumber those messages.
    pub(crate) is_refilled: bool,
    /// True if nothing is known to be lost, so that there is no damage to report.
    pub(crate) is_suspected: bool,
    /// No LSN up to this one is reused.
    pub(crate) lsn: u64,
    /// The last intact record before the damage.
    pub(crate) proven_lsn: u64,
}

impl JournalLoss {
    /// The highest LSN that may have been used.
    pub(crate) fn highest_lsn<'a>(entries: impl Iterator<Item = &'a Entry>, witness: Option<&Mark>) -> u64 {
        let read = entries.map(|entry| entry.lsn).max().unwrap_or(0);
        read.max(witness.map_or(0, |mark| mark.lsn))
    }

    /// The mark from which the journal continues. A checkpoint replaces everything before it.
    ///
    /// It names a segment that never existed, so that nothing pins damaged data. Its LSN is above that of
    /// every checkpoint, including any that is later restored with the lost data.
    pub(crate) fn restart_mark(setup: &Setup, lsn: u64) -> nfs_compat::Result<Mark> {
        let names = journal::trim::checkpoint_names(&*setup.fs, &setup.home.checkpoints())?;
        let named = names.iter().map(|name| name.lsn).max().unwrap_or(0);
        let lsn = lsn.max(named).saturating_add(1);
        Ok(Mark { epoch: Epoch::from_u64(0), segment: 0, length: 0, hash: 0, lsn })
    }
}

impl Owner {
    /// Rebuilds the account from the readable data, and writes a checkpoint that skips every number that may
    /// have been used. The checkpoint commits with the record after it, and is complete even if a crash loses
    /// that record.
    pub(crate) fn recover(&mut self, now: Now, loss: JournalLoss) -> Result<(), OpenError> {
        if !loss.is_suspected {
            self.report_journal_loss(&loss);
        }
        self.recovery.lost_state = true;
        self.setup.format.begin_search()?;
        self.begin_incarnation(now);
        self.readopt_store(now, loss.proven_lsn == 0 && loss.after.is_empty())?;

        let mut renamed = BTreeMap::new();
        // Peer sites resend their own operations.
        let own = loss.after.into_iter().filter(|record| record.dot.rid().site() == self.setup.site);
        // If copies share a body, the original is the only trace of a copy whose record is lost.
        let spares = loss.has_gap && !self.setup.format.links_files();
        let own = own.map(|record| if spares { self.spare_existing_bodies(record) } else { record });
        for record in own.collect::<Vec<_>>() {
            if let Some(dot) = self.next_dot(0) {
                renamed.insert(record.dot, dot);
            }
            self.issue_record(record.stamp, record.modseq, with_dots(record.op, &renamed), record.kept);
        }

        // The checkpoint replaces these records.
        drop(self.take_records()?);
        self.publish();
        // An owner that starts from a checkpoint does not look for staged bodies.
        self.apply_writeback(now);
        if loss.is_refilled && self.may_postpone_search() && self.setup.format.is_search_pending()? {
            self.recovery.lost_state = false;
        } else {
            self.recover_staged(now)?;
        }
        self.sync_placed(now)?;

        // Flag changes and removals may be lost too, so clients must resynchronize completely.
        let modseq = self.stamp(now).into();
        self.image.modseq_map = ModSeqMap::starting_at(modseq);
        self.image.view_builder = self.image.view_builder.with_history_reset(&self.image.state, modseq);
        if loss.is_refilled {
            self.replication.recovers_own_operations = true;
            self.skip_witnessed_uids(now);
        } else {
            let mailboxes: Vec<_> = self.image.state.mailboxes().map(|(id, _)| id).collect();
            for id in mailboxes {
                self.skip_uids(now, id);
            }
        }
        drop(self.take_records()?);

        // Every message has a new modseq, and no checkpoint is trusted.
        self.image.links.clear();
        let encoded = self.encode_checkpoint()?;
        let stamp = self.stamp(now);
        self.issue(stamp, Op::Filled { entries: Vec::new() });
        let records = self.take_records()?;
        match self.write_checkpoint(encoded, &records) {
            Ok(()) => {}
            Err(CheckpointFailure::PreviousKept(what)) => return Err(OpenError::NotStored(what)),
            Err(CheckpointFailure::Broken(failure)) => {
                self.stop(&failure);
                return Err(OpenError::NotStored(failure.to_string()));
            }
        }

        // The operations above bypassed the outbound buffer.
        self.replication.outbound = OutboundBuffer::after(self.image.state.version());
        self.publish();
        if let Some(segment) = loss.segment {
            self.put_aside(segment);
        }
        Ok(())
    }

    /// Drops from an expunge record the messages whose bodies still exist.
    fn spare_existing_bodies(&self, mut record: Record) -> Record {
        if let Op::Expunge { entries } = &mut record.op {
            entries.retain(|(entry, _)| {
                let placement = self.image.state.place_of(*entry);
                let known = self.image.state.entry(*entry);
                let location = placement
                    .zip(known)
                    .map(|(placement, known)| self.setup.format.has(placement.mailbox, &known.header().base));
                !matches!(location, Some(Ok(true)))
            });
        }
        record
    }

    /// Recovers staged bodies whose records may have been lost. They are moved to where other programs
    /// deliver, and the next scan ingests them.
    fn recover_staged(&mut self, now: Now) -> Result<(), OpenError> {
        let format = Arc::clone(&self.setup.format);
        format.search(&|base| is_unrecorded(&self.image.state, base))?;
        for (id, _) in self.existing_mailboxes() {
            let staged = match format.staged(id) {
                Err(error) if error.is_not_found() => continue,
                staged => staged?,
            };

            let lost: Vec<_> =
                staged.into_iter().filter(|base| is_unrecorded(&self.image.state, base)).collect();
            for base in lost {
                format.expose_staged(id, &base, now.unix_s())?;
                self.image.writeback.unsynced.insert(id);
            }
        }
        Ok(())
    }

    /// Skips the UIDs that clients may have seen before the loss.
    pub(crate) fn skip_uids(&mut self, now: Now, mailbox: MailboxId) {
        let Ok(uid_validity) = self.uid_validity(mailbox) else { return };
        let known = self.image.state.mailbox(mailbox).map_or(0, |known| known.greatest_uid(uid_validity));
        // An external UID list can bring one mailbox close to the last UID. That must not exhaust all the
        // others.
        let given = Some(self.recovery.initial_high_water.uid).filter(|uid| *uid < UID_HIGH).unwrap_or(0);
        let given = known.max(given).max(self.spent_uid(uid_validity));
        self.raise_uid_next(now, mailbox, given.saturating_add(1).saturating_add(UIDS_SKIPPED));
    }

    /// An unused incarnation, even if the latest was lost along with the witness. It is at least the number
    /// of hours since the stamp epoch: each loss adds one, and losses are on average rarer than one an hour.
    pub(crate) fn next_incarnation(&self, now: Now) -> ReplicaId {
        const HOUR_MS: u64 = 3_600_000;
        let hours = now.unix_ms().saturating_sub(model::clock::STAMP_EPOCH_UNIX_MS) / HOUR_MS;
        let hours = u32::try_from(hours).unwrap_or(u32::MAX);
        let used = self.replica.incarnation().max(self.recovery.initial_high_water.incarnation);
        ReplicaId::new(self.replica.site(), used.saturating_add(1).max(hours))
    }

    /// Called when there is no journal. Starts recovery if the store has Roost mailboxes, which prove that
    /// there was one.
    pub(crate) fn detect_lost_journal(&mut self, now: Now) -> Result<(), OpenError> {
        if self.setup.format.outlives_journal(now.unix_us)? {
            let file = self.setup.home.journal();
            let wrong = "the account's journal is missing";
            let done = "the account is rebuilt from the message files, and no UID is reused";
            let lost = "what only the journal recorded, such as scripts and mdbox flags, unless another site \
             has it";
            self.report_damage(
                Healed::new(DamageKind::JournalGone, file.display(), wrong, done).with_loss(lost),
            );

            self.setup.format.begin_search()?;
            self.recovery.lost_state = true;
            self.begin_incarnation(now);
        }
        Ok(())
    }

    /// Resumes a recovery that was interrupted before all surviving messages were journaled.
    pub(crate) fn resume_recovery_scan(&mut self, now: Now) -> Result<(), OpenError> {
        if self.recovery.lost_state || !self.setup.format.is_search_pending()? {
            return Ok(());
        }
        self.log_failure(
            "resuming the scan for messages that survived a journal loss",
            "the previous scan did not finish",
        );
        self.begin_recovery_scan(now)
    }

    /// Searches the store of an intact journal for messages without a record.
    pub(crate) fn begin_recovery_scan(&mut self, now: Now) -> Result<(), OpenError> {
        self.recovery.lost_state = true;
        // The store must know the mailboxes first.
        self.image.writeback.reconcile_all = true;
        self.apply_writeback(now);
        self.recover_staged(now)
    }

    /// Journals the recovered messages before any client is served, because only the scan knows about them.
    pub(crate) fn finish_recovery_scan(&mut self, now: Now) -> Result<(), OpenError> {
        if !self.recovery.lost_state || !self.setup.format.is_search_pending()? {
            return Ok(());
        }

        let refused = |refused: Refused| OpenError::NotStored(refused.to_string());
        for (id, _) in self.existing_mailboxes() {
            self.rescan_mailbox(now, id, true).map_err(refused)?;
        }
        self.finish_batch(now, Vec::new());
        self.check_healthy().map_err(refused)?;

        if self.scan.has_unreadable {
            self.log_failure(
                "the scan for messages that survived a journal loss will be repeated",
                "some files cannot be read now",
            );
        }
        Ok(self.setup.format.end_search(!self.scan.has_unreadable, now.unix_s())?)
    }

    /// Moves a damaged segment aside for inspection. It is no longer needed, so a failure is harmless.
    fn put_aside(&mut self, segment: SegmentName) {
        let fs = &self.setup.fs;
        let home = &self.setup.home;
        let name = segment.to_string();
        let moved = fs.create_dir_all(&home.quarantine()).and_then(|()| {
            let to = home.quarantine().join(&name);
            if fs.exists(&to)? {
                return Ok(());
            }
            fs.rename(&home.journal().join(&name), &to)
        });
        if let Err(error) = moved {
            tracing::warn!(account = %self.setup.account, %error, "cannot move the damaged segment aside; it stays in the journal directory");
        }
    }
}

/// Whether a base name refers to an entry that the state has never seen, because its record was lost or never
/// committed.
pub(crate) fn is_unrecorded(state: &AccountState, base: &str) -> bool {
    entry_in(base).is_some_and(|entry| !state.has_entry(entry) && !state.version().covers(entry.creation()))
}

/// Rewrites an operation's references to the new dots of reissued operations.
fn with_dots(op: Op, renamed: &BTreeMap<Dot, Dot>) -> Op {
    let dot = |dot: Dot| renamed.get(&dot).copied().unwrap_or(dot);
    let dots = |dots: Vec<Dot>| dots.into_iter().map(dot).collect::<Vec<_>>();
    let claim = |claim: MailboxClaim| MailboxClaim {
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

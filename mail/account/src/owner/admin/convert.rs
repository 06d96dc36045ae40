//! Stores an account's bodies anew, a few at a time between other requests.
//!
//! Invariants:
//! - The new format is journaled first, so every later owner can read both stores.
//! - A body is checked against its content id, and its copy is durable before a `Filled` record gives it the new base.
//! - Old files are removed only after all of those records are committed.
//! - No progress is stored. Another run skips the bodies that have the wanted format and encoding.

use std::collections::HashSet;
use std::sync::Arc;

use model::op::EntryHeader;
use model::{AccountState, BodyLocation, EntryId, MailboxId, Op};
use nfs_compat::Fs;
use store::format::convert::ConvertedFormat;
use store::format::dbox::DboxKind;
use store::format::maildir::HOLD;
use store::format::{Source, examine};
use store::paths::Home;

use crate::api::admin::{Conversion, ConversionProgress};
use crate::api::{Refused, Reply};
use crate::owner::ops::append::refused_by_disk;
use crate::owner::{Now, Owner};
use crate::reader::failures::is_damage;

/// One step ends after this many messages or bytes, because other requests wait for it.
const STEP_MESSAGES: usize = 32;
const STEP_BYTES: u64 = 8 << 20;

/// Each site has its own key, because the sites may use different formats.
fn format_key(state: &AccountState) -> String {
    format!("/private/vendor/roost/format/{}", state.clock().site())
}

pub(crate) fn recorded_format(
    state: &AccountState,
    fs: &dyn Fs,
    home: &Home,
) -> nfs_compat::Result<Option<ConvertedFormat>> {
    state
        .metadata_value(&format_key(state))
        .map_or(Ok(None), |name| ConvertedFormat::recorded(fs, home, name))
}

pub(crate) struct RunningConversion {
    wanted: Conversion,
    queue: Vec<EntryId>,
    /// All entries that were ever queued.
    seen: HashSet<EntryId>,
    /// The dbox files that stay, because they hold recent mail.
    recent_files: HashSet<u32>,
    progress: ConversionProgress,
}

enum BodyOutcome {
    Unchanged,
    ReplacedInPlace,
    Staged(Arc<str>),
    Unreadable,
}

impl Owner {
    pub(crate) fn convert(&mut self, now: Now, wanted: Conversion) -> Result<Reply, Refused> {
        self.check_space()?;
        // The directories of a new Maildir may still be missing after an error.
        self.apply_writeback(now);
        let mut running = match self.conversion.take().filter(|running| running.wanted == wanted) {
            Some(running) => running,
            None => self.begin_conversion(now, wanted)?,
        };

        // A copy made meanwhile can share an old body, so the last step must have seen all entries.
        let has_seen_all = running.queue.is_empty();
        if has_seen_all {
            self.queue_unseen(now, &mut running);
        }
        let staged = self.convert_some(now, &mut running);
        self.commit_now(now)?;
        self.bodies.converted.write().extend(staged.map_err(|error| refused_by_disk(&error))?);

        let mut progress = running.progress.clone();
        progress.is_finished = has_seen_all && running.queue.is_empty();
        if !progress.is_finished {
            self.conversion = Some(running);
        } else if progress.unreadable.is_empty() {
            self.check_unpinned()?;
            // This commit proves that the owner is not stale, even if it had nothing to convert.
            let stamp = self.stamp(now);
            self.issue(stamp, Op::Filled { entries: Vec::new() });
            self.flush(now)?;
            progress.unknown_files =
                self.remove_old_bodies(now, wanted).map_err(|error| refused_by_disk(&error))?;
        }
        Ok(Reply::Converted(progress))
    }

    fn begin_conversion(&mut self, now: Now, wanted: Conversion) -> Result<Box<RunningConversion>, Refused> {
        self.rescan_all(now, true)?;
        self.flush(now)?;
        let is_adopting = self.existing_mailboxes().iter().any(|(id, _)| self.is_adopting(*id));
        if is_adopting || self.setup.format.is_search_pending().map_err(|error| refused_by_disk(&error))? {
            return Err(Refused::Unavailable(
                "its adoption or recovery has not finished; see `roost verify`".to_owned(),
            ));
        }

        if let Conversion::ToFormat(dbox) = wanted
            && dbox != self.setup.format.store_type().dbox()
        {
            self.switch_format(now, dbox)?;
        }

        Ok(Box::new(RunningConversion {
            wanted,
            queue: Vec::new(),
            seen: HashSet::new(),
            recent_files: HashSet::new(),
            progress: ConversionProgress::default(),
        }))
    }

    fn switch_format(&mut self, now: Now, dbox: Option<DboxKind>) -> Result<(), Refused> {
        let fs = Arc::clone(&self.setup.fs);
        let home = self.setup.home.clone();
        let refused = |error| refused_by_disk(&error);
        // New mail must not be directed to a bucket that cannot be reached.
        if dbox == Some(DboxKind::Objects)
            && let Some(bucket) = &home.storage.bucket
        {
            bucket.list().map_err(refused)?;
        }

        let recorded = recorded_format(&self.image.state, &*fs, &home).transpose();
        let before =
            recorded.unwrap_or_else(|| ConvertedFormat::initial(&fs, &home, self.setup.format.store_type()));
        let format = ConvertedFormat { dbox, ..before.map_err(refused)? };
        ConvertedFormat::prepare(&*fs, &home, &self.needed_bases(now)).map_err(refused)?;

        let stamp = self.stamp(now);
        self.issue(
            stamp,
            Op::Metadata {
                mailbox: None,
                key: format_key(&self.image.state),
                value: Some(format.name().into()),
            },
        );
        self.commit_now(now)?;

        self.setup.format = format.open(&fs, &home, self.setup.fencing.epoch);
        *self.bodies.format.write() = Arc::clone(&self.setup.format);
        self.keywords_stored = 0;
        self.sync_keywords();
        self.image.writeback.reconcile_all = true;
        self.image.writeback.subscriptions = true;
        self.apply_writeback(now);
        self.write_commit_marker(true).map_err(|error| Refused::NotStored(error.to_string()))
    }

    fn queue_unseen(&self, now: Now, running: &mut RunningConversion) {
        let state = &self.image.state;
        let retained = self.recoverable_messages(now);
        let dbox = Arc::clone(&self.setup.format).into_dbox();
        for (entry, known) in state.entries() {
            if (state.place_of(entry).is_some() || retained.contains_key(&entry))
                && running.seen.insert(entry)
            {
                running.queue.push(entry);
                if matches!(running.wanted, Conversion::ToObjects { before_unix_s } if known.header().save_date >= before_unix_s)
                {
                    running
                        .recent_files
                        .extend(dbox.as_ref().and_then(|dbox| dbox.file_number(&known.header().base)));
                }
            }
        }

        // Old mail comes first, so that it shares files as before.
        running.queue.sort_by_cached_key(|entry| {
            std::cmp::Reverse(state.entry(*entry).map(|known| known.header().save_date))
        });
        running.progress.total = running.seen.len() as u64;
    }

    /// Returns the new bases.
    fn convert_some(
        &mut self,
        now: Now,
        running: &mut RunningConversion,
    ) -> nfs_compat::Result<Vec<(EntryId, Arc<str>)>> {
        let mut staged = Vec::new();
        let bytes_max = running.progress.bytes + STEP_BYTES;
        let stamp = self.stamp(now);

        for _ in 0..STEP_MESSAGES {
            let Some(entry) = running.queue.pop_if(|_| running.progress.bytes < bytes_max) else { break };
            running.progress.checked += 1;
            let Some(header) = self.image.state.entry(entry).map(|known| known.header().clone()) else {
                continue;
            };

            let place = self.image.state.place_of(entry);
            let mailbox = place.map_or(self.image.state.inbox(), |place| place.mailbox);
            let outcome = match self.convert_body(now, running, (entry, mailbox), &header) {
                // The body was swept after an expunge, or has yet to arrive in the new store.
                Err(error)
                    if error.is_not_found()
                        && (place.is_none()
                            || self.image.view_builder.pending.without_body.contains(&entry)) =>
                {
                    continue;
                }
                Err(error) if is_damage(&error) => BodyOutcome::Unreadable,
                outcome => outcome?,
            };

            match outcome {
                BodyOutcome::Unchanged => continue,
                BodyOutcome::Unreadable => {
                    running.progress.unreadable.push(header.base.to_string());
                    continue;
                }
                BodyOutcome::ReplacedInPlace => {}
                BodyOutcome::Staged(base) => {
                    self.note_staged(mailbox, Arc::clone(&base));
                    self.issue_with_bodies(
                        stamp,
                        Op::Filled { entries: vec![entry] },
                        BodyLocation::of_filled(&[&base]),
                    );
                    staged.push((entry, base));
                }
            }

            running.progress.converted += 1;
            running.progress.bytes += header.size;
        }
        Ok(staged)
    }

    fn convert_body(
        &self,
        now: Now,
        running: &RunningConversion,
        (entry, mailbox): (EntryId, MailboxId),
        header: &EntryHeader,
    ) -> nfs_compat::Result<BodyOutcome> {
        let format = &self.setup.format;
        let base = &*header.base;
        let dbox = Arc::clone(format).into_dbox();
        let (is_object, file) =
            dbox.as_ref().map_or((false, None), |dbox| (dbox.is_object(base), dbox.file_number(base)));

        let (is_in_place, as_object) = match running.wanted {
            Conversion::ToFormat(None) => (format.is_listed(base), false),
            Conversion::ToFormat(Some(DboxKind::Objects)) => (is_object, true),
            Conversion::ToFormat(Some(_)) => (file.is_some(), false),
            Conversion::ToObjects { .. }
                if file.is_some_and(|file| !running.recent_files.contains(&file)) =>
            {
                (false, true)
            }
            Conversion::FromObjects if is_object && format.store_type().dbox() != Some(DboxKind::Objects) => {
                (false, false)
            }
            Conversion::ToObjects { .. } | Conversion::FromObjects => return Ok(BodyOutcome::Unchanged),
        };

        let open = |mailbox| format.open_sized(mailbox, base, (header.size, header.wire_size));
        // Looking for a removed message in a Maildir's folder would list that folder, so the hold comes first.
        let body = match self.image.state.place_of(entry) {
            Some(_) => open(mailbox)?,
            None => {
                open(HOLD).or_else(|error| if error.is_not_found() { open(mailbox) } else { Err(error) })?
            }
        };
        if is_in_place && body.form() == self.setup.home.storage.encoding.form() {
            return Ok(BodyOutcome::Unchanged);
        }
        if examine(&body, 0)?.content != header.content {
            return Ok(BodyOutcome::Unreadable);
        }

        let new = self.new_body(now, entry, header.size, header.wire_size);
        let source = Source::Body { body: &body, date: header.internal_date };
        let stored = match (dbox, format.maildir()) {
            (Some(dbox), _) => dbox.append(mailbox, new, source, as_object).map(BodyOutcome::Staged),
            (None, Some(maildir)) if is_in_place => {
                maildir.reencode(mailbox, base, &body, new).map(|()| BodyOutcome::ReplacedInPlace)
            }
            (None, _) => format.stage_new(mailbox, new, source).map(BodyOutcome::Staged),
        };

        // A missing destination must not be taken for a missing body.
        stored.map_err(|error| {
            if error.is_not_found() {
                nfs_compat::Error { kind: nfs_compat::ErrorKind::Failed, ..error }
            } else {
                error
            }
        })
    }

    /// Returns the number of unknown files that remain in a former Maildir.
    fn remove_old_bodies(&self, now: Now, wanted: Conversion) -> nfs_compat::Result<u64> {
        let setup = &self.setup;
        let needed = self.needed_bases(now);
        if let Some(dbox) = Arc::clone(&setup.format).into_dbox() {
            dbox.remove_unused_files(&needed, now.unix_s())?;
            dbox.remove_unused_objects(&needed)?;
        }

        match recorded_format(&self.image.state, &*setup.fs, &setup.home)? {
            Some(format) if matches!(wanted, Conversion::ToFormat(_)) => {
                format.remove_former(&setup.fs, &setup.home, setup.fencing.epoch, now.unix_s())
            }
            _ => Ok(0),
        }
    }
}

//! Adopts mbox files, and then takes in the mail that other programs append to them.
//!
//! Messages are copied into the account's store, because their offsets change whenever a mail reader rewrites a file.
//!
//! Invariants:
//! - A file's cursor is journaled after its messages. If a crash separates them, their content ids prevent duplicates.
//! - Nothing that happens to a file removes or changes a message in the account.

use std::collections::HashSet;
use std::sync::Arc;

use bincode::Options;
use model::op::{Append, EntryHeader, QualifiedUid};
use model::{ContentId, Flag, MailboxId, MailboxName, Op, UidValidity};
use store::dovecot::{LegacyMessage, MboxCursor, MboxFile, MboxScan, MboxStore};
use store::format::{Examined, FoundMailbox, Source, examine};

use crate::api::Refused;
use crate::owner::ops::append::{new_message_id, refused_by_disk};
use crate::owner::state::options;
use crate::owner::{Now, Owner};

const BATCH_MESSAGES: usize = 500;

fn refused(error: nfs_compat::Error) -> Refused {
    refused_by_disk(&error)
}

fn examine_all(scan: &MboxScan) -> Result<Vec<(&LegacyMessage, Examined)>, Refused> {
    let all = scan.mailbox.messages.iter().map(|message| Ok((message, examine(&scan.open(message)?, 0)?)));
    all.collect::<Result<_, _>>().map_err(refused)
}

impl Owner {
    /// Adopts all files with their UIDs. A file that is locked or unreadable fails the attempt, which can be repeated.
    pub(crate) fn adopt_mboxes(&mut self, now: Now) -> Result<(), Refused> {
        let Some(store) = self.setup.home.storage.mbox.clone() else { return Ok(()) };
        let fs = Arc::clone(&self.setup.fs);

        // A Maildir beside the files has UIDs of its own. The files are then taken in as new mail.
        if self.setup.format.mailboxes(now.unix_us).map_err(refused)?.iter().any(|found| found.id.is_none())
            && self.existing_mailboxes().is_empty()
        {
            return Ok(());
        }

        for file in store.files(&*fs).map_err(refused)? {
            let Some(scan) = store.scan(&*fs, &file, None, now.unix_s()).map_err(refused)? else { continue };
            let id = self.claim_found(
                now,
                &FoundMailbox { name: file.name.clone(), id: None },
                scan.mailbox.uid_validity.and_then(UidValidity::new),
            )?;
            self.commit_now(now)?;
            if !self.is_adopting(id) {
                continue;
            }

            let uid_validity = self.uid_validity(id)?;
            let messages = examine_all(&scan)?;
            let adopted = self.image.state.mailbox(id).map_or(0, |known| known.greatest_uid(uid_validity));
            let new = messages.partition_point(|(message, _)| message.uid.get() <= adopted);
            self.copy_from_mbox(now, id, &scan, &messages[new..], Some(uid_validity))?;

            self.raise_uid_next(now, id, scan.mailbox.uid_next);
            self.clear_recent_up_to(id, scan.mailbox.uid_next - 1);
            self.record_cursor(now, &file, &scan, &messages);
            self.finish_adoption(now, id);
            self.commit_now(now)?;
        }

        for name in &store.subscriptions(&*fs).map_err(refused)? {
            self.adopt_subscription(now, name)?;
        }
        Ok(())
    }

    /// Takes in new mail for one mailbox, or for all. A file that cannot be read now is tried again at the next call.
    pub(crate) fn follow_mboxes(&mut self, now: Now, only: Option<MailboxId>) -> Result<(), Refused> {
        let Some(store) = self.setup.home.storage.mbox.clone() else { return Ok(()) };
        if self.setup.sites.is_standby() || self.postpone_mboxes() {
            return Ok(());
        }

        let only = only.and_then(|id| self.image.view_builder.name_of(&self.image.state, id));
        if only.as_ref().is_some_and(|name| self.is_mbox_unchanged(name)) {
            return Ok(());
        }

        let files = match store.files(&*self.setup.fs) {
            Ok(files) => files,
            Err(error) => {
                self.log_failure("cannot list the mbox files; will retry", &error);
                return Ok(());
            }
        };

        for file in files.iter().filter(|file| only.as_ref().is_none_or(|name| *name == file.name)) {
            if let Err(error) = self.follow_mbox(now, &store, file) {
                self.log_failure("cannot take in new mail from an mbox file; will retry", &error);
            }
            self.commit_now(now)?;
        }
        self.scan.mbox_files = files.into_iter().map(|file| (file.name.clone(), file)).collect();
        Ok(())
    }

    /// Whether the file that the last listing had for this mailbox has nothing new. It is not read, because it may
    /// have become a link.
    fn is_mbox_unchanged(&self, name: &MailboxName) -> bool {
        let Some(file) = self.scan.mbox_files.get(name) else { return false };
        let Some(cursor) = self.mbox_cursor(file) else { return false };

        let fs = &*self.setup.fs;
        let found = fs.revalidate(&file.path).and_then(|()| fs.metadata(&file.path));
        found.is_ok_and(|found| cursor.is_end_of(&found))
    }

    /// False if an mbox file may have mail that has not been taken in.
    pub fn has_all_mbox_mail(&self, now: Now) -> bool {
        let Some(store) = &self.setup.home.storage.mbox else { return true };
        let fs = &*self.setup.fs;
        let is_taken_in = |file: &MboxFile| {
            fs.metadata(&file.path).is_ok_and(|found| found.length == 0)
                || matches!(store.scan(fs, file, self.mbox_cursor(file).as_ref(), now.unix_s()), Ok(None))
        };
        store.files(fs).is_ok_and(|files| files.iter().all(is_taken_in))
    }

    fn mbox_cursor(&self, file: &MboxFile) -> Option<MboxCursor> {
        options().deserialize(self.image.state.metadata_value(&self.cursor_key(file))?).ok()
    }

    fn follow_mbox(&mut self, now: Now, store: &MboxStore, file: &MboxFile) -> Result<(), Refused> {
        let cursor = self.mbox_cursor(file);
        if let Some(cursor) = &cursor
            && !self.has_all_fingerprints(file)
            && let Some(earlier) = file.fingerprints_before(&*self.setup.fs, cursor).map_err(refused)?
        {
            self.record_fingerprints(now, file, earlier);
        }

        let scan = match store.scan(&*self.setup.fs, file, cursor.as_ref(), now.unix_s()) {
            Err(error) if error.source.kind() == std::io::ErrorKind::WouldBlock => None,
            scan => scan.map_err(refused)?,
        };
        let Some(scan) = scan.filter(|scan| Some(&scan.cursor) != cursor.as_ref()) else { return Ok(()) };
        let messages = examine_all(&scan)?;

        // Without fingerprints, the new mail in a rewritten file is what follows the last message that was taken in.
        let must_guess = !scan.is_continuation && !self.has_all_fingerprints(file);
        let last =
            messages.iter().position(|(_, found)| must_guess && Some(found.content) == scan.cursor.last);
        let view = self.snapshot.by_name(&file.name).and_then(|entry| entry.view.as_ref());
        let compared = if scan.is_continuation { messages.len() + BATCH_MESSAGES } else { usize::MAX };
        let known: HashSet<(ContentId, i64)> = view
            .iter()
            .flat_map(|view| view.iter().rev().take(compared))
            .map(|message| (message.content.id(), message.internal_date))
            .collect();
        let mut new = messages[last.map_or(0, |last| last + 1)..].to_vec();
        new.retain(|(message, found)| !known.contains(&(found.content, message.internal_date)));
        if !scan.is_continuation {
            let taken = self.taken_from(file);
            new.retain(|(message, _)| {
                scan.fingerprints.get(&message.extent.offset).is_none_or(|its| !taken.contains(its))
            });
        }

        if !new.is_empty() {
            if matches!(self.writable_mailbox(&file.name), Err(Refused::NoMailbox(_))) {
                self.create_for_mbox(now, file)?;
                self.commit_now(now)?;
            }
            let id = self.writable_mailbox(&file.name)?;
            self.copy_from_mbox(now, id, &scan, &new, None)?;
        }
        self.record_cursor(now, file, &scan, &messages);
        Ok(())
    }

    fn create_for_mbox(&mut self, now: Now, file: &MboxFile) -> Result<(), Refused> {
        if self.setup.format.check_name(&file.name).is_ok() {
            return self.create(now, &file.name, None).map(drop);
        }
        // A client cannot create `old.gz` in a Maildir, but an adopted mailbox can have any name.
        self.check_mailboxes(1)?;
        let id = self.claim_found(now, &FoundMailbox { name: file.name.clone(), id: None }, None)?;
        self.finish_adoption(now, id);
        Ok(())
    }

    /// With `adopted_under`, the messages keep their UIDs under that UIDVALIDITY.
    fn copy_from_mbox(
        &mut self,
        now: Now,
        mailbox: MailboxId,
        scan: &MboxScan,
        messages: &[(&LegacyMessage, Examined)],
        adopted_under: Option<UidValidity>,
    ) -> Result<(), Refused> {
        for (index, (message, found)) in messages.iter().enumerate() {
            if index % BATCH_MESSAGES == 0 {
                self.commit_now(now)?;
                self.check_space()?;
            }

            let (uid, entry): (Option<QualifiedUid>, _) = match adopted_under {
                Some(validity) => (
                    Some((validity, message.uid)),
                    self.imported_entry(mailbox, (validity.get(), message.uid), found.content.as_bytes())?,
                ),
                None => (self.assign_uids(mailbox, 1)?.with_validity().next().flatten(), self.new_entry(0)?),
            };

            let source =
                Source::Body { body: &scan.open(message).map_err(refused)?, date: message.internal_date };
            let base = self
                .setup
                .format
                .stage_new(mailbox, self.new_body(now, entry, found.size, found.wire_size), source)
                .map_err(refused)?;
            self.note_staged(mailbox, Arc::clone(&base));

            let header = EntryHeader {
                message: new_message_id(entry),
                content: found.content,
                size: found.size,
                wire_size: found.wire_size,
                internal_date: message.internal_date,
                save_date: now.unix_s(),
                base,
                delivery: None,
                uidl: adopted_under
                    .and_then(|validity| self.setup.limits.uidl_format.legacy_uidl(validity, message)),
            };

            let flags = message
                .flags
                .iter()
                .map(Flag::System)
                .chain(message.keywords.iter().cloned().map(Flag::Keyword))
                .collect();
            let stamp = self.stamp(now);
            self.issue(stamp, Op::Append(Append { entry, mailbox, header, flags, uid }));
        }
        Ok(())
    }

    pub(super) fn cursor_key(&self, file: &MboxFile) -> String {
        format!("/private/vendor/roost/mbox/{}/{}", self.setup.site, file.name)
    }

    fn record_cursor(
        &mut self,
        now: Now,
        file: &MboxFile,
        scan: &MboxScan,
        messages: &[(&LegacyMessage, Examined)],
    ) {
        let mut cursor = scan.cursor.clone();
        let stamp = self.stamp(now);
        cursor.last = messages.last().map(|(_, found)| found.content).or(cursor.last);
        self.issue(
            stamp,
            Op::Metadata {
                mailbox: None,
                key: self.cursor_key(file),
                value: options().serialize(&cursor).ok(),
            },
        );
        self.record_fingerprints(now, file, scan.fingerprints.values().copied().collect());
    }
}

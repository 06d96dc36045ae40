//! Checks that an account matches its files on disk, for `roost verify`.
//!
//! External changes are ingested first, so any remaining mismatch is a real problem. Messages expunged in
//! that step are reported, because a removed file cannot be distinguished from a lost one.
//!
//! Invariants:
//! - The owner only lists the messages and then continues its work. Bodies are read separately ([`BodyVerifier`]),
//!   however long that takes.
//! - A message that is removed in the meantime is not reported.
//! - Kept mail is read last, and in full by every run.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use model::{ContentId, EntryId, MailboxId, MailboxName, ModSeq};
use serde::Serialize;
use store::dovecot::BodyExtent;
use store::format::Format;
use store::format::adopted::AdoptedStore;
use store::heal::{DamageKind, Healed};

use crate::api::fencing::Volume;
use crate::api::now::Now;
use crate::api::{Request, Scan};
use crate::owner::Owner;
use crate::owner::admin::left_out::LeftOutCheck;
use crate::owner::admin::verify_progress::VerifyProgress;
use crate::owner::open::LoadedAccount;
use crate::owner::recovery::kept_bodies::KeptBody;
use crate::owner::setup::Setup;
use crate::snapshot::{MailboxView, MessageView, Snapshot};

/// The totals and problems of a verification.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Verified {
    pub mailboxes: u64,
    pub messages: u64,
    pub bytes: u64,
    /// Additional messages that an interrupted run had already verified.
    pub read_before: u64,
    /// Additional messages that were removed, and are under a legal hold or a retention period.
    pub kept: u64,
    pub problems: Vec<Problem>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case", tag = "problem")]
pub enum Problem {
    /// The body is missing.
    Missing { mailbox: String, uid: u32, base: String },
    /// The body cannot be read.
    Unreadable { mailbox: String, uid: u32, base: String, error: String },
    /// The body differs from the one that was delivered.
    Changed { mailbox: String, uid: u32, base: String, what: String },
    /// The message was missing before adoption, or was truncated (`is_cut`) and is served in part.
    Spoilt { mailbox: String, uid: u32, file: String, is_cut: bool },
    /// The body was missing before adoption, and the message is listed. `file` is relative to the store's
    /// root.
    NeverHere { mailbox: String, uid: u32, file: String },
    /// The body of a removed message that must be kept is missing or damaged.
    Kept {
        #[serde(skip)]
        entry: EntryId,
        mailbox: String,
        base: String,
        what: String,
    },
    /// A file in the mailbox has no message.
    Orphan { mailbox: String, base: String },
    /// The file was gone from the Maildir. That is how other programs remove a message, so it was expunged.
    Removed { mailbox: String, uid: u32, base: String },
    /// A mailbox, or the whole store, cannot be listed.
    Unlisted { what: String },
    /// Damage that was repaired or moved aside.
    Healed { what: String },
    /// Replaying the journal does not reproduce the current snapshot.
    Journal { what: String },
    /// A file or directory may hold mail that the account lacks.
    LeftOut { file: String, why: String },
    /// A `dovecot-acl` file has got new grants after its adoption.
    AclFile { file: String },
}

/// A verification whose bodies are still to be read.
pub struct BodyVerifier {
    verified: Verified,
    format: Arc<dyn Format>,
    /// Entries whose bodies are known to be pending or missing.
    without_body: HashSet<EntryId>,
    mailboxes: Vec<(MailboxName, Arc<MailboxView>)>,
    /// The kept mail that is still to be read.
    kept: Vec<KeptBody>,
    /// The body problems found so far.
    found: Vec<(EntryId, Problem)>,
    /// The mailbox index and rank of the next message.
    next: (usize, u32),
    total: u64,
    saved_progress: VerifyProgress,
    /// True if the current mailbox has a problem, so that the saved progress must not pass it.
    is_stuck: bool,
    left_out: LeftOutCheck,
}

impl BodyVerifier {
    /// The number of messages checked, and the total.
    pub fn counts(&self) -> (u64, u64) {
        (self.verified.messages + self.verified.kept + self.verified.read_before, self.total)
    }

    /// Whether another server has added mail to this store since the account adopted it. Blocks on disk I/O.
    pub fn lacks_mail_of(&self, adopted: &store::dovecot::LegacyStore, shown: &Snapshot) -> bool {
        let is_read_only = self.format.legacy_store().is_ok_and(|store| store.is_some());
        is_read_only && !self.left_out.left_in_legacy(adopted, shown).is_empty()
    }

    /// The files that may hold mail which the account lacks. Blocks on disk I/O.
    pub fn left_out(&self, shown: &Snapshot) -> Vec<Problem> {
        self.left_out.run(shown)
    }

    /// The number of bytes read.
    pub fn bytes(&self) -> u64 {
        self.verified.bytes
    }

    /// The progress from which a later run can resume.
    pub fn progress(&self) -> &VerifyProgress {
        &self.saved_progress
    }

    /// Skips the messages that an earlier run verified. Call it before reading any.
    pub fn resume_from(&mut self, bookmark: VerifyProgress) {
        self.saved_progress = bookmark;
    }

    /// Verifies about `octets` more bytes, and returns whether any messages remain. Blocks on disk I/O.
    pub fn read(&mut self, octets: u64) -> bool {
        let until = self.verified.bytes.saturating_add(octets);
        while let Some((name, view)) = self.mailboxes.get(self.next.0) {
            for message in view.iter_from(self.next.1) {
                if self.verified.bytes >= until {
                    return true;
                }

                self.next.1 += 1;
                let is_hollow = self.without_body.contains(&message.entry);
                if !is_hollow && self.saved_progress.covers(view, message.uid) {
                    self.verified.read_before += 1;
                    continue;
                }

                self.verified.messages += 1;
                self.verified.bytes += message.size;
                let problem = if is_hollow {
                    Some(missing(name, &message))
                } else {
                    body_problem(&*self.format, name, view.id, &message)
                };

                self.is_stuck |= problem.is_some();
                if !self.is_stuck {
                    self.saved_progress.advance(view, message.uid);
                }
                self.found.extend(problem.map(|problem| (message.entry, problem)));
            }

            self.verified.mailboxes += 1;
            self.next = (self.next.0 + 1, 0);
            self.is_stuck = false;
        }

        while self.verified.bytes < until
            && let Some(body) = self.kept.pop()
        {
            self.verified.kept += 1;
            self.verified.bytes += body.size;
            let problem = self.kept_problem(&body);
            self.verified.problems.extend(problem);
        }
        !self.kept.is_empty()
    }

    fn kept_problem(&self, body: &KeptBody) -> Option<Problem> {
        let is_expected = !self.without_body.contains(&body.entry);
        let what = match is_expected.then(|| body.is_intact(&*self.format)) {
            Some(Ok(true)) => return None,
            Some(Ok(false)) => "is not what was delivered".to_owned(),
            Some(Err(error)) if !error.is_not_found() => format!("cannot be read: {error}"),
            Some(Err(_)) | None => "is missing".to_owned(),
        };
        Some(Problem::Kept {
            entry: body.entry,
            mailbox: body.mailbox_name.to_string(),
            base: body.base.to_string(),
            what,
        })
    }

    /// Completes the result against the current snapshot. A message with a problem is read again if it has
    /// moved, and ignored if it was removed.
    pub fn finish(self, shown: &Snapshot) -> Verified {
        let Self { mut verified, found, format, left_out, .. } = self;
        verified.problems.extend(left_out.run(shown));

        let mut wrong: HashMap<EntryId, Problem> = found.into_iter().collect();
        if wrong.is_empty() {
            return verified;
        }
        for (name, entry) in &shown.mailboxes {
            let Some(view) = &entry.view else { continue };
            for message in view.iter() {
                let Some(problem) = wrong.remove(&message.entry) else { continue };
                let problem = if problem.applies_to(name, &message) {
                    Some(problem)
                } else {
                    body_problem(&*format, name, view.id, &message)
                };
                verified.problems.extend(problem);
            }
        }
        verified
    }
}

impl Problem {
    /// Whether the problem was found at the message's current mailbox and UID.
    fn applies_to(&self, name: &MailboxName, message: &MessageView) -> bool {
        match self {
            Self::Missing { mailbox, uid, .. }
            | Self::NeverHere { mailbox, uid, .. }
            | Self::Unreadable { mailbox, uid, .. }
            | Self::Changed { mailbox, uid, .. } => mailbox == name.as_str() && *uid == message.uid.get(),
            Self::Orphan { .. }
            | Self::Kept { .. }
            | Self::Spoilt { .. }
            | Self::Removed { .. }
            | Self::Unlisted { .. }
            | Self::LeftOut { .. }
            | Self::AclFile { .. }
            | Self::Healed { .. }
            | Self::Journal { .. } => true,
        }
    }
}

impl Owner {
    /// Compares the journal with the snapshot, and the file listings with the messages. The returned value
    /// then reads the bodies.
    pub fn verify(&mut self, now: Now) -> BodyVerifier {
        let mut verified = Verified::default();
        let before = self.snapshot();
        self.setup.format.close_read_files();
        if self.is_healthy() {
            self.recheck_missing_bodies(now);
        }

        let looked = self.commit(now, vec![Request::Scan(Scan::Messages { mailbox: None })]);
        let refused = looked.into_iter().filter_map(Result::err);
        verified.problems.extend(refused.map(|refused| Problem::Unlisted { what: refused.to_string() }));
        if self.is_healthy() {
            verified.problems.extend(self.removed_since(&before));
        }

        let snapshot = self.snapshot();
        let mailboxes = snapshot.mailboxes.iter();
        let mailboxes: Vec<_> = mailboxes
            .filter_map(|(name, entry)| Some((name.clone(), Arc::clone(entry.view.as_ref()?))))
            .collect();
        for (name, view) in &mailboxes {
            verified.problems.extend(orphans(&*self.setup.format, name, view));
            verified.problems.extend(self.legacy_damage_in(name, view));
            if self.is_healthy()
                && let Err(error) = self.repair_uidlist(name, view)
            {
                self.log_failure("cannot verify dovecot-uidlist", &error);
            }
        }

        // Missing and damaged messages are not repaired, and are reported individually.
        let is_right = |healed: &&Healed| {
            !matches!(healed.kind, DamageKind::FileRemoved | DamageKind::BodyGone | DamageKind::BodyDamaged)
        };
        let healed = self.recovery.healed.iter().filter(is_right);
        verified.problems.extend(healed.map(|healed| Problem::Healed { what: healed.to_string() }));
        verified
            .problems
            .extend(journal_problem(&self.setup, &snapshot).map(|what| Problem::Journal { what }));

        let kept = self.kept_bodies(now, self.retained_messages(now).into_keys());
        let pending = &self.image.view_builder.pending;
        BodyVerifier {
            verified,
            format: Arc::clone(&self.setup.format),
            without_body: pending.without_body.iter().chain(&pending.lost).copied().collect(),
            total: mailboxes.iter().map(|(_, view)| u64::from(view.len())).sum::<u64>() + kept.len() as u64,
            mailboxes,
            kept,
            found: Vec::new(),
            next: (0, 0),
            saved_progress: VerifyProgress::new(now.unix_s()),
            is_stuck: false,
            left_out: self.left_out_check(),
        }
    }

    /// The messages in `before` that are gone, and whose files did not appear in another mailbox.
    fn removed_since(&self, before: &Snapshot) -> Vec<Problem> {
        let after = self.snapshot();
        let mut received: HashSet<ContentId> = HashSet::new();
        for view in after.mailboxes.values().filter_map(|entry| entry.view.as_ref()) {
            let old = before.by_id(view.id).and_then(|(_, entry)| entry.view.as_ref());
            let new =
                view.iter().rev().take_while(|message| old.is_none_or(|old| message.uid >= old.uid_next));
            received.extend(new.map(|message| message.content.id()));
        }

        let mut removed = Vec::new();
        for (name, entry) in &before.mailboxes {
            for message in entry.view.iter().flat_map(|view| view.iter()) {
                if self.image.state.place_of(message.entry).is_none()
                    && !received.contains(&message.content.id())
                {
                    let mailbox = name.as_str().to_owned();
                    let base = message.base.to_string();
                    removed.push(Problem::Removed { mailbox, uid: message.uid.get(), base });
                }
            }
        }
        removed
    }

    /// Rewrites a damaged or missing `dovecot-uidlist`. It exists for other programs; Roost does not depend
    /// on it while it has a journal.
    fn repair_uidlist(&mut self, name: &MailboxName, view: &MailboxView) -> nfs_compat::Result<()> {
        if !view.iter().any(|message| self.setup.format.is_listed(&message.base)) {
            return Ok(());
        }

        let lists = self.setup.format.legacy_lists(name)?;
        let is_gone = lists.uid_validity.is_none() && !self.image.writeback.lists.contains(&view.id);
        let damage = lists.damage.first().map(|damage| damage.what.as_str());
        let Some(wrong) = damage.or(is_gone.then_some("it is gone")) else { return Ok(()) };

        self.image.writeback.rewrite_list(view.id);
        self.write_lists()?;
        let file = self.maildir_of(view.id).join("dovecot-uidlist");
        self.report_damage(Healed::new(
            DamageKind::Uidlist,
            file.display(),
            wrong,
            "it is rewritten from the journal",
        ));
        Ok(())
    }
}

fn missing(name: &MailboxName, message: &MessageView) -> Problem {
    let mailbox = name.as_str().to_owned();
    let uid = message.uid.get();
    let base = message.base.to_string();
    match AdoptedStore::extent_of(&base).filter(BodyExtent::is_missing) {
        Some(extent) => Problem::NeverHere { mailbox, uid, file: extent.file.to_string() },
        None => Problem::Missing { mailbox, uid, base },
    }
}

fn body_problem(
    format: &dyn Format,
    name: &MailboxName,
    id: MailboxId,
    message: &MessageView,
) -> Option<Problem> {
    let mailbox = name.as_str().to_owned();
    let uid = message.uid.get();
    let base = message.base.to_string();
    let examined = match format.examine(id, &message.base) {
        Err(error) if error.is_not_found() => return Some(missing(name, message)),
        Err(error) => return Some(Problem::Unreadable { mailbox, uid, base, error: error.to_string() }),
        Ok(examined) => examined,
    };

    let what = if examined.size != message.size {
        format!("{} bytes, not {}", examined.size, message.size)
    } else if examined.content != message.content.id() {
        format!("content {}, not {}", examined.content, message.content.id())
    } else if examined.wire_size != message.wire_size {
        format!("{} octets on the wire, not {}", examined.wire_size, message.wire_size)
    } else {
        return None;
    };
    Some(Problem::Changed { mailbox, uid, base, what })
}

fn orphans(format: &dyn Format, name: &MailboxName, view: &MailboxView) -> Vec<Problem> {
    let mailbox = name.as_str();
    let files = match format.list(view.id) {
        Ok(files) => files,
        Err(error) => return vec![Problem::Unlisted { what: format!("{mailbox}: {error}") }],
    };
    let known: HashSet<_> = view.iter().map(|message| message.base.shared()).collect();
    let unknown = files.iter().filter(|base| !known.contains(&***base));
    unknown.map(|base| Problem::Orphan { mailbox: mailbox.to_owned(), base: base.to_string() }).collect()
}

/// Replays the journal as opening would, and compares the result with the snapshot.
fn journal_problem(setup: &Setup, shown: &Snapshot) -> Option<String> {
    let witness = match setup.fencing.witness.read(setup.account) {
        Ok(None) if setup.fencing.volume == Volume::Shared => return None,
        Ok(witness) => witness,
        Err(error) => return Some(error.to_string()),
    };

    let mut start = match LoadedAccount::read_committed(&setup.without_paging(), witness.as_ref()) {
        Ok(start) => start,
        Err(error) => return Some(error.to_string()),
    };

    // A torn tail was already reported when the account was opened.
    if let Some(Healed { wrong, file, .. }) =
        start.healed.iter().find(|healed| healed.kind == DamageKind::Checkpoint)
    {
        return Some(format!(
            "{file}: {wrong}; --repair rebuilds it, as does the next opening of the account"
        ));
    }

    let lsn = start.found.mark.map_or(0, |mark| mark.lsn);
    let read = start.image.view_builder.snapshot(
        &start.image.state,
        (model::Epoch::from_u64(0), lsn),
        ModSeq::default(),
    );
    (fingerprint(&read) != fingerprint(shown)).then(|| {
        format!("replay up to record {lsn} gives a different state than the snapshot at record {}", shown.lsn)
    })
}

/// A hash of the client-visible state.
fn fingerprint(snapshot: &Snapshot) -> blake3::Hash {
    let mut hasher = blake3::Hasher::new();
    let mut note = |bytes: &[u8]| {
        hasher.update(&(bytes.len() as u64).to_le_bytes());
        hasher.update(bytes);
    };

    note(&snapshot.lsn.to_le_bytes());
    for (name, entry) in &snapshot.mailboxes {
        note(name.as_str().as_bytes());
        let Some(view) = &entry.view else { continue };
        note(view.id.as_bytes());
        note(&view.uid_validity.get().to_le_bytes());
        note(&view.uid_next.get().to_le_bytes());
        for message in view.iter() {
            note(&message.uid.get().to_le_bytes());
            note(message.entry.as_bytes());
            note(message.content.id().as_bytes());
            note(message.base.as_bytes());
            for flag in message.flags.iter() {
                note(flag.as_str().as_bytes());
            }
            for keyword in message.keywords.iter().flat_map(|keywords| keywords.iter()) {
                note(keyword.as_str().as_bytes());
            }
        }
    }

    for name in snapshot.subscriptions.iter() {
        note(name.as_str().as_bytes());
    }
    hasher.finalize()
}

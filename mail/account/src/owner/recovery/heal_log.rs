//! Damage reports for the operator. Each names the file, the fault, the action taken and any data lost.
//!
//! Invariants:
//! - Each [`Healed`] is logged here as one line. The node collects them for its metrics
//!   ([`Owner::take_healed`]).

use std::fmt::Display;
use std::path::{Path, PathBuf};

use journal::{CheckpointPin, Torn};
use model::{MailboxId, MailboxName, Uid};
use store::format::Examined;
use store::format::maildir::{directory_of, named_size};
use store::heal::{DamageKind, Healed, LegacyDamage};

use crate::owner::Owner;
use crate::owner::recovery::journal_loss::{JournalLoss, UIDS_SKIPPED};
use crate::owner::setup::Setup;
use crate::snapshot::MessageView;

/// Maximum UIDs listed in one report.
const LISTED_UIDS_MAX: usize = 20;

impl Owner {
    /// Logs and records a damage report.
    pub(crate) fn report_damage(&mut self, healed: Healed) {
        let account = self.setup.account;
        let user = &self.setup.user;
        let kind = healed.kind.name();
        tracing::warn!(%account, user, kind, "{healed}");
        self.recovery.healed.push(healed);
    }

    /// Reports corruption that readers found in the field cache.
    pub(crate) fn report_cache_damage(&mut self) {
        if let Some(healed) = self.setup.cache.as_ref().and_then(|cache| cache.take_damage()) {
            self.report_damage(healed);
        }
    }

    /// Reports damage in a legacy store. The files are relative to `root`.
    pub(crate) fn report_legacy_damage(&mut self, root: &Path, damage: &[LegacyDamage]) {
        for LegacyDamage { file, what: wrong } in damage {
            let file = file.as_deref().unwrap_or_default();
            let is_list = file.contains("dovecot-uidlist") || file.contains("courierimapuiddb");
            let (kind, lost) = if is_list {
                (DamageKind::Uidlist, "no message; any whose UID is not recorded elsewhere gets a new one")
            } else {
                (DamageKind::LegacyStore, "what cannot be recovered from the store's other files")
            };
            let done = "the readable data is adopted";
            self.report_damage(Healed::new(kind, root.join(file).display(), wrong, done).with_loss(lost));
        }
    }

    /// Reports that the highest UID of an adopted mailbox is unknown.
    pub(crate) fn report_unknown_uid_next(&mut self, name: &MailboxName) {
        let wrong = format!(
            "the previous server may have assigned greater UIDs in mailbox {name} than its store \
             records"
        );
        let done = "the UIDs of new messages are raised by one million";
        self.report_damage(Healed::new(
            DamageKind::LegacyStore,
            self.setup.home.home().display(),
            wrong,
            done,
        ));
    }

    /// Reports legacy data that is skipped. The last argument describes what is lost.
    pub(crate) fn report_skipped(&mut self, file: &Path, wrong: impl Display, lost: &str) {
        let done = "it is skipped, and the file is not changed";
        self.report_damage(
            Healed::new(DamageKind::LeftOut, file.display(), wrong.to_string(), done).with_loss(lost),
        );
    }

    /// Reports new message files whose size differs from the `S=` in their name.
    pub(crate) fn report_wrong_sizes<'a>(
        &mut self,
        id: MailboxId,
        files: impl Iterator<Item = (&'a str, &'a Examined)>,
    ) {
        let mut wrong = files.filter(|(base, found)| named_size(base).is_some_and(|size| size != found.size));
        let Some((base, found)) = wrong.next() else { return };
        let others = match wrong.count() {
            0 => String::new(),
            count => format!(", and {count} more files of the mailbox have a wrong one"),
        };

        let wrong = format!("a message has {} octets, which is not the S= in its name{others}", found.size);
        let file = self.maildir_file(id, base);
        self.report_damage(Healed::new(
            DamageKind::WrongSize,
            file.display(),
            wrong,
            "the actual size is reported to clients",
        ));
    }

    /// Reports messages that are expunged because their files were removed from the Maildir.
    pub(crate) fn report_removed_files(&mut self, id: MailboxId, removed: &[MessageView]) {
        let Some(first) = removed.first() else { return };
        let which = self.describe_uids(id, removed.iter().map(|message| message.uid));
        let file = self.maildir_file(id, &first.base);
        let done =
            "this is treated as a removal by another program, and the messages are expunged at all sites";
        let healed = Healed::new(
            DamageKind::FileRemoved,
            file.display(),
            format!("message files were removed: {which}"),
            done,
        );

        let lost = if self.has_no_peers() {
            "these messages, unless that program has moved them"
        } else {
            "these messages, unless that program has moved them or you run `roost undelete` at another site within mail.hold"
        };
        self.report_damage(healed.with_loss(lost));
    }

    /// Reports messages that stay listed although their bodies are missing.
    pub(crate) fn report_missing_bodies(&mut self, kind: DamageKind, file: &Path, wrong: String) {
        let accept = format!("To remove them: `roost account accept-loss {}`", self.setup.user);
        let (next, lost) = if self.has_no_peers() {
            (
                "there is no other site to fetch them from",
                "their text, until the files are restored from a backup",
            )
        } else {
            ("they are fetched from the other site", "nothing, if that site has them")
        };
        let done = format!("the messages stay listed, and {next}. {accept}");
        self.report_damage(Healed::new(kind, file.display(), wrong, done).with_loss(lost));
    }

    pub(crate) fn report_journal_loss(&mut self, loss: &JournalLoss) {
        let journal = self.setup.home.journal();
        if loss.is_refilled {
            let wrong = "the home lacks acknowledged changes";
            let done = "they are restored from another site";
            let healed = Healed::new(DamageKind::Backup, journal.display(), wrong, done);
            return self.report_damage(healed.with_loss("nothing that had reached that site"));
        }

        let (kind, file) = match loss.segment {
            Some(segment) => (DamageKind::JournalCorrupt, journal.join(segment.to_string())),
            None => (DamageKind::Backup, journal),
        };

        let done = format!(
            "the account is rebuilt from the remaining checkpoint, journal and message files, and \
             the next {UIDS_SKIPPED} UIDs are skipped"
        );
        let lost = format!(
            "changes after record {} that cannot be read, unless another site has them; messages \
             with intact files are restored under new UIDs",
            loss.proven_lsn
        );
        let wrong = format!("acknowledged changes are lost: {}", loss.what);
        self.report_damage(Healed::new(kind, file.display(), wrong, done).with_loss(lost));
    }

    /// Formats messages for a report, as in `mailbox INBOX, UID 1, 2`.
    pub(crate) fn describe_uids(&mut self, id: MailboxId, mut uids: impl Iterator<Item = Uid>) -> String {
        let named: Vec<_> = uids.by_ref().take(LISTED_UIDS_MAX).map(|uid| uid.to_string()).collect();
        let more = match uids.count() {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        format!("mailbox {}, UID {}{more}", self.display_name(id), named.join(", "))
    }

    /// The mailbox's directory in the Maildir.
    pub(crate) fn maildir_of(&mut self, id: MailboxId) -> PathBuf {
        let name = self.image.view_builder.name_of(&self.image.state, id);
        let tree = self.setup.home.tree();
        let Some(name) = name else { return tree.root.to_owned() };
        let found = self.setup.format.maildir().and_then(|maildir| maildir.found_directory(&name).ok());
        found.unwrap_or_else(|| directory_of(tree, &name))
    }

    /// A shell pattern for a message file, whose subdirectory and suffix change with its flags.
    fn maildir_file(&mut self, id: MailboxId, base: &str) -> PathBuf {
        self.maildir_of(id).join(format!("*/{base}*"))
    }
}

/// The report for an unusable pinned checkpoint, when the account could be read without it.
pub(crate) fn checkpoint(setup: &Setup, pin: &CheckpointPin) -> Healed {
    let done = "the account is read from the journal and an older checkpoint, if there is one, and a new one is written";
    unusable_checkpoint(setup, &setup.home.checkpoints().join(pin.name.to_string()), done)
}

/// The report for an unusable checkpoint file whose `.twin` copy was read instead.
pub(crate) fn twin(setup: &Setup, file: &Path) -> Healed {
    unusable_checkpoint(setup, file, "its second copy is read, and a new checkpoint is written")
}

pub(crate) fn unusable_checkpoint(setup: &Setup, file: &Path, done: &str) -> Healed {
    let is_gone = matches!(setup.fs.exists(file), Ok(false));
    let wrong = if is_gone { "the checkpoint is missing" } else { "the checkpoint is corrupt or truncated" };
    Healed::new(DamageKind::Checkpoint, file.display(), wrong, done)
}

pub(crate) fn torn(setup: &Setup, torn: Torn) -> Healed {
    let file = setup.home.journal().join(torn.segment.to_string());
    let wrong =
        format!("the journal ends at {} in the middle of a change that was never acknowledged", torn.offset);
    Healed::new(DamageKind::JournalTorn, file.display(), wrong, "that change is discarded")
}

//! What an owner tells its operator about damage, in words: which file, what was wrong, what was done, what is lost.
//!
//! Invariants
//! - Each [`Healed`] is one line in the log, written here. Whoever runs the owner counts them ([`Owner::take_healed`]).

use std::fmt::Display;
use std::path::{Path, PathBuf};

use journal::{CheckpointPin, Torn};
use model::{MailboxId, MailboxName, Uid};
use store::format::Examined;
use store::format::maildir::{directory_of, named_size};
use store::healed::{Harm, Healed};

use crate::owner::Owner;
use crate::recover::{Loss, UIDS_SKIPPED};
use crate::setup::Setup;
use crate::snapshot::MessageView;

/// UIDs that one line names.
const NAMED_MAX: usize = 20;

impl Owner {
    /// Tells the operator of damage.
    pub(crate) fn heal(&mut self, healed: Healed) {
        let (account, user, kind) = (self.setup.account, &self.setup.user, healed.kind.name());
        tracing::warn!(%account, user, kind, "{healed}");
        self.healed.push(healed);
    }

    /// Tells of garbage that readers met in the field cache.
    pub(crate) fn heal_cache(&mut self) {
        if let Some(healed) = self.setup.cache.as_ref().and_then(|cache| cache.take_damage()) {
            self.heal(healed);
        }
    }

    /// Tells what was wrong with another server's files, of which each sentence names one: `FILE: what`, from `root` on.
    pub(crate) fn heal_former(&mut self, root: &Path, sentences: &[String]) {
        for sentence in sentences {
            let (file, wrong) = sentence.split_once(": ").unwrap_or(("", sentence));
            let is_list = file.contains("dovecot-uidlist") || file.contains("courierimapuiddb");
            let (kind, lost) = if is_list {
                (Harm::Uidlist, "no message; one whose UID nothing else tells gets a new one")
            } else {
                (Harm::FormerStore, "what the store's other files do not tell")
            };
            let done = "what can be read is taken over";
            self.heal(Healed::new(kind, root.join(file).display(), wrong, done).losing(lost));
        }
    }

    /// Of a mailbox that is taken over, nothing tells how far its UIDs went.
    pub(crate) fn heal_uncounted(&mut self, name: &MailboxName) {
        let wrong =
            format!("the former server can have given greater UIDs in mailbox {name} than its store tells");
        let done = "new messages get UIDs a million higher";
        self.heal(Healed::new(Harm::FormerStore, self.setup.home.home().display(), wrong, done));
    }

    /// Something that another server had is not served. `lost` says what.
    pub(crate) fn left_out(&mut self, file: &Path, wrong: impl Display, lost: &str) {
        let done = "it is left out, and the file stays as it is";
        self.heal(Healed::new(Harm::LeftOut, file.display(), wrong.to_string(), done).losing(lost));
    }

    /// Of files that become messages, tells of those whose names say another size than they have.
    pub(crate) fn heal_sizes<'a>(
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
        self.heal(Healed::new(Harm::WrongSize, file.display(), wrong, "clients are told the true size"));
    }

    /// The files of these messages have left a Maildir, and the messages follow.
    pub(crate) fn heal_removed(&mut self, id: MailboxId, removed: &[MessageView]) {
        let Some(first) = removed.first() else { return };
        let which = self.which(id, removed.iter().map(|message| message.uid));
        let file = self.maildir_file(id, &first.base);
        let done = "that is taken for another program's removal: they are expunged, at all sites";
        let healed =
            Healed::new(Harm::FileRemoved, file.display(), format!("files have left: {which}"), done);
        self.heal(healed.losing("these messages, unless that program has moved them"));
    }

    /// Messages that stay listed, without their bytes.
    pub(crate) fn heal_hollow(&mut self, kind: Harm, file: &Path, wrong: String) {
        let accept = format!("To remove them: `roost account accept-loss {}`", self.setup.user);
        let (next, lost) = if self.is_alone() {
            (
                "there is no other site to fetch them from",
                "their text, until the files are put back from a backup",
            )
        } else {
            ("they are fetched from the other site", "nothing, if that site has them")
        };
        let done = format!("the messages stay listed, and {next}. {accept}");
        self.heal(Healed::new(kind, file.display(), wrong, done).losing(lost));
    }

    pub(crate) fn heal_loss(&mut self, loss: &Loss) {
        let journal = self.setup.home.journal();
        let (kind, file) = match loss.segment {
            Some(segment) => (Harm::JournalGarbled, journal.join(segment.to_string())),
            None => (Harm::Backup, journal),
        };
        let done = format!(
            "the account is made of what checkpoint, journal and message files still prove, and UIDs go on {UIDS_SKIPPED} higher"
        );
        let lost = format!(
            "changes after record {} whose records cannot be read, unless another site has them; messages whose files are whole come back \
             under new UIDs",
            loss.proven_lsn
        );
        let wrong = format!("acknowledged changes are lost: {}", loss.what);
        self.heal(Healed::new(kind, file.display(), wrong, done).losing(lost));
    }

    /// `mailbox INBOX, UID 1, 2`
    pub(crate) fn which(&mut self, id: MailboxId, mut uids: impl Iterator<Item = Uid>) -> String {
        let named: Vec<_> = uids.by_ref().take(NAMED_MAX).map(|uid| uid.to_string()).collect();
        let more = match uids.count() {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        format!("mailbox {}, UID {}{more}", self.called(id), named.join(", "))
    }

    /// The directory that a mailbox has in a Maildir.
    pub(crate) fn maildir_of(&mut self, id: MailboxId) -> PathBuf {
        let name = self.image.building.name_of(&self.image.state, id);
        let root = self.setup.home.maildir();
        name.map_or_else(|| root.to_owned(), |name| directory_of(root, &name))
    }

    /// A pattern for a shell: whether a file lies in `new` or `cur`, and how its name ends, changes with its flags.
    fn maildir_file(&mut self, id: MailboxId, base: &str) -> PathBuf {
        self.maildir_of(id).join(format!("*/{base}*"))
    }
}

/// The checkpoint that the journal names cannot be used, and the account could be read without it.
pub(crate) fn checkpoint(setup: &Setup, pin: &CheckpointPin) -> Healed {
    let done = "the account is read from the journal and an older checkpoint, if there is one, and a new one is written";
    unusable(setup, &setup.home.checkpoints().join(pin.name.to_string()), done)
}

/// A file of a large account's checkpoint cannot be used, and its twin could.
pub(crate) fn twin(setup: &Setup, file: &Path) -> Healed {
    unusable(setup, file, "its twin is read, and a new one is written")
}

pub(crate) fn unusable(setup: &Setup, file: &Path, done: &str) -> Healed {
    let is_gone = matches!(setup.fs.exists(file), Ok(false));
    let wrong = if is_gone { "the checkpoint is gone" } else { "the checkpoint is garbled or cut off" };
    Healed::new(Harm::Checkpoint, file.display(), wrong, done)
}

pub(crate) fn torn(setup: &Setup, torn: Torn) -> Healed {
    let file = setup.home.journal().join(torn.segment.to_string());
    let wrong =
        format!("the journal ends at {} in the middle of a change, of which nobody was told", torn.offset);
    Healed::new(Harm::JournalTorn, file.display(), wrong, "that change is left out")
}

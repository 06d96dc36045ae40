//! Previews the stores of an import's first users, as `roost adopt --dry-run` would.
//!
//! Settings do not show everything. `doveconf -n`, for one, leaves out an empty `mail_inbox_path`, which moves INBOX.
//!
//! Invariant: it only reads, with the uid that the node would use, so Dovecot can keep running.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Result, bail};
use auth::UserRecord;
use config::Config;
use config_import::{Finding, Impact};
use model::count::counted;
use nfs_compat::{DiskFs, Fs, IdentityFs};
use nix::errno::Errno;
use nix::unistd::{AccessFlags, access, geteuid};
use store::dovecot::{self, HOME_STORES, Layout, LegacyStore, Location, MboxStore, StoreKind};
use store::paths::Home;

use crate::accounts::homes::foreign_store::ForeignStore;
use crate::accounts::homes::{Homes, owners};

/// Where a Maildir++ has INBOX if Dovecot stores it like any other mailbox.
const INBOX_AS_FOLDER: &str = ".INBOX";

/// What a user would find in Roost.
#[derive(Default)]
struct Preview {
    mailboxes: usize,
    /// The first of the store's damaged files.
    damage: Option<String>,
}

/// Returns a summary, and a finding for each user whose mail would not be served in full.
pub(super) fn preview(config: &Config, users: &[UserRecord]) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut mailboxes = BTreeMap::new();
    for record in users {
        let user = format!("user {}", record.user);
        match preview_user(config, record) {
            Ok(None) => {}
            Ok(Some(preview)) => {
                mailboxes.insert(&record.account, preview.mailboxes);
                if let Some(damage) = preview.damage {
                    findings.push(Finding::new(Impact::Note, &user, format!("damaged: {damage}")));
                }
            }
            Err(error) => findings.push(Finding::new(Impact::Unsupported, &user, format!("{error:#}"))),
        }
    }

    let tried = users.len();
    if !mailboxes.is_empty() {
        let total: usize = mailboxes.values().sum();
        let text = format!(
            "{} of the first {tried} {verb} a store to adopt, with {total}",
            mailboxes.len(),
            tried = counted(tried, "user"),
            verb = if mailboxes.len() == 1 { "has" } else { "have" },
            total = counted(total, "mailbox")
        );
        findings.push(Finding::new(Impact::Note, "stores", text));
    } else if tried > 0 && findings.is_empty() {
        let text = format!(
            "none of the first {tried} has a store to adopt; if they have mail, check mail.location and their homes",
            tried = counted(tried, "user")
        );
        findings.push(Finding::new(Impact::Note, "stores", text));
    }
    findings
}

/// Returns `None` for a user who has no store, or whom Roost has served already.
fn preview_user(config: &Config, record: &UserRecord) -> Result<Option<Preview>> {
    let mail = &config.mail;
    let user = record.user.as_str();
    let place = Homes::new(mail.root.clone(), mail.account_dir.clone()).location(record)?;
    let fs = fs_of(config, record)?;
    if fs.exists(&Home::journal_in(&place.home))? {
        return Ok(None);
    }

    let at = match place.foreign_store(&*fs, mail.location.as_ref(), user)? {
        Some(ForeignStore::InPlace(at)) => at,
        Some(ForeignStore::Mbox(mbox)) => return preview_mbox(&*fs, &mbox).map(Some),
        None => return Ok(None),
    };
    // If users share a home, each has its journal in its store.
    if fs.exists(&Home::journal_in(&at.root))? {
        return Ok(None);
    }

    let is_own_home = HOME_STORES.iter().any(|name| place.home.join(name) == at.root);
    let written = if is_own_home { &place.home } else { &at.root };
    // With a uid for each user, `access` would test the wrong one.
    if owners::first_valid_uid(config).is_none() && access(written, AccessFlags::W_OK) == Err(Errno::EACCES) {
        bail!("the account would not open: node.run_as may not write to {}", written.display());
    }

    let view = place.side_files(&*fs, mail.location.as_ref(), user, &at)?.view(fs);
    let attachments = mail.attachment_dir.as_ref().and_then(|path| path.expand(&place.home, user));
    let at = Location { attachments, ..at };
    let store = dovecot::read(&view, &at)?;
    if hides_inbox(&view, &at, &store)? {
        bail!(
            "INBOX would be empty, because Dovecot keeps it in {}. Append :INBOX=STORE/{INBOX_AS_FOLDER} to \
             mail.location or to the user's field mail, where STORE is the path that is already there",
            at.root.join(INBOX_AS_FOLDER).display()
        );
    }
    Ok(Some(Preview {
        mailboxes: store.mailboxes.len(),
        damage: store.damage.first().map(ToString::to_string),
    }))
}

fn fs_of(config: &Config, record: &UserRecord) -> Result<Arc<dyn Fs>> {
    let fs = Arc::new(DiskFs::new());
    let Some(first) = owners::first_valid_uid(config) else { return Ok(fs) };
    let identity = owners::identity_in(&record.extra, first, geteuid().as_raw())?.map(Arc::new);
    Ok(Arc::new(IdentityFs::new(fs, move || Ok(identity.clone()))))
}

/// Only opens the files, because an mbox has no index that would spare reading all of it.
fn preview_mbox(fs: &dyn Fs, mbox: &MboxStore) -> Result<Preview> {
    let mut preview = Preview::default();
    for file in mbox.files(fs)? {
        match fs.open(&file.path) {
            Ok(_) => preview.mailboxes += 1,
            Err(error) if error.is_not_found() => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(preview)
}

/// Whether the real INBOX is in a directory that the location does not name.
fn hides_inbox(fs: &dyn Fs, at: &Location, store: &LegacyStore) -> Result<bool> {
    let folder = at.root.join(INBOX_AS_FOLDER);
    if (at.kind, at.layout) != (StoreKind::Maildir, Layout::MaildirPlusPlus)
        || !fs.exists(&folder.join("cur"))?
    {
        return Ok(false);
    }

    let has_files = |directory: &Path| fs.read_dir(directory).is_ok_and(|entries| !entries.is_empty());
    let has_mail = has_files(&folder.join("cur")) || has_files(&folder.join("new"));
    let shows_mail =
        store.mailboxes.iter().any(|mailbox| mailbox.name.is_inbox() && !mailbox.messages.is_empty());
    Ok(!fs.exists(&at.root.join("cur"))? || (has_mail && !shows_mail))
}

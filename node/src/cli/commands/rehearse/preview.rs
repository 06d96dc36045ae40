//! Works out what a node would show to a user, without opening the account.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, Result};
use auth::passdb::{AccountStorage, PassdbEntry, has_unenforced_restriction};
use auth::{Authenticator, Unavailable, UserName, UserRecord};
use codec::imap::MailboxNaming;
use config::{Config, MailLocation};
use nfs_compat::{DiskFs, Fs};
use store::dovecot::{self, LegacyMailbox, MaildirQuota, MboxStore, ScriptPaths};
use store::paths::Home;

use super::compare::{AccountView, Folder, QuotaLimits};
use crate::accounts::homes::foreign_store::ForeignStore;
use crate::accounts::homes::owners;
use crate::accounts::homes::spelled_paths::respelled;
use crate::accounts::homes::{AccountLocation, Homes};
use crate::accounts::quota::Quotas;
use crate::admin::{AdminError, ErrorKind};
use crate::frontend::key_files::KeyFiles;
use crate::frontend::protocols;
use crate::server::{databases, options, privileges};

pub(super) enum Prospect {
    UnknownUser,
    /// The account has a journal.
    Moved,
    Served(Box<AccountView>),
}

pub(super) struct Preview {
    config: Config,
    fs: Arc<dyn Fs>,
    auth: Authenticator,
    homes: Homes,
    names: MailboxNaming,
    runtime: tokio::runtime::Runtime,
}

impl Preview {
    pub(super) fn open(config: Config) -> Result<Self, AdminError> {
        let runtime = tokio::runtime::Runtime::new()?;
        let fs: Arc<dyn Fs> = Arc::new(DiskFs::new());
        let homes = Homes::new(config.mail.root.clone(), config.mail.account_dir.clone());

        let keys = Arc::new(KeyFiles::copy(&config));
        let scripts = databases::script_options(&config, &keys, &Default::default());
        let open = |source: &_| options::user_source(source, &keys, &scripts).map_err(Into::into);
        let storage =
            Arc::new(UnservedVolume { homes: homes.clone(), location: config.mail.location.clone() });
        let auth_options = options::auth(&config, &keys, [0; 32]);
        let auth_options =
            auth_options.map_err(|error| AdminError::new(ErrorKind::Config, format!("{error:#}")))?;
        let auth =
            runtime.block_on(async { Authenticator::new(auth_options, Arc::clone(&fs), storage, &open) });
        let auth = auth.map_err(|error| AdminError::new(ErrorKind::Config, error.to_string()))?;

        Ok(Self { names: protocols::names(&config), config, fs, auth, homes, runtime })
    }

    /// Empty if the databases cannot list their users.
    pub(super) fn users(&self) -> Vec<String> {
        let listed = self.runtime.block_on(self.auth.users()).unwrap_or_default();
        listed.iter().map(|listed| listed.user.to_string()).collect()
    }

    pub(super) fn canonical(&self, user: &str) -> String {
        self.auth.name(user).map_or_else(|| user.to_owned(), |name| name.to_string())
    }

    /// False for a shared, public or virtual mailbox that Roost would serve from elsewhere.
    pub(super) fn is_own_folder(&self, visible: &str) -> bool {
        let Config { acl, mail, .. } = &self.config;
        let name = visible.replace(self.names.separator, "/");
        let shared = acl.enabled.then_some(&acl.prefix);
        let mut prefixes = acl.namespace.iter().map(|namespace| &namespace.prefix).chain(shared);

        !prefixes.any(|prefix| name.split('/').next() == Some(prefix))
            && !mail.r#virtual.iter().any(|mailbox| mailbox.name == name)
    }

    pub(super) fn prospect(&self, user: &str) -> Result<Prospect> {
        let Some(record) = self.runtime.block_on(self.auth.lookup(user))? else {
            return Ok(Prospect::UnknownUser);
        };
        let place = self.homes.location(&record)?;
        if self.fs.exists(&Home::journal_in(&place.home))? {
            return Ok(Prospect::Moved);
        }

        let mut view = AccountView { home: Some(place.home.clone()), ..AccountView::default() };
        let login = self.runtime.block_on(self.auth.login_entry(&record.user))?;
        if let Some(entry) = login.filter(has_unenforced_restriction) {
            view.faults.push(format!("logins would be refused: {}", entry.refusal.unwrap_or_default()));
        }
        view.faults.extend(self.permission_fault(&record, &place.home));

        let stored_quota = self.add_store(&mut view, &place, &record)?;
        self.add_configured_folders(&mut view);
        self.add_quota(&mut view, &record, stored_quota);
        self.add_script(&mut view, &place, record.user.as_str())?;
        Ok(Prospect::Served(Box::new(view)))
    }

    /// Returns the limits that are stored with the mail.
    fn add_store(
        &self,
        view: &mut AccountView,
        place: &AccountLocation,
        record: &UserRecord,
    ) -> Result<Option<MaildirQuota>> {
        let user = record.user.as_str();
        let location = self.config.mail.location.as_ref();
        let at = match place.foreign_store(&*self.fs, location, user)? {
            Some(ForeignStore::InPlace(at)) => at,
            Some(ForeignStore::Mbox(mbox)) => return self.add_mbox(view, &mbox).map(|()| None),
            None => return Ok(None),
        };
        if at.root != place.home {
            view.faults.extend(self.permission_fault(record, &at.root));
        }

        let fs = place.side_files(&*self.fs, location, user, &at)?.view(Arc::clone(&self.fs));
        let mut store = dovecot::read(&fs, &at)?;
        if at.layout == dovecot::Layout::MaildirPlusPlus {
            let escape = crate::server::storage_options::name_escape(&self.config);
            let folders = store.mailboxes.iter_mut().map(|mailbox| &mut mailbox.name);
            folders.chain(&mut store.subscriptions).for_each(|name| *name = escape.shown(name.clone()));
        }
        self.add_folders(view, &store.mailboxes);
        view.subscriptions
            .extend(store.subscriptions.iter().map(|name| self.names.visible_name(name.as_str())));

        let mut messages = store.mailboxes.iter().flat_map(|mailbox| &mailbox.messages);
        let has_attachments = messages.any(|message| !message.extent.attachments.is_empty());
        if has_attachments
            && self.config.mail.attachment_dir.is_none()
            && !fs.exists(&place.home.join("attachments"))?
        {
            view.faults.push("the account would not open, because mail.attachment_dir is not set".to_owned());
        }
        Ok(MaildirQuota::read(&fs, &at.root).ok().flatten())
    }

    fn add_mbox(&self, view: &mut AccountView, mbox: &MboxStore) -> Result<()> {
        for path in [&mbox.root].into_iter().chain(&mbox.inbox) {
            if self.fs.exists(path)?
                && let Some(store) = dovecot::read_mbox(&*self.fs, path, &crate::time::local_to_unix)?
            {
                self.add_folders(view, &store.mailboxes);
            }
        }
        let subscribed = mbox.subscriptions(&*self.fs)?;
        view.subscriptions.extend(subscribed.iter().map(|name| self.names.visible_name(name.as_str())));
        Ok(())
    }

    fn add_folders(&self, view: &mut AccountView, mailboxes: &[LegacyMailbox]) {
        for mailbox in mailboxes {
            let folder =
                Folder { uid_validity: mailbox.uid_validity, messages: mailbox.messages.len() as u64 };
            let name = self.names.visible_name(mailbox.name.as_str());
            if mailbox.access.restricts_owner() {
                view.faults
                    .push(format!("dovecot-acl restricts the owner of {name:?}, who would get all rights"));
            }
            view.folders.insert(name, folder);
        }
    }

    fn add_configured_folders(&self, view: &mut AccountView) {
        view.folders.entry("INBOX".to_owned()).or_default();
        for mailbox in self.config.mail.mailbox.iter().filter(|mailbox| mailbox.create) {
            let name = self.names.visible_name(&mailbox.name);
            if mailbox.subscribe && (name == "INBOX" || !view.folders.contains_key(&name)) {
                view.subscriptions.insert(name.clone());
            }
            view.folders.entry(name).or_default();
        }
    }

    fn add_quota(&self, view: &mut AccountView, record: &UserRecord, stored: Option<MaildirQuota>) {
        let (quota, _) = Quotas::new(&self.config).resolve(&record.extra, stored);
        view.quota = Some(QuotaLimits {
            kibibytes: quota.bytes.map(|bytes| bytes.div_ceil(1024)),
            messages: quota.messages,
        });
    }

    fn add_script(&self, view: &mut AccountView, place: &AccountLocation, user: &str) -> Result<()> {
        let paths = place.script_paths(self.config.sieve.personal.as_ref(), user);
        let found =
            dovecot::legacy_scripts(&*self.fs, paths.unwrap_or_else(|| ScriptPaths::in_home(&place.home)))?;
        let active = found.scripts.iter().find(|(name, _)| Some(name) == found.active.as_ref());

        if let Some((name, path)) = active.filter(|_| self.config.sieve.run_personal) {
            let text =
                self.fs.read(path, self.config.sieve.max_script_size.0).context("the active script")?;
            if let Err(error) = sieve::check(&text) {
                view.faults.push(format!("the Sieve script {name:?} would not run: {error}"));
            }
        }
        view.active_script = found.active;
        Ok(())
    }

    /// Says so if the node could not write in a directory for this user.
    #[expect(clippy::disallowed_methods, reason = "`Fs` does not expose file owners")]
    fn permission_fault(&self, record: &UserRecord, directory: &Path) -> Option<String> {
        let run_as = privileges::look_up(self.config.node.run_as.as_deref()?).ok()?.uid();
        let own = owners::first_valid_uid(&self.config)
            .map(|first| owners::identity_in(&record.extra, first, run_as));
        let uid = match own.transpose() {
            Ok(own) => own.flatten().map_or(run_as, |identity| identity.uid),
            Err(why) => return Some(format!("the account would not open: {why:#}")),
        };

        let found = std::fs::metadata(directory).ok()?;
        let is_shared = found.mode() & 0o022 != 0;
        (!is_shared && found.uid() != uid).then(|| {
            format!("{} belongs to uid {}, so uid {uid} could not serve it", directory.display(), found.uid())
        })
    }
}

/// A volume on which Roost has no account yet.
struct UnservedVolume {
    homes: Homes,
    location: Option<MailLocation>,
}

impl AccountStorage for UnservedVolume {
    fn renamed(&self, _: &UserName) -> Option<UserName> {
        None
    }

    fn rename_version(&self) -> u64 {
        0
    }

    fn storage_paths(&self, entry: &PassdbEntry) -> Option<(PathBuf, Option<PathBuf>)> {
        let home = self.homes.home_of(&entry.user, &entry.account, entry.home.as_deref()).ok()?;
        let place = AccountLocation { home, mail: entry.mail.clone(), ..AccountLocation::default() };
        let store = place.configured_store(self.location.as_ref(), entry.user.as_str()).ok()?;
        Some((place.home, store.map(|store| store.root)))
    }

    fn journal_owner(&self, _: &[PassdbEntry]) -> Result<Option<usize>, Unavailable> {
        Ok(None)
    }

    fn follow_returned_name(&self, mut entry: PassdbEntry) -> Result<PassdbEntry, Unavailable> {
        let Some(returned) = entry.returned.clone() else { return Ok(entry) };
        let location = entry.mail.as_deref().or(self.location.as_ref().map(MailLocation::text));
        let mail = location.and_then(|text| respelled(text, entry.user.as_str(), &returned.name));

        entry.home = returned.home.or_else(|| self.homes.spelled_home(&returned.name));
        entry.mail = mail.or(entry.mail);
        Ok(entry)
    }
}

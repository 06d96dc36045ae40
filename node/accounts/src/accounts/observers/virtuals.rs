//! An account's virtual mailboxes on this node, and their refresh on the volume's threads.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use account::virtual_mailbox::{
    RefreshContext, VirtualDefinition, VirtualError, VirtualMailbox, discard_map,
};
use account::{Reader, Refused};
use model::{MailboxId, MailboxName};

use crate::accounts::Account;
use crate::accounts::homes::files::names;
use crate::time;
use crate::volume::io_pool::IoClass;

/// Opening a virtual mailbox scans all mailboxes for other programs' changes at most this often.
const RESCAN_US: u64 = 10_000_000;

#[derive(Default)]
pub struct AccountVirtuals {
    pub all: Vec<VirtualMailbox>,
    rescanned_us: AtomicU64,
}

impl AccountVirtuals {
    pub(in crate::accounts) fn new(definitions: &[Arc<VirtualDefinition>]) -> Self {
        Self { all: definitions.iter().cloned().map(VirtualMailbox::new).collect(), ..Self::default() }
    }

    pub fn find(&self, id: MailboxId) -> Option<&VirtualMailbox> {
        self.all.iter().find(|mailbox| mailbox.id == id)
    }
}

impl Account {
    fn virtual_maps(&self) -> PathBuf {
        self.home().join(".roost").join("virtual")
    }

    /// Gives each virtual mailbox a new UIDVALIDITY, because a UID map from a backup would reuse UIDs. Blocking.
    pub(in crate::accounts) fn discard_virtual_maps(&self) -> Result<(), VirtualError> {
        let fs = &*self.fs;
        let maps = self.virtual_maps();
        for name in names(fs, &maps)? {
            discard_map(fs, &maps.join(name))?;
        }

        for mailbox in &self.virtuals.all {
            mailbox.forget_map();
        }
        Ok(())
    }

    /// Makes a reader find the messages of virtual mailboxes.
    pub fn virtual_reader(self: &Arc<Self>, reader: Reader) -> Reader {
        let this = Arc::clone(self);
        reader.with_origins(Arc::new(move |id, uid| {
            this.virtuals.find(id).map_or(Some(id), |mailbox| Some(mailbox.origin(uid)?.0.mailbox))
        }))
    }

    /// The mailbox to scan on behalf of a virtual one: INBOX, or `None` if a scan of all is due.
    pub fn virtual_rescan(&self) -> Option<MailboxId> {
        let now_us = time::unix_us();
        self.virtuals
            .rescanned_us
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |last| {
                (now_us.abs_diff(last) >= RESCAN_US).then_some(now_us)
            })
            .err()?;
        Some(self.snapshot()?.by_name(&MailboxName::inbox())?.view.as_ref()?.id)
    }

    /// Refreshes each mailbox for which `choose` returns a value: whether to drop messages that no longer match.
    pub async fn refresh_virtual(
        self: &Arc<Self>,
        choose: impl Fn(&VirtualMailbox) -> Option<bool> + Send + 'static,
    ) -> Result<(), Refused> {
        let is_current = |mailbox: &VirtualMailbox| {
            self.may_serve()
                && self.snapshot().is_some_and(|snapshot| mailbox.is_current(&snapshot, time::wall()))
        };
        if self.virtuals.all.iter().all(|mailbox| choose(mailbox).is_none() || is_current(mailbox)) {
            return Ok(());
        }

        let this = Arc::clone(self);
        let refresh = move || {
            for mailbox in this.virtuals.all.iter() {
                if let Some(drops) = choose(mailbox) {
                    this.refresh_one(mailbox, drops)?;
                }
            }
            Ok(())
        };
        self.run_io(IoClass::Session, refresh).await.map_err(|why| Refused::Unavailable(why.to_string()))?
    }

    fn refresh_one(&self, mailbox: &VirtualMailbox, drops_unmatched: bool) -> Result<(), Refused> {
        let snapshot = self.snapshot().ok_or(Refused::NotOwner)?;
        let reader = self.reader().ok_or(Refused::NotOwner)?;
        if !self.may_serve() {
            return Err(Refused::NotOwner);
        }
        if mailbox.is_shadowed(&snapshot) {
            return Ok(());
        }

        let context = RefreshContext {
            fs: &*self.fs,
            directory: self.virtual_maps(),
            site: self.shared.site,
            now: time::wall(),
            reader,
            snapshot,
            drops_unmatched,
        };

        // The second attempt reloads the UID map, to which the previous owner may have added.
        let retry = |error| if self.may_serve() { mailbox.refresh(&context) } else { Err(error) };
        let Err(error) = mailbox.refresh(&context).or_else(retry) else { return Ok(()) };
        tracing::warn!(user = self.user, mailbox = %mailbox.definition.name, %error, "cannot update a virtual mailbox");
        Err(Refused::Unavailable("the virtual mailbox cannot be updated".into()))
    }
}

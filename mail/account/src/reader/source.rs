//! The store that an owner shares with its readers. A conversion replaces the store and the bases in it while sessions
//! still use older snapshots.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use model::{EntryId, MailboxId};
use nfs_compat::Result;
use parking_lot::RwLock;
use store::body::Body;
use store::format::Format;

use crate::api::capture::BodyPin;
use crate::snapshot::MessageView;

pub(crate) struct BodySource {
    pub(crate) format: RwLock<Arc<dyn Format>>,
    /// The new bases of the entries that this owner has converted.
    pub(crate) converted: RwLock<HashMap<EntryId, Arc<str>>>,
    pub(crate) pin: RwLock<Weak<BodyPin>>,
}

impl BodySource {
    pub(crate) fn new(format: Arc<dyn Format>) -> Arc<Self> {
        Arc::new(Self { format: RwLock::new(format), converted: RwLock::default(), pin: RwLock::default() })
    }

    pub(crate) fn format(&self) -> Arc<dyn Format> {
        Arc::clone(&self.format.read())
    }

    pub(crate) fn open(&self, mailbox: MailboxId, message: &MessageView) -> Result<Body> {
        super::failures::open_checked(&*self.format(), mailbox, message).or_else(|error| {
            let base = self
                .converted
                .read()
                .get(&message.entry)
                .filter(|base| error.is_not_found() && ***base != *message.base)
                .cloned();
            self.format().open_sized(mailbox, &base.ok_or(error)?, (message.size, message.wire_size))
        })
    }
}

//! Compares a journal with the store that Dovecot would serve, to tell whether Dovecot has served it since.
//!
//! Invariant: what other programs may do to a Maildir is no sign of that, and neither is anything that Roost has
//! changed since the adoption.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;

use model::state::Mailbox;
use model::{Dot, MailboxName, Uid};
use nfs_compat::Result;
use store::body::Body;
use store::dovecot::{LegacyMailbox, LegacyMessage, LegacyStore};
use store::format::adopted::AdoptedStore;
use store::format::examine;
use store::paths::Home;

use super::offline::OfflineAccount;
use crate::api::import::SourceUids;
use crate::owner::admin::left_out::count_unadopted;
use crate::owner::ops::retention::LEGAL_HOLD;
use crate::owner::state::AccountImage;
use crate::snapshot::{MailboxView, MessageView};

/// What a journal says besides the snapshot.
pub struct JournalFacts {
    /// The time of the last operation.
    pub changed_unix_ms: u64,
    /// The last operation of each replica.
    pub last_operations: Vec<Dot>,
    pub legal_hold: Option<Vec<u8>>,
    /// Includes the deleted ones.
    mailboxes: Vec<Mailbox>,
}

impl JournalFacts {
    pub(super) fn of(AccountImage { state, .. }: &AccountImage) -> Self {
        let heads = state.version().iter();
        Self {
            changed_unix_ms: state.newest_stamp().unix_ms(),
            last_operations: heads.filter_map(|(replica, head)| Dot::new(replica, head.seq)).collect(),
            legal_hold: state.metadata_value(LEGAL_HOLD).map(<[u8]>::to_vec),
            mailboxes: state.mailboxes().map(|(_, mailbox)| mailbox.clone()).collect(),
        }
    }
}

/// A message that the store may never have had.
pub struct OwnMessage<'a> {
    /// The name that the store has for the mailbox, or else the account's.
    pub mailbox: &'a MailboxName,
    pub view: &'a MailboxView,
    pub message: MessageView,
}

pub struct Comparison<'a> {
    account: &'a OfflineAccount,
    store: &'a LegacyStore,
    /// Whether the account reads messages from a store of another server.
    is_adopted: bool,
}

impl<'a> Comparison<'a> {
    /// Blocking.
    pub fn new(
        account: &'a OfflineAccount,
        store: &'a LegacyStore,
        fs: &dyn nfs_compat::Fs,
        home: &Home,
    ) -> Result<Self> {
        let has = |name: &str| fs.exists(&home.home().join(name));
        let is_adopted = account.has_maildir() || has("mdbox.roost")? || has("sdbox.roost")?;
        Ok(Self { account, store, is_adopted })
    }

    /// The account's mailboxes, each with the store's, whatever they are called now.
    fn pairs(&self) -> impl Iterator<Item = (&'a MailboxName, &'a MailboxView, Option<&'a LegacyMailbox>)> {
        let snapshot = &*self.account.snapshot;
        let store = self.store;
        snapshot.mailboxes.views().map(move |(name, view)| {
            let guid = Some(*snapshot.metadata.legacy.guid(view).as_bytes());
            let alike = || {
                store.mailboxes.iter().filter(|theirs| theirs.uid_validity == Some(view.uid_validity.get()))
            };
            let theirs = alike().find(|theirs| theirs.guid == guid);
            (name, &**view, theirs.or_else(|| alike().find(|theirs| theirs.name == *name)))
        })
    }

    /// Whether the journal refers to a place in the other server's files for this message.
    fn lies_in_store(&self, message: &MessageView) -> bool {
        self.is_adopted && AdoptedStore::extent_of(&message.base).is_some_and(|extent| !extent.is_in_home())
    }

    /// Whether the store has the account's mail in other files than the journal says, as an export does. Blocking.
    pub fn is_replaced(&self) -> bool {
        let mut has_moved = None;
        for (_, view, theirs) in self.pairs() {
            for theirs in theirs.iter().flat_map(|theirs| &theirs.messages) {
                let Some(ours) = view.by_uid(theirs.uid) else { continue };

                if self.lies_in_store(&ours) && ours.entry.is_imported() {
                    let place =
                        AdoptedStore::extent_of(&ours.base).map(|extent| (extent.file, extent.offset));
                    if place != Some((Arc::clone(&theirs.extent.file), theirs.extent.offset)) {
                        has_moved.get_or_insert((view, ours));
                    }
                } else if !ours.entry.is_imported()
                    && base_of(theirs) != &*ours.base
                    && theirs.guid.as_deref() == Some(&ours.message.to_string())
                {
                    return true;
                }
            }
        }
        has_moved.is_some_and(|(view, ours)| self.read(view, &ours).is_ok_and(|body| body.is_none()))
    }

    /// Whether a store that only Dovecot writes has gained or lost mail, or has other flags. `copied` gives the first UID of a
    /// UIDVALIDITY that `roost adopt` has not copied.
    pub fn has_other_mail(&self, copied: impl Fn(u32) -> u32) -> bool {
        let OfflineAccount { snapshot, facts, .. } = self.account;
        let changed_unix_s = i64::try_from(facts.changed_unix_ms / 1000).unwrap_or(i64::MAX);
        let is_later = |message: &LegacyMessage| {
            message.internal_date > changed_unix_s && message.save_date > Some(changed_unix_s)
        };
        let has_gained = |theirs: &LegacyMailbox| {
            let first = theirs.uid_validity.map_or(0, &copied);
            count_unadopted(&facts.mailboxes, theirs, first, snapshot) > 0
                || theirs.messages.iter().any(is_later)
        };

        self.store.mailboxes.iter().any(has_gained)
            || self
                .pairs()
                .any(|(_, view, theirs)| theirs.is_some_and(|theirs| self.has_changed(view, theirs)))
    }

    fn has_changed(&self, view: &MailboxView, theirs: &LegacyMailbox) -> bool {
        let listed: HashMap<Uid, _> = theirs.messages.iter().map(|it| (it.uid, it.flags)).collect();
        let damaged: HashSet<Uid> = theirs.damaged.iter().map(|damaged| damaged.uid).collect();
        let differs = |ours: MessageView| match listed.get(&ours.uid) {
            // A change by Roost would have raised the mod-sequence far above Dovecot's.
            Some(flags) => *flags != ours.flags && ours.modseq.0 <= theirs.highest_modseq,
            None => ours.uid.get() < theirs.uid_next && !damaged.contains(&ours.uid),
        };
        theirs.is_whole && view.scan().filter(|ours| self.lies_in_store(ours)).any(differs)
    }

    /// Whether a Maildir lists a UID that the account has not reached.
    pub fn has_higher_uids(&self) -> bool {
        self.pairs()
            .any(|(_, view, theirs)| theirs.is_some_and(|theirs| theirs.uid_next > view.uid_next.get()))
    }

    /// The messages that came after the store was adopted or exported, and whose files it does not have.
    pub fn own_messages(&self) -> Vec<OwnMessage<'a>> {
        // An export has Roost's mod-sequences, which are times. Dovecot only counts on from there.
        let exported = self.store.mailboxes.iter().map(|theirs| theirs.highest_modseq).max().unwrap_or(0);
        let files: HashSet<&str> =
            self.store.mailboxes.iter().flat_map(|theirs| &theirs.messages).map(base_of).collect();

        let mut own = Vec::new();
        for (name, view, theirs) in self.pairs() {
            let mailbox = theirs.map_or(name, |theirs| &theirs.name);
            for message in view.scan() {
                let is_adopted = message.entry.is_imported() && self.lies_in_store(&message);
                if message.modseq.0 > exported && !is_adopted && !files.contains(&*message.base) {
                    own.push(OwnMessage { mailbox, view, message });
                }
            }
        }
        own
    }

    /// The store's mailboxes in which Roost has given out higher UIDs than Dovecot.
    pub fn spent_uids(&self) -> Vec<(MailboxName, SourceUids)> {
        let mut spent = Vec::new();
        for (_, view, theirs) in self.pairs() {
            let uids = SourceUids { uid_validity: view.uid_validity, uid_next: view.uid_next.get() };
            if let Some(theirs) = theirs.filter(|theirs| theirs.uid_next < uids.uid_next) {
                spent.push((theirs.name.clone(), uids));
            }
        }
        spent
    }

    /// Returns `None` if the body is gone, or if other bytes are in its place. Blocking.
    pub fn read(&self, view: &MailboxView, message: &MessageView) -> Result<Option<Body>> {
        let read = self.account.open(view.id, message).and_then(|body| Ok((examine(&body, 0)?, body)));
        match read {
            Ok((examined, body)) => Ok((examined.content == message.content.id()).then_some(body)),
            Err(error) if error.is_not_found() || crate::reader::failures::is_damage(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// The name of a Maildir's file, without its flags.
fn base_of(message: &LegacyMessage) -> &str {
    let name =
        Path::new(&*message.extent.file).file_name().and_then(|name| name.to_str()).unwrap_or_default();
    name.split(':').next().unwrap_or(name)
}

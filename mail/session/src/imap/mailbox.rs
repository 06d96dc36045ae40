//! Mailbox management (CREATE, DELETE, RENAME, SUBSCRIBE, STATUS, NAMESPACE), NOOP and CHECK.

use std::sync::Arc;

use account::api::Reply;
use account::snapshot::MailboxKind;
use account::{Change, MailboxView, Scan};
use codec::imap::command::StatusItem;
use codec::imap::response::{Namespace, StatusValue};
use codec::imap::{Code, Status, Tag, WireMailbox};
use model::name::SEPARATOR;
use model::{MailboxId, MailboxName, SpecialUse};

use super::quota::storage_units;
use super::updates::UpdateMode;
use super::{Imap, OnReply, Options, StartResult, Step, TaggedReply, no, ok};

/// A STATUS that is waiting for a fresh snapshot.
pub(super) struct PendingStatus {
    name: MailboxName,
    items: Vec<StatusItem>,
}

impl Imap {
    /// NOOP and CHECK scan the selected mailbox for changes made by other programs.
    pub(super) fn noop(&mut self) -> StartResult {
        match self.selected().map(|selected| selected.held.id) {
            Some(id) => self.request_account(Scan::Messages { mailbox: Some(id) }, OnReply::SendUpdates),
            None => Ok(Step::Done(ok("Nothing new"))),
        }
    }

    pub(super) fn namespace(&mut self) -> StartResult {
        let personal = [Namespace { prefix: String::new() }];
        let of = |prefix: &MailboxName| Namespace { prefix: format!("{prefix}{SEPARATOR}") };
        let sharing = self.options.sharing.clone().unwrap_or_default();
        let others: Vec<Namespace> = sharing.prefix.iter().map(of).collect();
        let public: Vec<Namespace> =
            sharing.namespaces.iter().map(|namespace| of(&namespace.prefix)).collect();
        self.encoder().namespace(&personal, &others, &public);
        Ok(Step::Done(ok("Namespace completed")))
    }

    pub(super) fn create(&mut self, mailbox: &WireMailbox, special_use: &[SpecialUse]) -> StartResult {
        let name = self.name(mailbox)?;
        if self.is_shared_prefix(&name) {
            return Err(reserved_name());
        }
        // RFC 6154 §3: "If the server cannot support the designated special-use attribute, it MUST reject".
        // `\All` and `\Flagged` denote virtual mailboxes, which only the operator can define.
        let special_use = match special_use {
            [] => None,
            [SpecialUse::All | SpecialUse::Flagged] => {
                return Err(no(Code::UseAttr, "No such special use here"));
            }
            [purpose] => Some(*purpose),
            [_, ..] => return Err(no(Code::UseAttr, "A mailbox has one special use at most")),
        };
        self.request_account(Change::Create { name, special_use }, OnReply::Create)
    }

    pub(super) fn created(&mut self, tag: &Tag, reply: &Reply) {
        // RFC 8474 §4.1: "A server MUST return the MAILBOXID response code [...] for a successful CREATE".
        let code =
            if let Reply::Created { mailbox } = reply { Some(Code::MailboxId(*mailbox)) } else { None };
        self.finish(tag, ok("Mailbox created").with(code), UpdateMode::Any);
    }

    pub(super) fn delete(&mut self, mailbox: &WireMailbox) -> StartResult {
        let name = self.name(mailbox)?;
        self.request_account(Change::Delete { name: name.clone() }, OnReply::Delete(name))
    }

    /// Completes DELETE. A session that deletes its selected mailbox deselects it and stays connected.
    pub(super) fn deleted(&mut self, tag: &Tag, name: &MailboxName) {
        if self.latest().is_none() && self.selected().is_some_and(|selected| selected.name == *name) {
            self.deselect();
        }
        self.finish(tag, ok("Mailbox deleted"), UpdateMode::Any);
    }

    pub(super) fn rename(&mut self, from: &WireMailbox, to: &WireMailbox) -> StartResult {
        let from = self.name(from)?;
        let to = self.name(to)?;
        if self.is_shared_prefix(&to) {
            return Err(reserved_name());
        }
        self.request_account(Change::Rename { from, to }, OnReply::RespondOk("Mailbox renamed"))
    }

    pub(super) fn subscribe(&mut self, mailbox: &WireMailbox, on: bool) -> StartResult {
        // Release 0.3.0 has adopted subscriptions to shared INBOXes under their long names.
        let is_stored = |name: &model::MailboxName| {
            self.user.as_ref().is_some_and(|user| user.snapshot.is_subscribed(name))
        };
        let stored = mailbox.name(self.options.names).ok().filter(is_stored);
        let name = stored.map_or_else(|| self.name(mailbox), Ok)?;
        let text = if on { "Subscribed" } else { "Unsubscribed" };
        self.request_account(Change::Subscribe { name, on }, OnReply::RespondOk(text))
    }

    pub(super) fn status(&mut self, mailbox: &WireMailbox, items: Vec<StatusItem>) -> StartResult {
        let name = self.name(mailbox)?;
        if items.contains(&StatusItem::HighestModSeq) {
            self.enable_condstore();
        }
        // Scan all mailboxes if the name is unknown, because another program may have created it.
        let mailbox = self.view_of(&name).map(|view| view.id);
        self.request_account(Scan::Messages { mailbox }, OnReply::Status(PendingStatus { name, items }))
    }

    pub(super) fn status_answered(&mut self, tag: &Tag, status: &PendingStatus) {
        let Some(view) = self.view_of(&status.name) else {
            return self.finish(tag, no(Code::Nonexistent, "Mailbox does not exist"), UpdateMode::Any);
        };
        if view.kind == MailboxKind::Unloaded {
            return self.finish(tag, not_loaded(), UpdateMode::Any);
        }
        let values = status_values(&view, &status.items, &self.options);
        self.encoder().status(&status.name, &values);
        self.finish(tag, ok("Status completed"), UpdateMode::Any);
    }

    /// The ID of the named mailbox, if the user may know that it exists.
    pub(super) fn id_of(&self, name: &MailboxName) -> Option<MailboxId> {
        match &self.user.as_ref()?.guest {
            Some(guest) => guest.lookup(name).map(|(mailbox, _)| mailbox),
            None => self.view_of(name).map(|view| view.id),
        }
    }

    /// The latest view of the named mailbox.
    pub(super) fn view_of(&self, name: &MailboxName) -> Option<Arc<MailboxView>> {
        self.user.as_ref()?.snapshot.by_name(name)?.view.clone()
    }

    /// Deselects the mailbox and sends CLOSED, which ends the responses about it (RFC 7162 §3.2.11).
    pub(super) fn deselect(&mut self) {
        let was_abroad = self.deselect_shared();
        let Some(user) = &mut self.user else { return };
        if user.selected.take().is_some() || was_abroad {
            self.untagged(Status::Ok, Some(&Code::Closed), "Previous mailbox closed");
        }
    }
}

pub(super) fn not_loaded() -> TaggedReply {
    no(Code::Unavailable, "The virtual mailbox cannot be opened now, try again")
}

fn reserved_name() -> TaggedReply {
    no(Code::Cannot, "Below this name are the mailboxes of other users")
}

pub(super) fn status_values(view: &MailboxView, items: &[StatusItem], options: &Options) -> Vec<StatusValue> {
    let deleted = || view.deleted().filter_map(|uid| view.by_uid(uid));
    let number = |item: StatusItem| match item {
        StatusItem::Messages => Some(u64::from(view.len())),
        StatusItem::Recent => Some(u64::from(view.recent_count())),
        StatusItem::UidNext => Some(u64::from(view.uid_next.get())),
        StatusItem::UidValidity => Some(u64::from(view.uid_validity.get())),
        StatusItem::Unseen => Some(u64::from(view.unseen)),
        StatusItem::Deleted => Some(deleted().count() as u64),
        StatusItem::DeletedStorage => Some(storage_units(deleted().map(|message| message.wire_size).sum())),
        StatusItem::Size => Some(view.size_bytes),
        StatusItem::HighestModSeq => Some(view.highest_modseq.0),
        StatusItem::AppendLimit => Some(options.append_bytes_max),
        StatusItem::MailboxId => None,
    };
    let value = |item: &StatusItem| match number(*item) {
        Some(value) => StatusValue::Number(*item, value),
        None => StatusValue::MailboxId(view.id),
    };
    items.iter().map(value).collect()
}

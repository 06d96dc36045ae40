//! NOTIFY (RFC 5465): unsolicited responses about any mailbox, also outside IDLE.
//!
//! The events are the difference between the last reported snapshot and the latest one. Nothing is queued, so
//! a client that reads slowly gets fewer, combined events and the session cannot overflow.

use std::collections::BTreeSet;
use std::sync::Arc;

use account::reader::query::uid_ranges;
use account::snapshot::{MailboxChange, MailboxKind};
use account::{MailboxView, Scan, Snapshot};
use bytes::BytesMut;
use codec::imap::command::StatusItem;
use codec::imap::notify::{Event, EventGroup, MailboxFilter, NotifySet};
use codec::imap::response::ListEntry;
use codec::imap::{Code, Encoder, Tag};
use model::rights::Right;
use model::{MailboxId, MailboxName};

use super::filter::NameFilter;
use super::list::entry_of;
use super::mailbox::status_values;
use super::selected::ranks_of_uids;
use super::shared::watch::Watchers;
use super::updates::UpdateMode;
use super::{Imap, OnReply, StartResult, Step, User, no, ok};

const GROUPS_MAX: usize = 1000;

pub(super) struct Notify {
    pub(super) groups: Vec<EventGroup>,
    /// The account as last reported to the client.
    pub(super) known: Arc<Snapshot>,
    pub(super) watchers: Watchers,
    /// True if the selected shared mailbox has changed.
    pub(super) polls_shared: bool,
}

impl Notify {
    pub(super) fn new(groups: Vec<EventGroup>, known: Arc<Snapshot>) -> Box<Self> {
        Box::new(Self { groups, known, watchers: Watchers::default(), polls_shared: false })
    }

    pub(super) fn selected_group(&self) -> Option<&EventGroup> {
        self.groups.iter().find(|group| group.filter.is_selected() && !group.events.is_empty())
    }

    /// The updates of the selected mailbox that may be sent between commands.
    fn update_mode(&self) -> UpdateMode {
        self.selected_group().map_or(UpdateMode::Nothing, |group| {
            if group.filter == MailboxFilter::Selected { UpdateMode::Any } else { UpdateMode::NoExpunge }
        })
    }
}

impl Imap {
    pub(super) fn notify(&mut self, set: Option<NotifySet>) -> StartResult {
        let Some(set) = set else {
            self.end_notify();
            return Ok(Step::Done(ok("Notifications are off")));
        };
        if set.groups.iter().any(|group| group.events.contains(&Event::Unsupported)) {
            return Err(no(Code::BadEvent, "Unsupported event"));
        }
        if set.groups.len() > GROUPS_MAX {
            return Err(no(Code::Limit, format!("At most {GROUPS_MAX} event groups")));
        }

        let is_only_selected = set.groups.iter().all(|group| group.filter.is_selected());
        let mailbox = if is_only_selected { self.selected().map(|selected| selected.held.id) } else { None };
        self.request_account(Scan::Messages { mailbox }, OnReply::Notify(set))
    }

    pub(super) fn notify_answered(&mut self, tag: &Tag, set: NotifySet) {
        self.end_notify();
        let Some(user) = &mut self.user else { return };
        user.notify = Some(Notify::new(set.groups, Arc::clone(&user.snapshot)));

        if set.status {
            self.write_events(|events| {
                for (name, view) in events.user.snapshot.mailboxes.views() {
                    events.status(name, view, Event::MessageNew);
                }
            });
            if let Some(waiting) = self.await_watchers() {
                return self.suspend(tag.clone(), "NOTIFY", waiting);
            }
        }
        self.notify_started(tag);
    }

    pub(super) fn notify_started(&mut self, tag: &Tag) {
        // A forwarding session polls with this command while its client runs none.
        let polling =
            self.user.as_ref().and_then(|user| user.notify.as_ref()).filter(|_| self.visitor.is_some());
        let mode = polling.map_or(UpdateMode::Any, |notify| notify.update_mode());
        self.finish(tag, ok("Notifications are on"), mode);
    }

    /// A shared-mailbox session with a selection is read only during a command.
    pub(super) fn may_push(&self) -> bool {
        self.user
            .as_ref()
            .is_some_and(|user| user.notify.is_some() && (self.visitor.is_none() || user.selected.is_none()))
    }

    pub(super) fn push_between_commands(&mut self) {
        if let Some(notify) = self.user.as_ref().and_then(|user| user.notify.as_ref())
            && self.may_push()
        {
            self.sync(notify.update_mode());
            self.push_events();
        }
    }

    /// Reports the changes outside the selected mailbox. The output must be between responses.
    pub(super) fn push_events(&mut self) {
        if !self.may_push() {
            return;
        }
        self.relay_watchers();
        let Some(User { notify: Some(notify), snapshot, .. }) = self.user.as_deref_mut() else { return };
        if !Arc::ptr_eq(&notify.known, snapshot) {
            let known = std::mem::replace(&mut notify.known, Arc::clone(snapshot));
            self.write_events(|events| events.changes_since(&known));
        }
    }

    fn write_events(&mut self, write: impl FnOnce(&mut EventWriter<'_>)) {
        let Some(user @ User { notify: Some(notify), .. }) = self.user.as_deref() else { return };
        let mut text = BytesMut::new();
        let groups =
            notify.groups.iter().map(|group| (NameFilter::new(self, &group.filter), group)).collect();
        write(&mut EventWriter {
            imap: self,
            user,
            groups,
            encoder: Encoder::new(&mut text, self.options.names),
        });
        self.out.append(&mut text);
    }

    /// Starts the follow-up that sends the requested items of new messages.
    pub(super) fn fetch_new_messages(&mut self) -> Option<StartResult> {
        let selected = self.selected().filter(|selected| !selected.unfetched.is_empty())?;
        let ranks = ranks_of_uids(&uid_ranges(std::mem::take(&mut selected.unfetched)), &selected.held);
        let items = self.user.as_ref()?.notify.as_ref()?.selected_group()?.fetch.clone();
        Some(self.fetch_ranks(true, ranks, items, None))
    }
}

struct EventWriter<'a> {
    imap: &'a Imap,
    user: &'a User,
    groups: Vec<(NameFilter<'a>, &'a EventGroup)>,
    encoder: Encoder<'a>,
}

impl EventWriter<'_> {
    /// The groups that match a name add up, unless one of them says NONE.
    fn wants(&self, name: &MailboxName, event: Event) -> bool {
        let groups =
            || self.groups.iter().filter(|(filter, _)| filter.matches(name)).map(|(_, group)| &group.events);
        groups().any(|events| events.contains(&event)) && !groups().any(Vec::is_empty)
    }

    fn may_see(&self, view: &MailboxView) -> bool {
        self.imap.rights_in(view.id).contains(Right::Lookup)
    }

    fn changes_since(&mut self, known: &Snapshot) {
        let snapshot = &self.user.snapshot;
        for change in snapshot.mailboxes.changes_since(&known.mailboxes) {
            self.mailbox_changed(&change, known);
        }

        if !Arc::ptr_eq(&known.subscriptions, &snapshot.subscriptions) {
            // An unsubscribed name no longer matches SUBSCRIBED.
            let wants_all = self.groups.iter().any(|(_, group)| {
                group.filter == MailboxFilter::Subscribed && group.events.contains(&Event::SubscriptionChange)
            });
            for name in known.subscriptions.symmetric_difference(&snapshot.subscriptions) {
                if wants_all || self.wants(name, Event::SubscriptionChange) {
                    let mut entry = entry_of(snapshot, name);
                    entry.attributes.retain(|attribute| {
                        *attribute == codec::imap::response::ListAttribute::Subscribed
                            || self.imap.host_of(name).is_none()
                    });
                    self.encoder.list(&entry);
                }
            }
        }

        if !Arc::ptr_eq(&known.metadata, &snapshot.metadata) {
            if self.groups.iter().any(|(_, group)| group.events.contains(&Event::ServerMetadataChange)) {
                self.metadata(known, None, None);
            }
            for (name, view) in snapshot.mailboxes.views() {
                if self.wants(name, Event::MailboxMetadataChange) && self.may_see(view) {
                    self.metadata(known, Some(name), Some(view.id));
                }
            }
        }
    }

    fn mailbox_changed(&mut self, change: &MailboxChange<'_>, known: &Snapshot) {
        let could_see = |view: &MailboxView| {
            self.user.guest.as_ref().is_none_or(|guest| guest.rights(known, view.id).contains(Right::Lookup))
        };
        let old = change.old.filter(|(_, view)| could_see(view)).map(|(name, _)| name);
        let new = change.new.filter(|(_, view)| self.may_see(view)).map(|(name, _)| name);
        if let Some(name) = new.or(old)
            && old != new
            && old.into_iter().chain(new).any(|name| self.wants(name, Event::MailboxName))
        {
            self.encoder
                .list(&ListEntry { old_name: new.and(old).cloned(), ..entry_of(&self.user.snapshot, name) });
        }

        let Some((name, view)) = change.new else { return };
        let state = |view: &MailboxView| (view.uid_validity, view.uid_next, view.highest_modseq);
        match change.old {
            None if view.is_empty() => {}
            Some((_, old)) if state(old) == state(view) => {}
            Some((_, old))
                if (old.uid_validity, old.uid_next, old.len())
                    == (view.uid_validity, view.uid_next, view.len()) =>
            {
                self.status(name, view, Event::FlagChange)
            }
            Some(_) | None => self.status(name, view, Event::MessageNew),
        }
    }

    fn status(&mut self, name: &MailboxName, view: &MailboxView, event: Event) {
        let is_selected = self.user.selected.as_ref().is_some_and(|selected| selected.held.id == view.id);
        if is_selected
            || view.kind == MailboxKind::Unloaded
            || !self.wants(name, event)
            || !self.may_see(view)
        {
            return;
        }

        let mut items =
            vec![StatusItem::Messages, StatusItem::UidNext, StatusItem::UidValidity, StatusItem::Unseen];
        if self.user.condstore || self.wants(name, Event::FlagChange) {
            items.push(StatusItem::HighestModSeq);
        }
        self.encoder.status(name, &status_values(view, &items, &self.imap.options));
    }

    fn metadata(&mut self, known: &Snapshot, name: Option<&MailboxName>, id: Option<MailboxId>) {
        let old = &known.metadata;
        let new = &self.user.snapshot.metadata;
        let keys: BTreeSet<_> = old
            .values(id)
            .chain(new.values(id))
            .map(|(key, _)| key)
            .filter(|key| old.get(id, key) != new.get(id, key))
            .collect();

        for key in keys {
            self.encoder.metadata_changed(name, key.as_str());
        }
    }
}

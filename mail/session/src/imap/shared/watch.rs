//! NOTIFY for other users' mailboxes.
//!
//! A watcher is a shared-mailbox session that runs the client's NOTIFY and nothing else. Its responses are
//! relayed between this session's own. A STATUS of the selected mailbox is not relayed. It makes this session
//! ask the session that has the selection for the updates.
//!
//! A watcher starts with the STATUS of its mailboxes, so no change is missed while it is being replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use codec::imap::command_encode::encode_command;
use codec::imap::notify::{EventGroup, MailboxFilter, NotifySet};
use codec::imap::{Body, Command, Encoder, Tag, WireMailbox};
use model::MailboxName;

use super::{ForwardKind, HOSTS_MAX, SharedAccount};
use crate::imap::boundary::Boundary;
use crate::imap::filter::NameFilter;
use crate::imap::{CommandState, Imap, Modes, StartResult, Step};
use crate::{BackendReply, SharedRole, SharedSession, SharedSessionError, Ticket};

/// Delay before a watcher that has ended is replaced.
const RETRY: Duration = Duration::from_secs(2);
/// How long NOTIFY waits for the first STATUS responses. Later ones follow its OK.
const START_WAIT: Duration = Duration::from_secs(5);
const TAG: &[u8] = b"watch";

#[derive(Default)]
pub(in crate::imap) struct Watchers {
    open: BTreeMap<SharedAccount, Watcher>,
    /// The subscriptions and the shared selection for which the watchers were started.
    started_for: Option<(Arc<BTreeSet<MailboxName>>, Option<String>)>,
    retry_at: Option<Instant>,
}

#[derive(Default)]
struct Watcher {
    /// The pending read. There is none until `received` has been relayed.
    ticket: Option<Ticket>,
    received: BytesMut,
    /// True once its first STATUS responses have been relayed.
    has_started: bool,
}

impl Imap {
    fn watchers(&mut self) -> Option<&mut Watchers> {
        Some(&mut self.user.as_mut()?.notify.as_mut()?.watchers)
    }

    pub(in crate::imap) fn watcher_retry_at(&self) -> Option<Instant> {
        self.user.as_ref()?.notify.as_ref()?.watchers.retry_at
    }

    /// The state in which NOTIFY waits, if other accounts have yet to send their STATUS responses (RFC 5465 §3.1).
    pub(in crate::imap) fn await_watchers(&mut self) -> Option<CommandState> {
        self.push_events();
        self.has_starting_watchers().then(|| CommandState::StartingWatchers(self.now + START_WAIT))
    }

    fn has_starting_watchers(&mut self) -> bool {
        self.watchers().is_some_and(|watchers| watchers.open.values().any(|watcher| !watcher.has_started))
    }

    pub(in crate::imap) fn starting_watchers_step(
        &mut self,
        tag: Tag,
        name: &'static str,
        until: Instant,
    ) -> bool {
        self.push_events();
        if self.has_starting_watchers() && self.now < until {
            self.suspend(tag, name, CommandState::StartingWatchers(until));
            return false;
        }
        self.notify_started(&tag);
        true
    }

    pub(in crate::imap) fn end_notify(&mut self) {
        self.stop_watchers();
        if let Some(user) = &mut self.user {
            user.notify = None;
        }
    }

    fn stop_watchers(&mut self) {
        for host in self.watchers().map(std::mem::take).unwrap_or_default().open.into_keys() {
            self.out.request(SharedRole::Watch.request(SharedSession::End { user: host.user }));
        }
    }

    /// Starts and stops watchers as needed. None runs during a handover, which waits for pending reads.
    pub(in crate::imap) fn update_watchers(&mut self) -> Option<()> {
        let now = self.now;
        let subscriptions = Arc::clone(&self.user.as_ref()?.snapshot.subscriptions);
        let selection = self.shared_selection().map(|selection| selection.mailbox.clone());

        let watchers = self.watchers()?;
        let is_current = watchers
            .started_for
            .as_ref()
            .is_some_and(|known| Arc::ptr_eq(&known.0, &subscriptions) && known.1 == selection);
        if self.is_moving {
            self.stop_watchers();
            return None;
        }
        if is_current {
            self.watchers()?.retry_at.take_if(|at| *at <= now)?;
        } else {
            self.stop_watchers();
        }
        self.watchers()?.started_for = Some((subscriptions, selection.clone()));

        let notify = self.user.as_ref()?.notify.as_ref()?;
        let hosts: BTreeSet<_> = notify
            .groups
            .iter()
            .flat_map(|group| NameFilter::new(self, &group.filter).hosts())
            .filter(|host| !notify.watchers.open.contains_key(host))
            .collect();

        let mut groups = notify.groups.clone();
        if let Some((group, name)) = notify.selected_group().zip(selection) {
            groups.push(EventGroup {
                filter: MailboxFilter::Mailboxes(vec![WireMailbox::new(name)]),
                events: group.events.clone(),
                fetch: Vec::new(),
            });
        }

        let mut command = BytesMut::new();
        encode_command(
            &Command { tag: Tag::new(TAG)?, body: Body::Notify(Some(NotifySet { status: true, groups })) },
            &mut command,
        );

        for host in hosts.into_iter().take(HOSTS_MAX.saturating_sub(notify.watchers.open.len())) {
            self.out
                .request(SharedRole::Watch.request(self.user.as_ref()?.begin_at(&host, Modes::default())));
            self.out.request(SharedRole::Watch.request(SharedSession::Send {
                user: Arc::clone(&host.user),
                octets: command.clone().freeze(),
            }));
            self.watchers()?.open.insert(host, Watcher::default());
        }
        Some(())
    }

    pub(in crate::imap) fn watcher_answered(&mut self, ticket: Ticket, answer: &BackendReply) {
        let now = self.now;
        let BackendReply::SharedOutput(received) = answer else { return };
        let Some(watchers) = self.watchers() else { return };

        watchers.open.retain(|_, watcher| {
            if watcher.ticket.take_if(|own| *own == ticket).is_none() {
                return true;
            }
            match received {
                Ok(octets) => watcher.received.extend_from_slice(octets),
                Err(SharedSessionError::NoSuchUser) => {}
                Err(_) => watchers.retry_at = Some(now + RETRY),
            }
            received.is_ok()
        });
    }

    /// Relays the complete responses that the watchers have sent, and reads on.
    pub(in crate::imap) fn relay_watchers(&mut self) {
        self.update_watchers();

        let mut of_selected = BytesMut::new();
        if let Some(name) = self
            .shared_selection()
            .and_then(|selection| self.name(&WireMailbox::new(selection.mailbox.clone())).ok())
        {
            Encoder::new(&mut of_selected, self.options.names).status(&name, &[]);
        }

        let Some(notify) = self.user.as_mut().and_then(|user| user.notify.as_deref_mut()) else { return };
        for (host, watcher) in notify.watchers.open.iter_mut().filter(|(_, watcher)| watcher.ticket.is_none())
        {
            while let Some(mut response) = next_response(&mut watcher.received) {
                if response.starts_with(TAG) {
                    watcher.has_started = true;
                } else if of_selected.strip_suffix(b")\r\n").is_some_and(|start| response.starts_with(start))
                {
                    notify.polls_shared = true;
                } else if ["* STATUS ", "* LIST ", "* METADATA "]
                    .iter()
                    .any(|start| response.starts_with(start.as_bytes()))
                {
                    self.out.append(&mut response);
                }
            }

            let listen = SharedSession::Listen { user: Arc::clone(&host.user) };
            watcher.ticket = Some(self.out.request(SharedRole::Watch.request(listen)));
        }
    }

    /// Starts the follow-up that gets the updates of the selected shared mailbox.
    pub(in crate::imap) fn poll_shared_selection(&mut self, tag: &Tag) -> Option<StartResult> {
        let notify = self.user.as_mut()?.notify.as_mut().filter(|notify| notify.polls_shared)?;
        notify.polls_shared = false;
        let body =
            Body::Notify(Some(NotifySet { status: false, groups: vec![notify.selected_group()?.clone()] }));
        Some(Ok(Step::Running(self.forward_as(
            tag,
            self.shared_selection()?.host.clone(),
            body,
            ForwardKind::Poll,
        ))))
    }
}

fn next_response(received: &mut BytesMut) -> Option<BytesMut> {
    let mut boundary = Boundary::default();
    let len = boundary.feed_response(received);
    (len > 0 && boundary.is_between_responses()).then(|| received.split_to(len))
}

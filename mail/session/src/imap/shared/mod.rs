//! Access to other users' mailboxes (RFC 2342 §5).
//!
//! A command on such a mailbox runs in a shared-mailbox session on the node that owns the other account, with
//! a guest's rights (see `guest`). The client's own session forwards the command and relays the responses.
//!
//! Invariants:
//! - Only the shared-mailbox session for the selected mailbox stays open. Any other ends with its command,
//!   except after STATUS (see `status`).
//! - If that session breaks during a command that may have changed data, the outcome is unknown and the
//!   client is disconnected (L-CM2).

pub(super) mod copy;
pub(super) mod guest;
mod list;
pub(super) mod relay;
pub(super) mod status;
pub(super) mod watch;

use std::sync::Arc;

pub(super) use account::access::SharedAccount;
use bytes::{Bytes, BytesMut};
use codec::imap::command::{AppendCommand, BadCommand, PartPosition, Select, StatusItem};
use codec::imap::command_encode::{encode_command, encode_next_message};
use codec::imap::{AppendDecision, Body, Code, Command, FetchItem, Frame, Tag, WireMailbox};
use model::MailboxName;

use super::append::AppendTotals;
use super::search::modseq_in;
use super::updates::UpdateMode;
use super::{CloseReason, CommandState, Imap, Modes, StartResult, Step, TaggedReply, dispatch, no};
use crate::{SharedRole, SharedSession, SharedSessionError};
use relay::{ResponseRelay, Tagged};

/// Maximum accounts that one search covers, or that NOTIFY watches.
pub(super) const HOSTS_MAX: usize = 100;

/// A mailbox that is selected in another account.
pub(super) struct SharedSelection {
    pub(super) host: SharedAccount,
    pub(super) mailbox: String,
}

/// A command that was forwarded to a shared-mailbox session.
pub(super) struct ForwardedCommand {
    host: SharedAccount,
    relayed: ResponseRelay,
    kind: ForwardKind,
    /// True while an APPEND is inside the parentheses of CATENATE.
    in_list: bool,
}

impl ForwardedCommand {
    pub(super) fn is_mid_response(&self) -> bool {
        !self.relayed.is_between_responses()
    }
}

pub(super) enum ForwardKind {
    /// May modify data, so an interruption leaves its outcome unknown.
    Change,
    Poll,
    Status(Box<status::ForwardedStatus>),
    /// Selects the named mailbox if it succeeds.
    Select(String),
    Deselect,
    Idle,
    /// An APPEND whose messages are still being forwarded.
    Append(AppendTotals),
    /// One step of an ESEARCH.
    MultiSearch(Box<super::multi_search::MultiSearch>),
    /// One step of a LIST that queries several accounts in turn.
    List(list::ForwardedList),
}

impl ForwardKind {
    fn role(&self) -> SharedRole {
        if let Self::List(_) = self { SharedRole::List } else { SharedRole::Visit }
    }
}

/// The mailboxes that a command operates on.
enum CommandScope<'a> {
    Mailbox(&'a WireMailbox),
    Two(&'a WireMailbox, &'a WireMailbox),
    /// The selected mailbox.
    Selected,
    Other,
}

fn scope_of(body: &Body) -> CommandScope<'_> {
    match body {
        Body::Select(select) | Body::Examine(select) => CommandScope::Mailbox(&select.mailbox),
        Body::Create { mailbox, .. } | Body::Delete(mailbox) | Body::Status { mailbox, .. } => {
            CommandScope::Mailbox(mailbox)
        }
        Body::GetMetadata(get) => CommandScope::Mailbox(&get.mailbox),
        Body::SetMetadata(set) => CommandScope::Mailbox(&set.mailbox),
        Body::GetAcl(mailbox) | Body::MyRights(mailbox) | Body::GetQuotaRoot(mailbox) => {
            CommandScope::Mailbox(mailbox)
        }
        Body::DeleteAcl { mailbox, .. } | Body::ListRights { mailbox, .. } => CommandScope::Mailbox(mailbox),
        Body::SetAcl(set) => CommandScope::Mailbox(&set.mailbox),
        Body::Rename { from, to } => CommandScope::Two(from, to),
        Body::Noop
        | Body::Idle
        | Body::Unselect
        | Body::Close
        | Body::Check
        | Body::Expunge
        | Body::UidExpunge(_)
        | Body::Search(_)
        | Body::Sort(_)
        | Body::Thread(_)
        | Body::Fetch(_)
        | Body::Store(_)
        | Body::Copy { .. }
        | Body::Move { .. }
        | Body::CancelUpdate(_) => CommandScope::Selected,
        Body::Capability
        | Body::Logout
        | Body::Id(_)
        | Body::StartTls
        | Body::Authenticate(_)
        | Body::Login(_)
        | Body::Enable(_)
        | Body::Subscribe(_)
        | Body::Unsubscribe(_)
        | Body::List(_)
        | Body::Lsub { .. }
        | Body::Append(_)
        | Body::Replace(_)
        | Body::GetQuota(_)
        | Body::SetQuota(_)
        | Body::Namespace
        | Body::Compress
        | Body::Unauthenticate
        | Body::Notify(_)
        | Body::MultiSearch { .. } => CommandScope::Other,
    }
}

/// Whether the command changes nothing, so that NO is a correct response even if its outcome is unknown.
fn is_read_only(body: &Body) -> bool {
    matches!(
        body,
        Body::Status { .. }
            | Body::GetMetadata(_)
            | Body::GetAcl(_)
            | Body::ListRights { .. }
            | Body::MyRights(_)
            | Body::GetQuotaRoot(_)
            | Body::Noop
            | Body::Check
            | Body::Search(_)
            | Body::Sort(_)
            | Body::Thread(_)
    )
}

/// Whether the command implicitly enables CONDSTORE.
fn enables_condstore(body: &Body) -> bool {
    if let Body::Select(select) | Body::Examine(select) = body {
        return select.parameters.condstore || select.parameters.qresync.is_some();
    }
    if let Body::Fetch(fetch) = body {
        return fetch.changed_since.is_some() || fetch.items.contains(&FetchItem::ModSeq);
    }
    if let Body::Store(store) = body {
        return store.unchanged_since.is_some();
    }
    if let Body::Search(search) = body {
        return modseq_in(&search.key).is_some();
    }
    matches!(body, Body::Status { items, .. } if items.contains(&StatusItem::HighestModSeq))
}

impl Imap {
    /// Returns the account that holds the named mailbox, or `None` if it is this session's account.
    pub(super) fn host_of(&self, name: &MailboxName) -> Option<SharedAccount> {
        let sharing = self.options.sharing.as_ref()?;
        let user = self.user.as_ref()?;
        match &user.guest {
            None => sharing.account_for(&user.snapshot, name),
            Some(guest) if guest.contains(name) => None,
            Some(guest) => sharing
                .account_of(name)
                .or_else(|| Some(SharedAccount { user: guest.user().into(), root: None })),
        }
    }

    /// Whether the name is reserved as the prefix of shared mailboxes.
    pub(super) fn is_shared_prefix(&self, name: &MailboxName) -> bool {
        let prefix = self.options.sharing.as_ref().and_then(|sharing| sharing.prefix.as_ref());
        prefix == Some(name) && self.user.as_ref().is_some_and(|user| user.guest.is_none())
    }

    /// Returns the account to forward the command to, or `None` if this session runs it.
    pub(super) fn route(&self, body: &Body) -> Result<Option<SharedAccount>, TaggedReply> {
        let Some(user) = &self.user else { return Ok(None) };
        if self.visitor.is_some() {
            return Ok(None);
        }

        let host = |mailbox: &WireMailbox| {
            mailbox.name(self.options.names).ok().and_then(|name| self.host_of(&name))
        };
        match scope_of(body) {
            CommandScope::Mailbox(mailbox) => Ok(host(mailbox)),
            CommandScope::Two(from, to) if host(from) == host(to) => Ok(host(from)),
            CommandScope::Two(..) => {
                Err(no(Code::Cannot, "A mailbox stays with its owner: copy the messages"))
            }
            CommandScope::Selected => {
                Ok(user.shared_selection.as_ref().map(|selection| selection.host.clone()))
            }
            CommandScope::Other => Ok(None),
        }
    }

    /// Forwards a command to a shared-mailbox session.
    pub(super) fn forward(&mut self, tag: &Tag, host: SharedAccount, body: Body) -> StartResult {
        let kind = if let Body::Select(select) | Body::Examine(select) = &body {
            self.begin_select(&host, select)
        } else if matches!(body, Body::Unselect | Body::Close) || self.deletes_selected(&body) {
            ForwardKind::Deselect
        } else if matches!(body, Body::Idle) {
            self.framer.expect_line();
            ForwardKind::Idle
        } else if is_read_only(&body) {
            ForwardKind::Poll
        } else {
            ForwardKind::Change
        };

        // CONDSTORE stays enabled for the whole connection, in every account (RFC 7162 §3.1).
        if let Some(user) = &mut self.user
            && enables_condstore(&body)
        {
            user.condstore = true;
        }

        let has_selection = self.shared_selection().is_some_and(|selection| selection.host == host);
        Ok(Step::Running(if matches!(body, Body::Status { .. }) && !has_selection {
            self.forward_status(tag, host, body)
        } else {
            self.forward_as(tag, host, body, kind)
        }))
    }

    pub(super) fn forward_as(
        &mut self,
        tag: &Tag,
        host: SharedAccount,
        body: Body,
        kind: ForwardKind,
    ) -> CommandState {
        self.open_shared(&host);
        self.send_command(tag, host, body, kind)
    }

    fn send_command(
        &mut self,
        tag: &Tag,
        host: SharedAccount,
        body: Body,
        kind: ForwardKind,
    ) -> CommandState {
        let mut command = BytesMut::new();
        encode_command(&Command { tag: tag.clone(), body }, &mut command);
        let send = SharedSession::Send { user: Arc::clone(&host.user), octets: command.freeze() };
        self.out.request(kind.role().request(send));
        self.listen(kind.role(), &host);

        CommandState::Forwarded(Box::new(ForwardedCommand {
            host,
            relayed: ResponseRelay::new(tag),
            kind,
            in_list: false,
        }))
    }

    fn begin_select(&mut self, host: &SharedAccount, select: &Select) -> ForwardKind {
        // If the previous mailbox is in the same account, the shared-mailbox session sends CLOSED itself.
        if self.shared_selection().is_none_or(|selection| selection.host != *host) {
            self.deselect();
        }
        ForwardKind::Select(String::from_utf8_lossy(select.mailbox.as_bytes()).into_owned())
    }

    /// Whether the command deletes the selected shared mailbox, which also deselects it.
    fn deletes_selected(&self, body: &Body) -> bool {
        let Body::Delete(mailbox) = body else { return false };
        self.shared_selection().is_some_and(|selection| selection.mailbox.as_bytes() == mailbox.as_bytes())
    }

    pub(super) fn shared_selection(&self) -> Option<&SharedSelection> {
        self.user.as_ref()?.shared_selection.as_deref()
    }

    /// Deselects a shared mailbox and closes its session. Returns `false` if none was selected.
    pub(super) fn deselect_shared(&mut self) -> bool {
        let Some(selection) = self.user.as_mut().and_then(|user| user.shared_selection.take()) else {
            return false;
        };
        self.release_shared(&selection.host);
        true
    }

    /// Opens a shared-mailbox session in the account, unless one is open.
    pub(super) fn open_shared(&mut self, host: &SharedAccount) {
        self.end_spare();
        let Some(user) = &self.user else { return };
        if user.shared_selection.as_ref().is_some_and(|selection| selection.host == *host) {
            return;
        }
        self.out.request(SharedRole::Visit.request(user.begin_at(host, Modes::default())));
    }

    pub(super) fn send_shared(&mut self, host: &SharedAccount, octets: Bytes) {
        self.out
            .request(SharedRole::Visit.request(SharedSession::Send { user: Arc::clone(&host.user), octets }));
    }

    pub(super) fn read_shared(&mut self, host: &SharedAccount) {
        self.listen(SharedRole::Visit, host);
    }

    fn listen(&mut self, role: SharedRole, host: &SharedAccount) {
        self.request(role.request(SharedSession::Listen { user: Arc::clone(&host.user) }));
    }

    /// Closes the shared-mailbox session, unless it has a mailbox selected.
    pub(super) fn release_shared(&mut self, host: &SharedAccount) {
        if self.shared_selection().is_none_or(|selection| selection.host != *host) {
            self.out.request(SharedRole::Visit.request(SharedSession::End { user: Arc::clone(&host.user) }));
        }
    }

    /// Advances a forwarded command.
    pub(super) fn forward_step(
        &mut self,
        tag: Tag,
        name: &'static str,
        forwarded: Box<ForwardedCommand>,
    ) -> bool {
        if matches!(forwarded.kind, ForwardKind::Append(_)) {
            return self.forward_append_step(tag, name, forwarded);
        }
        let has_room = self.out.has_capacity(super::COMMAND_RESERVE);
        if has_room {
            self.listen(forwarded.kind.role(), &forwarded.host);
        }
        self.suspend(tag, name, CommandState::Forwarded(forwarded));
        has_room
    }

    /// During a forwarded IDLE, passes on the client's DONE while a read of responses is still pending.
    pub(super) fn end_shared_idle(&mut self) {
        let idling = match self.running.as_deref_mut().map(|running| &mut running.what) {
            Some(CommandState::Forwarded(forwarded)) if matches!(forwarded.kind, ForwardKind::Idle) => {
                forwarded
            }
            Some(_) | None => return,
        };

        match self.framer.next_frame() {
            None if self.stopping => self.close_for_shutdown(),
            None if self.hung_up => self.end(CloseReason::ClientHungUp),
            // This session cannot be exported, and would delay every account that moves with its own.
            None if self.is_moving => self.bye(
                Some(&Code::Unavailable),
                "Account moves to another node, please connect again",
                CloseReason::Kicked("the account moved during IDLE in a shared mailbox"),
            ),
            None if !idling.is_mid_response() && self.out.has_capacity(super::COMMAND_RESERVE) => {
                self.push_events()
            }
            None => {}
            Some(frame) => {
                idling.kind = ForwardKind::Poll;
                let host = idling.host.clone();
                // The shared-mailbox session validates the line.
                let line = if let Frame::Line(Ok(line)) = frame { line } else { Bytes::new() };
                self.send_shared(&host, [&line, b"\r\n".as_slice()].concat().into());
            }
        }
    }

    pub(super) fn forward_answered(
        &mut self,
        tag: Tag,
        name: &'static str,
        mut forwarded: Box<ForwardedCommand>,
        received: Result<Bytes, SharedSessionError>,
    ) {
        match received.map(|octets| forwarded.relayed.feed(&octets, self.out.text())) {
            Ok(None) => self.suspend(tag, name, CommandState::Forwarded(forwarded)),
            Ok(Some(tagged)) => self.forward_done(&tag, *forwarded, &tagged),
            Err(why) => self.forward_failed(&tag, *forwarded, &why),
        }
    }

    fn forward_done(&mut self, tag: &Tag, forwarded: ForwardedCommand, tagged: &Tagged) {
        let ForwardedCommand { host, mut kind, .. } = forwarded;
        if !tagged.is_ok() && self.retry_status(tag, &mut kind) {
            return;
        }

        let selected = match kind {
            ForwardKind::Status(status) if tagged.is_ok() => {
                self.keep_spare(*status);
                return self.relay_tagged(tagged);
            }
            ForwardKind::MultiSearch(multi) => return self.host_searched(tag, &host, multi, tagged.is_ok()),
            ForwardKind::List(list) => return self.host_listed(tag, &host, list),
            ForwardKind::Select(mailbox) => {
                tagged.is_ok().then(|| Box::new(SharedSelection { host: host.clone(), mailbox }))
            }
            ForwardKind::Deselect if tagged.is_ok() => None,
            ForwardKind::Deselect
            | ForwardKind::Change
            | ForwardKind::Poll
            | ForwardKind::Status(_)
            | ForwardKind::Idle
            | ForwardKind::Append(_) => self.user.as_mut().and_then(|user| user.shared_selection.take()),
        };

        if let Some(user) = &mut self.user {
            user.shared_selection = selected;
        }
        self.release_shared(&host);
        self.relay_tagged(tagged);
    }

    /// Completes a forwarded command.
    fn relay_tagged(&mut self, tagged: &Tagged) {
        self.running = None;
        if self.interrupted.is_some() {
            return;
        }

        self.tally.end(tagged.result());
        self.sync(UpdateMode::Any);
        self.out.text().extend_from_slice(&tagged.line);
    }

    fn host_searched(
        &mut self,
        tag: &Tag,
        host: &SharedAccount,
        mut multi: Box<super::multi_search::MultiSearch>,
        is_complete: bool,
    ) {
        self.release_shared(host);
        if !is_complete {
            multi.unreadable = Some(Code::Unavailable);
        }
        self.search_next_mailbox(tag, multi);
    }

    fn forward_failed(&mut self, tag: &Tag, forwarded: ForwardedCommand, why: &SharedSessionError) {
        let ForwardedCommand { host, mut kind, relayed, .. } = forwarded;
        if !relayed.is_between_responses() {
            self.out.discard();
            return self.end(CloseReason::Failed("shared-mailbox session ended mid-response".into()));
        }
        if self.retry_status(tag, &mut kind) {
            return;
        }
        if let ForwardKind::List(list) = kind {
            return self.host_not_listed(tag, &host, list);
        }
        if self.shared_selection().is_some_and(|selection| selection.host == host) {
            let text = "The selected mailbox is out of reach, please connect again";
            return self.bye(Some(&Code::Unavailable), text, CloseReason::Failed(format!("visit: {why}")));
        }

        self.release_shared(&host);
        let is_target = self.tally.command == "APPEND";
        match kind {
            ForwardKind::MultiSearch(multi) => {
                self.host_searched(tag, &host, multi, *why == SharedSessionError::NoSuchUser)
            }
            ForwardKind::Change | ForwardKind::Append(_) if matches!(why, SharedSessionError::Broken(_)) => {
                self.unknown_outcome()
            }
            ForwardKind::Change
            | ForwardKind::Append(_)
            | ForwardKind::Poll
            | ForwardKind::Status(_)
            | ForwardKind::List(_)
            | ForwardKind::Select(_)
            | ForwardKind::Deselect
            | ForwardKind::Idle => {
                self.finish(tag, unreachable_account(why, is_target), UpdateMode::Any);
            }
        }
    }
}

/// Forwarding of APPEND.
impl Imap {
    /// Returns the account to forward an APPEND or REPLACE to, or `None` if this session runs it. REPLACE
    /// runs in the account of the selected mailbox.
    pub(super) fn route_append(&self, body: &Body) -> Result<Option<SharedAccount>, TaggedReply> {
        let host = |append: &AppendCommand| {
            append.mailbox.name(self.options.names).ok().and_then(|name| self.host_of(&name))
        };
        match (body, self.shared_selection()) {
            (Body::Append(append), _) => Ok(host(append)),
            (Body::Replace(_), Some(selection)) => Ok(Some(selection.host.clone())),
            (Body::Replace(replace), None) if host(&replace.append).is_some() => Err(no(
                Code::Cannot,
                "A message is replaced within one account: append it, and delete the old one",
            )),
            _ => Ok(None),
        }
    }

    /// Starts forwarding an APPEND or REPLACE.
    pub(super) fn forward_append(&mut self, tag: Tag, host: SharedAccount, mut body: Body) {
        self.framer.decide(AppendDecision::Accept);
        let name = dispatch::name_of(&body);

        let append = if let Body::Replace(replace) = &mut body {
            Some(&mut replace.append)
        } else if let Body::Append(append) = &mut body {
            Some(append)
        } else {
            None
        };
        let octets = append.as_ref().map_or(0, |append| append.message.literal.size);
        let in_list =
            append.as_ref().is_some_and(|append| append.message.part.position != PartPosition::Only);
        let brought = AppendTotals { messages: 1, octets };

        if let Some(append) = append
            && !append.message.literal.non_sync
        {
            append.message.literal.non_sync = true;
            self.encoder().continuation("OK");
        }

        self.open_shared(&host);
        let mut command = BytesMut::new();
        encode_command(&Command { tag: tag.clone(), body }, &mut command);
        self.send_shared(&host, command.freeze());

        let forwarded = ForwardedCommand {
            host,
            relayed: ResponseRelay::new(&tag),
            kind: ForwardKind::Append(brought),
            in_list,
        };
        self.suspend(tag, name, CommandState::Forwarded(Box::new(forwarded)));
    }

    fn forward_append_step(
        &mut self,
        tag: Tag,
        name: &'static str,
        mut forwarded: Box<ForwardedCommand>,
    ) -> bool {
        match self.framer.next_frame() {
            None if self.hung_up => {
                self.end(CloseReason::ClientHungUp);
                return false;
            }
            None => {
                self.suspend(tag, name, CommandState::Forwarded(forwarded));
                return false;
            }
            Some(Frame::LiteralChunk(octets)) => {
                self.send_shared(&forwarded.host, octets);
                self.suspend(tag, name, CommandState::Forwarded(forwarded));
            }
            Some(Frame::AppendNext(mut message)) => {
                let size = message.literal.size;
                if let ForwardKind::Append(brought) = &mut forwarded.kind {
                    if let Err(ending) = brought.check_limits(size, self.options.append_bytes_max) {
                        self.abort_append(&forwarded.host, "too many messages at once".to_owned(), |imap| {
                            imap.refuse_message(&tag, ending);
                        });
                        return true;
                    }
                    brought.messages += 1;
                    brought.octets = brought.octets.saturating_add(size);
                }

                self.framer.decide(AppendDecision::Accept);
                if !std::mem::replace(&mut message.literal.non_sync, true) {
                    self.encoder().continuation("OK");
                }

                let mut between = BytesMut::new();
                let position = message.part.position;
                if std::mem::replace(&mut forwarded.in_list, position != PartPosition::Only)
                    && position != PartPosition::Next
                {
                    between.extend_from_slice(b")");
                }
                encode_next_message(&message, &mut between);
                self.send_shared(&forwarded.host, between.freeze());
                self.suspend(tag, name, CommandState::Forwarded(forwarded));
            }
            Some(Frame::LiteralEnd(Ok(()))) => {
                self.send_shared(
                    &forwarded.host,
                    Bytes::from_static(if forwarded.in_list { b")\r\n" } else { b"\r\n" }),
                );
                forwarded.kind = ForwardKind::Change;
                self.suspend(tag, name, CommandState::Forwarded(forwarded));
            }
            Some(Frame::Fatal(error)) => {
                self.release_shared(&forwarded.host);
                self.frame(Frame::Fatal(BadCommand { tag: Some(tag), ..error }));
            }
            Some(Frame::LiteralEnd(Err(mut error)) | Frame::Command(Err(mut error))) => {
                error.tag = Some(tag);
                self.abort_append(&forwarded.host, error.message.clone(), |imap| imap.bad_command(&error));
            }
            Some(
                Frame::Command(Ok(_)) | Frame::NeedContinuation | Frame::AppendStart(_) | Frame::Line(_),
            ) => {
                self.fail("a command in the middle of a message".to_owned());
            }
        }
        true
    }

    /// Aborts a partly forwarded APPEND. The shared-mailbox session cannot recover from that, so the client
    /// is disconnected if its selected mailbox is in that account.
    fn abort_append(&mut self, host: &SharedAccount, why: String, answer: impl FnOnce(&mut Self)) {
        let is_selected = self.shared_selection().is_some_and(|selection| selection.host == *host);
        self.release_shared(host);
        answer(self);
        if is_selected && !self.ended {
            self.bye(None, "Half a message was sent", CloseReason::Misbehaved(why));
        }
    }
}

impl super::User {
    /// Starts a shared-mailbox session for this user, with `more` modes than the user's own.
    fn begin_at(&self, host: &SharedAccount, more: Modes) -> SharedSession {
        let subscribed =
            self.snapshot.subscriptions.iter().filter(|name| host.contains(name)).cloned().collect();
        SharedSession::Begin {
            user: Arc::clone(&host.user),
            root: host.root.clone(),
            condstore: self.condstore,
            qresync: self.qresync,
            modes: Modes(self.modes.0 | more.0),
            subscribed,
        }
    }
}

/// The NO response for a failed shared-mailbox session. `is_target` is true if messages were to be added to
/// the mailbox.
pub(super) fn unreachable_account(why: &SharedSessionError, is_target: bool) -> TaggedReply {
    match why {
        SharedSessionError::NoSuchUser if is_target => no(Code::TryCreate, "Mailbox does not exist"),
        // Respond as for a missing mailbox, so that clients cannot probe which users exist.
        SharedSessionError::NoSuchUser => no(Code::Nonexistent, "Mailbox does not exist"),
        SharedSessionError::NotStarted(_) | SharedSessionError::Broken(_) => {
            no(Code::Unavailable, "The account with this mailbox is out of reach, try again")
        }
    }
}

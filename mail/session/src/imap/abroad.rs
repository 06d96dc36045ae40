//! Access to other users' mailboxes (RFC 2342 §5).
//!
//! A command on such a mailbox runs in a shared-mailbox session on the node that owns the other account, with
//! a guest's rights (see `guest`). The client's own session forwards the command and relays the responses.
//!
//! Invariants:
//! - Only the shared-mailbox session for the selected mailbox stays open. Any other ends with its command.
//! - If that session breaks during a command that may have changed data, the outcome is unknown and the
//!   client is disconnected (L-CM2).
//! - Mailboxes shared with a user are added to that user's subscriptions, which determine the accounts that
//!   LIST queries.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use codec::imap::command::{AppendCommand, BadCommand, Select, StatusItem};
use codec::imap::command_encode::{encode_command, encode_next_message};
use codec::imap::{Body, Code, Command, Decision, FetchItem, Frame, Tag, WireMailbox};
use model::MailboxName;
use model::name::SEPARATOR;

use super::append::Together;
use super::list::Listing;
use super::relayed::{Relayed, Tagged};
use super::search::modseq_in;
use super::sync::Moment;
use super::{Begun, Closing, Ending, Imap, What, dispatch, no, ok};
use crate::{Question, Visit, VisitFailed};

/// Total time that a LIST waits for other accounts.
const LIST_WAIT: Duration = Duration::from_secs(5);
/// Maximum accounts that one LIST queries. Mailboxes of the rest are listed from the subscriptions.
const HOSTS_MAX: usize = 100;

/// Settings for the namespace of shared mailboxes.
#[derive(Clone, Debug)]
pub struct Sharing {
    /// The parent of all other users' mailboxes, such as `shared`.
    pub prefix: MailboxName,
    /// Accounts that every user's LIST queries.
    pub public: Vec<String>,
}

/// An account that is accessed through a shared-mailbox session.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Host {
    pub(super) user: Arc<str>,
    /// The prefix of the account's mailboxes. `None` for a guest's own account, whose names have no prefix.
    pub(super) root: Option<MailboxName>,
}

/// A mailbox that is selected in another account.
pub(super) struct Abroad {
    pub(super) host: Host,
    pub(super) mailbox: String,
}

/// A command that was forwarded to a shared-mailbox session.
pub(super) struct Errand {
    host: Host,
    relayed: Relayed,
    kind: Kind,
}

impl Errand {
    pub(super) fn is_amid_response(&self) -> bool {
        !self.relayed.is_between_responses()
    }
}

enum Kind {
    /// May modify data, so an interruption leaves its outcome unknown.
    Change,
    Look,
    /// Selects the named mailbox if it succeeds.
    Select(String),
    Deselect,
    Idle,
    /// An APPEND whose messages are still being forwarded.
    Append(Together),
    /// One step of a LIST that queries several accounts in turn.
    List {
        rest: Vec<Host>,
        listing: Box<Listing>,
        until: Instant,
    },
}

/// The mailboxes that a command operates on.
enum About<'a> {
    Mailbox(&'a WireMailbox),
    Two(&'a WireMailbox, &'a WireMailbox),
    /// The selected mailbox.
    Selected,
    Other,
}

fn about(body: &Body) -> About<'_> {
    match body {
        Body::Select(select) | Body::Examine(select) => About::Mailbox(&select.mailbox),
        Body::Create { mailbox, .. } | Body::Delete(mailbox) | Body::Status { mailbox, .. } => {
            About::Mailbox(mailbox)
        }
        Body::GetMetadata(get) => About::Mailbox(&get.mailbox),
        Body::SetMetadata(set) => About::Mailbox(&set.mailbox),
        Body::GetAcl(mailbox) | Body::MyRights(mailbox) | Body::GetQuotaRoot(mailbox) => {
            About::Mailbox(mailbox)
        }
        Body::DeleteAcl { mailbox, .. } | Body::ListRights { mailbox, .. } => About::Mailbox(mailbox),
        Body::SetAcl(set) => About::Mailbox(&set.mailbox),
        Body::Rename { from, to } => About::Two(from, to),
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
        | Body::Move { .. } => About::Selected,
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
        | Body::Namespace => About::Other,
    }
}

/// Whether the command changes nothing, so that NO is a correct response even if its outcome is unknown.
fn only_looks(body: &Body) -> bool {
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
fn names_modseqs(body: &Body) -> bool {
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
    pub(super) fn host_of(&self, name: &MailboxName) -> Option<Host> {
        let sharing = self.options.sharing.as_ref()?;
        let user = self.user.as_ref()?;
        if user.guest.as_ref().is_some_and(|guest| guest.has(name)) {
            return None;
        }
        if !name.is_below(&sharing.prefix) && user.guest.is_none() {
            return None;
        }
        let mut levels = std::iter::successors(Some(name.clone()), MailboxName::parent);
        let root = levels.find(|level| level.parent().as_ref() == Some(&sharing.prefix));
        match (root, &user.guest) {
            // An existing personal mailbox with the name of the prefix takes precedence.
            (Some(_), None) if user.snapshot.by_name(&sharing.prefix).is_some() => None,
            (Some(root), _) => Some(Host { user: root.leaf().into(), root: Some(root) }),
            (None, Some(guest)) => Some(Host { user: guest.user().into(), root: None }),
            (None, None) => None,
        }
    }

    /// Whether the name is reserved as the prefix of shared mailboxes.
    pub(super) fn is_for_others(&self, name: &MailboxName) -> bool {
        let prefix = self.options.sharing.as_ref().map(|sharing| &sharing.prefix);
        prefix == Some(name) && self.user.as_ref().is_some_and(|user| user.guest.is_none())
    }

    /// Returns the account to forward the command to, or `None` if this session runs it.
    pub(super) fn whose(&self, body: &Body) -> Result<Option<Host>, Ending> {
        let Some(user) = self.user.as_ref().filter(|_| self.visitor.is_none()) else {
            return Ok(None);
        };
        let host = |mailbox: &WireMailbox| {
            mailbox.name(self.options.names).ok().and_then(|name| self.host_of(&name))
        };
        match about(body) {
            About::Mailbox(mailbox) => Ok(host(mailbox)),
            About::Two(from, to) if host(from) == host(to) => Ok(host(from)),
            About::Two(..) => Err(no(Code::Cannot, "A mailbox stays with its owner: copy the messages")),
            About::Selected => Ok(user.abroad.as_ref().map(|abroad| abroad.host.clone())),
            About::Other => Ok(None),
        }
    }

    /// Forwards a command to a shared-mailbox session.
    pub(super) fn send_out(&mut self, tag: &Tag, host: Host, body: Body) -> Begun {
        let kind = if let Body::Select(select) | Body::Examine(select) = &body {
            self.begin_select(&host, select)
        } else if matches!(body, Body::Unselect | Body::Close) || self.deletes_selected(&body) {
            Kind::Deselect
        } else if matches!(body, Body::Idle) {
            self.framer.expect_line();
            Kind::Idle
        } else if only_looks(&body) {
            Kind::Look
        } else {
            Kind::Change
        };
        // CONDSTORE stays enabled for the whole connection, in every account (RFC 7162 §3.1).
        if let Some(user) = self.user.as_mut().filter(|_| names_modseqs(&body)) {
            user.condstore = true;
        }
        self.visit(&host);
        let mut command = BytesMut::new();
        encode_command(&Command { tag: tag.clone(), body }, &mut command);
        self.say_to(&host, command.freeze());
        self.listen(&host);
        Ok(What::Errand(Box::new(Errand { host, relayed: Relayed::new(tag), kind })))
    }

    fn begin_select(&mut self, host: &Host, select: &Select) -> Kind {
        // If the previous mailbox is in the same account, the shared-mailbox session sends CLOSED itself.
        if self.abroad().is_none_or(|abroad| abroad.host != *host) {
            self.deselect();
        }
        Kind::Select(String::from_utf8_lossy(select.mailbox.as_bytes()).into_owned())
    }

    /// Whether the command deletes the selected shared mailbox, which also deselects it.
    fn deletes_selected(&self, body: &Body) -> bool {
        let Body::Delete(mailbox) = body else { return false };
        self.abroad().is_some_and(|abroad| abroad.mailbox.as_bytes() == mailbox.as_bytes())
    }

    pub(super) fn abroad(&self) -> Option<&Abroad> {
        self.user.as_ref()?.abroad.as_deref()
    }

    /// Deselects a shared mailbox and closes its session. Returns `false` if none was selected.
    pub(super) fn come_home(&mut self) -> bool {
        let Some(abroad) = self.user.as_mut().and_then(|user| user.abroad.take()) else { return false };
        self.leave(&abroad.host);
        true
    }

    /// Opens a shared-mailbox session in the account, unless one is open.
    pub(super) fn visit(&mut self, host: &Host) {
        let Some(user) = &self.user else { return };
        if user.abroad.as_ref().is_some_and(|abroad| abroad.host == *host) {
            return;
        }
        let subscribed =
            user.snapshot.subscriptions.iter().filter(|name| host.shows(name)).cloned().collect();
        let (condstore, qresync) = (user.condstore, user.qresync);
        let (user, root) = (Arc::clone(&host.user), host.root.clone());
        self.out.ask(Question::Visit(Visit::Begin { user, root, condstore, qresync, subscribed }));
    }

    pub(super) fn say_to(&mut self, host: &Host, octets: Bytes) {
        self.out.ask(Question::Visit(Visit::Tell { user: Arc::clone(&host.user), octets }));
    }

    pub(super) fn listen(&mut self, host: &Host) {
        self.ask(Question::Visit(Visit::Listen { user: Arc::clone(&host.user) }));
    }

    /// Closes the shared-mailbox session, unless it has a mailbox selected.
    pub(super) fn leave(&mut self, host: &Host) {
        if self.abroad().is_none_or(|abroad| abroad.host != *host) {
            self.out.ask(Question::Visit(Visit::End { user: Arc::clone(&host.user) }));
        }
    }

    /// Advances a forwarded command.
    pub(super) fn errand_step(&mut self, tag: Tag, name: &'static str, errand: Box<Errand>) -> bool {
        if matches!(errand.kind, Kind::Append(_)) {
            return self.append_abroad(tag, name, errand);
        }
        let has_room = self.out.has_room(super::COMMAND_ROOM);
        if has_room {
            self.listen(&errand.host);
        }
        self.keep(tag, name, What::Errand(errand));
        has_room
    }

    /// During a forwarded IDLE, passes on the client's DONE while a read of responses is still pending.
    pub(super) fn end_idle_abroad(&mut self) {
        let idling = match self.running.as_deref_mut().map(|running| &mut running.what) {
            Some(What::Errand(errand)) if matches!(errand.kind, Kind::Idle) => errand,
            Some(_) | None => return,
        };
        match self.framer.next_frame() {
            None if self.stopping => self.say_stopping(),
            None if self.hung_up => self.end(Closing::ClientHungUp),
            // This session cannot be exported, and would delay every account that moves with its own.
            None if self.leaving => self.bye(
                Some(&Code::Unavailable),
                "Account moves to another node, please connect again",
                Closing::Kicked("the account moved during IDLE in a shared mailbox"),
            ),
            None => {}
            Some(frame) => {
                idling.kind = Kind::Look;
                let host = idling.host.clone();
                // The shared-mailbox session validates the line.
                let line = if let Frame::Line(Ok(line)) = frame { line } else { Bytes::new() };
                self.say_to(&host, [&line, b"\r\n".as_slice()].concat().into());
            }
        }
    }

    pub(super) fn errand_answered(
        &mut self,
        tag: Tag,
        name: &'static str,
        mut errand: Box<Errand>,
        heard: Result<Bytes, VisitFailed>,
    ) {
        match heard.map(|octets| errand.relayed.feed(&octets, self.out.text())) {
            Ok(None) => self.keep(tag, name, What::Errand(errand)),
            Ok(Some(tagged)) => self.errand_done(&tag, *errand, &tagged),
            Err(why) => self.errand_failed(&tag, *errand, &why),
        }
    }

    fn errand_done(&mut self, tag: &Tag, errand: Errand, tagged: &Tagged) {
        let Errand { host, kind, .. } = errand;
        let selected = match kind {
            Kind::List { rest, listing, until } => {
                self.leave(&host);
                return self.list_next(tag, rest, listing, until);
            }
            Kind::Select(mailbox) => tagged.is_ok().then(|| Box::new(Abroad { host: host.clone(), mailbox })),
            Kind::Deselect if tagged.is_ok() => None,
            Kind::Deselect | Kind::Change | Kind::Look | Kind::Idle | Kind::Append(_) => {
                self.user.as_mut().and_then(|user| user.abroad.take())
            }
        };
        if let Some(user) = &mut self.user {
            user.abroad = selected;
        }
        self.leave(&host);
        self.running = None;
        self.tally.end(tagged.result());
        self.sync(Moment::Any);
        self.out.text().extend_from_slice(&tagged.line);
    }

    fn errand_failed(&mut self, tag: &Tag, errand: Errand, why: &VisitFailed) {
        let Errand { host, kind, relayed } = errand;
        if !relayed.is_between_responses() {
            self.out.discard();
            return self.end(Closing::Failed("shared-mailbox session ended mid-response".into()));
        }
        if self.abroad().is_some_and(|abroad| abroad.host == host) {
            let text = "The selected mailbox is out of reach, please connect again";
            return self.bye(Some(&Code::Unavailable), text, Closing::Failed(format!("visit: {why}")));
        }
        self.leave(&host);
        let is_target = self.tally.command == "APPEND";
        match kind {
            Kind::List { rest, listing, until } => {
                self.list_known(&[host], &listing);
                self.list_next(tag, rest, listing, until);
            }
            Kind::Change | Kind::Append(_) if matches!(why, VisitFailed::Broken(_)) => self.unknown_fate(),
            Kind::Change | Kind::Append(_) | Kind::Look | Kind::Select(_) | Kind::Deselect | Kind::Idle => {
                self.finish(tag, unreachable_account(why, is_target), Moment::Any);
            }
        }
    }
}

/// Forwarding of APPEND and LIST.
impl Imap {
    /// Returns the account to forward an APPEND or REPLACE to, or `None` if this session runs it. REPLACE
    /// runs in the account of the selected mailbox.
    pub(super) fn taker(&self, body: &Body) -> Result<Option<Host>, Ending> {
        let host = |append: &AppendCommand| {
            append.mailbox.name(self.options.names).ok().and_then(|name| self.host_of(&name))
        };
        match (body, self.abroad()) {
            (Body::Append(append), _) => Ok(host(append)),
            (Body::Replace(_), Some(abroad)) => Ok(Some(abroad.host.clone())),
            (Body::Replace(replace), None) if host(&replace.append).is_some() => Err(no(
                Code::Cannot,
                "A message is replaced within one account: append it, and delete the old one",
            )),
            _ => Ok(None),
        }
    }

    /// Starts forwarding an APPEND or REPLACE.
    pub(super) fn append_out(&mut self, tag: Tag, host: Host, mut body: Body) {
        self.framer.decide(Decision::Accept);
        let name = dispatch::name_of(&body);
        let append = if let Body::Replace(replace) = &mut body {
            Some(&mut replace.append)
        } else if let Body::Append(append) = &mut body {
            Some(append)
        } else {
            None
        };
        let octets = append.as_ref().map_or(0, |append| append.message.literal.size);
        let brought = Together { messages: 1, octets };
        let is_asked =
            append.is_some_and(|append| !std::mem::replace(&mut append.message.literal.non_sync, true));
        if is_asked {
            self.encoder().continuation("OK");
        }
        self.visit(&host);
        let mut command = BytesMut::new();
        encode_command(&Command { tag: tag.clone(), body }, &mut command);
        self.say_to(&host, command.freeze());
        let errand = Errand { host, relayed: Relayed::new(&tag), kind: Kind::Append(brought) };
        self.keep(tag, name, What::Errand(Box::new(errand)));
    }

    fn append_abroad(&mut self, tag: Tag, name: &'static str, mut errand: Box<Errand>) -> bool {
        match self.framer.next_frame() {
            None if self.hung_up => {
                self.end(Closing::ClientHungUp);
                return false;
            }
            None => {
                self.keep(tag, name, What::Errand(errand));
                return false;
            }
            Some(Frame::LiteralChunk(octets)) => {
                self.say_to(&errand.host, octets);
                self.keep(tag, name, What::Errand(errand));
            }
            Some(Frame::AppendNext(mut message)) => {
                let size = message.literal.size;
                if let Kind::Append(brought) = &mut errand.kind {
                    if let Err(ending) = brought.may_grow(size, self.options.append_bytes_max) {
                        self.break_off(&errand.host, "too many messages at once".to_owned(), |imap| {
                            imap.refuse_message(&tag, ending);
                        });
                        return true;
                    }
                    brought.messages += 1;
                    brought.octets = brought.octets.saturating_add(size);
                }
                self.framer.decide(Decision::Accept);
                if !std::mem::replace(&mut message.literal.non_sync, true) {
                    self.encoder().continuation("OK");
                }
                let mut between = BytesMut::new();
                encode_next_message(&message, &mut between);
                self.say_to(&errand.host, between.freeze());
                self.keep(tag, name, What::Errand(errand));
            }
            Some(Frame::LiteralEnd(Ok(()))) => {
                self.say_to(&errand.host, Bytes::from_static(b"\r\n"));
                errand.kind = Kind::Change;
                self.keep(tag, name, What::Errand(errand));
            }
            Some(Frame::Fatal(error)) => {
                self.leave(&errand.host);
                self.frame(Frame::Fatal(BadCommand { tag: Some(tag), ..error }));
            }
            Some(Frame::LiteralEnd(Err(mut error)) | Frame::Command(Err(mut error))) => {
                error.tag = Some(tag);
                self.break_off(&errand.host, error.message.clone(), |imap| imap.bad_command(&error));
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
    fn break_off(&mut self, host: &Host, why: String, answer: impl FnOnce(&mut Self)) {
        let is_selected = self.abroad().is_some_and(|abroad| abroad.host == *host);
        self.leave(host);
        answer(self);
        if is_selected && !self.ended {
            self.bye(None, "Half a message was sent", Closing::Misbehaved(why));
        }
    }

    /// The other accounts that LIST shows: those in the user's subscriptions, and the public ones.
    pub(super) fn hosts(&self) -> Vec<Host> {
        let (Some(sharing), Some(user)) = (&self.options.sharing, &self.user) else { return Vec::new() };
        if self.visitor.is_some() {
            return Vec::new();
        }
        let told = user.snapshot.subscriptions.iter().filter_map(|name| self.host_of(name));
        let public = sharing.public.iter().filter(|host| **host != user.name);
        let public = public.filter_map(|host| {
            self.host_of(&MailboxName::new(&format!("{}{SEPARATOR}{host}", sharing.prefix)).ok()?)
        });
        let all: BTreeSet<Host> = told.chain(public).collect();
        all.into_iter().collect()
    }

    pub(super) fn list_others(&mut self, tag: &Tag, mut hosts: Vec<Host>, listing: Box<Listing>) {
        if let Some(sharing) = self.options.sharing.as_ref().filter(|_| hosts.len() > HOSTS_MAX) {
            // Query public accounts first, because they add nothing to the subscriptions.
            hosts.sort_by_key(|host| !sharing.public.iter().any(|public| *public == *host.user));
            self.list_known(&hosts.split_off(HOSTS_MAX), &listing);
        }
        self.list_next(tag, hosts, listing, self.now + LIST_WAIT);
    }

    /// The time at which a running LIST stops waiting for other accounts.
    pub(super) fn lists_until(&self) -> Option<Instant> {
        let Some(What::Errand(errand)) = self.running.as_deref().map(|running| &running.what) else {
            return None;
        };
        if let Kind::List { until, .. } = &errand.kind { Some(*until) } else { None }
    }

    /// Completes a LIST that timed out. The remaining accounts are listed from the subscriptions.
    pub(super) fn end_list(&mut self) {
        self.waiting = None;
        let Some(super::Running { tag, what: What::Errand(errand), .. }) =
            self.running.take().map(|running| *running)
        else {
            return;
        };
        let Errand { host, relayed, kind } = *errand;
        if !relayed.is_between_responses() {
            self.out.discard();
            return self.end(Closing::Failed("shared LIST timed out mid-response".into()));
        }
        self.leave(&host);
        if let Kind::List { mut rest, listing, .. } = kind {
            rest.push(host);
            self.list_known(&rest, &listing);
        }
        self.finish(&tag, ok("List completed"), Moment::Any);
    }

    /// Asks the next account for its mailboxes, or ends the LIST.
    fn list_next(&mut self, tag: &Tag, mut rest: Vec<Host>, listing: Box<Listing>, until: Instant) {
        let Some(host) = rest.pop() else {
            return self.finish(tag, ok("List completed"), Moment::Any);
        };
        self.visit(&host);
        let mut command = BytesMut::new();
        let body = Body::List(listing.command.clone());
        encode_command(&Command { tag: tag.clone(), body }, &mut command);
        self.say_to(&host, command.freeze());
        self.listen(&host);
        let kind = Kind::List { rest, listing, until };
        let errand = Errand { host, relayed: Relayed::new(tag), kind };
        self.keep(tag.clone(), "LIST", What::Errand(Box::new(errand)));
    }
}

impl Host {
    /// Whether the name is below this account's prefix.
    pub(super) fn shows(&self, name: &MailboxName) -> bool {
        self.root.as_ref().is_some_and(|root| name.is_below(root))
    }
}

/// The NO response for a failed shared-mailbox session. `is_target` is true if messages were to be added to
/// the mailbox.
pub(super) fn unreachable_account(why: &VisitFailed, is_target: bool) -> Ending {
    match why {
        VisitFailed::NoSuchUser if is_target => no(Code::TryCreate, "Mailbox does not exist"),
        // Respond as for a missing mailbox, so that clients cannot probe which users exist.
        VisitFailed::NoSuchUser => no(Code::Nonexistent, "Mailbox does not exist"),
        VisitFailed::NotBegun(_) | VisitFailed::Broken(_) => {
            no(Code::Unavailable, "The account with this mailbox is out of reach, try again")
        }
    }
}

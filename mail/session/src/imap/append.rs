//! APPEND (RFC 3501 §6.3.11), MULTIAPPEND (RFC 3502) and REPLACE (RFC 8508).
//!
//! Messages are streamed to the spool, and the account then adds all of them atomically. REPLACE also
//! expunges the old message.
//!
//! All spool requests for one message share a ticket, and only `Finish` is awaited. An earlier failure,
//! such as a full volume, arrives unsolicited. The session then discards the rest of the command and responds
//! NO.
//!
//! Invariants:
//! - The next message is accepted only after the previous one is fully spooled.
//! - If the command ends early for any reason, the account receives no request.
//! - Messages waiting for the end of the command use at most [`IN_MEMORY_MAX`] bytes of memory, plus one
//!   message, unless the backend has memory to spare.

use std::sync::Arc;

use account::Change;
use account::api::{self, MailboxRef, NewMessage, Reply};
use account::snapshot::MailboxKind;
use bytes::Bytes;
use codec::imap::command::{
    AppendCommand, AppendLiteral, AppendMessage, BadCommand, MessagePart, PartPosition, PartSource,
    ReplaceCommand,
};
use codec::imap::{AppendDecision, Body, Code, Command, Frame, SequenceSet, Status, Tag, WireMailbox};
use message::binary_encode::BinaryEncoder;
use model::rights::Right;
use model::{Flag, MailboxName, Uid};
use store::spool::Spooled;

use super::copy::sync_mode;
use super::dispatch::name_of;
use super::selected::uids;
use super::updates::UpdateMode;
use super::{CloseReason, CommandState, Imap, OnReply, TaggedReply, bad, no, ok};
use crate::refused::NO_SPACE;
use crate::{BackendReply, BackendRequest, SpoolFailed, SpoolRequest, Ticket};

/// Maximum messages per APPEND. The owner commits them in one batch and does nothing else meanwhile.
const MESSAGES_MAX: usize = 1000;
/// Maximum total size of an APPEND, as a multiple of the message size limit. Spooled messages occupy the
/// volume before the quota is checked.
const TOTAL_SIZE_FACTOR: u64 = 16;

/// The number and total size of the messages received so far in one APPEND.
pub(super) struct AppendTotals {
    pub(super) messages: usize,
    pub(super) octets: u64,
}

impl AppendTotals {
    /// Checks that another message of `size` bytes fits. `most` is the size limit for a single message.
    pub(super) fn check_limits(&self, size: u64, most: u64) -> Result<(), TaggedReply> {
        let space = most.saturating_mul(TOTAL_SIZE_FACTOR);
        let together = self.octets.saturating_add(size);
        if self.messages >= MESSAGES_MAX {
            let text = format!("At most {MESSAGES_MAX} messages in one APPEND, send fewer");
            return Err(no(Code::Limit, text));
        }
        if together > space {
            return Err(no(Code::Limit, format!("At most {space} bytes in one APPEND, send fewer messages")));
        }
        Ok(())
    }
}
/// Short messages are buffered in memory up to this total size. The backend may then spill them to the volume.
const IN_MEMORY_MAX: u64 = 1 << 20;

/// An APPEND that is receiving a message.
pub(super) struct Append {
    to: Target,
    whole: SpooledMessages,
    flags: Vec<Flag>,
    internal_date: Option<i64>,
    pub(super) spool: Ticket,
    /// Set for a binary literal and for CATENATE. The size of such a message is not known in advance.
    encoder: Option<BinaryEncoder>,
    /// The bytes that have come out of the encoder.
    encoded: u64,
    pub(super) url: Option<super::catenate::UrlPart>,
    /// The following message, which the client has announced. It waits until this one is spooled.
    next: Option<AppendMessage>,
}

/// The destination mailbox and, for REPLACE, the message to remove.
struct Target {
    mailbox: MailboxName,
    replaced: Option<Replaced>,
}

/// The message that a REPLACE removes.
struct Replaced {
    from: MailboxRef,
    uid: Uid,
    /// True for UID REPLACE.
    by_uid: bool,
}

/// The messages of an APPEND that are fully received.
#[derive(Default)]
struct SpooledMessages {
    messages: Vec<NewMessage>,
    octets: u64,
    in_memory: u64,
}

impl SpooledMessages {
    fn add(&mut self, message: NewMessage) {
        let body = &message.body;
        self.octets += body.size;
        if !body.is_durable() {
            self.in_memory += body.size;
        }
        self.messages.push(message);
    }

    /// Returns the messages to spill to the volume if the memory limit is exceeded.
    fn take_spill(&mut self) -> Vec<Arc<Spooled>> {
        if self.in_memory <= IN_MEMORY_MAX {
            return Vec::new();
        }
        self.in_memory = 0;
        let bodies = self.messages.iter().map(|message| &message.body);
        bodies.filter(|body| !body.is_durable()).map(Arc::clone).collect()
    }
}

impl Imap {
    pub(super) fn append_start(&mut self, command: Command) {
        let Command { tag, body } = command;
        let name = name_of(&body);
        match self.check_uid_only(&body).and_then(|()| self.route_append(&body)) {
            Ok(Some(host)) => {
                self.bad_commands = 0;
                self.tally.begin(name);
                return self.forward_append(tag, host, body);
            }
            Ok(None) => {}
            Err(ending) => return self.refuse_message(&tag, ending),
        }

        let (AppendCommand { mailbox, message }, replaced) = if let Body::Append(append) = body {
            (append, None)
        } else if let Body::Replace(ReplaceCommand { uid, set, append }) = body {
            (append, Some((uid, set)))
        } else {
            return self.fail(format!("{name} has no message literal"));
        };
        self.bad_commands = 0;
        self.tally.begin(name);

        let target = self.may_append(&mailbox).and_then(|mailbox| {
            let replaced = replaced.map(|(by_uid, set)| self.replaceable(by_uid, &set)).transpose()?;
            Ok(Target { mailbox, replaced })
        });
        match target {
            Ok(to) => self.append_message(tag, name, to, SpooledMessages::default(), message),
            Err(ending) => self.refuse_message(&tag, ending),
        }
    }

    /// Resolves the message that a REPLACE names and checks that it can be removed.
    fn replaceable(&mut self, by_uid: bool, set: &SequenceSet) -> Result<Replaced, TaggedReply> {
        let Some(selected) = self.selected() else { return Err(super::client_bug("Select a mailbox first")) };
        if selected.read_only {
            return Err(no(Code::ReadOnly, "Mailbox is read-only"));
        }

        let from = (&*selected.held).into();
        let chosen = selected.ranks(set, by_uid)?;
        let named = uids(&chosen, &selected.held).first().copied();

        let latest = self.latest();
        let is_there = |uid: &Uid| latest.as_ref().is_some_and(|view| view.flags_of_known(*uid).is_some());
        match named.filter(is_there) {
            Some(uid) => Ok(Replaced { from, uid, by_uid }),
            None if by_uid => Err(no(Code::Nonexistent, "The message to replace does not exist")),
            None => Err(no(Code::ExpungeIssued, "The message to replace no longer exists")),
        }
    }

    /// Checks the destination early, so that the client does not upload a message only to have it refused.
    fn may_append(&self, mailbox: &WireMailbox) -> Result<MailboxName, TaggedReply> {
        if self.user.is_none() {
            return Err(super::client_bug("Log in first"));
        }
        let name = self.name(mailbox)?;
        if self.id_of(&name).is_none() {
            return Err(no(Code::TryCreate, "Mailbox does not exist"));
        }
        if self.view_of(&name).is_some_and(|view| view.kind != MailboxKind::Stored) {
            return Err(no(Code::Cannot, "A virtual mailbox takes no new messages"));
        }
        Ok(name)
    }

    fn check_size(
        &self,
        whole: &SpooledMessages,
        literal: AppendLiteral,
        is_plain: bool,
    ) -> Result<(), TaggedReply> {
        let most = self.options.append_bytes_max;
        if literal.size > most && self.visitor.is_none() {
            return Err(self.too_big());
        }
        // A client cancels an APPEND by sending an empty literal (RFC 3502).
        if literal.size == 0 && is_plain {
            return Err(empty_message());
        }
        // Messages from another account have already passed the limits, and must be copied atomically.
        if self.visitor.is_some() && is_plain {
            return Ok(());
        }
        AppendTotals { messages: whole.messages.len(), octets: whole.octets }.check_limits(literal.size, most)
    }

    /// Accepts or refuses a message literal that the client has announced.
    fn append_message(
        &mut self,
        tag: Tag,
        name: &'static str,
        to: Target,
        whole: SpooledMessages,
        message: AppendMessage,
    ) {
        let AppendMessage { flags, date, literal, part } = message;
        let is_plain = part == MessagePart::default();
        // REPLACE takes exactly one message (RFC 8508 §4.7).
        if to.replaced.is_some() && !whole.messages.is_empty() {
            return self.refuse_message(&tag, bad("One message takes the place of one"));
        }
        if let Err(ending) = self.check_size(&whole, literal, is_plain) {
            return self.refuse_message(&tag, ending);
        }

        let spool = self.out.request(BackendRequest::Spool(SpoolRequest::Begin));
        let internal_date = date.map(codec::imap::date::DateTime::unix_s);
        let encoder = (!is_plain).then(BinaryEncoder::default);
        let append = Box::new(Append {
            to,
            whole,
            flags,
            internal_date,
            spool,
            encoder,
            encoded: 0,
            url: None,
            next: None,
        });
        self.accept_part(tag, name, append, literal, part);
    }

    fn accept_part(
        &mut self,
        tag: Tag,
        name: &'static str,
        append: Box<Append>,
        literal: AppendLiteral,
        part: MessagePart,
    ) {
        self.framer.decide(AppendDecision::Accept);
        if let PartSource::Url(url) = part.source {
            return self.begin_url(tag, name, append, url);
        }
        if !literal.non_sync && self.visitor.is_none() {
            self.encoder().continuation("OK");
        }
        self.suspend(tag, name, CommandState::Append(append));
    }

    pub(super) fn spool_octets(
        &mut self,
        tag: Tag,
        name: &'static str,
        mut append: Box<Append>,
        mut octets: Bytes,
    ) {
        if let Some(encoder) = &mut append.encoder {
            octets = encoder.push(&octets).into();
            append.encoded += octets.len() as u64;
        }
        if append.encoded > self.options.append_bytes_max {
            return self.abandon_append(&tag, &append, self.too_big());
        }

        self.out.request_on(append.spool, BackendRequest::Spool(SpoolRequest::Write(octets)));
        self.suspend(tag, name, CommandState::Append(append));
    }

    fn too_big(&self) -> TaggedReply {
        no(Code::TooBig, format!("At most {} bytes", self.options.append_bytes_max))
    }

    /// Fails the command and discards the rest of it.
    pub(super) fn abandon_append(&mut self, tag: &Tag, append: &Append, ending: TaggedReply) {
        self.out.request_on(append.spool, BackendRequest::Spool(SpoolRequest::Abandon));
        if append.next.is_some() {
            return self.refuse_message(tag, ending);
        }
        self.framer.abandon_message();
        self.finish(tag, ending, UpdateMode::Any);
    }

    pub(super) fn refuse_message(&mut self, tag: &Tag, ending: TaggedReply) {
        self.framer.decide(AppendDecision::Refuse);
        self.finish(tag, ending, UpdateMode::Any);
    }

    /// Passes received message bytes to the spool.
    pub(super) fn append_octets(&mut self, tag: Tag, name: &'static str, mut append: Box<Append>) -> bool {
        if let Some(read) = append.url.as_ref().and_then(super::catenate::UrlPart::next_read) {
            self.request(BackendRequest::Read(read));
            self.suspend(tag, name, CommandState::Append(append));
            return true;
        }

        append.url = None;
        match self.framer.next_frame() {
            None if self.hung_up => {
                self.out.request_on(append.spool, BackendRequest::Spool(SpoolRequest::Abandon));
                self.end(CloseReason::ClientHungUp);
                return false;
            }
            None => {
                self.suspend(tag, name, CommandState::Append(append));
                return false;
            }
            Some(Frame::LiteralChunk(octets)) => self.spool_octets(tag, name, append, octets),
            Some(Frame::AppendNext(next)) if next.part.position == PartPosition::Next => {
                self.accept_part(tag, name, append, next.literal, next.part)
            }
            Some(Frame::AppendNext(next)) => {
                append.next = Some(next);
                self.finish_spool(tag, name, append);
            }
            Some(Frame::LiteralEnd(Ok(()))) => self.finish_spool(tag, name, append),
            Some(Frame::LiteralEnd(Err(error)) | Frame::Command(Err(error))) => {
                self.out.request_on(append.spool, BackendRequest::Spool(SpoolRequest::Abandon));
                self.bad_command(&BadCommand { tag: Some(tag), ..error });
            }
            Some(Frame::Fatal(error)) => {
                self.out.request_on(append.spool, BackendRequest::Spool(SpoolRequest::Abandon));
                self.frame(Frame::Fatal(BadCommand { tag: Some(tag), ..error }));
            }
            Some(
                Frame::Command(Ok(_)) | Frame::NeedContinuation | Frame::AppendStart(_) | Frame::Line(_),
            ) => {
                self.fail("a command in the middle of a message".to_owned());
            }
        }
        true
    }

    /// Finishes spooling a fully received message.
    fn finish_spool(&mut self, tag: Tag, name: &'static str, mut append: Box<Append>) {
        if let Some(rest) = append.encoder.take().map(BinaryEncoder::finish) {
            match append.encoded + rest.len() as u64 {
                0 => return self.abandon_append(&tag, &append, empty_message()),
                size if size > self.options.append_bytes_max => {
                    return self.abandon_append(&tag, &append, self.too_big());
                }
                _ => {
                    self.out.request_on(append.spool, BackendRequest::Spool(SpoolRequest::Write(rest.into())))
                }
            }
        }

        let earlier = append.whole.take_spill();
        self.out.request_on(append.spool, BackendRequest::Spool(SpoolRequest::Finish { earlier }));
        self.waiting = Some(append.spool);
        self.suspend(tag, name, CommandState::Append(append));
    }

    pub(super) fn append_spooled(
        &mut self,
        tag: Tag,
        name: &'static str,
        append: Box<Append>,
        spooled: Result<Arc<Spooled>, SpoolFailed>,
    ) {
        let body = match spooled {
            Ok(body) => body,
            Err(why) if append.next.is_some() => return self.refuse_message(&tag, spool_failed(&why)),
            Err(why) => return self.finish(&tag, spool_failed(&why), UpdateMode::Any),
        };

        let Append { to, mut whole, flags, internal_date, next, .. } = *append;
        whole.add(NewMessage { body, flags, internal_date });
        if let Some(next) = next {
            return self.append_message(tag, name, to, whole, next);
        }

        let Target { mailbox, replaced } = to;
        let messages = whole.messages;
        let append = api::Append { mailbox, create: false, messages, delivery: None, ignores_quota: false };
        let (request, then) = match replaced {
            None => (Change::Append(append), OnReply::Append),
            Some(Replaced { from, uid, by_uid }) => {
                (Change::Replace { from, uid, append }, OnReply::Replace { uid: by_uid })
            }
        };
        let started = self.request_account(request, then);
        self.proceed(tag, name, started, UpdateMode::Any);
    }

    /// Handles a reply that is not awaited: an early spool failure, or a late reply for a finished command.
    pub(super) fn unsolicited_reply(&mut self, ticket: Ticket, answer: &BackendReply) {
        let BackendReply::Spooled(Err(why)) = answer else { return };
        let Some(running) = self.running.take_if(
            |running| matches!(&running.what, CommandState::Append(append) if append.spool == ticket),
        ) else {
            return;
        };
        self.waiting = None;
        self.framer.abandon_message();
        self.finish(&running.tag, spool_failed(why), UpdateMode::Any);
    }

    pub(super) fn appended(&mut self, tag: &Tag, reply: &Reply) {
        self.finish(tag, ok("Append completed").with(self.append_uid(reply)), UpdateMode::Any);
    }

    /// Completes REPLACE. APPENDUID is sent before the expunge of the old message (RFC 8508 §4.3).
    pub(super) fn replaced(&mut self, tag: &Tag, uid: bool, reply: &Reply) {
        if let Some(code) = self.append_uid(reply) {
            self.untagged(Status::Ok, Some(&code), "Replacement is there");
        }
        self.sync(sync_mode(uid));
        let highest = self.highest_modseq();
        self.finish(tag, ok("Replace completed").with(highest), UpdateMode::Nothing);
    }

    /// Builds APPENDUID. It is withheld from a user who may not read the mailbox, because UIDs reveal how
    /// much mail it receives (RFC 4315 §3).
    fn append_uid(&self, reply: &Reply) -> Option<Code> {
        let Reply::Appended { mailbox, uid_validity, uids, .. } = reply else { return None };
        let is_told = !uids.is_empty() && self.rights_in(*mailbox).contains(Right::Read);
        is_told.then(|| Code::AppendUid { uid_validity: *uid_validity, uids: uids.clone() })
    }
}

fn empty_message() -> TaggedReply {
    no(Code::Cannot, "A message has at least one byte")
}

fn spool_failed(why: &SpoolFailed) -> TaggedReply {
    match why {
        SpoolFailed::NoSpace => no(Code::OverQuota, NO_SPACE),
        SpoolFailed::Failed(_) => no(Code::Unavailable, "Storage failed, nothing was stored"),
    }
}

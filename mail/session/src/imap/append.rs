//! APPEND (RFC 3501 §6.3.11), MULTIAPPEND (RFC 3502) and REPLACE (RFC 8508).
//!
//! Messages are streamed to the spool, and the account then adds all of them atomically. REPLACE also
//! expunges the old message.
//!
//! All spool requests for one message share a ticket, and only `SpoolFinish` is awaited. An earlier failure,
//! such as a full volume, arrives unsolicited. The session then discards the rest of the command and responds
//! NO.
//!
//! Invariants:
//! - The next message is accepted only after the previous one is fully spooled.
//! - If the command ends early for any reason, the account receives no request.
//! - Messages waiting for the end of the command use at most [`IN_MEMORY_MAX`] bytes of memory, plus one
//!   message.

use std::sync::Arc;

use account::Request;
use account::door::{self, NewMessage, Numbered, Reply};
use codec::imap::command::{AppendCommand, AppendLiteral, AppendMessage, BadCommand, ReplaceCommand};
use codec::imap::{Body, Code, Command, Decision, Frame, SequenceSet, Status, Tag, WireMailbox};
use model::rights::Right;
use model::{Flag, MailboxName, Uid};
use store::spool::Spooled;

use super::copy::moment;
use super::dispatch::name_of;
use super::selected::{ranks, uids};
use super::sync::Moment;
use super::{Closing, Ending, Imap, Then, What, bad, no, ok};
use crate::refused::NO_SPACE;
use crate::{Answer, Question, SpoolFailed, Ticket};

/// Maximum messages per APPEND. The owner commits them in one batch and does nothing else meanwhile.
const MESSAGES_MAX: usize = 1000;
/// Maximum total size of an APPEND, as a multiple of the message size limit. Spooled messages occupy the
/// volume before the quota is checked.
const LARGEST_MAX: u64 = 16;

/// The number and total size of the messages received so far in one APPEND.
pub(super) struct Together {
    pub(super) messages: usize,
    pub(super) octets: u64,
}

impl Together {
    /// Checks that another message of `size` bytes fits. `most` is the size limit for a single message.
    pub(super) fn may_grow(&self, size: u64, most: u64) -> Result<(), Ending> {
        let (room, together) = (most.saturating_mul(LARGEST_MAX), self.octets.saturating_add(size));
        if self.messages >= MESSAGES_MAX {
            let text = format!("At most {MESSAGES_MAX} messages in one APPEND, send fewer");
            return Err(no(Code::Limit, text));
        }
        if together > room {
            return Err(no(Code::Limit, format!("At most {room} bytes in one APPEND, send fewer messages")));
        }
        Ok(())
    }
}
/// Short messages are buffered in memory up to this total size, then spilled to the volume together.
const IN_MEMORY_MAX: u64 = 1 << 20;

/// An APPEND that is receiving a message.
pub(super) struct Append {
    to: Target,
    whole: Whole,
    flags: Vec<Flag>,
    internal_date: Option<i64>,
    spool: Ticket,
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
    from: Numbered,
    uid: Uid,
    /// True for UID REPLACE.
    by_uid: bool,
}

/// The messages of an APPEND that are fully received.
#[derive(Default)]
struct Whole {
    messages: Vec<NewMessage>,
    octets: u64,
    in_memory: u64,
}

impl Whole {
    fn add(&mut self, message: NewMessage) {
        let body = &message.body;
        self.octets += body.size;
        if !body.is_stable() {
            self.in_memory += body.size;
        }
        self.messages.push(message);
    }

    /// Returns the messages to spill to the volume if the memory limit is exceeded.
    fn surplus(&mut self) -> Vec<Arc<Spooled>> {
        if self.in_memory <= IN_MEMORY_MAX {
            return Vec::new();
        }
        self.in_memory = 0;
        let bodies = self.messages.iter().map(|message| &message.body);
        bodies.filter(|body| !body.is_stable()).map(Arc::clone).collect()
    }
}

impl Imap {
    pub(super) fn append_start(&mut self, command: Command) {
        let Command { tag, body } = command;
        let name = name_of(&body);
        match self.taker(&body) {
            Ok(Some(host)) => {
                self.bad_commands = 0;
                self.tally.begin(name);
                return self.append_out(tag, host, body);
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
            Ok(to) => self.append_message(tag, name, to, Whole::default(), message),
            Err(ending) => self.refuse_message(&tag, ending),
        }
    }

    /// Resolves the message that a REPLACE names and checks that it can be removed.
    fn replaceable(&mut self, by_uid: bool, set: &SequenceSet) -> Result<Replaced, Ending> {
        let Some(selected) = self.selected() else { return Err(super::client_bug("Select a mailbox first")) };
        if selected.read_only {
            return Err(no(Code::ReadOnly, "Mailbox is read-only"));
        }
        let from = (&*selected.held).into();
        let chosen = ranks(set, by_uid, &selected.held).map_err(|_| bad("No such message"))?;
        let named = uids(&chosen, &selected.held).first().copied();
        let latest = self.latest();
        let is_there = |uid: &Uid| latest.as_ref().is_some_and(|view| view.rank_of(*uid).is_ok());
        match named.filter(is_there) {
            Some(uid) => Ok(Replaced { from, uid, by_uid }),
            None if by_uid => Err(no(Code::Nonexistent, "The message to replace does not exist")),
            None => Err(no(Code::ExpungeIssued, "The message to replace no longer exists")),
        }
    }

    /// Checks the destination early, so that the client does not upload a message only to have it refused.
    fn may_append(&self, mailbox: &WireMailbox) -> Result<MailboxName, Ending> {
        if self.user.is_none() {
            return Err(super::client_bug("Log in first"));
        }
        let name = self.name(mailbox)?;
        if self.id_of(&name).is_none() {
            return Err(no(Code::TryCreate, "Mailbox does not exist"));
        }
        Ok(name)
    }

    fn has_room(&self, whole: &Whole, literal: AppendLiteral) -> Result<(), Ending> {
        let most = self.options.append_bytes_max;
        if literal.size > most && self.visitor.is_none() {
            return Err(no(Code::TooBig, format!("At most {most} bytes")));
        }
        // A client cancels an APPEND by sending an empty literal (RFC 3502).
        if literal.size == 0 {
            return Err(no(Code::Cannot, "A message has at least one byte"));
        }
        // Messages from another account have already passed the limits, and must be copied atomically.
        if self.visitor.is_some() {
            return Ok(());
        }
        Together { messages: whole.messages.len(), octets: whole.octets }.may_grow(literal.size, most)
    }

    /// Accepts or refuses a message literal that the client has announced.
    fn append_message(
        &mut self,
        tag: Tag,
        name: &'static str,
        to: Target,
        whole: Whole,
        message: AppendMessage,
    ) {
        let AppendMessage { flags, date, literal } = message;
        // REPLACE takes exactly one message (RFC 8508 §4.7).
        if to.replaced.is_some() && !whole.messages.is_empty() {
            return self.refuse_message(&tag, bad("One message takes the place of one"));
        }
        if let Err(ending) = self.has_room(&whole, literal) {
            return self.refuse_message(&tag, ending);
        }
        self.framer.decide(Decision::Accept);
        if !literal.non_sync && self.visitor.is_none() {
            self.encoder().continuation("OK");
        }
        let spool = self.out.ask(Question::SpoolBegin);
        let internal_date = date.map(codec::imap::date::DateTime::unix_s);
        let append = Append { to, whole, flags, internal_date, spool, next: None };
        self.keep(tag, name, What::Append(append));
    }

    pub(super) fn refuse_message(&mut self, tag: &Tag, ending: Ending) {
        self.framer.decide(Decision::Refuse);
        self.finish(tag, ending, Moment::Any);
    }

    /// Passes received message bytes to the spool.
    pub(super) fn append_octets(&mut self, tag: Tag, name: &'static str, mut append: Append) -> bool {
        match self.framer.next_frame() {
            None if self.hung_up => {
                self.out.ask_on(append.spool, Question::SpoolAbandon);
                self.end(Closing::ClientHungUp);
                return false;
            }
            None => {
                self.keep(tag, name, What::Append(append));
                return false;
            }
            Some(Frame::LiteralChunk(octets)) => {
                self.out.ask_on(append.spool, Question::SpoolWrite(octets));
                self.keep(tag, name, What::Append(append));
            }
            Some(Frame::AppendNext(next)) => {
                append.next = Some(next);
                self.append_whole(tag, name, append);
            }
            Some(Frame::LiteralEnd(Ok(()))) => self.append_whole(tag, name, append),
            Some(Frame::LiteralEnd(Err(error)) | Frame::Command(Err(error))) => {
                self.out.ask_on(append.spool, Question::SpoolAbandon);
                self.bad_command(&BadCommand { tag: Some(tag), ..error });
            }
            Some(Frame::Fatal(error)) => {
                self.out.ask_on(append.spool, Question::SpoolAbandon);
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
    fn append_whole(&mut self, tag: Tag, name: &'static str, mut append: Append) {
        let earlier = append.whole.surplus();
        self.out.ask_on(append.spool, Question::SpoolFinish { earlier });
        self.waiting = Some(append.spool);
        self.keep(tag, name, What::Append(append));
    }

    pub(super) fn append_answered(&mut self, tag: Tag, name: &'static str, append: Append, answer: Answer) {
        match answer {
            Answer::Spooled(Ok(body)) => {
                let Append { to, mut whole, flags, internal_date, spool: _, next } = append;
                whole.add(NewMessage { body, flags, internal_date });
                if let Some(next) = next {
                    return self.append_message(tag, name, to, whole, next);
                }
                let (Target { mailbox, replaced }, messages) = (to, whole.messages);
                let append = door::Append { mailbox, create: false, messages, delivery: None };
                let (request, then) = match replaced {
                    None => (Request::Append(append), Then::Append),
                    Some(Replaced { from, uid, by_uid }) => {
                        (Request::Replace { from, uid, append }, Then::Replace { uid: by_uid })
                    }
                };
                match self.ask_account(request, then) {
                    Ok(what) => self.keep(tag, name, what),
                    Err(ending) => self.finish(&tag, ending, Moment::Any),
                }
            }
            Answer::Spooled(Err(why)) if append.next.is_some() => {
                self.refuse_message(&tag, spool_failed(&why));
            }
            Answer::Spooled(Err(why)) => self.finish(&tag, spool_failed(&why), Moment::Any),
            Answer::Sasl(_)
            | Answer::LoggedIn(_)
            | Answer::Elsewhere(_)
            | Answer::Delivered(_)
            | Answer::LoginFailed(_)
            | Answer::Account(_)
            | Answer::Described(_)
            | Answer::Octets(_)
            | Answer::Found(_)
            | Answer::Placed(_)
            | Answer::Arranged(_)
            | Answer::Heard(_)
            | Answer::Checked(_)
            | Answer::Locked(_)
            | Answer::Recipient(_) => self.fail("unexpected backend reply to APPEND".to_owned()),
        }
    }

    /// Handles a reply that is not awaited: an early spool failure, or a late reply for a finished command.
    pub(super) fn answered_early(&mut self, ticket: Ticket, answer: &Answer) {
        let Answer::Spooled(Err(why)) = answer else { return };
        let Some(running) = self
            .running
            .take_if(|running| matches!(&running.what, What::Append(append) if append.spool == ticket))
        else {
            return;
        };
        self.framer.abandon_message();
        self.finish(&running.tag, spool_failed(why), Moment::Any);
    }

    pub(super) fn appended(&mut self, tag: &Tag, reply: &Reply) {
        self.finish(tag, ok("Append completed").with(self.append_uid(reply)), Moment::Any);
    }

    /// Completes REPLACE. APPENDUID is sent before the expunge of the old message (RFC 8508 §4.3).
    pub(super) fn replaced(&mut self, tag: &Tag, uid: bool, reply: &Reply) {
        if let Some(code) = self.append_uid(reply) {
            self.untagged(Status::Ok, Some(&code), "Replacement is there");
        }
        self.sync(moment(uid));
        let highest = self.highest_modseq();
        self.finish(tag, ok("Replace completed").with(highest), Moment::Nothing);
    }

    /// Builds APPENDUID. It is withheld from a user who may not read the mailbox, because UIDs reveal how
    /// much mail it receives (RFC 4315 §3).
    fn append_uid(&self, reply: &Reply) -> Option<Code> {
        let Reply::Appended { mailbox, uid_validity, uids, .. } = reply else { return None };
        let is_told = !uids.is_empty() && self.rights_in(*mailbox).contains(Right::Read);
        is_told.then(|| Code::AppendUid { uid_validity: *uid_validity, uids: uids.clone() })
    }
}

fn spool_failed(why: &SpoolFailed) -> Ending {
    match why {
        SpoolFailed::NoSpace => no(Code::OverQuota, NO_SPACE),
        SpoolFailed::Failed(_) => no(Code::Unavailable, "Storage failed, nothing was stored"),
    }
}

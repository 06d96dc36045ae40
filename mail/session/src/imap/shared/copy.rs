//! COPY and MOVE to a mailbox in another account. The messages are sent as one MULTIAPPEND, which makes the
//! copy atomic (RFC 3501 §6.4.7, RFC 3502).
//!
//! MOVE expunges the source messages only after the other account has confirmed the APPEND. Any earlier
//! failure leaves them in place.

use std::collections::VecDeque;

use account::api::{Expunge, MailboxRef};
use account::{Change, MessageView, Refused, Request};
use bytes::{Bytes, BytesMut};
use codec::imap::command::{AppendCommand, AppendLiteral, AppendMessage};
use codec::imap::command_encode::{encode_command, encode_next_message};
use codec::imap::date::DateTime;
use codec::imap::{Body, Code, Command, SequenceSet, Status, Tag, WireMailbox};
use model::rights::{Right, Rights};
use model::{Flag, MailboxName, SystemFlag, Uid, UidValidity};

use super::relay::{ResponseRelay, Tagged};
use super::{SharedAccount, unreachable_account};
use crate::imap::copy::sync_mode;
use crate::imap::prefetch;
use crate::imap::updates::UpdateMode;
use crate::imap::{CommandState, Imap, OnReply, StartResult, Step, TaggedReply, no, ok};
use crate::{BackendRequest, Read, ReadFailed, SharedSessionError, refused};

/// Bytes to read and forward at a time.
const CHUNK: u32 = 64 * 1024;
/// Tag of the internal APPEND. The client never sees it.
const TAG: &[u8] = b"copy";

/// A COPY or MOVE to another account, in progress.
pub(in crate::imap) struct SharedCopy {
    host: SharedAccount,
    /// The source mailbox, with its UIDVALIDITY at the time the UIDs were resolved.
    from: MailboxRef,
    todo: VecDeque<MessageView>,
    /// The message being sent, and the number of bytes sent so far. `None` once the whole APPEND is sent.
    current: Option<(MessageView, u64)>,
    /// The length of the last read.
    asked: u64,
    uids: Vec<Uid>,
    relayed: ResponseRelay,
    uid: bool,
    moves: bool,
}

impl SharedCopy {
    /// Short messages are read together.
    fn next_read(&mut self) -> Option<Read> {
        let (message, offset) = self.current.clone()?;
        let mailbox = self.from.mailbox;

        if offset == 0
            && let Some(messages) = prefetch::fitting([&message].into_iter().chain(&self.todo))
        {
            self.asked = messages.iter().map(|message| message.wire_size).sum();
            return Some(Read::Whole { mailbox, messages });
        }

        let length = u32::try_from(message.wire_size - offset).map_or(CHUNK, |rest| rest.min(CHUNK));
        self.asked = length.into();
        Some(Read::Octets { mailbox, message, offset, length })
    }

    /// Returns the bytes that were read, with what the APPEND needs after each message that they complete.
    fn continue_command(&mut self, mut octets: &[u8]) -> Bytes {
        let mut command = BytesMut::with_capacity(octets.len());
        while let Some((message, at)) = &mut self.current {
            let rest = usize::try_from(message.wire_size - *at).unwrap_or(usize::MAX);
            let Some((end, others)) = octets.split_at_checked(rest) else {
                *at += octets.len() as u64;
                command.extend_from_slice(octets);
                break;
            };
            command.extend_from_slice(end);
            octets = others;

            self.current = self.todo.pop_front().map(|next| (next, 0));
            match &self.current {
                Some((next, _)) => encode_next_message(&append_header(next), &mut command),
                None => command.extend_from_slice(b"\r\n"),
            }
        }
        command.freeze()
    }
}

impl Imap {
    pub(in crate::imap) fn transfer(
        &mut self,
        host: SharedAccount,
        to: &WireMailbox,
        (from, mut messages): (MailboxRef, VecDeque<MessageView>),
        (uid, moves): (bool, bool),
    ) -> StartResult {
        let removes = [Right::Trash, Right::Expunge];
        if moves && !removes.iter().all(|right| self.rights_in(from.mailbox).contains(*right)) {
            return Err(no(Code::NoPerm, "Permission denied"));
        }

        let uids = messages.iter().map(|message| message.uid).collect();
        let Some(first) = messages.pop_front() else { return Ok(Step::Done(ok("No messages to copy"))) };
        let Some(tag) = Tag::new(TAG) else { return Err(no(Code::Cannot, "No tag")) };
        let append = AppendCommand { mailbox: to.clone(), message: append_header(&first) };

        let mut command = BytesMut::new();
        encode_command(&Command { tag: tag.clone(), body: Body::Append(append) }, &mut command);
        self.open_shared(&host);
        self.send_shared(&host, command.freeze());

        Ok(Step::Running(CommandState::Transfer(Box::new(SharedCopy {
            host,
            from,
            todo: messages,
            current: Some((first, 0)),
            uids,
            asked: 0,
            relayed: ResponseRelay::new(&tag),
            uid,
            moves,
        }))))
    }

    pub(in crate::imap) fn transfer_step(
        &mut self,
        tag: Tag,
        name: &'static str,
        mut transfer: Box<SharedCopy>,
    ) -> bool {
        match transfer.next_read() {
            Some(read) => self.request(BackendRequest::Read(read)),
            None => self.read_shared(&transfer.host),
        }
        self.suspend(tag, name, CommandState::Transfer(transfer));
        true
    }

    /// Forwards a chunk of the current message, or several whole messages.
    pub(in crate::imap) fn transfer_read(
        &mut self,
        tag: Tag,
        name: &'static str,
        mut transfer: Box<SharedCopy>,
        read: Result<Bytes, ReadFailed>,
    ) {
        // A literal of the wrong length would cause message data to be parsed as commands.
        let read = read.ok().filter(|octets| (1..=transfer.asked).contains(&(octets.len() as u64)));
        let Some(octets) = read else { return self.abort_transfer(&tag, &transfer) };

        let command = transfer.continue_command(&octets);
        self.send_shared(&transfer.host, command);
        self.suspend(tag, name, CommandState::Transfer(transfer));
    }

    /// Aborts the copy. Closing the shared-mailbox session discards the incomplete APPEND.
    fn abort_transfer(&mut self, tag: &Tag, transfer: &SharedCopy) {
        self.release_shared(&transfer.host);
        let text = "A message could not be read, nothing was copied";
        self.finish(tag, no(Code::Unavailable, text), sync_mode(transfer.uid));
    }

    /// Processes the other account's response to the APPEND.
    pub(in crate::imap) fn transfer_answered(
        &mut self,
        tag: Tag,
        name: &'static str,
        mut transfer: Box<SharedCopy>,
        received: Result<Bytes, SharedSessionError>,
    ) {
        let tagged = match received {
            Ok(octets) => transfer.relayed.feed(&octets, &mut BytesMut::new()),
            Err(SharedSessionError::Broken(_)) if transfer.current.is_none() => {
                return self.unknown_outcome();
            }
            Err(why) => {
                self.release_shared(&transfer.host);
                return self.finish(&tag, unreachable_account(&why, true), UpdateMode::Any);
            }
        };
        let Some(tagged) = tagged else { return self.suspend(tag, name, CommandState::Transfer(transfer)) };

        self.release_shared(&transfer.host);
        if !tagged.is_ok() {
            return self.finish(&tag, refusal(&tagged), UpdateMode::Any);
        }

        let code = copy_uid_from(&tagged, &transfer.uids);
        if !transfer.moves {
            return self.copied(&tag, transfer.uid, code);
        }
        let request = Request::Change(Change::Expunge {
            mailbox: transfer.from,
            which: Expunge::Exactly(transfer.uids),
        });
        let started = self.request_account(request, OnReply::Moved { uid: transfer.uid, code });
        self.proceed(tag, name, started, UpdateMode::Any);
    }

    /// Returns the account to send the copies to by APPEND, or `None` if this account can copy them directly.
    pub(in crate::imap) fn host_for_copies(&self, to: &MailboxName) -> Option<SharedAccount> {
        self.host_of(to).or_else(|| {
            // Use APPEND for a guest with limited rights. Unlike a direct copy, it drops flags that the guest
            // may not set (RFC 4314 §4) and withholds UIDs from a guest who may not read the mailbox (RFC
            // 4315 §3).
            let mailbox = self.id_of(to)?;
            let all = Rights::of(&[Right::Read, Right::Seen, Right::Write, Right::Trash]);
            let guest = self.user.as_ref()?.guest.as_ref()?;
            let is_limited = !all.without(self.rights_in(mailbox)).is_empty();
            is_limited.then(|| guest.host())
        })
    }
}

fn append_header(message: &MessageView) -> AppendMessage {
    let date = Some(DateTime::utc(message.internal_date));
    let literal = AppendLiteral { size: message.wire_size, non_sync: true };
    AppendMessage { flags: flags(message), date, literal, part: Default::default() }
}

fn flags(message: &MessageView) -> Vec<Flag> {
    let system = SystemFlag::ALL.into_iter().filter(|flag| message.flags.contains(*flag)).map(Flag::System);
    let keywords = message.keywords.iter().flat_map(|keywords| keywords.iter().cloned()).map(Flag::Keyword);
    system.chain(keywords).collect()
}

impl Imap {
    /// Reports a MOVE that copied the messages but could not expunge them. A retry would create duplicates,
    /// so the response says so.
    pub(in crate::imap) fn move_expunge_failed(
        &mut self,
        tag: &Tag,
        uid: bool,
        code: Option<&Code>,
        refused: &Refused,
    ) {
        let Some(words) = refused::imap(refused, false) else { return self.unknown_outcome() };
        if code.is_some() {
            self.untagged(Status::Ok, code, "Copied");
        }
        let text = format!("Copied, but not removed here: {}", words.text);
        self.finish(tag, TaggedReply::new(Status::No, words.code, text), sync_mode(uid));
    }
}

/// Converts the other account's NO into a response for the client, keeping its text.
fn refusal(tagged: &Tagged) -> TaggedReply {
    let text = tagged.text.split_once(' ').map_or("", |(_, text)| text);
    let (code, text) = match text.strip_prefix('[').and_then(|text| text.split_once("] ")) {
        Some(("TRYCREATE", text)) => (Code::TryCreate, text),
        Some(("NOPERM", text)) => (Code::NoPerm, text),
        Some(("OVERQUOTA", text)) => (Code::OverQuota, text),
        Some(("LIMIT", text)) => (Code::Limit, text),
        Some(("NONEXISTENT", text)) => (Code::TryCreate, text),
        Some((_, text)) => (Code::Unavailable, text),
        None => (Code::Unavailable, text),
    };
    no(code, text)
}

/// Builds COPYUID from the other account's APPENDUID, if that covers every message.
fn copy_uid_from(tagged: &Tagged, uids: &[Uid]) -> Option<Code> {
    let code = tagged.text.split_once("[APPENDUID ")?.1.split_once(']')?.0;
    let (uid_validity, set) = code.split_once(' ')?;
    let uid_validity = UidValidity::new(uid_validity.parse().ok()?)?;
    let set = SequenceSet::parse(set.as_bytes()).ok()?;
    let copies: Vec<Uid> =
        set.resolve(u32::MAX).into_iter().flatten().take(uids.len() + 1).filter_map(Uid::new).collect();
    (copies.len() == uids.len()).then(|| Code::CopyUid { uid_validity, source: uids.to_vec(), copies })
}

//! L-CM1: the snapshot returned with a reply contains the change that the reply reports.
//!
//! All replies in a batch carry the snapshot from the end of the batch. Effects that a later request in the
//! batch could have overwritten are therefore not checked.

use std::collections::BTreeSet;

use account::api::{AccountResponse, EditFlags, FlagEdit};
use account::{Change, Reply, Request};
use model::rights::Right;
use model::{ContentId, Flag, MailboxId};

use crate::oracle::{Oracle, TrackedEntry, flags_of};

/// `oracle` has the state from before the request. `is_last` is true for the last request of a batch.
pub fn check(
    oracle: &Oracle,
    request: &Request,
    response: &AccountResponse,
    is_last: bool,
) -> Result<(), String> {
    let failed = |what: String| format!("promised_is_shown (L-CM1): {what}");
    match (request, &response.reply) {
        (Request::Change(Change::Append(append)), Reply::Appended { uids, .. }) => {
            // An empty UID list means that an earlier attempt stored the message. It may have been removed
            // before any snapshot showed it.
            let may_be_gone = |content: &ContentId| {
                uids.is_empty() && oracle.tokens.get(content).is_some_and(|token| token.may_have_gone)
            };
            let mut contents = append.messages.iter().map(|message| message.body.content);
            let lost = contents
                .find(|content| is_last && !is_stored(oracle, response, *content) && !may_be_gone(content));
            lost.map_or(Ok(()), |content| Err(failed(format!("{content} was acknowledged, but is missing"))))
        }
        (Request::Change(Change::EditFlags(edit)), Reply::FlagsEdited { modified }) if is_last => {
            let mut meant = edit.uids.iter().copied().filter(|uid| !modified.contains(uid));
            meant.try_for_each(|uid| edited(edit, uid, response)).map_err(failed)
        }
        (Request::Change(Change::Expunge { mailbox, .. }), Reply::Expunged { uids }) => {
            let still = uids.iter().find(|uid| shows(response, mailbox.mailbox, **uid));
            still.map_or(Ok(()), |uid| Err(failed(format!("UID {uid} was expunged, but still exists"))))
        }
        (
            Request::Change(Change::Copy { from, to, .. } | Change::Move { from, to, .. }),
            Reply::Copied { uids, .. },
        ) if is_last => {
            let target = response.snapshot.by_name(to).and_then(|entry| entry.view.as_ref());
            let source = |uid| oracle.entries.values().find(move |known| is_at(known, from.mailbox, uid));
            for (old, new) in uids {
                let copy = target.and_then(|view| view.by_uid(*new));
                let content = source(*old).map(|known| known.content);
                if copy.map(|copy| copy.content.id()) != content && content.is_some() {
                    return Err(failed(format!("UID {old} was copied to {new}, but the copy is missing")));
                }
                if matches!(request, Request::Change(Change::Move { .. }))
                    && shows(response, from.mailbox, *old)
                {
                    return Err(failed(format!("UID {old} was moved, but is still in the source")));
                }
            }
            Ok(())
        }
        (Request::Change(Change::Create { name, .. }), Reply::Created { mailbox }) if is_last => {
            let made = response.snapshot.by_name(name).and_then(|entry| entry.view.as_ref());
            if made.is_some_and(|view| view.id == *mailbox) {
                Ok(())
            } else {
                Err(failed(format!("{name} is missing")))
            }
        }
        (Request::Change(Change::Delete { name }), Reply::Done) if is_last => {
            let view = response.snapshot.by_name(name).and_then(|entry| entry.view.as_ref());
            view.map_or(Ok(()), |_| Err(failed(format!("{name} was deleted, but still exists"))))
        }
        (Request::Change(Change::Rename { to, .. }), Reply::Done) if is_last => response
            .snapshot
            .by_name(to)
            .map_or_else(|| Err(failed(format!("rename target {to} is missing"))), |_| Ok(())),
        _ => Ok(()),
    }
}

fn shows(response: &AccountResponse, mailbox: MailboxId, uid: model::Uid) -> bool {
    response
        .snapshot
        .by_id(mailbox)
        .and_then(|(_, entry)| entry.view.as_ref())
        .is_some_and(|view| view.by_uid(uid).is_some())
}

fn is_at(known: &TrackedEntry, mailbox: MailboxId, uid: model::Uid) -> bool {
    !known.is_gone && known.mailbox == mailbox && known.uid == uid
}

/// True if the message exists or once existed. A retried delivery does not bring back a removed message.
fn is_stored(oracle: &Oracle, response: &AccountResponse, content: ContentId) -> bool {
    let views = response.snapshot.mailboxes.values().filter_map(|entry| entry.view.as_ref());
    let is_there = views.flat_map(|view| view.iter()).any(|message| message.content.id() == content);
    is_there || oracle.tokens.get(&content).is_some_and(|token| !token.entries.is_empty())
}

fn edited(edit: &EditFlags, uid: model::Uid, response: &AccountResponse) -> Result<(), String> {
    let view = response.snapshot.by_id(edit.mailbox.mailbox).and_then(|(_, entry)| entry.view.as_ref());
    let Some(message) = view.and_then(|view| view.by_uid(uid)) else { return Ok(()) };
    let (flags, wanted) = (flags_of(&message), edit.flags.iter().cloned().collect::<BTreeSet<Flag>>());
    let is_done = match edit.edit {
        FlagEdit::Add => wanted.is_subset(&flags),
        FlagEdit::Remove => wanted.is_disjoint(&flags),
        FlagEdit::Replace => wanted == flags,
        FlagEdit::ReplaceWithin(rights) => {
            let differ = wanted.symmetric_difference(&flags);
            differ.into_iter().all(|flag| !rights.contains(Right::to_change(flag)))
        }
    };
    if is_done { Ok(()) } else { Err(format!("UID {uid} has {flags:?} after {:?} {wanted:?}", edit.edit)) }
}

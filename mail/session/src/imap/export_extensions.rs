//! The part of a session export for modes, compression, NOTIFY, the saved search result and search contexts.
//!
//! A session that uses none of these omits it. Search keys and event groups are written as IMAP commands.

use std::sync::Arc;

use account::reader::sort::{SortKey, SortSpec};
use account::snapshot::MailboxEntry;
use account::{MailboxView, Snapshot};
use bytes::BytesMut;
use codec::imap::command::SortBy;
use codec::imap::command_encode::encode_command;
use codec::imap::notify::NotifySet;
use codec::imap::{Body, Command, Tag, parse_command};
use model::{MailboxId, MailboxName, ModSeq, UidValidity};

use super::context::SearchContext;
use super::notify::Notify;
use super::sort::sort_field;
use super::{Modes, User};
use crate::export::mailbox::read_uid;
use crate::export::{EXPORT_BYTES_MAX, Reader, ResumeError, Writer};

const INVALID: ResumeError = ResumeError::Corrupt("invalid extension data");

impl User {
    pub(super) fn uses_extensions(&self) -> bool {
        self.modes != Modes::default()
            || self.is_compressed
            || self.notify.is_some()
            || self
                .selected
                .as_ref()
                .is_some_and(|selected| !selected.saved.is_empty() || !selected.contexts.is_empty())
    }

    pub(super) fn write_extensions(&self, out: &mut Writer) -> Option<()> {
        out.number(self.modes.0);
        out.byte(self.is_compressed.into());

        out.byte(self.notify.is_some().into());
        if let Some(notify) = &self.notify {
            write_command(
                out,
                Tag::new(b"n")?,
                Body::Notify(Some(NotifySet { status: false, groups: notify.groups.clone() })),
            );
            write_known(out, &notify.known);
        }

        if let Some(selected) = &self.selected {
            out.count(selected.saved.len());
            for (first, last) in &selected.saved {
                out.number(first.get());
                out.number(last.get());
            }

            out.count(selected.contexts.len());
            for context in &selected.contexts {
                write_context(out, context)?;
            }
        }
        Some(())
    }

    pub(super) fn read_extensions(&mut self, from: &mut Reader<'_>) -> Result<(), ResumeError> {
        self.modes = Modes(from.number_32()?);
        self.is_compressed = from.byte()? != 0;

        if from.byte()? != 0 {
            let Body::Notify(Some(set)) = read_command(from)?.body else { return Err(INVALID) };
            self.notify = Some(Notify::new(set.groups, Arc::new(read_known(from, &self.snapshot)?)));
        }
        if let Some(selected) = &mut self.selected {
            selected.saved = from.list(|from| Ok((read_uid(from)?, read_uid(from)?)))?;
            selected.contexts = from.list(read_context)?;
        }
        Ok(())
    }
}

fn write_command(out: &mut Writer, tag: Tag, body: Body) {
    let mut text = BytesMut::new();
    encode_command(&Command { tag, body }, &mut text);
    out.bytes(&text);
}

fn read_command(from: &mut Reader<'_>) -> Result<Command, ResumeError> {
    parse_command(from.bytes(EXPORT_BYTES_MAX)?).or(Err(INVALID))
}

/// Writes enough of the reported snapshot for the next node to find the events since.
fn write_known(out: &mut Writer, known: &Snapshot) {
    out.count(known.mailboxes.views().count());
    for (name, view) in known.mailboxes.views() {
        out.text(name.as_str());
        out.array(view.id.as_bytes());
        out.number(view.uid_validity.get());
        out.number(view.uid_next.get());
        out.number(view.highest_modseq.0);
    }

    out.count(known.subscriptions.len());
    for name in known.subscriptions.iter() {
        out.text(name.as_str());
    }
}

fn read_known(from: &mut Reader<'_>, latest: &Snapshot) -> Result<Snapshot, ResumeError> {
    let name = |from: &mut Reader<'_>| MailboxName::new(from.text()?).or(Err(INVALID));
    let mailboxes = from.list(|from| {
        let name = name(from)?;
        let id = MailboxId::from_bytes(from.array()?);
        let mut view =
            MailboxView::from_messages(id, UidValidity::new(from.number_32()?).ok_or(INVALID)?, Vec::new());
        view.uid_next = read_uid(from)?;
        view.highest_modseq = ModSeq(from.number()?);
        Ok((name, MailboxEntry { view: Some(Arc::new(view)), special_use: None }))
    })?;

    Ok(Snapshot {
        mailboxes: mailboxes.into_iter().collect(),
        subscriptions: Arc::new(from.list(name)?.into_iter().collect()),
        ..latest.clone()
    })
}

fn write_context(out: &mut Writer, context: &SearchContext) -> Option<()> {
    write_command(out, context.tag.clone(), Body::Search(context.command.clone()));

    let keys = if let Some(SortSpec::Sorted(keys)) = context.sort_spec.as_deref() { &keys[..] } else { &[] };
    out.count(keys.len());
    for key in keys {
        out.text(SortBy::ALL.into_iter().find(|by| sort_field(*by) == key.by)?.as_str());
        out.byte(key.reverse.into());
    }

    out.count(context.matches.len());
    for uid in &context.matches {
        out.number(uid.get());
    }
    Some(())
}

fn read_context(from: &mut Reader<'_>) -> Result<SearchContext, ResumeError> {
    let Command { tag, body: Body::Search(command) } = read_command(from)? else { return Err(INVALID) };
    let keys = from.list(|from| {
        Ok(SortKey {
            by: sort_field(SortBy::parse(from.text()?).ok_or(INVALID)?),
            reverse: from.byte()? != 0,
        })
    })?;
    let sort_spec = (!keys.is_empty()).then(|| Arc::new(SortSpec::Sorted(keys)));
    Ok(SearchContext { tag, command, sort_spec, matches: from.list(read_uid)?, changed: Vec::new() })
}

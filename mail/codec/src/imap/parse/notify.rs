//! Parses NOTIFY (RFC 5465 §8) and mailbox filters.

use super::cursor::{Cursor, Parsed, syntax};
use super::fetch;
use crate::imap::command::Body;
use crate::imap::mailbox::WireMailbox;
use crate::imap::notify::{Event, EventGroup, MailboxFilter, NotifySet};

pub(super) fn notify(cursor: &mut Cursor<'_>) -> Parsed<Body> {
    cursor.space()?;
    if cursor.try_word("NONE") {
        return Ok(Body::Notify(None));
    }
    if !cursor.try_word("SET") {
        return syntax("Expected SET or NONE");
    }

    cursor.space()?;
    let status = cursor.try_word("STATUS");
    cursor.space()?;
    let mut groups = vec![group(cursor)?];
    while cursor.more() {
        groups.push(group(cursor)?);
    }

    if groups.iter().filter(|group| group.filter.is_selected()).count() > 1 {
        return syntax("Only one group may name the selected mailbox");
    }
    Ok(Body::Notify(Some(NotifySet { status, groups })))
}

fn group(cursor: &mut Cursor<'_>) -> Parsed<EventGroup> {
    cursor.open()?;
    let filter = filter(cursor)?;
    let mut fetch = Vec::new();
    cursor.space()?;

    let event = |cursor: &mut Cursor<'_>| {
        let event = Event::parse(cursor.atom()?);
        if event == Event::MessageNew && filter.is_selected() && cursor.more() && cursor.peek() == Some(b'(')
        {
            fetch = fetch::items(cursor)?;
        }
        Ok(event)
    };
    let events = if cursor.try_word("NONE") { Vec::new() } else { cursor.non_empty_list(event)? };
    cursor.close()?;

    let of_messages = [Event::MessageNew, Event::MessageExpunge, Event::FlagChange];
    let [new, expunge, flags] = of_messages.map(|event| events.contains(&event));
    if !events.contains(&Event::Unsupported) {
        if new != expunge || (flags && !new) {
            return syntax("Message events need both MessageNew and MessageExpunge");
        }
        if filter.is_selected() && !events.iter().all(|event| of_messages.contains(event)) {
            return syntax("The selected mailbox has only message events");
        }
    }

    Ok(EventGroup { filter, events, fetch })
}

pub(super) fn filter(cursor: &mut Cursor<'_>) -> Parsed<MailboxFilter> {
    Ok(match cursor.word()?.as_str() {
        "SELECTED" => MailboxFilter::Selected,
        "SELECTED-DELAYED" => MailboxFilter::SelectedDelayed,
        "INBOXES" => MailboxFilter::Inboxes,
        "PERSONAL" => MailboxFilter::Personal,
        "SUBSCRIBED" => MailboxFilter::Subscribed,
        "SUBTREE" => MailboxFilter::Subtree(mailboxes(cursor)?),
        "SUBTREE-ONE" => MailboxFilter::SubtreeOne(mailboxes(cursor)?),
        "MAILBOXES" => MailboxFilter::Mailboxes(mailboxes(cursor)?),
        _ => return syntax("Unknown mailbox filter"),
    })
}

fn mailboxes(cursor: &mut Cursor<'_>) -> Parsed<Vec<WireMailbox>> {
    cursor.space()?;
    let name = |cursor: &mut Cursor<'_>| cursor.astring().map(WireMailbox::new);
    if cursor.peek() == Some(b'(') { cursor.non_empty_list(name) } else { Ok(vec![name(cursor)?]) }
}

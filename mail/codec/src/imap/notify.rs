//! The arguments of NOTIFY (RFC 5465), and the mailbox filters that it shares with ESEARCH (RFC 7377).

use super::fetch::FetchItem;
use super::mailbox::WireMailbox;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NotifySet {
    /// Whether to start with the STATUS of each watched mailbox.
    pub status: bool,
    /// Never empty.
    pub groups: Vec<EventGroup>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventGroup {
    pub filter: MailboxFilter,
    /// Empty for NONE.
    pub events: Vec<Event>,
    /// The items to send for each new message in the selected mailbox.
    pub fetch: Vec<FetchItem>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MailboxFilter {
    Selected,
    /// Like `Selected`, but expunges wait for a command that allows them.
    SelectedDelayed,
    Inboxes,
    Personal,
    Subscribed,
    Subtree(Vec<WireMailbox>),
    /// The mailboxes and their direct children.
    SubtreeOne(Vec<WireMailbox>),
    Mailboxes(Vec<WireMailbox>),
}

impl MailboxFilter {
    pub fn is_selected(&self) -> bool {
        matches!(self, Self::Selected | Self::SelectedDelayed)
    }

    /// The IMAP keyword and the mailboxes that follow it.
    pub fn parts(&self) -> (&'static str, &[WireMailbox]) {
        match self {
            Self::Selected => ("SELECTED", &[]),
            Self::SelectedDelayed => ("SELECTED-DELAYED", &[]),
            Self::Inboxes => ("INBOXES", &[]),
            Self::Personal => ("PERSONAL", &[]),
            Self::Subscribed => ("SUBSCRIBED", &[]),
            Self::Subtree(names) => ("SUBTREE", names),
            Self::SubtreeOne(names) => ("SUBTREE-ONE", names),
            Self::Mailboxes(names) => ("MAILBOXES", names),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    MessageNew,
    MessageExpunge,
    FlagChange,
    MailboxName,
    SubscriptionChange,
    MailboxMetadataChange,
    ServerMetadataChange,
    /// Any other name. The session responds with BADEVENT.
    Unsupported,
}

impl Event {
    pub(super) const NAMES: [(Self, &str); 7] = [
        (Self::MessageNew, "MessageNew"),
        (Self::MessageExpunge, "MessageExpunge"),
        (Self::FlagChange, "FlagChange"),
        (Self::MailboxName, "MailboxName"),
        (Self::SubscriptionChange, "SubscriptionChange"),
        (Self::MailboxMetadataChange, "MailboxMetadataChange"),
        (Self::ServerMetadataChange, "ServerMetadataChange"),
    ];

    pub(super) fn parse(text: &str) -> Self {
        Self::NAMES
            .iter()
            .find(|(_, name)| name.eq_ignore_ascii_case(text))
            .map_or(Self::Unsupported, |(event, _)| *event)
    }

    pub(super) fn as_str(self) -> &'static str {
        Self::NAMES.iter().find(|(event, _)| *event == self).map_or("Unsupported", |(_, name)| name)
    }
}

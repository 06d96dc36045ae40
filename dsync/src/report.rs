//! The report of a planned or completed run, as serializable values and as text.

use std::fmt::Write as _;

use model::count::counted_as;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// Mailboxes with changes or errors.
    pub mailboxes: Vec<MailboxReport>,
    /// Number of source mailboxes without changes.
    pub unchanged: u32,
    pub subscribed: Vec<String>,
    pub unsubscribed: Vec<String>,
    /// Changed Sieve scripts, metadata and ACLs. Used only between Roost sites.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub settings: Vec<String>,
    pub messages: u64,
    pub bytes: u64,
    pub flags: u64,
    pub removals: u64,
    /// Messages that a restore does not copy, because the account has them in other mailboxes.
    pub elsewhere: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MailboxReport {
    pub name: String,
    /// The mailbox's path at the source, if it differs from the local name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub there: Option<String>,
    pub state: MailboxDisposition,
    /// Number of new messages. `bytes` is their total size.
    pub messages: u32,
    pub bytes: u64,
    /// Messages whose flags change.
    pub flags: u32,
    pub removals: u32,
    /// Messages moved in from another mailbox. Used only between Roost sites.
    #[serde(skip_serializing_if = "is_none")]
    pub moved: u32,
    /// Messages that get a new UID, which makes clients download them again. Used only between Roost sites.
    #[serde(skip_serializing_if = "is_none")]
    pub renumbered: u32,
    /// Messages that were removed at the source but are kept because they were changed locally.
    pub kept: u32,
    /// True if new messages keep their source UIDs.
    pub same_uids: bool,
    /// Why the UIDs are not kept, or why the mailbox was skipped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub because: Option<String>,
    /// Errors that left work undone.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub troubles: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MailboxDisposition {
    #[default]
    Known,
    New,
    RenamedFrom(String),
    /// The mailbox no longer exists at the source.
    Deleted,
    /// The mailbox is skipped.
    LeftOut,
}

/// Takes a reference because `skip_serializing_if` passes one.
fn is_none(count: &u32) -> bool {
    *count == 0
}

impl MailboxReport {
    fn is_unchanged(&self) -> bool {
        let done = self.messages + self.flags + self.removals + self.moved + self.renumbered + self.kept;
        done == 0 && self.state == MailboxDisposition::Known && self.troubles.is_empty()
    }
}

impl Report {
    pub fn add(&mut self, mailbox: MailboxReport) {
        self.messages += u64::from(mailbox.messages);
        self.bytes += mailbox.bytes;
        self.flags += u64::from(mailbox.flags);
        self.removals += u64::from(mailbox.removals);
        if mailbox.is_unchanged() {
            self.unchanged += 1;
        } else {
            self.mailboxes.push(mailbox);
        }
    }

    /// Whether the report contains no differences.
    pub fn is_empty(&self) -> bool {
        let Self { mailboxes, subscribed, unsubscribed, settings, .. } = self;
        mailboxes.is_empty() && [subscribed, unsubscribed, settings].into_iter().all(Vec::is_empty)
    }

    pub fn has_errors(&self) -> bool {
        self.mailboxes.iter().any(|mailbox| !mailbox.troubles.is_empty())
    }

    /// Formats one line per mailbox, followed by the totals.
    pub fn text(&self) -> String {
        let mut text = String::new();
        for mailbox in &self.mailboxes {
            // Writing to a String does not fail.
            let _ = writeln!(text, "{}", line(mailbox));
        }

        for (word, names) in [
            ("subscribe", &self.subscribed),
            ("unsubscribe", &self.unsubscribed),
            ("changed", &self.settings),
        ] {
            if !names.is_empty() {
                let _ = writeln!(text, "{word}: {}", names.join(", "));
            }
        }
        if self.elsewhere > 0 {
            let _ = writeln!(
                text,
                "{} not copied",
                counted_as(
                    self.elsewhere,
                    "message is in another mailbox here, and is",
                    "messages are in other mailboxes here, and are"
                )
            );
        }

        let Self { messages, flags, removals, unchanged, .. } = self;
        let size = size(self.bytes);
        let _ = writeln!(
            text,
            "all: {messages} new ({size}), {flags} with other flags, {removals} removed; {}",
            counted_as(unchanged, "mailbox as it was", "mailboxes as they were")
        );
        text
    }
}

fn line(mailbox: &MailboxReport) -> String {
    let mut line = mailbox.name.clone();
    if let Some(there) = &mailbox.there {
        let _ = write!(line, " ({there} there)");
    }
    line.push_str(match &mailbox.state {
        MailboxDisposition::Known => ":",
        MailboxDisposition::New => ": new mailbox,",
        MailboxDisposition::RenamedFrom(_) => ": renamed,",
        MailboxDisposition::Deleted => ": no longer there,",
        MailboxDisposition::LeftOut => ": left out,",
    });
    if let MailboxDisposition::RenamedFrom(old) = &mailbox.state {
        let _ = write!(line, " was {old},");
    }

    let mut parts = Vec::new();
    if mailbox.messages > 0 {
        let uids = if mailbox.same_uids { "same UIDs" } else { "new UIDs" };
        parts.push(format!("{} new ({}, {uids})", mailbox.messages, size(mailbox.bytes)));
    }
    for (count, what) in [
        (mailbox.flags, "with other flags"),
        (mailbox.removals, "removed"),
        (mailbox.moved, "moved here"),
        (mailbox.renumbered, "with another UID"),
        (mailbox.kept, "removed there and kept, because they were changed here"),
    ] {
        if count > 0 {
            parts.push(format!("{count} {what}"));
        }
    }
    if parts.is_empty() && mailbox.troubles.is_empty() {
        parts.push("no messages".to_owned());
    }

    let _ = write!(line, " {}", parts.join(", "));
    for note in mailbox.because.iter().chain(&mailbox.troubles) {
        let _ = write!(line, "\n    {note}");
    }
    line
}

/// Formats a byte count with a binary unit.
fn size(bytes: u64) -> String {
    match bytes {
        0..1024 => format!("{bytes} bytes"),
        1024..1_048_576 => format!("{} KiB", bytes / 1024),
        1_048_576..1_073_741_824 => format!("{} MiB", bytes / 1_048_576),
        _ => format!("{}.{} GiB", bytes / 1_073_741_824, bytes % 1_073_741_824 * 10 / 1_073_741_824),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_report_lists_changed_mailboxes_and_totals() {
        let mut report = Report::default();
        let inbox = MailboxReport {
            name: "INBOX".into(),
            messages: 12,
            bytes: 3_000_000,
            flags: 2,
            because: Some("the local mailbox already had its own mail".into()),
            ..MailboxReport::default()
        };
        report.add(inbox);
        let there = Some("v1.2".into());
        report.add(MailboxReport {
            name: "v1_2".into(),
            there,
            state: MailboxDisposition::New,
            ..MailboxReport::default()
        });
        report.add(MailboxReport { name: "Quiet".into(), ..MailboxReport::default() });
        report.subscribed.push("v1_2".into());
        assert_eq!(
            report.text(),
            "INBOX: 12 new (2 MiB, new UIDs), 2 with other flags\n    the local mailbox already \
             had its own mail\nv1_2 (v1.2 there): new mailbox, no messages\nsubscribe: v1_2\nall: \
             12 new (2 MiB), 2 with other flags, 0 removed; 1 mailbox as it was\n"
        );
    }
}

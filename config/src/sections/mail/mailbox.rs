//! `[[mail.mailbox]]`: settings for a named mailbox in every account.

use std::collections::HashSet;
use std::time::Duration;

use model::MailboxName;

use super::Mail;
use crate::duration::MailPeriod;
use crate::file::Reader;
use crate::section::section;
use crate::value::Purpose;

section! {
    /// `[[mail.mailbox]]`
    Mailbox requires ["name"] {
        /// Mailbox name, such as "Sent", with "/" between levels and without a namespace prefix.
        name: String = String::new(),
        /// Special use advertised to clients: "archive", "drafts", "junk", "sent" or "trash". It is stored on
        /// a mailbox that has never had a special use. A user's own choice is not overridden.
        special_use: Option<Purpose> = None,
        /// Whether to create the mailbox in accounts that have never had it. It is not
        /// recreated after the user deletes it.
        create: bool = false,
        /// Whether a mailbox that is created this way is also subscribed.
        subscribe: bool = true,
        /// Messages are expunged this long after they were saved or moved here. "0s" keeps them. For this key,
        /// name may have the wildcards * and ?. While sites differ, the longest age applies. A longer age applies at
        /// once, and a shorter one after a restart.
        autoexpunge: MailPeriod = MailPeriod::of(Duration::ZERO),
    }
}

pub(super) fn check(mail: &Mail, reader: &mut Reader<'_>) {
    let mut names = HashSet::new();
    for (index, mailbox) in mail.mailbox.iter().enumerate() {
        if mailbox.create && !mailbox.autoexpunge.length.is_zero() && mailbox.name.contains('*') {
            reader.complain_at(
                &format!("mail.mailbox[{index}].create"),
                "a pattern cannot be created; remove this key",
            );
        }

        let advice = match MailboxName::new(&mailbox.name).map(|name| names.insert(name)) {
            Ok(true) => continue,
            Ok(false) => "this mailbox is configured twice; merge the entries".to_owned(),
            Err(why) => format!("{why}; write a name such as \"Sent\" or \"Archive/2026\""),
        };
        reader.complain_at(&format!("mail.mailbox[{index}].name"), advice);
    }
}

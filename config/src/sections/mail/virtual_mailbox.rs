//! `[[mail.virtual]]`: mailboxes that show the result of a search.

use codec::imap::SearchKey;
use model::MailboxName;

use super::Mail;
use crate::file::Reader;
use crate::section::section;
use crate::value::VirtualPurpose;

section! {
    /// `[[mail.virtual]]`
    VirtualMailbox requires ["name"] {
        /// The name, with "/" between levels. A real mailbox of the same name takes precedence.
        name: String = String::new(),
        /// The source mailboxes: names with the wildcards * and %, or special uses such as '\Trash'. A leading
        /// "-" excludes.
        mailboxes: Vec<String> = vec!["*".to_owned()],
        /// IMAP search keys, such as "FLAGGED" or "UNSEEN FROM example.org".
        search: String = "ALL".to_owned(),
        /// Tells clients the mailbox's purpose: "all" or "flagged".
        special_use: Option<VirtualPurpose> = None,
    }
}

impl VirtualMailbox {
    /// The virtual mailbox among `all` that one of this one's patterns names. A wildcard matches only real mailboxes.
    pub fn virtual_source<'a>(&self, all: &'a [Self]) -> Option<&'a Self> {
        all.iter().find(|other| {
            other.name != self.name && self.mailboxes.iter().any(|pattern| pattern.trim() == other.name)
        })
    }

    /// The same mailbox in terms of real ones, as far as each has a virtual one as its only source.
    pub fn flattened(&self, all: &[Self]) -> Self {
        let mut flat = self.clone();
        // This ends for a cycle too.
        for _ in all {
            let Some(source) = flat.virtual_source(all).filter(|_| flat.mailboxes.len() == 1) else { break };
            flat.search = format!("({}) ({})", source.search, flat.search);
            flat.mailboxes.clone_from(&source.mailboxes);
        }
        flat
    }

    /// Parses `search`. The error is advice for the operator.
    pub fn key(&self) -> Result<SearchKey, String> {
        let keys = self.search.trim().replace(['\r', '\n', '\t'], " ");
        let command = codec::imap::parse_command(format!("v SEARCH ALL {keys}").as_bytes())
            .map_err(|error| format!("these are not IMAP search keys: {error}"))?;

        let needs_session = |key: &&SearchKey| {
            matches!(
                key,
                SearchKey::Sequence(_)
                    | SearchKey::Uid(_)
                    | SearchKey::Recent
                    | SearchKey::New
                    | SearchKey::Old
                    | SearchKey::Mailbox(_)
                    | SearchKey::RealUid(_)
                    | SearchKey::ModSeq(_)
            )
        };
        let key = command.body.search_key().filter(|key| !key.leaves().iter().any(needs_session));
        key.cloned().ok_or_else(|| {
            "message numbers, UID, RECENT, NEW, OLD and MODSEQ have no meaning in a virtual mailbox"
                .to_owned()
        })
    }
}

pub(super) fn check(mail: &Mail, reader: &mut Reader<'_>) {
    for (index, mailbox) in mail.r#virtual.iter().enumerate() {
        let mut complain =
            |key: &str, why: String| reader.complain_at(&format!("mail.virtual[{index}].{key}"), why);

        let mut others = mail.r#virtual[..index]
            .iter()
            .map(|other| &other.name)
            .chain(mail.mailbox.iter().map(|other| &other.name));
        match MailboxName::new(&mailbox.name) {
            Err(error) => complain("name", error.to_string()),
            Ok(name) if name.is_inbox() || others.any(|other| *other == mailbox.name) => {
                complain("name", "another mailbox has this name".to_owned())
            }
            Ok(_) => {}
        }

        if mailbox.mailboxes.iter().all(|pattern| pattern.starts_with('-')) {
            complain("mailboxes", "include at least one mailbox, or \"*\" for all".to_owned());
        }
        if let Err(why) = mailbox.key() {
            complain("search", why);
        }
    }
}

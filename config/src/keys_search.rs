//! The keys for the text index, virtual mailboxes and webhooks, with their validation.

use std::path::PathBuf;

use auth::passdb::SecretText;
use codec::imap::SearchKey;
use model::MailboxName;

use crate::file::Reader;
use crate::keys::Config;
use crate::section::{Tables, section};
use crate::value::{DatabaseUrl, EventKind, SearchEngine, Size, VirtualPurpose};

section! {
    /// `[search]`
    Search requires [] {
        /// "embedded" keeps an index in node.state_dir for each account that searches. "opensearch" keeps one
        /// for all nodes in OpenSearch or Elasticsearch. With "none", every search reads the messages.
        engine: SearchEngine = SearchEngine::Embedded,
        /// embedded: the space for all indexes on this node. Those used least recently are removed first.
        max_size: Size = Size::mebibytes(20 << 10),
        /// opensearch: the cluster, as in "https://user:password@host:9200", or "file:PATH" or "env:NAME".
        url: Option<DatabaseUrl> = None,
        /// opensearch: the CA of the cluster's certificate. Defaults to the system's CAs.
        ca: Option<PathBuf> = None,
    }
}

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

section! {
    /// `[events]`
    Events requires [] {
        /// A URL that receives each event as a JSON POST.
        webhook: Tables<Webhook> = Tables::default(),
    }
}

section! {
    /// `[[events.webhook]]`
    Webhook requires ["url"] {
        /// An https:// or http:// address, or "file:PATH" or "env:NAME".
        url: Option<DatabaseUrl> = None,
        /// Any of "message_new", "message_expunged", "flags_changed", "mailbox_changed", "login" and "quota".
        events: Vec<EventKind> = vec![EventKind::MessageNew],
        /// The key for the HMAC in X-Roost-Signature, or "file:PATH" or "env:NAME".
        secret: Option<SecretText> = None,
        /// The CA of the receiver's certificate. Defaults to the system's CAs.
        ca: Option<PathBuf> = None,
        /// The most events that wait for this receiver. Beyond that, old ones are dropped.
        queue: u32 = 100_000,
    }
}

impl VirtualMailbox {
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

pub(crate) fn check(config: &Config, reader: &mut Reader<'_>) {
    let Config { search, events, mail, .. } = config;
    if search.engine == SearchEngine::Opensearch && search.url.is_none() {
        reader.complain_at("search.engine", "this engine needs search.url");
    }
    check_url(search.url.as_ref(), "search.url", reader);
    for (index, hook) in events.webhook.iter().enumerate() {
        check_url(hook.url.as_ref(), &format!("events.webhook[{index}].url"), reader);
        if hook.queue == 0 || hook.events.is_empty() {
            reader.complain_at(
                &format!("events.webhook[{index}]"),
                "a webhook needs at least one kind of event, and a queue of at least 1",
            );
        }
    }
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

fn check_url(url: Option<&DatabaseUrl>, key: &str, reader: &mut Reader<'_>) {
    let is_http = |url: &str| {
        url.trim().split_once("://").is_some_and(|(scheme, rest)| {
            ["http", "https"].contains(&scheme.to_ascii_lowercase().as_str()) && !rest.is_empty()
        })
    };
    if matches!(url, Some(DatabaseUrl(SecretText::Inline(url))) if !is_http(url)) {
        reader.complain_at(key, "write an https:// or http:// address");
    }
}

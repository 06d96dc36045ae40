//! `[events]`: webhooks.

use auth::passdb::SecretText;

use crate::check::check_url;
use crate::file::Reader;
use crate::named::CaFile;
use crate::section::{Tables, section};
use crate::value::{DatabaseUrl, EventKind};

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
        ca: Option<CaFile> = None,
        /// The most events that wait for this receiver. Beyond that, old ones are dropped.
        queue: u32 = 100_000,
    }
}

pub(super) fn check(events: &Events, reader: &mut Reader<'_>) {
    for (index, hook) in events.webhook.iter().enumerate() {
        check_url(hook.url.as_ref(), &format!("events.webhook[{index}].url"), reader);
        if hook.queue == 0 || hook.events.is_empty() {
            reader.complain_at(
                &format!("events.webhook[{index}]"),
                "a webhook needs at least one kind of event, and a queue of at least 1",
            );
        }
    }
}

//! A message's thread, as JMAP's `threadId` (RFC 8621 §3) and IMAP's THREADID (RFC 8474 §5.2) report it.
//!
//! Invariant: the id depends only on the message, its internal date and the [`ThreadRule`], so it is the same at all
//! sites and never changes.

use message::Subject;
use message::header::fields_named;
use model::{MailboxId, MessageId};
use store::parallel::{THREADS_MAX, map_within};

use crate::api::now::Now;
use crate::reader::cache::fields::Fields;
use crate::reader::{ReadError, Reader};
use crate::snapshot::MessageView;
use crate::snapshot::thread_rule::ThreadRule;

/// The first identifier in the first of these fields that has one stands for the thread's root.
const ROOT_FIELDS: [&str; 3] = ["references", "in-reply-to", "message-id"];
const FIELD_BYTES_MAX: usize = 4096;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ThreadId(pub [u8; 16]);

impl ThreadRule {
    pub fn thread_of(self, message: MessageId, internal_date: i64, header: &[u8]) -> ThreadId {
        let is_new = self.all_markers_from_s.is_some_and(|from| from <= internal_date);
        ThreadId::of(message, header, if is_new { Subject::in_any_language } else { Subject::of })
    }
}

impl Reader {
    pub fn thread_rule(&self) -> ThreadRule {
        *self.thread_rule.lock()
    }

    /// The thread of each message, for a caller that stores the results. Headers that it has to read are not cached: with
    /// a record for every message, the cache would cost more to open than the few that a client shows.
    pub fn threads(
        &self,
        now: Now,
        mailbox: MailboxId,
        messages: &[MessageView],
    ) -> Vec<Result<ThreadId, ReadError>> {
        let rule = self.thread_rule();
        let wanted = ThreadId::fields();
        let mut known = self.lookup_cached(now, messages, wanted).0.into_iter();
        let cached = std::iter::repeat_with(|| known.next()??.header(wanted));
        let headers: Vec<_> = messages.iter().zip(cached).collect();

        map_within(THREADS_MAX, &headers, 0, |(message, cached)| {
            let header = self.header_or_read(cached.clone(), mailbox, message)?;
            Ok(rule.thread_of(message.message, message.internal_date, &header))
        })
    }
}

impl ThreadId {
    /// The header fields that [`ThreadRule::thread_of`] needs.
    pub fn fields() -> Fields {
        Fields::named(ROOT_FIELDS.into_iter().chain(["subject"]))
    }

    /// A hash of the root reference and the base subject. Clients store the result, so this function must not change.
    fn of(message: MessageId, header: &[u8], subject_of: fn(&[u8]) -> Subject) -> Self {
        let value_of =
            |name: &str| Some(fields_named(header, name.as_bytes()).next()?.unfolded(FIELD_BYTES_MAX));
        let root = ROOT_FIELDS.into_iter().find_map(|name| message::ids(&value_of(name)?).next());
        let root = root.unwrap_or_else(|| message.as_bytes().to_vec());
        let subject = subject_of(&value_of("subject").unwrap_or_default());

        let mut hasher = blake3::Hasher::new_derive_key("roost 2026 thread id");
        hasher.update(&(root.len() as u64).to_le_bytes()).update(&root).update(subject.base.as_bytes());
        let mut id = [0; 16];
        hasher.finalize_xof().fill(&mut id);
        Self(id)
    }

    /// Ids are case-sensitive, so each has one spelling.
    pub fn parse(text: &str) -> Option<Self> {
        let number = u128::from_str_radix(text.strip_prefix('T')?, 16).ok()?;
        let id = Self(number.to_be_bytes());
        (id.to_string() == text).then_some(id)
    }
}

impl std::fmt::Display for ThreadId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "T{:032x}", u128::from_be_bytes(self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn thread(message: u8, header: &str) -> String {
        ThreadRule::default()
            .thread_of(MessageId::from_bytes([message; 16]), 0, header.as_bytes())
            .to_string()
    }

    #[test]
    fn replies_in_other_languages_join_the_root_from_the_rules_date_on() {
        let rule = ThreadRule { all_markers_from_s: Some(100) };
        let root = thread(1, "Message-ID: <a@x>\r\nSubject: Plan\r\n");
        for subject in ["AW: Plan", "Re: aw: Plan", "SV[2]: Plan", "Res: Plan", "Отв: Plan", "回复：Plan"]
        {
            let header = format!("References: <a@x>\r\nSubject: {subject}\r\n");
            let at =
                |date| rule.thread_of(MessageId::from_bytes([2; 16]), date, header.as_bytes()).to_string();
            assert_eq!([at(100), at(99)], [root.clone(), thread(2, &header)], "{subject}");
            assert_ne!(at(99), root);
        }
    }

    #[test]
    fn thread_ids_are_frozen() {
        let ids = [thread(1, "Message-ID: <a@x>\r\nSubject: Grüße\r\n"), thread(1, "")];
        assert_eq!(ids, ["Tfe703d6ad21500c7f508d9416dc51b65", "Te307887deb15c27fc11df1876b6dbab9"]);
    }

    #[test]
    fn replies_join_the_root_unless_their_subject_is_new() {
        let root = thread(1, "Message-ID: <a@x>\r\nSubject: Plan\r\n");
        assert_eq!(thread(2, "Message-ID: <b@x>\r\nIn-Reply-To: <a@x>\r\nSubject: Re: plan\r\n"), root);
        assert_eq!(
            thread(3, "In-Reply-To: <b@x>\r\nReferences: <a@x>\r\n <b@x>\r\nSubject: Fwd: Plan\r\n"),
            root
        );
        assert_ne!(thread(4, "References: <a@x>\r\nSubject: Lunch\r\n"), root);
        assert_ne!(thread(5, "Subject: Plan\r\n"), thread(6, "Subject: Plan\r\n"));
    }
}

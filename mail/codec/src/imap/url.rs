//! Relative IMAP URLs (RFC 5092), with which CATENATE names a stored message or a range of it.

use message::decode::percent;
use model::{Uid, UidValidity};

use super::fetch::{Partial, Section};
use super::mailbox::WireMailbox;

/// For example, `/Drafts;UIDVALIDITY=7/;UID=20/;SECTION=1.2/;PARTIAL=0.1024`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageUrl {
    /// The name in UTF-8. `None` means the selected mailbox.
    pub mailbox: Option<WireMailbox>,
    pub uid_validity: Option<UidValidity>,
    pub uid: Uid,
    pub section: Section,
    pub partial: Option<Partial>,
}

impl MessageUrl {
    /// Returns `None` for a malformed URL, and for one that names a server.
    pub fn parse(url: &[u8]) -> Option<Self> {
        let url = std::str::from_utf8(url).ok().filter(|url| !url.contains("//"))?;
        let mut fields = url.split(';').map(|field| field.trim_matches('/')).peekable();
        let mailbox = fields
            .next()
            .filter(|name| !name.is_empty())
            .map(|name| WireMailbox::new(percent(name.as_bytes())));

        let mut value = |key: &str| {
            fields
                .next_if(|field| field.get(..key.len()).is_some_and(|start| start.eq_ignore_ascii_case(key)))?
                .get(key.len()..)
        };

        let uid_validity = match value("UIDVALIDITY=") {
            Some(text) => Some(UidValidity::new(text.parse().ok()?)?),
            None => None,
        };
        let uid = Uid::new(value("UID=")?.parse().ok()?)?;
        let section =
            super::parse::parse_section(&percent(value("SECTION=").unwrap_or_default().as_bytes()))?;
        let partial = match value("PARTIAL=") {
            Some(text) => Some(partial(text)?),
            None => None,
        };

        fields.next().is_none().then_some(Self { mailbox, uid_validity, uid, section, partial })
    }
}

fn partial(text: &str) -> Option<Partial> {
    let (offset, length) = match text.split_once('.') {
        Some((offset, length)) => (offset, length.parse().ok().filter(|length| *length > 0)?),
        None => (text, u64::MAX),
    };
    Some(Partial { offset: offset.parse().ok()?, length })
}

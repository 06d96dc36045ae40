//! FETCH data items (RFC 3501 §6.4.5, RFC 3516, RFC 7162, RFC 8474, RFC 8514, RFC 8970).

/// Maximum number of components in a part number such as `1.2.3`. The MIME parser never nests deeper.
pub const PART_DEPTH_MAX: usize = 100;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FetchItem {
    Uid,
    Flags,
    InternalDate,
    SaveDate,
    Rfc822Size,
    Envelope,
    /// `BODY` without a section: the structure without extension data.
    Body,
    BodyStructure,
    ModSeq,
    EmailId,
    ThreadId,
    /// Dovecot's `X-MAILBOX`: the stored mailbox that has the message.
    Mailbox,
    /// Dovecot's `X-REAL-UID`: the UID in that mailbox.
    RealUid,
    /// `BODY[...]` and, with `peek`, `BODY.PEEK[...]`.
    Section {
        peek: bool,
        section: Section,
        partial: Option<Partial>,
    },
    /// Like `Section`, with the transfer encoding removed.
    Binary {
        peek: bool,
        section: Section,
        partial: Option<Partial>,
    },
    BinarySize(Section),
    Preview,
    /// The draft of PREVIEW that older clients use.
    Snippet,
    /// Equivalent to `BODY[]`, except for its name in the response. Sets `\Seen`.
    Rfc822,
    /// Equivalent to `BODY.PEEK[HEADER]`.
    Rfc822Header,
    /// Equivalent to `BODY[TEXT]`. Sets `\Seen`.
    Rfc822Text,
}

impl FetchItem {
    /// Returns whether fetching this item sets `\Seen` (RFC 3501 §6.4.5).
    pub fn sets_seen(&self) -> bool {
        match self {
            Self::Section { peek, .. } | Self::Binary { peek, .. } => !peek,
            Self::Rfc822 | Self::Rfc822Text => true,
            Self::Uid
            | Self::Flags
            | Self::InternalDate
            | Self::SaveDate
            | Self::Rfc822Size
            | Self::Envelope
            | Self::Body
            | Self::BodyStructure
            | Self::ModSeq
            | Self::EmailId
            | Self::Mailbox
            | Self::RealUid
            | Self::ThreadId
            | Self::BinarySize(_)
            | Self::Preview
            | Self::Snippet
            | Self::Rfc822Header => false,
        }
    }

    /// Returns the section and byte range, if this item fetches message data.
    pub fn octets(&self) -> Option<(Section, Option<Partial>)> {
        let top = |text| Some((Section { part: Vec::new(), text }, None));
        match self {
            Self::BinarySize(section) => Some((section.clone(), None)),
            Self::Section { section, partial, .. } | Self::Binary { section, partial, .. } => {
                Some((section.clone(), *partial))
            }
            Self::Rfc822 => top(SectionText::Whole),
            Self::Rfc822Header => top(SectionText::Header),
            Self::Rfc822Text => top(SectionText::Text),
            Self::Uid
            | Self::Flags
            | Self::InternalDate
            | Self::SaveDate
            | Self::Rfc822Size
            | Self::Envelope
            | Self::Body
            | Self::BodyStructure
            | Self::ModSeq
            | Self::EmailId
            | Self::Mailbox
            | Self::RealUid
            | Self::Preview
            | Self::Snippet
            | Self::ThreadId => None,
        }
    }
}

/// The specifier in `BODY[...]`. For `1.2.HEADER`, `part` is `[1, 2]` and `text` is `Header`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Section {
    /// Part numbers, each starting at 1. Empty for the top-level message.
    pub part: Vec<u32>,
    pub text: SectionText,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum SectionText {
    /// The whole message, or the part's body.
    #[default]
    Whole,
    Header,
    /// The field names to include. Never empty.
    HeaderFields(Vec<String>),
    /// The field names to exclude. Never empty.
    HeaderFieldsNot(Vec<String>),
    Text,
    /// The part's own MIME header. Requires a part number.
    Mime,
}

/// A byte range within a section, written `<offset.length>`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Partial {
    pub offset: u64,
    /// At least 1.
    pub length: u64,
}

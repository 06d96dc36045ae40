//! The location of a message's bytes in a store. Roost keeps this reference, possibly for years, instead of
//! copying the bytes.
//!
//! The reference stays valid as long as only Roost changes the store. Dovecot moves messages when it purges
//! and renames Maildir files when flags change, so the store must be read again after Dovecot has used it.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

/// A sentinel offset beyond the end of any file.
const NOWHERE: u64 = 1 << 62;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct BodyExtent {
    /// Path relative to the store's primary or alternative root.
    pub file: Arc<str>,
    /// True if the file was seen in the alternative storage. Readers try both storages.
    pub is_alternative: bool,
    /// Where the stored body begins in the file.
    pub offset: u64,
    /// Length of the stored body in bytes.
    pub stored: u64,
    /// Length of the decoded message: decompressed, with external attachments reinserted.
    pub plain: u64,
    /// External attachments, ordered by their offset in the decoded message.
    pub attachments: Vec<Attachment>,
}

impl BodyExtent {
    /// Whether Roost has written the file, beside the legacy store.
    pub fn is_in_home(&self) -> bool {
        self.file.starts_with(crate::format::adopted::HOME_PREFIX)
    }

    /// Creates a placeholder for a message that was in `file` but whose position and contents are lost. It is
    /// never read.
    pub(crate) fn missing_in(file: &str) -> Self {
        Self {
            file: file.into(),
            is_alternative: false,
            offset: NOWHERE,
            stored: 0,
            plain: 0,
            attachments: Vec::new(),
        }
    }

    pub fn is_missing(&self) -> bool {
        self.offset == NOWHERE
    }

    /// Returns the file name without its flag suffix, if the file is in a Maildir.
    pub fn maildir_base(&self) -> Option<&str> {
        let mut levels = self.file.rsplit('/');
        let name = levels.next()?;
        let directory = levels.next()?;
        matches!(directory, "cur" | "new").then(|| name.split(':').next())?
    }
}

/// A part of a message that is stored in its own file under the attachment directory.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Attachment {
    /// Offset in the decoded message.
    pub start: u64,
    /// Length in the decoded message.
    pub length: u64,
    /// How the part was base64-encoded in the message, or `None` if it is stored verbatim.
    pub base64: Option<Base64Lines>,
    pub file: Arc<str>,
}

/// The line format of base64 text with a fixed line length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Base64Lines {
    pub characters: u32,
    /// True for CRLF line endings, false for LF.
    pub has_crlf: bool,
}

impl Attachment {
    /// Parses groups of four words: start, length, options and path. Invalid groups are skipped, which leaves
    /// the message shorter than its recorded size when it is read.
    pub(crate) fn parse_all(value: &str) -> Vec<Self> {
        let words: Vec<&str> = value.split(' ').filter(|word| !word.is_empty()).collect();
        words.chunks_exact(4).filter_map(Self::parse).collect()
    }

    fn parse(group: &[&str]) -> Option<Self> {
        let [start, length, options, path] = *group else { return None };
        let is_below = path.split('/').all(|part| !matches!(part, "" | "." | ".."));
        let start = start.parse().ok()?;
        let length = length.parse().ok()?;

        let base64 = match options.strip_prefix('B') {
            None => None,
            Some(lines) => {
                let (characters, has_crlf) = match lines.strip_suffix('C') {
                    Some(characters) => (characters, true),
                    None => (lines, false),
                };
                let characters = characters.parse().ok().filter(|characters| *characters > 0)?;
                Some(Base64Lines { characters, has_crlf })
            }
        };
        is_below.then(|| Self { start, length, base64, file: path.into() })
    }
}

/// Uses the dbox format, but with colons between the words.
impl fmt::Display for Attachment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { start, length, base64, file } = self;
        write!(f, "{start}:{length}:")?;
        match base64 {
            None => write!(f, "-")?,
            Some(Base64Lines { characters, has_crlf }) => {
                write!(f, "B{characters}{}", if *has_crlf { "C" } else { "" })?;
            }
        }
        write!(f, ":{file}")
    }
}

impl FromStr for Attachment {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let words: Vec<&str> = text.splitn(4, ':').collect();
        Self::parse(&words).ok_or("invalid attachment reference")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attachment_references_parse_and_cannot_escape_their_directory() {
        let read = Attachment::parse_all("595 8105 B76 a4/55/x-y 9000 5 - b/c 1 1 B72C d");
        assert_eq!((read[0].start, read[0].length, &*read[0].file), (595, 8105, "a4/55/x-y"));
        assert_eq!(read[0].base64, Some(Base64Lines { characters: 76, has_crlf: false }));
        assert_eq!(read[1].base64, None);
        assert_eq!(read[2].base64, Some(Base64Lines { characters: 72, has_crlf: true }));
        assert!(Attachment::parse_all("1 2 - ../x 1 2 - /x 1 2 B0 x 1 2 -").is_empty());
    }
}

//! Where a message's bytes lie in a store: a value that is kept in place of the bytes, for years if need be.
//!
//! It stays true as long as nobody but us changes the store. Dovecot moves messages when it purges, and renames a Maildir's files
//! when flags change: read the store again after it was at work.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

/// No file is so long.
const NOWHERE: u64 = 1 << 62;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Place {
    /// Path below the store's root, or below the alternative one.
    pub file: Arc<str>,
    /// Whether it was seen in the alternative storage. It is looked for in the other place, too.
    pub is_alternative: bool,
    /// Where the stored body begins in the file.
    pub offset: u64,
    /// Octets stored there.
    pub stored: u64,
    /// Octets of the plain message: without compression, and with all that lies elsewhere put in again.
    pub plain: u64,
    /// Parts of the message that lie in files of their own, by their place in the plain message.
    pub attachments: Vec<Attachment>,
}

impl Place {
    /// Of a message that was in this file, and of which nothing tells any more where, or what it was. Nothing is ever read there.
    pub(crate) fn nowhere_in(file: &str) -> Self {
        Self {
            file: file.into(),
            is_alternative: false,
            offset: NOWHERE,
            stored: 0,
            plain: 0,
            attachments: Vec::new(),
        }
    }

    pub fn is_nowhere(&self) -> bool {
        self.offset == NOWHERE
    }

    /// The name of its file without the flags, if that lies in a Maildir.
    pub fn maildir_base(&self) -> Option<&str> {
        let mut levels = self.file.rsplit('/');
        let (name, directory) = (levels.next()?, levels.next()?);
        matches!(directory, "cur" | "new").then(|| name.split(':').next())?
    }
}

/// A part of a message that lies in a file below the attachment directory.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Attachment {
    /// Where it begins in the plain message.
    pub start: u64,
    /// Octets that it has there.
    pub length: u64,
    /// How its bytes were written in the message; `None`: as they are.
    pub base64: Option<Base64Lines>,
    pub file: Arc<str>,
}

/// Base64 in lines of one length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Base64Lines {
    pub characters: u32,
    /// Whether lines end in CRLF, else in LF.
    pub has_crlf: bool,
}

impl Attachment {
    /// Groups of four words: start, length, options, path. Groups that make no sense are left out, and the message then lacks
    /// what its size says, which reading it tells.
    pub(crate) fn parse_all(value: &str) -> Vec<Self> {
        let words: Vec<&str> = value.split(' ').filter(|word| !word.is_empty()).collect();
        words.chunks_exact(4).filter_map(Self::parse).collect()
    }

    fn parse(group: &[&str]) -> Option<Self> {
        let [start, length, options, path] = *group else { return None };
        let is_below = path.split('/').all(|part| !matches!(part, "" | "." | ".."));
        let (start, length) = (start.parse().ok()?, length.parse().ok()?);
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

/// As dbox has it, with colons between the words.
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
        Self::parse(&words).ok_or("no reference to an attachment")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_to_attachments_are_read_and_never_lead_out_of_their_directory() {
        let read = Attachment::parse_all("595 8105 B76 a4/55/x-y 9000 5 - b/c 1 1 B72C d");
        assert_eq!((read[0].start, read[0].length, &*read[0].file), (595, 8105, "a4/55/x-y"));
        assert_eq!(read[0].base64, Some(Base64Lines { characters: 76, has_crlf: false }));
        assert_eq!(read[1].base64, None);
        assert_eq!(read[2].base64, Some(Base64Lines { characters: 72, has_crlf: true }));
        assert!(Attachment::parse_all("1 2 - ../x 1 2 - /x 1 2 B0 x 1 2 -").is_empty());
    }
}

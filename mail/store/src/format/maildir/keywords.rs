//! Reads and writes `dovecot-keywords`, which maps the letters in file names to keywords.
//!
//! Invariants:
//! - A number is never reassigned to another keyword.
//! - If an account can have successive owners, numbers are assigned in journal order ([`Keywords::assign_in_order`]).
//!   A stale owner can therefore write only a prefix of its successor's table.
//! - A letter is written to the table before any file name uses it.

use std::path::Path;

use model::Keyword;
use nfs_compat::{Fs, Result, publish};

const FILE: &str = "dovecot-keywords";
/// Letters are `a` to `z`.
const LETTERS: usize = 26;
/// More than any real mailbox has. Bounds memory use for a corrupt file.
const NUMBERS_MAX: usize = 4096;
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The table of one mailbox.
#[derive(Clone, Debug, Default)]
pub(crate) struct Keywords {
    names: Vec<Option<Keyword>>,
    /// The length of the table on disk.
    written: usize,
    loaded: bool,
}

impl Keywords {
    /// Reads the table, once.
    pub(crate) fn load(&mut self, fs: &dyn Fs, mailbox: &Path) -> Result<()> {
        if self.loaded {
            return Ok(());
        }
        match fs.read(&mailbox.join(FILE), FILE_BYTES_MAX) {
            Ok(bytes) => self.parse(&bytes),
            Err(error) if error.is_not_found() => {}
            Err(error) => return Err(error),
        }
        self.written = self.names.len();
        self.loaded = true;
        Ok(())
    }

    /// Assigns numbers to the journal's new keywords, in journal order.
    pub(super) fn assign_in_order(&mut self, journal: &[Keyword]) {
        for keyword in journal {
            if self.names.len() >= LETTERS {
                return;
            }
            if !self.names.contains(&Some(keyword.clone())) {
                self.names.push(Some(keyword.clone()));
            }
        }
    }

    /// True if the table on disk has any entries.
    pub(crate) fn is_written(&self) -> bool {
        self.written > 0
    }

    fn parse(&mut self, bytes: &[u8]) {
        for line in crate::text::decoded(bytes).lines() {
            let Some((number, name)) = line.trim().split_once([' ', '\t']) else { continue };
            let Ok(number) = number.parse::<usize>() else { continue };
            let Some(name) = Keyword::new(name.trim_start()) else { continue };
            if number >= NUMBERS_MAX {
                continue;
            }

            if self.names.len() <= number {
                self.names.resize(number + 1, None);
            }
            self.names[number] = Some(name);
        }
    }

    /// Returns the keyword for a letter, if the table has one.
    pub(crate) fn meaning(&self, letter: char) -> Option<&Keyword> {
        self.names.get((letter as usize).checked_sub('a' as usize)?)?.as_ref()
    }

    /// True if the keyword has a letter and so can appear in file names.
    pub(crate) fn has_letter(&self, keyword: &Keyword) -> bool {
        self.names.iter().take(LETTERS).any(|name| name.as_ref() == Some(keyword))
    }

    /// Returns the keyword for a number. An unknown number gets the placeholder name that Dovecot uses.
    pub(super) fn name(&self, number: usize) -> Keyword {
        let named = self.names.get(number).cloned().flatten();
        named.unwrap_or_else(|| {
            Keyword::new(&format!("unknown-{number}"))
                .unwrap_or_else(|| unreachable!("letters, a dash and digits form a valid keyword"))
        })
    }

    /// Returns the letters for `keywords`. Assigns new letters as needed and writes the table before
    /// returning. Keywords beyond the 26th have no letter and are omitted.
    pub(crate) fn letters(&mut self, fs: &dyn Fs, mailbox: &Path, keywords: &[Keyword]) -> Result<Vec<char>> {
        let mut letters = Vec::with_capacity(keywords.len());
        let before = self.names.len();
        let mut greatest = 0;
        for keyword in keywords {
            let number = match self.names.iter().position(|name| name.as_ref() == Some(keyword)) {
                Some(number) => number,
                None if self.names.len() < LETTERS => {
                    self.names.push(Some(keyword.clone()));
                    self.names.len() - 1
                }
                None => continue,
            };
            if number < LETTERS {
                letters.push(char::from(b'a' + number as u8));
                greatest = greatest.max(number + 1);
            }
        }

        if greatest > self.written {
            if let Err(error) = self.write(fs, mailbox) {
                self.names.truncate(before);
                return Err(error);
            }
            self.written = self.names.len();
        }
        Ok(letters)
    }

    fn write(&self, fs: &dyn Fs, mailbox: &Path) -> Result<()> {
        let mut text = String::new();
        for (number, name) in self.names.iter().enumerate() {
            if let Some(name) = name {
                text.push_str(&format!("{number} {}\n", name.as_str()));
            }
        }
        publish::publish(fs, mailbox, FILE, text.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_reads_the_same_however_it_was_saved() {
        for saved in crate::text::variants("0 $Work\n1 \tLater\n") {
            let mut table = Keywords::default();
            table.parse(&saved);
            assert_eq!(table.names, ["$Work", "Later"].map(Keyword::new), "{}", saved.escape_ascii());
        }
    }
}

//! Stores the textual GUIDs of adopted messages, such as Maildir file names, for migration back to Dovecot.
//!
//! A GUID of 32 hex digits becomes the message id. Any other GUID is as large as the rest of the message's
//! metadata, and only the operator needs it. These GUIDs are therefore kept out of memory, in files next to
//! the journal at the sites that adopted the store.
//!
//! Invariants:
//! - Each file is named after the hash of its contents, so a late or repeated write is harmless.
//! - A corrupt file is skipped. Its messages then use their ids as GUIDs.
//!
//! Layout: one line per message, with its id, a space and its GUID.

use std::collections::HashMap;
use std::path::Path;

use model::{ContentId, MessageId};
use nfs_compat::{Fs, Result, publish};

use super::legacy::names;
use crate::paths::Home;

/// Enough for ten million messages. A larger file is corrupt.
const FILE_BYTES_MAX: u64 = 1 << 30;

/// The previous server's GUIDs for an account's messages.
#[derive(Debug, Default)]
pub struct Guids(HashMap<MessageId, Box<str>>);

impl Guids {
    /// Durably stores the GUIDs that differ from their message ids.
    pub fn save<'a>(
        fs: &dyn Fs,
        home: &Home,
        all: impl IntoIterator<Item = (MessageId, &'a str)>,
    ) -> Result<()> {
        let lines = all.into_iter().filter_map(|(id, guid)| {
            let id = id.to_string();
            (id != guid && !guid.is_empty() && !guid.contains('\n')).then(|| format!("{id} {guid}\n"))
        });
        Self::save_lines(fs, home, lines.collect::<String>().as_bytes())
    }

    /// Durably stores the result of [`Self::read_lines`].
    pub fn save_lines(fs: &dyn Fs, home: &Home, lines: &[u8]) -> Result<()> {
        if lines.is_empty() {
            return Ok(());
        }

        fs.create_dir_all(&home.guids())?;
        publish::publish(fs, &home.guids(), &ContentId::of(lines).to_string(), lines)
    }

    /// Loads all stored GUIDs of the account at `home`.
    pub fn read(fs: &dyn Fs, home: &Path) -> Result<Self> {
        Ok(Self::parse(&Self::read_lines(fs, home)?))
    }

    /// The contents of all sound files, in the order of their names.
    pub fn read_lines(fs: &dyn Fs, home: &Path) -> Result<Vec<u8>> {
        let directory = Home::recognise(fs, home)?.guids();
        let mut names = names(fs, &directory)?;
        names.retain(|name| ContentId::parse_hex(name).is_some());
        names.sort();

        let mut lines = Vec::new();
        for name in names {
            let path = directory.join(&name);
            let bytes = fs.read(&path, FILE_BYTES_MAX)?;
            if ContentId::of(&bytes).to_string() == name {
                lines.extend(bytes);
            } else {
                tracing::warn!(
                    "{} is corrupt; its messages lose their GUIDs from the previous server",
                    path.display()
                );
            }
        }
        Ok(lines)
    }

    /// Reads the result of [`Self::read_lines`].
    pub fn parse(lines: &[u8]) -> Self {
        let mut guids = Self::default();
        guids.add(lines);
        guids
    }

    pub fn add(&mut self, lines: &[u8]) {
        let line = |line: &str| {
            let (id, guid) = line.split_once(' ')?;
            Some((MessageId::parse_hex(id)?, Box::from(guid)))
        };
        self.0.extend(String::from_utf8_lossy(lines).split('\n').filter_map(line));
    }

    pub fn lines_missing_from(&self, other: &Self) -> Vec<String> {
        let missing = self.0.iter().filter(|(id, _)| !other.0.contains_key(id));
        missing.map(|(id, guid)| format!("{id} {guid}\n")).collect()
    }

    /// Returns the GUID of a message and its copies: the legacy GUID if there is one, otherwise the id.
    pub fn of(&self, id: MessageId) -> String {
        self.0.get(&id).map_or_else(|| id.to_string(), |guid| guid.to_string())
    }
}

#[cfg(test)]
mod tests {
    use nfs_compat::SimFs;

    use super::*;

    #[test]
    fn a_corrupt_file_loses_only_its_own_guids() {
        let (fs, path) = (SimFs::new(1), Path::new("/mail/ada"));
        let home = Home::recognise(&fs, path).unwrap();
        let [one, two] = [1, 2].map(|byte| MessageId::from_bytes([byte; 16]));
        Guids::save(&fs, &home, [(one, "first")]).unwrap();
        let file = home.guids().join(&names(&fs, &home.guids()).unwrap()[0]);
        Guids::save(&fs, &home, [(two, "with a space")]).unwrap();
        assert_eq!(Guids::read(&fs, path).unwrap().of(one), "first");
        fs.open_write(&file).unwrap().write_at(b"w", 33).unwrap();
        let guids = Guids::read(&fs, path).unwrap();
        assert_eq!([guids.of(one), guids.of(two)], [one.to_string(), "with a space".to_owned()]);
    }
}

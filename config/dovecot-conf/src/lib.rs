//! Reads the syntax of Dovecot 2.3 and 2.4 configuration files into a tree of blocks and settings.
//!
//! A caller takes the settings that it understands out of the tree. What remains is what it must report.
//! Errors never quote a value, because it can be a password.

mod lines;
mod parser;

use std::io;
use std::path::{Path, PathBuf};

pub use lines::unquote;
pub use parser::{check_line, read_config, read_extension, read_text, read_value};

/// Reads a file that a configuration names.
pub type ReadFile<'a> = &'a dyn Fn(&Path) -> io::Result<Vec<u8>>;

#[derive(Debug, thiserror::Error)]
pub enum ConfError {
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error("{file}:{line}: {why}")]
    Syntax { file: PathBuf, line: usize, why: &'static str },
}

/// `KIND NAME { ... }`, or a whole file.
#[derive(Clone, Debug, Default)]
pub struct Block {
    pub kind: String,
    pub name: String,
    /// Keys and values, in the order in which each key first appeared.
    pub settings: Vec<(String, String)>,
    pub blocks: Vec<Block>,
}

impl Block {
    pub fn get(&self, key: &str) -> Option<&str> {
        self.settings.iter().find(|(known, _)| known == key).map(|(_, value)| value.as_str())
    }

    pub fn set(&mut self, key: &str, value: impl Into<String>) {
        match self.settings.iter_mut().find(|(known, _)| known == key) {
            Some((_, old)) => *old = value.into(),
            None => self.settings.push((key.to_owned(), value.into())),
        }
    }

    /// Removes a setting and returns its value, which may be empty.
    pub fn remove(&mut self, key: &str) -> Option<String> {
        self.settings.extract_if(.., |(known, _)| known == key).next().map(|(_, value)| value)
    }

    /// Like [`Self::remove`], but an empty value is the same as none.
    pub fn take(&mut self, key: &str) -> Option<String> {
        self.remove(key).filter(|value| !value.is_empty())
    }

    /// Takes a setting that has several spellings. The first one that is set wins.
    pub fn take_any(&mut self, keys: &[&str]) -> Option<String> {
        let mut first = None;
        for key in keys {
            let value = self.take(key);
            first = first.or(value);
        }
        first
    }

    /// Takes a setting that is `yes` or `no`. Any other value stays in the block.
    pub fn take_flag(&mut self, key: &str) -> Option<bool> {
        let flag = match self.get(key)?.to_ascii_lowercase().as_str() {
            "yes" | "y" | "1" | "true" => true,
            "no" | "false" => false,
            _ => return None,
        };
        self.remove(key).map(|_| flag)
    }

    pub fn take_blocks(&mut self, kind: &str) -> Vec<Self> {
        self.blocks.extract_if(.., |block| block.kind == kind).collect()
    }

    /// Takes the settings of the blocks of one kind, such as `fields { ... }`.
    pub fn take_pairs(&mut self, kind: &str) -> Vec<(String, String)> {
        self.take_blocks(kind).into_iter().flat_map(|block| block.settings).collect()
    }

    /// Takes a list in either form: `KEY = a b`, or `KEY { a = yes }`.
    pub fn take_list(&mut self, key: &str) -> Vec<String> {
        let text = self.take(key).unwrap_or_default();
        let mut list: Vec<String> = text
            .split(|c: char| c == ',' || c.is_whitespace())
            .filter(|word| !word.is_empty())
            .map(str::to_owned)
            .collect();
        for (word, value) in self.take_pairs(key) {
            list.retain(|known| *known != word);
            if !value.eq_ignore_ascii_case("no") {
                list.push(word);
            }
        }
        list
    }

    /// Returns the block with this kind and name, and adds it if there is none.
    pub fn child(&mut self, kind: &str, name: &str) -> &mut Self {
        let found = self.blocks.iter().position(|block| block.kind == kind && block.name == name);
        let index = found.unwrap_or_else(|| self.push(kind, name));
        &mut self.blocks[index]
    }

    fn push(&mut self, kind: &str, name: &str) -> usize {
        self.blocks.push(Self { kind: kind.to_owned(), name: name.to_owned(), ..Self::default() });
        self.blocks.len() - 1
    }
}

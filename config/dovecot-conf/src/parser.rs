//! Builds the tree: follows includes, merges repeated blocks and expands `$setting`.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use crate::lines::{logical_lines, unquote};
use crate::{Block, ConfError, ReadFile};

/// The limit for nested includes, and for nested blocks.
const DEPTH_MAX: usize = 16;
/// Each unnamed block of these kinds is a new entry. Other blocks merge with an earlier one of the same name.
const REPEATED: [&str; 5] = ["passdb", "userdb", "namespace", "inet_listener", "map"];
/// Settings that are commonly referred to before they are set.
const DEFAULTS: [(&str, &str); 6] = [
    ("mail_plugins", ""),
    ("protocols", ""),
    ("auth_mechanisms", "plain"),
    ("default_internal_user", "dovecot"),
    ("default_internal_group", "dovecot"),
    ("default_login_user", "dovenull"),
];

/// Reads `dovecot.conf`, or the output of `doveconf -nP`.
pub fn read_config(file: &Path, read: ReadFile<'_>) -> Result<Block, ConfError> {
    Parser { read, expands: true, root: Block::default(), open: Vec::new() }.finish(file)
}

/// Reads a `*.conf.ext` file, in which `$` and `<` have no special meaning.
pub fn read_extension(file: &Path, read: ReadFile<'_>) -> Result<Block, ConfError> {
    Parser { read, expands: false, root: Block::default(), open: Vec::new() }.finish(file)
}

/// A byte that is no UTF-8 becomes U+FFFD, which [`check_line`] refuses outside comments.
pub fn read_text(file: &Path, read: ReadFile<'_>) -> Result<String, ConfError> {
    Ok(encoding_rs::UTF_8.decode(&read(file)?).0.into_owned())
}

/// Reads a file that is one value.
pub fn read_value(file: &Path, read: ReadFile<'_>) -> Result<String, ConfError> {
    let text = read_text(file, read)?;
    (1..).zip(text.lines()).try_for_each(|(line, text)| check_line(file, line, text))?;
    Ok(text.trim().to_owned())
}

pub fn check_line(file: &Path, line: usize, text: &str) -> Result<(), ConfError> {
    if text.contains(['\0', char::REPLACEMENT_CHARACTER]) {
        let why = "this line is not UTF-8; save the file as UTF-8";
        return Err(ConfError::Syntax { file: file.to_owned(), line, why });
    }
    Ok(())
}

struct Parser<'a> {
    read: ReadFile<'a>,
    expands: bool,
    root: Block,
    /// For each open block, its index in its parent and the line on which it starts.
    open: Vec<(usize, usize)>,
}

impl Parser<'_> {
    fn finish(mut self, file: &Path) -> Result<Block, ConfError> {
        self.parse(file, &read_text(file, self.read)?, 0).map(|()| self.root)
    }

    fn current(&mut self) -> &mut Block {
        self.open.iter().fold(&mut self.root, |block, (index, _)| &mut block.blocks[*index])
    }

    fn parse(&mut self, file: &Path, text: &str, depth: usize) -> Result<(), ConfError> {
        let outer = self.open.len();
        let syntax = |line, why| Err(ConfError::Syntax { file: file.to_owned(), line, why });

        for (line, text) in logical_lines(text) {
            check_line(file, line, &text)?;

            let (word, rest) = text.split_once([' ', '\t']).unwrap_or((&text, ""));
            if depth.max(self.open.len()) > DEPTH_MAX {
                return syntax(line, "includes or blocks are nested too deeply");
            } else if matches!(word, "!include" | "!include_try") {
                for included in matching_files(file, &unquote(rest.trim())) {
                    match read_text(&included, self.read) {
                        Err(ConfError::Read(error))
                            if word == "!include_try" && error.kind() == ErrorKind::NotFound => {}
                        text => self.parse(&included, &text?, depth + 1)?,
                    }
                }
            } else if let Some((key, value)) = split_setting(&text) {
                let key = key.trim().to_ascii_lowercase();
                let value = self.value(&key, value.trim(), file);
                self.current().set(&key, value);
            } else if let Some(head) = text.strip_suffix('{') {
                self.open_block(head.trim(), line);
            } else if text != "}" {
                return syntax(line, "expected `key = value`; end a line with \\ to continue it");
            } else if self.open.len() == outer {
                return syntax(line, "this } closes no block");
            } else {
                self.open.pop();
            }
        }

        match self.open.get(outer) {
            Some((_, line)) => syntax(*line, "this block is not closed"),
            None => Ok(()),
        }
    }

    fn open_block(&mut self, head: &str, line: usize) {
        let (kind, name) = head.split_once([' ', '\t']).unwrap_or((head, ""));
        let kind = kind.to_ascii_lowercase();
        let name = unquote(name.trim());
        let parent = self.current();
        let merges = !name.is_empty() || !REPEATED.contains(&kind.as_str());
        let earlier =
            parent.blocks.iter().position(|block| merges && block.kind == kind && block.name == name);
        let index = earlier.unwrap_or_else(|| parent.push(&kind, &name));
        self.open.push((index, line));
    }

    /// `<FILE` is replaced by the file's text. For a key or a certificate, and for a file that cannot be read, it stays
    /// a reference, with a path that does not depend on the including file.
    fn value(&mut self, key: &str, text: &str, file: &Path) -> String {
        if !self.expands || text.starts_with(['"', '\'']) {
            return unquote(text);
        }
        if let Some(path) = text.strip_prefix('<').filter(|path| *path != ">") {
            let path = file.with_file_name(path.trim());
            let is_pem = ["ssl", "crypt", "_file"].iter().any(|word| key.contains(word));
            let text = if is_pem { None } else { read_value(&path, self.read).ok() };
            return text.unwrap_or_else(|| format!("<{}", path.display()));
        }

        let own = self.current().get(key).map(str::to_owned);
        let expand = |word: &str| {
            if let Some(name) =
                word.strip_prefix("$ENV:").or_else(|| word.strip_prefix("%{env:")?.strip_suffix('}'))
            {
                return std::env::var(name).ok();
            }

            let name = word.strip_prefix('$')?.trim_start_matches("SET:");
            let default = DEFAULTS.iter().find(|(known, _)| *known == name).map(|(_, value)| *value);
            if name == key && own.is_some() {
                return own.clone();
            }
            self.root.get(name).or(default).map(str::to_owned)
        };

        let words: Vec<String> =
            text.split(' ').map(|word| expand(word).unwrap_or_else(|| word.to_owned())).collect();
        words.join(" ").trim().to_owned()
    }
}

/// Splits `key = value`. Dovecot 2.4 allows quotes around a key, which may then contain `=`.
fn split_setting(line: &str) -> Option<(&str, &str)> {
    if let Some(quoted) = line.strip_prefix('"') {
        let (key, rest) = quoted.split_once('"')?;
        return Some((key, rest.trim_start().strip_prefix('=')?));
    }

    let is_key = |key: &str| key.trim().chars().all(|c| c.is_alphanumeric() || "_-./:;+".contains(c));
    line.split_once('=').filter(|(key, _)| is_key(key.trim_start_matches('@')))
}

/// The files of an include, in order of their names. Without a match, the pattern is returned as a path.
fn matching_files(including: &Path, pattern: &str) -> Vec<PathBuf> {
    let escaped = PathBuf::from(glob::Pattern::escape(&including.to_string_lossy())).with_file_name(pattern);
    let options = glob::MatchOptions { require_literal_leading_dot: true, ..glob::MatchOptions::new() };
    let found = glob::glob_with(&escaped.to_string_lossy(), options).into_iter().flatten();
    let files: Vec<PathBuf> =
        found.map(|file| file.unwrap_or_else(|error| error.path().to_owned())).collect();
    if files.is_empty() { vec![including.with_file_name(pattern)] } else { files }
}

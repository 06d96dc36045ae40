//! Parses the text of a configuration file into a validated [`Config`], or a list of all its errors.

mod host_name;

use std::collections::HashMap;
use std::fmt;
use std::ops::Range;
use std::path::{Path, PathBuf};

use toml::de::DeTable;

use crate::nearest::nearest;
use crate::section::read_table;
use crate::sections::{Config, check};

/// An error in a configuration file, with its position and advice on how to fix it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct ConfigError {
    pub file: PathBuf,
    /// Line number, starting at 1.
    pub line: usize,
    /// Column in characters, starting at 1.
    pub column: usize,
    pub message: String,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}:{}:{}: {}", self.file.display(), self.line, self.column, self.message)
    }
}

/// Parses and validates `text`, the content of the file at `path`. Returns all errors at once, in file order.
pub fn load(text: &str, path: &Path) -> Result<Config, Vec<ConfigError>> {
    read(text, path, check)
}

/// Like [`load`], for a part of a configuration. It checks only the names of the keys and the types of their values.
pub fn parse(text: &str, path: &Path) -> Result<Config, Vec<ConfigError>> {
    read(text, path, |_, _| ())
}

fn read(text: &str, path: &Path, check: fn(&Config, &mut Reader<'_>)) -> Result<Config, Vec<ConfigError>> {
    let mut reader = Reader::new(text, path);
    let (mut table, errors) = DeTable::parse_recoverable(text);
    for error in errors {
        let span = error.span().unwrap_or(0..0);
        let message = look_alike_near(text, span.start).unwrap_or_else(|| error.message().to_owned());
        reader.complain(span, message);
    }
    if !reader.errors.is_empty() {
        return Err(reader.finish());
    }

    let id_by_name = host_name::take_request(table.get_mut());
    let mut config: Config = read_table(table.get_ref(), 0..0, "", &mut reader);
    if let Some(span) = id_by_name {
        match host_name::own_id(&config) {
            Ok(id) => config.node.id = id,
            Err(advice) => {
                reader.complain(span, format!("node.id: {advice}"));
                return Err(reader.finish());
            }
        }
    }

    check(&config, &mut reader);
    if reader.errors.is_empty() { Ok(config) } else { Err(reader.finish()) }
}

/// Names a character that a word processor or a web page has put in place of TOML's own, on the line with `offset`.
fn look_alike_near(text: &str, offset: usize) -> Option<String> {
    let start = text.get(..offset)?.rfind('\n').map_or(0, |at| at + 1);
    let line = text[start..].lines().next()?;
    // Within quotes and comments, any character is allowed.
    let mut syntax =
        line.split(['"', '\'']).step_by(2).flat_map(str::chars).take_while(|letter| *letter != '#');

    syntax.find_map(|letter| {
        let advice = match letter {
            '\u{a0}' | '\u{2007}' | '\u{202f}' => "is a no-break space; type a plain space",
            '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' | '\u{ad}' => "is invisible; remove it",
            '\u{2018}'..='\u{201f}' | '\u{ab}' | '\u{bb}' => "is a typographic quote; type a plain one",
            _ if letter.is_whitespace() && !letter.is_ascii() => "is a special space; type a plain one",
            _ => return None,
        };
        Some(format!("the character U+{:04X} {advice}", u32::from(letter)))
    })
}

/// Collects key positions and errors while a file is parsed.
pub(crate) struct Reader<'a> {
    text: &'a str,
    file: &'a Path,
    base: &'a Path,
    /// The byte range of each key, by dotted name.
    spans: HashMap<String, Range<usize>>,
    errors: Vec<ConfigError>,
}

impl<'a> Reader<'a> {
    fn new(text: &'a str, file: &'a Path) -> Self {
        let base = file.parent().unwrap_or(Path::new(""));
        Self { text, file, base, spans: HashMap::new(), errors: Vec::new() }
    }

    /// The directory against which relative paths are resolved.
    pub(crate) fn base(&self) -> &Path {
        self.base
    }

    pub(crate) fn record_span(&mut self, path: &str, span: Range<usize>) {
        self.spans.insert(path.to_owned(), span);
    }

    /// Whether the file sets this key.
    pub(crate) fn has(&self, path: &str) -> bool {
        self.spans.contains_key(path)
    }

    /// Whether an error has already been reported on this key's line.
    pub(crate) fn has_error(&self, path: &str) -> bool {
        let line =
            |span: &Range<usize>| self.text.get(..span.start).unwrap_or_default().matches('\n').count() + 1;
        self.spans.get(path).is_some_and(|span| self.errors.iter().any(|error| error.line == line(span)))
    }

    pub(crate) fn complain(&mut self, span: Range<usize>, message: String) {
        let before = self.text.get(..span.start).unwrap_or(self.text);
        let line_start = before.rfind('\n').map_or(0, |newline| newline + 1);
        self.errors.push(ConfigError {
            file: self.file.to_owned(),
            line: before.matches('\n').count() + 1,
            column: before.get(line_start..).unwrap_or_default().chars().count() + 1,
            message,
        });
    }

    /// Reports an error at the key with this dotted name. If the file does not set the key, uses the nearest
    /// enclosing table.
    pub(crate) fn complain_at(&mut self, path: &str, message: impl Into<String>) {
        let mut known = path;
        while !self.spans.contains_key(known) {
            match known.rsplit_once('.') {
                Some((above, _)) => known = above,
                None => break,
            }
        }
        let span = self.spans.get(known).cloned().unwrap_or(0..0);
        self.complain(span, format!("{path}: {}", message.into()));
    }

    pub(crate) fn unknown_key(&mut self, span: Range<usize>, name: &str, path: &str, known: &[&str]) {
        let (kind, place) = match path {
            "" => ("section", String::new()),
            path => ("key", format!(" in [{path}]")),
        };
        let advice = match nearest(name, known.iter().copied()) {
            Some(near) => format!("did you mean {near}?"),
            None => format!("expected one of {}", known.join(", ")),
        };
        self.complain(span, format!("unknown {kind} {name}{place}; {advice}"));
    }

    fn finish(mut self) -> Vec<ConfigError> {
        self.errors.sort_by_key(|error| (error.line, error.column));
        self.errors
    }
}

#[cfg(test)]
mod tests;

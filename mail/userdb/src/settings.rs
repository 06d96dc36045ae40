//! The settings of one database, from a Dovecot `*.conf.ext` file and from Roost's own keys.
//!
//! A driver takes the settings that it knows. Any that remain are an error, so none is silently ignored.

use std::collections::BTreeMap;
use std::path::Path;

use auth::Scheme;
use auth::passdb::{ExternalOptions, SecretText, decode_text};

use crate::{ReadFile, SettingsError};

const INCLUDE_DEPTH_MAX: usize = 8;

#[derive(Default)]
pub(crate) struct Settings {
    values: BTreeMap<String, String>,
    /// The servers of Roost's `url` key.
    pub(crate) urls: Vec<String>,
}

impl Settings {
    pub(crate) fn load(options: &ExternalOptions, read: ReadFile<'_>) -> Result<Self, SettingsError> {
        let mut settings = Self::default();
        if let Some(file) = &options.dovecot_file {
            settings.read_file(file, read, 0)?;
        }
        for (key, value) in &options.settings {
            let value = match value {
                SecretText::Inline(text) => text.clone(),
                SecretText::File(file) => read_text(file, read)?.trim().to_owned(),
                SecretText::Environment(name) => std::env::var(name).map_err(|_| {
                    SettingsError::invalid(key, format!("the environment variable {name} is not set"))
                })?,
            };
            if *key == "url" {
                settings.urls.push(value);
            } else {
                settings.values.insert((*key).to_owned(), value);
            }
        }
        Ok(settings)
    }

    /// Takes a setting. An empty value is the same as none.
    pub(crate) fn take(&mut self, key: &str) -> Option<String> {
        self.values.remove(key).filter(|value| !value.is_empty())
    }

    /// Takes a setting, which may be empty.
    pub(crate) fn take_or(&mut self, key: &str, default: &str) -> String {
        self.values.remove(key).unwrap_or_else(|| default.to_owned())
    }

    /// Takes a setting that has one of the listed values. The first is the default.
    pub(crate) fn choice<T: Copy>(
        &mut self,
        key: &'static str,
        choices: &[(&str, T)],
    ) -> Result<T, SettingsError> {
        let value = self.take(key);
        let found = choices
            .iter()
            .find(|(name, _)| value.as_ref().is_none_or(|value| value.eq_ignore_ascii_case(name)));
        found.map(|(_, choice)| *choice).ok_or_else(|| {
            let names: Vec<_> = choices.iter().map(|(name, _)| *name).collect();
            SettingsError::invalid(key, format!("the supported values are: {}", names.join(", ")))
        })
    }

    pub(crate) fn flag(&mut self, key: &'static str) -> Result<bool, SettingsError> {
        self.choice(key, &[("no", false), ("yes", true)])
    }

    pub(crate) fn scheme(&mut self, default: &str) -> Result<Scheme, SettingsError> {
        let name = self.take_or("default_pass_scheme", default);
        Scheme::from_name(&name)
            .ok_or_else(|| SettingsError::invalid("default_pass_scheme", format!("unknown scheme {name}")))
    }

    /// Drops settings that only tune Dovecot itself.
    pub(crate) fn ignore(&mut self, keys: &[&str]) {
        self.values.retain(|key, _| !keys.contains(&key.as_str()));
    }

    pub(crate) fn finish(self) -> Result<(), SettingsError> {
        let unused = self.values.into_iter().find(|(_, value)| !value.is_empty());
        unused.map_or(Ok(()), |(key, _)| Err(SettingsError::Unsupported(key)))
    }

    fn read_file(&mut self, file: &Path, read: ReadFile<'_>, depth: usize) -> Result<(), SettingsError> {
        for (line, text) in logical_lines(&read_text(file, read)?) {
            let syntax = |why| SettingsError::Syntax { file: file.to_owned(), line, why };
            if let Some(included) = text.strip_prefix("!include ") {
                if depth == INCLUDE_DEPTH_MAX {
                    return Err(syntax("!include is nested too deeply"));
                }
                self.read_file(&file.with_file_name(included.trim()), read, depth + 1)?;
                continue;
            }
            let is_key = |key: &str| key.trim().chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
            let pair = text.split_once('=').filter(|(key, _)| is_key(key));
            let (key, value) =
                pair.ok_or_else(|| syntax("expected `key = value`; end a line with \\ to continue it"))?;
            self.values.insert(key.trim().to_ascii_lowercase(), unquote(value.trim()));
        }
        Ok(())
    }
}

fn read_text(file: &Path, read: ReadFile<'_>) -> Result<String, SettingsError> {
    let bytes = read(file)?;
    if bytes.contains(&0) {
        let why = "the file is binary or in UTF-16: save it as UTF-8";
        return Err(SettingsError::Syntax { file: file.to_owned(), line: 1, why });
    }
    Ok(decode_text(bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&bytes)))
}

/// Removes comments and joins continued lines. Returns each line with the number of its first part.
fn logical_lines(text: &str) -> Vec<(usize, String)> {
    let (mut lines, mut continues) = (Vec::<(usize, String)>::new(), false);
    let physical =
        text.split(if text.contains('\n') { '\n' } else { '\r' }).map(|line| without_comment(line).trim());
    for (number, line) in (1..).zip(physical).filter(|(_, line)| !line.is_empty()) {
        let content = line.strip_suffix('\\').unwrap_or(line).trim_end();
        match lines.last_mut().filter(|_| continues) {
            Some((_, joined)) => joined.extend([" ", content]),
            None => lines.push((number, content.to_owned())),
        }
        continues = line.ends_with('\\');
    }
    lines
}

fn without_comment(line: &str) -> &str {
    let (mut quote, mut characters) = (None, line.char_indices());
    while let Some((at, character)) = characters.next() {
        match (quote, character) {
            (None, '#') => return &line[..at],
            (None, '\'' | '"') => quote = Some(character),
            (Some(_), '\\') => _ = characters.next(),
            (Some(open), _) if open == character => quote = None,
            _ => {}
        }
    }
    line
}

/// Removes the quotes around a whole value, and the backslash escapes inside them.
pub(crate) fn unquote(value: &str) -> String {
    let inside = ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote));
    let Some(mut characters) = inside.map(str::chars) else { return value.to_owned() };
    std::iter::from_fn(|| characters.next().and_then(|c| if c == '\\' { characters.next() } else { Some(c) }))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(bytes: &[u8]) -> Result<BTreeMap<String, String>, SettingsError> {
        let mut settings = Settings::default();
        settings.read_file(Path::new("sql.conf"), &|_| Ok(bytes.to_vec()), 0).map(|()| settings.values)
    }

    #[test]
    fn a_file_reads_the_same_however_it_was_saved() {
        let text = "# it's a comment\nConnect = \"a#\\\"é\" # why\nquery=SELECT \\ \n# old, \\\n  '#' \\\n  FROM t\n";
        let expected = [("connect", "a#\"é"), ("query", "SELECT '#' FROM t")];
        let expected = BTreeMap::from(expected.map(|(key, value)| (key.to_owned(), value.to_owned())));
        for saved in
            [text.to_owned(), text.replace('\n', "\r\n"), text.replace('\n', "\r"), format!("\u{feff}{text}")]
        {
            assert_eq!(parse(saved.as_bytes()).unwrap(), expected);
        }
        assert_eq!(parse(&text.chars().map(|c| c as u8).collect::<Vec<_>>()).unwrap(), expected);
    }

    #[test]
    fn errors_name_the_line_and_the_cause() {
        let error = |bytes| parse(bytes).unwrap_err().to_string();
        assert!(error(b"query = SELECT 1\nWHERE active = 1").starts_with("sql.conf:2: expected"));
        assert!(error(b"\xff\xfea\0").contains("UTF-16"));
        assert!(error(b"!include sql.conf").contains("nested too deeply"));
    }
}

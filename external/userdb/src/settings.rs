//! The settings of one database, from a Dovecot `*.conf.ext` file and from Roost's own keys.
//!
//! A driver takes the settings that it knows. Any that remain are an error, so none is silently ignored.

use std::collections::BTreeMap;
use std::path::Path;

use auth::Scheme;
use auth::passdb::SecretText;
use dovecot_conf::{Block, read_extension, read_value};

use crate::{ReadFile, SettingsError};

#[derive(Default)]
pub(crate) struct Settings {
    values: BTreeMap<String, String>,
    /// The servers of Roost's `url` key.
    pub(crate) urls: Vec<String>,
    /// The blocks of the file, such as `map { }`.
    pub(crate) blocks: Block,
}

/// Resolves "file:PATH" and "env:NAME" in the value of `key`.
pub fn read_secret(key: &str, value: &SecretText, read: ReadFile<'_>) -> Result<String, SettingsError> {
    Ok(match value {
        SecretText::Inline(text) => text.clone(),
        SecretText::File(file) => read_value(file, read)?,
        SecretText::Environment(name) => std::env::var(name).map_err(|_| {
            SettingsError::invalid(key, format!("the environment variable {name} is not set"))
        })?,
    })
}

impl Settings {
    pub(crate) fn load(
        file: Option<&Path>,
        overrides: &[(String, SecretText)],
        read: ReadFile<'_>,
    ) -> Result<Self, SettingsError> {
        let mut settings = Self::default();
        if let Some(file) = file {
            settings.blocks = read_extension(file, read)?;
            settings.values = std::mem::take(&mut settings.blocks.settings).into_iter().collect();
        }

        for (key, value) in overrides {
            let value = read_secret(key, value, read)?;
            if *key == "url" {
                settings.urls.push(value);
            } else {
                settings.values.insert(key.clone(), value);
            }
        }

        if let Some(connect) = settings.values.get_mut("connect") {
            *connect = crate::sql::connect::with_option_file(connect, read)?;
        }
        Ok(settings)
    }

    /// Takes a setting. An empty value is the same as none.
    pub(crate) fn take(&mut self, key: &str) -> Option<String> {
        self.values.remove(key).filter(|value| !value.is_empty())
    }

    pub(crate) fn has(&self, key: &str) -> bool {
        self.values.get(key).is_some_and(|value| !value.is_empty())
    }

    pub(crate) fn take_all(&mut self) -> BTreeMap<String, String> {
        std::mem::take(&mut self.values)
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
        if let Some(block) = self.blocks.blocks.into_iter().find(|block| !block.settings.is_empty()) {
            return Err(SettingsError::Unsupported(block.kind));
        }
        if let Some((key, _)) = self.values.into_iter().find(|(_, value)| !value.is_empty()) {
            return Err(SettingsError::Unsupported(key));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(bytes: &[u8]) -> Result<BTreeMap<String, String>, SettingsError> {
        Settings::load(Some(Path::new("sql.conf")), &[], &|_| Ok(bytes.to_vec()))
            .map(|settings| settings.values)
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

        let utf16: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(parse(&utf16).unwrap(), expected);
        assert_eq!(parse(&[b"# caf\xe9\n", text.as_bytes()].concat()).unwrap(), expected);
    }

    #[test]
    fn errors_name_the_line_and_the_cause() {
        let error = |bytes| parse(bytes).unwrap_err().to_string();
        assert!(error(b"query = SELECT 1\nWHERE active = 1").starts_with("sql.conf:2: expected"));
        assert!(error(b"a = b # caf\xe9\nc = caf\xe9").starts_with("sql.conf:2: this line is not UTF-8"));
        assert!(error(b"a\0=\0b\0").starts_with("sql.conf:1: this line is not UTF-8"));
        assert!(error(b"!include sql.conf").contains("nested too deeply"));
    }
}

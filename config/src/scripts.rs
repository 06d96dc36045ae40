//! The locations of Sieve scripts.

use std::path::{Path, PathBuf};

use toml::de::DeValue;

use crate::named::Reference;
use crate::user_path::{Scope, UserPath};
use crate::value::{Value, ValueKind, quoted};

/// Where one of the operator's scripts comes from. A path can name a file or a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScriptSource {
    /// The node does not start without it.
    Required(PathBuf),
    /// A path with variables, or one written as `optional:PATH`.
    Optional(UserPath),
    /// `dict:DICT;name=SCRIPT`
    Dict { dict: String, script: String },
}

impl Value for ScriptSource {
    const KIND: ValueKind = ValueKind::Script;

    fn read(value: &DeValue<'_>, base: &Path) -> Result<Self, String> {
        let text = String::read(value, base)?;
        if let Some(rest) = text.strip_prefix("dict:") {
            let (dict, script) = rest.split_once(";name=").unwrap_or((rest, "default"));
            return Ok(Self::Dict { dict: dict.to_owned(), script: script.to_owned() });
        }
        if let Some(path) = text.strip_prefix("optional:") {
            return UserPath::below(base, path).map(Self::Optional);
        }
        match UserPath::below(base, &text) {
            Ok(path) if path.fixed().is_none() => Ok(Self::Optional(path)),
            Ok(_) | Err(_) => PathBuf::read(value, base).map(Self::Required),
        }
    }

    fn toml(&self) -> Option<String> {
        match self {
            Self::Required(path) => path.toml(),
            Self::Optional(path) => format!("optional:{}", path.text()).toml(),
            Self::Dict { dict, script } => format!("dict:{dict};name={script}").toml(),
        }
    }

    fn references(&self) -> Vec<Reference<'_>> {
        vec![Reference::Sieve(self)]
    }
}

/// Where Dovecot kept a user's own scripts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PersonalScripts {
    pub directory: UserPath,
    /// The active script, or a link to it.
    pub active: UserPath,
}

impl PersonalScripts {
    /// Parses Dovecot's `sieve` setting: `file:DIRECTORY;active=LINK`, or only one of the two paths.
    pub fn parse(text: &str, defaults: Option<&Self>) -> Result<Self, String> {
        let mut parts = text.strip_prefix("file:").unwrap_or(text).split(';');
        let first = parts.next();
        let active = parts.find_map(|option| option.strip_prefix("active="));
        let is_link = active.is_none() && first.is_some_and(|path| path.ends_with(".sieve"));
        let (directory, active) = if is_link { (None, first) } else { (first, active) };
        let defaults =
            defaults.map_or(("~/sieve", "~/.dovecot.sieve"), |of| (of.directory.text(), of.active.text()));
        let path = |text| UserPath::parse(text, Scope::OneUser);
        Ok(Self {
            directory: path(directory.unwrap_or(defaults.0))?,
            active: path(active.unwrap_or(defaults.1))?,
        })
    }
}

impl Value for PersonalScripts {
    fn read(value: &DeValue<'_>, base: &Path) -> Result<Self, String> {
        Self::parse(&String::read(value, base)?, None)
    }

    fn toml(&self) -> Option<String> {
        Some(quoted(&format!("file:{};active={}", self.directory.text(), self.active.text())))
    }
}

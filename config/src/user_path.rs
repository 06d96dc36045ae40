//! Paths with Dovecot's variables, such as `~/sieve` or `/var/mail/%d/%n`.

use std::path::{Path, PathBuf};

use auth::variables::{Template, TemplatePart};
use toml::de::DeValue;

use crate::value::{Value, quoted};

/// A path template that is expanded for each user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserPath {
    /// The text, with `~` for any spelling of the home.
    text: String,
    template: Template,
}

/// The users that a path applies to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// The path must be different for each user.
    AllUsers,
    /// The path needs no variable.
    OneUser,
}

/// The only path that may leave the home. Some installations keep the home inside the Maildir.
const HOME_PARENT: &str = "~/..";

impl UserPath {
    /// Expands the template for a user. Returns `None` if the user name would escape its directory.
    pub fn expand(&self, home: &Path, user: &str) -> Option<PathBuf> {
        if self.text == HOME_PARENT {
            return home.parent().map(Path::to_owned);
        }
        let expand = |part: &TemplatePart| match part {
            TemplatePart::Text(text) => Some(text.clone()),
            TemplatePart::Variable(variable) => Some(variable.filtered(user.to_owned()))
                .filter(|value| !value.contains('/') && value != "." && value != ".."),
        };
        let path: String = self.template.0.iter().map(expand).collect::<Option<_>>()?;
        let path = path
            .strip_prefix('~')
            .map_or_else(|| PathBuf::from(&path), |rest| home.join(rest.trim_start_matches('/')));
        Some(path.components().collect())
    }

    /// The path, if it is the same for all users.
    pub fn fixed(&self) -> Option<PathBuf> {
        if self.text.starts_with('~') || self.template.sources().next().is_some() {
            return None;
        }
        self.expand(Path::new(""), "")
    }

    /// The longest path that contains this one for every user. `None` for a path in the home.
    pub fn common_prefix(&self) -> Option<PathBuf> {
        let Some(TemplatePart::Text(start)) = self.template.0.first() else { return None };
        if start.starts_with('~') {
            return None;
        }
        self.fixed().or_else(|| Some(start.rsplit_once('/')?.0.into()))
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    pub(crate) fn parse(text: &str, scope: Scope) -> Result<Self, String> {
        let path = Self::unchecked(text)?;
        let long = "a".repeat(64);
        let [one, other] = [1, 2].map(|number| {
            path.template.expand(|variable| {
                if variable.is_short_hash() {
                    String::new()
                } else {
                    variable.filtered(format!("{long}{number}@domain"))
                }
            })
        });
        let is_apart = match path.text.strip_prefix('~') {
            Some(rest) => {
                path.text == HOME_PARENT
                    || ((rest.is_empty() || rest.starts_with('/'))
                        && !rest.split('/').any(|level| level == ".."))
            }
            None => text.starts_with('/') && (scope == Scope::OneUser || one != other),
        };

        if !is_apart || text.contains(['\n', '\0']) {
            return Err(format!(
                "{text:?} does not give each account its own directory; use a path below ~/, or \
                 an absolute path containing %u or %n"
            ));
        }
        Ok(path)
    }

    /// Parses a path that may be relative to the configuration's directory.
    pub(crate) fn below(base: &Path, text: &str) -> Result<Self, String> {
        let path = Self::unchecked(text)?;
        if path.text.starts_with(['~', '/']) {
            return Self::parse(text, Scope::OneUser);
        }
        Self::unchecked(&Path::new(&base.to_string_lossy().replace('%', "%%")).join(text).to_string_lossy())
    }

    fn unchecked(text: &str) -> Result<Self, String> {
        let in_home = ["%h", "%Lh", "%{home}"].iter().find_map(|home| text.strip_prefix(home));
        let text = in_home
            .map_or_else(|| text.to_owned(), |rest| format!("~{rest}"))
            .trim_end_matches('/')
            .to_owned();
        let template = Template::of_user(&text).ok_or_else(|| {
            format!(
                "{text} has a variable that is not known: write %u, %n or %d, or name each home in the \
                 user database and write ~"
            )
        })?;
        Ok(Self { text, template })
    }
}

impl Value for UserPath {
    fn read(value: &DeValue<'_>, base: &Path) -> Result<Self, String> {
        Self::below(base, &String::read(value, base)?)
    }

    fn toml(&self) -> Option<String> {
        Some(quoted(&self.text))
    }
}

//! `mail.location`: Dovecot's `mail_location`, which says where the store of an account lies that is there already.
//!
//! Invariants
//! - Every option is served, or means nothing to a reader of the store, or is refused with what to do instead.
//! - No two accounts have one path, and no user's name leads out of the place that is meant for it.

use std::path::{Path, PathBuf};

use toml::de::DeValue;

use crate::value::{MailFormat, Value, quoted};

const EXAMPLE: &str = "write it as Dovecot's mail_location, such as \"maildir:~/Maildir:LAYOUT=fs\"";
/// Of caches, locks and Dovecot's own ways; names in UTF-8 are recognised.
const WITHOUT_MEANING: [&str; 7] =
    ["INDEXCACHE", "VOLATILEDIR", "ITERINDEX", "NO-NOSELECT", "NO-FS-VALIDATION", "ALTNOCHECK", "UTF-8"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MailLocation {
    /// As it was written.
    text: String,
    pub driver: MailFormat,
    pub root: UserPath,
    pub layout: Option<MailLayout>,
    /// `ALT=`
    pub alternative: Option<UserPath>,
}

/// `LAYOUT=`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MailLayout {
    MaildirPlusPlus,
    Fs,
    Index,
}

/// A path that is another for each user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserPath {
    is_in_home: bool,
    parts: Vec<Part>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    Text(String),
    /// So many characters of it at most.
    Variable {
        of: Variable,
        width: Option<usize>,
        is_lower: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Variable {
    User,
    Local,
    Domain,
}

/// To whom a location applies.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    AllUsers,
    OneUser,
}

impl MailLocation {
    /// The location in one user's entry (`userdb_mail`). Its paths need no variable.
    pub fn of_user(text: &str) -> Result<Self, String> {
        Self::parse(text, Scope::OneUser)
    }

    fn parse(text: &str, scope: Scope) -> Result<Self, String> {
        let mut fields = text.split(':');
        let driver =
            match fields.next().unwrap_or_default() {
                "maildir" => MailFormat::Maildir,
                "mdbox" => MailFormat::Mdbox,
                "sdbox" | "dbox" => MailFormat::Sdbox,
                "mbox" => return Err(
                    "an mbox is not served in place: leave this out, and bring each over with `roost adopt`"
                        .to_owned(),
                ),
                other => return Err(format!("{other:?} is not maildir, mdbox or sdbox; {EXAMPLE}")),
            };
        let path = fields.next().ok_or_else(|| format!("it has no path; {EXAMPLE}"))?;
        if driver != MailFormat::Maildir && Path::new(path).ends_with("Maildir") {
            return Err("a directory called Maildir is taken for one: rename the stores, and name them here"
                .to_owned());
        }
        let root = UserPath::parse(path, scope)?;
        let mut location = Self { text: text.to_owned(), driver, root, layout: None, alternative: None };
        for option in fields {
            location.take(option, scope)?;
        }
        Ok(location)
    }

    fn take(&mut self, option: &str, scope: Scope) -> Result<(), String> {
        let is_maildir = self.driver == MailFormat::Maildir;
        match option.split_once('=').unwrap_or((option, "")) {
            ("LAYOUT", "maildir++") if is_maildir => self.layout = Some(MailLayout::MaildirPlusPlus),
            ("LAYOUT", "fs") => self.layout = Some(MailLayout::Fs),
            ("LAYOUT", "index") => self.layout = Some(MailLayout::Index),
            ("ALT", path) if !is_maildir => self.alternative = Some(UserPath::parse(path, scope)?),
            ("INDEX", "MEMORY") if is_maildir => {}
            ("DIRNAME", "dbox-Mails") | ("MAILBOXDIR", "mailboxes") if !is_maildir => {}
            ("INDEX" | "CONTROL" | "INBOX", path)
                if UserPath::parse(path, scope).as_ref() == Ok(&self.root) => {}
            ("INDEX" | "CONTROL" | "LISTINDEX" | "SUBSCRIPTIONS", _) => {
                return Err(format!(
                    "{option} is not served, and UIDs, flags or subscriptions would be lost without it: copy those files back beside \
                     the mail, and leave it out"
                ));
            }
            (name, _) if WITHOUT_MEANING.contains(&name) => {}
            _ => {
                return Err(format!(
                    "{option} is not served with {}: leave this key out, and bring the accounts over by IMAP with `roost dsync`",
                    self.driver.name()
                ));
            }
        }
        Ok(())
    }
}

impl Value for MailLocation {
    fn read(value: &DeValue<'_>, base: &Path) -> Result<Self, String> {
        Self::parse(&String::read(value, base)?, Scope::AllUsers)
    }

    fn toml(&self) -> Option<String> {
        Some(quoted(&self.text))
    }
}

impl UserPath {
    /// The path of a user. `None`: his name would lead elsewhere.
    pub fn of(&self, home: &Path, user: &str) -> Option<PathBuf> {
        let (local, domain) = user.rsplit_once('@').unwrap_or((user, ""));
        let mut path = String::new();
        for part in &self.parts {
            match part {
                Part::Text(text) => path.push_str(text),
                Part::Variable { of, width, is_lower } => {
                    let value = match of {
                        Variable::User => user,
                        Variable::Local => local,
                        Variable::Domain => domain,
                    };
                    let value: String = value.chars().take(width.unwrap_or(usize::MAX)).collect();
                    if value.contains('/') || matches!(value.as_str(), "." | "..") {
                        return None;
                    }
                    path.push_str(&if *is_lower { value.to_lowercase() } else { value });
                }
            }
        }
        let path = if self.is_in_home { home.join(path.trim_start_matches('/')) } else { path.into() };
        Some(path.components().collect())
    }

    fn parse(text: &str, scope: Scope) -> Result<Self, String> {
        let in_home = ["~", "%h", "%{home}"].iter().find_map(|home| text.strip_prefix(home));
        let in_home = in_home.filter(|rest| rest.is_empty() || rest.starts_with('/'));
        let (mut rest, mut parts) = (in_home.unwrap_or(text).trim_end_matches('/'), Vec::new());
        while let Some((before, after)) = rest.split_once('%') {
            let unknown = || {
                format!(
                    "{text} has a variable that is not known: write %u, %n or %d, or name each home in the user database and write ~"
                )
            };
            let (variable, behind) = Part::variable(after).ok_or_else(unknown)?;
            parts.extend([Part::Text(before.to_owned()), variable]);
            rest = behind;
        }
        parts.push(Part::Text(rest.to_owned()));
        let is_own = |part: &Part| {
            matches!(part, Part::Variable { of: Variable::User | Variable::Local, width: None, .. })
        };
        let is_apart = match in_home {
            Some(rest) => !rest.split('/').any(|level| level == ".."),
            None => text.starts_with('/') && (scope == Scope::OneUser || parts.iter().any(is_own)),
        };
        if !is_apart || text.contains(['\n', '\0']) {
            return Err(format!(
                "{text:?} is no place of one account: write a path below ~/, or one from the root with %u or %n in it"
            ));
        }
        Ok(Self { is_in_home: in_home.is_some(), parts })
    }
}

impl Part {
    /// What stands behind a `%`, and what follows it.
    fn variable(text: &str) -> Option<(Self, &str)> {
        let digits = text.find(|letter: char| !letter.is_ascii_digit())?;
        let (width, text) = text.split_at(digits);
        let (is_lower, text) = text.strip_prefix('L').map_or((false, text), |text| (true, text));
        let (name, rest) = match text.strip_prefix('{') {
            Some(long) => long.split_once('}')?,
            None => text.split_at_checked(1)?,
        };
        let of = match name {
            "u" | "user" => Variable::User,
            "n" | "username" => Variable::Local,
            "d" | "domain" => Variable::Domain,
            _ => return None,
        };
        Some((Self::Variable { of, width: width.parse().ok(), is_lower }, rest))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_made_of_home_and_name_as_dovecot_makes_them() {
        let of = |path: &str, user| {
            UserPath::parse(path, Scope::AllUsers).unwrap().of(Path::new("/home/ada"), user)
        };
        for (path, wanted) in [
            ("~", "/home/ada"),
            ("%h/a/b/", "/home/ada/a/b"),
            ("/var/%d/%1Ln/%n", "/var/example.org/a/Ada"),
            ("/var/%L{user}.d", "/var/ada@example.org.d"),
        ] {
            assert_eq!(of(path, "Ada@example.org"), Some(wanted.into()), "{path}");
        }
        assert_eq!((of("/var/%n", "..@example.org"), of("/var/%u", "a/b")), (None, None));
    }

    #[test]
    fn only_what_cannot_be_served_is_refused() {
        let served = MailLocation::parse(
            "dbox:~/box:LAYOUT=index:ALT=/old/%u:INDEX=%h/box:VOLATILEDIR=/tmp/%2.256Nu",
            Scope::AllUsers,
        )
        .unwrap();
        assert_eq!((served.driver, served.layout), (MailFormat::Sdbox, Some(MailLayout::Index)));
        assert_eq!(served.alternative.unwrap().of(Path::new(""), "ada"), Some("/old/ada".into()));
        for (text, advice) in [
            ("mbox:~/mail", "roost adopt"),
            ("~/Maildir", "such as"),
            ("maildir:/var/mail/%d", "%u or %n"),
            ("maildir:~/../all", "below ~/"),
            ("maildir:/var/%2Hu/%u", "not known"),
            ("mdbox:~/Maildir", "rename"),
            ("mdbox:~/mdbox:INDEX=/fast/%u", "beside the mail"),
            ("maildir:~/Maildir:DIRNAME=x", "roost dsync"),
        ] {
            let said = MailLocation::parse(text, Scope::AllUsers).unwrap_err();
            assert!(said.contains(advice), "{text}: {said}");
        }
    }
}

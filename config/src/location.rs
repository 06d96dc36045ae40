//! Parses `mail.location`, which locates existing stores using the syntax of Dovecot's `mail_location`.
//!
//! Invariants:
//! - Every Dovecot option is either supported, ignored because it does not affect reading the store, or
//!   refused with advice.
//! - No two accounts share a path, and a user name cannot escape its directory.

use std::path::Path;

use toml::de::DeValue;

use crate::user_path::{Scope, UserPath};
use crate::value::{MailFormat, Value, quoted};

const EXAMPLE: &str = "write it as Dovecot's mail_location, such as \"maildir:~/Maildir:LAYOUT=fs\"";
/// Options that concern only Dovecot's caches, locks and internals. `UTF-8` is not needed because such names
/// are detected automatically.
const IGNORED_OPTIONS: [&str; 8] = [
    "INDEXPVT",
    "INDEXCACHE",
    "VOLATILEDIR",
    "ITERINDEX",
    "NO-NOSELECT",
    "NO-FS-VALIDATION",
    "ALTNOCHECK",
    "UTF-8",
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MailLocation {
    /// The original text of the setting.
    text: String,
    /// For mbox, this is the format that new mail has by default.
    pub driver: MailFormat,
    /// The file that holds INBOX. It is set only for mbox.
    pub mbox_inbox: Option<UserPath>,
    /// The name of a Maildir's directory that holds INBOX, from `INBOX=`, unless that is the root itself.
    pub inbox_directory: Option<String>,
    pub root: UserPath,
    pub layout: Option<MailLayout>,
    /// Alternative storage, from `ALT=`.
    pub alternative: Option<UserPath>,
    /// The directory of Dovecot's indexes, from `INDEX=`, if they are not beside the mail.
    pub index: Option<UserPath>,
    /// The directory of a Maildir's UID lists, keywords and subscriptions, from `CONTROL=`.
    pub control: Option<UserPath>,
    /// The file with the mailbox names of `LAYOUT=index`, from `LISTINDEX=`.
    pub list_index: Option<UserPath>,
}

/// Directory layout of a store, from `LAYOUT=`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MailLayout {
    MaildirPlusPlus,
    Fs,
    Index,
}

impl MailLocation {
    /// Parses the location in one user's entry (`userdb_mail`). Its paths need no variable.
    pub fn of_user(text: &str) -> Result<Self, String> {
        Self::parse(text, Scope::OneUser)
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    fn parse(text: &str, scope: Scope) -> Result<Self, String> {
        let mut fields = text.split(':');
        let name = fields.next().unwrap_or_default().to_ascii_lowercase();
        let driver = match name.as_str() {
            "maildir" | "mbox" => MailFormat::Maildir,
            "mdbox" => MailFormat::Mdbox,
            "sdbox" | "dbox" => MailFormat::Sdbox,
            other => return Err(format!("{other:?} is not maildir, mdbox, sdbox or mbox; {EXAMPLE}")),
        };

        let path = fields.next().ok_or_else(|| format!("the location has no path; {EXAMPLE}"))?;
        let root = UserPath::parse(path, scope)?;
        let mbox_inbox = if name == "mbox" {
            Some(UserPath::parse(&format!("{}/inbox", path.trim_end_matches('/')), scope)?)
        } else {
            None
        };

        let mut location = Self {
            mbox_inbox,
            inbox_directory: None,
            text: text.to_owned(),
            driver,
            root,
            layout: None,
            alternative: None,
            index: None,
            control: None,
            list_index: None,
        };
        // The meaning of other options depends on the layout.
        let (layouts, others): (Vec<_>, Vec<_>) = fields.partition(|option| option.starts_with("LAYOUT="));
        for option in layouts.into_iter().chain(others) {
            location.apply_option(option, scope)?;
        }
        Ok(location)
    }

    fn name_below_root(&self, path: &str, scope: Scope) -> Result<String, String> {
        let is_plain = self.layout.is_none_or(|layout| layout == MailLayout::MaildirPlusPlus);
        let is_usable =
            |name: &&str| is_plain && !name.contains('%') && !name.trim_start_matches('.').is_empty();
        if let Some(name) = self.child_of_root(path, scope).filter(is_usable) {
            return Ok(name.to_owned());
        }
        Err(format!(
            "INBOX={path} must be directly inside a Maildir++; move it there, or migrate the accounts over IMAP \
             with `roost dsync`"
        ))
    }

    /// The last level of a path that is directly inside the root.
    fn child_of_root<'a>(&self, path: &'a str, scope: Scope) -> Option<&'a str> {
        let (parent, name) = path.trim_end_matches('/').rsplit_once('/')?;
        (UserPath::parse(parent, scope).as_ref() == Ok(&self.root)).then_some(name)
    }

    fn apply_option(&mut self, option: &str, scope: Scope) -> Result<(), String> {
        let is_maildir = self.driver == MailFormat::Maildir;
        match option.split_once('=').unwrap_or((option, "")) {
            ("INBOX", path) if self.mbox_inbox.is_some() => {
                self.mbox_inbox = Some(UserPath::parse(path, scope)?)
            }
            ("LAYOUT", layout) if self.mbox_inbox.is_some() && layout != "fs" => {
                return Err(format!(
                    "{option} is not supported with mbox; migrate the accounts over IMAP with `roost dsync`"
                ));
            }
            ("LAYOUT", "maildir++") if is_maildir => self.layout = Some(MailLayout::MaildirPlusPlus),
            ("LAYOUT", "fs") => self.layout = Some(MailLayout::Fs),
            ("LAYOUT", "index") => self.layout = Some(MailLayout::Index),
            ("ALT", path) if !is_maildir => self.alternative = Some(UserPath::parse(path, scope)?),
            ("DIRNAME", "dbox-Mails") | ("MAILBOXDIR", "mailboxes") if !is_maildir => {}
            ("INDEX" | "CONTROL" | "INBOX", path)
                if UserPath::parse(path, scope).as_ref() == Ok(&self.root) => {}
            // Adoption takes a directory of this name for INBOX anyway.
            ("INBOX", path)
                if is_maildir
                    && self.layout == Some(MailLayout::Fs)
                    && self
                        .child_of_root(path, scope)
                        .is_some_and(|name| name.eq_ignore_ascii_case("INBOX")) => {}
            ("INBOX", path) if is_maildir => {
                self.inbox_directory = Some(self.name_below_root(path, scope)?);
                self.layout.get_or_insert(MailLayout::MaildirPlusPlus);
            }
            // A Maildir's UIDs and flags are not in its index, so it can do without one.
            ("INDEX", path) if is_maildir => self.index = UserPath::parse(path, scope).ok(),
            ("INDEX", path) => self.index = Some(UserPath::parse(path, scope)?),
            ("CONTROL", path) if self.mbox_inbox.is_none() => {
                self.control = Some(UserPath::parse(path, scope)?)
            }
            ("LISTINDEX", path) if self.layout == Some(MailLayout::Index) => {
                self.list_index = Some(UserPath::parse(path, scope)?)
            }
            // With other layouts, it is a cache.
            ("LISTINDEX", _) => {}
            ("CONTROL" | "SUBSCRIPTIONS", _) => {
                return Err(format!(
                    "{option} is not supported, and ignoring it would lose subscriptions; copy that \
                     file back beside the mail and remove the option"
                ));
            }
            (name, _) if IGNORED_OPTIONS.contains(&name) => {}
            _ => {
                return Err(format!(
                    "{option} is not supported with {}; remove this key and migrate the accounts \
                     over IMAP with `roost dsync`",
                    self.text.split(':').next().unwrap_or_default()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_expand_as_in_dovecot() {
        let of = |path: &str, user| {
            UserPath::parse(path, Scope::AllUsers).unwrap().expand(Path::new("/home/ada"), user)
        };
        for (path, wanted) in [
            ("~", "/home/ada"),
            ("%h/a/b/", "/home/ada/a/b"),
            ("/var/%d/%1Ln/%n", "/var/example.org/a/Ada"),
            ("/var/%2.256LNu/%Lu", "/var/45/ada@example.org"),
            ("/var/%L{user}.d", "/var/ada@example.org.d"),
        ] {
            assert_eq!(of(path, "Ada@example.org"), Some(wanted.into()), "{path}");
        }
        assert_eq!((of("/var/%n", "..@example.org"), of("/var/%u", "a/b")), (None, None));
    }

    #[test]
    fn only_unsupported_locations_are_refused() {
        let served = MailLocation::parse(
            "dbox:~/box:LAYOUT=index:ALT=/old/%u:INDEX=%h/box:VOLATILEDIR=/tmp/%2.256Nu",
            Scope::AllUsers,
        )
        .unwrap();
        assert_eq!((served.driver, served.layout), (MailFormat::Sdbox, Some(MailLayout::Index)));
        assert_eq!(served.alternative.unwrap().expand(Path::new(""), "ada"), Some("/old/ada".into()));
        for (text, advice) in [
            ("mbox:~/mail:LAYOUT=maildir++", "roost dsync"),
            ("~/Maildir", "such as"),
            ("maildir:/var/mail/%d", "%u or %n"),
            ("maildir:~/../all", "below ~/"),
            ("maildir:/var/%2Xu/%u", "not known"),
            ("maildir:/var/%2.256Nu", "%u or %n"),
            ("maildir:~/Maildir:INBOX=/var/mail/%u", "inside"),
            ("mdbox:~/mdbox:INDEX=/fast", "%u or %n"),
            ("mdbox:~/mdbox:SUBSCRIPTIONS=other", "beside the mail"),
            ("maildir:~/Maildir:DIRNAME=x", "roost dsync"),
        ] {
            let output = MailLocation::parse(text, Scope::AllUsers).unwrap_err();
            assert!(output.contains(advice), "{text}: {output}");
        }
    }
}

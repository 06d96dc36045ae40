//! The escape sequences with which Dovecot's listescape plugin stores a name in a Maildir++ tree: with a backslash as
//! the escape character, the mailbox `example.com` has the directory `.example\2ecom`.

use model::MailboxName;

/// No level of a name can have a slash, so its escape sequence is shown as it is.
const SLASH: &str = "2f";

/// The escape character, if names are escaped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NameEscape(pub Option<char>);

impl NameEscape {
    /// The name as the tree and its subscription file spell it.
    pub fn stored(self, name: &MailboxName) -> MailboxName {
        let Some(escape) = self.0 else { return name.clone() };
        let shown = name.as_str();

        let mut text = String::new();
        for (at, letter) in shown.char_indices() {
            let is_escape = letter == escape && !shown[at + letter.len_utf8()..].starts_with(SLASH);
            if letter == '.' || is_escape || (letter == '~' && at == 0) {
                text += &format!("{escape}{:02x}", u32::from(letter));
            } else {
                text.push(letter);
            }
        }
        MailboxName::new(&text).unwrap_or_else(|_| name.clone())
    }

    /// The name that clients see.
    pub fn shown(self, stored: MailboxName) -> MailboxName {
        let Some(escape) = self.0 else { return stored };

        // The escape character comes last, so that it starts no further sequence.
        let unescape = |text: String, letter: char| {
            text.replace(&format!("{escape}{:02x}", u32::from(letter)), &letter.to_string())
        };
        let text = ['.', '~', escape].into_iter().fold(stored.as_str().to_owned(), unescape);
        MailboxName::new(&text).unwrap_or(stored)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_escaped_as_in_dovecot() {
        let escape = NameEscape(Some('\\'));
        for (shown, stored) in [
            ("example.com/a.b", r"example\2ecom/a\2eb"),
            ("~x/~y", r"\7ex/~y"),
            (r"a\2eb", r"a\5c2eb"),
            (r"a\2fb", r"a\2fb"),
        ] {
            let [shown, stored] = [shown, stored].map(|name| MailboxName::new(name).unwrap());
            assert_eq!(escape.stored(&shown), stored);
            assert_eq!(escape.shown(stored), shown);
        }
    }
}

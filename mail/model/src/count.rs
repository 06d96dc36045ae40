//! Numbers with their nouns, for messages that people read.

use std::fmt::Display;

/// "1 mailbox", "2 mailboxes". The noun must have a regular plural.
pub fn counted(number: impl Display, noun: &str) -> String {
    let ending = if noun.ends_with('x') { "es" } else { "s" };
    counted_as(number, noun, &format!("{noun}{ending}"))
}

/// For words that change together: "1 message is", "2 messages are".
pub fn counted_as(number: impl Display, singular: &str, plural: &str) -> String {
    let number = number.to_string();
    let words = if number == "1" { singular } else { plural };
    format!("{number} {words}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_takes_the_singular() {
        let counts = [0, 1, 2, 11].map(|number| counted(number, "mailbox"));
        assert_eq!(counts, ["0 mailboxes", "1 mailbox", "2 mailboxes", "11 mailboxes"]);
        assert_eq!(counted(3, "message"), "3 messages");
        assert_eq!(counted_as(1, "file is", "files are"), "1 file is");
    }
}

//! Parses address lists into the form used by IMAP's ENVELOPE (RFC 5322 §3.4, RFC 3501 §7.4.2).
//!
//! A group becomes a start marker (only `mailbox` is set, to the group's name), its members, and an end
//! marker (no field is set). A NIL host thus means a group marker, so an address without a domain gets a
//! placeholder host, as in Dovecot.

use serde::{Deserialize, Serialize};

use crate::token::Cursor;

/// One entry of an address list. Quoting is removed, but encoded words are not decoded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Address {
    pub name: Option<Vec<u8>>,
    /// Source route, "at domain list".
    pub adl: Option<Vec<u8>>,
    pub mailbox: Option<Vec<u8>>,
    pub host: Option<Vec<u8>>,
}

const MISSING_MAILBOX: &[u8] = b"MISSING_MAILBOX";
const MISSING_HOST: &[u8] = b"MISSING_DOMAIN";
const BROKEN_HOST: &[u8] = b"SYNTAX_ERROR";

impl Address {
    /// Parses text that is exactly one complete address, optionally with a display name and comments.
    pub fn single(text: &[u8]) -> Option<Self> {
        let mut list = AddressListParser { cursor: Cursor::new(text), entries: Vec::new(), count_max: 1 };
        list.cursor.skip_cfws();
        list.mailbox();
        list.cursor.skip_cfws();
        list.entries.pop().filter(|address| list.cursor.peek().is_none() && address.parts().is_some())
    }

    /// Parses text that is nothing but complete addresses with commas between them, and at most `count_max`.
    pub fn exact_list(text: &[u8], count_max: usize) -> Option<Vec<Self>> {
        let mut list = AddressListParser { cursor: Cursor::new(text), entries: Vec::new(), count_max };
        while list.entries.is_empty() || (list.entries.len() < count_max && list.cursor.eat(b',')) {
            list.cursor.skip_cfws();
            list.mailbox();
            list.cursor.skip_cfws();
        }

        let are_complete = list.entries.iter().all(|address| address.parts().is_some());
        (are_complete && list.cursor.peek().is_none()).then_some(list.entries)
    }

    /// Returns the local part and the domain, or `None` for a group marker or a malformed address.
    pub fn parts(&self) -> Option<(&[u8], &[u8])> {
        let mailbox = self.mailbox.as_deref()?;
        let host = self.host.as_deref()?;
        (!self.is_malformed() && host != MISSING_HOST).then_some((mailbox, host))
    }

    /// Returns whether the entry has a syntax error. A missing domain is not one.
    pub fn is_malformed(&self) -> bool {
        self.mailbox.as_deref() == Some(MISSING_MAILBOX) || self.host.as_deref() == Some(BROKEN_HOST)
    }
}

/// The first address in a header's `From` field, or nothing. It is cut to a length that suits a log.
pub fn author(header: &[u8]) -> String {
    const FIELD_BYTES_MAX: usize = 4096;
    const ADDRESS_BYTES_MAX: usize = 320;

    let Some(field) = crate::header::fields_named(header, b"From").next() else { return String::new() };
    let listed = addresses(&field.unfolded(FIELD_BYTES_MAX), 2);
    let Some((local, domain)) = listed.iter().find_map(Address::parts) else { return String::new() };

    let mut address = String::from_utf8_lossy(&[local, b"@", domain].concat()).into_owned();
    address.truncate(address.floor_char_boundary(ADDRESS_BYTES_MAX));
    address
}

/// Parses an unfolded field value. Keeps at most `count_max` entries, including group markers, plus the end
/// marker of a truncated group.
pub fn addresses(value: &[u8], count_max: usize) -> Vec<Address> {
    let mut list = AddressListParser { cursor: Cursor::new(value), entries: Vec::new(), count_max };
    list.read();
    list.entries
}

struct AddressListParser<'a> {
    cursor: Cursor<'a>,
    entries: Vec<Address>,
    count_max: usize,
}

impl AddressListParser<'_> {
    fn read(&mut self) {
        loop {
            self.cursor.skip_cfws();
            // The obsolete syntax allows empty elements (RFC 5322 §4.4). Skip a stray `;` too.
            while matches!(self.cursor.peek(), Some(b',' | b';')) {
                self.cursor.bump();
                self.cursor.skip_cfws();
            }
            if self.cursor.peek().is_none() || self.entries.len() >= self.count_max {
                return;
            }

            if !self.group() {
                self.mailbox();
            }
            self.cursor.skip_to(b",;");
        }
    }

    /// Parses a group, or returns `false` if none starts here.
    fn group(&mut self) -> bool {
        let start = self.cursor.rest();
        let name = self.cursor.phrase();
        if name.is_empty() || !self.cursor.eat(b':') {
            self.cursor.reset(start);
            return false;
        }

        self.entries.push(Address { mailbox: Some(name), ..Address::default() });
        loop {
            self.cursor.skip_cfws();
            match self.cursor.peek() {
                None => break,
                Some(b';') => {
                    self.cursor.bump();
                    break;
                }
                Some(b',') => {
                    self.cursor.bump();
                    continue;
                }
                Some(_) => {}
            }

            if self.entries.len() >= self.count_max {
                break;
            }
            self.mailbox();
            self.cursor.skip_to(b",;");
        }

        // Every group must be closed, even if the end marker exceeds the limit.
        self.entries.push(Address::default());
        true
    }

    fn mailbox(&mut self) {
        let start = self.cursor.rest();
        let name = self.cursor.phrase();
        let mut address = Address::default();
        if self.cursor.eat(b'<') {
            address.name = (!name.is_empty()).then_some(name);
            if !self.angle(&mut address) {
                address.host = Some(BROKEN_HOST.to_vec());
            }
        } else {
            self.cursor.reset(start);
            self.bare(&mut address);
        }

        address.mailbox.get_or_insert_with(|| MISSING_MAILBOX.to_vec());
        address.host.get_or_insert_with(|| MISSING_HOST.to_vec());
        self.entries.push(address);
    }

    /// Parses `[route ":"] local-part "@" domain ">"`, after the opening bracket. Returns whether it is
    /// well-formed.
    fn angle(&mut self, address: &mut Address) -> bool {
        self.cursor.skip_cfws();
        if self.cursor.peek() == Some(b'@') {
            address.adl = self.route();
            if !self.cursor.eat(b':') {
                return false;
            }
            self.cursor.skip_cfws();
        }

        address.mailbox = self.cursor.dotted_words();
        if self.cursor.eat(b'@') {
            self.cursor.skip_cfws();
            address.host = self.cursor.domain();
        }
        address.mailbox.is_some() && self.cursor.eat(b'>')
    }

    /// Parses a source route such as `@a,@b`, up to the colon.
    fn route(&mut self) -> Option<Vec<u8>> {
        let mut route = Vec::new();
        while self.cursor.eat(b'@') {
            if !route.is_empty() {
                route.push(b',');
            }
            route.push(b'@');
            self.cursor.skip_cfws();
            route.extend(self.cursor.domain().unwrap_or_default());
            while self.cursor.eat(b',') {
                self.cursor.skip_cfws();
            }
        }
        Some(route)
    }

    /// Parses an address without angle brackets. A trailing comment becomes the display name (RFC 5322 §3.4,
    /// last paragraph). Words that do not form an address also become the name, so that `From: John Smith`
    /// still shows the author.
    fn bare(&mut self, address: &mut Address) {
        let start = self.cursor.rest();
        self.cursor.comment.clear();
        address.mailbox = self.cursor.dotted_words();
        if self.cursor.eat(b'@') {
            self.cursor.skip_cfws();
            address.host = self.cursor.domain();
        }

        self.cursor.skip_cfws();
        if address.host.is_none() && !matches!(self.cursor.peek(), None | Some(b',' | b';')) {
            self.cursor.reset(start);
            let name = self.cursor.phrase();
            *address = Address { name: (!name.is_empty()).then_some(name), ..Address::default() };
            return;
        }

        let comment = std::mem::take(&mut self.cursor.comment);
        address.name = (!comment.is_empty()).then_some(comment);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn show(value: &str) -> String {
        let text = |field: &Option<Vec<u8>>| {
            field.as_ref().map_or("NIL".to_owned(), |bytes| String::from_utf8_lossy(bytes).into_owned())
        };
        addresses(value.as_bytes(), 100)
            .iter()
            .map(|a| format!("({}|{}|{}|{})", text(&a.name), text(&a.adl), text(&a.mailbox), text(&a.host)))
            .collect()
    }

    #[test]
    fn ordinary_addresses_have_four_fields() {
        assert_eq!(show("Terry Gray <gray@cac.washington.edu>"), "(Terry Gray|NIL|gray|cac.washington.edu)");
        assert_eq!(show("imap@cac.washington.edu"), "(NIL|NIL|imap|cac.washington.edu)");
        assert_eq!(show("a@b, \"C, D\" <c@d>"), "(NIL|NIL|a|b)(C, D|NIL|c|d)");
        assert_eq!(show("gray@x (Terry Gray)"), "(Terry Gray|NIL|gray|x)");
        assert_eq!(show("<@a,@b:c@d>"), "(NIL|@a,@b|c|d)");
        assert_eq!(show("\"quoted @ local\"@x"), "(NIL|NIL|quoted @ local|x)");
        assert_eq!(show("a@[127.0.0.1]"), "(NIL|NIL|a|[127.0.0.1])");
        assert_eq!(show("a . b @ c . d"), "(NIL|NIL|a.b|c.d)");
        assert_eq!(show("=?utf-8?q?J=C3=BCrgen?= <j@x>"), "(=?utf-8?q?J=C3=BCrgen?=|NIL|j|x)");
        assert_eq!(show("J. R. Tolkien <j@x>"), "(J. R. Tolkien|NIL|j|x)");
    }

    #[test]
    fn an_exact_list_has_nothing_that_another_parser_could_take_for_an_address() {
        let count = |text: &str| Address::exact_list(text.as_bytes(), 2).map(|list| list.len());
        assert_eq!([" a@b (A)", "A <a@b> , \"c@d\" <e@f>"].map(count), [Some(1), Some(2)]);
        for text in ["", "a@b <c@d>", "<a@b> <c@d>", "a@b; c@d", "a@b,", "G: a@b;", "a@b, c@d, e@f"] {
            assert_eq!(count(text), None, "{text}");
        }
    }

    #[test]
    fn groups_open_and_close() {
        assert_eq!(
            show("A Group: a@b, C <c@d>;, e@f"),
            "(NIL|NIL|A Group|NIL)(NIL|NIL|a|b)(C|NIL|c|d)(NIL|NIL|NIL|NIL)(NIL|NIL|e|f)"
        );
        assert_eq!(show("undisclosed-recipients:;"), "(NIL|NIL|undisclosed-recipients|NIL)(NIL|NIL|NIL|NIL)");
        assert_eq!(show("open: a@b"), "(NIL|NIL|open|NIL)(NIL|NIL|a|b)(NIL|NIL|NIL|NIL)");
    }

    #[test]
    fn broken_addresses_never_look_like_groups() {
        assert_eq!(show("root"), "(NIL|NIL|root|MISSING_DOMAIN)");
        assert_eq!(show("@x"), "(NIL|NIL|MISSING_MAILBOX|x)");
        assert_eq!(show("A <b@c, d@e"), "(A|NIL|b|SYNTAX_ERROR)(NIL|NIL|d|e)");
        assert_eq!(show("A <>"), "(A|NIL|MISSING_MAILBOX|SYNTAX_ERROR)");
        assert_eq!(show("two words"), "(two words|NIL|MISSING_MAILBOX|MISSING_DOMAIN)");
        assert_eq!(show("Ada b@c, d@e"), "(Ada b|NIL|MISSING_MAILBOX|MISSING_DOMAIN)(NIL|NIL|d|e)");
        assert_eq!(
            show("g: John Smith;, x"),
            "(NIL|NIL|g|NIL)(John Smith|NIL|MISSING_MAILBOX|MISSING_DOMAIN)(NIL|NIL|NIL|NIL)(NIL|NIL|x|MISSING_DOMAIN)"
        );
        assert_eq!(show("a@"), "(NIL|NIL|a|MISSING_DOMAIN)");
        assert_eq!(show(" , ,"), "");
        assert_eq!(show("a..b.@x"), "(NIL|NIL|a..b.|x)");
    }

    #[test]
    fn lists_are_cut_at_the_limit_and_groups_still_close() {
        let many = "g: ".to_owned() + &"a@b,".repeat(50);
        let list = addresses(many.as_bytes(), 10);
        assert_eq!(list.len(), 11);
        assert_eq!(list.last(), Some(&Address::default()));
        assert_eq!(addresses("a@b,".repeat(50).as_bytes(), 10).len(), 10);
    }
}

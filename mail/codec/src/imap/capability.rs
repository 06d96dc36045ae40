//! The names of Roost's IMAP capabilities, and the set of those that an operator hides.
//!
//! Clients turn extensions on by themselves, and some then lose their state. `IMAP4rev1` and the capabilities that
//! describe how to log in safely cannot be hidden, so they are not listed here.

/// Offered in every state.
pub const ALWAYS: &[&str] = &["SASL-IR", "LITERAL+", "ENABLE", "ID", "IDLE", "IMAP4rev2"];
/// Also offered after login.
pub const AFTER_LOGIN: &[&str] = &[
    "CHILDREN",
    "NAMESPACE",
    "UNSELECT",
    "MULTIAPPEND",
    "REPLACE",
    "UIDPLUS",
    "MOVE",
    "CONDSTORE",
    "QRESYNC",
    "ESEARCH",
    "WITHIN",
    "SORT",
    "SORT=DISPLAY",
    "THREAD=ORDEREDSUBJECT",
    "THREAD=REFERENCES",
    "LIST-EXTENDED",
    "LIST-STATUS",
    "LIST-METADATA",
    "METADATA",
    "ACL",
    "RIGHTS=kxte",
    "LIST-MYRIGHTS",
    "QUOTA",
    "QUOTA=RES-STORAGE",
    "QUOTA=RES-MESSAGE",
    "SPECIAL-USE",
    "CREATE-SPECIAL-USE",
    "OBJECTID",
    "STATUS=SIZE",
    "INPROGRESS",
    "SAVEDATE",
    "UTF8=ACCEPT",
    "BINARY",
    "PREVIEW",
    "SNIPPET=FUZZY",
    "SEARCHRES",
    "ESORT",
    "CONTEXT=SEARCH",
    "CONTEXT=SORT",
    "PARTIAL",
    "THREAD=REFS",
    "I18NLEVEL=1",
    "CATENATE",
    "URL-PARTIAL",
    "NOTIFY",
    "MULTISEARCH",
    "UIDONLY",
];
/// Offered after login, if the connection allows them.
const CONDITIONAL: &[&str] = &["COMPRESS=DEFLATE", "UNAUTHENTICATE"];
/// Offered after login as `NAME=VALUE`, with a value from the configuration.
const WITH_VALUE: &[&str] = &["APPENDLIMIT", "IMAPSIEVE"];

const _: () =
    assert!(ALWAYS.len() + AFTER_LOGIN.len() + CONDITIONAL.len() + WITH_VALUE.len() <= u64::BITS as usize);

/// The capabilities that can be hidden.
pub fn optional() -> impl Iterator<Item = &'static str> {
    [ALWAYS, AFTER_LOGIN, CONDITIONAL, WITH_VALUE].into_iter().flatten().copied()
}

/// Finds a name among [`optional`], whatever its case and value.
pub fn find(written: &str) -> Option<&'static str> {
    let written = written.trim();
    let stem = written.split_once('=').map_or(written, |(stem, _)| stem);
    let with_value = WITH_VALUE.iter().copied().find(|name| name.eq_ignore_ascii_case(stem));
    with_value.or_else(|| optional().find(|name| name.eq_ignore_ascii_case(written)))
}

/// A subset of [`optional`]. Nodes exchange the names, because the bits can differ between versions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HiddenCapabilities(u64);

impl HiddenCapabilities {
    /// Adds names. One that this version does not know is not offered anyway.
    #[must_use]
    pub fn with(self, names: &[String]) -> Self {
        Self(names.iter().fold(self.0, |bits, name| bits | bit(name)))
    }

    pub fn contains(self, name: &str) -> bool {
        self.0 != 0 && self.0 & bit(name) != 0
    }

    pub fn names(self) -> Vec<String> {
        optional().filter(|name| self.contains(name)).map(str::to_owned).collect()
    }
}

fn bit(written: &str) -> u64 {
    let found = find(written);
    optional().position(|name| Some(name) == found).map_or(0, |position| 1 << position)
}

//! The extensions available to `require` (RFC 5228 §3.2) and `ihave` (RFC 5463).

/// The extensions listed in ManageSieve's SIEVE capability. Those that Pigeonhole also supports are in its
/// order.
pub const EXTENSIONS: &[&str] = &[
    "fileinto",
    "reject",
    "ereject",
    "envelope",
    "encoded-character",
    "vacation",
    "vacation-seconds",
    "subaddress",
    "comparator-i;ascii-numeric",
    "relational",
    "regex",
    "imap4flags",
    "copy",
    "include",
    "variables",
    "body",
    "enotify",
    "environment",
    "mailbox",
    "special-use",
    "date",
    "index",
    "ihave",
    "editheader",
    "duplicate",
    "mime",
    "foreverypart",
    "extracttext",
    "spamtest",
    "spamtestplus",
    "virustest",
    "mboxmetadata",
    "servermetadata",
    "imapsieve",
];

/// Comparators that are always available but may still appear in `require` (RFC 5228 §2.7.3).
const BUILT_IN: [&str; 2] = ["comparator-i;octet", "comparator-i;ascii-casemap"];

/// Drafts that old scripts use. They are not advertised, so that editors write the standard forms.
const OBSOLETE: [&str; 2] = ["imapflags", "notify"];
/// Extensions that only the operator's scripts may use.
pub(crate) const TRUSTED: [&str; 5] = [
    "vnd.dovecot.pipe",
    "vnd.dovecot.filter",
    "vnd.dovecot.execute",
    "vnd.dovecot.environment",
    "vnd.dovecot.debug",
];

/// Returns the extension's static name if it is supported.
pub(crate) fn known(name: &str, granted: &[&'static str]) -> Option<&'static str> {
    EXTENSIONS.iter().chain(&BUILT_IN).chain(&OBSOLETE).chain(granted).copied().find(|known| *known == name)
}

//! `[acl]`: the namespace of shared mailboxes.

use crate::file::Reader;
use crate::section::section;

section! {
    /// `[acl]`
    Acl requires [] {
        /// Whether users see mailboxes that others share with them.
        enabled: bool = true,
        /// Prefix of the shared namespace. With "shared", bob's mailboxes appear as
        /// shared/bob@example.org/NAME. Must be the same on all nodes and at all sites.
        prefix: String = "shared".to_owned(),
        /// Accounts whose mailboxes are listed for every user with the right to see them. Mailboxes of other
        /// accounts are listed only for users named in their ACLs.
        public: Vec<String> = Vec::new(),
    }
}

pub(super) fn check(acl: &Acl, reader: &mut Reader<'_>) {
    let prefix = &acl.prefix;
    if prefix.is_empty()
        || prefix.eq_ignore_ascii_case("inbox")
        || prefix.chars().any(|c| "/%*\\".contains(c) || c.is_control())
    {
        reader.complain_at("acl.prefix", "write the name of one level, such as \"shared\"");
    }
}

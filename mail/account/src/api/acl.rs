//! Changes to a mailbox's access control list (RFC 4314), with their limits and errors.

use model::rights::{Rights, RightsUpdate};

/// Maximum identifiers in one mailbox's ACL. Larger sets of users need groups.
pub const IDENTIFIERS_MAX: usize = 1000;
/// Maximum length of one identifier.
pub const IDENTIFIER_BYTES_MAX: usize = 256;
/// The field `fault` of the warning that an adopted ACL restricted the mailbox's owner. `roost rehearse` looks for it.
pub const OWNER_RESTRICTED: &str = "owner_restricted";

/// A change to one identifier's rights.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// A user name, `anyone` or `$group`. A leading `-` denotes negative rights.
    pub identifier: String,
    pub change: RightsUpdate,
    pub rights: Rights,
}

/// Why an ACL change was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GrantRefused {
    #[error(
        "{0:?} is not valid in an access list: a name has 1 to {IDENTIFIER_BYTES_MAX} octets and \
         no control characters"
    )]
    BadIdentifier(String),
    #[error("a mailbox has at most {IDENTIFIERS_MAX} names in its access list")]
    TooMany,
}

//! Access to the mailboxes of other accounts (RFC 4314), for every protocol.
//!
//! [`Sharing`] says which account has a mailbox. A [`Guest`] filters that account's snapshots and checks the requests
//! to it. The owner does not check them again.

mod added_seen;
mod authorize;
mod guest;
mod sharing;

pub use added_seen::AddedSeen;
pub use authorize::Denied;
pub use guest::{Guest, Purpose, rights_of};
pub use sharing::{InboxName, PublicNamespace, SeenFlag, SharedAccount, Sharing};

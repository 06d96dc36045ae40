//! GETQUOTA, GETQUOTAROOT and SETQUOTA (RFC 9208).
//!
//! Invariants:
//! - One quota root covers all of a user's mailboxes and lists the limited resources. A user without limits
//!   has no root.
//! - Only the account's own user sees its usage. Shared mailboxes are reported without a root.

use account::Request;
use codec::imap::quota::QuotaResource;
use codec::imap::{Code, Tag, WireMailbox};
use model::MailboxName;

use super::sync::Moment;
use super::{Begun, Ending, Imap, Then, no, ok};

/// The usual root name in Dovecot configurations, which clients already know.
const ROOT: &str = "User quota";
/// Bytes per STORAGE unit (RFC 9208 §5.1).
const STORAGE_UNIT: u64 = 1024;

/// A quota query that is waiting for a fresh snapshot.
pub(super) enum Wanted {
    Root,
    /// GETQUOTAROOT. The mailbox need not exist (RFC 9208 §4.1.2).
    RootOf(MailboxName),
}

impl Imap {
    pub(super) fn get_quota(&mut self, root: &[u8]) -> Begun {
        // An unknown root gets the same response as a root without limits.
        if root == ROOT.as_bytes() { self.look_at_quota(Wanted::Root) } else { Err(no_root()) }
    }

    pub(super) fn get_quota_root(&mut self, mailbox: &WireMailbox) -> Begun {
        let name = self.name(mailbox)?;
        self.look_at_quota(Wanted::RootOf(name))
    }

    fn look_at_quota(&mut self, wanted: Wanted) -> Begun {
        // An empty change returns a snapshot that includes the changes of all sessions.
        let look = Request::Annotate { mailbox: None, changes: Vec::new() };
        self.ask_account(look, Then::Quota(wanted))
    }

    pub(super) fn quota_answered(&mut self, tag: &Tag, wanted: &Wanted) {
        let resources = self.resources();
        let roots: &[&str] = if resources.is_empty() { &[] } else { &[ROOT] };
        let ending = match wanted {
            Wanted::Root if roots.is_empty() => no_root(),
            Wanted::Root => ok("Getquota completed"),
            Wanted::RootOf(name) => {
                self.encoder().quota_root(name, roots);
                ok("Getquotaroot completed")
            }
        };
        for root in roots {
            self.encoder().quota(root, &resources);
        }
        self.finish(tag, ending, Moment::Any);
    }

    /// The usage and limit of each limited resource.
    fn resources(&self) -> Vec<QuotaResource> {
        let Some(user) = &self.user else { return Vec::new() };
        let quota = user.snapshot.quota.now();
        let used = quota.used(&user.snapshot);
        let resource =
            |name, used, limit: Option<u64>| limit.map(|limit| QuotaResource { name, used, limit });
        let bytes = resource("STORAGE", storage(used.bytes), quota.bytes.map(storage));
        bytes.into_iter().chain(resource("MESSAGE", used.messages, quota.messages)).collect()
    }
}

/// SETQUOTA is always refused. Limits come from the configuration and the user database.
pub(super) fn set_quota() -> Begun {
    Err(no(Code::NoPerm, "Quotas are the operator's to set"))
}

fn no_root() -> Ending {
    no(Code::Nonexistent, "There is no such quota root")
}

/// Converts bytes to the units of STORAGE and of STATUS DELETED-STORAGE (RFC 9208 §4.1.4).
pub(super) fn storage(octets: u64) -> u64 {
    octets.div_ceil(STORAGE_UNIT)
}

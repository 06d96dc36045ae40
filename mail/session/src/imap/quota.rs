//! GETQUOTA, GETQUOTAROOT and SETQUOTA (RFC 9208).
//!
//! Invariants:
//! - One quota root covers all of a user's mailboxes and lists the limited resources. A user without limits
//!   has no root.
//! - Only the account's own user sees its usage. Shared mailboxes are reported without a root.

use account::{Change, Request};
use codec::imap::quota::QuotaResource;
use codec::imap::{Code, Tag, WireMailbox};
use model::MailboxName;

use super::updates::UpdateMode;
use super::{Imap, OnReply, StartResult, TaggedReply, no, ok};

/// The usual root name in Dovecot configurations, which clients already know.
const ROOT: &str = "User quota";
/// Bytes per STORAGE unit (RFC 9208 §5.1).
const STORAGE_UNIT: u64 = 1024;

/// A quota query that is waiting for a fresh snapshot.
pub(super) enum QuotaQuery {
    Root,
    /// GETQUOTAROOT. The mailbox need not exist (RFC 9208 §4.1.2).
    RootOf(MailboxName),
}

impl Imap {
    pub(super) fn get_quota(&mut self, root: &[u8]) -> StartResult {
        // An unknown root gets the same response as a root without limits.
        if root == ROOT.as_bytes() { self.query_quota(QuotaQuery::Root) } else { Err(no_root()) }
    }

    pub(super) fn get_quota_root(&mut self, mailbox: &WireMailbox) -> StartResult {
        let name = self.name(mailbox)?;
        self.query_quota(QuotaQuery::RootOf(name))
    }

    fn query_quota(&mut self, wanted: QuotaQuery) -> StartResult {
        // An empty change returns a snapshot that includes the changes of all sessions.
        let rescan = Request::Change(Change::Annotate { mailbox: None, changes: Vec::new() });
        self.request_account(rescan, OnReply::Quota(wanted))
    }

    pub(super) fn quota_answered(&mut self, tag: &Tag, wanted: &QuotaQuery) {
        let resources = self.resources();
        let roots: &[&str] = if resources.is_empty() { &[] } else { &[ROOT] };
        let ending = match wanted {
            QuotaQuery::Root if roots.is_empty() => no_root(),
            QuotaQuery::Root => ok("Getquota completed"),
            QuotaQuery::RootOf(name) => {
                self.encoder().quota_root(name, roots);
                ok("Getquotaroot completed")
            }
        };

        for root in roots {
            self.encoder().quota(root, &resources);
        }
        self.finish(tag, ending, UpdateMode::Any);
    }

    /// The usage and limit of each limited resource.
    fn resources(&self) -> Vec<QuotaResource> {
        let Some(user) = &self.user else { return Vec::new() };
        let quota = user.snapshot.quota.current();
        let used = quota.used(&user.snapshot);
        let resource =
            |name, used, limit: Option<u64>| limit.map(|limit| QuotaResource { name, used, limit });
        let bytes = resource("STORAGE", storage_units(used.bytes), quota.bytes.map(storage_units));
        bytes.into_iter().chain(resource("MESSAGE", used.messages, quota.messages)).collect()
    }
}

/// SETQUOTA is always refused. Limits come from the configuration and the user database.
pub(super) fn set_quota() -> StartResult {
    Err(no(Code::NoPerm, "Quotas are the operator's to set"))
}

fn no_root() -> TaggedReply {
    no(Code::Nonexistent, "There is no such quota root")
}

/// Converts bytes to the units of STORAGE and of STATUS DELETED-STORAGE (RFC 9208 §4.1.4).
pub(super) fn storage_units(octets: u64) -> u64 {
    octets.div_ceil(STORAGE_UNIT)
}

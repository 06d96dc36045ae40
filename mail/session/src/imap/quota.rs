//! GETQUOTA, GETQUOTAROOT and SETQUOTA (RFC 9208).
//!
//! Invariants:
//! - A quota root covers all of a user's mailboxes and lists the limited resources. She has one for her own limits and
//!   one for her group's, and none without limits.
//! - Only the account's own user sees its usage. Shared mailboxes are reported without a root.

use account::snapshot::quota::QuotaRoot;
use account::{Change, Request};
use codec::imap::quota::QuotaResource;
use codec::imap::{Code, Tag, WireMailbox};
use model::MailboxName;

use super::updates::UpdateMode;
use super::{Imap, OnReply, StartResult, TaggedReply, no, ok};

/// Bytes per STORAGE unit (RFC 9208 §5.1).
const STORAGE_UNIT: u64 = 1024;

/// A quota query that is waiting for a fresh snapshot.
pub(super) enum QuotaQuery {
    Root(Vec<u8>),
    /// GETQUOTAROOT. The mailbox need not exist (RFC 9208 §4.1.2).
    RootOf(MailboxName),
}

impl Imap {
    pub(super) fn get_quota(&mut self, root: &[u8]) -> StartResult {
        self.query_quota(QuotaQuery::Root(root.to_vec()))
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
        let all = self.user.iter().flat_map(|user| user.snapshot.quota_roots());
        let mut roots: Vec<_> = all.map(|root| (root.name(), resources(&root))).collect();
        roots.retain(|(_, resources)| !resources.is_empty());

        let ending = match wanted {
            QuotaQuery::Root(wanted) => {
                // An unknown root gets the same response as a root without limits.
                roots.retain(|(name, _)| name.as_bytes() == wanted);
                if roots.is_empty() { no_root() } else { ok("Getquota completed") }
            }
            QuotaQuery::RootOf(mailbox) => {
                let names: Vec<&str> = roots.iter().map(|(name, _)| *name).collect();
                self.encoder().quota_root(mailbox, &names);
                ok("Getquotaroot completed")
            }
        };

        for (name, resources) in roots {
            self.encoder().quota(name, &resources);
        }
        self.finish(tag, ending, UpdateMode::Any);
    }
}

/// The usage and limit of each limited resource.
fn resources(root: &QuotaRoot) -> Vec<QuotaResource> {
    let resource = |name, used, limit: Option<u64>| limit.map(|limit| QuotaResource { name, used, limit });
    let bytes = resource("STORAGE", storage_units(root.used.bytes), root.bytes.map(storage_units));
    bytes.into_iter().chain(resource("MESSAGE", root.used.messages, root.messages)).collect()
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

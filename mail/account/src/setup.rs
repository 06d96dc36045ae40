//! What an owner is given when it begins, and the limits it keeps.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use model::{AccountId, SiteId};
use nfs_compat::{Fs, Space};
use store::format::Format;
use store::paths::Home;

use crate::allowance::Allowance;
use crate::configured::Configured;
use crate::field_cache::FieldCache;
use crate::past::Past;
use crate::spilled::Spilling;
use crate::tenure::Tenure;
use crate::uidl::UidlFormat;

/// Mailboxes an account can have, if nothing else is configured.
pub const MAILBOXES_DEFAULT: u32 = 10_000;
/// Messages one mailbox can have. A view counts them in 32 bits, and clients give up long before.
pub const MAILBOX_MESSAGES_DEFAULT: u32 = 10_000_000;
/// Different keywords that the messages of an account have at one time.
pub const KEYWORDS_DEFAULT: u32 = 5_000;
/// Keywords on one message.
pub const MESSAGE_KEYWORDS_DEFAULT: u32 = 200;
/// Part of the volume that is left for journals and flags when it is full of mail, if nothing else is configured: users can
/// then still delete.
pub const RESERVE_PERCENT_DEFAULT: u32 = 2;
/// So long the messages of a deleted mailbox are kept, if nothing else is configured (R-GC2).
pub const HOLD_DEFAULT: Duration = Duration::from_secs(7 * 24 * 60 * 60);
/// However small the volume is, and whatever is configured.
pub const RESERVE_BYTES_MIN: u64 = 1 << 20;

/// The time, as an argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Now {
    pub unix_us: u64,
}

impl Now {
    pub fn unix_ms(self) -> u64 {
        self.unix_us / 1000
    }

    pub fn unix_s(self) -> i64 {
        i64::try_from(self.unix_us / 1_000_000).unwrap_or(i64::MAX)
    }
}

/// How many things an account may have, how full its volume may be, and what is kept of deleted mailboxes and of a former server's names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    pub mailboxes: u32,
    pub mailbox_messages: u32,
    pub keywords: u32,
    pub message_keywords: u32,
    /// Below this part of the volume nothing is added to it.
    pub reserve_percent: u32,
    /// A mailbox can be brought back for so long after it was deleted.
    pub hold: Duration,
    /// And a message after it was expunged.
    pub hold_expunged: Duration,
    /// Whether removed messages give back their room in an mdbox or sdbox that Dovecot left.
    pub purge_adopted: bool,
    /// A checkpoint up to this length is written without a thought, and whole. On a longer one runs come to rest ([`crate::kept`]).
    pub whole_checkpoint_bytes: u64,
    /// What POP3 calls messages, as the former server did.
    pub uidl_format: UidlFormat,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            mailboxes: MAILBOXES_DEFAULT,
            mailbox_messages: MAILBOX_MESSAGES_DEFAULT,
            keywords: KEYWORDS_DEFAULT,
            message_keywords: MESSAGE_KEYWORDS_DEFAULT,
            reserve_percent: RESERVE_PERCENT_DEFAULT,
            hold: HOLD_DEFAULT,
            hold_expunged: Duration::ZERO,
            purge_adopted: false,
            whole_checkpoint_bytes: 1 << 20,
            uidl_format: UidlFormat::default(),
        }
    }
}

impl Limits {
    /// What of a volume is left for deleting and for everything that is not new mail.
    pub fn reserve_bytes(&self, space: Space) -> u64 {
        (space.total_bytes / 100 * u64::from(self.reserve_percent)).max(RESERVE_BYTES_MIN)
    }

    /// Why nothing may be added to a volume, if so.
    pub fn full(&self, space: Space) -> Option<String> {
        let reserve = self.reserve_bytes(space);
        (space.available_bytes < reserve).then(|| {
            let [free, reserve] = [space.available_bytes, reserve].map(|bytes| bytes >> 20);
            format!(
                "{free} MiB of the mail volume are free, and the last {reserve} MiB are kept for deleting"
            )
        })
    }
}

/// Other sites that hold the account, too, as far as it depends on them.
pub trait Sites: Send + Sync {
    /// To how many its changes are sent.
    fn count(&self) -> usize;

    /// Whether there is such a site still: one that is gone for good numbers nothing any more.
    fn has(&self, site: SiteId) -> bool;

    /// Whether that site was heard of lately and takes in what this account sends it: then it numbers the messages of its
    /// mailboxes for us, too (R-U3).
    fn answers(&self, site: SiteId, account: AccountId) -> bool;

    /// Whether changes are sent there; and taken from there.
    fn gives_to(&self, _site: SiteId) -> bool {
        true
    }

    fn takes_from(&self, _site: SiteId) -> bool {
        true
    }

    /// Whether it may be given mailboxes to number.
    fn may_be_home(&self, _site: SiteId) -> bool {
        true
    }

    /// Whether this site stands by: it is to number nothing then, and another one does (`replication.md` §13).
    fn stands_by(&self) -> bool {
        false
    }

    /// What time it is by the clock of that site, in UNIX milliseconds, if it ever said so.
    fn time_at(&self, site: SiteId) -> Option<u64>;
}

/// There is no other site.
pub struct Alone;

impl Sites for Alone {
    fn count(&self) -> usize {
        0
    }

    fn has(&self, _site: SiteId) -> bool {
        false
    }

    fn answers(&self, _site: SiteId, _account: AccountId) -> bool {
        false
    }

    fn time_at(&self, _site: SiteId) -> Option<u64> {
        None
    }
}

/// Everything that an owner needs.
#[derive(Clone)]
pub struct Setup {
    pub account: AccountId,
    /// Canonical user name.
    pub user: String,
    pub site: SiteId,
    pub sites: Arc<dyn Sites>,
    pub past: Arc<Past>,
    /// This node's number.
    pub node: u8,
    pub home: Home,
    pub fs: Arc<dyn Fs>,
    pub format: Arc<dyn Format>,
    pub tenure: Tenure,
    pub limits: Limits,
    pub quota: Arc<Allowance>,
    /// How many messages the account has: for who waits while it is opened, and has no snapshot yet.
    pub messages: Arc<AtomicU64>,
    /// Mailboxes that the operator names for every account.
    pub configured: Vec<Configured>,
    /// What was parsed out of messages, kept on this node. Without it everything is parsed again.
    pub cache: Option<Arc<FieldCache>>,
    /// Without it all of the account is in memory, however large it is.
    pub spilling: Option<Spilling>,
}

impl Setup {
    /// For who reads the account beside its owner, and believes nothing but the volume.
    pub(crate) fn unspilled(&self) -> Self {
        Self { spilling: None, ..self.clone() }
    }
}

//! The dependencies and limits with which an owner is opened.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use message::collation::Accents;
use model::{AccountId, SiteId};
use nfs_compat::{Fs, Space};
use store::format::Format;
use store::paths::Home;

use crate::api::fencing::Fencing;
use crate::api::now::Now;
use crate::owner::ops::auto_create::ConfiguredMailbox;
use crate::owner::replica::rollback::RollbackState;
use crate::owner::state::paging::PagingOptions;
use crate::reader::cache::FieldCache;
use crate::snapshot::quota::QuotaLimits;
use crate::snapshot::uidl::UidlFormat;
use crate::snapshot::user_history::UserHistory;

/// Default maximum number of mailboxes in an account.
pub const MAILBOXES_DEFAULT: u32 = 10_000;
/// Default maximum number of messages in a mailbox. Views count them in 32 bits, and clients fail much
/// earlier.
pub const MAILBOX_MESSAGES_DEFAULT: u32 = 10_000_000;
/// Default maximum number of distinct keywords in use in an account.
pub const KEYWORDS_DEFAULT: u32 = 5_000;
/// Default maximum number of keywords on one message.
pub const MESSAGE_KEYWORDS_DEFAULT: u32 = 200;
/// Default share of the volume reserved for journals and flags, so that users can still delete when it is
/// full.
pub const RESERVE_PERCENT_DEFAULT: u32 = 2;
/// Default retention of a deleted mailbox's messages (R-GC2).
pub const HOLD_DEFAULT: Duration = Duration::from_secs(7 * 24 * 60 * 60);
/// The minimum reserve, regardless of volume size and configuration.
pub const RESERVE_BYTES_MIN: u64 = 1 << 20;
const RESERVE_INODES_MIN: u64 = 32;

/// Patterns of mailbox names, each with the age at which its messages are expunged. The first that matches applies.
pub type AutoexpungeRules = Vec<(String, Duration)>;

/// An account's limits, retention periods and storage options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    pub mailboxes: u32,
    /// The prefix of shared mailboxes, if another user's INBOX has the name `PREFIX/USER`.
    pub short_inbox_prefix: Option<model::MailboxName>,
    pub mailbox_messages: u32,
    pub keywords: u32,
    pub message_keywords: u32,
    /// No mail is added when less than this share of the volume is free.
    pub reserve_percent: u32,
    /// How long a deleted mailbox can be restored.
    pub hold: Duration,
    /// How long an expunged message can be restored.
    pub hold_expunged: Duration,
    /// No message is destroyed until this long after it was saved, even if the volume is full.
    pub retention: Duration,
    pub autoexpunge: AutoexpungeRules,
    /// The patterns among them whose age is the user's own, and therefore the same at all sites.
    pub own_autoexpunge: Vec<String>,
    /// Whether to reclaim the space of removed messages in an adopted Dovecot mdbox or sdbox.
    pub purge_adopted: bool,
    /// A checkpoint up to this size is cheap and always written in full. Larger ones are extended by
    /// increments ([`crate::owner::persist::checkpoint`]).
    pub whole_checkpoint_bytes: u64,
    /// The POP3 UIDL format, which should match the previous server's.
    pub uidl_format: UidlFormat,
    pub accents: Accents,
    pub thread_rule: crate::snapshot::thread_rule::ThreadRule,
    /// True for the account of a public namespace. A new top-level mailbox then starts with the ACL of INBOX.
    pub is_public: bool,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            short_inbox_prefix: None,
            mailboxes: MAILBOXES_DEFAULT,
            mailbox_messages: MAILBOX_MESSAGES_DEFAULT,
            keywords: KEYWORDS_DEFAULT,
            message_keywords: MESSAGE_KEYWORDS_DEFAULT,
            reserve_percent: RESERVE_PERCENT_DEFAULT,
            hold: HOLD_DEFAULT,
            hold_expunged: Duration::ZERO,
            retention: Duration::ZERO,
            autoexpunge: Vec::new(),
            own_autoexpunge: Vec::new(),
            purge_adopted: false,
            whole_checkpoint_bytes: 1 << 20,
            uidl_format: UidlFormat::default(),
            accents: Accents::Matter,
            thread_rule: Default::default(),
            is_public: false,
        }
    }
}

impl Limits {
    /// The space reserved for deletions and all other writes except new mail.
    pub fn reserve_bytes(&self, space: Space) -> u64 {
        (space.total_bytes / 100 * u64::from(self.reserve_percent)).max(RESERVE_BYTES_MIN)
    }

    fn reserve_inodes(&self, inodes: nfs_compat::Inodes) -> u64 {
        (inodes.total / 100 * u64::from(self.reserve_percent)).max(RESERVE_INODES_MIN)
    }

    /// Returns an explanation if the volume is too full for new mail.
    pub fn full(&self, space: Space) -> Option<String> {
        if let Some(inodes) = space.inodes
            && inodes.available < self.reserve_inodes(inodes)
        {
            return Some(format!(
                "the last {} inodes of the mail volume are kept for deleting",
                inodes.available
            ));
        }

        let reserve = self.reserve_bytes(space);
        (space.available_bytes < reserve).then(|| {
            let [free, reserve] = [space.available_bytes, reserve].map(|bytes| bytes >> 20);
            format!(
                "{free} MiB of the mail volume are free, and the last {reserve} MiB are kept for deleting"
            )
        })
    }
}

/// What an owner needs to know about the peer sites that replicate its account.
pub trait PeerTopology: Send + Sync {
    /// The number of peers to which changes are sent.
    fn count(&self) -> usize;

    /// Whether the site still exists. A site that was removed permanently assigns no more UIDs.
    fn has(&self, site: SiteId) -> bool;

    /// Whether the peer was heard from recently and accepts this account's changes. If so, it assigns the
    /// UIDs of the mailboxes whose home it is (R-U3).
    fn is_responsive(&self, site: SiteId, account: AccountId) -> bool;

    /// Whether changes are sent to the site.
    fn sends_to(&self, _site: SiteId) -> bool {
        true
    }

    fn receives_from(&self, _site: SiteId) -> bool {
        true
    }

    /// Whether the site may become the home of mailboxes.
    fn may_be_home(&self, _site: SiteId) -> bool {
        true
    }

    /// Whether this site is a standby, which leaves UID assignment to another site.
    fn is_standby(&self) -> bool {
        false
    }

    /// The rules of each peer, and those that this site will have after a restart. `None` while a peer is out of reach,
    /// because its rules may have changed.
    fn other_autoexpunge(&self) -> Option<Vec<AutoexpungeRules>> {
        Some(Vec::new())
    }

    /// The current time by the peer's clock, in UNIX milliseconds, if it has ever reported it.
    fn time_at(&self, site: SiteId) -> Option<u64>;
}

/// The topology of a site without peers.
pub struct NoPeerSites;

impl PeerTopology for NoPeerSites {
    fn count(&self) -> usize {
        0
    }

    fn has(&self, _site: SiteId) -> bool {
        false
    }

    fn is_responsive(&self, _site: SiteId, _account: AccountId) -> bool {
        false
    }

    fn time_at(&self, _site: SiteId) -> Option<u64> {
        None
    }
}

/// When the messages in the folders of another server's Maildir are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdoptionTiming {
    AtOpen,
    /// For an owner that serves requests. Its snapshots can lack mail ([`Snapshot::unadopted`](crate::Snapshot)).
    OnDemand,
}

/// Everything that an owner needs.
#[derive(Clone)]
pub struct Setup {
    pub account: AccountId,
    /// Canonical user name.
    pub user: String,
    pub site: SiteId,
    pub sites: Arc<dyn PeerTopology>,
    pub users: Arc<dyn UserHistory>,
    pub rollback: Arc<RollbackState>,
    /// This node's number.
    pub node: u8,
    pub home: Home,
    pub fs: Arc<dyn Fs>,
    pub format: Arc<dyn Format>,
    pub fencing: Fencing,
    pub limits: Limits,
    pub adoption: AdoptionTiming,
    pub quota: Arc<QuotaLimits>,
    /// The account's message count, for callers that wait for it to open and have no snapshot yet.
    pub messages: Arc<AtomicU64>,
    /// The mailboxes configured for every account.
    pub configured: Vec<ConfiguredMailbox>,
    /// Node-local cache of parsed fields. Without it, messages are parsed again for each request.
    pub cache: Option<Arc<FieldCache>>,
    /// Paging options. Without them, the whole account stays in memory.
    pub paging: Option<PagingOptions>,
    /// Removes from a reading of the wall clock the jumps that the node doubts ([`crate::owner::ops::expiry`]).
    pub trusted_time: fn(Now) -> Now,
}

impl Setup {
    /// A copy without paging, for reading the account from the volume alone while an owner may be running.
    pub(crate) fn without_paging(&self) -> Self {
        Self { paging: None, ..self.clone() }
    }
}

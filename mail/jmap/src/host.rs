//! What the methods need from the node that owns the account.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use account::api::AccountResponse;
use account::reader::query::Query;
use account::{MailboxView, Now, Reader, Refused, Request, Snapshot};
use async_trait::async_trait;
use model::SiteId;
use nfs_compat::{Fs, IfPresent as _};
use store::spool::Spooled;
use store::transform::Encoding;

use crate::push::PushKeys;

/// Work that blocks on the mail volume.
pub type Job = Box<dyn FnOnce() + Send>;

/// What a job takes from the user's budget.
#[derive(Clone, Copy, Debug)]
pub enum Work {
    /// Uses memory and caches, and at most the headers of messages.
    Lookup,
    /// Reads this many bytes of messages.
    Read(u64),
    /// Searches this many bytes of messages.
    Search(u64),
}

/// One open account, on behalf of one user.
#[async_trait]
pub trait Host: Send + Sync {
    fn now(&self) -> Now;

    async fn sleep(&self, duration: Duration);

    fn snapshot(&self) -> Result<Arc<Snapshot>, Refused>;

    /// Changes, at all sites, when the account begins anew.
    fn generation(&self) -> u64;

    fn reader(&self) -> Result<Reader, Refused>;

    fn files(&self) -> Files;

    /// Sends a request to the owner. A successful reply means that the change is durable.
    async fn request(&self, request: Request) -> Result<AccountResponse, Refused>;

    async fn run(&self, work: Work, job: Job) -> Result<(), Refused>;

    async fn spool(&self, message: Vec<u8>) -> Result<Arc<Spooled>, Refused>;

    /// A query with the same matches that reads fewer messages, if the text index can help. Blocking.
    fn narrow(&self, view: &Arc<MailboxView>, query: &Query) -> Option<Query>;

    /// Whether the account's user may send from this address.
    async fn is_allowed_sender(&self, address: &str) -> Result<bool, Refused>;

    /// Hands a message to the MTA, for all recipients or for none.
    async fn submit(&self, envelope: Envelope, message: Vec<u8>) -> Result<(), NotSent>;

    /// Fails with one line for each error in the Sieve script.
    async fn check_script(&self, text: Arc<[u8]>) -> Result<(), String>;

    /// Fails unless pushes can go to this URL with these keys.
    fn check_push(&self, url: &str, keys: Option<&PushKeys>) -> crate::Result<()>;
}

/// The site's settings.
#[derive(Clone, Debug)]
pub struct Options {
    pub site: SiteId,
    /// Also the limit for an upload.
    pub message_bytes_max: usize,
    /// Whether an MTA relays the clients' mail.
    pub can_submit: bool,
    /// Whether an MTA takes Sieve's replies.
    pub can_reply: bool,
    pub sharing: Arc<account::access::Sharing>,
    pub sieve: SieveOptions,
    /// The public key that signs pushes (RFC 9749), if push is on.
    pub push_key: Option<String>,
}

#[derive(Clone, Copy, Debug)]
pub struct SieveOptions {
    pub script_bytes_max: u64,
    pub redirects_max: u32,
    pub extensions: &'static [&'static str],
}

/// The account's directory for uploads and thread ids.
#[derive(Clone)]
pub struct Files {
    pub fs: Arc<dyn Fs>,
    pub directory: PathBuf,
    pub encoding: Encoding,
}

impl Files {
    /// Creates no parent, so that a late write cannot bring the home of a deleted account back.
    pub(crate) fn create_directory(&self) -> nfs_compat::Result<()> {
        match self.fs.create_dir(&self.directory) {
            Err(_) if self.fs.exists(&self.directory)? => Ok(()),
            Err(error) => Err(error),
            Ok(()) => self.directory.parent().map_or(Ok(()), |parent| self.fs.sync_dir(parent)),
        }
    }

    /// Returns `None` if there is no such file.
    pub(crate) fn read(&self, name: &str, bytes_max: usize) -> nfs_compat::Result<Option<Vec<u8>>> {
        let read =
            || self.encoding.read_sealed(&*self.fs, &self.directory.join(name), bytes_max).if_present();
        if let Some(content) = read()? {
            return Ok(Some(content));
        }

        // An NFS client may remember that the file was missing before another node wrote it.
        for directory in self.directory.parent().into_iter().chain([&*self.directory]) {
            match self.fs.revalidate(directory) {
                Err(error) if error.is_not_found() => return Ok(None),
                revalidated => revalidated?,
            }
        }
        read()
    }
}

pub struct Envelope {
    pub sender: String,
    pub recipients: Vec<String>,
}

/// Why the MTA has not accepted a message. Each text is its reply or the local reason.
#[derive(Debug)]
pub enum NotSent {
    Later(String),
    Never(String),
    NoRecipients {
        addresses: Vec<String>,
        reply: String,
    },
    TooLarge {
        bytes_max: u64,
    },
    TooManyRecipients {
        count_max: u64,
    },
    /// The MTA may have accepted the message.
    Unknown(String),
}

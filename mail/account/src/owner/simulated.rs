//! A real account on a simulated volume, on which the fuzz targets of the protocols execute their requests.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;

use model::{AccountId, Epoch, MailboxName, SiteId};
use nfs_compat::{Fs, SimFs, Space};
use store::dovecot::StoreKind;
use store::paths::Home;
use store::spool::{Spool, Spooled};

use crate::api::fencing::{Fencing, Volume, WatchedVolume, Witness, WitnessError, Witnessed};
use crate::api::{AccountResponse, Append, Change, NewMessage, Refused, Request};
use crate::owner::replica::rollback::RollbackState;
use crate::owner::setup::{AdoptionTiming, NoPeerSites};
use crate::owner::{Limits, Now, Owner, Setup};
use crate::snapshot::user_history::UnchangedUsers;

pub const USER: &str = "ada@example.org";
pub const HOME: &str = "/mail/ada";
pub const NOW: Now = Now { unix_us: 1_767_225_600_000_000 };

pub struct SimulatedAccount {
    pub owner: Owner,
    pub fs: Arc<dyn Fs>,
    pub spool: Spool,
}

impl SimulatedAccount {
    /// An account whose INBOX has an ordinary message, and `message` unless that is empty.
    ///
    /// # Panics
    /// If it cannot be created or filled.
    pub fn with_message(message: &[u8]) -> Self {
        Self::create(message).unwrap_or_else(|error| panic!("cannot create the account: {error}"))
    }

    fn create(message: &[u8]) -> Result<Self, Box<dyn Error>> {
        let fs: Arc<dyn Fs> = Arc::new(SimFs::new(0));
        let spool = Spool::open(Arc::clone(&fs), Path::new("/mail"), 1, 1);
        let mut account = Self { owner: Owner::open(setup(&fs)?, NOW)?, fs, spool };

        let mut messages = Vec::new();
        for text in [&b"From: a@b\r\nSubject: a\r\n\r\ntext\r\n"[..], message] {
            if !text.is_empty() {
                messages.push(NewMessage {
                    body: account.spool(text)?,
                    flags: Vec::new(),
                    internal_date: None,
                });
            }
        }
        let append = Append {
            mailbox: MailboxName::inbox(),
            create: true,
            messages,
            delivery: None,
            ignores_quota: false,
        };
        account.request(Change::Append(append).into())?;
        Ok(account)
    }

    pub fn spool(&self, message: &[u8]) -> nfs_compat::Result<Arc<Spooled>> {
        let mut incoming = self.spool.begin();
        incoming.write(message)?;
        incoming.complete().map(Arc::new)
    }

    pub fn request(&mut self, request: Request) -> Result<AccountResponse, Refused> {
        self.owner.commit(NOW, vec![request]).remove(0)
    }
}

fn setup(fs: &Arc<dyn Fs>) -> Result<Setup, Box<dyn Error>> {
    let epoch = Epoch::new(1, 1);
    let home = Home::recognise(&**fs, Path::new(HOME))?;
    Ok(Setup {
        account: AccountId::from_bytes([7; 16]),
        user: USER.to_owned(),
        site: SiteId::new(0).ok_or("no site 0")?,
        sites: Arc::new(NoPeerSites),
        users: Arc::new(UnchangedUsers),
        rollback: Arc::new(RollbackState::confirmed()),
        node: 1,
        format: store::format::of_account(fs, &home, StoreKind::Maildir, epoch)?,
        home,
        fs: Arc::clone(fs),
        fencing: Fencing {
            epoch,
            volume: Volume::Private,
            watched: Arc::new(Alone),
            witness: Arc::new(Alone),
        },
        limits: Limits::default(),
        adoption: AdoptionTiming::AtOpen,
        quota: Arc::default(),
        messages: Arc::default(),
        configured: Vec::new(),
        cache: None,
        paging: None,
        trusted_time: std::convert::identity,
    })
}

/// The fencing of an account that is opened once, on a volume that never fails.
struct Alone;

impl Witness for Alone {
    fn read(&self, _: AccountId) -> Result<Option<Witnessed>, WitnessError> {
        Ok(None)
    }

    fn accept(&self, _: AccountId, _: Epoch, _: Witnessed) -> Result<(), WitnessError> {
        Ok(())
    }

    fn note(&self, _: AccountId, _: Epoch, _: Witnessed) {}
}

impl WatchedVolume for Alone {
    fn stalls(&self) -> u64 {
        0
    }

    fn space(&self) -> Option<Space> {
        None
    }
}

//! Executes requests in an account on a simulated volume, for the fuzz target. Every account id names that account.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use account::api::AccountResponse;
use account::owner::simulated::{HOME, NOW, SimulatedAccount, USER};
use account::reader::query::Query;
use account::{MailboxView, Now, Reader, Refused, Request, Snapshot};
use async_trait::async_trait;
use parking_lot::Mutex;
use serde_json::Value;
use store::paths::Home;
use store::spool::Spooled;

use crate::request::Accounts;
use crate::{
    Account, Cache, Call, CallOutcome, EmailCopy, Envelope, Files, Host, Job, NotSent, Options, Work,
};

pub(crate) struct SimulatedAccounts {
    host: Arc<SimulatedHost>,
    options: Arc<Options>,
    cache: Arc<Cache>,
}

impl SimulatedAccounts {
    pub(crate) fn with_message(message: &[u8], options: Options) -> Self {
        let host = SimulatedHost {
            account: Mutex::new(SimulatedAccount::with_message(message)),
            now: Mutex::new(NOW),
        };
        Self { host: Arc::new(host), options: Arc::new(options), cache: Arc::default() }
    }

    async fn open(&self) -> crate::Result<Account> {
        Account::open(self.host.clone(), self.options.clone(), self.cache.clone(), USER.to_owned(), None)
            .await
    }
}

#[async_trait]
impl Accounts for SimulatedAccounts {
    fn own_id(&self) -> &str {
        "own"
    }

    fn log_refused_submission(&self, _error: &Value) {}

    async fn call(&self, _account: &str, call: Call) -> crate::Result<CallOutcome> {
        self.open().await?.call(call).await
    }

    async fn download(&self, _account: &str, blob: &str) -> crate::Result<Option<Vec<u8>>> {
        self.open().await?.download(blob).await
    }

    async fn upload(&self, _account: &str, content: Vec<u8>) -> crate::Result<String> {
        self.open().await?.upload(content).await
    }

    async fn store_copy(&self, _account: &str, copy: EmailCopy, message: Vec<u8>) -> crate::Result<Value> {
        self.open().await?.store_copy(copy, message).await
    }
}

/// Does all work on the calling thread, and never waits.
struct SimulatedHost {
    account: Mutex<SimulatedAccount>,
    now: Mutex<Now>,
}

#[async_trait]
impl Host for SimulatedHost {
    fn now(&self) -> Now {
        *self.now.lock()
    }

    async fn sleep(&self, duration: Duration) {
        self.now.lock().unix_us += duration.as_micros() as u64;
    }

    fn snapshot(&self) -> Result<Arc<Snapshot>, Refused> {
        Ok(self.account.lock().owner.snapshot())
    }

    fn generation(&self) -> u64 {
        0
    }

    fn reader(&self) -> Result<Reader, Refused> {
        Ok(self.account.lock().owner.reader())
    }

    fn files(&self) -> Files {
        let account = self.account.lock();
        Files {
            fs: Arc::clone(&account.fs),
            directory: Home::jmap_in(Path::new(HOME)),
            encoding: account.spool.encoding().clone(),
        }
    }

    async fn request(&self, request: Request) -> Result<AccountResponse, Refused> {
        self.account.lock().request(request)
    }

    async fn run(&self, _: Work, job: Job) -> Result<(), Refused> {
        job();
        Ok(())
    }

    async fn spool(&self, message: Vec<u8>) -> Result<Arc<Spooled>, Refused> {
        self.account.lock().spool(&message).map_err(|error| Refused::NotStored(error.to_string()))
    }

    fn narrow(&self, _: &Arc<MailboxView>, _: &Query) -> Option<Query> {
        None
    }

    async fn is_allowed_sender(&self, address: &str) -> Result<bool, Refused> {
        Ok(address == USER)
    }

    async fn submit(&self, _: Envelope, _: Vec<u8>) -> Result<(), NotSent> {
        Ok(())
    }

    async fn check_script(&self, text: Arc<[u8]>) -> Result<(), String> {
        str::from_utf8(&text).map(drop).map_err(|error| error.to_string())
    }

    fn check_push(&self, _: &str, _: Option<&crate::push::PushKeys>) -> crate::Result<()> {
        Ok(())
    }
}

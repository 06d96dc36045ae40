//! Retries opening an account whose committed changes are not visible, because this host may have a stale
//! view of the volume.
//!
//! Invariants:
//! - No thread sleeps. Between attempts, requests are refused immediately, and the pool schedules the next
//!   attempt.
//! - An account that is behind its witness is logged once when that is detected, and once when it goes
//!   offline.

use std::time::{Duration, Instant};

use account::api::open_retry::{OpenRetry, RETRY_PERIOD, RetryVerdict};
use account::{OpenError, Owner, Setup, Shortfall};
use parking_lot::Mutex;

use crate::accounts::error::AccountError;
use crate::telemetry::metrics::Metrics;
use crate::time;

/// Attempts per call. A failed attempt revalidates the NFS client cache, which fixes most stale views.
const ATTEMPTS: usize = 2;

/// The retry state of one account, and the origin of its clock.
pub struct AccountOpener {
    retry: Mutex<OpenRetry>,
    start: Instant,
}

impl Default for AccountOpener {
    fn default() -> Self {
        Self { retry: Mutex::default(), start: time::now() }
    }
}

impl AccountOpener {
    /// Opens the account. If it is behind its witness, calls `again` with the delay until the next attempt.
    pub fn open(
        &self,
        setup: &Setup,
        metrics: &Metrics,
        again: impl FnOnce(Duration),
    ) -> Result<Owner, AccountError> {
        let mut retry = self.retry.lock();
        let now = || time::now().duration_since(self.start);
        if !retry.may_attempt(now()) {
            return Err(unavailable_error(&retry, &setup.user));
        }

        let mut found = None;
        for _ in 0..ATTEMPTS {
            match Owner::open(setup.clone(), time::wall()) {
                Ok(owner) => {
                    report_opened(&setup.user, &mut retry, now(), metrics);
                    return Ok(owner);
                }
                Err(OpenError::Behind(shortfall)) => {
                    if found.is_none() && !retry.is_waiting() {
                        report_stale_view(&setup.user, &shortfall, metrics);
                    }
                    if let Err(error) = shortfall.revalidate(&*setup.fs) {
                        tracing::debug!(user = setup.user, %error, "cannot revalidate cached files with the file server");
                    }
                    found = Some(shortfall);
                }
                Err(error @ OpenError::Durability(_)) => {
                    return Err(AccountError::Offline {
                        error: Box::new(error),
                        advice: advice(&setup.user),
                    });
                }
                Err(
                    error @ (OpenError::Witness(_)
                    | OpenError::Newer(_)
                    | OpenError::OldState(_)
                    | OpenError::Fs(_)
                    | OpenError::NotStored(_)),
                ) => return Err(error.into()),
            }
        }

        if let Some(shortfall) = found {
            let was_lost = retry.is_lost();
            match retry.record_shortfall(shortfall.witness, now()) {
                RetryVerdict::RetryAfter(wait) => again(wait),
                RetryVerdict::Lost if was_lost => {}
                RetryVerdict::Lost => report_data_loss(setup, &shortfall, metrics),
            }
        }
        Err(unavailable_error(&retry, &setup.user))
    }

    /// The time left until the missing changes are declared lost. `None` if the account is not waiting.
    pub fn time_left(&self) -> Option<Duration> {
        let retry = self.retry.lock();
        retry.remaining(time::now().duration_since(self.start))
    }

    /// Clears the retry state, because the loss was accepted or the account moved to another node.
    pub fn reset(&self, metrics: &Metrics) {
        let mut retry = self.retry.lock();
        if retry.is_lost() {
            metrics.durability_offline.dec();
        }
        retry.record_success();
    }
}

fn unavailable_error(retry: &OpenRetry, user: &str) -> AccountError {
    if retry.is_lost() { AccountError::DataLost { advice: advice(user) } } else { AccountError::StaleView }
}

/// What an operator can do for an account that is offline.
fn advice(user: &str) -> String {
    format!(
        "Bring the account's .roost directory back from the newest backup or snapshot that has them, and it opens by \
         itself; or go on without them: `roost account accept-loss {user} --dry-run` says what that means. If the home is \
         gone, `roost restore {user}` brings it back from a backup, `roost verify --repair {user}` refills it from a peer \
         site, and `roost account delete {user} --yes` frees the name"
    )
}

fn report_stale_view(user: &str, shortfall: &Shortfall, metrics: &Metrics) {
    metrics.stale_views.inc();
    tracing::warn!(%user, "old view of the volume; retrying for up to {} s: {shortfall}", RETRY_PERIOD.as_secs());
}

fn report_opened(user: &str, retry: &mut OpenRetry, now: Duration, metrics: &Metrics) {
    if retry.is_lost() {
        metrics.durability_offline.dec();
    }
    if let Some(since) = retry.record_success() {
        let seconds = now.saturating_sub(since).as_secs_f64();
        tracing::warn!(%user, seconds, "the volume shows the account's last changes again: it is open");
    }
}

fn report_data_loss(setup: &Setup, shortfall: &Shortfall, metrics: &Metrics) {
    metrics.durability_offline.inc();
    tracing::error!(
        user = setup.user,
        account = %setup.account,
        epoch = %shortfall.witness.epoch,
        segment = shortfall.witness.segment,
        length = shortfall.witness.length,
        hash = format!("{:016x}", shortfall.witness.hash),
        lsn = shortfall.witness.lsn,
        file = %shortfall.file.display(),
        "ALARM: account offline (durability): the file server lost acknowledged changes: \
         {shortfall}. The account stays closed without them. What to do: compare the file with \
         what another node reads (`ls -l`); check that the export is `sync` and which server or \
         disk failed or was rolled back. {}",
        advice(&setup.user)
    );
}

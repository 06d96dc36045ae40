//! Retries opening an account whose committed changes are not visible, because this host may have a stale
//! view of the volume.
//!
//! Invariants:
//! - No thread sleeps. Between attempts, requests are refused immediately, and the pool schedules the next
//!   attempt.
//! - An account that is behind its witness is logged once when that is detected, and once when it goes
//!   offline.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use account::patience::{FOR, Patience, Verdict};
use account::{OpenError, Owner, Setup, Shortfall};

use crate::metrics::Metrics;
use crate::time;

/// Attempts per call. A failed attempt revalidates the NFS client cache, which fixes most stale views.
const LOOKS: usize = 2;

/// The retry state of one account, and the origin of its clock.
pub struct Opening {
    patience: Mutex<Patience>,
    start: Instant,
}

impl Default for Opening {
    fn default() -> Self {
        Self { patience: Mutex::default(), start: time::now() }
    }
}

/// Why an account is not open.
#[derive(Debug)]
pub struct Closed {
    pub reason: String,
    /// True if the reason has already been logged.
    pub is_told: bool,
}

impl From<String> for Closed {
    fn from(reason: String) -> Self {
        Self { reason, is_told: false }
    }
}

impl Opening {
    /// Opens the account. If it is behind its witness, calls `again` with the delay until the next attempt.
    pub fn open(
        &self,
        setup: &Setup,
        metrics: &Metrics,
        again: impl FnOnce(Duration),
    ) -> Result<Owner, Closed> {
        let mut patience = self.patience.lock().unwrap_or_else(PoisonError::into_inner);
        let now = || time::now().duration_since(self.start);
        if !patience.may_look(now()) {
            return Err(waiting(&patience, &setup.user));
        }
        let mut found = None;
        for _ in 0..LOOKS {
            match Owner::open(setup.clone(), time::wall()) {
                Ok(owner) => {
                    shown(&setup.user, &mut patience, now(), metrics);
                    return Ok(owner);
                }
                Err(OpenError::Behind(shortfall)) => {
                    if found.is_none() && !patience.is_waiting() {
                        behind(&setup.user, &shortfall, metrics);
                    }
                    if let Err(error) = shortfall.revalidate(&*setup.fs) {
                        tracing::debug!(user = setup.user, %error, "cannot revalidate cached files with the file server");
                    }
                    found = Some(shortfall);
                }
                Err(error @ OpenError::Durability(_)) => {
                    return Err(format!("offline (durability): {error}. {}", advice(&setup.user)).into());
                }
                Err(
                    error @ (OpenError::Witness(_)
                    | OpenError::Newer(_)
                    | OpenError::Fs(_)
                    | OpenError::NotStored(_)),
                ) => return Err(error.to_string().into()),
            }
        }
        if let Some(shortfall) = found {
            let was_lost = patience.is_lost();
            match patience.fell_short(shortfall.witness, now()) {
                Verdict::Again(wait) => again(wait),
                Verdict::Lost if was_lost => {}
                Verdict::Lost => lost(setup, &shortfall, metrics),
            }
        }
        Err(waiting(&patience, &setup.user))
    }

    /// The time left until the missing changes are declared lost. `None` if the account is not waiting.
    pub fn left(&self) -> Option<Duration> {
        let patience = self.patience.lock().unwrap_or_else(PoisonError::into_inner);
        patience.left(time::now().duration_since(self.start))
    }

    /// Clears the retry state, because the loss was accepted or the account moved to another node.
    pub fn end(&self, metrics: &Metrics) {
        let mut patience = self.patience.lock().unwrap_or_else(PoisonError::into_inner);
        if patience.is_lost() {
            metrics.durability_offline.dec();
        }
        patience.satisfied();
    }
}

fn waiting(patience: &Patience, user: &str) -> Closed {
    let reason = if patience.is_lost() {
        format!("offline (durability): acknowledged changes are missing on the volume. {}", advice(user))
    } else {
        "the volume does not show the account's last changes yet; this node looks again".to_owned()
    };
    Closed { reason, is_told: true }
}

/// What an operator can do for an account that is offline.
fn advice(user: &str) -> String {
    format!(
        "Bring the account's .roost directory back from the newest backup or snapshot that has them, and it opens by \
         itself; or go on without them: `roost account accept-loss {user} --dry-run` says what that means. If the home was \
         removed on purpose, run `roost account delete {user} --yes`"
    )
}

fn behind(user: &str, shortfall: &Shortfall, metrics: &Metrics) {
    metrics.stale_views.inc();
    tracing::warn!(%user, "old view of the volume; retrying for up to {} s: {shortfall}", FOR.as_secs());
}

fn shown(user: &str, patience: &mut Patience, now: Duration, metrics: &Metrics) {
    if patience.is_lost() {
        metrics.durability_offline.dec();
    }
    if let Some(since) = patience.satisfied() {
        let seconds = now.saturating_sub(since).as_secs_f64();
        tracing::warn!(%user, seconds, "the volume shows the account's last changes again: it is open");
    }
}

fn lost(setup: &Setup, shortfall: &Shortfall, metrics: &Metrics) {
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

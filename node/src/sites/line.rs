//! The shared state of one account's replication stream to one peer site.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use model::{ModSeq, VersionVector};
use replication::{CatchUp, Pace};
use tokio::sync::Notify;

use super::level::beyond;
use super::lock;
use super::status::Seen;
use crate::registry::Account;

pub(super) struct Line {
    pub(super) user: String,
    pub(super) account: Arc<Account>,
    /// Signalled when the account has changed.
    pub(super) news: Notify,
    /// Signalled when an operator requests an immediate retry.
    pub(super) again: Notify,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    pace: Pace,
    /// True if the account changed after the sender last checked it. The stream must not end while this is
    /// set.
    fresh: bool,
    /// True if the peer may have lost message bodies since its last receipt.
    lacks_bytes: bool,
    /// How changes are being sent, or `None` if the stream is not connected.
    catch_up: Option<CatchUp>,
    /// The local version at the last change, if known. `there` is the version that the peer last reported.
    here: Option<VersionVector>,
    there: Option<VersionVector>,
}

/// A peer's replication lag for one account.
pub(super) struct Behind {
    pub(super) lag_ms: u64,
    /// Number of unacknowledged operations, if the peer has reported its version.
    pub(super) changes: Option<u64>,
    pub(super) catch_up: Option<CatchUp>,
    pub(super) is_parked: bool,
    /// The error that is blocking the stream.
    pub(super) trouble: Option<String>,
}

impl Line {
    pub(super) fn new(account: Arc<Account>) -> Self {
        Self {
            user: account.user.clone(),
            account,
            news: Notify::new(),
            again: Notify::new(),
            state: Mutex::default(),
        }
    }

    pub(super) fn hear(&self, now_ms: u64) {
        let shown = self.account.snapshot().and_then(|snapshot| snapshot.shown.clone());
        let mut state = lock(&self.state);
        state.pace.news(now_ms, shown.as_ref().map(|shown| shown.modseq));
        state.here = shown.map(|shown| shown.seen);
        state.fresh = true;
        drop(state);
        self.news.notify_one();
    }

    pub(super) fn retry(&self) {
        self.again.notify_one();
    }

    /// Clears the change marker. The sender calls this just before it checks for changes.
    pub(super) fn looks(&self) {
        lock(&self.state).fresh = false;
    }

    /// Marks the peer as caught up, unless the account has changed meanwhile. Returns `true` if this unparks
    /// the account.
    pub(super) fn level(&self) -> bool {
        let mut state = lock(&self.state);
        state.catch_up = Some(CatchUp::Stream);
        !state.fresh && state.pace.level()
    }

    /// Records how changes are being sent. `None` means that the stream is not connected.
    pub(super) fn goes(&self, catch_up: Option<CatchUp>) {
        lock(&self.state).catch_up = catch_up;
    }

    /// Whether the peer has caught up and now receives changes as they are committed.
    pub(super) fn streams(&self) -> bool {
        lock(&self.state).catch_up == Some(CatchUp::Stream)
    }

    pub(super) fn saw(&self, seen: &VersionVector) {
        lock(&self.state).there = Some(seen.clone());
    }

    /// Records the oldest change that the peer has not acknowledged.
    pub(super) fn lacks(&self, oldest: ModSeq) {
        lock(&self.state).pace.lacks(oldest);
    }

    pub(super) fn may_lack_bytes(&self) {
        lock(&self.state).lacks_bytes = true;
    }

    /// Returns whether the peer should be asked which bodies it lacks, and clears the request.
    pub(super) fn takes_lack(&self) -> bool {
        std::mem::take(&mut lock(&self.state).lacks_bytes)
    }

    /// Records an acknowledgement. Returns `true` if this unparks the account.
    pub(super) fn moved(&self, now_ms: u64) -> bool {
        lock(&self.state).pace.moved(now_ms)
    }

    pub(super) fn put_off(&self, why: String) -> Duration {
        lock(&self.state).pace.put_off(why)
    }

    pub(super) fn refused(&self, why: String) -> Duration {
        lock(&self.state).pace.refused(why)
    }

    pub(super) fn has_news(&self) -> bool {
        lock(&self.state).fresh
    }

    /// The local and peer versions. Returns `None` while message bodies are pending locally.
    pub(super) fn seen(&self) -> Option<Seen> {
        let snapshot = self.account.snapshot()?;
        Some(Seen::of(&snapshot.shown.as_ref()?.seen, lock(&self.state).there.as_ref()))
    }

    /// The peer's lag, or `None` if it is caught up.
    pub(super) fn behind(&self, now_ms: u64) -> Option<Behind> {
        let state = lock(&self.state);
        let State { pace, catch_up, here, there, .. } = &*state;
        let is_behind = pace.is_behind() || pace.trouble().is_some();
        is_behind.then(|| Behind {
            lag_ms: pace.lag_ms(now_ms),
            changes: here.as_ref().zip(there.as_ref()).map(|(here, there)| beyond(here, there)),
            catch_up: *catch_up,
            is_parked: pace.parked().is_some(),
            trouble: pace.trouble().map(str::to_owned),
        })
    }

    pub(super) fn is_kept_up(&self, now_ms: u64) -> bool {
        lock(&self.state).pace.is_kept_up(now_ms)
    }

    pub(super) fn is_refused(&self) -> bool {
        lock(&self.state).pace.is_refused()
    }

    pub(super) fn is_parked(&self) -> bool {
        lock(&self.state).pace.parked().is_some()
    }
}

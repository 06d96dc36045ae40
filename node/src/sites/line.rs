//! What is known of one account's way to another site.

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
    /// Something has changed.
    pub(super) news: Notify,
    /// An operator has mended what stood in the way.
    pub(super) again: Notify,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    pace: Pace,
    /// There were news since the line looked last: it may not end.
    fresh: bool,
    /// It may lack messages' bytes that it had when it was heard last.
    lacks_bytes: bool,
    /// How news go there now; `None`: they don't.
    catch_up: Option<CatchUp>,
    /// What had been seen here when there were news last, and there when it said so. `None`: that is not known.
    here: Option<VersionVector>,
    there: Option<VersionVector>,
}

/// How far the other site is behind with one account.
pub(super) struct Behind {
    pub(super) lag_ms: u64,
    /// Changes that it has not acknowledged, if it has said what it has.
    pub(super) changes: Option<u64>,
    pub(super) catch_up: Option<CatchUp>,
    pub(super) is_parked: bool,
    /// What stands in the way.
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

    /// Whatever was heard up to now is about to be looked for.
    pub(super) fn looks(&self) {
        lock(&self.state).fresh = false;
    }

    /// The other site has everything, unless there were news meanwhile. Whether it was parked until now.
    pub(super) fn level(&self) -> bool {
        let mut state = lock(&self.state);
        state.catch_up = Some(CatchUp::Stream);
        !state.fresh && state.pace.level()
    }

    /// From now on news go there so, or not at all.
    pub(super) fn goes(&self, catch_up: Option<CatchUp>) {
        lock(&self.state).catch_up = catch_up;
    }

    /// Whether the other site had everything a moment ago.
    pub(super) fn streams(&self) -> bool {
        lock(&self.state).catch_up == Some(CatchUp::Stream)
    }

    /// The other site says what it has.
    pub(super) fn saw(&self, seen: &VersionVector) {
        lock(&self.state).there = Some(seen.clone());
    }

    /// This is the oldest change that it lacks.
    pub(super) fn lacks(&self, oldest: ModSeq) {
        lock(&self.state).pace.lacks(oldest);
    }

    pub(super) fn may_lack_bytes(&self) {
        lock(&self.state).lacks_bytes = true;
    }

    /// Whether it is to be asked which bytes it lacks.
    pub(super) fn takes_lack(&self) -> bool {
        std::mem::take(&mut lock(&self.state).lacks_bytes)
    }

    /// Whether it was parked until now.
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

    /// `None`: messages' bytes are awaited here.
    pub(super) fn seen(&self) -> Option<Seen> {
        let snapshot = self.account.snapshot()?;
        Some(Seen::of(&snapshot.shown.as_ref()?.seen, lock(&self.state).there.as_ref()))
    }

    /// `None`: the other site has everything.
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

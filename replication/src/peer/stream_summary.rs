//! What a verdict needs to know of a peer's streams.
//!
//! While a peer is down, each changed account has a stream. With many of them, a verdict takes the summary of the last
//! measurement of the lag, so that its cost does not grow.

use model::SiteId;

use crate::replicator::PeerSite;
use crate::status::AccountStatus;
use crate::time;

const STREAMS_VISITED_MAX: usize = 100;

#[derive(Clone, Default)]
pub(crate) struct StreamSummary {
    pub(crate) lag_seconds: f64,
    /// The accounts whose last attempt has failed, the most lagging first.
    pub(crate) failing: Vec<AccountStatus>,
    /// True while the peer sends back changes that this site has lost.
    pub(crate) is_returning_changes: bool,
}

impl PeerSite {
    pub(crate) fn stream_summary(&self, own: SiteId) -> StreamSummary {
        let measured = self.measured_streams.lock().clone();
        measured.filter(|_| self.has_many_streams()).unwrap_or_else(|| self.visit_streams(own))
    }

    pub(super) fn measure_streams(&self, own: SiteId) {
        let measured = self.has_many_streams().then(|| self.visit_streams(own));
        *self.measured_streams.lock() = measured;
    }

    fn has_many_streams(&self) -> bool {
        self.streams.lock().len() > STREAMS_VISITED_MAX
    }

    fn visit_streams(&self, own: SiteId) -> StreamSummary {
        let now_ms = time::unix_us() / 1000;
        let mut summary = StreamSummary::default();
        for stream in self.all_streams() {
            summary.is_returning_changes |= stream.awaits_lost_changes(own);
            let Some(lag) = stream.lag(now_ms) else { continue };

            summary.lag_seconds = summary.lag_seconds.max(lag.lag_ms as f64 / 1000.0);
            if lag.is_parked || lag.error.is_some() {
                summary.failing.push(AccountStatus::of(&stream.user, lag));
            }
        }

        summary.failing.sort_by(AccountStatus::most_lagging_first);
        summary
    }
}

//! How one account's news keep pace with another site: how far behind that is, when to try again, and when to tell an
//! operator.
//!
//! Invariants
//! - Lag is the age of the oldest change that the other site has not acknowledged, however quickly it takes in what is older.
//! - One account's trouble holds up no other (I11): each has a pace of its own.
//! - A link that comes back is used at once; only a refusal is waited out.
//! - What passes by itself, as a site that elects a leader, is tried again so soon that nobody notices when it has passed.

use std::collections::VecDeque;
use std::time::Duration;

use model::{ModSeq, Stamp};

/// After so many refusals in a row the account counts as parked (`replication.md` §10).
const PARKED_AFTER: u32 = 3;
/// Without an acknowledgement for so long the other site has come to a stop (R-U3).
const STOPPED_AFTER_MS: u64 = 5_000;
/// Waits after each refusal; the last is kept to. Each is about as long as all before it together, so that what took a while to
/// mend is noticed after no longer than that.
const WAITS: [Duration; 8] = [
    Duration::from_millis(250),
    Duration::from_secs(1),
    Duration::from_secs(2),
    Duration::from_secs(4),
    Duration::from_secs(8),
    Duration::from_secs(16),
    Duration::from_secs(32),
    Duration::from_secs(60),
];

/// The same after each time that it could not yet.
const SOON: [Duration; 4] =
    [Duration::from_millis(250), Duration::from_millis(500), Duration::from_secs(1), Duration::from_secs(2)];

/// Of the time for which another site has been behind, two remembered moments lie at least this part apart: there are some hundred
/// after a day.
const MOMENTS_APART: u64 = 16;

/// How another site gets what it lacks (`replication.md` §5).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CatchUp {
    /// It had everything, and is sent each change as that counts (L1).
    Stream,
    /// What it missed is sent, change by change (L2).
    Incremental,
    /// No journal has all that it missed: what differs is looked for (L3).
    Compare,
}

impl CatchUp {
    pub const ALL: [Self; 3] = [Self::Stream, Self::Incremental, Self::Compare];

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Stream => "stream",
            Self::Incremental => "incremental",
            Self::Compare => "compare",
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pace {
    /// Time of the oldest change that the other site has not acknowledged.
    behind_since_ms: Option<u64>,
    /// Since when it has acknowledged nothing, and had something to.
    silent_since_ms: Option<u64>,
    /// When changes were heard of, and the mod-sequence of the last by then. Both ascend.
    moments: VecDeque<(ModSeq, u64)>,
    refusals: u32,
    put_off: u32,
    why: Option<String>,
}

impl Pace {
    /// Something has changed here, the last of it under this mod-sequence if that is known.
    pub fn news(&mut self, now_ms: u64, last: Option<ModSeq>) {
        self.behind_since_ms.get_or_insert(now_ms);
        self.silent_since_ms.get_or_insert(now_ms);
        let is_new = |last: &ModSeq| self.moments.back().is_none_or(|(known, _)| known < last);
        if let Some(last) = last.filter(is_new) {
            self.remember(last, now_ms);
        }
    }

    /// Of moments that lie close together the last one is kept.
    fn remember(&mut self, last: ModSeq, now_ms: u64) {
        let before = self.moments.iter().rev().nth(1);
        if let (Some((_, first_ms)), Some((_, before_ms))) = (self.moments.front(), before)
            && now_ms.saturating_sub(*before_ms) < now_ms.saturating_sub(*first_ms) / MOMENTS_APART
        {
            self.moments.pop_back();
        }
        self.moments.push_back((last, now_ms));
    }

    /// This is the oldest change that the other site has not acknowledged, by the mod-sequence that it has here. What its stamp says is
    /// too late where some site's clock is ahead; when it was heard of is, where this node has begun since.
    pub fn lacks(&mut self, oldest: ModSeq) {
        while self.moments.front().is_some_and(|(last, _)| *last < oldest) {
            self.moments.pop_front();
        }
        let stamped_ms = Stamp::from_u64(oldest.0).unix_ms();
        let heard_ms = self.moments.front().map_or(stamped_ms, |(_, heard_ms)| *heard_ms);
        self.behind_since_ms = Some(stamped_ms.min(heard_ms));
    }

    /// The other site has acknowledged everything up to this time. Whether it was parked until now.
    pub fn level(&mut self) -> bool {
        let was_parked = self.parked().is_some();
        *self = Self::default();
        was_parked
    }

    /// The other site has acknowledged something: what stood in the way is over. Whether it was parked until now.
    pub fn moved(&mut self, now_ms: u64) -> bool {
        let was_parked = self.parked().is_some();
        (self.refusals, self.put_off, self.why) = (0, 0, None);
        self.silent_since_ms = self.silent_since_ms.map(|_| now_ms);
        was_parked
    }

    /// It refused, or could not: when to try again.
    pub fn refused(&mut self, why: String) -> Duration {
        self.why = Some(why);
        next(&WAITS, &mut self.refusals)
    }

    /// It cannot yet, and nobody has to do anything about that: when to try again.
    pub fn put_off(&mut self, why: String) -> Duration {
        self.why = Some(why);
        next(&SOON, &mut self.put_off)
    }

    /// Whether the other site lacks something, as far as is known.
    pub fn is_behind(&self) -> bool {
        self.behind_since_ms.is_some()
    }

    /// How long the other site has lacked something.
    pub fn lag_ms(&self, now_ms: u64) -> u64 {
        self.behind_since_ms.map_or(0, |since| now_ms.saturating_sub(since))
    }

    /// Whether the other site takes in what is sent, as far as anybody can tell. It may lack much, and long.
    pub fn is_kept_up(&self, now_ms: u64) -> bool {
        let is_silent = |since| now_ms.saturating_sub(since) >= STOPPED_AFTER_MS;
        self.why.is_none() && !self.silent_since_ms.is_some_and(is_silent)
    }

    /// Whether the other site refuses the account. A site that only cannot serve it yet, as during an election, does not.
    pub fn is_refused(&self) -> bool {
        self.refusals > 0
    }

    /// What an operator is to look at, and why.
    pub fn parked(&self) -> Option<&str> {
        self.why.as_deref().filter(|_| self.refusals >= PARKED_AFTER)
    }

    /// What stands in the way now.
    pub fn trouble(&self) -> Option<&str> {
        self.why.as_deref()
    }
}

/// How long to wait for the next time, of which there have been so many.
fn next(waits: &[Duration], times: &mut u32) -> Duration {
    let index = usize::try_from(*times).unwrap_or(usize::MAX);
    *times = times.saturating_add(1);
    waits.get(index).or(waits.last()).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const START_MS: u64 = model::clock::STAMP_EPOCH_UNIX_MS;

    /// Of a change that was made so long after [`START_MS`].
    fn modseq(after_ms: u64) -> ModSeq {
        model::Clock::new(model::SiteId::new(1).unwrap()).issue(START_MS + after_ms).into()
    }

    #[test]
    fn lag_is_the_age_of_the_oldest_change_that_was_not_acknowledged_also_while_older_ones_are() {
        let mut pace = Pace::default();
        let lag_ms = |pace: &Pace, after_ms| pace.lag_ms(START_MS + after_ms);
        assert_eq!(lag_ms(&pace, 500), 0);
        for after_ms in [1_000, 5_000, 90_000] {
            pace.news(START_MS + after_ms, Some(modseq(after_ms)));
        }
        assert_eq!(lag_ms(&pace, 100_000), 99_000);
        // The first is in, and others are on their way: that one moves does not make them younger.
        pace.moved(START_MS + 100_000);
        pace.lacks(modseq(5_000));
        assert_eq!(lag_ms(&pace, 100_000), 95_000);
        pace.moved(START_MS + 101_000);
        pace.lacks(modseq(90_000));
        assert_eq!(lag_ms(&pace, 101_000), 11_000);
        assert!(pace.is_behind());
        pace.level();
        assert_eq!((lag_ms(&pace, 109_000), pace.is_behind()), (0, false));
    }

    #[test]
    fn a_change_is_as_old_as_it_is_whenever_the_node_began_and_whatever_other_clocks_say() {
        // The node began when the change was an hour old.
        let mut pace = Pace::default();
        pace.news(START_MS + 3_600_000, Some(modseq(0)));
        pace.lacks(modseq(0));
        assert_eq!(pace.lag_ms(START_MS + 3_600_000), 3_600_000);
        // Another site's clock is an hour ahead, and stamps here follow it.
        let mut pace = Pace::default();
        pace.news(START_MS, Some(modseq(3_600_000)));
        pace.news(START_MS + 7_000, Some(modseq(3_600_001)));
        pace.lacks(modseq(3_600_000));
        assert_eq!(pace.lag_ms(START_MS + 9_000), 9_000);
        pace.lacks(modseq(3_600_001));
        assert_eq!(pace.lag_ms(START_MS + 9_000), 2_000);
    }

    #[test]
    fn however_much_changes_while_a_site_is_away_little_is_remembered_and_lag_is_about_right() {
        const AHEAD_MS: u64 = 3_600_000_000;
        let mut pace = Pace::default();
        for second in 0..100_000 {
            pace.news(START_MS + second * 1_000, Some(modseq(AHEAD_MS + second)));
        }
        assert!(pace.moments.len() < 300, "{}", pace.moments.len());
        for second in [0, 77, 5_000, 99_999] {
            pace.lacks(modseq(AHEAD_MS + second));
            let lag_s = pace.lag_ms(START_MS + 100_000_000) / 1_000;
            let age_s = 100_000 - second;
            assert!(
                (age_s.saturating_sub(second / 8)..=age_s).contains(&lag_s),
                "change {second}: {lag_s} s"
            );
        }
    }

    #[test]
    fn a_site_that_refuses_or_is_silent_does_not_keep_up() {
        let mut pace = Pace::default();
        assert!(pace.is_kept_up(9_000));
        pace.news(1_000, None);
        assert!(pace.is_kept_up(5_999) && !pace.is_kept_up(6_000));
        pace.moved(6_000);
        assert!(pace.is_kept_up(6_500), "it takes in what is sent, though it lacks older changes");
        pace.refused("its volume is full".into());
        assert!(!pace.is_kept_up(6_500));
        pace.moved(7_000);
        assert!(pace.is_kept_up(7_000));
    }

    #[test]
    fn an_account_is_parked_after_the_third_refusal_and_tried_again_all_the_same() {
        let mut pace = Pace::default();
        let waits: Vec<_> = (0..9).map(|_| pace.refused("no such user".into()).as_millis()).collect();
        assert_eq!(waits, [250, 1_000, 2_000, 4_000, 8_000, 16_000, 32_000, 60_000, 60_000]);
        assert_eq!(pace.parked(), Some("no such user"));
        assert!(pace.moved(1), "that it goes on is told once");
        assert!(!pace.moved(2));
        assert_eq!((pace.parked(), pace.trouble()), (None, None));
    }

    #[test]
    fn what_passes_by_itself_is_tried_again_soon_however_long_it_has_lasted() {
        let mut pace = Pace::default();
        let longest = (0..100).map(|_| pace.put_off("the site has no majority".into())).max();
        assert_eq!(longest, Some(Duration::from_secs(2)));
        assert_eq!((pace.parked(), pace.trouble()), (None, Some("the site has no majority")));
        assert!(!pace.is_kept_up(1));
        assert_eq!(pace.refused("no such user".into()), Duration::from_millis(250));
    }

    #[test]
    fn a_site_that_cannot_serve_an_account_yet_does_not_refuse_it() {
        let mut pace = Pace::default();
        pace.put_off("no owner yet".into());
        assert!(!pace.is_refused());
        pace.refused("no such user".into());
        assert!(pace.is_refused());
        pace.moved(1);
        assert!(!pace.is_refused());
    }
}

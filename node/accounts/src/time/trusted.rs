//! The time by which mail expires (R-CK6). It is the wall clock without its unexplained jumps ahead.
//!
//! A node cannot tell a wrong clock from a corrected one, or from a long outage. Expiring late is harmless, and
//! expiring early destroys mail.
//!
//! Invariants:
//! - The trusted time is never ahead of the wall clock.
//! - A jump is believed once the node has run for as long as the jump was, or when an operator or all other nodes
//!   confirm it.
//! - The last reading is kept in `state_dir`, so a restart does not end a doubt.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use account::Now;
use account::owner::ops::expiry::CLOCK_TOLERANCE_US;
use async_trait::async_trait;
use jobs::{Job, Next, Trigger};
use nfs_compat::{Fs, IfPresent as _};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::{STEP_CHECK_INTERVAL, boot_us, unix_us};

const FILE: &str = "clock";
const FILE_BYTES_MAX: u64 = 1024;
/// A longer gap between two runs counts as a jump.
const DOWNTIME_MAX_US: u64 = 24 * 60 * 60 * 1_000_000;
const SAVE_EVERY_US: u64 = 10 * 60 * 1_000_000;

/// Shared by the whole process, like the clocks that it compares.
static LAST: Mutex<Option<Reading>> = Mutex::new(None);

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Reading {
    wall_us: u64,
    boot_us: u64,
    trusted_us: u64,
    /// How long the node has run with the wall clock ahead.
    doubted_us: u64,
}

impl Reading {
    fn believing(wall_us: u64, boot_us: u64) -> Self {
        Self { wall_us, boot_us, trusted_us: wall_us, doubted_us: 0 }
    }

    fn lead_us(self) -> u64 {
        self.wall_us.saturating_sub(self.trusted_us)
    }

    fn advance(self, wall_us: u64, boot_us: u64) -> Self {
        let elapsed_us = boot_us.saturating_sub(self.boot_us);
        let trusted_us = self.trusted_us.saturating_add(elapsed_us);
        let doubted_us = if self.lead_us() > 0 { self.doubted_us.saturating_add(elapsed_us) } else { 0 };

        let next = Self { wall_us, boot_us, trusted_us, doubted_us };
        if next.lead_us() > CLOCK_TOLERANCE_US.max(doubted_us) {
            next
        } else {
            Self::believing(wall_us, boot_us)
        }
    }

    /// Continues from an earlier run, whose boot clock says nothing about this one.
    fn resume(self, wall_us: u64, boot_us: u64) -> Self {
        // A clock that has gone back was corrected in the meantime.
        let stopped_us = if wall_us >= self.wall_us { self.wall_us } else { self.trusted_us };
        let gap_us = wall_us.saturating_sub(stopped_us);
        let downtime_us = if gap_us <= DOWNTIME_MAX_US { gap_us } else { 0 };

        let trusted_us = self.trusted_us.saturating_add(downtime_us);
        Self { boot_us, trusted_us, ..self }.advance(wall_us, boot_us)
    }
}

fn read() -> Reading {
    let mut last = LAST.lock();
    let next = match *last {
        Some(last) => last.advance(unix_us(), boot_us()),
        None => Reading::believing(unix_us(), boot_us()),
    };
    *last.insert(next)
}

/// Limits a reading of the wall clock to the trusted time.
pub fn limit(now: Now) -> Now {
    now.min(Now { unix_us: read().trusted_us })
}

/// How far this host's clock is ahead of the trusted time, if it is in doubt.
pub fn clock_lead() -> Option<Duration> {
    let lead_us = read().lead_us();
    (lead_us > 0).then(|| Duration::from_micros(lead_us))
}

/// Believes the wall clock, because an operator or the other nodes have confirmed it. Blocking.
pub fn confirm(fs: &dyn Fs, state_dir: &Path) {
    *LAST.lock() = None;
    save(fs, state_dir);
}

/// Continues from the last run. Call it before any account is opened. Blocking.
pub fn resume(fs: &dyn Fs, state_dir: &Path) {
    match load(fs, state_dir) {
        Ok(saved) => *LAST.lock() = saved.map(|saved| saved.resume(unix_us(), boot_us())),
        Err(error) => tracing::warn!(%error, "cannot read the time of the last run; the clock is believed"),
    }
    save(fs, state_dir);
}

fn load(fs: &dyn Fs, state_dir: &Path) -> anyhow::Result<Option<Reading>> {
    let Some(bytes) = fs.read(&state_dir.join(FILE), FILE_BYTES_MAX).if_present()? else { return Ok(None) };
    Ok(Some(serde_json::from_slice(&bytes)?))
}

fn save(fs: &dyn Fs, state_dir: &Path) {
    let text = serde_json::json!(read()).to_string();
    if let Err(error) = nfs_compat::publish(fs, state_dir, FILE, text.as_bytes()) {
        tracing::warn!(%error, "cannot record the time; mail may expire late after a restart");
    }
}

/// Saves the reading from time to time, and logs when a doubt begins or ends.
pub struct RecordTime {
    fs: Arc<dyn Fs>,
    state_dir: PathBuf,
    was_doubted: bool,
    saved_us: u64,
}

impl RecordTime {
    pub fn new(fs: Arc<dyn Fs>, state_dir: PathBuf) -> Self {
        Self { fs, state_dir, was_doubted: false, saved_us: boot_us() }
    }
}

#[async_trait]
impl Job for RecordTime {
    fn name(&self) -> String {
        "record the trusted time".into()
    }

    fn trigger(&self) -> Trigger {
        Trigger::every(STEP_CHECK_INTERVAL)
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        let lead = clock_lead();
        let has_changed = lead.is_some() != self.was_doubted;
        self.was_doubted = lead.is_some();

        if has_changed || boot_us().saturating_sub(self.saved_us) >= SAVE_EVERY_US {
            self.saved_us = boot_us();
            let fs = Arc::clone(&self.fs);
            let state_dir = self.state_dir.clone();
            tokio::task::spawn_blocking(move || save(&*fs, &state_dir)).await?;
        }
        if has_changed {
            log_change(lead);
        }
        Ok(Next::OnTrigger)
    }
}

fn log_change(lead: Option<Duration>) {
    match lead {
        Some(lead) => tracing::warn!(
            seconds = lead.as_secs(),
            "this host's clock has jumped ahead, or the node was down for more than a day; that time does not count \
             towards the expiry of mail. If the clock is right, run `roost purge -A --trust-clock`"
        ),
        None => tracing::info!("mail expires by this host's clock again"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000_000;

    #[test]
    fn a_jump_is_doubted_until_it_is_corrected_or_has_lasted_for_its_own_length() {
        let jumped = Reading::believing(100 * HOUR, 0).advance(111 * HOUR, HOUR);
        assert_eq!(jumped.trusted_us, 101 * HOUR);
        assert_eq!(jumped.advance(120 * HOUR, 10 * HOUR).trusted_us, 110 * HOUR);
        assert_eq!(jumped.advance(121 * HOUR, 11 * HOUR).lead_us(), 0);
        assert_eq!(jumped.advance(102 * HOUR, 2 * HOUR).lead_us(), 0);
    }

    #[test]
    fn a_restart_counts_a_day_of_downtime_and_keeps_a_doubt() {
        let sound = Reading::believing(100 * HOUR, HOUR);
        assert_eq!(sound.resume(124 * HOUR, 0).lead_us(), 0);
        assert_eq!(sound.resume(125 * HOUR, 0).trusted_us, 100 * HOUR);

        let jumped = sound.advance(110 * HOUR, HOUR);
        assert_eq!(jumped.resume(112 * HOUR, 0).trusted_us, 102 * HOUR);
        assert_eq!(jumped.resume(105 * HOUR, 0).lead_us(), 0, "it was corrected while the node was down");
    }
}

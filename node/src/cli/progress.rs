//! Progress display on standard error: a bar on a terminal, and otherwise a line every few seconds.

use std::io::{IsTerminal as _, Write as _};
use std::time::{Duration, Instant};

use rpc::admin::Progress;

const BAR_EVERY: Duration = Duration::from_millis(100);
const LINE_EVERY: Duration = Duration::from_secs(5);
const BAR_CHARACTERS: usize = 30;

/// The state of the progress display.
#[derive(Default)]
pub(crate) struct ProgressDisplay {
    last: Option<Instant>,
    /// True if the bar is on screen and must be erased before other output.
    drawn: bool,
}

impl ProgressDisplay {
    pub(crate) fn show(&mut self, progress: &Progress, now: Instant) {
        let mut stderr = std::io::stderr();
        let terminal = stderr.is_terminal();
        let every = if terminal { BAR_EVERY } else { LINE_EVERY };
        match self.last {
            Some(last) if now.duration_since(last) < every => return,
            // Without a terminal, skip the first update so that short commands print no progress.
            None if !terminal => {
                self.last = Some(now);
                return;
            }
            Some(_) | None => self.last = Some(now),
        }
        // A failure to write to standard error cannot be reported.
        let _ = if terminal {
            self.drawn = true;
            write!(stderr, "\r\x1b[K{}", bar(progress)).and_then(|()| stderr.flush())
        } else {
            writeln!(stderr, "{}", line(progress))
        };
    }

    /// Erases the bar.
    pub(crate) fn clear(&mut self) {
        if std::mem::take(&mut self.drawn) {
            // A failure to write to standard error cannot be reported.
            let _ = write!(std::io::stderr(), "\r\x1b[K");
        }
    }
}

fn line(progress: &Progress) -> String {
    let Progress { done, total, unit, label } = progress;
    match total {
        Some(total) => format!("{label}: {done} of {total} {unit}"),
        None => format!("{label}: {done} {unit}"),
    }
}

fn bar(progress: &Progress) -> String {
    let Some(total) = progress.total.filter(|total| *total > 0) else { return line(progress) };
    let done = progress.done.min(total);
    let filled = (u128::from(done) * BAR_CHARACTERS as u128 / u128::from(total)) as usize;
    let percent = u128::from(done) * 100 / u128::from(total);
    format!("[{:-<BAR_CHARACTERS$}] {percent:3}% {}", "#".repeat(filled), line(progress))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bar_shows_the_completed_fraction() {
        let progress =
            Progress { done: 15, total: Some(30), unit: "messages".into(), label: "verify".into() };
        assert_eq!(bar(&progress), "[###############---------------]  50% verify: 15 of 30 messages");
        let unknown = Progress { total: None, ..progress };
        assert_eq!(bar(&unknown), "verify: 15 messages");
    }
}

//! Progress display on standard error: a bar on a terminal, and otherwise a line every few seconds.

use std::io::Write as _;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use rpc::admin::Progress;

const LINE_EVERY: Duration = Duration::from_secs(5);

/// The state of the progress display.
#[derive(Default)]
pub(crate) struct ProgressDisplay {
    bar: Option<ProgressBar>,
    /// The time of the last line, or of the first update. Short commands therefore print no line.
    last_line: Option<Instant>,
}

impl ProgressDisplay {
    pub(crate) fn show(&mut self, progress: &Progress, now: Instant) {
        let bar =
            self.bar.get_or_insert_with(|| ProgressBar::no_length().with_finish(ProgressFinish::AndClear));
        if !bar.is_hidden() {
            update(bar, progress);
        } else if now.duration_since(*self.last_line.get_or_insert(now)) >= LINE_EVERY {
            self.last_line = Some(now);
            // A failure to write to standard error cannot be reported.
            let _ = writeln!(std::io::stderr(), "{}", line(progress));
        }
    }

    /// Erases the bar before other output.
    pub(crate) fn clear(&mut self) {
        self.bar = None;
    }
}

fn line(progress: &Progress) -> String {
    let Progress { done, total, unit, label } = progress;
    match total {
        Some(total) => format!("{label}: {done} of {total} {unit}"),
        None => format!("{label}: {done} {unit}"),
    }
}

fn update(bar: &ProgressBar, progress: &Progress) {
    let total = progress.total.unwrap_or(0);
    let template = if total > 0 { "[{bar:30}] {percent:>3}% {wide_msg}" } else { "{wide_msg}" };
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style.progress_chars("#-"));
    }
    bar.update(|state| {
        state.set_len(total);
        state.set_pos(progress.done);
    });
    bar.set_message(line(progress));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bar_shows_the_completed_fraction() {
        let progress =
            Progress { done: 15, total: Some(30), unit: "messages".into(), label: "verify".into() };
        let bar = ProgressBar::hidden();
        update(&bar, &progress);
        assert_eq!((bar.position(), bar.length()), (15, Some(30)));
        assert_eq!(bar.message(), "verify: 15 of 30 messages");
        let unknown = Progress { total: None, ..progress };
        update(&bar, &unknown);
        assert_eq!(bar.message(), "verify: 15 messages");
    }
}

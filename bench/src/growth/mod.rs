//! The growth loads: Roost alone, at a usual size and at ten times that size, and the ratio of the two costs.
//!
//! `axes` has the table of loads, and `probe` measures. Each size gets a fresh server, which is killed at a time limit.

mod axes;
mod probe;

use std::sync::mpsc;
use std::time::Duration;

use anyhow::{anyhow, bail, ensure};
use jepsen::server::{Kind, Server, Setup, raise_file_limit};

use crate::stores::Stores;
pub(crate) use axes::AXES;
use probe::{Figure, Probe};

/// The name of every growth load begins with this.
pub(crate) const PREFIX: &str = "growth";
const FACTOR: usize = 10;
/// The highest ratio of a cost that may grow with the size.
const LINEAR: f64 = 12.0;
/// The highest ratio of a cost that should not depend on the size.
const FLAT: f64 = 3.0;

pub(crate) struct Axis {
    pub name: &'static str,
    /// The unit of the size, such as "folders".
    pub unit: &'static str,
    pub usual: usize,
    /// Adjusts the server's set-up to the size.
    setup: fn(&mut Setup, usize),
    run: fn(&Probe, usize) -> anyhow::Result<Vec<Figure>>,
}

/// Prints a table row for each figure. Fails if a load fails or a ratio is above its bound. No size exceeds `size_max`.
pub(crate) fn measure(
    axes: &[&Axis],
    stores: &Stores,
    size_max: usize,
    limit: Duration,
) -> anyhow::Result<()> {
    raise_file_limit()?;
    println!(
        "| load | sizes | figure | usual | ten times | ratio | at most | |\n|---|---|---|---|---|---|---|---|"
    );
    let mut flagged = Vec::new();
    for axis in axes {
        let usual = axis.usual.min(size_max / FACTOR).max(1);
        let head = format!("| {} | {usual} / {} {} |", axis.name, usual * FACTOR, axis.unit);
        let at = |size| run(axis, size, stores, limit).map_err(|error| anyhow!("at {size}: {error:#}"));
        let mut holds = true;
        match at(usual).and_then(|small| Ok((small, at(usual * FACTOR)?))) {
            Ok((small, large)) => {
                for (Figure { name, unit, bound, value }, large) in small.into_iter().zip(large) {
                    let (large, ratio) = (large.value, large.value / value);
                    let verdict = if ratio <= bound { "holds" } else { "**grows**" };
                    holds &= ratio <= bound;
                    println!(
                        "{head} {name} | {value:.2} {unit} | {large:.2} {unit} | {ratio:.1} | {bound} | {verdict} |"
                    );
                }
            }
            Err(error) => {
                holds = false;
                println!("{head} | | | | | **fails** {error} |");
            }
        }
        flagged.extend((!holds).then_some(axis.name));
    }
    ensure!(flagged.is_empty(), "these loads failed or grew too fast: {}", flagged.join(", "));
    Ok(())
}

fn run(axis: &Axis, size: usize, stores: &Stores, limit: Duration) -> anyhow::Result<Vec<Figure>> {
    let mut setup =
        Setup { place: Some(stores.path().to_owned()), mail: String::new(), ..Setup::of(Kind::Roost) };
    (axis.setup)(&mut setup, size);
    let probe = &Probe::new(Server::start(setup)?)?;
    std::thread::scope(|scope| {
        let (done, outcome) = mpsc::channel();
        scope.spawn(move || _ = done.send((axis.run)(probe, size)));
        let outcome = outcome.recv_timeout(limit);
        // The clients of a load that is still running fail when their server is gone.
        probe.server().kill();
        let Ok(figures) = outcome else { bail!("not done within {} s", limit.as_secs()) };
        figures
    })
}

//! `cargo xtask bench`: Debian's Dovecot and Roost side by side, and what each operation costs them.
//!
//! A load is a file in `loads`; `run` has both servers take turns at it; `subject` measures; `bounds` says what was promised.
//! `growth` measures Roost alone, at two sizes of each of its loads.
//! Servers and clients are jepsen's: nothing here knows the product from inside.

#![expect(clippy::disallowed_methods, reason = "a stranger, as jepsen is: own files and clock")]

mod bounds;
mod chart;
mod growth;
mod loads;
mod machine;
mod mail;
mod markdown;
mod observed;
mod profile;
mod results;
mod run;
mod servers;
mod stores;
mod subject;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use clap::Parser;

use loads::{ALL, Load, Scale};
use machine::Machine;
use results::Results;
use stores::Stores;

const OUT: &str = "docs/bench";
/// Below that.
const PROFILES: &str = "profiles";
const README: &str = "README.md";

/// Measure Roost beside Dovecot, in turns, and write down what both cost
#[derive(Parser, Debug)]
#[command(name = "cargo xtask bench")]
struct Arguments {
    /// Measure only loads whose name has this in it; what is known of others stays. `growth` selects the growth loads, and
    /// `growth-NAME` some of them
    #[arg(long)]
    only: Option<String>,
    /// How often each step is measured at each server; what takes minutes is measured less often
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// No mailbox has more messages than this: a quick run, whose results are only printed unless --out is given
    #[arg(long)]
    messages: Option<u64>,
    /// Where mail lies, on the disk that is to be measured; large mailboxes are kept there for the next run
    #[arg(long, default_value = "/var/tmp/roost-bench")]
    data: PathBuf,
    /// Where results go [default: docs/bench, and a summary into README.md]
    #[arg(long)]
    out: Option<PathBuf>,
    /// Measure nothing beside Dovecot, but say where Roost's processor time goes (by perf), in steps whose name has this in it
    #[arg(long, value_name = "STEP", num_args = 0..=1, default_missing_value = "")]
    profile: Option<String>,
    /// Give up a growth load that takes longer than this at one size
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    time_limit: u64,
    /// Say which loads there are
    #[arg(long)]
    list: bool,
}

fn main() -> ExitCode {
    match run(&Arguments::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("bench: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let scale = arguments.messages.map_or(Scale::FULL, Scale::at_most);
    if arguments.list {
        ALL.iter().for_each(|load| println!("{:<18} {}", load.name, (load.about)(scale)));
        for axis in &growth::AXES {
            println!("{:<18} {} {}, and ten times as many", axis.name, axis.usual, axis.counts);
        }
        return Ok(());
    }
    let only = arguments.only.as_deref().unwrap_or_default();
    if only.starts_with(growth::PREFIX) {
        return measure_growth(arguments, only, &Stores::open(&arguments.data)?);
    }
    if let Some(missing) = machine::missing() {
        bail!(missing);
    }
    ensure!(arguments.rounds > 0, "nothing is measured in no rounds");
    let chosen: Vec<&Load> = ALL.iter().filter(|load| load.name.contains(only)).collect();
    ensure!(!chosen.is_empty(), "no load is called {only}: see --list");

    let stores = Stores::open(&arguments.data)?;
    let mut results = Results { machine: Machine::here(stores.path())?, loads: Vec::new() };
    let out = match (&arguments.out, arguments.messages) {
        (Some(out), _) => Some(out.as_path()),
        (None, None) => Some(Path::new(OUT)),
        (None, Some(_)) => None,
    };
    if let Some(steps) = &arguments.profile {
        for load in chosen {
            let page = profile::page(load, &stores, scale, steps)?;
            print!("{page}");
            if let Some(out) = out.filter(|_| steps.is_empty()) {
                fs::create_dir_all(out.join(PROFILES))?;
                fs::write(out.join(PROFILES).join(format!("{}.md", load.name)), page)?;
            }
        }
        return Ok(());
    }
    for load in chosen {
        results.loads.push(run::measure(load, &stores, scale, arguments.rounds)?);
        // What took an hour is not lost when the next load fails.
        if let Some(out) = out {
            write(out, &results, arguments.out.is_none())?;
        }
    }
    print!("{}", markdown::page(&results)?);
    if only.is_empty() { measure_growth(arguments, only, &stores) } else { Ok(()) }
}

fn measure_growth(arguments: &Arguments, only: &str, stores: &Stores) -> anyhow::Result<()> {
    let chosen: Vec<_> = growth::AXES.iter().filter(|axis| axis.name.starts_with(only)).collect();
    ensure!(!chosen.is_empty(), "no load is called {only}: see --list");
    let size_max = arguments.messages.map_or(Ok(usize::MAX), usize::try_from)?;
    growth::measure(&chosen, stores, size_max, Duration::from_secs(arguments.time_limit))
}

/// Writes pages, charts and raw figures; with `is_latest` the README, too.
fn write(out: &Path, results: &Results, is_latest: bool) -> anyhow::Result<()> {
    fs::create_dir_all(out).with_context(|| format!("cannot make {}", out.display()))?;
    let raw = out.join("results.json");
    let results = results.clone().after(Results::read(&raw)?);
    fs::write(raw, serde_json::to_string_pretty(&results)? + "\n")?;
    fs::write(out.join("README.md"), markdown::page(&results)?)?;
    let wall =
        chart::svg("Time of an operation, as a share of Dovecot's", &results, |cost| cost.wall_ms.told)?;
    fs::write(out.join("wall.svg"), wall)?;
    let title = "Processor time of an operation, as a share of Dovecot's";
    fs::write(out.join("processor.svg"), chart::svg(title, &results, |cost| cost.processor_ms.told)?)?;
    if is_latest {
        let readme = fs::read_to_string(README).context("run this where README.md is, or name --out")?;
        fs::write(README, markdown::into_readme(&readme, &results)?)?;
    }
    Ok(())
}

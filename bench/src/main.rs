//! `cargo xtask bench`: compares the cost of each operation in Roost and in Debian's Dovecot.
//!
//! `loads` defines the workloads, `run` alternates between the servers, `subject` measures, and `bounds`
//! holds the targets. `growth` measures Roost alone, at two sizes of each load. `compare_nfs` and
//! `compare_sites` run the servers on separate machines. The servers and the clients come from `jepsen` and
//! `testkit`, so the benchmark treats Roost as a black box.

#![expect(clippy::disallowed_methods, reason = "a black-box harness uses real files and clocks")]

mod account_catalog;
mod attachments;
mod backup;
mod bounds;
mod bystanders;
mod chart;
mod cluster;
mod compare_modes;
mod compare_nfs;
mod compare_sites;
mod database_logins;
mod features;
mod figure;
mod growth;
mod isolation;
mod jmap;
mod life_cycle;
mod loads;
mod machine;
mod mail;
mod markdown;
mod profile;
mod provider;
mod results;
mod run;
mod servers;
mod slow_calls;
mod storage;
mod stores;
mod subject;
mod team;
mod text_search;
mod tls;
mod trace;

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use clap::{Parser, Subcommand};
use jepsen::isolation::Machines;

use loads::{ALL, Load, Scale};
use machine::Machine;
use results::Results;
use stores::Stores;

const OUT: &str = "docs/bench";
/// Subdirectory of the output directory.
const PROFILES: &str = "profiles";
const README: &str = "README.md";

/// Benchmark Roost against Dovecot and write a report
#[derive(Parser, Debug)]
#[command(name = "cargo xtask bench", args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Task>,
    /// Run only loads whose name contains this text, and keep earlier results for the others. `growth`
    /// selects all growth loads, and `growth-NAME` some of them
    #[arg(long)]
    only: Option<String>,
    /// Measure each step this many times on each server; slow steps run fewer rounds
    #[arg(long, default_value_t = 5, default_value_if("quick", "true", "2"))]
    rounds: usize,
    /// Limit mailboxes to this many messages for a quick run; results are saved only with --out
    #[arg(long, default_value_if("quick", "true", "10000"))]
    messages: Option<u64>,
    /// Run two rounds with at most 10,000 messages, and skip the growth loads
    #[arg(long)]
    quick: bool,
    /// Store mail in this directory, on the disk to be measured; large mailboxes are kept for the next run
    #[arg(long, default_value = "/var/tmp/roost-bench")]
    data: PathBuf,
    /// Write results to this directory (default: docs/bench, with a summary in README.md)
    #[arg(long)]
    out: Option<PathBuf>,
    /// Profile Roost with perf instead of comparing it with Dovecot, in steps whose name contains this text
    #[arg(long, value_name = "STEP", num_args = 0..=1, default_missing_value = "")]
    profile: Option<String>,
    /// Abort a growth load that takes longer than this at one size
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    time_limit: u64,
    /// Run the load `mixed-hour` for this long
    #[arg(long, default_value_t = 60)]
    minutes: u64,
    /// List the loads
    #[arg(long)]
    list: bool,
}

#[derive(Subcommand, Debug)]
enum Task {
    /// Compare the replication modes async and semi-prefer, at round trips of 0 and 20 ms
    CompareModes,
    /// Compare the NFS operation counts and throughput of Roost and Dovecot
    CompareNfs(compare_nfs::Options),
    /// Compare two-site replication in Roost and Dovecot
    CompareSites(compare_sites::Options),
    /// Run the command agent inside a guest of `compare-nfs`
    #[command(hide = true)]
    Agent { address: Ipv4Addr },
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let outcome = match &arguments.command {
        None => run(&arguments).map(|()| ExitCode::SUCCESS),
        Some(Task::CompareModes) => compare_modes::run().map(|table| {
            print!("{table}");
            ExitCode::SUCCESS
        }),
        Some(Task::CompareNfs(options)) => Machines::Guests.report(|| compare_nfs::run(options)),
        Some(Task::CompareSites(options)) => Machines::Hosts.report(|| compare_sites::run(options)),
        Some(Task::Agent { address }) => jepsen::lab::agent::serve(*address).map(|()| ExitCode::SUCCESS),
    };

    match outcome {
        Ok(code) => code,
        Err(error) => {
            eprintln!("bench: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let scale = arguments.messages.map_or(Scale::FULL, Scale::at_most);
    if arguments.list {
        list_loads(scale);
        return Ok(());
    }
    let only = arguments.only.as_deref().unwrap_or_default();
    if only.starts_with(growth::PREFIX) {
        return measure_growth(arguments, only, &Stores::open(&arguments.data)?);
    }
    if let Some(missing) = machine::missing() {
        bail!(missing);
    }
    ensure!(arguments.rounds > 0, "--rounds must be at least 1");

    for target in bounds::stated(only) {
        println!("Target: {target}\n");
    }

    if only.starts_with(cluster::NAME) {
        let stores = Stores::open(&arguments.data)?;
        return cluster::measure(stores.path(), only, arguments.rounds, arguments.messages);
    }
    if only.starts_with(features::NAME) {
        return features::measure(Stores::open(&arguments.data)?.path(), only, arguments.messages);
    }
    if only == isolation::NAME {
        return isolation::measure(Stores::open(&arguments.data)?.path());
    }
    if only.starts_with(bystanders::NAME) {
        return bystanders::measure(Stores::open(&arguments.data)?.path(), only);
    }
    if only == bystanders::logins::NAME {
        return bystanders::logins::measure(Stores::open(&arguments.data)?.path());
    }
    if only.starts_with(provider::many_accounts::NAME) {
        return provider::many_accounts::measure(
            Stores::open(&arguments.data)?.path(),
            only,
            arguments.messages,
        );
    }
    if only.starts_with(provider::NAME) {
        return provider::measure(Stores::open(&arguments.data)?.path(), only, arguments.messages);
    }
    if only == provider::large_pair::NAME {
        return provider::large_pair::measure(Stores::open(&arguments.data)?.path(), arguments.messages);
    }
    if only == provider::mixed_hour::NAME {
        let length = Duration::from_secs(arguments.minutes * 60);
        return provider::mixed_hour::measure(Stores::open(&arguments.data)?.path(), length);
    }
    if only == life_cycle::sizes::NAME {
        return life_cycle::sizes::measure(&Stores::open(&arguments.data)?);
    }
    if only == provider::catch_up::NAME {
        return provider::catch_up::measure(Stores::open(&arguments.data)?.path(), arguments.messages);
    }
    if only == account_catalog::NAME {
        return account_catalog::measure(Stores::open(&arguments.data)?.path());
    }
    if only == backup::NAME {
        return backup::measure(&Stores::open(&arguments.data)?, arguments.messages);
    }
    if only == life_cycle::NAME {
        return life_cycle::measure(
            Stores::open(&arguments.data)?.path(),
            arguments.messages,
            arguments.out.as_deref(),
        );
    }
    if only == jmap::NAME {
        return jmap::measure(Stores::open(&arguments.data)?.path(), arguments.messages);
    }
    if only == slow_calls::NAME {
        return slow_calls::measure(Stores::open(&arguments.data)?.path(), arguments.messages);
    }
    if only == storage::NAME {
        return storage::measure(Stores::open(&arguments.data)?.path());
    }
    if only == team::NAME || only == team::HTML_ONLY {
        return team::measure(Stores::open(&arguments.data)?.path(), only, arguments.messages);
    }
    if only == text_search::NAME {
        return text_search::measure(Stores::open(&arguments.data)?.path(), arguments.messages);
    }
    if only == attachments::NAME {
        return attachments::measure(Stores::open(&arguments.data)?.path(), arguments.messages);
    }
    if only == database_logins::NAME {
        return database_logins::measure(Stores::open(&arguments.data)?.path(), arguments.rounds);
    }
    compare(arguments, only, scale)
}

/// Runs the loads of the report.
fn compare(arguments: &Arguments, only: &str, scale: Scale) -> anyhow::Result<()> {
    let chosen: Vec<&Load> = ALL.iter().filter(|load| load.name.contains(only)).collect();
    ensure!(!chosen.is_empty(), "no load matches {only}: see --list");

    let stores = Stores::open(&arguments.data)?;
    let mut results = Results { machine: Machine::detect(stores.path())?, loads: Vec::new() };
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
        // Save after each load, so that a later failure does not discard an hour of results.
        if let Some(out) = out {
            write(out, &results, arguments.out.is_none())?;
        }
    }
    print!("{}", markdown::terminal(&results)?);
    if only.is_empty() && !arguments.quick { measure_growth(arguments, only, &stores) } else { Ok(()) }
}

fn list_loads(scale: Scale) {
    ALL.iter().for_each(|load| println!("{:<18} {}", load.name, (load.about)(scale)));
    println!("{:<18} {}", features::NAME, features::ABOUT);
    println!("{:<18} {}", database_logins::NAME, database_logins::ABOUT);
    println!("{:<18} {}", text_search::NAME, text_search::ABOUT);
    println!("{:<18} {}", attachments::NAME, attachments::ABOUT);
    println!("{:<18} {}", jmap::NAME, jmap::ABOUT);
    println!("{:<18} {}", team::NAME, team::ABOUT);
    println!("{:<18} {}", account_catalog::NAME, account_catalog::ABOUT);
    println!("{:<18} {}", backup::NAME, backup::ABOUT);
    println!("{:<18} {}", life_cycle::NAME, life_cycle::ABOUT);
    println!("{:<18} {}", storage::NAME, storage::ABOUT);
    println!("{:<18} {}", slow_calls::NAME, slow_calls::ABOUT);
    println!("{:<18} {}", isolation::NAME, isolation::ABOUT);
    println!("{:<18} {}", bystanders::NAME, bystanders::ABOUT);
    println!("{:<18} {}", bystanders::logins::NAME, bystanders::logins::ABOUT);
    println!("{:<18} {}", cluster::NAME, cluster::ABOUT);
    println!("{:<18} {}", provider::NAME, provider::ABOUT);
    println!("{:<18} {}", provider::many_accounts::NAME, provider::many_accounts::ABOUT);
    println!("{:<18} {}", provider::large_pair::NAME, provider::large_pair::ABOUT);
    println!("{:<18} {}", provider::catch_up::NAME, provider::catch_up::ABOUT);
    println!("{:<18} {}", provider::mixed_hour::NAME, provider::mixed_hour::ABOUT);
    println!("{:<18} {}", life_cycle::sizes::NAME, life_cycle::sizes::ABOUT);
    for axis in &growth::AXES {
        println!("{:<18} {} {}, and ten times as many", axis.name, axis.usual, axis.unit);
    }
}

fn measure_growth(arguments: &Arguments, only: &str, stores: &Stores) -> anyhow::Result<()> {
    let chosen: Vec<_> = growth::AXES.iter().filter(|axis| axis.name.starts_with(only)).collect();
    ensure!(!chosen.is_empty(), "no load matches {only}: see --list");
    let size_max = arguments.messages.map_or(Ok(usize::MAX), usize::try_from)?;
    growth::measure(&chosen, stores, size_max, Duration::from_secs(arguments.time_limit))
}

/// Writes the report, the charts and the raw results. If `is_latest` is set, also updates the README.
fn write(out: &Path, results: &Results, is_latest: bool) -> anyhow::Result<()> {
    fs::create_dir_all(out).with_context(|| format!("cannot create {}", out.display()))?;
    let raw = out.join("results.json");
    let results = results.clone().merged_with(Results::read(&raw)?);
    fs::write(raw, serde_json::to_string_pretty(&results)? + "\n")?;
    for (name, text) in report_files(&results)? {
        fs::write(out.join(name), text)?;
    }
    if is_latest {
        let readme = fs::read_to_string(README)
            .context("cannot read README.md: run from the repository root, or pass --out")?;
        fs::write(README, markdown::update_readme(&readme, &results)?)?;
    }
    Ok(())
}

/// The names and contents of the report's pages and charts.
fn report_files(results: &Results) -> anyhow::Result<[(&'static str, String); 4]> {
    let results = markdown::without_repeats(results);
    let wall = chart::of_loads(&results, |cost| cost.wall_ms.told);
    let processor = chart::of_loads(&results, |cost| cost.processor_ms.told);

    Ok([
        ("README.md", markdown::overview(&results)?),
        ("one-server.md", markdown::details(&results)?),
        ("wall.svg", chart::svg("Time of an operation: the ratio of Roost to Dovecot", &wall)?),
        ("processor.svg", chart::svg("CPU time of an operation: the ratio of Roost to Dovecot", &processor)?),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn root() -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
    }

    fn recorded() -> Results {
        Results::read(&root().join(OUT).join("results.json")).unwrap().unwrap()
    }

    #[test]
    fn only_the_terminal_shows_the_targets() {
        let results = recorded();

        let printed = markdown::terminal(&results).unwrap();
        for verdict in bounds::evaluate(&results) {
            assert!(printed.contains(verdict.bound), "{printed}");
        }

        for (name, text) in report_files(&results).unwrap() {
            assert!(!text.to_lowercase().contains("target"), "{name}");
        }
    }

    #[test]
    fn a_step_is_left_out_only_if_another_load_repeats_it() {
        let mut results = recorded();
        results.loads.retain(|one| one.load != "adoption");

        let shown = markdown::without_repeats(&results);

        assert!(shown.row("mailbox-maildir", "one delivery").is_none());
        assert!(shown.row("mailbox-mdbox", "one delivery").is_some());
        assert!(shown.row("mailbox-maildir", "first open, no index").is_some());
    }

    #[test]
    fn the_docs_show_the_recorded_results() {
        let root = root();
        let results = recorded();
        let readme =
            markdown::update_readme(&fs::read_to_string(root.join(README)).unwrap(), &results).unwrap();
        let files = report_files(&results).unwrap().map(|(name, text)| (root.join(OUT).join(name), text));

        for (path, text) in files.into_iter().chain([(root.join(README), readme)]) {
            if std::env::var_os("ROOST_UPDATE_DOCS").is_some() {
                fs::write(&path, &text).unwrap();
            }
            assert!(
                fs::read_to_string(&path).unwrap() == text,
                "{path:?} is outdated: set ROOST_UPDATE_DOCS=1"
            );
        }
    }
}

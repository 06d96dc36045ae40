//! Two sites with clients at work, whose nemesis is an administrator who follows the manual.
//!
//! A run takes random [`actions`], and compares the sites with a [`model`] of people and their mail. A violation
//! starts with the name of its check:
//! - `lost`: acknowledged mail is readable by its owner, unless the owner or the operator removed it.
//! - `exposed`: no user ever reads another person's mail.
//! - `held`: mail under a hold or a retention rule can be exported at each site.
//! - `confirmed`: an account that has ever had `semi-require` gets no mail while the sites are parted.
//! - `verdict`: when `roost check` says that all is well on a quiet system, the other site has everything.
//! - `restored`: a restore or an undo gives each mailbox exactly the messages that it had.
//! - `moved`: a move to another volume refuses no delivery, and leaves one whole home, also after a kill and a repeat.
//! - `mounted`: nothing is written below a mount point while its mount is away.
//! - `copy`: a copy of a site changes neither the live site's backups nor its objects.
//! - `space`: removed mail leaves the volumes and the bucket.
//! - `uids`: after a [`disaster`] or with old state, mail has its old UIDs, and none that a client has seen is used again.
//!
//! The [`commands`] of the binary are actions unless a reason is stated, and an [`interruption`] can hit any of them.
//!
//! With `--machines`, the operator changes the members, their addresses and the settings instead ([`machines`]).
//!
//! The seed determines the configuration and the operator's choices, but not what the clients do in between.

mod actions;
mod audit;
mod clients;
mod commands;
mod disaster;
mod dovecot;
mod interruption;
mod jmap;
mod journal;
mod layout;
mod machines;
mod model;
mod names;
mod rules;
mod run;
mod settings;
mod shelf;
mod site;
mod space;
mod volumes;

use std::hash::{BuildHasher as _, RandomState};
use std::path::Path;
use std::time::Instant;

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use clap::builder::PossibleValuesParser;
use testkit::databases::DatabaseProcess;

pub use commands::unlisted_commands;
use journal::Journal;
use run::Run;
use volumes::Volume;

use crate::hosts;

#[derive(Args, Clone, Debug)]
pub struct Options {
    /// Start with this seed instead of a fresh one
    #[arg(long)]
    pub seed: Option<u64>,
    /// Take this many actions in a run
    #[arg(long, default_value_t = 20)]
    pub steps: u64,
    /// Run this many times, with consecutive seeds
    #[arg(long, default_value_t = 1)]
    pub runs: u64,
    /// Take only these actions and interruptions instead of all
    #[arg(long, value_delimiter = ',', value_parser = PossibleValuesParser::new(actions::names()))]
    pub actions: Vec<String>,
    /// Keep the backups in MinIO. At the end, destroy both sites and restore them from there
    #[arg(long)]
    pub disaster: bool,
    /// Spread the homes over three mounts at each site, move users between them, and clone sites; needs root
    #[arg(long)]
    pub volumes: bool,
    /// Join, replace and renumber members and apply settings, and kill a member whenever all is well
    #[arg(long, conflicts_with_all = ["actions", "disaster", "volumes"])]
    pub machines: bool,
    /// Keep a run's directory even if the run passes
    #[arg(long)]
    pub keep: bool,
}

/// Makes all runs, and prints the result of each.
pub fn run(options: &Options) -> Result<()> {
    if options.volumes {
        ensure!(hosts::in_namespaces(), "volumes are mounted only in private namespaces");
        hosts::run_line("ip link set lo up")?;
    }

    let first = options.seed.unwrap_or_else(|| RandomState::new().hash_one(()) % 1_000_000_000);

    let mut failed = Vec::new();
    for seed in first..first.saturating_add(options.runs) {
        let started = Instant::now();
        match run_seed(seed, options) {
            Ok(summary) => {
                println!("seed={seed} verdict=ok seconds={} {summary}", started.elapsed().as_secs());
            }
            Err(error) => {
                println!("{error:#}\nseed={seed} verdict=FAILED");
                failed.push(seed);
            }
        }
    }

    ensure!(failed.is_empty(), "these seeds failed: {failed:?}");
    Ok(())
}

fn run_seed(seed: u64, options: &Options) -> Result<String> {
    let mut dir = tempfile::Builder::new().prefix(&format!("jepsen-operator-{seed}-")).tempdir()?;
    let steps = dir.path().join("steps.log");

    let outcome = operate(seed, options, dir.path(), Journal::create(&steps)?);
    dir.disable_cleanup(options.keep || outcome.is_err());
    let Err(error) = outcome else { return outcome };

    let mut replay = format!("cargo run -p jepsen -- operator --seed {seed} --steps {}", options.steps);
    if !options.actions.is_empty() {
        replay += &format!(" --actions {}", options.actions.join(","));
    }
    if options.disaster {
        replay += " --disaster";
    }
    if options.volumes {
        replay += " --volumes";
    }
    if options.machines {
        replay += " --machines";
    }
    let history = std::fs::read_to_string(steps)?;
    bail!("{history}\n{error:#}\nrun it again: {replay}\nlogs and volumes are in {}", dir.path().display())
}

fn operate(seed: u64, options: &Options, dir: &Path, journal: Journal) -> Result<String> {
    if options.machines {
        return machines::operate(seed, options.steps, dir, journal);
    }

    let backup_server = if options.disaster {
        Some(DatabaseProcess::minio(false).context("--disaster needs MinIO")?)
    } else {
        None
    };
    let backup_port = backup_server.as_ref().map(|server| server.port);
    let further_volumes: &[Volume] = if options.volumes { &Volume::FURTHER } else { &[] };
    let mut run = Run::create(seed, further_volumes, dir, backup_port, journal)?;
    actions::populate(&mut run)?;

    for step in 1..=options.steps {
        actions::take_one(&mut run, step, &options.actions)?;
        run.clients.check()?;
    }

    actions::end_outage(&mut run)?;
    run.audit()?;
    if options.disaster {
        disaster::strike_and_recover(&mut run)?;
    }
    space::check(&mut run)?;
    for site in &mut run.sites {
        site.check_processes()?;
    }

    let model = run.model();
    Ok(format!("people={} messages={}", model.people.len(), model.messages.len()))
}

//! The `jepsen` command, which runs the test workloads manually and for longer than the test suite does.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use clap::{Parser, Subcommand, ValueEnum};
use jepsen::isolation::Machines;
use jepsen::lab;
use jepsen::operator;
use jepsen::server::{Kind, Setup};
use jepsen::shared;
use jepsen::site::volumes::Homes;
use jepsen::site::{self, bystanders, neighbours, newcomers, rollback, takeover, trees, versions};
use jepsen::workload::garbage::{self, Verdict};
use jepsen::workload::{bugs, kill, load, lock};

/// Run black-box tests against a mail server and check its guarantees
#[derive(Parser, Debug)]
#[command(name = "jepsen")]
struct Arguments {
    /// Test this server
    #[arg(long, value_enum, default_value = "roost", global = true)]
    server: ServerArg,
    #[command(subcommand)]
    command: Workload,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum ServerArg {
    Roost,
    Dovecot,
}

#[derive(Subcommand, Debug)]
enum Workload {
    /// Kill the server at random moments under load, and check that every acknowledged change survives
    Kill {
        #[arg(long, default_value_t = 200)]
        rounds: u32,
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Store mail in this format
        #[arg(long, value_enum, default_value = "maildir")]
        format: jepsen::server::Format,
        /// Stop the clients and the server cleanly instead of killing the server
        #[arg(long)]
        gentle: bool,
        /// Compress and encrypt the mail
        #[arg(long)]
        encrypt: bool,
    },
    /// Run idle and busy sessions, measure memory use and check for leaks
    Load {
        #[arg(long, default_value_t = 60)]
        seconds: u64,
        #[arg(long, default_value_t = 1000)]
        idle: usize,
        #[arg(long, default_value_t = 50)]
        busy: usize,
    },
    /// Kill, pause and partition three voters, and check that grants and witnesses are linearizable
    Lock {
        #[arg(long, default_value_t = 1)]
        seed: u64,
        #[arg(long, default_value_t = 60)]
        seconds: u64,
        #[arg(long, default_value_t = 4)]
        buckets: usize,
        /// Run each voter in its own network namespace, as `site` does
        #[arg(long)]
        hosts: bool,
        /// Enable a seeded bug in the voters: early, stale or memory
        #[arg(long, value_name = "NAME")]
        bug: Option<String>,
        /// Keep the history and its timeline in this directory
        #[arg(long, value_name = "DIRECTORY")]
        timeline: Option<PathBuf>,
    },
    /// Check that each seeded bug in the ROOST_BUGGY_BIN server is detected within ten minutes
    Bugs {
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Test only this bug
        #[arg(long, value_name = "NAME")]
        only: Option<String>,
        /// Test the NFS bugs, with nodes running in guests
        #[arg(long)]
        nfs: bool,
        /// Test the bugs that the operator test must find
        #[arg(long, conflicts_with = "nfs")]
        operator: bool,
        /// Add a line for each bug to this file
        #[arg(long)]
        list: Option<PathBuf>,
    },
    /// Send invalid input to the server and corrupt its files
    Garbage {
        /// Run only this case
        #[arg(long)]
        case: Option<String>,
    },
    #[command(args_override_self = true)]
    /// Run a multi-node site under host and network faults
    Site {
        #[command(flatten)]
        options: site::Options,
        /// Run this many times, with consecutive seeds
        #[arg(long, default_value_t = 1)]
        slices: u64,
        /// Add a line for each run to this file
        #[arg(long)]
        list: Option<PathBuf>,
    },
    #[command(args_override_self = true)]
    /// Run a site over NFS, with one kernel per node, under network and file server faults
    Nfs {
        #[arg(long, value_enum, default_value = "4.2")]
        vers: lab::Version,
        #[arg(long, value_enum, default_value = "kernel")]
        file_server: lab::FileServer,
        /// Make each home a mount of its own, which autofs makes and expires
        #[arg(long)]
        automount: bool,
        #[command(flatten)]
        options: site::Options,
        /// Run this many times, with consecutive seeds
        #[arg(long, default_value_t = 1)]
        slices: u64,
        /// Add a line for each run to this file
        #[arg(long)]
        list: Option<PathBuf>,
    },
    /// Administer two sites at random under load, and check that no mail is lost or shown to the wrong person
    Operator {
        #[command(flatten)]
        options: operator::Options,
    },
    /// Make the file server lose synced data, and check that each account is intact or raises an alarm
    Rollback {
        #[command(flatten)]
        options: rollback::RollbackTestArgs,
    },
    /// Let procmail, a script and a mail program change a Maildir on NFS from another client while a site serves it
    Neighbours {
        #[command(flatten)]
        options: neighbours::NeighboursArgs,
    },
    /// Check on NFS that a node is refused if it has the wrong mail tree, or if another site serves its tree
    Trees {
        #[command(flatten)]
        options: trees::TreesArgs,
    },
    /// Count the errors when two Dovecot servers, or two Roost nodes, share a mail store on NFS
    Shared {
        #[command(flatten)]
        options: shared::Options,
    },
    /// Switch two Dovecot backends on NFS to a Roost site under load, and check that nothing is lost
    Switch {
        #[command(flatten)]
        options: shared::switch::SwitchArgs,
    },
    /// Deliver to new accounts through all nodes at once, and check that each gets one owner
    Newcomers {
        #[command(flatten)]
        options: newcomers::NewcomersArgs,
    },
    /// Trouble one account of a site on NFS, and check that the others are served
    Bystanders {
        #[command(flatten)]
        options: bystanders::BystandersArgs,
    },
    /// Test a rolling upgrade from the previous release, and a rollback
    Versions {
        #[command(flatten)]
        options: versions::VersionsArgs,
    },
    /// Run the command agent inside an `nfs` guest
    #[command(hide = true)]
    Agent { address: Ipv4Addr },
    /// Rename the Maildir files under this directory until killed, inside an `nfs` guest
    #[command(hide = true)]
    Rename { mail: PathBuf },
    /// Measure how long an account rejects changes when its owner dies or it is moved
    Takeover {
        #[command(flatten)]
        measured: takeover::TakeoverArgs,
    },
}

fn main() -> anyhow::Result<ExitCode> {
    let arguments = Arguments::parse();
    let kind = match arguments.server {
        ServerArg::Roost => Kind::Roost,
        ServerArg::Dovecot => Kind::Dovecot,
    };
    match arguments.command {
        Workload::Kill { rounds, seed, format, gentle, encrypt } => {
            let report = kill::run(kill::Options { kind, format, rounds, seed, gentle, encrypt })?;
            println!("{report:#?}");
        }
        Workload::Load { seconds, idle, busy } => {
            let report = load::run(&load::Options { setup: Setup::of(kind), idle, busy, seconds })?;
            println!("{report:#?}");
        }
        Workload::Lock { seed, seconds, buckets, hosts, bug, timeline } => {
            let options = lock::Options { seed, seconds, buckets, on_hosts: hosts, bug, keep: timeline };
            let run = || lock::run(&options).map(|report| format!("{report:#?}"));
            if hosts {
                return Machines::Hosts.report(run);
            }
            println!("{}", run()?);
        }
        Workload::Bugs { seed, only, nfs, operator, list } => {
            let family = if nfs {
                bugs::Family::Nfs
            } else if operator {
                bugs::Family::Operator
            } else {
                bugs::Family::Site
            };
            bugs::run(&bugs::Options { seed, only, family, list })?;
        }
        Workload::Garbage { case } => garbage(kind, case.as_deref())?,
        Workload::Site { options, slices, list } => return site(&options, slices, list.as_deref()),
        Workload::Nfs { vers, file_server, automount, options, slices, list } => {
            let homes = if automount { Homes::Automounted } else { Homes::OnRoot };
            let options = site::Options { nfs: Some(vers), file_server, homes, ..options };
            return site(&options, slices, list.as_deref());
        }
        Workload::Operator { options } if options.volumes => {
            return Machines::Hosts.run(|| operator::run(&options).map(|()| ExitCode::SUCCESS));
        }
        Workload::Operator { options } => operator::run(&options)?,
        Workload::Rollback { options } => return Machines::Guests.report(|| rollback::run(&options)),
        Workload::Neighbours { options } => return Machines::Guests.report(|| neighbours::run(&options)),
        Workload::Trees { options } => {
            return Machines::Guests.run(|| trees::run(&options).map(|()| ExitCode::SUCCESS));
        }
        Workload::Shared { options } if options.json => {
            return Machines::Guests.report(|| shared::json(&options));
        }
        Workload::Shared { options } => print!("{}", shared::table(&options)?),
        Workload::Switch { options } => return Machines::Guests.report(|| shared::switch::run(&options)),
        Workload::Newcomers { options } => return Machines::Guests.report(|| newcomers::run(&options)),
        Workload::Bystanders { options } => return Machines::Guests.report(|| bystanders::run(&options)),
        Workload::Versions { options } => return Machines::Hosts.report(|| versions::run(&options)),
        Workload::Agent { address } => lab::agent::serve(address)?,
        Workload::Rename { mail } => lab::renames::rename_for_ever(&mail),
        Workload::Takeover { measured } => return Machines::Hosts.report(|| takeover::run(&measured)),
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs the site test. The program re-executes itself for each seed, so that each run has fresh namespaces.
fn site(options: &site::Options, slices: u64, list: Option<&Path>) -> anyhow::Result<ExitCode> {
    if slices > 1 {
        return series(options, slices);
    }

    options.testbed().machines().run(|| {
        let report = site::run(options)?;
        println!("{}", report.line());
        if let Some(list) = list {
            site::run_list::record(list, &report)?;
        }
        Ok(if report.violations.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    })
}

fn series(options: &site::Options, slices: u64) -> anyhow::Result<ExitCode> {
    let mut all_well = true;
    for seed in (options.seed..).take(usize::try_from(slices)?) {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(std::env::args_os().skip(1)).args(["--slices", "1", "--seed", &seed.to_string()]);
        all_well &= command.status()?.success();
    }
    Ok(if all_well { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn garbage(kind: Kind, only: Option<&str>) -> anyhow::Result<()> {
    let mut failed = 0;
    for case in garbage::CASES.iter().filter(|case| only.is_none_or(|only| only == case.name)) {
        match garbage::run(case, Setup::of(kind)) {
            Ok(Verdict::Passed) => println!("{}: passed", case.name),
            Ok(Verdict::Skipped(why)) => println!("SKIPPED: {}: {why}", case.name),
            Err(error) => {
                failed += 1;
                println!("{}: FAILED: {error:?}", case.name);
            }
        }
    }
    anyhow::ensure!(failed == 0, "{failed} cases failed");
    Ok(())
}

//! Command-line runner for the simulation. When it runs a single history, it prints that history.
//!
//! ```text
//! cargo run -p cluster-tests --release -- --seed N --schedules M --mode private|shared|lossy
//! ```

use std::process::ExitCode;

use clap::Parser;
use cluster_tests::{SimPlan, many};
use locking::LeaseLength;

#[derive(Parser)]
#[command(about = "Run seeded histories of an account on a simulated cluster")]
struct Arguments {
    /// Start at this seed
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Run this many histories, one per seed
    #[arg(long, default_value_t = 1)]
    schedules: u64,
    /// Choose the volume: `private` to one node, `shared` by several, or `lossy` (shared, on a server that
    /// loses synced data)
    #[arg(long, default_value = "private")]
    mode: String,
    /// Use leases of this length
    #[arg(long, value_name = "SECONDS", default_value_t = LeaseLength::DEFAULT.get().as_secs())]
    lease: u64,
    /// Continue after a failure and count the failures
    #[arg(long)]
    keep_going: bool,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let Some(plan) = SimPlan::named(&arguments.mode) else {
        eprintln!("no such mode: {} (private, shared, lossy)", arguments.mode);
        return ExitCode::from(64);
    };
    let Some(plan) = plan.with_lease(arguments.lease) else {
        eprintln!("a lease of {} s is out of bounds", arguments.lease);
        return ExitCode::from(64);
    };

    if arguments.schedules == 1 {
        return one(arguments.seed, plan);
    }
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    if arguments.keep_going {
        return survey(&arguments, plan);
    }
    let found = many::run_seeds(arguments.seed, arguments.schedules, plan, threads);
    found.iter().for_each(|found| println!("{}", found.report));
    if found.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn one(seed: u64, plan: SimPlan) -> ExitCode {
    match many::run_seed(seed, plan) {
        Ok(played) => {
            print!("{}", played.history);
            ExitCode::SUCCESS
        }
        Err(found) => {
            println!("{}", found.report);
            ExitCode::FAILURE
        }
    }
}

fn survey(arguments: &Arguments, plan: SimPlan) -> ExitCode {
    let mut count = 0;
    for seed in arguments.seed..arguments.seed.saturating_add(arguments.schedules) {
        if let Err(found) = many::run_seed(seed, plan) {
            println!("{seed}: {}", found.what);
            count += 1;
        }
    }
    println!("{count} of {} histories failed", arguments.schedules);
    if count == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

//! An hour of a provider's mixed day on three nodes and a peer site, with backups and a rolling restart.
//!
//! It shows whether anything keeps growing: the second half's two quarters of an hour are compared.

mod clients;
mod usage;

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use jepsen::server::{Server, raise_file_limit};

use super::deliver;
use super::many_accounts::wait_until_agreed;
use super::nodes::{Deployment, DeploymentKind, run_at};
use crate::isolation::p99_ms;
use crate::stores;
use clients::{Addresses, BYSTANDERS, CLIENTS, Outcomes, USERS};

pub(crate) const NAME: &str = "mixed-hour";
pub(crate) const ABOUT: &str = "an hour on three nodes and a peer, with JMAP, backups and a rolling restart";
const SAMPLES: u32 = 60;
const SAMPLES_PER_BACKUP: u32 = 5;
const RESTART_AFTER_SAMPLE: u32 = 12;
/// The last quarter's mean may be this many times the third's.
const GROWTH_MAX: f64 = 1.1;

type Sample = [u64; usage::NAMES.len()];

pub(crate) fn measure(place: &Path, length: Duration) -> Result<()> {
    raise_file_limit()?;
    let mut deployment = Deployment::prepare(place, DeploymentKind::ThreeNodesAndPeer, USERS + BYSTANDERS)?;
    let nodes = add_jmap_and_backups(&deployment)?;
    deployment.all_nodes().iter().try_for_each(limit_activity)?;
    deployment.restart()?;
    wait_until_agreed(&deployment)?;
    deliver(&deployment, &Vec::from_iter(0..USERS), 0)?;

    let is_over = AtomicBool::new(false);
    let (samples, outcomes) = std::thread::scope(|scope| {
        let running = CLIENTS.each_ref().map(|client| scope.spawn(|| client.run(&nodes, &is_over)));
        let samples = operate(&mut deployment, length);
        is_over.store(true, Ordering::Relaxed);
        (samples, running.map(|thread| thread.join().ok()))
    });

    let mut failures = Vec::new();
    println!(
        "\n| Client | Operations | p99, ms | Repeated at another node | Failed |\n|---|--:|--:|--:|--:|"
    );
    for (client, outcomes) in CLIENTS.iter().zip(outcomes) {
        let Outcomes { times, repeated, failures: own } = outcomes.context("a client panicked")?;
        println!("| {} | {} | {:.0} | {repeated} | {} |", client.name, times.len(), p99_ms(times), own.len());
        failures.extend(own);
    }
    let growing = print_growth(&samples?);

    wait_until_agreed(&deployment)?;
    run_at(deployment.node(0), "verify -A")?;
    ensure!(
        failures.is_empty(),
        "operations have failed at two nodes: {:?}",
        &failures[..failures.len().min(5)]
    );
    ensure!(growing.is_empty(), "not level in the second half: {growing:?}");
    Ok(())
}

fn add_jmap_and_backups(deployment: &Deployment) -> Result<Vec<Addresses>> {
    let backups = deployment.node(0).dir().join("backups");
    stores::make_dir(&backups)?;

    let mut nodes = Vec::new();
    for node in deployment.site() {
        let jmap = testkit::reserve_port();
        node.machine().set_keys(&format!("[listen]\njmap = ['{jmap}']\n[backup]\nto = {backups:?}"))?;
        nodes.push(Addresses { ports: node.ports(), jmap });
    }
    Ok(nodes)
}

/// The record of activity would take half a day to reach its default limit.
fn limit_activity(node: &Server) -> Result<()> {
    node.machine().set_keys("[log]\nactivity = '1M'")
}

/// Does the operator's part, and prints each sample.
fn operate(deployment: &mut Deployment, length: Duration) -> Result<Vec<Sample>> {
    println!("| Sample | {} |\n|--:|{}", usage::NAMES.join(" | "), "--:|".repeat(usage::NAMES.len()));
    let began = Instant::now();
    let mut samples = Vec::new();
    for number in 1..=SAMPLES {
        std::thread::sleep((length * number / SAMPLES).saturating_sub(began.elapsed()));
        let sample = usage::sample(deployment)?;
        println!("| {number} | {} |", sample.map(|value| value.to_string()).join(" | "));
        samples.push(sample);

        if number % SAMPLES_PER_BACKUP == 0 {
            run_at(deployment.node(0), "backup create -A")?;
        }
        if number == RESTART_AFTER_SAMPLE {
            deployment.restart_in_turn()?;
        }
    }
    Ok(samples)
}

/// Returns the names of what is not level.
fn print_growth(samples: &[Sample]) -> Vec<&'static str> {
    println!("\n| Sum over all nodes | Third quarter | Last quarter | Ratio |\n|---|--:|--:|--:|");
    let quarters: Vec<&[Sample]> = samples.chunks(samples.len() / 4).collect();

    let mut growing = Vec::new();
    for (at, name) in usage::NAMES.into_iter().enumerate() {
        let mean = |some: &[Sample]| some.iter().map(|one| one[at] as f64).sum::<f64>() / some.len() as f64;
        let third = mean(quarters[2]);
        let last = mean(quarters[3]);
        println!("| {name} | {third:.0} | {last:.0} | {:.2} |", last / third);
        growing.extend((last > third * GROWTH_MAX).then_some(name));
    }
    growing
}

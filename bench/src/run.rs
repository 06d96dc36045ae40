//! Runs a load on both servers in alternating order (A B, B A, A B), then repeats its steps once with
//! tracing.

use std::time::Instant;

use anyhow::{Context as _, anyhow};

use crate::loads::{Load, Scale, Step};
use crate::machine::{load_average, now, seconds};
use crate::results::{Cost, LoadResult, Row};
use crate::servers::{self, BOTH};
use crate::stores::Stores;
use crate::subject::{BenchServer, RoundResult};

pub(crate) fn measure(
    load: &Load,
    stores: &Stores,
    scale: Scale,
    rounds: usize,
) -> anyhow::Result<LoadResult> {
    eprintln!("{}: {}", load.name, (load.about)(scale));
    let (before, when) = (load_average(), now()?);
    let stage = (load.stage)(scale);
    let mut subjects = Vec::new();
    for kind in BOTH {
        let started = Instant::now();
        let subject = BenchServer::start(kind, &stage, stores, scale);
        subjects.push(subject.with_context(|| format!("cannot start {}", servers::name(kind)))?);
        eprintln!("  {} is ready after {}", servers::name(kind), seconds(started.elapsed()));
    }
    let mut timed = Vec::new();
    for steps in load.steps.chunks(load.side_by_side) {
        timed.extend(run_interleaved(steps, &mut subjects, rounds)?);
    }
    let after = load_average();
    eprintln!("  repeating the steps to record system calls and memory");
    subjects.iter_mut().try_for_each(BenchServer::observe)?;
    let mut rows = Vec::new();
    for (step, turns) in load.steps.iter().zip(timed) {
        let mut costs = Vec::new();
        for (subject, turns) in subjects.iter_mut().zip(turns) {
            let observed = step.is_observed.then(|| run_step(step, subject)).transpose()?;
            costs.push(Cost::summarize(&turns, observed.as_ref())?);
        }
        let [dovecot, roost] =
            <[Cost; 2]>::try_from(costs).ok().context("expected results from two servers")?;
        rows.push(Row { step: step.name.to_owned(), dovecot, roost });
    }
    let (load, about) = (load.name.to_owned(), (load.about)(scale));
    Ok(LoadResult { load, about, when, load_average: [before, after], rows })
}

/// Returns the measurements, indexed by step, server and round.
fn run_interleaved(
    steps: &[Step],
    subjects: &mut [BenchServer],
    rounds: usize,
) -> anyhow::Result<Vec<Vec<Vec<RoundResult>>>> {
    let rounds = steps.iter().map(|step| step.rounds_max).fold(rounds, usize::min);
    let mut turns = vec![vec![Vec::new(); subjects.len()]; steps.len()];
    for round in 0..rounds {
        for turn in 0..subjects.len() * steps.len() {
            let (which, place) =
                ((round + turn / steps.len()) % subjects.len(), (round + turn) % steps.len());
            let done = run_step(&steps[place], &mut subjects[which])?;
            let each =
                |time: std::time::Duration| time.as_secs_f64() * 1000.0 / done.operations.max(1) as f64;
            let name = servers::name(subjects[which].kind());
            let (wall, processor) = (each(done.wall), each(done.processor));
            eprintln!(
                "  {}, {} of {rounds}, {name}: {wall:.3} ms, processor {processor:.3} ms",
                steps[place].name,
                round + 1
            );
            turns[place][which].push(done);
        }
    }
    Ok(turns)
}

fn run_step(step: &Step, subject: &mut BenchServer) -> anyhow::Result<RoundResult> {
    (step.act)(subject).map_err(|error| {
        let (server, log) = (servers::name(subject.kind()), subject.log_tail());
        anyhow!("{}, {server}: {error:#}\nend of the server log:\n{log}", step.name)
    })
}

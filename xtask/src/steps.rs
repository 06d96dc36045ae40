//! Announces the steps of a run, and records the wall and CPU time of each.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::cpu::Usage;

#[derive(Default)]
pub(crate) struct Steps {
    done: Vec<Step>,
}

struct Step {
    name: &'static str,
    wall: Duration,
    cpu: Duration,
}

impl Steps {
    pub(crate) fn run<T>(&mut self, name: &'static str, work: impl FnOnce() -> Result<T>) -> Result<T> {
        println!("=== {name}");
        let start = Instant::now();
        let before = Usage::of(std::process::id())?;

        let result = work().with_context(|| format!("step `{name}`"))?;

        let wall = start.elapsed();
        let cpu = Usage::of(std::process::id())?.cpu.saturating_sub(before.cpu);
        println!("=== {name}: {} s, and {} s of CPU", wall.as_secs(), cpu.as_secs());
        self.done.push(Step { name, wall, cpu });
        Ok(result)
    }

    pub(crate) fn print(&self) {
        let total = Step {
            name: "total",
            wall: self.done.iter().map(|step| step.wall).sum(),
            cpu: self.done.iter().map(|step| step.cpu).sum(),
        };

        println!("\n  CPU s  wall s  step");
        for step in self.done.iter().chain([&total]) {
            println!("{:7} {:7}  {}", step.cpu.as_secs(), step.wall.as_secs(), step.name);
        }
    }
}

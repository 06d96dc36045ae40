//! A site that is made by tokens, with an arbiter and a peer site, whose machines and settings keep changing.
//!
//! After each action the verdict must become "well", and then any one member is killed. A violation starts with the
//! name of its check:
//! - `failover`: each surviving node serves all bystanders again in time.
//! - `settings`: applied settings reach every node, and refused ones reach none.
//! - `bounced`: no mail is refused for good.
//! - `lost`: both sites have all acknowledged mail.

mod actions;
mod bystanders;
mod machine;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use testkit::process::chown_to_server;
use testkit::site::{Role, passwd_file};
use testkit::wait;

use super::journal::Journal;
use super::site::PATIENCE;
use crate::rng::SeedRng;
use bystanders::{Bystanders, USERS};
use machine::Machine;

/// An election and 1.1 times the lease take under 10 seconds. The rest is for a debug build on a busy machine.
const FAILOVER_MAX: Duration = Duration::from_secs(20);

struct Run {
    rng: SeedRng,
    dir: PathBuf,
    /// The members of site a.
    members: Vec<Machine>,
    /// The only node of site b.
    peer: Machine,
    machines_made: usize,
    bystanders: Bystanders,
    /// The `quota.messages` of each version of the settings.
    quotas: Vec<Option<u64>>,
    journal: Journal,
}

pub(super) fn operate(seed: u64, steps: u64, dir: &Path, journal: Journal) -> Result<String> {
    let mut run = Run::start(seed, dir, journal)?;
    for step in 1..=steps {
        let name = actions::take_one(&mut run)?;
        run.journal.note(format_args!("step {step} is done: {name}"));

        run.wait_until_well()?;
        run.check_settings()?;
        run.survive_a_loss()?;
        run.wait_until_well()?;
    }

    let acknowledged = run.bystanders.stop()?;
    run.wait_until_well()?;
    for machine in [run.console()?, &run.peer] {
        bystanders::check_all_arrived(machine, &acknowledged)?;
    }
    Ok(format!("machines={} messages={}", run.machines_made, acknowledged.len()))
}

impl Run {
    fn start(seed: u64, dir: &Path, journal: Journal) -> Result<Self> {
        chown_to_server(dir)?;
        std::fs::write(dir.join("users"), passwd_file(&USERS))?;

        let mut first = Machine::new(&dir.join("m1"), Role::Node, journal.clone())?;
        first.init()?;
        let mut peer = Machine::new(&dir.join("b1"), Role::Site, journal.clone())?;
        peer.join(&first)?;
        peer.start()?;

        let mut run = Self {
            rng: SeedRng::substream(seed, 0),
            dir: dir.to_owned(),
            members: vec![first],
            peer,
            machines_made: 1,
            bystanders: Bystanders::start(),
            quotas: vec![None],
            journal,
        };
        run.add_member(Role::Node)?;
        run.add_member(Role::Arbiter)?;
        run.wait_until_well()?;
        Ok(run)
    }

    fn new_machine(&mut self, role: Role) -> Result<Machine> {
        self.machines_made += 1;
        let mut machine =
            Machine::new(&self.dir.join(format!("m{}", self.machines_made)), role, self.journal.clone())?;
        machine.join(self.console()?)?;
        Ok(machine)
    }

    fn add_member(&mut self, role: Role) -> Result<()> {
        let mut machine = self.new_machine(role)?;
        machine.start()?;
        self.members.push(machine);
        self.bystanders.use_nodes(self.nodes().map(|node| node.lmtp).collect());

        self.console()?.wait_for_voters(self.members.len()).context("the new member gets no vote").map(drop)
    }

    /// The full nodes that run.
    fn nodes(&self) -> impl Iterator<Item = &Machine> {
        self.members.iter().filter(|member| member.role == Role::Node && member.is_running())
    }

    /// The node that gets the commands.
    fn console(&self) -> Result<&Machine> {
        self.nodes().last().context("no full node runs")
    }

    fn wait_until_well(&mut self) -> Result<()> {
        for machine in [self.console()?, &self.peer] {
            if wait::until(PATIENCE, || machine.json("check").ok()).is_none() {
                machine.json("check")?;
            }
        }
        self.members.iter_mut().try_for_each(|member| member.check_process())
    }

    /// The bystanders' accounts are spread over the nodes.
    fn check_settings(&self) -> Result<()> {
        let expected = self.quotas.last().copied().flatten();
        for user in USERS {
            let limit = self.console()?.insist(&format!("quota get {user}"))?["messages"]["limit"].as_u64();
            ensure!(limit == expected, "settings: {user} has the limit {limit:?} instead of {expected:?}");
        }
        Ok(())
    }

    fn survive_a_loss(&mut self) -> Result<()> {
        let victim = self.rng.index(self.members.len());
        self.members[victim].kill();

        let killed = Instant::now();
        for node in self.nodes() {
            for user in USERS {
                let left = FAILOVER_MAX.saturating_sub(killed.elapsed());
                let served = wait::until(left, || self.bystanders.visit(node, user).ok());
                ensure!(
                    served.is_some() && killed.elapsed() < FAILOVER_MAX,
                    "failover: node {} does not serve {user} after {FAILOVER_MAX:?}",
                    node.id
                );
            }
        }

        self.journal.note(format_args!("  all are served again after {:.1?}", killed.elapsed()));
        self.members[victim].start()
    }
}

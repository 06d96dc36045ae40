//! Stored data: mail trees and state directories that a release wrote, with what its clients saw in them.
//!
//! A fixture is an archive `data/NAME.tar.gz` and the facts `data/NAME.txt`. The facts come from the released binary
//! after it has opened that archive, by the same code that later observes the current build.

mod populate;
mod view;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use crate::deployment::{ADA, Deployment, GRACE, LARGE, Layout, Node, eventually};
use crate::facts::Facts;

pub struct Fixture {
    pub name: &'static str,
    layout: Layout,
    /// The nodes ended with SIGKILL, so the journals hold changes that no other file has yet.
    killed: bool,
}

pub const FIXTURES: [Fixture; 8] = [
    Fixture::new("maildir-stopped", &[1], "maildir", false),
    Fixture::new("maildir-killed", &[1], "maildir", true),
    Fixture::new("mdbox-stopped", &[1], "mdbox", false),
    Fixture::new("mdbox-killed", &[1], "mdbox", true),
    Fixture::new("sdbox-stopped", &[1], "sdbox", false),
    Fixture::new("sdbox-killed", &[1], "sdbox", true),
    Fixture::new("three-nodes", &[3], "maildir", true),
    Fixture::new("two-sites", &[1, 1], "maildir", false),
];

impl Fixture {
    const fn new(name: &'static str, sites: &'static [u8], format: &'static str, killed: bool) -> Self {
        Self { name, layout: Layout { sites, format, standby: false }, killed }
    }

    /// The file with the facts of this fixture.
    pub fn file(&self, release: &Path) -> PathBuf {
        release.join("data").join(format!("{}.txt", self.name))
    }

    fn archive(&self, release: &Path) -> PathBuf {
        self.file(release).with_extension("tar.gz")
    }

    /// Generates the archive with `binary` if it is missing, then records the facts that `binary` shows after
    /// opening it.
    pub fn record(&self, binary: &Path, release: &Path) -> Result<()> {
        if !self.archive(release).exists() {
            self.write_data(binary, release)?;
        }
        let facts = self.observe(binary, release)?;
        self.observe(binary, release)?.ensure_includes(&facts).context("the facts differ from run to run")?;
        facts.write(&self.file(release))
    }

    fn write_data(&self, binary: &Path, release: &Path) -> Result<()> {
        let mut deployment = Deployment::start(binary, self.layout, None)?;
        populate::small_accounts(&deployment.nodes[0])?;
        match self.layout.sites {
            [1] => populate::paged_account(&deployment)?,
            [_] => populate::raft_snapshot(&deployment)?,
            _ => populate::diverged_sites(&deployment.nodes[0], &deployment.nodes[1])?,
        }
        for node in &mut deployment.nodes {
            if self.killed { node.kill() } else { node.stop()? }
        }
        deployment.archive(&self.archive(release))
    }

    /// Opens the data of a release with `binary`, and compares what clients see.
    pub fn check(&self, binary: &Path, release: &Path) -> Result<()> {
        let file = self.file(release);
        let checked =
            Facts::read(&file).and_then(|released| self.observe(binary, release)?.ensure_includes(&released));
        checked.with_context(|| format!("this build is incompatible with {}", file.display()))
    }

    fn observe(&self, binary: &Path, release: &Path) -> Result<Facts> {
        let deployment = Deployment::start(binary, self.layout, Some(&self.archive(release)))?;
        let mut facts = Facts::default();
        let observed = match deployment.nodes.as_slice() {
            [a, b] if self.layout.sites.len() == 2 => observe_sites(a, b, &mut facts),
            nodes => observe_site(&nodes[0], &mut facts),
        };
        let logs = || deployment.nodes.iter().map(Node::log).collect::<String>();
        observed.with_context(|| format!("the nodes logged:\n{}", logs()))?;
        // A build that cannot read a file may rebuild it and show the same mail. That must not pass.
        for node in &deployment.nodes {
            let heals = &node.json("stats")?["metrics"]["roost_heals_total"];
            ensure!(heals.is_null(), "a node treated released data as damaged ({heals}):\n{}", logs());
        }
        Ok(facts)
    }
}

fn observe_site(node: &Node, facts: &mut Facts) -> Result<()> {
    for user in [ADA, GRACE, LARGE] {
        view::account(node, user, user, facts)?;
    }
    view::journal(node, ADA, ADA, facts)?;
    // The accounts must also accept changes: a retried delivery is stored once, and a new one gets the next
    // UID.
    for (user, subject) in
        [(ADA, populate::LAST_DELIVERY), (ADA, "after"), (ADA, "filed-after"), (LARGE, "after")]
    {
        node.deliver(user, subject)?;
    }
    for user in [ADA, LARGE] {
        view::counters(node, user, &format!("{user} after new mail"), facts)?;
    }
    Ok(())
}

/// The sites were stopped while replication was paused. Each must show its own changes, and then merge the other's.
fn observe_sites(a: &Node, b: &Node, facts: &mut Facts) -> Result<()> {
    for (site, node) in [("a", a), ("b", b)] {
        view::account(node, ADA, &format!("site {site}, paused"), facts)?;
        view::journal(node, ADA, &format!("site {site}, paused"), facts)?;
    }
    eventually("replication resumes", || b.json("replication resume a"))?;
    a.wait_until_same(ADA, "b")?;
    for (site, node) in [("a", a), ("b", b)] {
        view::contents(node, ADA, &format!("site {site}, merged"), facts)?;
    }
    Ok(())
}

//! A site that the last release has made is upgraded one node at a time, and changes its one copy of the settings meanwhile.

use std::fs;

use anyhow::{Result, ensure};

use crate::account_changes::Builds;
use crate::deployment::{ADA, Node, eventually};
use crate::joining;

pub fn after_upgrade(builds: &Builds) -> Result<()> {
    let mut deployment = joining::site(builds.previous, 3)?;
    let file = deployment.path("site.toml");
    let nodes = &mut deployment.nodes;

    let apply = format!("config apply {} --yes", file.display());
    let exported = nodes[0].run_plain("config export", "")?.stdout;
    for index in 0..nodes.len() {
        nodes[index].binary = builds.current.to_owned();
        nodes[index].restart()?;
        nodes[index].deliver(ADA, &index.to_string())?;
        // The two releases must agree on the digests of equal settings.
        nodes.iter().try_for_each(wait_until_well)?;

        // Until the last round, a node of the release publishes what the upgraded ones must take.
        let quota = format!("[quota]\nmessages = {}\n", 50 + index);
        fs::write(&file, [&exported, quota.as_bytes()].concat())?;
        let applied = nodes[2].run(&apply, "")?;
        ensure!(applied.status.success(), "{}", applied.combined_output());
    }

    nodes[1].restart()?;
    for node in nodes.iter() {
        wait_until_well(node)?;
        node.json(&format!("cluster move {ADA} {}", node.id))?;
        ensure!(
            node.json(&format!("quota get {ADA}"))?["messages"]["limit"] == 52,
            "node {} lacks the quota",
            node.id
        );
    }
    nodes[2].wait_for_inbox(ADA, &["0", "1", "2"])
}

fn wait_until_well(node: &Node) -> Result<()> {
    eventually("the site is well", || node.json("check").map(drop))
}

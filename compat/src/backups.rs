//! Backup, restore and undo beside the last release.

use std::fs;

use anyhow::Result;

use crate::account_changes::{Builds, expect, layout, restart, run};
use crate::deployment::{ADA, Deployment, Node, eventually};

/// Site `a` runs the release and removes mail. Site `b` brings it back, and in the end restores both sites.
pub fn beside_a_site(builds: &Builds) -> Result<()> {
    run(Deployment::prepare(builds.previous, layout(&[1, 1]), None, "")?, |deployment| {
        upgrade(&mut deployment.nodes[1..], builds)?;
        let [old, new] = deployment.pair()?;
        for subject in ["one", "two"] {
            old.deliver(ADA, subject)?;
        }
        expect(deployment, "ada", &["one", "two"])?;
        eventually("the site is saved", || new.json("backup create -A"))?;

        for (subject, command, left) in
            [("one", format!("undo {ADA} --since 1h"), "two"), ("two", format!("restore {ADA}"), "one")]
        {
            old.json(&format!("expunge {ADA} mailbox INBOX subject {subject}"))?;
            expect(deployment, "ada", &[left])?;
            eventually("the message returns", || new.json(&command))?;
            expect(deployment, "ada", &[left, subject])?;
        }

        for node in &mut deployment.nodes {
            node.kill();
        }
        for name in ["mail-a", "mail-b", "state-a1", "state-b1"] {
            fs::remove_dir_all(deployment.path("data").join(name))?;
        }
        deployment.start_nodes()?;

        eventually("the site is restored", || deployment.nodes[1].json("restore -A"))?;
        expect(deployment, "ada", &["one", "two"])
    })
}

fn upgrade(nodes: &mut [Node], builds: &Builds) -> Result<()> {
    for node in nodes.iter() {
        node.enable_backups()?;
    }
    restart(nodes, builds.current)
}

//! Backup, restore and undo beside a release that takes no part in them.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Result, ensure};
use testkit::site::EXIT_TRY_AGAIN;

use crate::account_changes::{Builds, expect, layout, restart, run};
use crate::deployment::{ADA, Deployment, GRACE, Node, eventually};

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

/// One of three nodes runs 0.2.0, which has no backups.
/// A backup says that it lacks that node's accounts until it is upgraded.
pub fn beside_a_node(builds: &Builds) -> Result<()> {
    run(Deployment::prepare(builds.previous, layout(&[3]), None, "")?, |deployment| {
        upgrade(&mut deployment.nodes[1..], builds)?;
        let new = &deployment.nodes[1];
        // The balancer relieves a node of its lowest buckets first. Grace's is in the highest third, so it can stay.
        for (user, node) in [(GRACE, "a1"), (ADA, "a2")] {
            new.deliver(user, "one")?;
            eventually("the account moves", || new.json(&format!("cluster move {user} {node}")))?;
        }

        // The new site may still be balancing its buckets, and move the account away again.
        let has_passed_over = eventually("a backup is refused", || {
            new.json(&format!("cluster move {GRACE} a1"))?;
            let backup = new.run("backup create -A", "")?;
            let has_passed_over = backup.status.success() && saved_users(new)? < 2;
            ensure!(
                has_passed_over || backup.status.code() == Some(EXIT_TRY_AGAIN),
                "{}",
                backup.combined_output()
            );
            Ok(has_passed_over)
        })?;
        ensure!(!has_passed_over, "a backup succeeded without the account at the old node");

        upgrade(&mut deployment.nodes[..1], builds)?;
        let new = &deployment.nodes[1];
        eventually("the site is saved", || new.json("backup create -A"))?;
        ensure!(saved_users(new)? == 2, "an account has no backup");
        Ok(())
    })
}

fn saved_users(node: &Node) -> Result<usize> {
    let listed = node.json("backup list")?;
    let backups = listed["backups"].as_array().into_iter().flatten();
    Ok(backups.filter_map(|backup| backup["user"].as_str()).collect::<BTreeSet<_>>().len())
}

fn upgrade(nodes: &mut [Node], builds: &Builds) -> Result<()> {
    for node in nodes.iter() {
        node.enable_backups()?;
    }
    restart(nodes, builds.current)
}

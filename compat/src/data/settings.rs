//! The fixture of a joined site that keeps one copy of its settings: three versions, of which the last names a script.

use std::fs;

use anyhow::{Context, Result};

use super::{Contents, SMALL, Setup, view};
use crate::V0_4;
use crate::deployment::{ADA, Deployment, Node, eventually};
use crate::facts::Facts;

pub(super) const STORED: Contents =
    Contents { since: V0_4, setup: Setup::ByTokens, prepare, populate, observe, ..SMALL };

const SCRIPT: &str =
    "require \"fileinto\";\r\nif header :contains \"subject\" \"for-all\" { fileinto \"Projects\"; }\r\n";
const ADDITIONS: [&str; 2] =
    ["[quota]\nmessages = 50\n", "[quota]\nmessages = 70\n[sieve]\nbefore = ['all.sieve']\n"];

/// Stored settings cannot be edited, so they must not name the directory of this run.
fn prepare(deployment: &Deployment) -> Result<()> {
    let users = deployment.path("users");
    full_nodes(deployment)
        .iter()
        .try_for_each(|node| node.edit_config(&users.to_string_lossy(), "../../users"))
}

fn full_nodes(deployment: &Deployment) -> &[Node] {
    &deployment.nodes[..2]
}

fn populate(deployment: &mut Deployment) -> Result<()> {
    let node = &deployment.nodes[0];
    let exported = node.run_plain("config export", "")?.stdout;
    fs::write(deployment.path("all.sieve"), SCRIPT)?;

    for addition in ADDITIONS {
        fs::write(deployment.path("site.toml"), [&exported, addition.as_bytes()].concat())?;
        eventually("the settings are applied", || node.json("config apply site.toml --yes"))?;
    }
    Ok(())
}

fn observe(deployment: &mut Deployment, facts: &mut Facts) -> Result<()> {
    let first = &deployment.nodes[0];
    first.wait_for_voters(3)?;
    view::account(first, ADA, ADA, facts)?;

    let mut exported = first.json("config export")?;
    exported.sort_all_objects();
    for field in ["version", "settings", "scripts"] {
        facts.add(format!("the export has {field} {}", exported[field]));
    }
    view::rows(first, "config history", &["version", "time", "changed"], facts)?;
    observe_effects(deployment, "as stored", facts)?;

    eventually("the settings are rolled back", || first.json("config rollback 1 --yes"))?;
    observe_effects(deployment, "rolled back", facts)?;

    // The arbiter takes no commands.
    deployment.nodes.truncate(2);
    Ok(())
}

fn observe_effects(deployment: &Deployment, moment: &str, facts: &mut Facts) -> Result<()> {
    for node in full_nodes(deployment) {
        let scope = format!("{moment}, node {}", node.id);
        eventually("the account moves", || node.json(&format!("cluster move {ADA} {}", node.id)))?;
        let quota = node.json(&format!("quota get {ADA}"))?;
        facts.add(format!("{scope}: the quota is {} messages", quota["messages"]["limit"]));

        node.deliver(ADA, &format!("for-all-{}-{}", moment.replace(' ', "-"), node.id))?;
        let filed = node.json(&format!("search {ADA} mailbox Projects subject for-all"))?;
        facts.add(format!("{scope}: {} messages are filed", filed.as_array().context("no list")?.len()));
    }
    Ok(())
}

//! The fixture of a bucket that the site has claimed, with objects of the second account of a name.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use anyhow::{Context, Result};

use super::{Contents, SMALL, storage, view};
use crate::V0_4;
use crate::deployment::{ADA, Deployment, GRACE, Node, eventually};
use crate::facts::Facts;

pub(super) const OF_OBJECTS: Contents = Contents {
    since: V0_4,
    settings: storage::OBJECTS.settings,
    configure: follow_unpacked_file,
    populate,
    observe,
    ..SMALL
};

const CLAIM: &str = "data/bucket/test/a/claim";
const CLAIMED_FILES: &str = "data/mail-a/.roost/bucket";

/// The claim names a file and its inode, which unpacking has changed. An upgrade keeps it, so the claim gets the new one.
fn follow_unpacked_file(node: &Node) -> Result<()> {
    let claim = node.path(CLAIM);
    if !claim.exists() {
        return Ok(());
    }

    let text = fs::read_to_string(&claim)?;
    let (name, _) = text.split_once(' ').context("the claim names no file")?;
    let inode = fs::metadata(node.path(CLAIMED_FILES).join(name))?.ino();
    Ok(fs::write(claim, format!("{name} {inode}\n"))?)
}

fn populate(deployment: &mut Deployment) -> Result<()> {
    let node = &deployment.nodes[0];
    node.json(&format!("account delete {GRACE} --yes"))?;
    node.deliver(GRACE, "second-generation")
}

fn observe(deployment: &mut Deployment, facts: &mut Facts) -> Result<()> {
    let node = &deployment.nodes[0];
    for user in [ADA, GRACE] {
        view::account(node, user, user, facts)?;
    }

    // Without the claim, this deletion would leave its objects.
    eventually("the account is deleted", || node.json(&format!("account delete {GRACE} --yes")))?;
    let claimed = node.json("objects claim --yes")?;
    facts.add(format!("after a deletion, `objects claim` removes {} objects", claimed["removed"]));

    node.deliver(GRACE, "third-generation")?;
    node.wait_for_inbox(GRACE, &["third-generation"])?;
    view::contents(node, ADA, "in the end", facts)
}

//! The fixtures of a deleted account that `mail.keep_deleted` keeps. The notes beside its files name absolute paths.

use anyhow::{Context, Result};

use super::{Contents, SMALL, view};
use crate::V0_5;
use crate::deployment::{ADA, Deployment, GRACE, eventually};
use crate::facts::Facts;
use crate::workplace::Location;

/// The period outlasts the archive, so the date of a run does not matter.
pub(super) const KEPT: Contents = Contents {
    since: V0_5,
    location: Location::Fixed,
    settings: "keep_deleted = '99y'",
    populate: |deployment| delete(deployment, ADA),
    observe,
    ..SMALL
};

/// This file has what clients saw of the account before its deletion.
const BEFORE: &str = "data/before-the-deletion";

pub(super) fn delete(deployment: &Deployment, user: &str) -> Result<()> {
    clients_view(deployment, user)?.write(&deployment.path(BEFORE))?;
    deployment.nodes[0].json(&format!("account delete {user} --yes")).map(drop)
}

/// Fails unless the account returns as it was before [`delete`].
pub(super) fn bring_back(deployment: &Deployment, user: &str, facts: &mut Facts) -> Result<()> {
    let node = &deployment.nodes[0];
    eventually("the account is back", || node.json(&format!("account undelete {user}")))?;

    let before = Facts::read(&deployment.path(BEFORE))?;
    clients_view(deployment, user)?.ensure_includes(&before).context("the account has returned changed")?;
    view::restored_account(node, user, user, facts)
}

fn clients_view(deployment: &Deployment, user: &str) -> Result<Facts> {
    let mut facts = Facts::default();
    view::restored_account(&deployment.nodes[0], user, user, &mut facts)?;
    Ok(facts)
}

fn observe(deployment: &mut Deployment, facts: &mut Facts) -> Result<()> {
    let node = &deployment.nodes[0];
    view::contents(node, GRACE, &format!("{GRACE} before the undelete"), facts)?;
    bring_back(deployment, ADA, facts)?;

    node.deliver(ADA, "after")?;
    node.wait_for_inbox(ADA, &["one", "two", "five", "last", "after"])
}

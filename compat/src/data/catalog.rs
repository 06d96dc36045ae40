//! The fixture of the account catalog. An account has been renamed twice. Release 0.3.0 left its home in the directory of its
//! first name, which the user database no longer has. Another account has lost its user, and a third was merged.
//!
//! No fact names a directory, so a later build may move the home.

use std::fs;

use anyhow::Result;
use testkit::site::passwd_file;

use super::{Contents, SMALL, view};
use crate::V0_3;
use crate::deployment::{ADA, Deployment, GRACE, LARGE, LOVELACE, eventually};
use crate::facts::Facts;

pub(super) const RENAMED: Contents = Contents {
    since: V0_3,
    configure: |node| node.edit_config("path = \"users\"", "path = \"data/users\""),
    prepare: |deployment| set_users(deployment, &[ADA, GRACE, LARGE, DEPARTED]),
    populate,
    observe,
    ..SMALL
};

/// Ada's name between the two renames.
const BYRON: &str = "byron@example.net";
const DEPARTED: &str = "departed@example.org";

fn set_users(deployment: &Deployment, users: &[&str]) -> Result<()> {
    let draft = deployment.path("data/users.new");
    fs::write(&draft, passwd_file(users))?;
    Ok(fs::rename(draft, deployment.path("data/users"))?)
}

fn populate(deployment: &mut Deployment) -> Result<()> {
    let node = &deployment.nodes[0];
    node.deliver(DEPARTED, "left-behind")?;
    node.deliver(LARGE, "merged")?;
    node.json(&format!("account merge {LARGE} {GRACE}"))?;
    node.json(&format!("acl set {GRACE} INBOX user={ADA} lr"))?;

    for (old, new, subject) in [(ADA, BYRON, "as-byron"), (BYRON, LOVELACE, "as-lovelace")] {
        eventually("the account is renamed", || node.json(&format!("account rename {old} {new}")))?;
        set_users(deployment, &[new, GRACE])?;
        node.deliver(new, subject)?;
    }
    Ok(())
}

fn observe(deployment: &mut Deployment, facts: &mut Facts) -> Result<()> {
    let node = &deployment.nodes[0];
    for user in [LOVELACE, GRACE] {
        view::account(node, user, user, facts)?;
    }
    view::rows(node, "account list", &["user", "account", "used", "has_user"], facts)?;

    // The next users of the freed names get neither mail nor shares. The user who had only left gets the account back.
    set_users(deployment, &[ADA, BYRON, LOVELACE, GRACE, LARGE, DEPARTED])?;
    for user in [ADA, BYRON, LARGE, DEPARTED] {
        eventually("the user is known", || node.json(&format!("auth lookup {user}")))?;
        view::contents(node, user, &format!("the added user {user}"), facts)?;
    }

    node.deliver(ADA, "successor")?;
    node.deliver(LOVELACE, "after")?;
    node.wait_for_inbox(ADA, &["successor"])?;
    view::counters(node, LOVELACE, &format!("{LOVELACE} after new mail"), facts)
}

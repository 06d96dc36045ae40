//! The fixtures of backups. The site that made them is lost, and an empty one is restored from them.

use std::fs;

use anyhow::{Context, Result};
use testkit::client::imap::Imap;

use super::{Contents, SMALL, accounts, storage, view};
use crate::V0_3;
use crate::deployment::{ADA, Deployment, GRACE, LARGE, LOVELACE, Node, TIMEOUT, eventually};
use crate::facts::Facts;

pub(super) const PLAIN: Contents =
    Contents { since: V0_3, configure: Node::enable_backups, populate, observe, ..SMALL };
pub(super) const ENCRYPTED: Contents =
    Contents { settings: storage::ENCRYPTED.settings, prepare: storage::ENCRYPTED.prepare, ..PLAIN };

/// A password is shown only once, so the archive keeps it.
const APP_PASSWORD: &str = "data/phone";

/// The second backup needs the bodies of the first, and adds a rename, a deletion, and a hold with kept mail.
fn populate(deployment: &mut Deployment) -> Result<()> {
    storage::add_long_message(deployment)?;
    let node = &deployment.nodes[0];
    let added = node.json(&format!("password add {ADA} phone"))?;
    fs::write(deployment.path(APP_PASSWORD), added["password"].as_str().context("no password")?)?;
    node.json(&format!("acl set {ADA} Sent user={LARGE} lr"))?;
    node.json("backup create -A")?;

    node.json(&format!("hold set {LARGE} --reason lawsuit"))?;
    node.deliver(LARGE, "kept")?;
    node.json(&format!("expunge {LARGE} mailbox INBOX subject kept"))?;
    node.json(&format!("account delete {GRACE} --yes"))?;
    eventually("the account is renamed", || node.json(&format!("account rename {ADA} {LOVELACE}")))?;
    node.deliver(LOVELACE, "since-the-first-backup")?;
    node.json("backup create -A").map(drop)
}

fn observe(deployment: &mut Deployment, facts: &mut Facts) -> Result<()> {
    let node = &deployment.nodes[0];
    eventually("the site is restored", || node.json("restore -A"))?;
    node.json("backup check")?;
    for backup in node.json(&format!("backup list {LOVELACE}"))?["backups"].as_array().context("no list")? {
        facts.add(format!(
            "the backup of {} at {} has {} messages",
            backup["saved_as"], backup["time"], backup["messages"]
        ));
    }

    for user in [LOVELACE, LARGE] {
        view::restored_account(node, user, user, facts)?;
    }
    for user in [ADA, GRACE] {
        view::contents(node, user, &format!("the next {user}"), facts)?;
    }
    view::rows(node, "hold list", &["user", "since", "reason"], facts)?;
    accounts::observe_export(deployment, LARGE, facts)?;

    let password = fs::read_to_string(deployment.path(APP_PASSWORD))?;
    Imap::login(node.imap, LOVELACE, &password, TIMEOUT).context("the app password is lost")?.logout()?;

    // Only the first backup has the deleted account.
    node.json(&format!("restore {GRACE} --deleted"))?;
    node.wait_for_inbox(GRACE, &["hello"])?;

    // The restored site goes on with the same destination.
    node.deliver(LOVELACE, "after")?;
    node.wait_for_inbox(LOVELACE, &["one", "two", "five", "last", "since-the-first-backup", "after"])?;
    node.json("backup create -A")?;
    node.json("backup check").map(drop)
}

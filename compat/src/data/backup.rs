//! The fixtures of backups. The site that made them is lost, and an empty one is restored from them.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use testkit::client::imap::Imap;

use super::{Contents, FIXTURES, SMALL, accounts, storage, view};
use crate::deployment::{ADA, Deployment, GRACE, LARGE, LOVELACE, Node, TIMEOUT, eventually};
use crate::facts::Facts;
use crate::{V0_3, V0_4, joining};

pub(super) const PLAIN: Contents =
    Contents { since: V0_3, configure: Node::enable_backups, populate, observe, ..SMALL };
pub(super) const ENCRYPTED: Contents =
    Contents { settings: storage::ENCRYPTED.settings, prepare: storage::ENCRYPTED.prepare, ..PLAIN };
/// With the keys that `roost init` writes for a new tree.
pub(super) const OF_NEW_TREE: Contents = Contents {
    since: V0_4,
    settings: "name_escape = '\\'\nreply_markers_from = '1970-01-01'",
    populate: |deployment| {
        deployment.nodes[0].json(&format!("mailbox create {ADA} St.Louis"))?;
        deployment.nodes[0].json(&format!("move {ADA} St.Louis mailbox Projects uid 1"))?;
        populate(deployment)
    },
    observe: observe_ids,
    ..PLAIN
};

/// Its thread depends on `mail.reply_markers_from`.
const FOREIGN_REPLY: &str = "Subject: AW: one\r\nReferences: <one@example.net>\r\n\r\nJa.\r\n";

/// A password is shown only once, so the archive keeps it.
const APP_PASSWORD: &str = "data/phone";

/// The second backup needs the bodies of the first, and adds a rename, a deletion, and a hold with kept mail.
fn populate(deployment: &mut Deployment) -> Result<()> {
    storage::add_long_message(deployment)?;
    let node = &deployment.nodes[0];
    let added = node.json(&format!("password add {ADA} phone"))?;
    fs::write(deployment.path(APP_PASSWORD), added["password"].as_str().context("no password")?)?;
    node.json(&format!("acl set {ADA} Sent user={LARGE} lr"))?;
    node.json_with(&format!("save {ADA} --mailbox Projects"), FOREIGN_REPLY)?;
    node.json("backup create -A")?;

    node.json(&format!("hold set {LARGE} --reason lawsuit"))?;
    node.deliver(LARGE, "kept")?;
    node.json(&format!("expunge {LARGE} mailbox INBOX subject kept"))?;
    node.json(&format!("account delete {GRACE} --yes"))?;
    eventually("the account is renamed", || node.json(&format!("account rename {ADA} {LOVELACE}")))?;
    node.deliver(LOVELACE, "since-the-first-backup")?;
    node.json("backup create -A").map(drop)
}

fn observe_ids(deployment: &mut Deployment, facts: &mut Facts) -> Result<()> {
    let node = &deployment.nodes[0];
    eventually("the site is restored", || node.json("restore -A"))?;
    view::ids(node, LOVELACE, facts)
}

/// Restores a release's backups at sites whose settings for a new tree are the opposite of the lost site's.
pub fn keeps_ids_at_another_site(binary: &Path, release: &Path) -> Result<()> {
    let held = |name: &str| FIXTURES.iter().find(|fixture| fixture.name == name && fixture.is_in(release));
    let ids = |deployment: Deployment| {
        let mut facts = Facts::default();
        observe_ids(&mut deployment.launch()?, &mut facts).map(|()| facts)
    };

    if let Some(fixture) = held("backup") {
        let archive = fixture.archive(release);
        let with_old_settings = ids(fixture.prepare(binary, Some(&archive))?.0)?;

        let mut deployment = joining::machines(binary, &[1], Some(&archive))?;
        let backups = format!("[backup]\nto = {:?}\n[node]\n", deployment.path("data/backup-a"));
        deployment.nodes[0].init()?;
        deployment.nodes[0].start()?;
        deployment.nodes[0].stop()?;
        deployment.nodes[0].edit_config("[node]\n", &backups)?;
        ids(deployment)?.ensure_includes(&with_old_settings).context("after `roost init`")?;
    }

    if let Some(fixture) = held("backup-new-tree") {
        let deployment = Deployment::prepare(binary, fixture.layout, Some(&fixture.archive(release)), "")?;
        deployment.nodes[0].enable_backups()?;
        ids(deployment)?
            .ensure_includes(&Facts::read(&fixture.file(release))?)
            .context("without the keys")?;
    }
    Ok(())
}

fn observe(deployment: &mut Deployment, facts: &mut Facts) -> Result<()> {
    observe_ids(deployment, facts)?;
    let node = &deployment.nodes[0];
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

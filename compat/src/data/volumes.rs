//! The fixture of a site with two volumes beside `mail.root`, each with its marker.
//!
//! | User | Mail |
//! |---|---|
//! | Ada | A home on the second volume |
//! | Grace | A home that `account relocate` has moved from `mail.root` to the third volume |
//! | Large | A home below `mail.root`, and an mdbox on the second volume |
//! | Lovelace | A deleted account, whose files are kept on the second volume |

use std::fs;

use anyhow::{Context, Result, ensure};
use testkit::site::Machine;

use super::{Contents, undelete, view};
use crate::deployment::{ADA, Deployment, GRACE, LARGE, LOVELACE, Node, PASSWORD, eventually, message};
use crate::facts::Facts;
use crate::workplace::{bind, unmount};

pub(super) const SEVERAL: Contents = Contents {
    configure,
    prepare: |deployment| set_users(deployment, ""),
    populate,
    observe,
    ..undelete::KEPT
};

const SECOND: Volume = Volume { files: "data/second", point: "volumes/second" };
const THIRD: Volume = Volume { files: "data/third", point: "volumes/third" };
/// An empty volume in the place of the third.
const WRONG: Volume = Volume { files: "wrong", ..THIRD };
const USERS: &str = "data/users";

struct Volume {
    files: &'static str,
    point: &'static str,
}

impl Volume {
    fn mount(&self, node: &Node) -> Result<()> {
        bind(&node.path(self.files), &node.path(self.point))
    }
}

/// An archive is opened with the wrong volume. Only the release's list of volumes can tell a node so.
fn configure(node: &Node) -> Result<()> {
    let is_unpacked = node.path(THIRD.files).exists();
    SECOND.mount(node)?;
    if is_unpacked { WRONG } else { THIRD }.mount(node)?;

    node.edit_config("path = \"users\"", &format!("path = {USERS:?}"))
}

fn set_users(deployment: &Deployment, home_of_grace: &str) -> Result<()> {
    let second = deployment.path(SECOND.point).display().to_string();
    let users = [
        (ADA, format!("{second}/ada")),
        (GRACE, home_of_grace.to_owned()),
        (LARGE, format!("::userdb_mail=mdbox:{second}/large")),
        (LOVELACE, format!("{second}/lovelace")),
    ];
    let lines = users.map(|(user, fields)| format!("{user}:{{PLAIN}}{PASSWORD}::::{fields}\n"));

    let draft = deployment.path("data/users.new");
    fs::write(&draft, lines.concat())?;
    Ok(fs::rename(draft, deployment.path(USERS))?)
}

fn populate(deployment: &mut Deployment) -> Result<()> {
    let node = &deployment.nodes[0];
    for user in [LARGE, LOVELACE] {
        for subject in ["expunged", "flagged", "plain"] {
            node.deliver(user, subject)?;
        }
        node.json(&format!("expunge {user} mailbox INBOX subject expunged"))?;
        node.json(&format!("flags add {user} \\Flagged mailbox INBOX subject flagged"))?;
    }
    undelete::delete(deployment, LOVELACE)?;

    let home = deployment.path(THIRD.point).join("grace");
    set_users(deployment, &home.to_string_lossy())?;
    eventually("the home has moved", || {
        node.json(&format!("account relocate {GRACE}"))?;
        ensure!(home.exists(), "{} is missing", home.display());
        Ok(())
    })?;
    node.deliver(GRACE, "since-the-move")?;

    for volume in [SECOND, THIRD] {
        let marker = deployment.path(volume.files).join(".roost-volume/marker");
        eventually("the volume has a marker", || Ok(fs::metadata(&marker)?))?;
    }
    Ok(())
}

fn observe(deployment: &mut Deployment, facts: &mut Facts) -> Result<()> {
    let node = &deployment.nodes[0];
    for user in [ADA, LARGE] {
        view::account(node, user, user, facts)?;
    }
    observe_wrong_volume(node)?;

    unmount(&node.path(WRONG.point))?;
    THIRD.mount(node)?;
    view::account(node, GRACE, GRACE, facts)?;
    undelete::bring_back(deployment, LOVELACE, facts)?;

    for user in [ADA, GRACE, LARGE] {
        node.deliver(user, "after")?;
        view::counters(node, user, &format!("{user} after new mail"), facts)?;
    }
    view::rows(node, "account list", &["user", "home"], facts)?;
    for volume in node.json("volume list")?["volumes"].as_array().context("no list of volumes")? {
        facts.add(format!("volume {} has {} accounts", volume["path"], volume["accounts"]));
    }
    Ok(())
}

fn observe_wrong_volume(node: &Node) -> Result<()> {
    let point = node.path(WRONG.point).display().to_string();
    eventually("the verdict names the volume", || {
        let verdict = node.run("check", "")?.combined_output();
        ensure!(verdict.contains(&point), "{verdict}");
        Ok(())
    })?;

    let delivery = Machine::deliver(node, GRACE, message("deferred").as_bytes());
    ensure!(delivery.is_err(), "mail was accepted for a home whose volume is missing");
    ensure!(fs::read_dir(&point)?.next().is_none(), "the node has written to the wrong volume");
    Ok(())
}

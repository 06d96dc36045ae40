//! The exit codes and JSON fields of the commands that make, extend and reduce sites, and of those that need a Maildir
//! or an account that has not moved from Dovecot yet.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use anyhow::{Context, Result, bail};
use testkit::site::Role;

use super::json;
use super::scenario::Scenario;
use crate::account_changes::layout;
use crate::deployment::{ADA, Deployment, GRACE, Node, eventually};
use crate::facts::Facts;
use crate::joining;

/// The doveadm of a Dovecot that has no users.
const DOVEADM: &str = "#!/bin/sh\ncase \" $* \" in *' user '*) exit 67 ;; esac\n";

/// What follows from the file that `init` writes, and from running it again.
const AFTER_INIT: &str = "
mailbox create ADA Sent
mailbox create ADA St.Louis
init --address 0.0.0.0:7001
";

const ALONE: &str = "
rehearse dovecot.conf lovelace@example.org --doveadm DIRECTORY/doveadm
mailbox path ADA INBOX
account merge GRACE ADA
invite node
invite edge --expires 30m
invite site c --standby --slot 5
invite node --expires 1000d
join not-a-token
config export
config apply DIRECTORY/site.toml --dry-run
config apply DIRECTORY/site.toml --yes
config history
config rollback --yes
config rollback 9 --yes
config apply DIRECTORY/users --yes
who --all-sites
activity ADA --all-sites
kick ADA --all-sites
";

const EXTENDED: &str = "
invite arbiter
replication remove b --yes
replication remove d --yes
";

pub(super) fn observe(binary: &Path) -> Result<Facts> {
    let mut deployment = joining::machines(binary, &[3, 1], None)?;
    let mut scenario = Scenario::new(&deployment);
    fs::write(deployment.path("doveadm"), DOVEADM)?;
    fs::set_permissions(deployment.path("doveadm"), fs::Permissions::from_mode(0o755))?;
    let users = deployment.path("users");
    let settings =
        format!("quota.storage = '1G'\nauth.passdb = [{{ driver = 'passwd-file', path = {users:?} }}]");
    fs::write(deployment.path("site.toml"), settings)?;
    let [first, second, arbiter, peer] = deployment.nodes.as_mut_slice() else {
        bail!("a machine is missing")
    };

    json::add_shape(&mut scenario.facts, "`init`", "", &first.init()?);
    first.start()?;
    for user in [ADA, GRACE] {
        first.deliver(user, "one")?;
    }
    observe_new_account(first, &mut scenario.facts)?;
    scenario.play(first, AFTER_INIT)?;
    scenario.play(first, ALONE)?;

    for (node, role, name) in
        [(second, Role::Node, "node"), (arbiter, Role::Arbiter, "arbiter"), (peer, Role::Site, "site")]
    {
        let own_users: &[&str] = if role == Role::Site { &["--users=users"] } else { &[] };
        let joined = node.join(first, role, own_users)?;
        let command = format!("`join` by `invite {name}`");
        json::add_shape(&mut scenario.facts, &command, "", &joined);
        scenario
            .facts
            .add(format!("{command} gives the role {} and the id {}", joined["role"], joined["id"]));
    }
    scenario.play(first, EXTENDED)?;

    first.stop()?;
    scenario.play(first, "cluster recover\ncluster recover --yes")?;
    init_from_backup(binary, &mut scenario.facts)?;
    Ok(scenario.facts)
}

fn observe_new_account(node: &Node, facts: &mut Facts) -> Result<()> {
    facts.add(format!(
        "after `init`, an account has the mailboxes {}",
        node.json(&format!("mailbox list {ADA}"))?
    ));

    let mut imap = node.login(ADA)?;
    imap.append("INBOX", "", b"Subject: AW: one\r\nReferences: <one@example.net>\r\n\r\nJa.\r\n")?;
    imap.select("INBOX")?;
    let messages = imap.uid_fetch("1:*", "THREADID")?;
    let is_joined =
        matches!(messages.as_slice(), [root, reply] if root.item("THREADID") == reply.item("THREADID"));
    facts.add(format!("after `init`, a reply with AW: joins its thread: {is_joined}"));
    Ok(imap.logout()?)
}

fn init_from_backup(binary: &Path, facts: &mut Facts) -> Result<()> {
    let deployment = Deployment::prepare(binary, layout(&[1]), None, "")?;
    deployment.nodes[0].enable_backups()?;
    let mut deployment = deployment.launch()?;
    deployment.nodes[0].deliver(ADA, "one")?;
    eventually("the site is saved", || deployment.nodes[0].json("backup create -A"))?;

    deployment.nodes[0].stop()?;
    for directory in ["data/mail-a", "data/state-a1"] {
        fs::remove_dir_all(deployment.path(directory))?;
    }
    let node = &deployment.nodes[0];
    fs::remove_file(node.config_file())?;

    let init = format!("init --from-backup data/backup-a --address {}", node.peer);
    fs::rename(deployment.path("users"), deployment.path("aside"))?;
    let code = node.run(&init, "")?.status.code().context("no exit code")?;
    facts.add(format!("`init --from-backup` without the users exits with {code}"));

    fs::rename(deployment.path("aside"), deployment.path("users"))?;
    json::add_shape(facts, "`init --from-backup`", "", &node.json(&init)?);
    Ok(())
}

//! The exit codes and JSON fields of the commands that make, extend and reduce sites, and of those that need a Maildir
//! or an account that has not moved from Dovecot yet.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use anyhow::{Result, bail};

use super::json;
use super::scenario::Scenario;
use crate::deployment::{ADA, GRACE};
use crate::facts::Facts;
use crate::joining::{self, Role};

/// The doveadm of a Dovecot that has no users.
const DOVEADM: &str = "#!/bin/sh\ncase \" $* \" in *' user '*) exit 67 ;; esac\n";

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

    json::add_shape(&mut scenario.facts, "`init`", "", &joining::init(first)?);
    for user in [ADA, GRACE] {
        first.deliver(user, "one")?;
    }
    scenario.play(first, ALONE)?;

    for (node, role, name) in
        [(second, Role::Node, "node"), (arbiter, Role::Arbiter, "arbiter"), (peer, Role::Site, "site")]
    {
        let joined = joining::join(first, node, role)?;
        let command = format!("`join` by `invite {name}`");
        json::add_shape(&mut scenario.facts, &command, "", &joined);
        scenario
            .facts
            .add(format!("{command} gives the role {} and the id {}", joined["role"], joined["id"]));
    }
    scenario.play(first, EXTENDED)?;

    first.stop()?;
    scenario.play(first, "cluster recover\ncluster recover --yes")?;
    Ok(scenario.facts)
}

//! Sets nodes up with `roost init`, `invite` and `join`, which write their configuration and keys.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::deployment::{Deployment, Node, eventually, is_root};

#[derive(Clone, Copy)]
pub(crate) enum Role {
    Node,
    Arbiter,
    /// The first node of a site.
    Site,
}

/// Nodes that each have a directory below `data/` for what the commands write.
pub(crate) fn machines(binary: &Path, sites: &[u8], archive: Option<&Path>) -> Result<Deployment> {
    let mut deployment = Deployment::unconfigured(binary, sites, archive)?;
    let data = deployment.path("data");
    for node in &mut deployment.nodes {
        node.config_file = data.join(format!("etc-{}{}/roost.toml", node.site, node.id));
    }
    Ok(deployment)
}

/// Sets the first node up and starts it. Returns the output of `roost init`.
pub(crate) fn init(node: &mut Node) -> Result<Value> {
    let output = node.json(&format!("init {}", options(node, Role::Site)))?;
    node.start()?;
    node.wait_until_ready()?;
    Ok(output)
}

/// Sets `node` up with a token of `inviter`, and does not start it. Returns the output of `roost join`.
pub(crate) fn join(inviter: &Node, node: &Node, role: Role) -> Result<Value> {
    let invite = match role {
        Role::Node => "invite node".to_owned(),
        Role::Arbiter => "invite arbiter".to_owned(),
        Role::Site => format!("invite site {}", node.site),
    };
    let invitation = eventually("the site invites", || inviter.json(&invite))?;

    let token = invitation["token"].as_str().context("no token")?;
    node.json_with(&format!("join - {}", options(node, role)), token)
}

/// Waits until the site has this many voters, and returns what `roost cluster status` says of its members.
pub(crate) fn wait_for_voters(node: &Node, count: usize) -> Result<Vec<Value>> {
    eventually(&format!("the site has {count} voters"), || {
        let status = node.json("cluster status")?;
        let members = status["nodes"].as_array().context("no members")?;
        ensure!(
            members.iter().filter(|member| member["role"] == "voter" || member["role"] == "leader").count()
                == count,
            "{status}"
        );
        Ok(members.clone())
    })
}

fn options(node: &Node, role: Role) -> String {
    let Node { imap, pop3, lmtp, http, peer, site, id, .. } = node;
    let run_as = if is_root() { " --run-as=nobody" } else { "" };
    let common =
        format!("--address={peer} --state-dir=data/state-{site}{id} --listen=admin_http={http}{run_as}");
    let serving = format!(
        "--admin-socket=run-{site}{id}/admin --listen=imap={imap} --listen=pop3={pop3} --listen=lmtp={lmtp}"
    );

    match role {
        Role::Arbiter => common,
        Role::Node => format!("{common} {serving}"),
        Role::Site => format!("{common} {serving} --mail-root=data/mail-{site} --users=users"),
    }
}

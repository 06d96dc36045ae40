//! `doveadm replicator status`, `director status` and `service status`, for monitoring scripts.

use std::collections::BTreeMap;

use replication::status::{AccountStatus, SiteStatus};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::DoveadmCall;
use crate::admin::cluster::status::GetClusterStatus;
use crate::admin::doveadm::{Column, Rows};
use crate::admin::login::LookUpUsers;
use crate::admin::sites::GetReplicationStatus;
use crate::admin::{AdminError, SiteOperation, wire};
use crate::cli::client::CommandInput;
use crate::cli::exit::{Exit, print_line};

const USERS: [Column<'_>; 3] = [("username", "username"), ("priority", "priority"), ("failed", "failed")];
const SERVERS: [Column<'_>; 4] =
    [("mail server ip", "mail server ip"), ("tag", "tag"), ("vhosts", "vhosts"), ("state", "state")];
const SERVICES: [Column<'_>; 2] = [("name", "name"), ("listening", "listening")];

#[derive(Deserialize)]
struct NodePeers {
    sites: Vec<SiteStatus>,
}

#[derive(Deserialize)]
struct Cluster {
    ready: bool,
    nodes: Vec<Member>,
}

#[derive(Deserialize)]
struct Member {
    address: String,
    weight: u16,
    draining: bool,
    ready: Option<bool>,
}

impl DoveadmCall {
    /// A user counts as failed while the account is parked, or is behind at a site that is down.
    pub(super) fn replicator_status(&self, pattern: Option<&String>) -> Result<Exit, AdminError> {
        let (exit, nodes) = self.report::<Vec<NodePeers>>(&GetReplicationStatus::default())?;
        let mut has_failed: BTreeMap<&str, bool> = BTreeMap::new();
        for site in nodes.iter().flat_map(|node| &node.sites) {
            for AccountStatus { user, parked, .. } in &site.behind {
                *has_failed.entry(user).or_default() |= *parked || !site.up;
            }
        }

        let everyone = LookUpUsers { pattern: pattern.cloned().unwrap_or_else(|| "*".to_owned()) };
        let (listed, found) = self.ask(&everyone, &[])?;
        let users: Vec<String> = found.into_iter().flat_map(|found| found.users.into_keys()).collect();
        if pattern.is_some() {
            let row = |user: &String| {
                let state = has_failed.get(user.as_str());
                let priority = if state.is_some() { "high" } else { "none" };
                vec![user.clone(), priority.into(), if state == Some(&true) { "y" } else { "-" }.into()]
            };
            self.print("table", &USERS, &users.iter().map(row).collect::<Rows>())?;
            return Ok(exit.and(listed));
        }

        let failed = has_failed.values().filter(|has_failed| **has_failed).count();
        for (title, count) in [
            ("Queued 'sync' requests", 0),
            ("Queued 'high' requests", has_failed.len() - failed),
            ("Queued 'low' requests", 0),
            ("Queued 'failed' requests", 0),
            ("Queued 'full resync' requests", 0),
            ("Waiting 'failed' requests", failed),
            ("Total number of known users", users.len()),
        ] {
            print_line(format_args!("{title:29} {count}"));
        }
        Ok(exit.and(listed))
    }

    pub(super) fn director_status(&self) -> Result<Exit, AdminError> {
        let (exit, cluster) = self.report::<Cluster>(&GetClusterStatus)?;
        let row = |node: Member| {
            let host = node.address.rsplit_once(':').map_or(&*node.address, |(host, _)| host);
            let weight = if node.draining { 0 } else { node.weight };
            let state = if node.ready == Some(true) { "up" } else { "down" };
            vec![host.to_owned(), String::new(), weight.to_string(), state.to_owned()]
        };
        self.print("table", &SERVERS, &cluster.nodes.into_iter().map(row).collect::<Rows>())?;
        Ok(exit)
    }

    /// Fails unless the node is ready, because health checks look at the exit code.
    pub(super) fn service_status(&self) -> Result<Exit, AdminError> {
        let (_, cluster) = self.report::<Cluster>(&GetClusterStatus)?;
        if !cluster.ready {
            return Err(AdminError::try_again("the node is not ready; see `roost check`"));
        }

        let mut names: Vec<String> = self.settings.listen.all().map(|(name, _)| name.to_owned()).collect();
        names.dedup();
        names.retain(|name| {
            self.operands.is_empty() || self.operands.iter().any(|one| one.trim_end_matches("-login") == name)
        });
        let rows: Rows = names.into_iter().map(|name| vec![name, "y".to_owned()]).collect();
        self.print("pager", &SERVICES, &rows)?;
        Ok(Exit::Ok)
    }

    /// Reads the fields of a reply that `R` has.
    fn report<R: DeserializeOwned>(&self, operation: &impl SiteOperation) -> Result<(Exit, R), AdminError> {
        let mut output = Vec::new();
        let exit = self.send(wire::for_site(operation), CommandInput::Empty, &mut output)?;
        if output.is_empty() {
            return Err(AdminError::try_again("the node did not report its status"));
        }
        Ok((exit, wire::decode(&output)?))
    }
}

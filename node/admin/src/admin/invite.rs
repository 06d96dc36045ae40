//! Invites a machine to the site, and removes a site that has joined.

use async_trait::async_trait;
use schemars::JsonSchema;
use serde::Serialize;

use super::cluster::members::no_majority;
use super::health::CheckSite;
use super::routing::NodeReply;
use super::{AdminContext, AdminError, ErrorKind, SiteOperation};
use crate::context::report::NodeReport;
use crate::roster::store::RosterStore;
use crate::roster::token::Token;
use crate::roster::{InvitedRole, PeerSite, Roster, RosterRefusal};
use crate::time;
use crate::volume::io_pool::{IoClass, Whose};

#[derive(Clone, Serialize)]
pub enum Invitee {
    Node,
    Arbiter,
    Edge,
    Site { name: String, slot: Option<u8>, is_standby: bool },
}

#[derive(Clone, Serialize)]
pub struct Invite {
    pub invitee: Invitee,
    pub valid_s: i64,
}

#[derive(Serialize)]
pub struct Invitation {
    pub token: String,
    pub expires: String,
}

#[async_trait]
impl SiteOperation for Invite {
    type Reply = Invitation;
    const COMMAND: &str = "invite";

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let running = &context.running;
        check_nodes(context).await?;
        self.check_site(&running.roster.file)?;
        if let Invitee::Site { name, .. } = &self.invitee
            && running.replicator.links().any(|(site, is_up, _)| site == name && is_up)
        {
            return Err(refuse_site(
                name,
                "it exists and is running. To give it another node, run `roost invite node` there",
            ));
        }

        let invite = self.clone();
        let store = running.roster.clone();
        let own_ca = running.node_tls.own_ca();
        let record = move || invite.record(&store, &own_ca);
        running.services.threads.run(Whose::Node, IoClass::Site, record).await?
    }
}

impl Invite {
    /// Adds the invitation to the roster. Blocking.
    pub fn record(&self, store: &RosterStore, own_ca: &str) -> Result<Invitation, AdminError> {
        let file = &store.file;
        let ca = rpc::tls::fingerprint_of(own_ca).map_err(AdminError::internal)?;
        let now_s = time::unix_s();
        let expires_s = now_s.saturating_add(self.valid_s);
        let token = store.change(|roster| {
            let role = match self.invitee.clone() {
                Invitee::Node => InvitedRole::Node,
                Invitee::Arbiter => InvitedRole::Arbiter,
                Invitee::Edge => InvitedRole::Edge,
                Invitee::Site { name, slot, is_standby } => {
                    InvitedRole::Site { slot: roster.slot_for(&name, slot, file)?, name, is_standby }
                }
            };
            let token = Token::new(file.cluster.site.clone(), addresses(roster, file.node.id)?, ca, role);
            roster.invite(&token, expires_s, now_s).map(|()| token)
        })?;
        Ok(Invitation { token: token.to_string(), expires: time::format::rfc3339(expires_s) })
    }

    pub fn check_site(&self, file: &config::Config) -> Result<(), AdminError> {
        let Invitee::Site { name, .. } = &self.invitee else { return Ok(()) };
        let why = if !config::is_label(name) {
            return Err(AdminError::usage("a site's name consists of 1 to 63 letters, digits, - and _"));
        } else if *name == file.cluster.site {
            "that is the name of this site"
        } else if file.replication.site.iter().any(|site| site.name == *name && !site.peers.is_empty()) {
            "[[replication.site]] has it with addresses of its own; remove its peers and ca there, and restart the nodes"
        } else {
            return Ok(());
        };
        Err(refuse_site(name, why))
    }
}

fn refuse_site(name: &str, why: &str) -> AdminError {
    AdminError::new(ErrorKind::Data, format!("cannot invite site {name}: {why}"))
}

/// Fails unless every node that answers would learn of the new machine.
async fn check_nodes(context: &AdminContext) -> Result<(), AdminError> {
    let running = &context.running;
    let refuse = |why: String| Err(AdminError::new(ErrorKind::Config, why));
    if running.config.cluster.tls.ca.is_none() {
        let pki = running.config.node.state_dir.join("pki");
        return refuse(format!(
            "this node is set up to stay alone: set listen.peer, cluster.tls.ca = {:?} and cluster.tls.ca_key = {:?}, \
             and restart it once",
            pki.join("ca.pem").display().to_string(),
            pki.join("ca.key").display().to_string()
        ));
    }
    if running.config.listen.peer.is_none() {
        return refuse(
            "other machines cannot reach this node: set listen.peer, and restart it once".to_owned(),
        );
    }

    let needs_key = |node: u8| {
        refuse(format!(
            "node {node} cannot issue certificates: give all full nodes this release and the CA's key as \
             cluster.tls.ca_key, and restart them one at a time"
        ))
    };
    if running.roster.ca.is_none() {
        return needs_key(running.config.node.id);
    }
    running.locking.voter().read_barrier().await.map_err(|_| no_majority())?;

    for NodeReply { node, result } in context.ask_other_nodes::<NodeReport>(&CheckSite).await {
        if result.is_ok_and(|report| !report.follows_roster) {
            return needs_key(node);
        }
    }
    Ok(())
}

/// The addresses of the full nodes, beginning with this one.
fn addresses(roster: &Roster, own: u8) -> Result<Vec<String>, RosterRefusal> {
    let mut members: Vec<_> =
        roster.members.iter().filter(|member| !member.is_arbiter && !member.is_joining).collect();
    members.sort_by_key(|member| member.id != own);

    let is_wildcard = |address: &str| {
        address.parse::<std::net::SocketAddr>().is_ok_and(|address| address.ip().is_unspecified())
    };
    if let Some(member) = members.iter().find(|member| is_wildcard(&member.address)) {
        return Err(RosterRefusal::Impossible(format!(
            "other machines cannot connect to {}: write this node's own address in listen.peer or in \
             [[cluster.member]], and restart it",
            member.address
        )));
    }
    Ok(members.iter().map(|member| member.address.clone()).collect())
}

#[derive(Serialize)]
pub struct RemoveSite {
    pub site: String,
}

#[derive(Serialize, JsonSchema)]
pub struct SiteRemoved {
    pub site: String,
}

#[async_trait]
impl SiteOperation for RemoveSite {
    type Reply = SiteRemoved;
    const COMMAND: &str = "replication remove --yes";
    const OPERANDS: &[&str] = &["site"];

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let running = &context.running;
        let name = self.site.clone();
        if running.roster.file.replication.site.iter().any(|site| site.name == name && !site.peers.is_empty())
        {
            let why =
                format!("site {name} is in [[replication.site]]: remove it there, and restart the nodes");
            return Err(AdminError::new(ErrorKind::Config, why));
        }

        let joined = running
            .roster
            .current()
            .and_then(|roster| roster.peer_sites().find(|site| site.name == name).cloned());
        let joined = joined
            .ok_or_else(|| AdminError::new(ErrorKind::NotFound, format!("no site {name} has joined")))?;
        let remove = move |roster: &mut Roster| {
            roster.set_site(PeerSite { is_removed: true, ..joined.clone() });
            Ok(())
        };
        running.change_roster(remove).await?;
        Ok(SiteRemoved { site: name })
    }
}

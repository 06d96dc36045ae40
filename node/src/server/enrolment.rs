//! Answers machines that want to join, and tells edges, the arbiter and peer sites what they need to know.
//!
//! Invariant: without a certificate, only an open invitation gets any answer but a refusal. The role is the one in the
//! roster, whatever the caller claims.

use std::sync::Arc;

use config::ReplicationSite;
use nfs_compat::{DiskFs, Fs};
use nix::unistd::{getegid, geteuid};
use rpc::enrolment::{Caller, EnrolmentStream};
use rpc::tree::{Handler as _, TreeView};
use rpc::{PeerIdentity, pki};
use serde::Serialize;

use super::admission;
use super::reconfigure::all_sites::{self, PeerReply};
use super::reconfigure::apply_settings::Terms;
use super::reconfigure::shared_settings::SharedSettings;
use super::same_tree::TreeCheck;
use crate::admin::all_sites::{Answer, Question};
use crate::context::verdict::DAY_S;
use crate::context::{NodeContext, settings};
use crate::frontend::edge_protocol::{receive, receive_up_to, send};
use crate::roster::messages::{Admission, Applicant, Description, EXCHANGE_TIMEOUT, Offer, Request};
use crate::roster::{InvitedRole, PeerSite, Roster, RosterRefusal};
use crate::settings::SiteSettings;
use crate::time;

/// The certificate of an edge or an arbiter is valid for this long.
const CERTIFICATE_S: i64 = 365 * DAY_S;
/// It is renewed at this age, so that its holder can be switched off for most of a year.
const RENEW_AFTER_S: i64 = 30 * DAY_S;
/// A peer site can send settings with their scripts.
const PEER_REQUEST_BYTES_MAX: u32 = 2 * crate::settings::BYTES_MAX as u32;

#[derive(Clone)]
pub(super) struct EnrolmentService {
    pub(super) node: Arc<NodeContext>,
    pub(super) tree: Arc<TreeCheck>,
}

impl EnrolmentService {
    pub(super) async fn serve(self, connection: EnrolmentStream, remote: String) {
        let EnrolmentStream { mut stream, caller } = connection;
        let exchange = async {
            let request = if self.peer_site(caller.as_ref()).is_ok() {
                receive_up_to(&mut stream, PEER_REQUEST_BYTES_MAX).await?
            } else {
                tokio::time::timeout(rpc::peer::HANDSHAKE_TIMEOUT, receive(&mut stream)).await??
            };

            let reply = match request {
                Request::Examine { token, marker } => self.examine(token, marker).await.and_then(to_json),
                Request::Redeem { token, applicant } => {
                    self.redeem(token, applicant, &remote).await.and_then(to_json)
                }
                Request::Describe => self.describe(caller).and_then(to_json),
                Request::Announce { addresses } => self.move_site(caller, addresses).await.and_then(to_json),
                Request::Ask(question) => self.answer(caller, &question).await.and_then(to_json),
                Request::Admit { address, marker } => {
                    admission::grant(&self.node, &self.tree, caller, address, marker).await.and_then(to_json)
                }
                Request::Apply { settings, dry_run, based_on } => {
                    self.apply(caller, settings, Terms { based_on, dry_run }).await.and_then(to_json)
                }
            };
            if reply == Err(RosterRefusal::BadToken) {
                tracing::warn!(%remote, "refused a token that is used, expired or unknown");
            }
            send(&mut stream, &reply).await
        };

        if let Ok(Err(error)) = tokio::time::timeout(EXCHANGE_TIMEOUT, exchange).await {
            tracing::debug!(%remote, %error, "an enrolment connection ended");
        }
    }

    async fn examine(&self, token: String, marker: Option<u64>) -> Result<Offer, RosterRefusal> {
        let node = &self.node;
        node.refresh_roster().await?;
        let mut roster = node.roster.current_or_first();
        let role = roster.redeem(&token, time::unix_s())?;
        self.check_majority()?;

        let sees_marker = match marker {
            Some(marker) => self.tree.find(marker).await.view == TreeView::Same,
            None => false,
        };
        let shared = SharedSettings::for_role(&node.roster.file, &node.config_file, &role);
        let shared =
            shared.map_err(|error| RosterRefusal::Impossible(format!("node {}: {error:#}", node.name)))?;

        let mut files = node.config.auth.passdb.iter().filter_map(|passdb| passdb.path.as_ref());
        Ok(Offer {
            unix_s: time::unix_s(),
            uid: geteuid().as_raw(),
            gid: getegid().as_raw(),
            sees_marker,
            has_users: files.any(|file| DiskFs::new().metadata(file).is_ok_and(|file| file.length > 0)),
            settings: shared.table.to_string(),
            withheld: shared.withheld,
            scripts: shared.scripts,
            is_returning: matches!(&role, InvitedRole::Site { name, .. } if roster.site(name).is_some()),
        })
    }

    fn check_majority(&self) -> Result<(), RosterRefusal> {
        self.node.can_commit().map_err(|why| RosterRefusal::Unavailable(why.to_string()))
    }

    async fn redeem(
        &self,
        token: String,
        applicant: Applicant,
        remote: &str,
    ) -> Result<Admission, RosterRefusal> {
        let service = self.clone();
        let address = applicant.address.clone();
        let (role, admission) = self
            .node
            .change_roster(move |roster| {
                let role = roster.redeem(&token, time::unix_s())?;
                service.check_majority()?;
                service.admit(roster, &role, &applicant).map(|admission| (role, admission))
            })
            .await?;

        tracing::info!(target: replication::AUDIT, ?role, id = admission.id, address, remote, "a token was redeemed");
        Ok(admission)
    }

    fn admit(
        &self,
        roster: &mut Roster,
        role: &InvitedRole,
        applicant: &Applicant,
    ) -> Result<Admission, RosterRefusal> {
        let node = &self.node;
        let own = &node.config.cluster.site;
        if *role != InvitedRole::Edge && !config::is_host_and_port(&applicant.address) {
            return Err(RosterRefusal::Impossible("the address is not a host and a port".to_owned()));
        }

        let mut admission = Admission {
            id: 1,
            ca: node.node_tls.own_ca(),
            ca_key: None,
            former_keys: Default::default(),
            former_rules: String::new(),
            site: Description::default(),
        };
        match role {
            InvitedRole::Node => {
                admission.id = roster.admit_member(&applicant.address, role)?;
                admission.ca_key = node.roster.ca.as_ref().map(|ca| ca.key.clone());
            }
            InvitedRole::Arbiter => {
                admission.id = roster.admit_member(&applicant.address, role)?;
                let identity = PeerIdentity::arbiter(own, admission.id);
                admission.site.certificate = Some(self.certify(&identity, &applicant.public_key)?);
                admission.site.members = members_for(roster, &identity);
            }
            InvitedRole::Edge => {
                let highest_seen = node.monitoring.edges.lock().keys().last().copied();
                admission.id = roster.admit_edge(highest_seen.unwrap_or(0))?;
                let identity = PeerIdentity::new(own, admission.id, true);
                admission.site.certificate = Some(self.certify(&identity, &applicant.public_key)?);
                admission.site.members = members_for(roster, &identity);
            }
            InvitedRole::Site { name, slot, .. } => {
                self.admit_site(roster, name, *slot, applicant)?;
                admission.site.sites = self.sites_for(roster, name);
                admission.former_keys = roster.peers_keys.get(name).cloned().unwrap_or_default();
                admission.former_rules = roster.peers_rules.get(name).cloned().unwrap_or_default();
            }
        }
        Ok(admission)
    }

    fn admit_site(
        &self,
        roster: &mut Roster,
        name: &str,
        slot: u8,
        applicant: &Applicant,
    ) -> Result<(), RosterRefusal> {
        if self.node.replicator.links().any(|(site, is_up, _)| site == name && is_up) {
            return Err(RosterRefusal::Impossible(format!("site {name} exists and is running")));
        }
        rpc::tls::fingerprint_of(&applicant.ca)
            .map_err(|error| RosterRefusal::Impossible(error.to_string()))?;

        let slot = roster.slot_for(name, Some(slot), &self.node.roster.file)?;
        roster.set_site(PeerSite {
            name: name.to_owned(),
            slot,
            ca: applicant.ca.clone(),
            addresses: vec![applicant.address.clone()],
            generation: roster.site(name).map_or(0, |earlier| earlier.generation) + 1,
            is_removed: false,
        });
        Ok(())
    }

    fn certify(&self, identity: &PeerIdentity, public_key: &[u8]) -> Result<String, RosterRefusal> {
        let impossible = |why: &dyn std::fmt::Display| RosterRefusal::Impossible(why.to_string());
        let ca =
            self.node.roster.ca.as_ref().ok_or_else(|| impossible(&"this node has no cluster.tls.ca_key"))?;
        let expiry = (time::unix_s() + CERTIFICATE_S).unsigned_abs();
        pki::certify(ca, identity, public_key, expiry).map_err(|error| impossible(&error))
    }

    /// This site, and its joined peers other than `asking`.
    fn sites_for(&self, roster: &Roster, asking: &str) -> Vec<PeerSite> {
        let own = PeerSite {
            name: self.node.config.cluster.site.clone(),
            slot: self.node.config.replication.slot,
            ca: self.node.node_tls.own_ca(),
            addresses: roster.own_addresses(),
            generation: 0,
            is_removed: false,
        };
        roster.peer_sites().filter(|site| site.name != asking).cloned().chain([own]).collect()
    }

    /// The peer site of which the caller is a full node.
    fn peer_site(&self, caller: Option<&Caller>) -> Result<ReplicationSite, RosterRefusal> {
        let is_callers =
            |peer: &ReplicationSite| caller.is_some_and(|caller| caller.identity.site == peer.name);
        let found = self.node.roster.peer_sites().into_iter().find(is_callers);
        found.ok_or_else(|| RosterRefusal::Impossible("the caller is not a peer of that site".to_owned()))
    }

    async fn move_site(&self, caller: Option<Caller>, addresses: Vec<String>) -> Result<(), RosterRefusal> {
        let name = self.peer_site(caller.as_ref())?.name;
        let known = self.node.roster.current().and_then(|roster| roster.site(&name).cloned());
        if known.is_none_or(|known| known.addresses == addresses) {
            return Ok(());
        }

        tracing::info!(target: replication::AUDIT, site = name, ?addresses, "a peer site has new addresses");
        let edit = move |roster: &mut Roster| {
            roster.move_site(&name, &addresses);
            Ok(())
        };
        self.node.change_roster(edit).await
    }

    async fn answer(
        &self,
        caller: Option<Caller>,
        question: &serde_json::Value,
    ) -> Result<Answer, RosterRefusal> {
        let peer = self.peer_site(caller.as_ref())?;
        let question: Question = serde_json::from_value(question.clone())
            .map_err(|error| RosterRefusal::Impossible(error.to_string()))?;
        let answer = question.answer_for(Arc::clone(&self.node), &peer).await;
        answer.map_err(|error| RosterRefusal::Impossible(error.message))
    }

    async fn apply(
        &self,
        caller: Option<Caller>,
        settings: SiteSettings,
        terms: Terms,
    ) -> Result<PeerReply, RosterRefusal> {
        let peer = self.peer_site(caller.as_ref())?;
        all_sites::apply_for_peer(Arc::clone(&self.node), peer, settings, terms).await
    }

    fn describe(&self, caller: Option<Caller>) -> Result<Description, RosterRefusal> {
        let unknown =
            || RosterRefusal::Impossible("the caller does not belong to this site or to a peer".to_owned());
        let roster = self.node.roster.current();

        if let Ok(peer) = self.peer_site(caller.as_ref()) {
            let mut set_keys = settings::set_keys(&self.node.roster.applied());
            set_keys.extend(self.node.keys_lost_in_reset());
            return Ok(Description {
                set_keys: Some(set_keys),
                rules: crate::settings::peer_rules::for_peer(&self.node.roster.applied(), &peer),
                sites: roster.map(|roster| self.sites_for(&roster, &peer.name)).unwrap_or_default(),
                settings: settings::for_site(&self.node.roster.applied(), &self.node.config_file, &peer),
                is_caller_unreachable: !self
                    .node
                    .replicator
                    .links()
                    .any(|(site, is_up, _)| site == peer.name && is_up),
                ..Description::default()
            });
        }

        let Caller { identity, public_key, expiry } = caller.ok_or_else(unknown)?;
        let roster = roster.ok_or_else(unknown)?;
        if roster.site(&identity.site).is_some_and(|site| site.is_removed) {
            return Ok(Description { is_caller_removed: true, ..Description::default() });
        }

        let is_arbiter =
            identity.is_arbiter() && roster.member(identity.node).is_some_and(|member| member.is_arbiter);
        if identity.home_site() != self.node.config.cluster.site || !(identity.is_edge() || is_arbiter) {
            return Err(unknown());
        }

        let is_due = expiry.is_some_and(|expiry| expiry - time::unix_s() < CERTIFICATE_S - RENEW_AFTER_S);
        let certificate = is_due.then(|| self.certify(&identity, &public_key)).transpose()?;
        Ok(Description { members: members_for(&roster, &identity), certificate, ..Description::default() })
    }
}

/// An edge needs only the nodes that serve.
fn members_for(roster: &Roster, caller: &PeerIdentity) -> Vec<crate::roster::Member> {
    let members = roster.members.iter();
    members.filter(|member| !caller.is_edge() || !(member.is_arbiter || member.is_joining)).cloned().collect()
}

fn to_json(reply: impl Serialize) -> Result<serde_json::Value, RosterRefusal> {
    serde_json::to_value(reply).map_err(|error| RosterRefusal::Impossible(error.to_string()))
}

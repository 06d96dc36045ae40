//! Answers machines that want to join, and tells edges, the arbiter and peer sites what they need to know.
//!
//! Invariant: without a certificate, only an open invitation gets any answer but a refusal. The role is the one in the
//! roster, whatever the caller claims.

use std::sync::Arc;

use config::ReplicationSite;
use rpc::enrolment::{Caller, EnrolmentStream};
use rpc::tree::{Handler as _, TreeView};
use serde::Serialize;

use super::admission;
use super::applicants::{CERTIFICATE_S, Host, members_for};
use super::reconfigure::all_sites::{self, PeerReply};
use super::reconfigure::apply_settings::Terms;
use super::same_tree::TreeCheck;
use crate::admin::all_sites::{Answer, Question};
use crate::context::restarts::Restarter;
use crate::context::verdict::DAY_S;
use crate::context::{NodeContext, settings};
use crate::frontend::edge_protocol::{receive, receive_up_to, send};
use crate::roster::messages::{
    Admission, Applicant, Description, EXCHANGE_TIMEOUT, Offer, Request, RestartStep,
};
use crate::roster::{Roster, RosterRefusal};
use crate::settings::SiteSettings;
use crate::time;

/// The certificate of an edge or an arbiter is renewed at this age, so that its holder can be switched off for most of a year.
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
                Request::Restart(step) => self.note_restart(caller, step).and_then(to_json),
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
        self.host().offer(&roster, &role, sees_marker)
    }

    fn host(&self) -> Host {
        let node = &self.node;
        let linked = node.replicator.links().filter(|(_, is_up, _)| *is_up);
        Host {
            roster: Arc::clone(&node.roster),
            config_file: node.config_file.clone(),
            own_ca: node.node_tls.own_ca(),
            linked_sites: linked.map(|(site, ..)| site.to_owned()).collect(),
            highest_edge: node.monitoring.edges.lock().keys().last().copied().unwrap_or(0),
        }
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
                service.host().admit(roster, &role, &applicant).map(|admission| (role, admission))
            })
            .await?;

        tracing::info!(target: replication::AUDIT, ?role, id = admission.id, address, remote, "a token was redeemed");
        Ok(admission)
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

    fn note_restart(&self, caller: Option<Caller>, step: RestartStep) -> Result<(), RosterRefusal> {
        let who = match &caller {
            Some(Caller { identity, .. }) if identity.site == self.node.config.cluster.site => {
                Restarter::Node(identity.node)
            }
            _ => Restarter::Site(self.peer_site(caller.as_ref())?.name),
        };
        self.node.monitoring.restarts.note(who, step, time::unix_s());
        Ok(())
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
                sites: roster.map(|roster| self.host().sites_for(&roster, &peer.name)).unwrap_or_default(),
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
        let certificate = is_due.then(|| self.host().certify(&identity, &public_key)).transpose()?;
        Ok(Description { members: members_for(&roster, &identity), certificate, ..Description::default() })
    }
}

pub(crate) fn to_json(reply: impl Serialize) -> Result<serde_json::Value, RosterRefusal> {
    serde_json::to_value(reply).map_err(|error| RosterRefusal::Impossible(error.to_string()))
}

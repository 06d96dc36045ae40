//! The roster of a site: its members, its peer sites and its open invitations.
//!
//! A site has one from `roost init` or from its first `roost invite` on. It completes each node's configuration, so
//! that no node can miss a member or a peer. This file has the record and its rules, and does no I/O.
//!
//! Invariant: an invitation admits one machine, in the role that it names, before it expires.

pub mod follower;
pub mod messages;
pub mod store;
pub mod token;

use std::collections::{BTreeMap, BTreeSet};

use config::{Config, ReplicationSite};
use rpc::tls::{NodeTls, TlsError};
use serde::{Deserialize, Serialize};

use token::Token;

const SLOT_MAX: u8 = 15;
const INVITATIONS_MAX: usize = 100;

/// Why the roster stays as it is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum RosterRefusal {
    #[error("the token has been used, has expired, or was changed; get a new one with `roost invite`")]
    BadToken,
    #[error("{0}")]
    Impossible(String),
    #[error("{0}")]
    Unavailable(String),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Roster {
    pub version: u64,
    pub members: Vec<Member>,
    pub sites: Vec<PeerSite>,
    /// The peer sites that have said that they have removed this one.
    pub removed_by: BTreeSet<String>,
    /// The names of the keys that each peer site has set, in case it is reset.
    pub peers_keys: BTreeMap<String, BTreeSet<String>>,
    /// Each peer site's [rules for its peers](crate::settings::peer_rules), for the same case.
    pub peers_rules: BTreeMap<String, String>,
    /// The keys that this site had set before it was reset, until its next `roost config apply`.
    pub former_keys: BTreeSet<String>,
    invitations: Vec<Invitation>,
    /// Ids are not reused, because a former holder may still have its certificate.
    last_member: u8,
    last_edge: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub id: u8,
    pub address: String,
    pub is_arbiter: bool,
    /// It has redeemed its token, and does not vote yet.
    pub is_joining: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerSite {
    pub name: String,
    pub slot: u8,
    /// In PEM.
    pub ca: String,
    pub addresses: Vec<String>,
    /// A site that was lost joins again under its name, with a new CA and a higher number.
    pub generation: u32,
    /// The entry stays, so that its slot is not reused and no other peer brings it back.
    pub is_removed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum InvitedRole {
    Node,
    Arbiter,
    Edge,
    Site { name: String, slot: u8, is_standby: bool },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Invitation {
    /// The hash of the whole token.
    digest: String,
    role: InvitedRole,
    expires_unix_s: i64,
}

impl From<&config::Member> for Member {
    fn from(member: &config::Member) -> Self {
        Self { id: member.id, address: member.peer.clone(), is_arbiter: member.arbiter, is_joining: false }
    }
}

impl From<&Member> for config::Member {
    fn from(member: &Member) -> Self {
        Self { id: member.id, peer: member.address.clone(), arbiter: member.is_arbiter }
    }
}

fn impossible<T>(why: impl Into<String>) -> Result<T, RosterRefusal> {
    Err(RosterRefusal::Impossible(why.into()))
}

impl Roster {
    pub fn of_members(members: Vec<Member>) -> Self {
        let mut roster = Self::default();
        members.into_iter().for_each(|member| roster.set_member(member));
        roster
    }

    pub fn member(&self, id: u8) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    pub fn set_member(&mut self, member: Member) {
        self.remove_member(member.id);
        self.last_member = self.last_member.max(member.id);
        self.members.push(member);
        self.members.sort_by_key(|member| member.id);
    }

    pub fn remove_member(&mut self, id: u8) {
        self.members.retain(|member| member.id != id);
    }

    pub fn site(&self, name: &str) -> Option<&PeerSite> {
        self.sites.iter().find(|site| site.name == name)
    }

    pub fn peer_sites(&self) -> impl Iterator<Item = &PeerSite> {
        self.sites.iter().filter(|site| !site.is_removed)
    }

    pub fn set_site(&mut self, site: PeerSite) {
        self.sites.retain(|known| known.name != site.name);
        self.sites.push(site);
        self.sites.sort_by_key(|site| site.slot);
    }

    /// `file` with the members and the peer sites. A member's address or a policy in the file takes precedence,
    /// and a peer site's addresses in the file come before the learnt ones.
    pub fn complete(&self, file: &Config) -> Config {
        let mut config = file.clone();
        let configured = |id: u8| file.cluster.member.iter().find(|member| member.id == id).cloned();
        let members =
            self.members.iter().map(|member| configured(member.id).unwrap_or_else(|| member.into()));
        config.cluster.member.0 = members.collect();

        // Such a node waits until it is admitted.
        let id = file.node.id;
        if self.member(id).is_none() {
            let peer = file.listen.peer.as_ref().map(ToString::to_string).unwrap_or_default();
            config.cluster.member.0.push(configured(id).unwrap_or(config::Member {
                id,
                peer,
                arbiter: false,
            }));
        }

        let sites = &mut config.replication.site.0;
        for joined in &self.sites {
            let place = sites.iter().position(|site| site.name == joined.name);
            match place {
                Some(place) if joined.is_removed && sites[place].peers.is_empty() => {
                    drop(sites.remove(place))
                }
                Some(_) if joined.is_removed => {}
                Some(place) => {
                    let peers = &mut sites[place].peers;
                    let learnt: Vec<_> = joined.addresses.iter().filter(|one| !peers.contains(one)).collect();
                    peers.extend(learnt.into_iter().cloned());
                }
                None if joined.is_removed => {}
                None => sites.push(ReplicationSite {
                    name: joined.name.clone(),
                    slot: joined.slot,
                    peers: joined.addresses.clone(),
                    ..ReplicationSite::default()
                }),
            }
        }
        config
    }

    /// Makes `tls` trust the CA of each peer site for which `file` names none.
    pub fn trust_peers(&self, file: &Config, tls: &NodeTls) -> Result<(), TlsError> {
        for joined in self.peer_sites() {
            if !file.replication.site.iter().any(|site| site.name == joined.name && site.ca.is_some()) {
                tls.clone().trusting(&joined.name, &joined.ca)?;
            }
        }
        Ok(())
    }

    /// The slot for an invited site. A site that has had one keeps it.
    pub fn slot_for(&self, name: &str, wanted: Option<u8>, file: &Config) -> Result<u8, RosterRefusal> {
        let invited = self.invitations.iter().filter_map(|invitation| match &invitation.role {
            InvitedRole::Site { name, slot, .. } => Some((name.as_str(), *slot)),
            InvitedRole::Node | InvitedRole::Arbiter | InvitedRole::Edge => None,
        });
        let taken: Vec<(&str, u8)> = (self.sites.iter().map(|site| (site.name.as_str(), site.slot)))
            .chain(file.replication.site.iter().map(|site| (site.name.as_str(), site.slot)))
            .chain([(file.cluster.site.as_str(), file.replication.slot)])
            .chain(invited)
            .collect();

        let had = taken.iter().find(|(other, _)| *other == name).map(|(_, slot)| *slot);
        let next = taken.iter().map(|(_, slot)| slot + 1).max().unwrap_or(0);
        let slot = wanted.or(had).unwrap_or(next);
        match taken.iter().find(|(other, theirs)| (*other == name) != (*theirs == slot)) {
            Some((other, theirs)) => impossible(format!("site {other} has slot {theirs}")),
            None if slot > SLOT_MAX => {
                impossible(format!("the last slot is {SLOT_MAX}: name a free one with --slot"))
            }
            None => Ok(slot),
        }
    }

    pub fn invite(&mut self, token: &Token, expires_unix_s: i64, now_s: i64) -> Result<(), RosterRefusal> {
        self.invitations.retain(|invitation| invitation.expires_unix_s > now_s);
        if self.invitations.len() >= INVITATIONS_MAX {
            return impossible(format!(
                "{INVITATIONS_MAX} tokens are open: use them, or wait until they expire"
            ));
        }
        if token.role == InvitedRole::Arbiter {
            self.check_no_arbiter()?;
        }

        let digest = token::digest(&token.to_string());
        self.invitations.push(Invitation { digest, role: token.role.clone(), expires_unix_s });
        Ok(())
    }

    fn check_no_arbiter(&self) -> Result<(), RosterRefusal> {
        match self.members.iter().find(|member| member.is_arbiter) {
            Some(Member { id, .. }) => {
                impossible(format!("node {id} is the site's arbiter: run `roost cluster remove {id}` first"))
            }
            None => Ok(()),
        }
    }

    /// Takes the invitation out of the roster, and returns the role that it grants.
    pub fn redeem(&mut self, token: &str, now_s: i64) -> Result<InvitedRole, RosterRefusal> {
        let digest = token::digest(token);
        let is_open =
            |invitation: &Invitation| invitation.digest == digest && invitation.expires_unix_s > now_s;
        let place = self.invitations.iter().position(is_open).ok_or(RosterRefusal::BadToken)?;
        Ok(self.invitations.remove(place).role)
    }

    /// Records a joining node or arbiter, and returns its id.
    pub fn admit_member(&mut self, address: &str, role: &InvitedRole) -> Result<u8, RosterRefusal> {
        let is_arbiter = *role == InvitedRole::Arbiter;
        if is_arbiter {
            self.check_no_arbiter()?;
        }
        if let Some(Member { id, .. }) = self.members.iter().find(|member| member.address == address) {
            return impossible(format!(
                "node {id} has the address {address}: choose another, or run `roost cluster remove {id}` first"
            ));
        }

        let Some(id) = self.last_member.checked_add(1) else { return impossible("all node ids are used up") };
        self.set_member(Member { id, address: address.to_owned(), is_arbiter, is_joining: true });
        Ok(id)
    }

    /// Returns an id above `highest_seen`, which covers the edges that were set up by hand.
    pub fn admit_edge(&mut self, highest_seen: u8) -> Result<u8, RosterRefusal> {
        let Some(id) = self.last_edge.max(highest_seen).checked_add(1) else {
            return impossible("all edge ids are used up");
        };
        self.last_edge = id;
        Ok(id)
    }

    /// Takes over the addresses that a peer site gives as its own.
    pub fn move_site(&mut self, name: &str, addresses: &[String]) {
        if !addresses.is_empty() && addresses.iter().all(|address| config::is_host_and_port(address)) {
            let known = self.sites.iter_mut().filter(|site| site.name == name && !site.is_removed);
            known.for_each(|site| site.addresses = addresses.to_vec());
        }
    }

    /// The addresses at which other sites reach this one.
    pub fn own_addresses(&self) -> Vec<String> {
        let full_nodes = self.members.iter().filter(|member| !member.is_arbiter && !member.is_joining);
        full_nodes.map(|member| member.address.clone()).collect()
    }

    /// Takes over a peer's own addresses. From a peer that the file does not restrict, also takes over the sites
    /// that have joined there.
    pub fn learn_from(&mut self, peer: &str, told: &[PeerSite], file: &Config) {
        let is_trusted = file.replication.site.iter().all(|site| site.name != peer || !site.is_restricted());

        for site in told.iter().filter(|site| site.name != file.cluster.site && !site.addresses.is_empty()) {
            match self.site(&site.name).cloned() {
                Some(known) if known.name == peer => self.move_site(peer, &site.addresses),
                Some(known) if known.generation >= site.generation => {}
                Some(_) | None => {
                    let is_free = self.slot_for(&site.name, Some(site.slot), file).is_ok();
                    let is_valid = config::is_label(&site.name) && rpc::tls::fingerprint_of(&site.ca).is_ok();
                    if is_trusted && is_free && is_valid {
                        self.set_site(site.clone());
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn site(name: &str, slot: u8, generation: u32) -> PeerSite {
        let ca = rpc::pki::make_ca().unwrap().certificate;
        PeerSite {
            name: name.into(),
            slot,
            ca,
            addresses: vec![format!("{name}:1")],
            generation,
            is_removed: false,
        }
    }

    #[test]
    fn the_peers_in_the_file_are_first_addresses() {
        let mut roster = Roster::default();
        roster.set_site(PeerSite { addresses: vec!["b2:1".into(), "b1:1".into()], ..site("b", 1, 0) });

        let mut file = Config::default();
        let peers = vec!["b1:1".into()];
        file.replication.site.0.push(ReplicationSite {
            name: "b".into(),
            slot: 1,
            peers,
            ..Default::default()
        });
        assert_eq!(roster.complete(&file).replication.site.0[0].peers, ["b1:1", "b2:1"]);
    }

    #[test]
    fn an_invitation_works_once_until_it_expires() {
        let token = Token::new("a".into(), vec!["a1:1".into()], [0; 32], InvitedRole::Edge);
        let mut roster = Roster::default();
        roster.invite(&token, 100, 0).unwrap();

        let as_node = Token { role: InvitedRole::Node, ..token.clone() };
        assert_eq!(roster.redeem(&as_node.to_string(), 1), Err(RosterRefusal::BadToken));
        assert_eq!(roster.redeem(&token.to_string(), 100), Err(RosterRefusal::BadToken));
        assert_eq!(roster.redeem(&token.to_string(), 99), Ok(InvitedRole::Edge));
        assert_eq!(roster.redeem(&token.to_string(), 99), Err(RosterRefusal::BadToken));
    }

    #[test]
    fn a_slot_stays_with_its_site_even_after_a_removal() {
        let mut roster = Roster::default();
        roster.set_site(PeerSite { is_removed: true, ..site("b", 1, 1) });
        let slot = |name, wanted| roster.slot_for(name, wanted, &Config::default()).ok();

        assert_eq!([slot("b", None), slot("c", None), slot("c", Some(7))], [Some(1), Some(2), Some(7)]);
        assert_eq!(
            [slot("c", Some(1)), slot("c", Some(0)), slot("b", Some(2)), slot("c", Some(16))],
            [None; 4]
        );
    }

    #[test]
    fn only_an_unrestricted_peer_introduces_other_sites() {
        let mut roster = Roster::default();
        roster.set_site(site("b", 1, 1));
        roster.set_site(PeerSite { is_removed: true, ..site("d", 3, 1) });
        let told = [site("b", 1, 9), site("c", 2, 1), site("d", 3, 1), site("e", 0, 1)];
        let names = |roster: &Roster| roster.peer_sites().map(|site| site.name.clone()).collect::<Vec<_>>();

        let mut restricted = Config::default();
        let users = vec!["*@example.org".to_owned()];
        restricted.replication.site.0.push(ReplicationSite {
            name: "b".into(),
            slot: 1,
            users,
            ..Default::default()
        });
        let before = roster.clone();
        roster.learn_from("b", &told, &restricted);
        assert_eq!(roster, before);

        roster.learn_from("b", &told, &Config::default());
        assert_eq!(names(&roster), ["b", "c"]);
        assert_eq!(roster.site("b"), before.site("b"));
    }
}

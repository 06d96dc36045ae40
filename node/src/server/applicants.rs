//! What a site offers a machine that has a token, and how it records that machine.

use std::path::PathBuf;
use std::sync::Arc;

use nfs_compat::{DiskFs, Fs};
use nix::unistd::{getegid, geteuid};
use rpc::{PeerIdentity, pki};

use super::options;
use super::reconfigure::shared_settings::SharedSettings;
use crate::context::verdict::DAY_S;
use crate::roster::messages::{Admission, Applicant, Description, Offer};
use crate::roster::store::RosterStore;
use crate::roster::{InvitedRole, PeerSite, Roster, RosterRefusal};
use crate::time;

/// The certificate of an edge or an arbiter is valid for this long.
pub(super) const CERTIFICATE_S: i64 = 365 * DAY_S;

/// The node that answers, which need not be running.
pub(crate) struct Host {
    pub(crate) roster: Arc<RosterStore>,
    pub(crate) config_file: PathBuf,
    pub(crate) own_ca: String,
    /// The peer sites that are running.
    pub(crate) linked_sites: Vec<String>,
    /// The highest id of an edge that has connected.
    pub(crate) highest_edge: u8,
}

impl Host {
    pub(crate) fn offer(
        &self,
        roster: &Roster,
        role: &InvitedRole,
        sees_marker: bool,
    ) -> Result<Offer, RosterRefusal> {
        let file = &self.roster.file;
        let shared = SharedSettings::for_role(file, &self.config_file, role);
        let shared = shared.map_err(|error| {
            RosterRefusal::Impossible(format!("node {}: {error:#}", options::node_name(file)))
        })?;

        let applied = self.roster.applied();
        let mut files = applied.auth.passdb.iter().filter_map(|passdb| passdb.path.as_ref());
        Ok(Offer {
            unix_s: time::unix_s(),
            uid: geteuid().as_raw(),
            gid: getegid().as_raw(),
            sees_marker,
            has_users: files.any(|file| DiskFs::new().metadata(file).is_ok_and(|file| file.length > 0)),
            settings: shared.table.to_string(),
            withheld: shared.withheld,
            scripts: shared.scripts,
            awaits_start: false,
            is_returning: matches!(role, InvitedRole::Site { name, .. } if roster.site(name).is_some()),
        })
    }

    pub(crate) fn admit(
        &self,
        roster: &mut Roster,
        role: &InvitedRole,
        applicant: &Applicant,
    ) -> Result<Admission, RosterRefusal> {
        let own = &self.roster.file.cluster.site;
        if *role != InvitedRole::Edge && !config::is_host_and_port(&applicant.address) {
            return Err(RosterRefusal::Impossible("the address is not a host and a port".to_owned()));
        }

        let mut admission = Admission {
            id: 1,
            ca: self.own_ca.clone(),
            ca_key: None,
            former_keys: Default::default(),
            former_rules: String::new(),
            site: Description::default(),
        };
        match role {
            InvitedRole::Node => {
                admission.id = roster.admit_member(&applicant.address, role)?;
                admission.ca_key = self.roster.ca.as_ref().map(|ca| ca.key.clone());
            }
            InvitedRole::Arbiter => {
                admission.id = roster.admit_member(&applicant.address, role)?;
                let identity = PeerIdentity::arbiter(own, admission.id);
                admission.site.certificate = Some(self.certify(&identity, &applicant.public_key)?);
                admission.site.members = members_for(roster, &identity);
            }
            InvitedRole::Edge => {
                admission.id = roster.admit_edge(self.highest_edge)?;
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
        if self.linked_sites.iter().any(|site| site == name) {
            return Err(RosterRefusal::Impossible(format!("site {name} exists and is running")));
        }
        rpc::tls::fingerprint_of(&applicant.ca)
            .map_err(|error| RosterRefusal::Impossible(error.to_string()))?;

        let slot = roster.slot_for(name, Some(slot), &self.roster.file)?;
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

    pub(crate) fn certify(
        &self,
        identity: &PeerIdentity,
        public_key: &[u8],
    ) -> Result<String, RosterRefusal> {
        let impossible = |why: &dyn std::fmt::Display| RosterRefusal::Impossible(why.to_string());
        let ca = self.roster.ca.as_ref().ok_or_else(|| impossible(&"this node has no cluster.tls.ca_key"))?;
        let expiry = (time::unix_s() + CERTIFICATE_S).unsigned_abs();
        pki::certify(ca, identity, public_key, expiry).map_err(|error| impossible(&error))
    }

    /// This site, and its joined peers other than `asking`.
    pub(crate) fn sites_for(&self, roster: &Roster, asking: &str) -> Vec<PeerSite> {
        let own = PeerSite {
            name: self.roster.file.cluster.site.clone(),
            slot: self.roster.file.replication.slot,
            ca: self.own_ca.clone(),
            addresses: roster.own_addresses(),
            generation: 0,
            is_removed: false,
        };
        roster.peer_sites().filter(|site| site.name != asking).cloned().chain([own]).collect()
    }
}

/// An edge needs only the nodes that serve.
pub(super) fn members_for(roster: &Roster, caller: &PeerIdentity) -> Vec<crate::roster::Member> {
    let members = roster.members.iter();
    members.filter(|member| !caller.is_edge() || !(member.is_arbiter || member.is_joining)).cloned().collect()
}

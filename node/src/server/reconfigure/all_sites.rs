//! `roost config apply` for all sites, at the site that gets the command and at its peers.
//!
//! Invariants:
//! - No site changes before every site that answers has accepted the settings.
//! - Sites change in the order of their slots, each only from the version that was checked. Of two commands at once, one
//!   therefore fails.
//! - The receiving site decides which keys it takes, and takes none from a peer that it restricts.

use std::sync::Arc;
use std::time::Duration;

use config::ReplicationSite;
use futures::future::join_all;
use serde::{Deserialize, Serialize};

use super::apply_settings::{self, SettingsApplied, Terms, refusal};
use crate::admin::{AdminContext, AdminError, ErrorKind};
use crate::context::NodeContext;
use crate::roster::RosterRefusal;
use crate::roster::messages::{Patience, Request, ask_site};
use crate::settings::history::Revision;
use crate::settings::{SiteSettings, difference, keys};

/// The other site may itself wait for a silent node.
const PATIENCE: Patience = Patience { head_start: Duration::from_secs(3), timeout: Duration::from_secs(60) };
/// A site whose link is down must not hold up an urgent change.
const SILENT_SITE_WAIT: Duration = Duration::from_secs(5);

#[derive(Serialize)]
pub(crate) struct AppliedAtAllSites {
    #[serde(flatten)]
    pub(crate) own: SettingsApplied,
    /// The peer sites.
    pub(crate) sites: Vec<AppliedAtPeer>,
    /// The changes that the peer sites do not get.
    pub(crate) only_here: Vec<String>,
    /// The peer sites that did not answer, and so keep their settings.
    pub(crate) unreachable_sites: Vec<String>,
    /// The peer sites that take no settings from this one.
    pub(crate) separate_sites: Vec<String>,
}

/// What happens if a peer site is unreachable or separate.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfLeftOut {
    ChangeOthers,
    ChangeNothing,
}

#[derive(Serialize)]
pub(crate) struct AppliedAtPeer {
    pub(crate) site: String,
    #[serde(flatten)]
    pub(crate) applied: SettingsApplied,
}

/// A site's decision. After a temporary failure there is none, and another of its nodes is asked.
#[derive(Serialize, Deserialize)]
pub(crate) enum PeerReply {
    Accepted {
        applied: SettingsApplied,
        warnings: String,
    },
    Refused(String),
    /// It takes no settings from the caller, for this reason.
    Separate(String),
}

pub(crate) async fn apply(
    context: &AdminContext,
    mut settings: SiteSettings,
    terms: Terms,
    if_left_out: IfLeftOut,
) -> Result<AppliedAtAllSites, AdminError> {
    let Revision { settings: present, version, .. } = apply_settings::present(context).await?;
    apply_settings::add_known_scripts(&mut settings, &present)?;
    settings.validate().map_err(|errors| refusal(&errors))?;

    let unreadable = |error| refusal(&[error]);
    let shared = settings.select(keys::is_shared).map_err(unreadable)?;
    let own_part = |all: &SiteSettings| all.select(|key| !keys::is_shared(key)).map_err(unreadable);
    let only_here = difference::between(&own_part(&present)?, &own_part(&settings)?);
    let only_here = only_here.into_iter().map(|change| change.name).collect();

    let terms = Terms { based_on: terms.based_on.or(Some(version)), ..terms };
    let checked = check_at_peers(context, &shared, if_left_out).await;
    let Checked { mut accepted, unreachable_sites, separate_sites } =
        checked.map_err(|error| with_outcome(error, "nothing has changed"))?;

    let own = if terms.dry_run {
        apply_settings::apply(context, settings, terms).await?
    } else {
        apply_in_order(context, settings, &shared, terms, &mut accepted).await?
    };

    let sites =
        accepted.into_iter().map(|(peer, applied)| AppliedAtPeer { site: peer.name, applied }).collect();
    Ok(AppliedAtAllSites { own, sites, only_here, unreachable_sites, separate_sites })
}

/// Replaces each peer's dry run with its result.
async fn apply_in_order(
    context: &AdminContext,
    settings: SiteSettings,
    shared: &SiteSettings,
    terms: Terms,
    peers: &mut [(ReplicationSite, SettingsApplied)],
) -> Result<SettingsApplied, AdminError> {
    peers.sort_by_key(|(peer, _)| peer.slot);
    let own_place = peers.partition_point(|(peer, _)| peer.slot < context.running.config.replication.slot);
    let (earlier, later) = peers.split_at_mut(own_place);
    let unfinished = |error| with_outcome(error, "some sites may have the settings: repeat the command");

    if !earlier.is_empty() {
        apply_settings::apply(context, settings.clone(), Terms { dry_run: true, ..terms }).await?;
    }
    for (peer, applied) in earlier {
        *applied = apply_at_peer(context, peer, shared, applied.version).await.map_err(unfinished)?;
    }

    let own = apply_settings::apply(context, settings, terms).await?;
    for (peer, applied) in later {
        *applied = apply_at_peer(context, peer, shared, applied.version).await.map_err(unfinished)?;
    }
    Ok(own)
}

fn with_outcome(error: AdminError, outcome: &str) -> AdminError {
    AdminError::new(error.kind, format!("{}\n{outcome}", error.message))
}

fn refused_by(site: &str, why: &str) -> AdminError {
    AdminError::new(ErrorKind::Config, format!("site {site} refuses: {why}"))
}

async fn ask(
    context: &AdminContext,
    peer: &ReplicationSite,
    shared: &SiteSettings,
    Terms { based_on, dry_run }: Terms,
) -> Result<PeerReply, AdminError> {
    let name = &peer.name;
    let request = Request::Apply { settings: shared.clone(), dry_run, based_on };
    ask_site(&context.running.node_tls, name, &peer.peers, &request, PATIENCE).await.map_err(|error| {
        AdminError::try_again(if error.kind() == std::io::ErrorKind::UnexpectedEof {
            format!("site {name} did not answer: it is starting, or runs an earlier release")
        } else {
            format!("site {name} did not answer: {error}")
        })
    })
}

async fn apply_at_peer(
    context: &AdminContext,
    peer: &ReplicationSite,
    shared: &SiteSettings,
    version: u64,
) -> Result<SettingsApplied, AdminError> {
    match ask(context, peer, shared, Terms { based_on: Some(version), dry_run: false }).await? {
        PeerReply::Accepted { applied, .. } => Ok(applied),
        PeerReply::Refused(why) | PeerReply::Separate(why) => Err(refused_by(&peer.name, &why)),
    }
}

#[derive(Default)]
struct Checked {
    accepted: Vec<(ReplicationSite, SettingsApplied)>,
    unreachable_sites: Vec<String>,
    separate_sites: Vec<String>,
}

async fn check_at_peers(
    context: &AdminContext,
    shared: &SiteSettings,
    if_left_out: IfLeftOut,
) -> Result<Checked, AdminError> {
    let peers = context.running.roster.peer_sites();
    let check = |peer| async move {
        let asked = ask(context, peer, shared, Terms { based_on: None, dry_run: true });
        let is_up = context.running.replicator.links().any(|(site, is_up, _)| site == peer.name && is_up);
        let wait = if is_up { PATIENCE.timeout } else { SILENT_SITE_WAIT };
        let late = |_| AdminError::try_again(format!("site {} did not answer", peer.name));
        tokio::time::timeout(wait, asked).await.map_err(late)?
    };

    let mut checked = Checked::default();
    let replies = join_all(peers.iter().map(check)).await;
    for (peer, reply) in peers.iter().zip(replies) {
        let name = &peer.name;
        let (list, error) = match reply {
            Ok(PeerReply::Accepted { applied, warnings }) => {
                if !warnings.is_empty() {
                    context.warn(format!("site {name}: {warnings}")).await?;
                }
                checked.accepted.push((peer.clone(), applied));
                continue;
            }
            Ok(PeerReply::Refused(why)) => {
                return Err(with_outcome(
                    refused_by(name, &why),
                    "to change only this site, add --this-site",
                ));
            }
            Ok(PeerReply::Separate(why)) => (&mut checked.separate_sites, refused_by(name, &why)),
            Err(error) => (&mut checked.unreachable_sites, error),
        };

        if if_left_out == IfLeftOut::ChangeNothing {
            return Err(error);
        }
        list.push(name.clone());
        context
            .warn(format!(
                "{}\nsite {name} keeps its settings, and `roost check` names the difference",
                error.message
            ))
            .await?;
    }
    Ok(checked)
}

/// Answers a peer site.
pub(crate) async fn apply_for_peer(
    node: Arc<NodeContext>,
    peer: ReplicationSite,
    settings: SiteSettings,
    Terms { based_on, dry_run }: Terms,
) -> Result<PeerReply, RosterRefusal> {
    if peer.is_restricted() {
        return Ok(PeerReply::Separate(format!(
            "it restricts site {}, so apply the settings there",
            peer.name
        )));
    }
    if node.settings.history.is_none() {
        return Ok(PeerReply::Separate("its nodes keep their whole configuration in their files".to_owned()));
    }

    let context = AdminContext::in_process(node);
    let applied = async {
        let present = apply_settings::present(&context).await?;
        let settings = present.settings.with_shared_keys_of(&settings).map_err(|error| refusal(&[error]))?;
        apply_settings::apply(
            &context,
            settings,
            Terms { based_on: based_on.or(Some(present.version)), dry_run },
        )
        .await
    };

    match applied.await {
        Ok(applied) => {
            if !dry_run {
                tracing::info!(target: replication::AUDIT, site = peer.name, "a peer site has applied settings");
            }
            Ok(PeerReply::Accepted { applied, warnings: context.warnings() })
        }
        Err(error) if error.kind == ErrorKind::TryAgain => Err(RosterRefusal::Unavailable(error.message)),
        Err(error) => Ok(PeerReply::Refused(error.message.replace("\nnothing has changed", ""))),
    }
}

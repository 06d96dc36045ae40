//! Puts `who`, `activity` and `kick` to this site and to its peers.
//!
//! Invariants:
//! - A site answers only about the users that it replicates with the asking one, and only as its policy for that site
//!   allows.
//! - A site that gives no complete answer is named.

use std::sync::Arc;
use std::time::Duration;

use config::{Direction, ReplicationSite, SiteRole};
use futures::future::join_all;
use serde::{Deserialize, Serialize};

use super::activity::ListActivity;
use super::sessions::{KickReply, KickUser, ListSessions, SessionEntry};
use super::{AdminContext, AdminError, ErrorKind, SiteOperation as _};
use crate::context::NodeContext;
use crate::roster::messages::{Patience, Request, ask_site};
use crate::telemetry::activity::Activity;

/// The other site may itself wait for a silent node.
const PATIENCE: Patience = Patience { head_start: Duration::from_secs(1), timeout: Duration::from_secs(8) };

#[derive(Clone, Serialize, Deserialize)]
pub enum Question {
    Sessions(ListSessions),
    Activity(ListActivity),
    Kick(KickUser),
}

/// The part that the question concerns is set.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Answer {
    pub sessions: Vec<SessionEntry>,
    /// The newest comes first.
    pub activity: Vec<Activity>,
    kicked: usize,
    /// Why the answer is incomplete.
    warnings: String,
    /// The peer sites that gave no complete answer.
    #[serde(skip)]
    pub unreachable_sites: Vec<String>,
}

impl AdminContext {
    /// Whether a request covers the peer sites. It does unless it says otherwise, or is one node's share.
    pub fn covers_peers(&self, all_sites: Option<bool>) -> bool {
        all_sites
            .unwrap_or_else(|| self.forwarded().is_none() && !self.running.roster.peer_sites().is_empty())
    }
}

impl Question {
    /// The answers of all sites together.
    pub async fn put_to_all(&self, context: &AdminContext) -> Result<Answer, AdminError> {
        let (own, peers) = tokio::join!(self.answer(context), self.put_to_peers(context));
        let mut all = peers?;
        all.add(&context.running.config.cluster.site, own?);

        if let Self::Activity(ListActivity { limit, .. }) = self {
            all.activity.sort_by_key(|activity| std::cmp::Reverse(activity.unix_ms));
            all.activity.truncate(*limit);
        }
        Ok(all)
    }

    async fn put_to_peers(&self, context: &AdminContext) -> Result<Answer, AdminError> {
        let running = &context.running;
        let request = Request::Ask(serde_json::json!(self));
        let peers = running.roster.peer_sites();
        let asked = peers
            .iter()
            .map(|peer| ask_site::<Answer>(&running.node_tls, &peer.name, &peer.peers, &request, PATIENCE));

        let mut all = Answer::default();
        for (ReplicationSite { name, .. }, answer) in peers.iter().zip(join_all(asked).await) {
            let gap = match &answer {
                Ok(answer) if answer.warnings.is_empty() => None,
                Ok(answer) => Some(format!("site {name}: {}", answer.warnings)),
                Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => {
                    Some(format!("site {name} did not answer: it is starting, or runs an earlier release"))
                }
                Err(error) => Some(format!("site {name} did not answer: {error}")),
            };
            if let Some(gap) = gap {
                context.warn(gap).await?;
                all.unreachable_sites.push(name.clone());
            }
            all.add(name, answer.unwrap_or_default());
        }
        Ok(all)
    }

    async fn answer(&self, context: &AdminContext) -> Result<Answer, AdminError> {
        Ok(match self {
            Self::Sessions(list) => Answer { sessions: list.run(context).await?, ..Answer::default() },
            Self::Activity(list) => Answer { activity: list.run(context).await?, ..Answer::default() },
            Self::Kick(kick) => Answer { kicked: kick.run(context).await?.kicked, ..Answer::default() },
        })
    }

    /// Answers a peer site.
    pub async fn answer_for(
        &self,
        node: Arc<NodeContext>,
        peer: &ReplicationSite,
    ) -> Result<Answer, AdminError> {
        self.check_policy(peer)?;
        let context = AdminContext::in_process(node);
        let directory = &context.running.services.directory;
        let is_shared = |user: &str| directory.names_of_user(user).is_selected_by(&peer.users);

        if let Self::Activity(ListActivity { user: Some(user), .. }) | Self::Kick(KickUser { user }) = self {
            // An alias can lead to another domain.
            let found = context.find_user(user).await;
            if !is_shared(found.as_ref().map_or(user, |record| record.user.as_str())) {
                return Ok(Answer::default());
            }
        }
        if let Self::Kick(KickUser { user }) = self {
            tracing::info!(target: replication::AUDIT, site = peer.name, user, "a peer site ends sessions");
        }

        let mut answer = match self.answer(&context).await {
            Err(error) if error.kind == ErrorKind::NoUser => Answer::default(),
            answer => answer?,
        };
        answer.sessions.retain(|session| is_shared(session.user.as_deref().unwrap_or_default()));
        if let Self::Activity(ListActivity { user: None, .. }) = self {
            answer.activity.retain(|activity| is_shared(&activity.user));
        }
        Ok(Answer { warnings: context.warnings(), ..answer })
    }

    fn check_policy(&self, peer: &ReplicationSite) -> Result<(), AdminError> {
        let is_allowed = match self {
            Self::Sessions(_) | Self::Activity(_) => peer.direction != Direction::Receive,
            Self::Kick(_) => peer.direction != Direction::Send && peer.may.contains(&SiteRole::Originate),
        };
        if is_allowed {
            return Ok(());
        }
        Err(AdminError::new(
            ErrorKind::NotPermitted,
            format!("its policy for site {} forbids this", peer.name),
        ))
    }
}

impl Answer {
    fn add(&mut self, site: &str, other: Self) {
        let site = Some(site.to_owned());
        self.sessions
            .extend(other.sessions.into_iter().map(|one| SessionEntry { site: site.clone(), ..one }));
        self.activity.extend(other.activity.into_iter().map(|one| Activity { site: site.clone(), ..one }));
        self.kicked += other.kicked;
    }
}

impl KickUser {
    pub async fn at_all_sites(&self, context: &AdminContext) -> Result<KickReply, AdminError> {
        let question = Question::Kick(self.clone());
        let (own, peers) = tokio::join!(self.run(context), question.put_to_peers(context));
        let Answer { kicked, unreachable_sites, .. } = peers?;

        let own = match own {
            Err(error) if error.kind == ErrorKind::NoUser && kicked > 0 => KickReply::default(),
            own => own?,
        };
        Ok(KickReply { kicked: own.kicked + kicked, unreachable_sites, ..own })
    }
}

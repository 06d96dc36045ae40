//! Lists and ends the live sessions on all nodes of the site. [`super::all_sites`] adds the peer sites.

use std::collections::BTreeSet;

use async_trait::async_trait;
use model::user_pattern;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::routing::NodeReply;
use super::users::is_pattern;
use super::{AdminContext, AdminError, SiteOperation};
use crate::cluster::sessions::{LiveSessionInfo, ProxyLink};
use crate::context::NodeContext;

#[derive(Clone, Serialize, Deserialize)]
pub struct ListSessions {
    pub pattern: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SessionEntry {
    pub session: String,
    pub node: u8,
    /// Set if all sites were asked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
    pub protocol: String,
    pub user: Option<String>,
    pub remote: String,
    pub tls: bool,
    pub since_unix_s: i64,
    pub command: String,
    pub mailbox: Option<String>,
    /// The other end, if the session is proxied.
    pub via: Option<ProxyLink>,
}

#[async_trait]
impl SiteOperation for ListSessions {
    type Reply = Vec<SessionEntry>;
    const COMMAND: &str = "who";
    const OPERANDS: &[&str] = &["pattern"];

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let mut sessions = self.on_this_node(&context.running);
        for NodeReply { node, result } in context.ask_other_nodes::<Vec<SessionEntry>>(self).await {
            match result {
                Ok(theirs) => sessions.extend(theirs),
                Err(why) => {
                    context.warn(format!("the sessions of node {node} are not listed: {why}")).await?
                }
            }
        }
        Ok(dedup_proxied(sessions))
    }
}

impl ListSessions {
    fn on_this_node(&self, running: &NodeContext) -> Vec<SessionEntry> {
        let mut sessions = running.services.sessions.list();
        if let Some(pattern) = &self.pattern {
            sessions
                .retain(|who| who.user.as_deref().is_some_and(|user| user_pattern::matches(pattern, user)));
        }

        let entry = |who: LiveSessionInfo| SessionEntry {
            session: who.session,
            node: running.config.node.id,
            site: None,
            protocol: who.protocol.to_owned(),
            user: who.user,
            remote: who.remote.to_string(),
            tls: who.tls,
            since_unix_s: who.since_unix_s,
            command: who.command.to_owned(),
            mailbox: who.mailbox,
            via: who.via,
        };
        sessions.into_iter().map(entry).collect()
    }
}

/// Drops the client-facing end of a proxied session if the owner's end is also listed.
fn dedup_proxied(mut sessions: Vec<SessionEntry>) -> Vec<SessionEntry> {
    let mut served = BTreeSet::new();
    for entry in &sessions {
        if let Some(ProxyLink::From { node, session }) = &entry.via {
            served.insert((*node, session.clone()));
        }
    }

    sessions.retain(|entry| {
        !matches!(entry.via, Some(ProxyLink::To { .. }))
            || !served.contains(&(entry.node, entry.session.clone()))
    });
    sessions
}

#[derive(Clone, Serialize, Deserialize)]
pub struct KickUser {
    /// A name or a pattern.
    pub user: String,
}

#[derive(Default, Serialize, JsonSchema)]
pub struct KickReply {
    pub kicked: usize,
    /// The nodes that may still have sessions.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unreachable: Vec<u8>,
    /// The peer sites that may still have sessions.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unreachable_sites: Vec<String>,
}

impl KickReply {
    pub fn is_complete(&self) -> bool {
        self.unreachable.is_empty() && self.unreachable_sites.is_empty()
    }
}

/// One node's share of [`KickUser`].
#[derive(Serialize, Deserialize)]
pub struct EndedSessions {
    ended: BTreeSet<String>,
}

#[async_trait]
impl SiteOperation for KickUser {
    type Reply = KickReply;
    const COMMAND: &str = "kick";
    const OPERANDS: &[&str] = &["user"];

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let mut ended = self.on_this_node(context).await.ended;
        let mut unreachable = Vec::new();
        for NodeReply { node, result } in context.ask_other_nodes::<EndedSessions>(self).await {
            match result {
                Ok(theirs) => ended.extend(theirs.ended),
                Err(why) => {
                    context.warn(format!("node {node} may still have sessions: {why}")).await?;
                    unreachable.push(node);
                }
            }
        }

        if ended.is_empty() && unreachable.is_empty() && !is_pattern(&self.user) {
            context.find_user(&self.user).await?;
        }
        Ok(KickReply { kicked: ended.len(), unreachable, ..KickReply::default() })
    }
}

impl KickUser {
    /// Ends the matching sessions on this node and returns their IDs.
    ///
    /// A proxied session exists on two nodes, and either end may close first. Both ends return the ID from the
    /// client's node, so that the session is counted once.
    pub async fn on_this_node(&self, context: &AdminContext) -> EndedSessions {
        let live = &context.running.services.sessions;
        let me = context.running.config.node.id;
        live.forget_logins();
        let sessions = live.list();

        let mut users = BTreeSet::new();
        if is_pattern(&self.user) {
            let connected = sessions.iter().filter_map(|who| who.user.clone());
            users.extend(connected.filter(|user| user_pattern::matches(&self.user, user)));
        } else {
            // A user who was removed from the database can still have sessions.
            let known = context.find_user(&self.user).await.ok().map(|record| record.user);
            let typed = context.running.services.auth.name(&self.user);
            users.extend(known.into_iter().chain(typed).map(|user| user.as_str().to_owned()));
        }

        let theirs = sessions.iter().filter(|who| who.user.as_ref().is_some_and(|user| users.contains(user)));
        let name = |who: &LiveSessionInfo| match &who.via {
            Some(ProxyLink::From { node, session }) => format!("{node}/{session}"),
            Some(ProxyLink::To { .. }) | None => format!("{me}/{}", who.session),
        };
        let ended = theirs.map(name).collect();

        for user in &users {
            live.kick(user, "ended by the operator");
        }
        EndedSessions { ended }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxied_session_is_listed_once_at_the_owner() {
        let entry = |session: &str, node, via| SessionEntry {
            session: session.to_owned(),
            node,
            via,
            ..SessionEntry::default()
        };
        let edge = entry("e1", 1, Some(ProxyLink::To { node: 2 }));
        let owner = entry("o1", 2, Some(ProxyLink::From { node: 1, session: "e1".to_owned() }));
        let lost = entry("e2", 1, Some(ProxyLink::To { node: 3 }));
        let plain = entry("e1", 3, None);

        let all = vec![edge, owner.clone(), lost.clone(), plain.clone()];
        assert_eq!(dedup_proxied(all), [owner, lost, plain]);
    }
}

//! Applies the roster to a running node. The leader also makes joining members voters, and exchanges addresses with the
//! peer sites.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use async_trait::async_trait;
use config::Config;
use jobs::{Job, Next, Trigger};
use locking::MemberChange;
use nfs_compat::Fs;
use parking_lot::Mutex;

use super::{Misconfigured, peer_listener};
use crate::context::NodeContext;
use crate::frontend::key_files::KeyFiles;
use crate::roster::messages::{Patience, Request, ask_site, describe};
use crate::roster::store::{self, RosterStore};
use crate::roster::{Member, Roster};
use crate::volume::io_pool::{IoClass, Whose};
use crate::volume::startup_check;

const REFRESH_EVERY: Duration = Duration::from_secs(2);
const ADMIT_EVERY: Duration = Duration::from_millis(250);
const ASK_PEERS_EVERY: Duration = Duration::from_secs(5);

/// Held while the trusted CAs change, so that a reload does not drop a site that has just joined.
pub(super) static TRUST_CHANGE: Mutex<()> = Mutex::new(());

/// Reads the roster at a node's start. Blocking.
pub fn open(file: Config, fs: Arc<dyn Fs>, keys: &KeyFiles) -> Result<Arc<RosterStore>> {
    let open = || {
        let ca = file.can_invite().then(|| peer_listener::authority(&file, &*fs, keys)).transpose()?;
        let store = RosterStore::open(fs, file, ca)?;
        ensure!(
            store.current().is_some() || !store.file.cluster.joined,
            "{} is missing, so this node does not know the members and peers of its site. Mount the mail volume. If \
             it is lost, see docs/recover/when-a-site-is-lost.md",
            store::directory(&store.file.mail.root).display()
        );
        Ok(Arc::new(store))
    };
    Ok(open().map_err(Misconfigured::of)?)
}

/// Fails for a node that has served, and has been removed since.
pub(super) fn check_membership(store: &RosterStore, fs: &dyn Fs) -> Result<(), Misconfigured> {
    let id = store.file.node.id;
    if store.current().is_some_and(|roster| roster.member(id).is_some_and(|member| member.is_joining)) {
        tracing::info!("this node has redeemed a token, so the site's leader adds it without a command");
    }

    let is_removed = store.current().is_some_and(|roster| roster.member(id).is_none());
    if is_removed && startup_check::served_tree_id(fs, &store.file).is_some() {
        return Err(Misconfigured(format!(
            "node {id} is no longer a member of its site. To bring it back, empty node.state_dir, start it, and run \
             `roost cluster add {id} --address HOST:PORT` on a member"
        )));
    }
    Ok(())
}

pub(super) fn start_jobs(node: &Arc<NodeContext>) {
    node.jobs.start(RefreshRoster(Arc::clone(node)));
    node.jobs.start(ApplyRoster(Arc::clone(node)));
    node.jobs.start(AdmitMembers(Arc::clone(node)));
    node.jobs.start(AskPeers(Arc::clone(node)));
}

struct RefreshRoster(Arc<NodeContext>);

#[async_trait]
impl Job for RefreshRoster {
    fn name(&self) -> String {
        "read the site's roster".into()
    }

    fn trigger(&self) -> Trigger {
        Trigger::every(REFRESH_EVERY).first_after(REFRESH_EVERY)
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        self.0.refresh_roster().await?;
        Ok(Next::OnTrigger)
    }
}

struct ApplyRoster(Arc<NodeContext>);

#[async_trait]
impl Job for ApplyRoster {
    fn name(&self) -> String {
        "apply the site's roster".into()
    }

    fn trigger(&self) -> Trigger {
        Trigger::on(self.0.roster.changes())
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        if let Some(roster) = self.0.roster.current() {
            apply(&self.0, &roster).await?;
        }
        Ok(Next::OnTrigger)
    }
}

/// Gives the members' present addresses to all that call them.
pub(super) fn apply_members(node: &NodeContext) {
    let config = node.roster.config();
    node.locking.set_members(peer_listener::addresses(&config), peer_listener::arbiter(&config));
    for member in config.cluster.member.iter() {
        node.services.router.update_address(member.id, &member.peer);
    }
}

async fn apply(node: &Arc<NodeContext>, roster: &Roster) -> Result<()> {
    {
        let _one_at_a_time = TRUST_CHANGE.lock();
        apply_members(node);
        roster.trust_peers(&node.roster.applied(), &node.node_tls)?;
    }

    let config = roster.complete(&node.roster.applied());
    let replicator = Arc::clone(&node.replicator);
    let runtime = tokio::runtime::Handle::current();
    let set_peers = move || {
        // A new peer's channels need the runtime.
        let _entered = runtime.enter();
        replicator.set_peers(&config.replication.site)
    };
    node.services.threads.run(Whose::Node, IoClass::Site, set_peers).await??;
    node.replicator.start_added(node.clone(), &node.jobs);
    Ok(())
}

fn leads(node: &NodeContext) -> bool {
    node.locking.voter().is_leader() && node.locking.may_change()
}

struct AdmitMembers(Arc<NodeContext>);

#[async_trait]
impl Job for AdmitMembers {
    fn name(&self) -> String {
        "add a joining node".into()
    }

    fn trigger(&self) -> Trigger {
        Trigger::on(self.0.roster.changes())
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        let node = &self.0;
        let Some(roster) = node.roster.current() else { return Ok(Next::OnTrigger) };

        let mut outcome = Ok(Next::OnTrigger);
        for member in roster.members.iter().filter(|member| member.is_joining) {
            outcome = outcome.and(Ok(Next::After(ADMIT_EVERY)));
            if leads(node)
                && node.locking.voter().is_answering(member.id).await
                && let Err(error) = admit(node, member).await
            {
                outcome = Err(error.context(format!("node {}", member.id)));
            }
        }
        outcome
    }
}

async fn admit(node: &NodeContext, member: &Member) -> Result<()> {
    let id = member.id;
    node.locking.change(MemberChange::Add { node: id, address: member.address.clone() }).await?;
    node.change_roster(move |roster| {
        roster
            .members
            .iter_mut()
            .filter(|member| member.id == id)
            .for_each(|member| member.is_joining = false);
        Ok(())
    })
    .await?;

    tracing::info!(target: replication::AUDIT, node = id, address = member.address, "a node has joined the site");
    Ok(())
}

struct AskPeers(Arc<NodeContext>);

#[async_trait]
impl Job for AskPeers {
    fn name(&self) -> String {
        "exchange addresses with the peer sites".into()
    }

    fn trigger(&self) -> Trigger {
        Trigger::every(ASK_PEERS_EVERY).first_after(ASK_PEERS_EVERY)
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        let node = &self.0;
        let Some(roster) = node.roster.current().filter(|_| leads(node)) else { return Ok(Next::OnTrigger) };

        for peer in roster.peer_sites() {
            // An address in the file may be the only one that answers.
            let configured = node.roster.peer_sites().into_iter().find(|site| site.name == peer.name);
            let addresses = configured.map_or_else(|| peer.addresses.clone(), |site| site.peers);
            let announce = Request::Announce { addresses: roster.own_addresses() };
            let _ = ask_site::<()>(&node.node_tls, &peer.name, &addresses, &announce, Patience::BRIEF).await;

            let Some(told) = describe(&node.node_tls, &peer.name, &addresses).await else { continue };
            let name = peer.name.clone();
            let store = Arc::clone(&node.roster);
            let learn = move |roster: &mut Roster| {
                roster.learn_from(&name, &told.sites, &store.file);
                if let Some(keys) = told.set_keys.as_ref().filter(|keys| !keys.is_empty()) {
                    roster.peers_keys.insert(name.clone(), keys.clone());
                }
                if !told.rules.is_empty() {
                    roster.peers_rules.insert(name.clone(), told.rules.clone());
                }
                if told.is_caller_removed {
                    roster.removed_by.insert(name.clone());
                } else {
                    roster.removed_by.remove(&name);
                }
                Ok(())
            };
            if let Err(why) = node.change_roster(learn).await {
                tracing::debug!(site = peer.name, %why, "cannot record what a peer site has told");
            }
        }
        Ok(Next::OnTrigger)
    }
}

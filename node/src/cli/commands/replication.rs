//! `roost replication`: shows the lag of peer sites, pauses and resumes replication, and promotes or demotes
//! a standby.

use std::collections::BTreeSet;

use clap::{Args, Subcommand};
use model::count::counted;
use replication::status::{AccountStatus, LevelStatus, SiteStatus};
use serde_json::json;

use super::conflicts::ConflictsArgs;
use super::uid_home::HomeArgs;
use crate::admin::invite::RemoveSite;
use crate::admin::sites::{
    DemoteSite, GetReplicationStatus, NodePeers, PauseReplication, PeerSiteSummary, PromoteSite,
    ReplicationStatus, ResumeReplication, RetryReplication, RoleChange, SiteRole,
};
use crate::admin::{AdminError, SiteOperation as _};
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::table::{or_dash, table};

#[derive(Debug, Subcommand)]
pub(crate) enum ReplicationCommand {
    /// Show how far peer sites are behind, and which accounts need attention
    Status(StatusArgs),
    /// Retry replicating an account now, even if peer sites refused it before
    Retry(RetryArgs),
    /// List an account's conflicts between sites and how they were resolved
    Conflicts(ConflictsArgs),
    /// Move UID assignment to another site; it also moves automatically to the site that is used most
    Home(HomeArgs),
    /// Pause replication with a site in both directions
    Pause(SiteArgs),
    /// Resume replication with a paused site
    Resume(SiteArgs),
    /// Make a standby site serve users and accept mail; run this on a node of that site
    Promote(RoleArgs),
    /// Return a promoted site to standby
    Demote(RoleArgs),
    /// Stop replicating for good with a site that has joined by a token; run this at each remaining site
    Remove(RemoveArgs),
}

#[derive(Debug, Args)]
pub(crate) struct RemoveArgs {
    site: String,
    /// Confirm that the site is to get no more changes
    #[arg(long, required = true)]
    yes: bool,
}

#[derive(Debug, Args)]
pub(crate) struct RoleArgs {
    /// Name of this site, as a safeguard against changing the wrong one
    site: String,
    /// Report the state of the peer sites without changing anything
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, Args)]
pub(crate) struct SiteArgs {
    site: String,
}

#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    /// Show only this user
    user: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct RetryArgs {
    pub(crate) user: String,
}

pub(crate) async fn run(context: &Context, command: ReplicationCommand) -> Result<Exit, AdminError> {
    match command {
        ReplicationCommand::Status(args) => status(context, args).await,
        ReplicationCommand::Retry(args) => {
            context.on_account(&args.user, RetryReplication, |_| "offered again\n".to_owned()).await
        }
        ReplicationCommand::Conflicts(args) => super::conflicts::run(context, &args).await,
        ReplicationCommand::Home(args) => super::uid_home::run(context, &args).await,
        ReplicationCommand::Remove(RemoveArgs { site, .. }) => {
            context
                .on_site(RemoveSite { site }, |removed| {
                    format!("site {} is no peer any more\n", removed.site)
                })
                .await
        }
        ReplicationCommand::Pause(SiteArgs { site }) => {
            context.on_site(PauseReplication { site }, |_| "paused\n".to_owned()).await
        }
        ReplicationCommand::Resume(SiteArgs { site }) => {
            context.on_site(ResumeReplication { site }, |_| "resumed\n".to_owned()).await
        }
        ReplicationCommand::Promote(RoleArgs { site, dry_run }) => {
            context.on_site(PromoteSite(RoleChange { site, dry_run }), role_text).await
        }
        ReplicationCommand::Demote(RoleArgs { site, dry_run }) => {
            context.on_site(DemoteSite(RoleChange { site, dry_run }), role_text).await
        }
    }
}

async fn status(context: &Context, args: StatusArgs) -> Result<Exit, AdminError> {
    let status = GetReplicationStatus { user: args.user }.run(context).await?;
    if context.forwarded().is_some()
        && let [own] = &status.nodes[..]
    {
        return context.respond("", json!(own.sites)).await;
    }

    let text = if context.running.roster.peer_sites().is_empty() {
        "There is no other site: [[replication.site]] names none.\n".to_owned()
    } else {
        status_text(&status)
    };
    context.respond(text, json!(status)).await
}

fn status_text(status: &ReplicationStatus) -> String {
    let mut sites = Vec::new();
    let mut levels = Vec::new();
    let mut accounts = Vec::new();
    for peers in &status.nodes {
        for site in &peers.sites {
            sites.push(site_row(peers.node, site));
            levels.extend(site.levels.iter().map(|level| level_row(peers.node, site, level)));
            accounts.extend(site.behind.iter().map(|account| account_row(site, account)));
        }
    }

    let mut output = table(["SITE", "FROM NODE", "LAG", "ACCOUNTS BEHIND", "STATE"], &sites);
    output.push('\n');
    if !levels.is_empty() {
        output.push_str(&table(["SITE", "FROM NODE", "LEVEL", "ACCOUNTS", "CHANGES", "LAG"], &levels));
        output.push('\n');
    }
    if !accounts.is_empty() {
        let heading = ["USER", "SITE", "LAG", "CHANGES", "LEVEL", "STATE", "WHY"];
        output.push_str(&table(heading, &accounts));
        output.push('\n');
    }
    output + &verdict(status, accounts.is_empty())
}

fn site_row(node: u8, site: &SiteStatus) -> [String; 5] {
    let count = format!("{}{}", site.behind.len(), if site.looked.all { "" } else { " so far" });
    let state = if site.up {
        "up".to_owned()
    } else {
        format!("down: {}", site.trouble.as_deref().unwrap_or_default())
    };
    [site.site.clone(), node.to_string(), lag(site.lag_seconds), count, state]
}

fn level_row(node: u8, site: &SiteStatus, level: &LevelStatus) -> [String; 6] {
    [
        site.site.clone(),
        node.to_string(),
        level.level.clone(),
        level.accounts.to_string(),
        changes(level.changes),
        lag(level.lag_seconds),
    ]
}

fn account_row(site: &SiteStatus, account: &AccountStatus) -> [String; 7] {
    [
        account.user.clone(),
        site.site.clone(),
        lag(account.lag_seconds),
        changes(account.changes),
        or_dash(&account.level),
        if account.parked { "parked" } else { "on its way" }.to_owned(),
        account.why.clone().unwrap_or_default(),
    ]
}

fn lag(seconds: f64) -> String {
    format!("{seconds:.1} s")
}

fn changes(count: Option<u64>) -> String {
    count.map_or_else(|| "?".to_owned(), |count| count.to_string())
}

/// Returns the summary: that no account is behind, or why that is not yet known.
fn verdict(status: &ReplicationStatus, is_nobody_behind: bool) -> String {
    let mut output = String::new();
    let peers: BTreeSet<&str> = status.nodes.iter().flat_map(|peers| peer_names(&peers.sites)).collect();
    for NodePeers { node, sites } in &status.nodes {
        for peer in peers.difference(&peer_names(sites)) {
            output += &format!(
                "node {node} does not replicate to site {peer}: configure it and restart the node\n"
            );
        }

        if let Some(SiteStatus { looked, .. }) = sites.first()
            && !looked.all
        {
            output += &format!(
                "node {node} has looked at {} of its {} since it owns them",
                looked.at,
                counted(looked.of, "account")
            );
            if let Some(error) = &looked.trouble {
                output += &format!(" ({error})");
            }
            output.push('\n');
        }
    }

    if status.is_complete && output.is_empty() {
        return match &status.user {
            _ if !is_nobody_behind => String::new(),
            Some(user) => format!("{user} is not behind\n"),
            None => "no account is behind\n".to_owned(),
        };
    }
    output.push_str("whether other accounts are behind is not known yet\n");
    output
}

fn peer_names(sites: &[SiteStatus]) -> BTreeSet<&str> {
    sites.iter().map(|site| site.site.as_str()).collect()
}

fn role_text(role: &SiteRole) -> String {
    let own = &role.site;
    let mut text = match (role.dry_run, role.serves) {
        (true, true) => format!("site {own} would serve users and take mail\n"),
        (true, false) => format!("site {own} would serve nobody, and end the sessions that it has\n"),
        (false, true) => format!("site {own} serves users and takes mail\n"),
        (false, false) => format!("site {own} stands by\n"),
    };
    for peer in &role.others {
        text += &peer_text(peer, role.serves);
    }
    text
}

/// Describes what the peer's status means for a promotion or demotion.
fn peer_text(peer: &PeerSiteSummary, promote: bool) -> String {
    let PeerSiteSummary { site, up, is_known, behind, lag_seconds } = peer;
    match (up, promote) {
        (true, true) => {
            format!("site {site} answers, and may serve as well: both take changes, and end up the same\n")
        }
        (true, false) => {
            let lacks = match (behind, is_known) {
                (0, true) => "lacks nothing of any account".to_owned(),
                (0, false) => "it is not known yet whether it lacks something".to_owned(),
                (behind, _) => {
                    let least = if *is_known { "" } else { "at least " };
                    format!(
                        "lacks changes of {least}{behind}, the oldest of {lag_seconds:.1} s ago",
                        behind = counted(behind, "account")
                    )
                }
            };
            format!("site {site} answers; {lacks}: `roost replication status` says more\n")
        }
        (false, true) => format!(
            "site {site} does not answer: what it had not sent comes when it is back, nothing has to be done here\n"
        ),
        (false, false) => {
            format!("site {site} does not answer: nobody serves these users if that is not mended\n")
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn status(nodes: &[(u8, Value)], user: Option<&str>, is_complete: bool) -> ReplicationStatus {
        let peers = |(node, sites): &(u8, Value)| NodePeers {
            node: *node,
            sites: serde_json::from_value(sites.clone()).unwrap(),
        };
        ReplicationStatus {
            nodes: nodes.iter().map(peers).collect(),
            is_complete,
            user: user.map(str::to_owned),
        }
    }

    fn site(looked: &Value, behind: &Value) -> Value {
        json!([{ "site": "b", "up": true, "lag_seconds": 0.0, "looked": looked, "behind": behind }])
    }

    #[test]
    fn no_account_is_behind_is_reported_only_after_all_nodes_checked_all_accounts() {
        let whole = site(&json!({ "all": true, "at": 4, "of": 4 }), &json!([]));
        let part = site(&json!({ "all": false, "at": 1, "of": 40, "trouble": "eve: no" }), &json!([]));
        let former = json!([{ "site": "b", "up": true, "lag_seconds": 0.0, "behind": [] }]);
        let said = |nodes: &[&Value], user, is_complete| {
            let nodes: Vec<_> = (1..).zip(nodes.iter().map(|said| (*said).clone())).collect();
            status_text(&status(&nodes, user, is_complete))
        };
        assert!(said(&[&whole, &whole], None, true).ends_with("\nno account is behind\n"));
        assert!(said(&[&whole], Some("ada"), true).ends_with("\nada is not behind\n"));
        let unknown = "whether other accounts are behind is not known yet\n";
        for (nodes, is_complete) in
            [([&whole, &part], true), ([&whole, &former], true), ([&whole, &whole], false)]
        {
            let said = said(&nodes, None, is_complete);
            assert!(said.ends_with(unknown) && !said.contains("no account"), "{said}");
        }
        let output = said(&[&part], None, true);
        assert!(output.contains("0 so far"), "{output}");
        assert!(
            output.contains("node 1 has looked at 1 of its 40 accounts since it owns them (eve: no)\n"),
            "{output}"
        );
    }

    #[test]
    fn a_node_without_the_peer_site_is_not_reported_as_caught_up() {
        let nodes = [(1, site(&json!({ "all": true }), &json!([]))), (2, json!([]))];
        let output = status_text(&status(&nodes, None, true));
        assert!(
            output.contains("node 2 does not replicate to site b") && !output.contains("no account"),
            "{output}"
        );
        assert!(peer_text(&status(&nodes, None, true).summary("b"), false).contains("not known yet"));
    }

    #[test]
    fn demotion_reports_the_peer_lag_of_all_nodes() {
        let ada = json!([{ "user": "ada", "lag_seconds": 61.5, "parked": false }]);
        let known = json!({ "all": true });
        let mut behind = site(&known, &ada);
        behind[0]["lag_seconds"] = 61.5.into();
        let other = |nodes: &[&Value], is_complete| {
            let nodes: Vec<_> = (1..).zip(nodes.iter().map(|sites| (*sites).clone())).collect();
            peer_text(&status(&nodes, None, is_complete).summary("b"), false)
        };
        let level = site(&known, &json!([]));
        assert!(other(&[&level, &level], true).contains("lacks nothing of any account"));
        assert!(other(&[&level, &level], false).contains("not known yet"));
        let one = other(&[&level, &behind], true);
        assert!(one.contains("lacks changes of 1 account, the oldest of 61.5 s ago"), "{one}");
    }

    #[test]
    fn lagging_accounts_are_listed_with_pending_changes_and_level() {
        let ada = json!({ "user": "ada", "lag_seconds": 61.5, "changes": 7, "level": "incremental", "parked": false });
        let eve = json!({ "user": "eve", "lag_seconds": 1.0, "parked": true, "why": "it is full" });
        let mut site = site(&json!({ "all": true }), &json!([ada, eve]));
        site[0]["levels"] =
            json!([{ "level": "incremental", "accounts": 1, "changes": 7, "lag_seconds": 61.5 }]);
        let output = status_text(&status(&[(1, site)], None, true));
        let rows: Vec<Vec<_>> = output.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(rows[4], ["b", "1", "incremental", "1", "7", "61.5", "s"]);
        let rows = &rows[3..];
        assert_eq!(rows[4], ["ada", "b", "61.5", "s", "7", "incremental", "on", "its", "way"]);
        assert_eq!(rows[5], ["eve", "b", "1.0", "s", "?", "-", "parked", "it", "is", "full"]);
        assert!(!output.contains("no account"), "{output}");
    }
}

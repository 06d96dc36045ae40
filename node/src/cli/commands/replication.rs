//! `roost replication`: shows the lag of peer sites, pauses and resumes replication, and promotes or demotes
//! a standby.

use std::collections::BTreeSet;
use std::sync::Arc;

use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::{Value, json};

use super::conflicts::ConflictsArgs;
use super::uid_home::HomeArgs;
use crate::cli::exit::{Exit, Failure};
use crate::cli::forward::{self, NodeReply};
use crate::cli::output::Context;
use crate::cli::select_users::find_user;
use crate::cli::table::table;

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

pub(crate) async fn status(context: &Context, args: &StatusArgs) -> Result<Exit, Failure> {
    let user = match &args.user {
        Some(user) => Some(find_user(context, user).await?.user.as_str().to_owned()),
        None => None,
    };
    let running = &context.running;
    if context.forwarded.is_some() {
        return context.respond("", json!(running.replicator.status(user.as_deref()))).await;
    }
    let (nodes, is_complete) = collect_status(context, user.as_deref()).await?;
    let text = if running.config.replication.site.is_empty() {
        "There is no other site: [[replication.site]] names none.\n".to_owned()
    } else {
        status_text(&nodes, user.as_deref(), is_complete)
    };
    let nodes: Vec<_> =
        nodes.into_iter().map(|(node, sites)| json!({ "node": node, "sites": sites })).collect();
    context.respond(text, json!(nodes)).await
}

/// Collects the replication status from each node of this site. The flag is true if all nodes replied.
async fn collect_status(context: &Context, user: Option<&str>) -> Result<(Vec<(u8, Value)>, bool), Failure> {
    let running = &context.running;
    let here = json!(running.replicator.status(user));
    let mut words = vec!["replication", "status", "--json"];
    if let Some(user) = user {
        words.extend(["--", user]);
    }
    let mut nodes = vec![(running.config.node.id, here)];
    let mut is_complete = true;
    for NodeReply { node, result } in forward::query_other_nodes(context, &words).await {
        match result {
            Ok(theirs) => nodes.push((node, theirs)),
            Err(why) => {
                is_complete = false;
                let what = format!("the pending changes of node {node} are not listed: {why}");
                context.out.warn(&Failure::try_again(what)).await?;
            }
        }
    }
    nodes.sort_by_key(|(node, _)| *node);
    Ok((nodes, is_complete))
}

/// Formats the nodes' status as tables. `is_complete` is true if all nodes replied.
fn status_text(nodes: &[(u8, Value)], user: Option<&str>, is_complete: bool) -> String {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let lag = |value: &Value| format!("{:.1} s", value["lag_seconds"].as_f64().unwrap_or(0.0));
    let changes = |value: &Value| value["changes"].as_u64().map_or_else(|| "?".to_owned(), |n| n.to_string());
    let mut sites = Vec::new();
    let mut levels = Vec::new();
    let mut accounts = Vec::new();
    for (node, site) in
        nodes.iter().flat_map(|(node, all)| all.as_array().into_iter().flatten().map(move |s| (node, s)))
    {
        let behind = site["behind"].as_array().map_or(&[][..], Vec::as_slice);
        let state = if site["up"].as_bool() == Some(true) {
            "up".to_owned()
        } else {
            format!("down: {}", text(&site["trouble"]))
        };
        let so_far = if has_checked_all(site) { "" } else { " so far" };
        let count = format!("{}{so_far}", behind.len());
        sites.push([text(&site["site"]), node.to_string(), lag(site), count, state]);
        levels.extend(site["levels"].as_array().into_iter().flatten().map(|level| {
            let accounts = level["accounts"].to_string();
            [
                text(&site["site"]),
                node.to_string(),
                text(&level["level"]),
                accounts,
                changes(level),
                lag(level),
            ]
        }));
        accounts.extend(behind.iter().map(|account| {
            let state = if account["parked"].as_bool() == Some(true) { "parked" } else { "on its way" };
            let level = account["level"].as_str().unwrap_or("-").to_owned();
            [
                text(&account["user"]),
                text(&site["site"]),
                lag(account),
                changes(account),
                level,
                state.to_owned(),
                text(&account["why"]),
            ]
        }));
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
    output.push_str(&verdict(nodes, user, is_complete, accounts.is_empty()));
    output
}

/// Returns the summary: that no account is behind, or why that is not yet known.
fn verdict(nodes: &[(u8, Value)], user: Option<&str>, is_complete: bool, is_nobody_behind: bool) -> String {
    let mut output = String::new();
    let peers: BTreeSet<&str> = nodes.iter().flat_map(|(_, sites)| peer_names(sites)).collect();
    for (node, sites) in nodes {
        for peer in peers.difference(&peer_names(sites)) {
            output.push_str(&format!(
                "node {node} does not replicate to site {peer}: configure it and restart the node\n"
            ));
        }
        let Some(site) = sites.as_array().and_then(|sites| sites.first()) else { continue };
        if has_checked_all(site) {
            continue;
        }
        let looked = &site["looked"];
        let [at, of] = ["at", "of"].map(|key| looked[key].as_u64().unwrap_or(0));
        output.push_str(&format!("node {node} has looked at {at} of its {of} accounts since it owns them"));
        if let Some(error) = looked["trouble"].as_str() {
            output.push_str(&format!(" ({error})"));
        }
        output.push('\n');
    }
    if is_complete && output.is_empty() {
        return match user {
            _ if !is_nobody_behind => String::new(),
            Some(user) => format!("{user} is not behind\n"),
            None => "no account is behind\n".to_owned(),
        };
    }
    output.push_str("whether other accounts are behind is not known yet\n");
    output
}

fn peer_names(sites: &Value) -> BTreeSet<&str> {
    sites.as_array().into_iter().flatten().filter_map(|site| site["site"].as_str()).collect()
}

/// Whether the node has checked all its accounts. Nodes of the previous release do not report this.
fn has_checked_all(site: &Value) -> bool {
    site["looked"]["all"].as_bool() == Some(true)
}

/// Promotes or demotes this site, at all its nodes at once.
pub(crate) async fn set_role(context: &Context, args: &RoleArgs, promote: bool) -> Result<Exit, Failure> {
    let running = &context.running;
    let own = &running.config.cluster.site;
    let standby = Arc::clone(&running.services.standby);
    if args.site != *own {
        let message = format!("this node belongs to site {own}: run this at a node of site {}", args.site);
        return Err(Failure::usage(message));
    }
    if !standby.is_configured() {
        let message = format!(
            "site {own} is not a standby: its configuration does not set `replication.standby = true`"
        );
        return Err(Failure::usage(message));
    }
    let word = if promote { "promote" } else { "demote" };
    // Promotion follows the loss of another site, so it does not wait for the status of the other nodes.
    let (nodes, is_complete) = if promote || context.forwarded.is_some() {
        (vec![(running.config.node.id, json!(running.replicator.status(None)))], true)
    } else {
        collect_status(context, None).await?
    };
    let sites: Vec<_> = running
        .config
        .replication
        .site
        .iter()
        .map(|site| PeerSiteSummary::aggregate(&site.name, &nodes, is_complete))
        .collect();
    if !args.dry_run {
        let done = running.services.threads.run_command(move || standby.promote(promote)).await?;
        done.map_err(Failure::try_again)?;
        if context.forwarded.is_none() {
            for NodeReply { node, result } in
                forward::query_other_nodes(context, &["replication", word, "--json", "--", own]).await
            {
                if let Err(why) = result {
                    let what = format!(
                        "cannot notify node {node}; if it is up, it applies the change within \
                     seconds: {why}"
                    );
                    context.out.warn(&Failure::try_again(what)).await?;
                }
            }
        }
    }
    let mut text = match (args.dry_run, promote) {
        (true, true) => format!("site {own} would serve users and take mail\n"),
        (true, false) => format!("site {own} would serve nobody, and end the sessions that it has\n"),
        (false, true) => format!("site {own} serves users and takes mail\n"),
        (false, false) => format!("site {own} stands by\n"),
    };
    for site in &sites {
        text.push_str(&site.describe(promote));
    }
    context
        .respond(text, json!({ "site": own, "serves": promote, "dry_run": args.dry_run, "others": sites }))
        .await
}

/// The status of a peer site, aggregated over this site's nodes.
#[derive(Debug, Serialize)]
struct PeerSiteSummary {
    site: String,
    up: bool,
    /// True if every node has replied and has checked all its accounts.
    is_known: bool,
    behind: u64,
    lag_seconds: f64,
}

impl PeerSiteSummary {
    fn aggregate(site: &str, nodes: &[(u8, Value)], is_complete: bool) -> Self {
        let of_node =
            |(_, sites): &(u8, Value)| sites.as_array()?.iter().find(|one| one["site"] == site).cloned();
        let seen: Vec<Value> = nodes.iter().filter_map(of_node).collect();
        let behind = seen.iter().filter_map(|one| one["behind"].as_array());
        Self {
            site: site.to_owned(),
            up: seen.iter().any(|one| one["up"] == true),
            is_known: is_complete && seen.len() == nodes.len() && seen.iter().all(has_checked_all),
            behind: behind.map(|accounts| accounts.len() as u64).sum(),
            lag_seconds: seen.iter().filter_map(|one| one["lag_seconds"].as_f64()).fold(0.0, f64::max),
        }
    }

    /// Describes what the peer's status means for a promotion or demotion.
    fn describe(&self, promote: bool) -> String {
        let Self { site, up, is_known, behind, lag_seconds } = self;
        match (up, promote) {
            (true, true) => {
                format!(
                    "site {site} answers, and may serve as well: both take changes, and end up the same\n"
                )
            }
            (true, false) => {
                let lacks = match (behind, is_known) {
                    (0, true) => "lacks nothing of any account".to_owned(),
                    (0, false) => "it is not known yet whether it lacks something".to_owned(),
                    (behind, _) => {
                        let least = if *is_known { "" } else { "at least " };
                        format!(
                            "lacks changes of {least}{behind} accounts, the oldest of {lag_seconds:.1} s ago"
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
}

/// Pauses or resumes replication with a peer on all nodes of this site.
pub(crate) async fn pause(context: &Context, args: &SiteArgs, pause: bool) -> Result<Exit, Failure> {
    let replicator = Arc::clone(&context.running.replicator);
    let site = args.site.clone();
    let known = context.running.services.threads.run_command(move || replicator.pause(&site, pause)).await?;
    if !known.map_err(Failure::try_again)? {
        let message = format!("there is no site {} among [[replication.site]]", args.site);
        return Err(Failure::usage(message));
    }
    if context.forwarded.is_none() {
        let word = if pause { "pause" } else { "resume" };
        for NodeReply { node, result } in
            forward::query_other_nodes(context, &["replication", word, "--json", "--", &args.site]).await
        {
            if let Err(why) = result {
                context
                    .out
                    .warn(&Failure::try_again(format!("node {node} did not confirm the change: {why}")))
                    .await?;
            }
        }
    }
    let text = if pause { "paused\n" } else { "resumed\n" };
    context.respond(text, json!({ "site": args.site, "paused": pause })).await
}

pub(crate) async fn retry(context: &Context, args: &RetryArgs) -> Result<Exit, Failure> {
    let record = find_user(context, &args.user).await?;
    let one = crate::cli::select_users::open(context, record, false).await?;
    context.running.replicator.retry(&one.account.replica());
    context.respond("offered again\n", json!({ "user": one.name() })).await
}

#[cfg(test)]
mod tests {
    use super::*;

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
            status_text(&nodes, user, is_complete)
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
        let output = status_text(&nodes, None, true);
        assert!(
            output.contains("node 2 does not replicate to site b") && !output.contains("no account"),
            "{output}"
        );
        assert!(PeerSiteSummary::aggregate("b", &nodes, true).describe(false).contains("not known yet"));
    }

    #[test]
    fn demotion_reports_the_peer_lag_of_all_nodes() {
        let ada = json!([{ "user": "ada", "lag_seconds": 61.5 }]);
        let known = json!({ "all": true });
        let mut behind = site(&known, &ada);
        behind[0]["lag_seconds"] = 61.5.into();
        let other = |nodes: &[&Value], is_complete| {
            let nodes: Vec<_> = (1..).zip(nodes.iter().map(|sites| (*sites).clone())).collect();
            PeerSiteSummary::aggregate("b", &nodes, is_complete).describe(false)
        };
        let level = site(&known, &json!([]));
        assert!(other(&[&level, &level], true).contains("lacks nothing of any account"));
        assert!(other(&[&level, &level], false).contains("not known yet"));
        let one = other(&[&level, &behind], true);
        assert!(one.contains("lacks changes of 1 accounts, the oldest of 61.5 s ago"), "{one}");
    }

    #[test]
    fn lagging_accounts_are_listed_with_pending_changes_and_level() {
        let ada = json!({ "user": "ada", "lag_seconds": 61.5, "changes": 7, "level": "incremental", "parked": false });
        let eve = json!({ "user": "eve", "lag_seconds": 1.0, "parked": true, "why": "it is full" });
        let mut site = site(&json!({ "all": true }), &json!([ada, eve]));
        site[0]["levels"] =
            json!([{ "level": "incremental", "accounts": 1, "changes": 7, "lag_seconds": 61.5 }]);
        let output = status_text(&[(1, site)], None, true);
        let rows: Vec<Vec<_>> = output.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(rows[4], ["b", "1", "incremental", "1", "7", "61.5", "s"]);
        let rows = &rows[3..];
        assert_eq!(rows[4], ["ada", "b", "61.5", "s", "7", "incremental", "on", "its", "way"]);
        assert_eq!(rows[5], ["eve", "b", "1.0", "s", "?", "-", "parked", "it", "is", "full"]);
        assert!(!output.contains("no account"), "{output}");
    }
}

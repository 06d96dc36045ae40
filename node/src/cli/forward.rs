//! Forwards admin commands to the nodes that own their accounts, and fans site-wide commands out to all
//! nodes.
//!
//! A command for several users is split into one step per user, and each step runs on that user's owner.
//!
//! Invariants:
//! - A command for an account runs only on a node that confirms that it owns the account.
//! - A declined command has not started or consumed input, so it can be retried on the current owner.
//! - The JSON output of all steps is merged into one value.

use std::time::{Duration, Instant};

use auth::UserRecord;
use futures::future::BoxFuture;
use model::ownership::OwnerNode;
use model::user::account_id;
use rpc::admin::{
    self, Call, Captured, CommandForwardError, Declined, Event, ForwardContext, Replies, captured,
};

use super::exit::{Exit, Failure};
use super::json_merge::JsonMerger;
use super::output::{Context, Output};
use super::select_users::SelectedUsers;
use super::target::CommandTarget;
use super::{Cli, Command, dispatch};
use crate::cluster::router::{ADMIT_WAIT, AccountRoute, NOT_OWNER_MAX, unknown_node};
use crate::server::NodeContext;
use crate::time;

/// How long a command waits for the account to have a reachable owner. This covers failover from a dead node.
const OWNER_WAIT: Duration = Duration::from_secs(15);
/// Delay before retrying on a node whose ownership map is behind ours.
const BEHIND_WAIT: Duration = Duration::from_millis(50);
/// Timeout for another node's reply to a fanned-out command.
const NODE_REPLY_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs a command on the nodes that own its accounts.
pub(crate) fn run(context: Context, command: Command) -> BoxFuture<'static, Result<Exit, Failure>> {
    Box::pin(route(context, command))
}

async fn route(mut context: Context, command: Command) -> Result<Exit, Failure> {
    // For a forwarded command, `admit` has already checked ownership.
    if context.forwarded.is_some() {
        return dispatch(&mut context, command).await;
    }
    let about = command.target();
    let Some(chosen) = about.resolve(&context.running).await? else {
        return dispatch(&mut context, command).await;
    };
    let router = &context.running.services.router;
    if chosen.users.iter().all(|record| router.owner(account_id(&record.account)) == OwnerNode::Local) {
        return dispatch(&mut context, command).await;
    }
    let brackets = match about {
        CommandTarget::Chosen { shape, .. } => shape.brackets(context.json),
        CommandTarget::NoAccount | CommandTarget::User(_) | CommandTarget::FormerUser(_) => None,
    };
    if chosen.many {
        return run_per_user(&context, chosen, brackets).await;
    }
    match chosen.users.first() {
        Some(record) => run_single(context, &record.clone(), command).await,
        None => dispatch(&mut context, command).await,
    }
}

/// Accepts a forwarded command if this node owns its account, or if it is a command that fans out.
pub(crate) async fn admit(
    running: &NodeContext,
    command: &Command,
    forwarded: &ForwardContext,
) -> Result<(), Declined> {
    let unavailable = |failure: Failure| Declined::Unavailable(failure.message);
    let record = match (&forwarded.user, command.target()) {
        (_, CommandTarget::NoAccount) if command.fans_out() => return Ok(()),
        (_, CommandTarget::NoAccount) => {
            return Err(Declined::Unavailable("this command cannot be forwarded to another node".into()));
        }
        (Some(user), _) => super::select_users::find_user_in(running, user).await.map_err(unavailable)?,
        (None, about) => {
            let chosen = about.resolve(running).await.map_err(unavailable)?;
            let mut users = chosen.map(|chosen| chosen.users).unwrap_or_default();
            match (users.pop(), users.is_empty()) {
                (Some(user), true) => user,
                (Some(_) | None, _) => {
                    return Err(Declined::Unavailable(
                        "a forwarded command must target exactly one user".into(),
                    ));
                }
            }
        }
    };
    let router = &running.services.router;
    let version = *router.version().borrow();
    match router.owner(account_id(&record.account)) {
        OwnerNode::Local => Ok(()),
        OwnerNode::Node(_) | OwnerNode::Unowned => Err(Declined::NotOwner(version)),
    }
}

/// Runs a single-account command on the account's owner.
async fn run_single(mut context: Context, record: &UserRecord, command: Command) -> Result<Exit, Failure> {
    let call = Call { arguments: context.words.clone(), forwarded: Some(ForwardContext::default()) };
    match begin(&context.running, record, &call).await? {
        CommandPlacement::Local => dispatch(&mut context, command).await,
        CommandPlacement::At(node, started) => {
            let replies = started.run(context.input.take());
            relay_remote(node, replies, &mut OutputRelay::All(&context.out)).await
        }
    }
}

/// Where a command was admitted.
enum CommandPlacement {
    Local,
    At(u8, Box<admin::RemoteCommand>),
}

/// Finds the account's owner and has it admit the command. Retries if ownership changes or the owner is
/// unreachable.
async fn begin(running: &NodeContext, record: &UserRecord, call: &Call) -> Result<CommandPlacement, Failure> {
    let router = &running.services.router;
    let account = account_id(&record.account);
    let user = record.user.as_str();
    let until: Instant = time::now() + OWNER_WAIT;
    let mut not_owners = 0;
    loop {
        let route = router.wait_for_owner(account, until).await;
        let node = match route.map_err(|why| Failure::try_again(format!("{user}: {why}")))? {
            AccountRoute::Local => return Ok(CommandPlacement::Local),
            AccountRoute::Node(node) => node,
        };
        let started = match router.channel(node) {
            Some(channel) => admin::begin(channel, call, ADMIT_WAIT).await,
            None => Err(CommandForwardError::Unreachable(unknown_node(node))),
        };
        let failed = |why: &dyn std::fmt::Display| {
            Failure::try_again(format!("{user}: node {node} owns this account, but {why}"))
        };
        match started {
            Ok(started) => return Ok(CommandPlacement::At(node, Box::new(started))),
            Err(CommandForwardError::Declined(Declined::NotOwner(version))) => {
                router.count_retry("not_owner");
                // The new owner may be the last to learn of its bucket. If its map is behind ours, wait and
                // do not count the attempt.
                let behind = *router.version().borrow() > version;
                not_owners += u32::from(!behind);
                if not_owners > NOT_OWNER_MAX || time::now() >= until {
                    return Err(failed(&"denies ownership"));
                }
                if behind {
                    tokio::time::sleep(BEHIND_WAIT).await;
                }
                router.catch_up(version).await;
            }
            Err(CommandForwardError::Declined(Declined::Unavailable(why))) => {
                return Err(Failure::try_again(format!("node {node}: {why}")));
            }
            Err(error @ CommandForwardError::Refused(_)) => return Err(failed(&error)),
            Err(error @ CommandForwardError::Unreachable(_)) => {
                router.count_retry("unreachable");
                if !router.wait_to_retry(until).await {
                    return Err(failed(&error));
                }
            }
        }
    }
}

/// Passes the output of a forwarded command to the client.
enum OutputRelay<'a> {
    /// Passes all events on unchanged.
    All(&'a Output),
    /// Relays one step of a multi-user command. `pieces` merges JSON, and `printed` is set once any step has
    /// written to standard output.
    Step { out: &'a Output, pieces: Option<&'a mut JsonMerger>, printed: &'a mut bool },
}

impl OutputRelay<'_> {
    fn out(&self) -> &Output {
        match self {
            Self::All(out) | Self::Step { out, .. } => out,
        }
    }

    async fn relay(&mut self, event: Event) -> Result<(), Failure> {
        match (self, event) {
            (Self::All(out), event) => out.relay(event).await,
            (Self::Step { out, pieces, printed }, Event::Stdout(bytes)) => {
                **printed |= !bytes.is_empty();
                match pieces {
                    Some(pieces) => out.print(pieces.push(&bytes)).await,
                    None => out.print(bytes).await,
                }
            }
            (Self::Step { out, .. }, event @ Event::Stderr(_)) => out.relay(event).await,
            // The loop over users reports its own progress.
            (Self::Step { .. }, Event::Progress(_) | Event::Finished(_)) => Ok(()),
        }
    }
}

/// Relays a remote command's output until it finishes, and returns its exit code.
async fn relay_remote(
    node: u8,
    mut replies: Replies,
    hearing: &mut OutputRelay<'_>,
) -> Result<Exit, Failure> {
    loop {
        let event = tokio::select! {
            event = replies.next() => event,
            () = hearing.out().hung_up() => return Err(rpc::admin::HungUp.into()),
        };
        let event = event.map_err(|error| Failure::try_again(format!("node {node}: {error}")))?;
        match event {
            Some(Event::Finished(code)) => return Exit::from_code(code),
            Some(event) => hearing.relay(event).await?,
            None => {
                return Err(Failure::try_again(format!(
                    "node {node} closed the stream without an exit code"
                )));
            }
        }
    }
}

/// Runs a multi-user command one user at a time, each on its owner.
async fn run_per_user(
    context: &Context,
    chosen: SelectedUsers,
    brackets: Option<(char, char)>,
) -> Result<Exit, Failure> {
    let mut pieces = brackets.map(|(open, close)| JsonMerger::new(open, close));
    let mut exit = Exit::Ok;
    let total = chosen.users.len() as u64;
    let mut printed = false;
    for (done, record) in (1..).zip(chosen.users) {
        let user = record.user.as_str().to_owned();
        let forwarded = ForwardContext { user: Some(user.clone()), continued: printed };
        let turn = run_step(context, &record, forwarded, pieces.as_mut(), &mut printed).await;
        if let Some(pieces) = &mut pieces {
            pieces.end_step();
        }
        let ended = match turn {
            // A usage error would repeat for every user.
            Ok(Exit::Usage) => return Ok(Exit::Usage),
            Err(failure) if failure.exit == Exit::Usage => return Err(failure),
            Ok(ended) => ended,
            Err(failure) => {
                context.out.warn(&failure).await?;
                if let Some(pieces) = &mut pieces
                    && let Some(text) = pieces.error_entry(&user, &failure)
                {
                    context.out.print(text).await?;
                }
                failure.exit
            }
        };
        exit = if exit == Exit::Ok { ended } else { exit };
        context.out.progress(done, total, "accounts", "all users").await?;
    }
    if let Some(pieces) = pieces {
        context.out.print(pieces.end()).await?;
    }
    Ok(exit)
}

async fn run_step(
    context: &Context,
    record: &UserRecord,
    forwarded: ForwardContext,
    pieces: Option<&mut JsonMerger>,
    printed: &mut bool,
) -> Result<Exit, Failure> {
    let call = Call { arguments: context.words.clone(), forwarded: Some(forwarded.clone()) };
    let mut hearing = OutputRelay::Step { out: &context.out, pieces, printed };
    match begin(&context.running, record, &call).await? {
        CommandPlacement::At(node, started) => relay_remote(node, started.run(None), &mut hearing).await,
        CommandPlacement::Local => {
            let (events, output) = captured();
            let here = run_local_step(context, forwarded, Output::new(events));
            let (ended, heard) = tokio::join!(here, relay_local(output, &mut hearing));
            heard.and(ended)
        }
    }
}

/// Runs one user's step on this node.
async fn run_local_step(context: &Context, forwarded: ForwardContext, out: Output) -> Result<Exit, Failure> {
    let cli = Cli::from_arguments(&context.words)?;
    let mut turn = Context {
        running: std::sync::Arc::clone(&context.running),
        out,
        input: None,
        json: context.json,
        words: context.words.clone(),
        forwarded: Some(forwarded),
    };
    // Boxed so that the future's type cannot contain itself.
    Box::pin(dispatch(&mut turn, cli.command)).await
}

async fn relay_local(mut output: Captured, hearing: &mut OutputRelay<'_>) -> Result<(), Failure> {
    while let Some(event) = output.next().await {
        hearing.relay(event).await?;
    }
    Ok(())
}

/// One node's reply to a fanned-out command. `result` is its JSON output or an error message.
pub(crate) struct NodeReply {
    pub(crate) node: u8,
    pub(crate) result: Result<serde_json::Value, String>,
}

/// Runs a command on another node and returns its JSON output.
pub(crate) async fn query_node(
    context: &Context,
    node: u8,
    words: &[&str],
) -> Result<serde_json::Value, String> {
    let channel = context.running.services.router.channel(node).ok_or_else(|| unknown_node(node))?;
    let call = query_call(words);
    let late = |_| format!("no answer within {} s", NODE_REPLY_TIMEOUT.as_secs());
    tokio::time::timeout(NODE_REPLY_TIMEOUT, collect_reply(channel, &call)).await.map_err(late)?
}

fn query_call(words: &[&str]) -> Call {
    let arguments = words.iter().map(|word| (*word).to_owned()).collect();
    Call { arguments, forwarded: Some(ForwardContext::default()) }
}

/// Runs a command on all other nodes of the site concurrently. `words` must include `--json`.
pub(crate) async fn query_other_nodes(context: &Context, words: &[&str]) -> Vec<NodeReply> {
    let locking = &context.running.locking;
    let me = locking.status().node_id;
    let others = locking.nodes().into_iter().map(|node| node.id.0).filter(|node| *node != me);
    let others: Vec<u8> =
        others.filter(|node| context.running.services.router.channel(*node).is_some()).collect();
    let asked = others
        .into_iter()
        .map(|node| async move { NodeReply { node, result: query_node(context, node, words).await } });
    futures::future::join_all(asked).await
}

async fn collect_reply(channel: rpc::peer::Channel, call: &Call) -> Result<serde_json::Value, String> {
    let started = admin::begin(channel, call, NODE_REPLY_TIMEOUT).await.map_err(|error| match error {
        CommandForwardError::Declined(Declined::Unavailable(why)) => why,
        CommandForwardError::Declined(Declined::NotOwner(_))
        | CommandForwardError::Unreachable(_)
        | CommandForwardError::Refused(_) => error.to_string(),
    })?;
    let mut replies = started.run(None);
    let mut text = Vec::new();
    let mut wrong = String::new();
    while let Some(event) = replies.next().await.map_err(|error| error.to_string())? {
        match event {
            Event::Stdout(bytes) => text.extend_from_slice(&bytes),
            Event::Stderr(bytes) => wrong.push_str(&String::from_utf8_lossy(&bytes)),
            Event::Progress(_) | Event::Finished(_) => {}
        }
        if text.len() > PART_BYTES_MAX {
            return Err(format!("the reply exceeds {PART_BYTES_MAX} bytes"));
        }
    }
    serde_json::from_slice(&text).map_err(|_| wrong.trim().trim_start_matches("roost: ").to_owned())
}

/// Maximum size of one node's reply. It must hold the session list of a busy node.
const PART_BYTES_MAX: usize = 64 << 20;

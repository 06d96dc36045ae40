//! Forwards a command to the node that owns its account, and relays the output.
//!
//! The arguments travel as typed, and the owner renders the output, so that it can stream. A command for several
//! users starts here, and [`super::per_user`] forwards its steps.

use rpc::admin::{Declined, Event, ForwardContext, Replies};

use super::exit::Exit;
use super::output::Context;
use super::target::CommandTarget;
use super::{Cli, Command, dispatch, shared_query};
use crate::admin::routing::CommandPlacement;
use crate::admin::{AdminContext, AdminError, routing};

/// Runs a command here, or on the owner if it concerns one account.
pub(crate) async fn run(context: &Context, command: Command) -> Result<Exit, AdminError> {
    // For a forwarded command, `admit` has already checked ownership.
    if context.forwarded().is_none()
        && let Some(exit) = run_elsewhere(context, &command).await?
    {
        return Ok(exit);
    }
    let Some(words) = shared_query::redirect(context, &command).await? else {
        // The futures of all commands together are too large for the stack.
        return Box::pin(dispatch(context, command)).await;
    };

    let command = Cli::from_arguments(&words)?.command;
    let context =
        Context { admin: context.admin.clone(), out: context.out.clone(), json: context.json, words };
    match run_elsewhere(&context, &command).await? {
        Some(exit) => Ok(exit),
        None => Box::pin(dispatch(&context, command)).await,
    }
}

/// Returns `None` if the command has to run here.
async fn run_elsewhere(context: &Context, command: &Command) -> Result<Option<Exit>, AdminError> {
    let Some(user) = command.target().single_user(context).await? else { return Ok(None) };
    let call = routing::forwarded_call(context.words.clone());
    let CommandPlacement::At(node, started) = routing::begin(&context.running, &user, &call).await? else {
        return Ok(None);
    };

    let mut replies = started.run(context.take_input().await);
    loop {
        match next_event(context, node, &mut replies).await? {
            Event::Finished(code) => return Exit::from_code(code).map(Some),
            event @ (Event::Stdout(_) | Event::Stderr(_) | Event::Progress(_)) => {
                context.out.relay(event).await?
            }
        }
    }
}

/// Accepts a forwarded command if this node owns its account, or if it is a command that fans out.
pub(crate) async fn admit(
    context: &AdminContext,
    command: &Command,
    forwarded: &ForwardContext,
) -> Result<(), Declined> {
    let record = match (&forwarded.user, command.target()) {
        (_, CommandTarget::NoAccount) if command.fans_out() => return Ok(()),
        (_, CommandTarget::NoAccount) => {
            return Err(Declined::Unavailable("this command cannot be forwarded to another node".into()));
        }
        (Some(user), _) => context.find_user(user).await.map(Some),
        (None, target) => target.single_user(context).await,
    };
    let Some(record) = record.map_err(|error| Declined::Unavailable(error.message))? else {
        return Err(Declined::Unavailable("a forwarded command must target exactly one user".into()));
    };

    let is_local = routing::is_local(&context.running, &record).await;
    let version = *context.running.services.router.version().borrow();
    if is_local { Ok(()) } else { Err(Declined::NotOwner(version)) }
}

/// Waits for the next event of a command that runs on `node`. Fails if either end disconnects.
pub(super) async fn next_event(
    context: &Context,
    node: u8,
    replies: &mut Replies,
) -> Result<Event, AdminError> {
    let event = tokio::select! {
        event = replies.next() => event,
        () = context.hung_up() => return Err(rpc::admin::HungUp.into()),
    };
    let event = event.map_err(|error| AdminError::try_again(format!("node {node}: {error}")))?;
    event.ok_or_else(|| AdminError::try_again(format!("node {node} closed the stream without an exit code")))
}

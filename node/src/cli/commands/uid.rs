//! `roost uid show` shows a mailbox's UID counters and which site assigns them.

use account::handle::AccountHandle;
use account::snapshot::MailboxView;
use clap::{Args, Subcommand};
use model::MailboxName;
use serde_json::json;

use crate::admin::AdminError;
use crate::admin::users::OpenAccount;
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::target::CommandTarget;

#[derive(Debug, Subcommand)]
pub(crate) enum UidCommand {
    /// Print UIDVALIDITY, UIDNEXT and the UIDs of a mailbox
    Show(ShowArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ShowArgs {
    #[arg(value_name = "USER")]
    user: String,
    #[arg(value_name = "MAILBOX")]
    mailbox: String,
}

impl UidCommand {
    pub(crate) fn target(&self) -> CommandTarget<'_> {
        let Self::Show(args) = self;
        CommandTarget::User(&args.user)
    }
}

pub(crate) async fn show(context: &Context, args: &ShowArgs) -> Result<Exit, AdminError> {
    let name = MailboxName::new(&args.mailbox);
    let name = name.map_err(|error| AdminError::usage(format!("{}: {error}", args.mailbox)))?;
    let one = context.open(&context.find_user(&args.user).await?).await?;
    let snapshot = one.snapshot()?;
    let Some(view) = snapshot.by_name(&name).and_then(|entry| entry.view.as_ref()) else {
        return Err(AdminError::no_mailbox(name.as_str()));
    };

    let mut runs: Vec<(u32, u32)> = Vec::new();
    for message in view.iter() {
        let uid = message.uid.get();
        match runs.last_mut() {
            Some((_, last)) if *last + 1 == uid => *last = uid,
            Some(_) | None => runs.push((uid, uid)),
        }
    }
    let run = |(first, last): &(u32, u32)| {
        if first == last { first.to_string() } else { format!("{first}:{last}") }
    };
    let uids = runs.iter().map(run).collect::<Vec<_>>().join(",");

    let home = home(context, &one, view).await?;
    let numbered = home.as_ref().map_or_else(String::new, |(site, up_to)| {
        format!(
            "numbered by site {site}, which counts up to {up_to}; others ask it, or take numbers above that\n"
        )
    });
    let text = format!(
        "mailbox {name}\nid {}\nuidvalidity {}\nuidnext {}\nhighestmodseq {}\nmessages {}\n{numbered}uids {uids}\n",
        view.id,
        view.uid_validity,
        view.uid_next,
        view.highest_modseq,
        view.len()
    );

    let value = json!({
        "mailbox": name.as_str(), "id": view.id.to_string(), "uidvalidity": view.uid_validity.get(),
        "uidnext": view.uid_next.get(), "highestmodseq": view.highest_modseq.0, "messages": view.len(), "uids": uids,
        "home": home.map(|(site, up_to)| json!({ "site": site, "up_to": up_to })),
    });
    context.respond(text, value).await
}

/// Returns the mailbox's home site and the upper limit of the UIDs that it assigns. Returns `None` if there
/// is no peer site, or none knows this mailbox yet.
async fn home(
    context: &Context,
    one: &OpenAccount,
    view: &MailboxView,
) -> Result<Option<(String, u32)>, AdminError> {
    if context.running.roster.peer_sites().is_empty() {
        return Ok(None);
    }
    let state = one.account.state().await?;
    let home = state.mailbox(view.id).and_then(|mailbox| mailbox.home(view.uid_validity));
    Ok(home.map(|(site, up_to)| (context.running.replicator.site_name(site), up_to)))
}

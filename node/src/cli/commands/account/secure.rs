//! `roost account secure` locks an intruder out of an account.

use clap::Args;
use serde_json::json;

use crate::admin::secure::{AccountSecured, SecureAccount};
use crate::admin::{AccountOperation as _, AdminError, ErrorKind};
use crate::cli::exit::Exit;
use crate::cli::output::Context;

#[derive(Debug, Args)]
pub(crate) struct SecureArgs {
    pub(super) user: String,
}

pub(super) async fn run(context: &Context, args: &SecureArgs) -> Result<Exit, AdminError> {
    let user = context.target(&args.user, SecureAccount::LOOKUP).await?;
    let secured = SecureAccount.run(context, &user).await?;

    context.respond(text(&secured), json!(secured)).await?;
    Ok(if secured.complete { Exit::Ok } else { Exit::Error(ErrorKind::TryAgain) })
}

fn text(secured: &AccountSecured) -> String {
    let AccountSecured { sessions, app_passwords, push_subscriptions, script, pending_sites, complete } =
        secured;
    let labels = if app_passwords.is_empty() { "none".to_owned() } else { app_passwords.join(", ") };
    let mut text = format!(
        "sessions ended: {sessions}\napp passwords revoked: {labels}\npush subscriptions removed: {push_subscriptions}\n\
         script deactivated: {}\n",
        script.as_deref().unwrap_or("none")
    );

    for site in pending_sites {
        text += &format!("site {site} has not confirmed: repeat the command there, or when it is back\n");
    }
    if !complete && pending_sites.is_empty() {
        text += "a node did not answer, and may still have sessions: repeat the command\n";
    }
    text + "the main password still works, unless you have changed it\n"
}

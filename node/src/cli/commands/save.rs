//! `roost save` stores a message from standard input.

use clap::Args;

use crate::admin::AdminError;
use crate::admin::mailboxes::parse_name;
use crate::admin::messages::SaveMessage;
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::target::CommandTarget;

/// Read a message from standard input and store it in a mailbox
#[derive(Debug, Args)]
pub(crate) struct SaveArgs {
    #[arg(value_name = "USER")]
    user: String,
    /// Destination mailbox
    #[arg(short = 'm', long, value_name = "MAILBOX", default_value = "INBOX")]
    mailbox: String,
}

impl SaveArgs {
    pub(crate) fn target(&self) -> CommandTarget<'_> {
        CommandTarget::User(&self.user)
    }
}

pub(crate) async fn run(context: &Context, args: &SaveArgs) -> Result<Exit, AdminError> {
    let save = SaveMessage { mailbox: parse_name(&args.mailbox)? };
    context
        .on_account(&args.user, save, |saved| format!("saved to {}, UID {}\n", saved.mailbox, saved.uid))
        .await
}

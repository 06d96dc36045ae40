//! `roost save` stores a message from standard input.

use account::api::{Append, AppendedUids, NewMessage};
use account::handle::AccountHandle;
use clap::Args;
use model::MailboxName;
use serde_json::json;
use std::sync::Arc;
use store::spool::{Incoming, Spooled};

use crate::cli::exit::{Exit, Failure};
use crate::cli::output::Context;
use crate::cli::select_users::{find_user, open};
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

pub(crate) async fn run(context: &mut Context, args: &SaveArgs) -> Result<Exit, Failure> {
    let mailbox = MailboxName::new(&args.mailbox);
    let mailbox = mailbox.map_err(|error| Failure::usage(format!("{}: {error}", args.mailbox)))?;
    let record = find_user(context, &args.user).await?;
    let one = open(context, record, false).await?;
    let body = Arc::new(receive(context, Vec::new(), Exit::CannotCreate).await?);
    let body = decode(context, body).await?;
    let message = NewMessage { body, flags: Vec::new(), internal_date: None };
    let append = Append {
        mailbox: mailbox.clone(),
        create: false,
        messages: vec![message],
        delivery: None,
        ignores_quota: false,
    };
    let AppendedUids { uid_validity, uids } = one.account.append(append).await?;
    let uid = uids.first().map_or(0, |uid| uid.get());
    let text = format!("saved to {mailbox}, UID {uid}\n");
    let value = json!({ "mailbox": mailbox.as_str(), "uidvalidity": uid_validity.get(), "uid": uid });
    context.respond(text, value).await
}

/// Decodes the input if it is a compressed or encrypted file from a Maildir.
async fn decode(context: &Context, input: Arc<Spooled>) -> Result<Arc<Spooled>, Failure> {
    let services = Arc::clone(&context.running.services);
    let limit = context.running.config.limits.message_size.0;
    let unreadable = |error: nfs_compat::Error| {
        let exit = if error.is_full() { Exit::CannotCreate } else { Exit::Data };
        Failure::new(exit, format!("nothing was saved: {error}"))
    };

    let decode = move || {
        let Some(message) = services.spool.encoding().decode_file(&input).map_err(unreadable)? else {
            return Ok(input);
        };
        if message.size().map_err(unreadable)? > limit {
            return Err(oversized(Exit::CannotCreate, limit));
        }
        services.spool.begin().finish_with(&message).map(Arc::new).map_err(unreadable)
    };
    context.running.services.threads.run_command(decode).await?
}

fn oversized(exit: Exit, limit: u64) -> Failure {
    Failure::new(
        exit,
        format!("the message is larger than limits.message_size, {limit} bytes: nothing was saved"),
    )
}

/// Spools standard input. Fails if the stream is interrupted, so that a partial message is never saved.
/// `head` is input that was already read, and `too_large` is the exit code for an oversized message.
pub(super) async fn receive(
    context: &mut Context,
    head: Vec<u8>,
    too_large: Exit,
) -> Result<Spooled, Failure> {
    let limit = context.running.config.limits.message_size.0;
    let mut incoming = context.running.services.spool.begin();
    let Some(input) = &mut context.input else {
        return Err(Failure::new(Exit::Data, "standard input is not available"));
    };
    let mut head = Some(bytes::Bytes::from(head)).filter(|head| !head.is_empty());
    loop {
        let next = if head.is_some() { Ok(head.take()) } else { input.next().await };
        let Some(octets) = next.map_err(|error| Failure::try_again(format!("nothing was saved: {error}")))?
        else {
            break;
        };
        if incoming.size().saturating_add(octets.len() as u64) > limit {
            return Err(oversized(too_large, limit));
        }
        incoming = context
            .running
            .services
            .threads
            .run_command(move || -> Result<Incoming, Failure> {
                incoming.write(&octets).map_err(spool_failed)?;
                Ok(incoming)
            })
            .await??;
    }
    if incoming.size() == 0 {
        return Err(Failure::new(Exit::Data, "there is no message on standard input"));
    }
    context.running.services.threads.run_command(move || incoming.finish().map_err(spool_failed)).await?
}

fn spool_failed(error: nfs_compat::Error) -> Failure {
    let exit = if error.is_full() { Exit::CannotCreate } else { Exit::Disk };
    Failure::new(exit, format!("nothing was saved: {error}"))
}

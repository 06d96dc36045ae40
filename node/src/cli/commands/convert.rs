//! `roost convert` changes the format and encoding of an account's stored mail.

use std::sync::Arc;

use account::api::admin::{Conversion, ConversionProgress};
use account::handle::AccountHandle;
use auth::UserRecord;
use clap::{Args, ValueEnum};
use futures::FutureExt as _;
use model::count::{counted, counted_as};
use serde_json::json;
use store::format::dbox::DboxKind;

use crate::admin::users::OpenAccount;
use crate::admin::{AdminError, ErrorKind};
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::per_user::{UserOutcome, report_each_user};
use crate::cli::select_users::{UserPosition, UserSelector, resolve_users};
use crate::cli::target::CommandTarget;
use crate::cli::total::Total;
use crate::volume::io_pool::IoClass;

/// Change the format, compression or encryption of stored mail
///
/// Each message is stored anew with the configured compression and public key, unless it already has them and the
/// format. The user can keep working, and UIDs stay. Repeat the command to resume after an interruption. The old
/// files are removed at the end. If a message is missing or damaged, they are kept and the command exits with 65.
#[derive(Debug, Args)]
#[command(
    override_usage = "roost convert [OPTIONS] <USER> --to <FORMAT>\n       roost convert [OPTIONS] -A --to <FORMAT>"
)]
pub(crate) struct ConvertArgs {
    #[command(flatten)]
    whom: UserSelector,
    #[arg(value_name = "USER", required_unless_present_any = ["all", "pattern"])]
    user: Option<String>,
    /// The new format, or the current one to change only the encoding
    #[arg(long, value_name = "FORMAT", ignore_case = true)]
    to: TargetFormat,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum TargetFormat {
    Maildir,
    Mdbox,
    Sdbox,
    Objects,
}

impl ConvertArgs {
    pub(crate) fn target(&self) -> CommandTarget<'_> {
        CommandTarget::Chosen {
            selector: &self.whom,
            words: self.user.as_slice(),
            place: UserPosition::First,
        }
    }
}

pub(crate) async fn run(context: &Context, args: &ConvertArgs) -> Result<Exit, AdminError> {
    let wanted = Conversion::ToFormat(match args.to {
        TargetFormat::Maildir => None,
        TargetFormat::Mdbox => Some(DboxKind::OfMany),
        TargetFormat::Sdbox => Some(DboxKind::OfOne),
        TargetFormat::Objects if context.running.config.mail.objects.url.is_some() => Some(DboxKind::Objects),
        TargetFormat::Objects => {
            return Err(AdminError::new(
                ErrorKind::Config,
                "there is no object storage: set mail.objects.url",
            ));
        }
    });
    let chosen = resolve_users(context, &args.whom, args.user.as_slice(), UserPosition::First).await?;

    let many = chosen.many;
    let turn = |record: UserRecord| {
        async move {
            let one = context.open(&record).await?;
            let progress = convert(context, &one, wanted).await?;
            if context.running.services.spool.encoding().public_key.is_some() {
                let account = Arc::clone(&one.account);
                let remove = move || account.files().remove_dovecots_caches();
                one.account.run_io(IoClass::Command, remove).await?.map_err(AdminError::try_again)?;
            }

            let has_converted = progress.converted > 0;
            let mut outcome = summarize(one.name(), progress);
            if many && !has_converted && outcome.exit == Exit::Ok {
                outcome.text.clear();
            }
            Ok(Some(outcome))
        }
        .boxed()
    };
    report_each_user(context, chosen.with_total(Total::Changes), Some("convert"), &turn).await
}

pub(super) async fn convert(
    context: &Context,
    one: &OpenAccount,
    wanted: Conversion,
) -> Result<ConversionProgress, AdminError> {
    if !context.running.services.spool.encoding().can_read_back() {
        return Err(AdminError::new(
            ErrorKind::Config,
            "converted mail could not be read: add the private key of public_key to mail.encryption.private_keys",
        ));
    }

    let _alone = one
        .account
        .locks
        .importing
        .try_lock()
        .map_err(|_| AdminError::try_again("another conversion or import of this account is running"))?;
    let _session = one.account.activity.join();

    loop {
        let started = crate::time::now();
        let progress = one.account.convert(wanted).await?;
        context.progress(progress.checked, progress.total, "messages", one.name()).await?;
        if progress.is_finished {
            return Ok(progress);
        }

        // A batch runs on the account's own thread, whose priority must stay high.
        if context.running.services.shares.is_contended(one.account.id) {
            tokio::time::sleep(started.elapsed()).await;
        }
    }
}

fn summarize(user: &str, progress: ConversionProgress) -> UserOutcome {
    let ConversionProgress { total, converted, bytes, unreadable, unknown_files, .. } = progress;
    let mut text = format!(
        "{user}: {converted} of {total} converted, {bytes} bytes\n",
        total = counted(total, "message")
    );
    if !unreadable.is_empty() {
        text += &format!(
            "{user}: {} missing or damaged, so the old files are kept: see `roost verify {user}`\n",
            counted_as(unreadable.len(), "message is", "messages are")
        );
    }
    if unknown_files > 0 {
        text += &format!(
            "{user}: the account lacks {} of the old Maildir: use `roost save`\n",
            counted(unknown_files, "file")
        );
    }

    let exit =
        if unreadable.is_empty() && unknown_files == 0 { Exit::Ok } else { Exit::Error(ErrorKind::Data) };
    UserOutcome {
        text,
        exit,
        value: json!({ "messages": total, "converted": converted, "bytes": bytes, "unreadable": unreadable, "unknown_files": unknown_files }),
    }
}

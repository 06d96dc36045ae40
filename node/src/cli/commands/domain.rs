//! `roost domain rename|delete` changes each account of a domain.

use clap::{Args, Subcommand};
use serde_json::json;

use crate::admin::domains::{DeleteDomain, DomainAccount, DomainReport, RenameDomain};
use crate::admin::{AdminError, SiteOperation as _};
use crate::cli::exit::Exit;
use crate::cli::output::Context;

#[derive(Debug, Subcommand)]
pub(crate) enum DomainCommand {
    /// Rename each account of a domain, at all sites
    ///
    /// This is `account rename` for each account. Their files move once the user database has the new names. The
    /// command can be repeated after a failure.
    Rename(RenameArgs),
    /// Delete each account of a domain with all its mail, at all sites
    ///
    /// This is `account delete` for each account. Accounts under a legal hold or a retention period are named and
    /// stay, and the command then exits with 77.
    Delete(DeleteArgs),
}

#[derive(Debug, Args)]
pub(crate) struct RenameArgs {
    old: String,
    new: String,
    /// Only show what would be renamed, and what would be refused
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    domain: String,
    /// Confirm that the mail should be deleted
    #[arg(long, required_unless_present = "dry_run")]
    yes: bool,
    /// Destroy the mail at once, although mail.keep_deleted is set
    #[arg(long)]
    now: bool,
    /// Only show what would be deleted, and what would be refused
    #[arg(long)]
    dry_run: bool,
}

pub(crate) async fn run(context: &Context, command: DomainCommand) -> Result<Exit, AdminError> {
    let report = match command {
        DomainCommand::Rename(RenameArgs { old, new, dry_run }) => {
            RenameDomain { old, new, dry_run }.run(context).await?
        }
        DomainCommand::Delete(DeleteArgs { domain, dry_run, now, .. }) => {
            DeleteDomain { domain, dry_run, now }.run(context).await?
        }
    };
    context.respond(text(&report), json!(report)).await?;
    report.check().map(|()| Exit::Ok)
}

fn text(report: &DomainReport) -> String {
    let verb = if report.dry_run { "would be" } else { "is" };
    let mut text = String::new();
    for DomainAccount { user, new_name } in &report.accounts {
        text += &match new_name {
            Some(new_name) => format!("{user} {verb} renamed to {new_name}\n"),
            None => format!("{user} {verb} deleted\n"),
        };
    }
    text.extend(
        report
            .aliases
            .iter()
            .map(|name| format!("{name} leads to an account of another domain, which stays\n")),
    );
    text.extend(report.pending_sites.iter().map(|site| format!("site {site} follows as soon as it can\n")));

    if report.accounts.is_empty() && report.problems.is_empty() {
        text += "No account is left in this domain.\n";
    } else if report.dry_run {
        text += "This was a dry run: nothing has changed.\n";
    } else if report.accounts.iter().any(|account| account.new_name.is_some()) {
        text += "Give the users their new names. Then run `roost account relocate -A` at each site before you remove the old \
                 directory.\n";
    }
    text
}

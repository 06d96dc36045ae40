//! `roost site claim` makes a copy of a site the live one. `roost objects claim` is its earlier name.

use clap::Subcommand;
use model::count::counted;

use crate::admin::site_claim::{ClaimSite, SiteClaimed};
use crate::admin::{AdminError, ErrorKind};
use crate::cli::exit::Exit;
use crate::cli::output::Context;

#[derive(Debug, Subcommand)]
pub(crate) enum SiteCommand {
    /// Make this copy of the site the live one
    ///
    /// A copy of a site's files, and a site from `roost init --from-backup`, keep away from the peer sites, the backups,
    /// the bucket and the further volumes. Run this after a move to new disks, a restore or a reset, when `roost check`
    /// asks for it. Never run it in a test copy: its changes would then reach the live mail.
    Claim {
        /// Confirm that no other copy of this site is live
        #[arg(long, required = true)]
        yes: bool,
    },
}

pub(crate) async fn run(
    context: &Context,
    SiteCommand::Claim { .. }: SiteCommand,
) -> Result<Exit, AdminError> {
    let text = |SiteClaimed { removed }: &SiteClaimed| match removed {
        0 => "this is the live site\n".to_owned(),
        _ => format!(
            "this is the live site; removed {removed} of deleted accounts\n",
            removed = counted(removed, "object")
        ),
    };
    context.on_site(ClaimSite, text).await
}

pub(crate) async fn run_for_objects(context: &Context, command: SiteCommand) -> Result<Exit, AdminError> {
    let running = &context.running;
    let is_needed = running.claim.is_copy() || running.services.backups.is_unclaimed();
    if running.config.mail.objects.url.is_none() && !is_needed {
        return Err(AdminError::new(ErrorKind::Config, "mail.objects.url is not set"));
    }
    run(context, command).await
}

//! `roost objects claim` takes the bucket over from a copy of the site that is gone.

use clap::Subcommand;

use crate::admin::AdminError;
use crate::admin::objects::{ClaimObjects, ObjectsClaimed};
use crate::cli::exit::Exit;
use crate::cli::output::Context;

#[derive(Debug, Subcommand)]
pub(crate) enum ObjectsCommand {
    /// Make this the copy of the site that may delete its objects
    ///
    /// Run it after the site's volume was restored, moved or reset, or if `roost check` asks for it.
    /// Never run it in a test copy: that would delete the objects which only the live site knows.
    Claim {
        /// Confirm that no other copy of this site uses the bucket
        #[arg(long, required = true)]
        yes: bool,
    },
}

pub(crate) async fn run(
    context: &Context,
    ObjectsCommand::Claim { .. }: ObjectsCommand,
) -> Result<Exit, AdminError> {
    let text = |ObjectsClaimed { removed }: &ObjectsClaimed| {
        format!(
            "this site has the claim to its objects; {removed} objects of deleted accounts were removed\n"
        )
    };
    context.on_site(ClaimObjects, text).await
}

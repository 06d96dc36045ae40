//! The options of the commands that cover all sites.

use clap::Args;

use crate::admin::AdminContext;

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct SitesArgs {
    /// Leave the peer sites out. Otherwise the command exits with 75 if one gives no complete answer
    #[arg(long)]
    this_site: bool,
    /// Name the site in the output, even if it has no peer
    #[arg(long, conflicts_with = "this_site")]
    all_sites: bool,
}

impl SitesArgs {
    pub(crate) fn covers_peers(self, context: &AdminContext) -> bool {
        context.covers_peers((self.this_site || self.all_sites).then_some(self.all_sites))
    }
}

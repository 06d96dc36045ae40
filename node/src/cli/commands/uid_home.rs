//! `roost replication home` moves the assignment of an account's UIDs to another site.

use account::api::HomesMoved;
use account::handle::AccountHandle;
use clap::Args;
use futures::FutureExt as _;
use model::count::counted_as;
use serde_json::json;

use crate::admin::AdminError;
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::per_user::{UserOutput, for_each_account};
use crate::cli::select_users::{UserPosition, UserSelector, resolve_users};
use crate::cli::target::CommandTarget;
use crate::cli::total::Total;

#[derive(Debug, Args)]
#[command(
    override_usage = "roost replication home [OPTIONS] <USER> <SITE>\n       roost replication home [OPTIONS] -A <SITE>"
)]
pub(crate) struct HomeArgs {
    #[command(flatten)]
    whom: UserSelector,
    /// The user, and the site that should take over assigning UIDs for the mailboxes whose home is this site
    #[arg(value_names = ["USER", "SITE"], num_args = 1..=2, required = true)]
    words: Vec<String>,
}

impl HomeArgs {
    pub(crate) fn target(&self) -> CommandTarget<'_> {
        CommandTarget::Chosen { selector: &self.whom, words: &self.words, place: UserPosition::First }
    }
}

pub(crate) async fn run(context: &Context, args: &HomeArgs) -> Result<Exit, AdminError> {
    let chosen = resolve_users(context, &args.whom, &args.words, UserPosition::First).await?;
    let [name] = &chosen.rest[..] else {
        return Err(AdminError::usage("specify the SITE that should assign UIDs to new messages"));
    };

    let replicator = &context.running.replicator;
    let name = name.clone();
    let Some(to) = replicator.slot_of(&name) else {
        return Err(AdminError::usage(format!("site {name} is not among [[replication.site]] here")));
    };
    if !replicator.may_be_home(to) {
        let why = format!("site {name} may not be home here (replication.site.may)");
        return Err(AdminError::usage(why));
    }

    let many = chosen.many;
    for_each_account(context, chosen.with_total(Total::Changes), |one| {
        let name = name.clone();
        async move {
            let HomesMoved { moved, staying } = one.account.move_homes(to).await?;
            let stay = match staying {
                0 => String::new(),
                _ => format!(
                    "; {staying} stay until all sites have heard that they are numbered here: try again"
                ),
            };
            let text = if many && moved == 0 && staying == 0 {
                String::new()
            } else {
                format!(
                    "{moved} numbered at site {name} from now on{stay}",
                    moved = counted_as(moved, "mailbox is", "mailboxes are")
                )
            };
            Ok(UserOutput { text, value: json!({ "site": name, "moved": moved, "staying": staying }) })
        }
        .boxed()
    })
    .await
}

//! `roost invite` prints a token for `roost join`.

use clap::{Args, ValueEnum};

use crate::admin::AdminError;
use crate::admin::invite::{Invite, Invitee};
use crate::cli::exit::Exit;
use crate::cli::output::Context;

/// Print a token with which a node, an arbiter, an edge or another site can join
///
/// The token works once, for that role. Whoever has the token of a node or a site can get all mail, so pass it on
/// like a password.
///
/// Before the site's first start, the command itself answers `roost join`, and ends when the token has been used.
#[derive(Debug, Args)]
pub(crate) struct InviteArgs {
    /// The role of the new machine
    role: Role,
    /// The name of the new site
    #[arg(required_if_eq("role", "site"))]
    name: Option<String>,
    /// Make the new site a standby
    #[arg(long, requires = "name")]
    standby: bool,
    /// The new site's replication.slot [default: the next free one]
    #[arg(long, requires = "name", value_name = "N")]
    slot: Option<u8>,
    /// How long the token is valid
    #[arg(long, value_name = "DURATION", default_value = "1h")]
    expires: String,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Role {
    Node,
    Arbiter,
    Edge,
    Site,
}

pub(crate) async fn run(context: &Context, args: InviteArgs) -> Result<Exit, AdminError> {
    context.on_site(operation(&args)?, |invitation| format!("{}\n", invitation.token)).await
}

pub(crate) fn operation(args: &InviteArgs) -> Result<Invite, AdminError> {
    let invitee = match (args.role, args.name.clone()) {
        (Role::Node, None) => Invitee::Node,
        (Role::Arbiter, None) => Invitee::Arbiter,
        (Role::Edge, None) => Invitee::Edge,
        (Role::Site, Some(name)) => Invitee::Site { name, slot: args.slot, is_standby: args.standby },
        (Role::Site, None) | (_, Some(_)) => {
            return Err(AdminError::usage("a site takes a name, and nothing else does"));
        }
    };

    let valid_s = model::period::parse(&args.expires).and_then(|period| i64::try_from(period.as_secs()).ok());
    let valid_s = valid_s.filter(|seconds| (1..=VALID_DAYS_MAX * 86_400).contains(seconds));
    let valid_s = valid_s.ok_or_else(|| {
        AdminError::usage(format!(
            "--expires takes a duration such as 30m or 2h, of at most {VALID_DAYS_MAX}d"
        ))
    })?;
    Ok(Invite { invitee, valid_s })
}

const VALID_DAYS_MAX: i64 = 90;

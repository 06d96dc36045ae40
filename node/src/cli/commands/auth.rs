//! `roost auth test` tries a login and explains the result.

use clap::{Args, Subcommand};

use super::lock;
use crate::admin::AdminError;
use crate::admin::login::{AcceptedLogin, TestLogin};
use crate::cli::exit::Exit;
use crate::cli::output::Context;

#[derive(Debug, Subcommand)]
pub(crate) enum AuthCommand {
    /// Test a user's password; without PASSWORD, prompt for it or read it from standard input
    Test(TestArgs),
}

#[derive(Debug, Args)]
pub(crate) struct TestArgs {
    #[arg(value_name = "USER")]
    pub(crate) user: String,
    #[arg(value_name = "PASSWORD")]
    pub(crate) password: Option<String>,
}

pub(crate) async fn test(context: &Context, args: &TestArgs) -> Result<Exit, AdminError> {
    let Some(password) = &args.password else { return Err(AdminError::usage("no password was given")) };
    let text = |AcceptedLogin { user, home, owner, .. }: &AcceptedLogin| {
        let place = match owner {
            Some(node) => format!("the account is at {}", lock::node_name(&context.running, *node)),
            None => "no node owns the account now".to_owned(),
        };
        format!("{user} may log in; home {home}; {place}\n")
    };
    context.on_site(TestLogin { user: args.user.clone(), password: password.clone() }, text).await
}

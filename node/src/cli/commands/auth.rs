//! `roost auth test` tries a login and explains the result.

use std::net::{IpAddr, Ipv4Addr};

use auth::{LoginContext, LoginOutcome, Password};
use clap::{Args, Subcommand};
use model::ownership::OwnerNode;
use model::user::account_id;
use serde_json::json;

use super::lock;
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::Context;
use crate::time;

/// The address that failed test logins are charged to. No real client has it, so a test never delays one.
const TEST_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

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

/// Builds the arguments of `auth test`, including the password.
pub(crate) fn test_arguments(user: &str, password: String, json: bool) -> Vec<String> {
    let mut words = vec!["auth".to_owned(), "test".to_owned()];
    words.extend(json.then(|| "--json".to_owned()));
    words.extend(["--".to_owned(), user.to_owned(), password]);
    words
}

pub(crate) async fn test(context: &Context, args: &TestArgs) -> Result<Exit, Failure> {
    let Some(password) = &args.password else { return Err(Failure::usage("no password was given")) };
    let services = &context.running.services;
    let facts = LoginContext::direct("auth-test", TEST_ADDRESS, true);
    let password = Password::new(password.as_str());
    let checked = services.auth.login(&args.user, &password, &facts, time::now()).await;
    let record = match checked.outcome {
        LoginOutcome::Ok(record) => record,
        LoginOutcome::BadCredentials => {
            let why = services.auth.explain_failure(&args.user, &facts).await;
            let why = why.map_err(Failure::try_again)?;
            return Err(Failure::new(Exit::NotPermitted, why));
        }
        LoginOutcome::Disabled => return Err(Failure::new(Exit::NotPermitted, "this user may not log in")),
        LoginOutcome::PlaintextForbidden => {
            return Err(Failure::new(Exit::NotPermitted, "plaintext passwords are not allowed here"));
        }
        LoginOutcome::TemporaryFailure(reason) => return Err(Failure::try_again(reason)),
    };
    let home = services.homes.home(&record).map_err(|error| Failure::new(Exit::Config, error.to_string()))?;
    let user = record.user.as_str();
    let owner = match services.router.owner(account_id(&record.account)) {
        OwnerNode::Local => Some(context.running.config.node.id),
        OwnerNode::Node(node) => Some(node),
        OwnerNode::Unowned => None,
    };
    let lives = owner.map_or_else(
        || "no node owns the account now".to_owned(),
        |node| format!("the account is at {}", lock::node_name(&context.running, node)),
    );
    let text = format!("{user} may log in; home {}; {lives}\n", home.display());
    let home = home.to_string_lossy();
    context.respond(text, json!({ "user": user, "home": home, "extra": record.extra, "owner": owner })).await
}

//! `roost auth` tries a login, shows what the user databases say, or empties their cache.

use clap::{Args, Subcommand};

use super::lock;
use crate::admin::AdminError;
use crate::admin::login::{
    AcceptedLogin, CacheFlushed, CheckLogin, ContactPassdbs, ContactedPassdbs, FlushAuthCache, FoundUsers,
    LoginProspect, LookUpUsers, TestLogin,
};
use crate::cli::exit::Exit;
use crate::cli::output::Context;

#[derive(Debug, Subcommand)]
pub(crate) enum AuthCommand {
    /// Test a user's password; without PASSWORD, prompt for it or read it from standard input
    Test(TestArgs),
    /// Say what the passdbs know of a user's logins, without the password
    #[command(hide = true)]
    Check {
        #[arg(value_name = "USER")]
        user: String,
    },
    /// Send each passdb the login of a made-up user in this user's domain, and print the errors
    #[command(hide = true)]
    Contact {
        #[arg(value_name = "USER")]
        user: String,
    },
    /// Show a user's home and fields, or list the users that match a pattern
    Lookup(LookupArgs),
    /// Empty the cache of the user databases on all nodes of the site
    Flush,
}

#[derive(Debug, Args)]
pub(crate) struct LookupArgs {
    /// A user, or a pattern such as '*@example.org'
    #[arg(value_name = "USER")]
    pattern: String,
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

pub(crate) async fn check(context: &Context, user: &str) -> Result<Exit, AdminError> {
    let text = |prospect: &LoginProspect| format!("{}\n", prospect.reason.as_deref().unwrap_or("may log in"));
    context.on_site(CheckLogin { user: user.to_owned() }, text).await
}

pub(crate) async fn contact(context: &Context, user: &str) -> Result<Exit, AdminError> {
    let text = |reply: &ContactedPassdbs| reply.failures.iter().map(|one| format!("{}\n", one.why)).collect();
    context.on_site(ContactPassdbs { user: user.to_owned() }, text).await
}

pub(crate) async fn lookup(context: &Context, args: &LookupArgs) -> Result<Exit, AdminError> {
    let text = |found: &FoundUsers| {
        let mut text = String::new();
        for (user, fields) in &found.users {
            text += &format!("{user}\n");
            text.extend(fields.iter().map(|(name, value)| format!("  {name}: {value}\n")));
        }
        text
    };
    context.on_site(LookUpUsers { pattern: args.pattern.clone() }, text).await
}

pub(crate) async fn flush(context: &Context) -> Result<Exit, AdminError> {
    let text = |flushed: &CacheFlushed| format!("{} cache entries flushed\n", flushed.entries);
    context.on_site(FlushAuthCache, text).await
}

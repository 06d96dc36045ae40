//! `roost password add|list|revoke` manages a user's app passwords.

use auth::app_password::SERVICES;
use clap::Subcommand;

use crate::admin::AdminError;
use crate::admin::passwords::{
    AddPassword, ListPasswords, PasswordEntry, PasswordRevoked, PasswordsForLogin, RevokePassword,
    parse_label,
};
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::table::table;
use crate::time::format;

#[derive(Debug, Subcommand)]
pub(crate) enum PasswordCommand {
    /// Create an app password and print it; it cannot be shown again
    Add {
        user: String,
        /// A name for the password, such as the device that uses it
        #[arg(value_parser = parse_label)]
        label: String,
        /// Accept the password only for these services
        #[arg(long, value_delimiter = ',', value_parser = SERVICES)]
        services: Vec<String>,
        /// A duration such as 90d, or a date such as 2030-01-31
        #[arg(long, value_name = "WHEN")]
        expires: Option<String>,
    },
    /// List a user's app passwords
    List {
        user: String,
        /// Print the stored form of the passwords, for a node that checks a login
        #[arg(long, hide = true)]
        for_login: bool,
    },
    /// Delete an app password and end its sessions, at all sites
    Revoke { user: String, label: String },
}

impl PasswordCommand {
    pub(crate) fn user(&self) -> &str {
        let (Self::Add { user, .. } | Self::List { user, .. } | Self::Revoke { user, .. }) = self;
        user
    }
}

pub(crate) async fn run(context: &Context, command: PasswordCommand) -> Result<Exit, AdminError> {
    match command {
        PasswordCommand::Add { user, label, services, expires } => {
            let add = AddPassword { label, services, expires };
            context.on_account(&user, add, |new| format!("{}\n", new.password)).await
        }
        PasswordCommand::Revoke { user, label } => {
            let revoke = RevokePassword { label };
            context.on_account(&user, revoke, revoked_text).await
        }
        PasswordCommand::List { user, for_login: true } => {
            context.on_account(&user, PasswordsForLogin, |_| String::new()).await
        }
        PasswordCommand::List { user, for_login: false } => {
            context.on_account(&user, ListPasswords, |entries| list_text(entries)).await
        }
    }
}

fn revoked_text(PasswordRevoked { revoked, pending_sites }: &PasswordRevoked) -> String {
    let mut text = format!("{revoked} revoked\n");
    for site in pending_sites {
        text += &format!("site {site} still accepts it, until replication reaches that site\n");
    }
    text
}

fn list_text(entries: &[PasswordEntry]) -> String {
    let row = |entry: &PasswordEntry| {
        let services = if entry.services.is_empty() { "all".to_owned() } else { entry.services.join(",") };
        let expires = entry.expires.map_or_else(|| "never".to_owned(), format::text);
        [entry.label.clone(), services, format::text(entry.created), expires]
    };
    table(["LABEL", "SERVICES", "CREATED", "EXPIRES"], &entries.iter().map(row).collect::<Vec<_>>())
}

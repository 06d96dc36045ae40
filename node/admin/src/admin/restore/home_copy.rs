//! Restores from a copy of a home, Roost's or Dovecot's. It has no ids to go by, so dsync compares the mail itself.

use std::collections::HashSet;

use auth::UserRecord;
use dsync::DsyncMode;
use dsync::report::MailboxDisposition;
use dsync::run::SyncJob;

use super::at_owner::RestoreAccount;
use super::remainder::subfolder_notes;
use super::report::{AccountRestored, RestoreReport};
use super::{Restore, RestoreOptions};
use crate::admin::sync::{self, SyncAccount};
use crate::admin::users::UserLookup;
use crate::admin::{AdminContext, AdminError};

impl Restore {
    pub(super) async fn restore_home_copies(
        &self,
        context: &AdminContext,
        report: &mut RestoreReport,
    ) -> Result<(), AdminError> {
        let users = match &self.user {
            Some(user) => vec![user.clone()],
            None => self.users_with_own_paths(context).await?,
        };

        let operation = RestoreAccount { options: self.options.clone(), backup: None, generation: None };
        let mut visited = HashSet::new();
        for (done, name) in (1..).zip(&users) {
            let result = match context.target(name, UserLookup::Current).await {
                // The user database also lists aliases.
                Ok(user) if !visited.insert(user.record.account.clone()) => continue,
                Ok(user) => context.at_owner(&user, &operation).await,
                Err(error) => Err(error),
            };
            self.record(report, name, result)?;
            context.progress(done, users.len() as u64, "accounts", "restore").await?;
        }
        Ok(())
    }

    /// Fails if two users would get the mail of one copy.
    async fn users_with_own_paths(&self, context: &AdminContext) -> Result<Vec<String>, AdminError> {
        let listing = context.listing("", None).await;
        if let Some(failure) = listing.failure {
            return Err(failure);
        }

        let path = self.options.from.as_deref().unwrap_or_default();
        let domains: HashSet<_> = listing.users.iter().map(|listed| listed.user.domain()).collect();
        let names_user = path.contains("{user}")
            || path.contains("{local}") && (path.contains("{domain}") || domains.len() == 1);
        if !names_user {
            return Err(AdminError::usage("with -A, --from needs {user}, or {domain} and {local}"));
        }
        Ok(listing.users.iter().map(|listed| listed.user.to_string()).collect())
    }
}

pub(super) async fn restore(
    context: &AdminContext,
    user: &UserRecord,
    path: &str,
    options: &RestoreOptions,
) -> Result<AccountRestored, AdminError> {
    let source = SyncAccount {
        with: path.to_owned(),
        only: options.mailbox.clone(),
        import_query: if options.into.is_some() { vec!["all".to_owned()] } else { Vec::new() },
        import_into: options.into.clone(),
        import_subscribe: true,
        ..SyncAccount::default()
    };
    let one = context.open(user).await?;
    let job = SyncJob { is_dry: options.dry_run, ..sync::job(context, &one, &source, DsyncMode::Sync)? };
    let synced = sync::run(context, &one, &job).await?;

    let mut report = AccountRestored {
        user: one.name().to_owned(),
        messages: synced.messages,
        elsewhere: synced.elsewhere,
        ..AccountRestored::default()
    };
    let left_out = synced.mailboxes.iter().filter(|mailbox| mailbox.state == MailboxDisposition::LeftOut);
    report.notes = subfolder_notes(options, left_out.map(|mailbox| mailbox.name.as_str()));
    for mailbox in synced.mailboxes {
        report.problems.extend(mailbox.troubles.iter().map(|trouble| format!("{}: {trouble}", mailbox.name)));
        report.mailboxes += u64::from(mailbox.state == MailboxDisposition::New);
        if mailbox.state != MailboxDisposition::LeftOut {
            report.added.insert(mailbox.name, mailbox.messages.into());
        }
    }

    // The copy may stand in for a backup that has become unreadable.
    if !options.is_partial() && !options.dry_run {
        one.account.remove_restore_mark().await.map_err(AdminError::try_again)?;
    }
    Ok(report)
}

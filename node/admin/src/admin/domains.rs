//! Renames or deletes each account of a domain.
//!
//! Invariants:
//! - One account's failure does not stop the others, and a repeat does only what is left.
//! - An account whose own name is in another domain is not touched, even if an alias in this one leads to it.

use std::collections::BTreeSet;

use async_trait::async_trait;
use auth::UserName;
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use model::count::counted_as;
use model::user_pattern::ascii_domain;
use serde::Serialize;

use super::deletion::{CheckDeletion, DeleteAccount};
use super::rename::RenameAccount;
use super::users::{TargetUser, UserLookup};
use super::{AdminContext, AdminError, ErrorKind, SiteOperation};

/// A rename in a cluster waits some seconds for the other nodes.
const ACCOUNTS_AT_ONCE: usize = 32;

#[derive(Serialize)]
pub struct RenameDomain {
    pub old: String,
    pub new: String,
    pub dry_run: bool,
}

#[derive(Serialize)]
pub struct DeleteDomain {
    pub domain: String,
    pub dry_run: bool,
    pub now: bool,
}

#[derive(Default, Serialize)]
pub struct DomainReport {
    pub dry_run: bool,
    pub accounts: Vec<DomainAccount>,
    /// The names that lead to accounts of other domains.
    pub aliases: Vec<String>,
    /// The accounts that were refused or have failed.
    pub problems: Vec<String>,
    /// The sites that will follow as soon as they can.
    pub pending_sites: BTreeSet<String>,
    #[serde(skip)]
    failure: Option<ErrorKind>,
}

#[derive(Serialize)]
pub struct DomainAccount {
    pub user: String,
    /// Null for a deletion.
    pub new_name: Option<String>,
}

enum Outcome {
    Changed {
        new_name: Option<String>,
        pending_sites: Vec<String>,
    },
    OtherDomain,
    /// The account is changed under another of its names, or was changed before.
    Nothing,
}

type Step<'a> = &'a (dyn Fn(TargetUser) -> BoxFuture<'a, Result<Outcome, AdminError>> + Sync);

#[async_trait]
impl SiteOperation for RenameDomain {
    type Reply = DomainReport;
    const COMMAND: &str = "domain rename";
    const OPERANDS: &[&str] = &["old", "new"];

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let new = parse_domain(&self.new)?;
        if new == parse_domain(&self.old)? {
            return Err(AdminError::usage("the new domain is the same as the old one"));
        }

        let rename = |user: TargetUser| {
            let local = user.name.split('@').next().unwrap_or_default();
            let operation = RenameAccount { new_name: format!("{local}@{new}"), dry_run: self.dry_run };
            async move {
                let renamed = context.at_owner(&user, &operation).await?;
                Ok(Outcome::Changed {
                    new_name: Some(renamed.new_name),
                    pending_sites: renamed.pending_sites,
                })
            }
            .boxed()
        };
        let report = for_each_account(context, &self.old, Some(&new), &rename).await?;
        Ok(DomainReport { dry_run: self.dry_run, ..report })
    }
}

#[async_trait]
impl SiteOperation for DeleteDomain {
    type Reply = DomainReport;
    const COMMAND: &str = "domain delete --yes";
    const OPERANDS: &[&str] = &["domain"];

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let delete = |user: TargetUser| {
            async move {
                let deleted = if self.dry_run {
                    context.at_owner(&user, &CheckDeletion { now: self.now }).await?
                } else {
                    context.at_owner(&user, &DeleteAccount { now: self.now }).await?
                };
                Ok(Outcome::Changed { new_name: None, pending_sites: deleted.pending_sites })
            }
            .boxed()
        };
        let report = for_each_account(context, &self.domain, None, &delete).await?;
        Ok(DomainReport { dry_run: self.dry_run, ..report })
    }
}

impl DomainReport {
    /// Fails with all problems, one on each line.
    pub fn check(&self) -> Result<(), AdminError> {
        let Some(kind) = self.failure else { return Ok(()) };
        let count = self.problems.len();
        Err(AdminError::new(
            kind,
            format!(
                "{}:\n{}",
                counted_as(count, "account stays as it is", "accounts stay as they are"),
                self.problems.join("\n")
            ),
        ))
    }

    fn record(&mut self, name: &UserName, outcome: Result<Outcome, AdminError>) {
        match outcome {
            Ok(Outcome::Changed { new_name, pending_sites }) => {
                self.accounts.push(DomainAccount { user: name.to_string(), new_name });
                self.pending_sites.extend(pending_sites);
            }
            Ok(Outcome::OtherDomain) => self.aliases.push(name.to_string()),
            Ok(Outcome::Nothing) | Err(AdminError { kind: ErrorKind::NoUser, .. }) => {}
            Err(error) => {
                self.failure.get_or_insert(error.kind);
                self.problems.push(error.for_user(name.as_str()).message);
            }
        }
    }
}

fn parse_domain(typed: &str) -> Result<String, AdminError> {
    let name = UserName::parse(&format!("a@{}", typed.trim().trim_start_matches('@')), None).ok();
    let domain = name.as_ref().and_then(UserName::domain).filter(|domain| !domain.contains(['*', '?']));
    domain.map(str::to_owned).ok_or_else(|| AdminError::usage(format!("{typed:?} is not a domain")))
}

/// `moved_to` is the domain to which the operator may have moved homes already.
async fn for_each_account<'a>(
    context: &'a AdminContext,
    typed: &str,
    moved_to: Option<&str>,
    step: Step<'a>,
) -> Result<DomainReport, AdminError> {
    let domain = ascii_domain(&parse_domain(typed)?);
    let is_inside = |name: &UserName| name.domain().is_some_and(|own| ascii_domain(own) == domain);
    let names = names_in(context, &is_inside).await?;
    if names.is_empty() {
        return Err(AdminError::new(
            ErrorKind::NoUser,
            format!("no user or account is in the domain {typed}"),
        ));
    }

    let total = names.len() as u64;
    let is_inside = &is_inside;
    let attempt = |name: UserName| {
        async move {
            let outcome = match context.target(name.as_str(), UserLookup::Current).await {
                Ok(user) if user.record.user == name => step(user).await,
                Ok(user) if is_moved(context, &user, &name, moved_to) => step(user).await,
                Ok(user) if is_inside(&user.record.user) => Ok(Outcome::Nothing),
                Ok(_) => Ok(Outcome::OtherDomain),
                Err(error) => Err(error),
            };
            (name, outcome)
        }
        .boxed()
    };
    let mut outcomes = futures::stream::iter(names).map(attempt).buffered(ACCOUNTS_AT_ONCE);

    let mut report = DomainReport::default();
    let mut done = 0;
    while let Some((name, outcome)) = outcomes.next().await {
        report.record(&name, outcome);
        done += 1;
        context.progress(done, total, "accounts", typed).await?;
    }
    Ok(report)
}

/// Whether the account still has this name, but is already served under the same one in the new domain.
fn is_moved(context: &AdminContext, user: &TargetUser, name: &UserName, moved_to: Option<&str>) -> bool {
    let record = context.running.services.directory.catalog.read().entry(&user.record.account).record;
    record.name() == name && user.record.user.local() == name.local() && user.record.user.domain() == moved_to
}

/// The names of the users and of the accounts, including those that are served under an alias, and those that a rename
/// has freed. An incomplete list is an error, because the operator may go on to remove the domain's directory.
async fn names_in(
    context: &AdminContext,
    is_inside: &(dyn Fn(&UserName) -> bool + Sync),
) -> Result<BTreeSet<UserName>, AdminError> {
    let services = &context.running.services;
    context.running.replicator.await_catalogs().await.map_err(AdminError::try_again)?;
    services.lifecycle.searched_homes().await;
    services.lifecycle.refresh_catalog().await.map_err(AdminError::try_again)?;

    let listing = context.listing("", None).await;
    if let Some(failure) = listing.failure {
        return Err(failure);
    }

    let mut names = BTreeSet::new();
    for listed in listing.users {
        let record = services.directory.catalog.read().entry(&listed.account).record;
        names.extend([record.name().clone(), listed.user].into_iter().filter(is_inside));
    }
    names.extend(services.directory.catalog.read().renamed_names().filter(|name| is_inside(name)).cloned());
    Ok(names)
}

//! Tells other programs about an account's usage: a dictionary, `maildirsize` and the warning commands.
//!
//! Nothing here waits for them. A warning runs only at the site where the change was made.

use std::sync::Arc;

use account::snapshot::quota::{QuotaAmount, QuotaLimits, QuotaRoot};
use auth::Unavailable;
use config::{QuotaResource, QuotaWarning};
use nfs_compat::{Fs, IdentityFs};
use store::dovecot::MaildirQuota;
use store::paths::Home;
use tokio::runtime::Handle;
use userdb::dict::{Dict, DictUser};

use crate::accounts::Account;
use crate::integrations::dicts::{Dicts, QueuedDict};
use crate::integrations::programs::Programs;

pub struct UsageReports {
    dict: Option<Arc<QueuedDict>>,
    maildirsize: Option<Arc<QueuedDict>>,
    pub(in crate::accounts) warnings: Vec<QuotaWarning>,
    programs: Arc<Programs>,
    runtime: Handle,
}

impl UsageReports {
    /// Returns `None` if the configuration asks for no report. Adds its own queue to `dicts`.
    pub fn new(
        config: &config::Quota,
        dicts: &mut Dicts,
        fs: &Arc<dyn Fs>,
        programs: Programs,
        jobs: &jobs::Runner,
    ) -> Option<Self> {
        let dict = config.report_to.as_ref().and_then(|name| dicts.get(name)).cloned();
        let maildirsize = config
            .maildirsize
            .then(|| QueuedDict::start("maildirsize", Arc::new(MaildirFiles(Arc::clone(fs))), jobs));
        dicts.extend(maildirsize.clone().map(|queue| ("quota.maildirsize".to_owned(), queue)));
        let is_needed = dict.is_some() || maildirsize.is_some() || !config.warning.is_empty();
        is_needed.then(|| Self {
            dict,
            maildirsize,
            warnings: config.warning.to_vec(),
            programs: Arc::new(programs),
            runtime: Handle::current(),
        })
    }
}

impl Account {
    pub fn dict_user(&self) -> DictUser {
        let identity = self.shared.directory.owners.known(self.id);
        DictUser { name: self.user.clone(), home: self.location.home.clone(), identity }
    }

    /// Reports the usage even if it has not changed, because the receiver may have lost it.
    pub fn report_usage_again(&self) {
        *self.quota.reported.lock() = None;
        self.report_usage();
    }

    /// Reports the published usage if it or the limits have changed.
    pub(in crate::accounts) fn report_usage(&self) {
        let Some(reports) = &self.shared.usage_reports else { return };
        let mut reported = self.quota.reported.lock();
        let quota = self.quota.limits.current();
        let Some(used) = self.snapshot().map(|snapshot| quota.used(&snapshot)) else { return };
        let limits = MaildirQuota { bytes: quota.bytes.unwrap_or(0), messages: quota.messages.unwrap_or(0) };
        if reported.replace((used, limits)) == Some((used, limits)) {
            return;
        }

        if let Some(dict) = &reports.dict {
            let pairs = [("priv/quota/storage", used.bytes), ("priv/quota/messages", used.messages)];
            dict.set(self.dict_user(), pairs.map(|(key, value)| (key.to_owned(), value.to_string())).into());
        }
        if let Some(files) = &reports.maildirsize {
            files.set(
                self.dict_user(),
                vec![("maildirsize".to_owned(), format!("{limits}\n{} {}\n", used.bytes, used.messages))],
            );
        }
    }

    /// The published usage, if there are warnings that it could trigger.
    pub(in crate::accounts) fn usage_for_warnings(&self) -> Option<QuotaAmount> {
        self.shared.usage_reports.as_ref().filter(|reports| !reports.warnings.is_empty())?;
        Some(self.quota.limits.current().used(&*self.snapshot()?))
    }

    /// Runs the first warning whose threshold lies between `before` and the published usage.
    pub(in crate::accounts) fn run_warning(&self, before: QuotaAmount) {
        let Some((reports, after)) = self.shared.usage_reports.as_ref().zip(self.usage_for_warnings()) else {
            return;
        };

        let is_crossed =
            |warning: &&QuotaWarning| crossed_root(warning, &self.quota.limits, before, after).is_some();
        if let Some(warning) = reports.warnings.iter().find(is_crossed) {
            tracing::info!(
                user = self.user,
                percent = warning.percent,
                below = warning.below,
                "quota warning"
            );

            let programs = Arc::clone(&reports.programs);
            let command = warning.command.clone();
            let user = self.dict_user();
            reports.runtime.spawn(async move { programs.run_configured(&command, &user, b"").await });
        }
    }
}

/// The first root in which the account's change of usage crosses the warning's threshold.
pub(in crate::accounts) fn crossed_root(
    warning: &QuotaWarning,
    limits: &QuotaLimits,
    before: QuotaAmount,
    after: QuotaAmount,
) -> Option<QuotaRoot> {
    let is_crossed = |(before, after): &(QuotaRoot, QuotaRoot)| {
        [before, after].map(|root| has_reached(warning, root)) == [warning.below, !warning.below]
    };
    limits.roots(before).zip(limits.roots(after)).find(is_crossed).map(|(_, after)| after)
}

fn has_reached(warning: &QuotaWarning, root: &QuotaRoot) -> bool {
    let (used, limit) = match warning.resource {
        QuotaResource::Storage => (root.used.bytes, root.bytes),
        QuotaResource::Messages => (root.used.messages, root.messages),
    };
    limit.is_some_and(|limit| used >= super::percent(limit, warning.percent.into()))
}

/// A write-only dictionary whose keys are files in the user's Maildir.
struct MaildirFiles(Arc<dyn Fs>);

impl Dict for MaildirFiles {
    fn get(&self, _: &DictUser, _: &str) -> Result<Option<String>, Unavailable> {
        Ok(None)
    }

    fn set(&self, user: &DictUser, pairs: &[(String, String)]) -> Result<(), Unavailable> {
        let unavailable = |error: nfs_compat::Error| Unavailable(error.to_string());
        let fs = IdentityFs::wrap(Arc::clone(&self.0), user.identity.clone());
        let home = Home::recognise(&*fs, &user.home).map_err(unavailable)?;
        if !home.has_maildir() {
            return Ok(());
        }

        for (name, text) in pairs {
            nfs_compat::publish(&*fs, home.maildir(), name, text.as_bytes()).map_err(unavailable)?;
        }
        Ok(())
    }
}

//! Looks the first users up as a node would. A database can return what no setting shows.

use std::collections::BTreeMap;
use std::sync::Arc;

use auth::passdb::{NoStorage, PasswdFile, has_unenforced_restriction, is_known_field};
use auth::{Authenticator, PassdbOptions, Unavailable, UserName, UserRange, UserRecord};
use config::{Config, MailLocation};
use nfs_compat::DiskFs;

use crate::{Finding, Impact, read_file};

const USERS_MAX: usize = 20;
const NOBODY: &str = "roost-probe@roost.invalid";
/// The starts of the fields that override one of Dovecot's settings in a way that users notice.
const SETTINGS: [&str; 7] = ["namespace", "mailbox", "mail_plugins", "mail_crypt", "sieve_", "pop3_", "acl_"];

pub(crate) struct Trial {
    auth: Authenticator,
    /// The findings for lines that cannot be used, whose users are not listed.
    broken_files: Vec<Finding>,
    /// The SCRAM mechanisms that Dovecot has offered.
    scram: Vec<&'static str>,
}

impl Trial {
    /// `None` if a database cannot be opened here, which has its own finding or needs a node.
    pub(crate) fn open(config: &Config) -> Option<Self> {
        let open = |source: &_| userdb::open(source, &read_file, None).map_err(Into::into);
        let options = config.auth_options([0; 32]);
        let broken_files = broken_files(&options);
        let auth = Authenticator::new(options, Arc::new(DiskFs::new()), Arc::new(NoStorage), &open).ok()?;
        let scram = config
            .auth
            .mechanisms
            .iter()
            .map(|mechanism| mechanism.name())
            .filter(|name| name.starts_with("SCRAM"));
        Some(Self { auth, broken_files, scram: scram.collect() })
    }

    /// Adds the users whom it finds to `found`.
    pub(crate) async fn run(self, found: &mut Vec<UserRecord>) -> Vec<Finding> {
        let mut users = self.try_users(found).await;
        if let Err(why) = self.auth.recipient(NOBODY, None, "lmtp").await {
            let text = format!("mail for an unknown name is deferred, and does not bounce at once: {why}");
            users.push(Finding::new(Impact::Note, "userdb", text));
        }

        let offered = self.auth.mechanisms(true, true);
        let lost = self.scram.iter().filter(|name| !offered.contains(name)).map(|name| {
            let text = "it is not offered while any user's stored password does not support it";
            Finding::new(Impact::Unsupported, &format!("auth_mechanisms: {name}"), text)
        });
        [users, lost.collect(), self.broken_files].concat()
    }

    /// Returns each fault once, with the first user who has it.
    async fn try_users(&self, found: &mut Vec<UserRecord>) -> Vec<Finding> {
        let listed = self.auth.users_in(UserRange::after("", USERS_MAX)).await;
        let cause = listed.as_ref().err().map(|why| format!(" ({why})")).unwrap_or_default();
        let users = listed.unwrap_or_default();
        if users.is_empty() {
            let text = format!(
                "no user was tried, because none can be listed{cause}; name some to `roost rehearse`"
            );
            return vec![Finding::new(Impact::Note, "userdb", text)];
        }

        let mut first_users = BTreeMap::new();
        for listed in users {
            let faults = self
                .faults(&listed.user, found)
                .await
                .unwrap_or_else(|why| vec![format!("the lookup fails: {why}")]);
            for fault in faults {
                first_users.entry(fault).or_insert_with(|| format!("user {}", listed.user));
            }
        }
        first_users.into_iter().map(|(fault, user)| Finding::new(Impact::Unsupported, &user, fault)).collect()
    }

    async fn faults(&self, user: &UserName, found: &mut Vec<UserRecord>) -> Result<Vec<String>, Unavailable> {
        let mut faults = Vec::new();
        if let Some(entry) = self.auth.login_entry(user).await?.filter(has_unenforced_restriction) {
            faults.push(format!("logins are refused: {}", entry.refusal.unwrap_or_default()));
        }

        let Some(record) = self.auth.lookup(user.as_str()).await? else { return Ok(faults) };
        if let Some(Err(why)) = record.mail.as_deref().map(MailLocation::of_user) {
            faults.push(format!("the account does not open: {why}"));
        }
        for key in record.extra.keys().filter(|key| !is_known_field(key)) {
            let setting = key.trim_start_matches("userdb_");
            if SETTINGS.iter().any(|start| setting.starts_with(start)) {
                faults.push(format!("the field {key} is ignored, so the user gets the common setting"));
            }
        }
        found.push(record);
        Ok(faults)
    }
}

fn broken_files(options: &auth::Options) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (driver, _) in options.passdbs.iter().chain(&options.masters) {
        if let PassdbOptions::PasswdFile(file) = driver
            && let Ok(audit) =
                PasswdFile::audit(file, options.default_realm.as_deref(), &DiskFs::new(), |_| Vec::new())
            && audit.locked_out > 0
        {
            let text = format!(
                "{} of its users cannot log in; `roost config check` names their lines",
                audit.locked_out
            );
            findings.push(Finding::new(Impact::Unsupported, &file.path.to_string_lossy(), text));
        }
    }
    findings
}

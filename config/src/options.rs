//! Converts the `[auth]` section into the options of the `auth` crate.

use auth::passdb::{DatabaseRules, ExternalDriver, ExternalOptions, LookupPurpose, SecretText};
use auth::variables::Template;
use auth::{PassdbOptions, PasswdFileOptions, PenaltyOptions, StaticPassdbOptions};

use crate::sections::{Auth, PassdbEntry};
use crate::value::{Driver, Mechanism, Plaintext};

/// The PAM service of a passdb that names none.
pub const PAM_SERVICE: &str = "roost";

/// Tells the drivers for system users that the node can use each user's own home.
pub const OWN_UIDS_SETTING: &str = "roost_own_uids";

impl crate::Config {
    /// Builds the options of `auth`. The node stores `decoy_secret` in its state directory. A static passdb is left out
    /// unless its password is inline, so the caller reads that first.
    pub fn auth_options(&self, decoy_secret: [u8; 32]) -> auth::Options {
        let mut options = self.auth.options(decoy_secret);
        options.recipient_format = self.lmtp.username_format.as_deref().and_then(Template::of_user);
        if self.mail.owner == crate::FileOwner::RunAs {
            return options;
        }

        for (database, _) in options.passdbs.iter_mut().chain(&mut options.userdbs) {
            if let PassdbOptions::External(external) = database
                && matches!(external.driver, ExternalDriver::Pam | ExternalDriver::Passwd)
            {
                if external.settings.iter().all(|(key, _)| key != "first_valid_uid") {
                    let first = SecretText::Inline(self.mail.first_valid_uid.to_string());
                    external.settings.push(("first_valid_uid".to_owned(), first));
                }
                external.settings.push((OWN_UIDS_SETTING.to_owned(), SecretText::Inline("yes".to_owned())));
            }
        }
        options
    }
}

impl Auth {
    pub fn pam_services(&self) -> Vec<String> {
        let entries = self.passdb.iter().filter(|entry| entry.driver == Driver::Pam);
        entries.map(|entry| entry.service.as_deref().unwrap_or(PAM_SERVICE).to_owned()).collect()
    }

    pub fn has_system_users(&self) -> bool {
        self.passdb
            .iter()
            .chain(self.userdb.iter())
            .any(|entry| matches!(entry.driver, Driver::Pam | Driver::Passwd))
    }

    fn options(&self, decoy_secret: [u8; 32]) -> auth::Options {
        use LookupPurpose::{Password, User};
        let passdbs = |is_master, purposes| {
            self.passdb
                .iter()
                .filter(|entry| entry.master.unwrap_or(false) == is_master)
                .filter_map(|entry| Some((passdb(entry, purposes)?, rules(self, entry))))
                .collect()
        };

        let mut offered = mechanisms(&self.mechanisms);
        if self.passdb.iter().any(|entry| entry.driver == Driver::Oauth2)
            && !offered.iter().any(|one| one.is_bearer())
        {
            offered.extend(mechanisms(&BEARER));
        }

        auth::Options {
            passdbs: passdbs(false, if self.userdb.is_empty() { &[Password, User][..] } else { &[Password] }),
            masters: passdbs(true, &[Password]),
            public: Vec::new(),
            userdbs: self
                .userdb
                .iter()
                .filter_map(|entry| Some((passdb(entry, &[User])?, rules(self, entry))))
                .collect(),
            master_separator: self.master_separator.clone(),
            username_format: self.username_format.as_deref().and_then(|format| Template::parse(format).ok()),
            username_chars: self.username_chars.clone(),
            cache: self.cache,
            mechanisms: offered,
            default_realm: self.default_realm.clone(),
            plaintext_without_tls: match self.plaintext_without_tls {
                Plaintext::Never => auth::PlaintextPolicy::Never,
                Plaintext::Loopback => auth::PlaintextPolicy::Loopback,
                Plaintext::Trusted => auth::PlaintextPolicy::Trusted,
                Plaintext::Always => auth::PlaintextPolicy::Always,
            },
            penalty: PenaltyOptions {
                first: self.failure_delay,
                ceiling: self.failure_delay_max,
                forgive: self.failure_forgive,
                ..PenaltyOptions::default()
            },
            trusted_networks: self.trusted_networks.clone(),
            verifications_max: usize::try_from(self.hashes_max).unwrap_or(usize::MAX),
            decoy_secret,
            ..auth::Options::default()
        }
    }
}

const BEARER: [Mechanism; 2] = [Mechanism::OauthBearer, Mechanism::Xoauth2];

fn mechanisms(list: &[Mechanism]) -> Vec<auth::Mechanism> {
    list.iter().filter_map(|mechanism| auth::Mechanism::from_name(mechanism.name())).collect()
}

fn rules(auth: &Auth, entry: &PassdbEntry) -> DatabaseRules {
    let default: &[Mechanism] = if entry.driver == Driver::Oauth2 { &BEARER } else { &[] };
    DatabaseRules {
        mechanisms: mechanisms(entry.mechanisms.as_deref().unwrap_or(default)),
        deny: entry.deny == Some(true),
        continue_on_failure: entry.continue_on_failure == Some(true),
        unchecked_app_passwords: entry.unchecked_app_passwords == Some(true),
        check_user: entry.check_user == Some(true),
        username_filter: entry.username_filter.clone().unwrap_or_default(),
        local_hosts: auth.local_hosts.clone(),
        username_format: entry.username_format.as_deref().and_then(Template::of_user),
        default_fields: entry.default_fields.clone(),
        override_fields: entry.override_fields.clone(),
    }
}

/// Returns `None` for an incomplete entry, which `check` has already refused.
fn passdb(entry: &PassdbEntry, purposes: &'static [LookupPurpose]) -> Option<PassdbOptions> {
    let external = |driver| {
        Some(PassdbOptions::External(ExternalOptions {
            driver,
            purposes,
            dovecot_file: entry.dovecot_file.as_deref().map(Into::into),
            settings: settings(entry),
        }))
    };

    match entry.driver {
        Driver::Sql => external(ExternalDriver::Sql),
        Driver::Ldap => external(ExternalDriver::Ldap),
        Driver::Pam => external(ExternalDriver::Pam),
        Driver::Passwd => external(ExternalDriver::Passwd),
        Driver::Oauth2 => external(ExternalDriver::Oauth2),
        Driver::Http => external(ExternalDriver::Http),
        Driver::Lua => external(ExternalDriver::Lua),
        Driver::Dict => external(ExternalDriver::Dict),
        Driver::Static if purposes == [LookupPurpose::User] && entry.password.is_none() => {
            Some(PassdbOptions::StaticUserdb { allow_all_users: entry.allow_all_users == Some(true) })
        }
        Driver::PasswdFile if entry.path_pattern.is_some() => {
            entry.passwd_files().map(PassdbOptions::PasswdFiles)
        }
        Driver::PasswdFile => Some(PassdbOptions::PasswdFile(PasswdFileOptions {
            path: entry.path.as_deref()?.to_owned(),
            default_scheme: entry.scheme(),
        })),
        Driver::Static => Some(PassdbOptions::Static(StaticPassdbOptions {
            password: match &entry.password {
                Some(password) => password.inline()?.to_owned(),
                None => entry.deny.map(|_| "unused".to_owned())?,
            },
            users: entry.users.clone().unwrap_or_default(),
        })),
    }
}

/// The entry's keys under the names that they have in Dovecot's files.
fn settings(entry: &PassdbEntry) -> Vec<(String, SecretText)> {
    let flag = |value: Option<bool>| value.map(|is_on| if is_on { "yes" } else { "no" }.to_owned());
    let texts = [
        ("default_pass_scheme", entry.default_scheme.clone()),
        ("password_query", entry.password_query.clone()),
        ("user_query", entry.user_query.clone()),
        ("iterate_query", entry.iterate_query.clone()),
        ("base", entry.base.clone()),
        ("file", entry.path.as_ref().map(|path| path.display().to_string())),
        ("dn", entry.dn.clone()),
        ("auth_bind_userdn", entry.auth_bind_userdn.clone()),
        ("pass_filter", entry.pass_filter.clone()),
        ("pass_attrs", entry.pass_attrs.clone()),
        ("user_filter", entry.user_filter.clone()),
        ("user_attrs", entry.user_attrs.clone()),
        ("iterate_filter", entry.iterate_filter.clone()),
        ("iterate_attrs", entry.iterate_attrs.clone()),
        ("auth_bind", flag(entry.auth_bind)),
        ("tls", flag(entry.tls)),
        ("service", entry.service.clone()),
        ("jwks_url", entry.jwks_url.clone()),
        ("issuers", entry.issuers.as_ref().map(|list| list.join(" "))),
        ("audience", entry.audience.as_ref().map(|list| list.join(" "))),
        ("tls_server_name", entry.tls_server_name.clone()),
        ("tls_ca_cert_file", entry.tls_ca_cert_file.as_ref().map(|path| path.display().to_string())),
    ];

    let texts = texts.into_iter().filter_map(|(key, text)| Some((key, SecretText::Inline(text?))));
    let urls = entry.url.iter().flatten().map(|url| ("url", url.0.clone()));
    let own = texts.chain(urls).chain(entry.dnpass.clone().map(|password| ("dnpass", password)));
    entry.settings.clone().into_iter().chain(own.map(|(key, value)| (key.to_owned(), value))).collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::time::Duration;

    use auth::Scheme;

    use super::*;
    use crate::load;
    use crate::value::Mechanism;

    #[test]
    fn auth_options_reflect_the_file() {
        let text = r#"
            [auth]
            mechanisms = ["SCRAM-SHA-256", "PLAIN"]
            plaintext_without_tls = "never"
            default_realm = "example.org"
            failure_delay = "100ms"
            hashes_max = 3
            [[auth.passdb]]
            driver = "passwd-file"
            path = "users"
            default_scheme = "SSHA512"
            [[auth.passdb]]
            driver = "static"
            password = "{PLAIN}x"
            users = ["ada"]
        "#;
        let options = load(text, Path::new("/etc/roost.toml")).unwrap().auth.options([7; 32]);
        assert_eq!(options.mechanisms, [auth::Mechanism::ScramSha256, auth::Mechanism::Plain]);
        assert_eq!(options.plaintext_without_tls, auth::PlaintextPolicy::Never);
        assert_eq!(options.penalty.first, Duration::from_millis(100));
        assert_eq!((options.verifications_max, options.decoy_secret), (3, [7; 32]));
        let file = PasswdFileOptions { path: "/etc/users".into(), default_scheme: Scheme::Ssha512 };
        let fixed = StaticPassdbOptions { password: "{PLAIN}x".to_owned(), users: vec!["ada".to_owned()] };
        assert_eq!(
            options.passdbs,
            [PassdbOptions::PasswdFile(file), PassdbOptions::Static(fixed)]
                .map(|driver| (driver, DatabaseRules::default()))
        );
    }

    #[test]
    fn every_mechanism_that_passes_the_check_exists() {
        for mechanism in [Mechanism::Plain, Mechanism::Login, Mechanism::ScramSha256, Mechanism::ScramSha1] {
            assert!(auth::Mechanism::from_name(mechanism.name()).is_some());
        }
    }
}

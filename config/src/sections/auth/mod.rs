//! `[auth]`: mechanisms, user names, delays after failed logins, and the lists of user databases.

mod passdb;

use std::time::Duration;

use auth::UserName;
use auth::passdb::Network;
use auth::variables::{Template, VariableSource};

use super::{Config, Listen};
use crate::check::{check_command, check_duration};
use crate::file::Reader;
use crate::key::OnRole::Used;
use crate::key::{Copied, Scope};
use crate::named::IdentityFile;
use crate::section::{Tables, section};
use crate::value::{Driver, LoginService, Mechanism, Plaintext, Service};

pub use passdb::PassdbEntry;

section! {
    /// `[auth]`
    Auth requires [] {
        /// SASL mechanisms: PLAIN, LOGIN, SCRAM-SHA-256, SCRAM-SHA-1, GSSAPI. SCRAM is offered only if every user's
        /// stored password supports it ({SCRAM-SHA-256} or {PLAIN}). Clients prefer SCRAM, so offering it
        /// would lock out users with other hashes. OAUTHBEARER and XOAUTH2 are added if a passdb is "oauth2".
        #[key(edge = Used)]
        mechanisms: Vec<Mechanism> = vec![Mechanism::Plain, Mechanism::Login, Mechanism::ScramSha256],
        /// When plaintext passwords are accepted without TLS: "never", "loopback", "trusted" (loopback and
        /// trusted_networks) or "always".
        #[key(edge = Used)]
        plaintext_without_tls: Plaintext = Plaintext::Loopback,
        /// If `true`, plaintext_without_tls does not apply to listen.sasl, where the MTA has its own rule.
        mta_decides_plaintext: bool = false,
        /// Domain appended to user names that have none.
        default_realm: Option<String> = None,
        /// Rewrites each name before it is looked up. "%n" drops the domain.
        username_format: Option<String> = None,
        /// The characters that the name of a login or a recipient may have. Any other name is unknown. "" allows all.
        username_chars: String = String::new(),
        /// Separates the names in USER*MASTER, if there is a master passdb. "" allows only SASL PLAIN's form.
        master_separator: String = "*".to_owned(),
        /// How long an answer from SQL or LDAP is reused. A changed password or a disabled login takes this
        /// long to apply.
        cache: Duration = Duration::ZERO,
        /// Delay after the first failed login from an address. It doubles with each further failure.
        failure_delay: Duration = Duration::from_secs(2),
        /// Maximum delay after a failed login.
        failure_delay_max: Duration = Duration::from_secs(15),
        /// The failure count drops by one after this long without another failure.
        failure_forgive: Duration = Duration::from_mins(1),
        /// Networks of webmail servers and proxies, such as "10.0.0.0/8". For these addresses, one user's
        /// failed logins do not delay other users, and limits.connections_unauthenticated does not apply.
        /// Only they may connect to a listener that has proxy_protocol = true, or name a client's address with
        /// XCLIENT or ID.
        #[key(copied = Copied::AtFirst, edge = Used)]
        trusted_networks: Vec<Network> = Vec::new(),
        /// Networks of the MTAs that may use listen.sasl besides this host. They send passwords in plain text.
        #[key(copied = Copied::AtFirst)]
        sasl_networks: Vec<Network> = Vec::new(),
        /// The values of the field host that mean this site. A user who has proxy_maybe and another host
        /// cannot log in.
        #[key(copied = Copied::AtFirst)]
        local_hosts: Vec<String> = Vec::new(),
        /// Whether an IMAP client may use UNAUTHENTICATE to log in again on the same connection. Behind a proxy
        /// that checks logins, that would open any account. It is never offered to trusted_networks.
        unauthenticate: bool = false,
        /// Maximum number of password hashes computed concurrently. 0 means one per processor.
        #[key(scope = Scope::SiteOrNode)]
        hashes_max: u32 = 0,
        /// The dictionary that receives the time of each login, in UNIX seconds.
        #[key(copied = Copied::AtFirst)]
        last_login_to: Option<String> = None,
        /// The key of that time, below "shared/". %s is the service.
        last_login_key: String = "last-login/%u".to_owned(),
        /// The services that count as a login: "imap", "pop3", "sieve", "jmap", "lmtp" and "lda".
        last_login_services: Vec<Service> = vec![Service::Imap, Service::Pop3],
        /// Logins with Kerberos tickets.
        #[key(copied = Copied::AtFirst)]
        gssapi: Gssapi = Gssapi::default(),
        /// Programs that run after each login, in order, and can refuse it.
        #[key(copied = Copied::AtFirst)]
        post_login: Tables<PostLogin> = Tables::default(),
        /// User databases, tried in order. The first that contains the user decides.
        #[key(copied = Copied::AtFirst)]
        passdb: Tables<PassdbEntry> = Tables::default(),
        /// Databases of homes, mail locations and quotas, tried in order. Without any, the passdbs answer.
        /// A userdb cannot have master, deny, continue_on_failure, mechanisms or unchecked_app_passwords.
        #[key(copied = Copied::AtFirst)]
        userdb: Tables<PassdbEntry> = Tables::default(),
    }
}

section! {
    /// `[auth.gssapi]`
    Gssapi requires [] {
        /// The keys of the service principals, such as imap/HOST. Only root needs to be able to read the file.
        keytab: Option<IdentityFile> = None,
        /// The realms whose users may log in. By default, only that of the service.
        realms: Vec<String> = Vec::new(),
    }
}

section! {
    /// `[[auth.post_login]]`
    PostLogin requires ["command"] {
        /// The program's absolute path and its arguments. Like Dovecot's post-login scripts, it must end by
        /// executing the arguments that follow these.
        command: Vec<String> = Vec::new(),
        /// The logins for which it runs: "imap", "pop3", "sieve", "jmap" and "submission".
        services: Vec<LoginService> = vec![
            LoginService::Imap, LoginService::Pop3, LoginService::Sieve, LoginService::Jmap, LoginService::Submission,
        ],
        /// After this long the program is killed, and the login fails temporarily.
        timeout: Duration = Duration::from_secs(5),
    }
}

pub(super) fn check(config: &Config, reader: &mut Reader<'_>) {
    let Auth { mechanisms, default_realm, failure_delay, failure_delay_max, .. } = &config.auth;
    let mut seen: Vec<Mechanism> = Vec::new();
    for mechanism in mechanisms {
        let name = mechanism.name();
        if seen.contains(mechanism) {
            reader.complain_at("auth.mechanisms", format!("{name} is listed twice"));
        }
        seen.push(*mechanism);
    }

    if default_realm.as_ref().is_some_and(|realm| {
        realm.is_empty() || realm.starts_with('.') || realm.contains(['/', '@', '\\']) || realm.contains("..")
    }) {
        reader.complain_at("auth.default_realm", "write a domain such as \"example.org\"");
    }

    if failure_delay > failure_delay_max {
        reader.complain_at("auth.failure_delay", "it is longer than failure_delay_max; write a shorter one");
    }
    check_duration(
        reader,
        "auth.failure_delay_max",
        *failure_delay_max,
        Duration::ZERO,
        Duration::from_secs(60),
    );
    let forgive = config.auth.failure_forgive;
    check_duration(
        reader,
        "auth.failure_forgive",
        forgive,
        Duration::from_secs(1),
        Duration::from_secs(86_400),
    );

    check_duration(reader, "auth.cache", config.auth.cache, Duration::ZERO, Duration::from_secs(3600));
    if config.auth.username_format.as_deref().is_some_and(|format| !is_stable_format(format)) {
        reader.complain_at(
            "auth.username_format",
            "write a format that leaves its own result unchanged, such as \"%n\"",
        );
    }
    if config.lmtp.username_format.as_deref().is_some_and(|format| Template::of_user(format).is_none()) {
        reader.complain_at("lmtp.username_format", "use only %u, %n and %d");
    }
    if let Err(error) = Template::parse(&config.auth.last_login_key) {
        reader.complain_at("auth.last_login_key", error.to_string());
    }

    for (index, program) in config.auth.post_login.iter().enumerate() {
        let key = format!("auth.post_login[{index}]");
        check_command(&program.command, &format!("{key}.command"), reader);
        let longest = Duration::from_secs(60);
        check_duration(
            reader,
            &format!("{key}.timeout"),
            program.timeout,
            Duration::from_millis(100),
            longest,
        );
    }
    if config.is_full_node() && mechanisms.contains(&Mechanism::Gssapi) && config.auth.gssapi.keytab.is_none()
    {
        reader.complain_at("auth.mechanisms", "GSSAPI needs auth.gssapi.keytab");
    }

    databases(config, reader);
}

fn databases(config: &Config, reader: &mut Reader<'_>) {
    let passdb = &config.auth.passdb;
    for (index, entry) in passdb.iter().enumerate() {
        passdb::check(entry, &format!("auth.passdb[{index}]"), reader);
    }
    for (index, entry) in config.auth.userdb.iter().enumerate() {
        passdb::check(entry, &format!("auth.userdb[{index}]"), reader);
        if entry.master.is_some() {
            reader.complain_at(
                &format!("auth.userdb[{index}].master"),
                "only a passdb has master users; remove this key",
            );
        }
    }

    let has_no_users = |entry: &PassdbEntry| matches!(entry.driver, Driver::Oauth2 | Driver::Http);
    if config.auth.userdb.is_empty() && !passdb.is_empty() && passdb.iter().all(has_no_users) {
        reader.complain_at(
            "auth.passdb",
            "these passdbs only check logins; add an [[auth.userdb]] that knows the users",
        );
    }

    let Listen { imap, imaps, pop3, pop3s, lmtp, managesieve, jmap, jmaps, .. } = &config.listen;
    let has_only_tickets = config.auth.mechanisms == [Mechanism::Gssapi] && !config.auth.userdb.is_empty();
    if passdb.is_empty()
        && !has_only_tickets
        && !config.is_edge()
        && ![imap, imaps, pop3, pop3s, lmtp, managesieve, jmap, jmaps].iter().all(|list| list.is_empty())
    {
        let advice = "there is no user database; add [[auth.passdb]] with driver = \"passwd-file\" and \
             path = \"users\"";
        reader.complain_at("auth.passdb", advice);
    }
}

/// Other nodes and sites look a user up by the formatted name, so the format is applied more than once.
fn is_stable_format(format: &str) -> bool {
    let Ok(format) = Template::parse(format) else { return false };
    let once = UserName::parse("local@domain", None).ok().and_then(|name| format.rename(name));
    format.sources().all(|source| *source == VariableSource::User)
        && once.is_some_and(|once| format.rename(once.clone()) == Some(once))
}

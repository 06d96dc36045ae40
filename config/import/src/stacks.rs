//! Keeps what the other programs of a mail stack expect of Dovecot: its greeting, its lines in syslog, and that a
//! removed home is a deleted user.

use std::net::IpAddr;

use dovecot_conf::Block;
use tls_trust::{Issuer, ServerIdentity};

use crate::output::Put as _;
use crate::{Importer, read_file};

/// Dovecot's default, which health checks look for.
const GREETING: &str = "Dovecot ready.";
const SYSLOG_SOCKET: &str = "/dev/log";
/// Parts of values that only that stack's configuration has.
const MARKS: [(Stack, &[&str]); 2] = [
    (
        Stack::Mailcow,
        &["passwd-verify.lua", "sieve_before_bindir", "global_sieve_before.sieve", "postfix:588"],
    ),
    (Stack::DockerMailserver, &["dovecot/sieve-global/", "uid=docker", "docker-mailserver"]),
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stack {
    Mailcow,
    DockerMailserver,
}

impl Stack {
    /// Needs the configuration as it was read.
    pub(crate) fn recognize(conf: &Block) -> Option<Self> {
        let found = MARKS.iter().find(|(_, marks)| marks.iter().any(|mark| mentions(conf, mark)));
        found.map(|(stack, _)| *stack)
    }

    fn name(self) -> &'static str {
        match self {
            Self::Mailcow => "mailcow",
            Self::DockerMailserver => "docker-mailserver",
        }
    }
}

fn mentions(block: &Block, text: &str) -> bool {
    block.settings.iter().any(|(_, value)| value.contains(text))
        || block.blocks.iter().any(|inner| mentions(inner, text))
}

impl Importer {
    pub(crate) fn stack(&mut self, stack: Option<Stack>) {
        self.greeting(stack);
        self.failed_logins();
        self.neighbouring_login_services();

        if let Some(stack) = stack {
            self.out.put("mail.missing_home", "delete");
            let name = stack.name();
            self.note(
                "mail.missing_home",
                format!(
                    "{name} deletes a user by removing the home, so an account whose home is gone is deleted"
                ),
            );
        }
    }

    /// A greeting with variables stays behind.
    fn greeting(&mut self, stack: Option<Stack>) {
        match self.conf.get("login_greeting") {
            Some(text) if config::is_greeting(text) && !text.contains('%') => {
                self.out.put_some("quirks.greeting", self.conf.take("login_greeting"));
            }
            None if stack == Some(Stack::Mailcow) => self.out.put("quirks.greeting", GREETING),
            Some(_) | None => {}
        }
    }

    fn failed_logins(&mut self) {
        let setting = |key| self.conf.get(key).filter(|value| !value.is_empty());
        let log = setting("info_log_path").or(setting("log_path")).unwrap_or("syslog");
        if log != "syslog" || setting("syslog_facility").is_some_and(|facility| facility != "mail") {
            return;
        }

        self.out.put("log.dovecot_syslog", SYSLOG_SOCKET);
        // Dovecot's debugging implies it.
        for key in ["auth_verbose", "auth_debug"] {
            if self.conf.take_flag(key) == Some(true) {
                self.out.put("log.dovecot_auth_verbose", true);
            }
        }
    }

    /// No CA issues a certificate for a container's name or a private address. A login service there has that of the
    /// mail server, as in mailcow, whose script verifies none.
    fn neighbouring_login_services(&mut self) {
        let Some(file) = self.out.text_at("tls.certificate").map(str::to_owned) else { return };
        for entry in self.database_entries().filter(|entry| entry.text_at("driver") == Some("http")) {
            if entry.text_at("url").is_some_and(is_neighbour)
                && let Some(server) = read_file(file.as_ref()).ok().and_then(|pem| ServerIdentity::of(&pem))
            {
                entry.put("tls_server_name", server.name);
                if server.issuer == Issuer::Private {
                    entry.put("tls_ca_cert_file", file.as_str());
                }
            }
        }
    }
}

fn is_neighbour(url: &str) -> bool {
    let Some(host) = url.strip_prefix("https://").and_then(|rest| rest.split([':', '/']).next()) else {
        return false;
    };
    match host.parse() {
        Ok(IpAddr::V4(address)) => address.is_private() || address.is_loopback(),
        Ok(IpAddr::V6(_)) | Err(_) => !host.contains(['.', '[']),
    }
}

#[cfg(test)]
mod tests {
    use config::{Config, MissingHome};

    use super::is_neighbour;

    fn imported(settings: &str) -> Config {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("dovecot.conf");
        let base = "protocols = imap\nssl = no\nmail_uid = 5000\nmail_location = maildir:/var/vmail/%d/%n\n\
            passdb {\n driver = passwd-file\n args = users\n}\n";
        std::fs::write(&file, format!("{base}{settings}\n")).unwrap();
        config::load(&crate::import(&file, &Default::default()).unwrap().toml, &file).unwrap()
    }

    #[test]
    fn only_a_known_stack_deletes_accounts_without_a_home() {
        let mailcow = imported("submission_host = postfix:588");
        assert_eq!(mailcow.mail.missing_home, MissingHome::Delete);
        assert_eq!(mailcow.quirks.greeting.as_deref(), Some("Dovecot ready."));

        let other = imported("submission_host = postfix:587\nlogin_greeting = %{hostname} ready");
        assert_eq!(other.mail.missing_home, MissingHome::Offline);
        assert_eq!(other.quirks.greeting, None);
    }

    #[test]
    fn failed_logins_go_to_syslog_if_dovecots_did() {
        for (settings, expected) in [
            ("", (true, false)),
            ("log_path = syslog\nauth_verbose = yes", (true, true)),
            ("log_path = /var/log/dovecot\nauth_verbose = yes", (false, false)),
            ("info_log_path = /var/log/dovecot", (false, false)),
            ("syslog_facility = local5", (false, false)),
        ] {
            let log = imported(settings).log;
            assert_eq!((log.dovecot_syslog.is_some(), log.dovecot_auth_verbose), expected, "{settings}");
        }
    }

    #[test]
    fn a_service_with_a_public_name_is_expected_to_have_its_own_certificate() {
        assert!(["https://nginx:9082", "https://172.22.1.5/login"].into_iter().all(is_neighbour));
        assert!(
            !["https://panel.example.org/", "https://192.0.2.1", "http://nginx"]
                .into_iter()
                .any(is_neighbour)
        );
    }
}

//! Translates the settings of `[auth]` other than the databases.

use auth::UserName;
use auth::variables::Template;

use crate::Importer;
use crate::output::Put as _;
use crate::values::{bytes, duration, milliseconds, text};

/// This bounds how long a locked user can still log in.
const CACHE_MS_MAX: u64 = 60_000;
/// Dovecot's default, on which queries and deny lists rely.
const USERNAME_CHARS: &str = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789.-_@";

/// Whether a format changes a name in more than its letter case.
pub(crate) fn changes_names(format: &str) -> bool {
    let name = UserName::parse("local@domain", None).ok();
    Template::parse(format).ok().zip(name.clone()).and_then(|(format, name)| format.rename(name)) != name
}

impl Importer {
    pub(crate) fn logins(&mut self) {
        self.copy(&[
            ("auth_default_realm", "auth.default_realm", text),
            ("auth_default_domain", "auth.default_realm", text),
            ("auth_failure_delay", "auth.failure_delay", duration),
        ]);

        if self.conf.get("auth_mechanisms").is_none() {
            self.conf.set("auth_mechanisms", "plain");
        }
        for name in self.conf.take_list("auth_mechanisms") {
            match auth::Mechanism::from_name(&name) {
                Some(mechanism) => self.out.push("auth.mechanisms", mechanism.name()),
                None => self.unsupported(
                    &format!("auth_mechanisms: {name}"),
                    "clients that insist on this mechanism cannot log in",
                ),
            }
        }

        self.out
            .put("auth.master_separator", self.conf.take("auth_master_user_separator").unwrap_or_default());
        let is_lowered = |format: &str| format.contains("%L") || format.contains("lower");
        self.keeps_case = self.conf.get("auth_username_format").is_some_and(|format| !is_lowered(format));
        self.out.put_some(
            "auth.username_format",
            self.conf.take("auth_username_format").filter(|format| changes_names(format)),
        );
        let characters = self.conf.remove("auth_username_chars");
        self.out.put("auth.username_chars", characters.as_deref().unwrap_or(USERNAME_CHARS));

        if self.conf.take("auth_cache_size").and_then(|size| bytes(&size)).is_some_and(|size| size > 0) {
            let wanted =
                self.conf.take("auth_cache_ttl").and_then(|ttl| milliseconds(&ttl)).unwrap_or(CACHE_MS_MAX);
            self.out.put("auth.cache", format!("{}s", wanted.min(CACHE_MS_MAX) / 1000));
        }

        // Dovecot's rule on plaintext passwords applies only to its own listeners.
        self.out.put_some("auth.mta_decides_plaintext", self.out.at("listen.sasl").map(|_| true));
        self.networks();
        self.last_login();
    }

    /// Roost's names are in lower case. A store with capitals is found only if the database spells the name so.
    pub(crate) fn names_with_capitals(&mut self) {
        let are_files = self.passdbs().all(|entry| entry.text_at("driver") == Some("passwd-file"));
        if !self.keeps_case || are_files {
            return;
        }
        self.note(
            "auth_username_format",
            "names are looked up in lower case; `roost rehearse` finds the users whom that affects",
        );
        let Some(root) = self.out.text_at("mail.root") else { return };

        let has_capital = |path: &&std::path::PathBuf| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            name.contains(|letter: char| letter.is_ascii_uppercase())
                && !name.starts_with('.')
                && !["Maildir", "Mail"].contains(&&*name)
        };
        if let Some(path) = crate::owners::directories_below(root.as_ref(), 2).iter().find(has_capital) {
            let text = format!(
                "{} has capitals, and is found only if the userdb returns that spelling as `user`",
                path.display()
            );
            self.unsupported("auth_username_format", text);
        }
    }

    fn networks(&mut self) {
        let proxies = self.conf.take_list("login_trusted_networks");
        let balancers = self.conf.take_list("haproxy_trusted_networks");
        for network in proxies.iter().chain(&balancers) {
            self.out.push("auth.trusted_networks", network.replace(['[', ']'], ""));
        }
        if !balancers.is_empty() && balancers != proxies {
            self.note(
                "haproxy_trusted_networks",
                "Roost has one list of trusted networks, for PROXY headers, XCLIENT and ID",
            );
        }

        let allows = self
            .conf
            .take_flag("auth_allow_cleartext")
            .or(self.conf.take_flag("disable_plaintext_auth").map(|is_off| !is_off));
        let is_required = self.conf.take("ssl").is_some_and(|value| value.eq_ignore_ascii_case("required"));
        if allows == Some(true) && !is_required {
            self.out.put("auth.plaintext_without_tls", "always");
        } else if !proxies.is_empty() {
            self.out.put("auth.plaintext_without_tls", "trusted");
        }

        if is_required
            && self.out.at("auth.mechanisms").is_some_and(|list| list.to_string().contains("SCRAM"))
        {
            self.unsupported(
                "ssl = required",
                "SCRAM logins are accepted without TLS; remove SCRAM from auth.mechanisms to prevent that",
            );
        }

        // Roost allows this on loopback anyway.
        for block in
            self.conf.blocks.iter_mut().filter(|block| {
                block.kind == "remote" && (block.name.starts_with("127.") || block.name == "::1")
            })
        {
            block.take_any(&["disable_plaintext_auth", "auth_allow_cleartext"]);
        }
    }

    fn last_login(&mut self) {
        let services: Vec<String> = self
            .plugins
            .iter()
            .filter(|(plugin, _)| plugin == "last_login")
            .map(|(_, protocol)| protocol.clone())
            .collect();
        if services.is_empty() {
            return self.drop_unused("last_login");
        }

        let key = self.conf.child("last_login", "").take("key").or(self.conf.take("last_login_key"));
        if let Some(name) = self.dict_of_plugin("last_login") {
            self.out.put("auth.last_login_to", name);
            self.out.put("auth.last_login_services", services);
            self.out.put_some("auth.last_login_key", key);
        }
    }
}

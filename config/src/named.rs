//! The files and the secrets that a configuration names.

use std::path::PathBuf;

use auth::passdb::SecretText;

use crate::scripts::ScriptSource;
use crate::sections::{Config, PassdbEntry};
use crate::value::Driver;

/// A file or a directory without which a node cannot serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NamedFile<'a> {
    /// The key that names it, or the array of tables.
    pub key: &'static str,
    pub path: &'a PathBuf,
    pub kind: FileKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileKind {
    /// Sieve or Lua.
    Script,
    PasswdFile,
    /// Credentials, or a key for mail.
    Secret,
    /// The CA of another server.
    Authority,
    /// A certificate or a key, which can differ from node to node.
    Identity,
}

impl Config {
    fn databases(&self) -> impl Iterator<Item = (&'static str, &PassdbEntry)> {
        let passdbs = self.auth.passdb.iter().map(|entry| ("auth.passdb", entry));
        passdbs.chain(self.auth.userdb.iter().map(|entry| ("auth.userdb", entry)))
    }

    /// Each value that can be written as "file:PATH" or "env:NAME", with its key or its array of tables.
    pub fn secrets(&self) -> Vec<(&'static str, &SecretText)> {
        let mut all = Vec::new();
        for (key, entry) in self.databases() {
            let urls = entry.url.iter().flatten().map(|url| &url.0);
            let password = entry.password.iter().map(|password| &password.0);
            let values = entry.settings.values().chain(&entry.dnpass).chain(urls).chain(password);
            all.extend(values.map(|value| (key, value)));
        }
        for dict in self.dict.iter() {
            all.extend(dict.url.iter().flatten().map(|url| ("dict", &url.0)));
        }
        for hook in self.events.webhook.iter() {
            let values = hook.url.iter().map(|url| &url.0).chain(&hook.secret);
            all.extend(values.map(|value| ("events.webhook", value)));
        }
        all.extend(
            self.search.extract.iter().flat_map(|entry| &entry.url).map(|url| ("search.extract", &url.0)),
        );
        all.extend(self.api.tokens.iter().flat_map(|token| &token.token).map(|value| ("api.tokens", value)));

        let single = [
            ("relay.password", self.relay.password.as_ref()),
            ("search.url", self.search.url.as_ref().map(|url| &url.0)),
            ("metrics.token", self.metrics.token.as_ref().map(|token| &token.0)),
            ("mail.objects.access_key", self.mail.objects.access_key.as_ref()),
            ("mail.objects.secret_key", self.mail.objects.secret_key.as_ref()),
            ("backup.access_key", self.backup.access_key.as_ref()),
            ("backup.secret_key", self.backup.secret_key.as_ref()),
        ];
        all.extend(single.into_iter().filter_map(|(key, value)| Some((key, value?))));
        all
    }

    pub fn named_files(&self) -> Vec<NamedFile<'_>> {
        let mut all = Vec::new();
        let mut add = |kind, key, path| all.extend(Option::map(path, |path| NamedFile { key, path, kind }));

        for (key, source) in self.sieve.sources() {
            if let ScriptSource::Required(path) = source {
                add(FileKind::Script, key, Some(path));
            }
        }
        add(FileKind::Script, "sieve.global", self.sieve.global.as_ref());
        add(FileKind::Script, "lua.script", self.lua.script.as_ref());

        for (key, entry) in self.databases() {
            let kind = if entry.driver == Driver::Lua { FileKind::Script } else { FileKind::PasswdFile };
            add(kind, key, entry.path.as_ref());
            add(FileKind::Secret, key, entry.dovecot_file.as_ref());
            add(FileKind::Authority, key, entry.tls_ca_cert_file.as_ref());
        }
        for dict in self.dict.iter() {
            add(FileKind::Secret, "dict", dict.dovecot_file.as_ref());
        }
        for (key, secret) in self.secrets() {
            if let SecretText::File(path) = secret {
                add(FileKind::Secret, key, Some(path));
            }
        }
        add(FileKind::Secret, "mail.encryption.public_key", self.mail.encryption.public_key.as_ref());
        for path in &self.mail.encryption.private_keys {
            add(FileKind::Secret, "mail.encryption.private_keys", Some(path));
        }
        add(FileKind::Secret, "jmap.push.key", self.jmap.push.key.as_ref());

        add(FileKind::Identity, "auth.gssapi.keytab", self.auth.gssapi.keytab.as_ref());
        add(FileKind::Authority, "relay.ca", self.relay.ca.as_ref());
        add(FileKind::Authority, "jmap.push.ca", self.jmap.push.ca.as_ref());
        add(FileKind::Authority, "search.ca", self.search.ca.as_ref());
        add(FileKind::Authority, "mail.objects.ca", self.mail.objects.ca.as_ref());
        add(FileKind::Authority, "backup.ca", self.backup.ca.as_ref());
        for hook in self.events.webhook.iter() {
            add(FileKind::Authority, "events.webhook", hook.ca.as_ref());
        }
        for site in self.replication.site.iter() {
            add(FileKind::Identity, "replication.site", site.ca.as_ref());
        }

        let sni = self.tls.sni.iter().flat_map(|sni| [&sni.certificate, &sni.key]);
        for path in self.tls.certificate.iter().chain(&self.tls.key).chain(sni) {
            add(FileKind::Identity, "tls", Some(path));
        }
        let tls = &self.cluster.tls;
        for path in [&tls.ca, &tls.ca_key, &tls.certificate, &tls.key, &tls.revoked] {
            add(FileKind::Identity, "cluster.tls", path.as_ref());
        }
        all
    }

    /// The files with credentials, which may be readable only by root.
    pub fn secret_files(&self) -> impl Iterator<Item = &PathBuf> {
        let is_lua = |file: &NamedFile<'_>| file.kind == FileKind::Script && !file.key.starts_with("sieve.");
        let files = self.named_files().into_iter();
        files.filter(move |file| file.kind == FileKind::Secret || is_lua(file)).map(|file| file.path)
    }

    /// Those of [`Self::secret_files`] that a node reads only when it starts.
    pub fn secret_files_read_once(&self) -> impl Iterator<Item = &PathBuf> {
        let files = self.named_files().into_iter();
        files.filter(|file| file.kind == FileKind::Secret && file.key != "api.tokens").map(|file| file.path)
    }
}

//! Dovecot 2.4's SQL, LDAP and OAuth 2 settings, which are in the main configuration instead of separate files.

use dovecot_conf::Block;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use toml::Table;

use crate::Importer;
use crate::output::{Put as _, table};
use crate::values::{flag, words};

pub(crate) const SECRET: &str =
    "roost.toml now contains this password; let only root and the mail user read the file";

impl Importer {
    /// Takes a setting from a block, or else reads it from the top level, where other blocks may need it too.
    fn inherited(&self, block: &mut Block, prefix: &str, key: &str) -> Option<String> {
        let full = format!("{prefix}_{key}");
        let global = self.conf.get(&format!("{}_{full}", block.kind)).or(self.conf.get(&full));
        block.take_any(&[key, &full]).or(global.filter(|value| !value.is_empty()).map(str::to_owned))
    }

    pub(crate) fn inline_sql(&mut self, block: &mut Block, entry: &mut Table) -> Result<(), String> {
        entry.put("url", self.sql_urls(block)?);
        entry.put_some(
            if block.kind == "passdb" { "password_query" } else { "user_query" },
            self.inherited(block, "sql", "query"),
        );
        entry.put_some("iterate_query", self.inherited(block, "sql", "iterate_query"));
        Ok(())
    }

    pub(crate) fn sql_urls(&mut self, block: &mut Block) -> Result<Vec<String>, String> {
        let driver = self.inherited(block, "sql", "driver").ok_or("sql_driver is not set")?;
        let mut servers = block.take_blocks(&driver);
        if servers.is_empty() {
            servers.extend(self.conf.blocks.iter().filter(|server| server.kind == driver).cloned());
        }

        if driver == "sqlite" {
            let path = self.inherited(block, "sqlite", "path").or(servers.pop().map(|server| server.name));
            return Ok(vec![format!("sqlite:{}", self.absolute(&path.ok_or("sqlite_path is not set")?))]);
        }

        let encode = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
        let mut urls = Vec::new();
        for mut server in servers {
            let parameters = server.take_pairs("parameters");
            server.settings.extend(parameters);
            let host = server.take("host").unwrap_or_else(|| server.name.clone());
            let [user, password, port, name] = ["user", "password", "port", "dbname"]
                .map(|key| encode(&self.inherited(&mut server, &driver, key).unwrap_or_default()));
            if !password.is_empty() {
                self.note(&format!("{driver}: password"), SECRET);
            }

            let (scheme, socket) =
                if driver == "pgsql" { ("postgres", "host") } else { (driver.as_str(), "socket") };
            let mut query: Vec<(String, String)> = server
                .settings
                .extract_if(.., |(key, _)| {
                    driver == "pgsql"
                        && ["ssl", "target_session", "keepalives"].iter().any(|start| key.starts_with(start))
                })
                .collect();
            if self.inherited(&mut server, &driver, "ssl").is_some_and(|value| value != "no") {
                query.push(("ssl-mode".to_owned(), "verify_identity".to_owned()));
                query.extend(
                    self.inherited(&mut server, "ssl_client", "ca_file")
                        .map(|file| ("ssl-ca".to_owned(), file)),
                );
            }
            if host.starts_with('/') {
                query.push((socket.to_owned(), host.clone()));
            }
            let query: Vec<String> =
                query.iter().map(|(key, value)| format!("{key}={}", encode(value))).collect();

            let address = format!("{}:{port}", if host.starts_with('/') { "localhost" } else { &host });
            let url = format!(
                "{scheme}://{user}:{password}@{}/{name}?{}",
                address.trim_end_matches(':'),
                query.join("&")
            );
            urls.push(url.trim_end_matches('?').to_owned());
            self.report_block(&server, "");
        }
        Ok(urls)
    }

    pub(crate) fn inline_ldap(&mut self, block: &mut Block, fields: &mut Block, entry: &mut Table) {
        let role = if block.kind == "passdb" { "pass" } else { "user" };
        entry.put_some("url", self.inherited(block, "ldap", "uris").map(|uris| words(&uris)));

        let filter = format!("{role}_filter");
        for (from, to) in [
            ("auth_dn", "dn"),
            ("auth_dn_password", "dnpass"),
            ("base", "base"),
            ("filter", &filter),
            ("iterate_filter", "iterate_filter"),
            ("bind_userdn", "auth_bind_userdn"),
            ("scope", "settings.scope"),
            ("deref", "settings.deref"),
        ] {
            entry.put_some(to, self.inherited(block, "ldap", from));
        }

        if let Some(mechanism) = self.inherited(block, "ldap", "auth_sasl_mechanisms") {
            entry.put("settings.sasl_bind", "yes");
            entry.put("settings.sasl_mech", mechanism);
        }

        for (from, to) in [("bind", "auth_bind"), ("starttls", "tls")] {
            entry.put_some(
                to,
                self.inherited(block, "ldap", from).map(|value| flag(&value).unwrap_or(value.into())),
            );
        }
        entry.put_some("tls_ca_cert_file", self.inherited(block, "ssl_client", "ca_file"));
        for (from, to) in [("cert_file", "settings.tls_cert"), ("key_file", "settings.tls_key")] {
            entry.put_some(to, self.inherited(block, "ssl_client", from).map(|path| format!("file:{path}")));
        }
        if entry.contains_key("dnpass") {
            self.note("ldap_auth_dn_password", SECRET);
        }

        let attributes = |fields: Vec<(String, String)>| {
            fields.iter().map(|(name, value)| format!("={name}={value}")).collect::<Vec<_>>().join(",")
        };
        entry.put(
            &format!("{role}_attrs"),
            attributes(fields.settings.extract_if(.., |(_, value)| value.contains("ldap:")).collect()),
        );
        let listed = [block.take_pairs("iterate_fields"), block.take_pairs("ldap_iterate_fields")].concat();
        entry.put_some("iterate_attrs", (!listed.is_empty()).then(|| attributes(listed)));
    }

    pub(crate) fn inline_oauth2(&mut self) {
        let global: Vec<_> =
            self.conf.settings.extract_if(.., |(key, _)| key.starts_with("oauth2_")).collect();
        let block = self.conf.child("oauth2", "");
        let mut settings =
            table(global.into_iter().map(|(key, value)| (key.replacen("oauth2_", "", 1), value)));
        for key in ["scope", "issuers"] {
            settings.put_some(key, Some(block.take_list(key).join(" ")).filter(|list| !list.is_empty()));
        }
        settings.put_some("username_format", block.take("username_validation_format"));
        settings.put_some("tls_ca_cert_file", block.take("ssl_client_ca_file"));

        let keys =
            block.child("local_validation", "").child("dict", "fs").child("fs", "posix").take("prefix");
        settings
            .put_some("local_validation_key_dict", keys.map(|prefix| format!("fs:posix:prefix={prefix}")));
        settings.extend(table(block.settings.drain(..)));

        if settings.contains_key("client_secret") {
            self.note("oauth2: client_secret", SECRET);
        }
        if !settings.is_empty() {
            let mut entry = table([("driver", "oauth2")]);
            entry.put("settings", settings);
            self.out.push("auth.passdb", entry);
        }
    }
}

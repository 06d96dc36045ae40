//! Translates Pigeonhole's settings: script locations, limits, programs and scanner headers.

use std::path::Path;

use dovecot_conf::Block;
use toml::Table;

use crate::Importer;
use crate::output::Put as _;
use crate::values::{bytes, duration, flag, negated, number, size, text};

impl Importer {
    pub(crate) fn scripts(&mut self) {
        self.imap_events();
        if !self.has_plugin("sieve") {
            self.out.put("sieve.run_personal", false);
            if self.protocols.iter().any(|protocol| protocol == "sieve") {
                self.note(
                    "sieve",
                    "the plugin was not loaded, so users' scripts do not run; see sieve.run_personal",
                );
            }
            for prefix in ["sieve_before", "sieve_after", "sieve_default"] {
                self.drop_unused(prefix);
            }
        }

        if self.loads("lda", "sieve")
            && !self.loads("lmtp", "sieve")
            && self.protocols.iter().any(|on| on == "lmtp")
        {
            // A socket of its own shows that the MTA uses LMTP.
            let is_used = self
                .out
                .at("listen.lmtp")
                .and_then(|list| list.as_array())
                .is_some_and(|list| list.len() > 1);
            let impact = if is_used { crate::Impact::Unsupported } else { crate::Impact::Note };
            self.report(
                impact,
                "sieve",
                "the plugin was loaded only for dovecot-lda; scripts now also run for LMTP",
            );
        }

        self.script_locations();
        self.script_limits();
        self.extensions();
        self.scanner("spamtest");
        self.scanner("virustest");

        let host = self
            .conf
            .take("submission_host")
            .map(|host| if host.contains(':') { host } else { host + ":25" });
        if host.is_none() && self.has_plugin("sieve") {
            self.note(
                "sendmail_path",
                "redirects and vacation replies go to the MTA on 127.0.0.1:25 instead of through sendmail",
            );
        }
        self.out.put("sieve.submission", host.as_deref().unwrap_or("127.0.0.1:25"));

        let values: Vec<_> =
            self.conf.settings.extract_if(.., |(key, _)| key.starts_with("sieve_env_")).collect();
        let values = values.into_iter().map(|(key, value)| (key.replacen("sieve_env_", "", 1), value));
        for (name, value) in values.chain(self.conf.take_pairs("sieve_environment")) {
            self.out.put(&format!("sieve.environment.{name}"), value);
        }

        let protected = self.conf.take_list("sieve_editheader_protected");
        self.out.put_some("sieve.protected_headers", Some(protected).filter(|names| !names.is_empty()));
    }

    fn script_locations(&mut self) {
        let own = self.conf.take("sieve");
        let directory = self.conf.take_any(&["sieve_dir", "sieve_storage"]);
        let link = own.as_deref().unwrap_or("~/.dovecot.sieve").trim_start_matches("file:");
        let personal = match directory {
            Some(directory) if !link.contains(';') => Some(format!("file:{directory};active={link}")),
            _ => own,
        };
        self.personal_scripts(personal);

        let global = self.conf.take_any(&["sieve_global", "sieve_global_dir"]);
        self.global_scripts(global);
        if let Some(location) = self.conf.take_any(&["sieve_default", "sieve_global_path"]) {
            let source = self.script_source("sieve_default", &location);
            self.out.put_some("sieve.default", source);
        }

        for place in ["before", "after"] {
            for (key, location) in self.take_numbered(&format!("sieve_{place}")) {
                if let Some(source) = self.script_source(&key, &location) {
                    self.out.push(&format!("sieve.{place}"), source);
                }
            }
        }

        let mut blocks = self.conf.take_blocks("sieve_script");
        blocks.sort_by_key(|block| {
            block.get("precedence").and_then(|value| value.parse().ok()).unwrap_or(u32::MAX)
        });
        for mut block in blocks {
            block.remove("precedence");
            match block.take("type").as_deref().unwrap_or("personal") {
                "personal" => {
                    let [directory, active] = [("path", "~/sieve"), ("active_path", "~/.dovecot.sieve")]
                        .map(|(key, default)| block.take(key).unwrap_or_else(|| default.to_owned()));
                    self.personal_scripts(Some(format!("file:{directory};active={active}")));
                }
                "global" => self.global_scripts(block.take("path")),
                "default" => {
                    let source = self.script_block(&mut block);
                    self.out.put_some("sieve.default", source);
                }
                place @ ("before" | "after") => {
                    if let Some(source) = self.script_block(&mut block) {
                        self.out.push(&format!("sieve.{place}"), source);
                    }
                }
                _ => {}
            }
            self.report_block(&block, "");
        }
    }

    fn personal_scripts(&mut self, location: Option<String>) {
        // A home is absolute, so a slash before it changes nothing.
        let location = location.map(|text| {
            let rest =
                text.strip_prefix('/').filter(|rest| rest.starts_with("%h") || rest.starts_with("%Lh"));
            rest.unwrap_or(&text).to_owned()
        });
        match location.as_deref().map(|location| config::PersonalScripts::parse(location, None)) {
            Some(Err(_)) => self.unsupported(
                "sieve",
                "users' scripts are copied only from files; upload them with `roost sieve put`",
            ),
            Some(Ok(_)) | None => self.out.put_some("sieve.personal", location),
        }
    }

    fn global_scripts(&mut self, location: Option<String>) {
        let Some(directory) = location.map(|location| self.script_path(&location)) else { return };
        if !Path::new(&directory).is_dir() {
            self.note("sieve_global", "the directory does not exist; set sieve.global once it does");
        } else if self.compiles("sieve_global", &directory) {
            self.out.put("sieve.global", directory);
        }
    }

    fn script_path(&self, location: &str) -> String {
        self.absolute(location.trim_start_matches("file:").split(';').next().unwrap_or_default())
    }

    /// Translates `[file:]PATH` or `dict:URI`, each with options after semicolons.
    pub(crate) fn script_source(&mut self, key: &str, location: &str) -> Option<String> {
        let name = location.split(';').find_map(|option| option.strip_prefix("name="));
        if let Some(uri) = location.split(';').next()?.strip_prefix("dict:") {
            return Some(format!("dict:{};name={}", self.dict_of_uri(key, uri)?, name.unwrap_or("default")));
        }
        if location.starts_with("ldap:") {
            self.unsupported(key, "scripts in LDAP do not run");
            return None;
        }

        let path = self.script_path(location);
        let path = match name {
            Some(name) if Path::new(&path).is_dir() => format!("{path}/{name}.sieve"),
            _ => path,
        };
        self.compiles(key, &path);
        // Dovecot starts without the script, and a panel may add and remove it.
        Some(format!("optional:{path}"))
    }

    pub(crate) fn script_block(&mut self, block: &mut Block) -> Option<String> {
        let key = format!("sieve_script {}", block.name);
        let name = block.take("name");
        let name = name.map(|name| format!(";name={name}")).unwrap_or_default();
        if let Some(dict) = block.take_blocks("dict").pop() {
            block.remove("driver");
            return Some(format!("dict:{}{name}", self.dict_of_block(&key, dict)?));
        }
        self.script_source(&key, &(block.take("path")? + &name))
    }

    /// Reports the scripts at this path that Roost cannot compile.
    fn compiles(&mut self, key: &str, path: &str) -> bool {
        let inside = std::fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
        let files = inside
            .filter(|file| file.extension().is_some_and(|ending| ending == "sieve"))
            .chain([path.into()]);
        let errors: Vec<_> = files
            .filter_map(|file| Some((sieve::check_trusted(&std::fs::read(&file).ok()?).err()?, file)))
            .collect();

        for (error, file) in &errors {
            self.unsupported(key, format!("{} does not run: {error}", file.display()));
        }
        errors.is_empty()
    }

    fn script_limits(&mut self) {
        if self
            .conf
            .get("sieve_max_script_size")
            .and_then(bytes)
            .is_some_and(|size| size == 0 || size > 2 << 20)
        {
            self.conf.set("sieve_max_script_size", "2M");
            self.note("sieve_max_script_size", "a script can have at most 2 MiB");
        }

        self.copy(&[
            ("sieve_max_script_size", "sieve.max_script_size", size),
            ("sieve_max_actions", "sieve.max_actions", |limit| {
                limit.parse::<u32>().ok().map(|limit| if limit == 0 { 1000 } else { limit.min(1000) }.into())
            }),
            ("sieve_max_redirects", "sieve.max_redirects", number),
            ("sieve_vacation_send_from_recipient", "sieve.vacation_from_recipient", flag),
            ("sieve_vacation_dont_check_recipient", "sieve.vacation_check_recipient", negated),
            ("sieve_vacation_check_recipient", "sieve.vacation_check_recipient", flag),
            ("sieve_redirect_envelope_from", "sieve.redirect_from_recipient", |from| {
                from.ends_with("recipient").then_some(true.into())
            }),
        ]);

        for kind in ["pipe", "filter", "execute"] {
            self.copy(&[
                (&format!("sieve_{kind}_bin_dir"), &format!("sieve.{kind}_dir"), text),
                (&format!("sieve_{kind}_exec_timeout"), "sieve.program_timeout", duration),
            ]);
        }
    }

    fn extensions(&mut self) {
        for key in ["sieve_extensions", "sieve_global_extensions"] {
            let mut names = crate::values::words(&self.conf.take(key).unwrap_or_default());
            names.extend(
                self.conf
                    .take_pairs(key)
                    .into_iter()
                    .map(|(name, value)| format!("{}{name}", if value == "no" { '-' } else { '+' })),
            );
            if key == "sieve_extensions" && names.iter().any(|name| !name.starts_with(['+', '-'])) {
                self.note(key, "users can use all of Roost's standard extensions, not only the listed ones");
            }

            for name in names {
                let label = format!("{key}: {name}");
                let script = format!("require {:?};", name.trim_start_matches(['+', '-']));
                match (
                    name.starts_with('-'),
                    sieve::check(script.as_bytes()).is_ok(),
                    sieve::check_trusted(script.as_bytes()).is_ok(),
                ) {
                    (true, true, _) if key == "sieve_extensions" => {
                        self.unsupported(&label, "Roost cannot turn an extension off, so users can use it")
                    }
                    (false, _, false) => {
                        self.unsupported(&label, "scripts that require this extension do not run")
                    }
                    (false, false, true) if key == "sieve_extensions" => {
                        self.out.push("sieve.user_extensions", name.trim_start_matches('+'))
                    }
                    _ => {}
                }
            }
        }
    }

    fn scanner(&mut self, test: &str) {
        let mut entry = Table::new();
        let key = |name: &str| format!("sieve_{test}_{name}");
        for (from, to) in [
            ("status_header", "header"),
            ("status_type", "kind"),
            ("max_value", "max"),
            ("max_header", "max"),
            ("score_max_value", "max"),
            ("score_max_header", "max"),
        ] {
            entry.put_some(to, self.conf.take(&key(from)));
        }

        let mut listed = Block { settings: self.conf.take_pairs(&key("text_value")), ..Block::default() };
        let text = |result: u8| {
            listed
                .take(&result.to_string())
                .or(self.conf.take(&key(&format!("text_value{result}"))))
                .unwrap_or_default()
        };
        let texts: Vec<String> = (0..=10).map(text).collect();
        entry.put_some("texts", Some(texts).filter(|texts| !texts.concat().is_empty()));
        self.out.put_some(&format!("sieve.{test}"), Some(entry).filter(|entry| !entry.is_empty()));
    }
}

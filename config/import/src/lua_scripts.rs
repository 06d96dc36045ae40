//! Translates a `lua` database, and finds what its script would lack in Roost.
//!
//! The import does not run the script. It reads the text, so it misses what a script computes.

use std::collections::BTreeSet;
use std::path::Path;

use auth::variables::Template;
use dovecot_conf::Block;
use toml::Table;

use crate::Importer;
use crate::inline_databases::SECRET;
use crate::output::Put as _;
use crate::values::{pairs, words};

const MODULES: [&str; 8] = ["json", "cjson", "io", "math", "os", "string", "table", "utf8"];
/// The fields of a request that are not also variables in a query.
const REQUEST_FIELDS: [&str; 4] = ["real_rip", "real_remote_ip", "mech", "mechanism"];

/// A script without its comment lines.
struct Code(String);

impl Importer {
    pub(crate) fn lua_users(
        &mut self,
        block: &mut Block,
        args: &str,
        entry: &mut Table,
    ) -> Result<(), String> {
        let mut settings =
            Block { settings: [pairs(args), block.take_pairs("lua_settings")].concat(), ..Block::default() };
        let path = self.absolute(
            &settings.take("file").or(block.take_any(&["lua_file", "file"])).ok_or("it names no script")?,
        );
        let script = std::fs::read(&path).map_err(|error| format!("cannot read its script: {error}"))?;
        let (script, ..) = encoding_rs::UTF_8.decode(&script);
        let code = Code::of(&script);

        if let Some(obstacle) = code.obstacle(path.as_ref()) {
            if let Some(url) = login_service_in(&script).filter(|_| block.kind == "passdb") {
                entry.put("driver", "http");
                entry.put("url", url);
                let advice = "the http driver calls its web service instead. If that has a private certificate, set tls_ca_cert_file";
                self.unsupported("passdb lua", advice);
                return Ok(());
            }
            return Err(format!(
                "its users cannot log in, because its script {obstacle}; see docs/features/lua.md"
            ));
        }

        for loss in code.losses() {
            self.unsupported(&path, loss);
        }
        self.lua_environment(&code, &path, entry);
        entry.put("path", path);
        for (key, value) in settings.settings {
            entry.put(&format!("settings.{key}"), value);
        }
        Ok(())
    }

    /// `os.getenv` returns a database's settings. They get the variables that Dovecot has passed to the script.
    fn lua_environment(&mut self, code: &Code, path: &str, entry: &mut Table) {
        let listed = words(self.conf.get("import_environment").unwrap_or_default());
        let listed = listed.iter().map(|word| word.split_once('=').unwrap_or((word, "")));
        let blocks = self.conf.blocks.iter().filter(|block| block.kind == "import_environment");
        let in_blocks = blocks.flat_map(|block| &block.settings).map(|(name, value)| (&**name, &**value));
        let variables: Vec<_> =
            listed.chain(in_blocks).map(|(name, value)| (name.to_owned(), value.to_owned())).collect();

        for (name, value) in variables.into_iter().filter(|_| code.0.contains("getenv")) {
            // The keys of a block have lost their capitals.
            let Some(name) = code.0.split(['"', '\'']).find(|text| text.eq_ignore_ascii_case(&name)) else {
                continue;
            };
            let key = format!("settings.{name}");

            let source = value.strip_prefix("%{env:").and_then(|rest| rest.strip_suffix('}'));
            if let Some(source) = source.or(value.is_empty().then_some(name)) {
                entry.put(&key, format!("env:{source}"));
                let advice = format!(
                    "it reads {source} from the node's environment now. Set it there, or write its value or \
                     \"file:PATH\" as {key}. Remove that key if Dovecot ran without the variable"
                );
                self.note(path, advice);
            } else {
                entry.put(&key, value);
                self.note(&format!("import_environment: {name}"), SECRET);
            }
        }
    }
}

impl Code {
    fn of(script: &str) -> Self {
        let lines: Vec<&str> = script.lines().filter_map(|line| line.split("--").next()).collect();
        Self(lines.join("\n"))
    }

    /// The text after each occurrence of `start` that does not continue another name.
    fn after<'a>(&'a self, start: &'a str) -> impl Iterator<Item = &'a str> {
        let found = self.0.match_indices(start).filter(|(at, _)| !self.0[..*at].ends_with(is_in_name));
        found.map(|(at, _)| &self.0[at + start.len()..])
    }

    /// Why the script cannot run at all, and what to do.
    fn obstacle(&self, path: &Path) -> Option<String> {
        let required = self.after("require").filter_map(|rest| {
            let quoted = rest.trim_start_matches([' ', '\t', '(', ',']).strip_prefix(['"', '\''])?;
            quoted.split(['"', '\'']).next()
        });
        let is_beside = |name: &str| path.with_file_name(name.replace('.', "/") + ".lua").is_file();
        if let Some(name) = required.into_iter().find(|name| !MODULES.contains(name) && !is_beside(name)) {
            return Some(format!(
                "requires the module {name}. Use \"json\" or dovecot.http instead, or copy the module beside the \
                 script if it is written in Lua"
            ));
        }

        let call = ["io.popen", "os.execute"].into_iter().find(|call| self.0.contains(call))?;
        Some(format!("starts a program with {call}. Ask a web service with dovecot.http instead"))
    }

    /// What fails when the script runs.
    fn losses(&self) -> Vec<String> {
        let is_known = |field: &&str| {
            REQUEST_FIELDS.contains(field) || Template::parse(&format!("%{{{field}}}")).is_ok()
        };
        let unknown = self.request_fields().into_iter().filter(|field| !is_known(&field.as_str()));
        let mut losses: Vec<String> = unknown
            .map(|field| format!("Roost's requests have no field {field}, so a lookup that reads it fails; remove it from the script"))
            .collect();

        let sets = |field| {
            self.after(field).any(|rest| rest.trim_start_matches([' ', '"', '\'', ']']).starts_with('='))
        };
        if sets("proxy") {
            losses.push("a login with the field proxy is refused. Replace a proxy with an edge; see docs/setup/edges.md".to_owned());
        }
        if self.0.contains("mail_crypt_") || self.0.contains("crypt_global_") {
            losses.push("Roost ignores the keys that it returns for a user, so mail that is encrypted with them is unavailable".to_owned());
        }
        losses
    }

    /// The fields that the script reads from the first parameter of its lookup functions.
    fn request_fields(&self) -> BTreeSet<String> {
        let name_at =
            |text: &str| text.split(|letter| !is_in_name(letter)).next().unwrap_or_default().to_owned();

        let mut fields = BTreeSet::new();
        for function in self.after("function auth_") {
            let Some((_, parameters)) = function.split_once('(') else { continue };
            let request = name_at(parameters.trim_start());
            let body = Self(parameters.split("\nend").next().unwrap_or_default().to_owned());
            if !request.is_empty() {
                fields.extend(
                    body.after(&format!("{request}.")).map(name_at).filter(|field| !field.is_empty()),
                );
            }
        }
        fields
    }
}

fn is_in_name(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || letter == '_'
}

/// The URL in a script that sends the same request as the `http` driver, as mailcow's does.
fn login_service_in(script: &str) -> Option<&str> {
    let is_alike = ["username", "password", "real_rip", "success"].iter().all(|field| script.contains(field));
    let url =
        script.split(['"', '\'']).find(|text| text.starts_with("https://") || text.starts_with("http://"));
    url.filter(|_| is_alike)
}

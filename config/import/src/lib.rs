//! Translates a Dovecot 2.3 or 2.4 configuration into `roost.toml`.
//!
//! Each module takes the settings that it translates out of the parsed tree. `leftovers` then reports
//! every setting that remains, so none is dropped silently.
//!
//! Invariants:
//! - The import changes no file and no database.
//! - A finding names a setting, and never quotes a value that could be a password.
#![expect(clippy::disallowed_methods, reason = "the import inspects local files and is not part of a node")]

mod attachments;
mod capabilities;
mod connections;
mod databases;
mod dicts;
mod flatten;
mod homes;
mod imap_sieve;
mod inline_databases;
mod kerberos;
mod leftovers;
mod listeners;
mod logins;
mod lua_scripts;
mod mail;
mod output;
mod owners;
mod programs;
mod quota;
mod replica;
mod scripts;
mod search;
mod sharing;
mod stacks;
mod storage;
mod submission;
#[cfg(test)]
mod tests;
mod trial;
mod values;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fmt, io};

use dovecot_conf::{Block, ConfError};
use toml::Table;

pub use connections::Tried;
use output::Put as _;

/// Begins the first line of an imported configuration.
pub const HEADER: &str = "# Imported from ";

pub struct Imported {
    pub toml: String,
    pub findings: Vec<Finding>,
}

/// What the operator adds to Dovecot's configuration.
#[derive(Clone, Debug, Default)]
pub struct ImportOptions {
    pub state_dir: Option<PathBuf>,
    pub admin_socket: Option<PathBuf>,
    pub site: Option<String>,
    pub slot: Option<u8>,
    pub node: Option<u8>,
}

/// A setting that has no exact translation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub impact: Impact,
    pub setting: String,
    /// The consequence, and what to do.
    pub text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Impact {
    /// Users would notice the difference.
    Unsupported,
    /// Only the operator would notice it.
    Note,
    NotNeeded,
}

impl Impact {
    pub fn name(self) -> &'static str {
        match self {
            Self::Unsupported => "not supported",
            Self::Note => "note",
            Self::NotNeeded => "not needed",
        }
    }
}

impl Finding {
    /// A finding is one line, also in a comment.
    pub fn new(impact: Impact, setting: &str, text: impl fmt::Display) -> Self {
        let clean = |text: &str| text.replace(char::is_control, " ");
        Self { impact, setting: clean(setting), text: clean(&text.to_string()) }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}: {}", self.impact.name(), self.setting, self.text)
    }
}

#[derive(Default)]
struct Importer {
    /// The settings that are not translated yet.
    conf: Block,
    out: Table,
    findings: Vec<Finding>,
    /// Dovecot's `base_dir`, against which relative socket paths are resolved.
    base_dir: PathBuf,
    /// The directory of the configuration.
    directory: PathBuf,
    is_2_4: bool,
    protocols: Vec<String>,
    /// Each loaded plugin, with each protocol that loads it.
    plugins: BTreeSet<(String, String)>,
    /// Whether LMTP creates missing mailboxes. `dovecot-lda` can have another setting.
    lmtp_creates_mailboxes: bool,
    /// The user of Dovecot's auth process.
    passwd_user: String,
    /// Whether Dovecot keeps the capitals in a name.
    keeps_case: bool,
    /// True for a director that has no users of its own.
    is_director: bool,
}

pub fn import(file: &Path, options: &ImportOptions) -> Result<Imported, ConfError> {
    let file = std::path::absolute(file)?;
    let conf = dovecot_conf::read_config(&file, &read_file)?;
    let stack = stacks::Stack::recognize(&conf);
    let mut importer = Importer { conf, directory: file.with_file_name(""), ..Importer::default() };
    for (key, path) in [("node.state_dir", &options.state_dir), ("node.admin_socket", &options.admin_socket)]
    {
        let path = path.as_deref().map(std::path::absolute).transpose()?;
        importer.out.put_some(key, path.map(|path| path.display().to_string()));
    }
    importer.out.put_some("cluster.site", options.site.as_deref());
    importer.out.put_some("replication.slot", options.slot);
    importer.out.put_some("node.id", options.node);

    importer.flatten();
    importer.tls();
    importer.relay();
    importer.post_login();
    importer.sieve_sockets();
    importer.passwd_user = importer.auth_user();
    importer.listeners();
    importer.logins();
    importer.databases();
    importer.local_hosts();
    importer.kerberos();
    importer.mail();
    importer.passwd_reader();
    importer.names_with_capitals();
    importer.capabilities();
    importer.quota();
    importer.scripts();
    importer.search_and_push();
    importer.extractors();
    importer.stack(stack);
    importer.fit_ranges();
    let replica = importer.replica();
    importer.leftovers();

    let body = output::render(&importer.out);
    if !importer.is_director {
        importer.validate(&body);
    }
    importer.findings = fold(importer.findings);
    importer.findings.sort_by_key(|finding| finding.impact);
    Ok(Imported {
        toml: output::with_comments(&file, &(body + &replica), &importer.findings),
        findings: importer.findings,
    })
}

/// Makes one note of those that differ only in a path.
fn fold(findings: Vec<Finding>) -> Vec<Finding> {
    let mut folded: Vec<(Finding, usize)> = Vec::new();
    let mut places = BTreeMap::new();
    for finding in findings {
        let is_kept = |word: &&str| finding.impact != Impact::Note || !word.starts_with('/');
        let words: Vec<&str> = finding.text.split(' ').filter(is_kept).collect();
        let place =
            *places.entry((finding.impact, finding.setting.clone(), words.join(" "))).or_insert(folded.len());
        match folded.get_mut(place) {
            Some((_, more)) => *more += 1,
            None => folded.push((finding, 0)),
        }
    }

    let with_count = |(mut finding, more): (Finding, usize)| {
        if more > 0 {
            finding.text += &format!(" (and {more} more like it)");
        }
        finding
    };
    folded.into_iter().map(with_count).collect()
}

/// The drivers of the passdbs that check ordinary users. Empty if the configuration cannot be read.
pub fn passdb_drivers(file: &Path) -> Vec<String> {
    let blocks = dovecot_conf::read_config(file, &read_file).unwrap_or_default().take_blocks("passdb");
    let is_special = |block: &Block| {
        ["master", "deny", "passdb_master", "passdb_deny"].iter().any(|key| block.get(key) == Some("yes"))
    };
    let driver = |block: &Block| {
        block.get("driver").or(block.get("passdb_driver")).unwrap_or(&block.name).to_ascii_lowercase()
    };
    blocks.iter().filter(|block| !is_special(block)).map(driver).collect()
}

fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    std::fs::read(path).map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
}

impl Importer {
    fn report(&mut self, impact: Impact, setting: &str, text: impl fmt::Display) {
        let finding = Finding::new(impact, setting, text);
        if !self.findings.contains(&finding) {
            self.findings.push(finding);
        }
    }

    fn unsupported(&mut self, setting: &str, consequence: impl fmt::Display) {
        self.report(Impact::Unsupported, setting, consequence);
    }

    fn note(&mut self, setting: &str, text: impl fmt::Display) {
        self.report(Impact::Note, setting, text);
    }

    fn has_plugin(&self, name: &str) -> bool {
        self.plugins.iter().any(|(plugin, _)| plugin == name)
    }

    fn loads(&self, protocol: &str, plugin: &str) -> bool {
        self.plugins.contains(&(plugin.to_owned(), protocol.to_owned()))
    }

    /// Checks the result as a node would, without connecting to anything.
    fn validate(&mut self, text: &str) {
        let errors: Vec<String> = match config::load(text, Path::new("/roost.toml")) {
            Err(errors) => errors.into_iter().map(|error| error.message).collect(),
            Ok(config) => {
                for loss in config.unserved_sources() {
                    self.unsupported("mail.virtual", loss);
                }

                let auth::Options { passdbs, masters, userdbs, .. } = config.auth_options([0; 32]);
                let databases = [passdbs, masters, userdbs].concat().into_iter().filter_map(|(driver, _)| {
                    let auth::PassdbOptions::External(options) = driver else { return None };
                    let name = options.dovecot_file.as_deref().unwrap_or("user database".as_ref()).display();
                    Some(format!(
                        "{name}: {}",
                        userdb::open(&options, &read_file, None)
                            .err()
                            .filter(|error| !matches!(error, userdb::SettingsError::ScriptNotRun))?
                    ))
                });
                let dicts = config.dict.iter().filter_map(|dict| {
                    Some(format!("dict {}: {}", dict.name, userdb::dict::open(dict, &read_file).err()?))
                });
                databases.chain(dicts).collect()
            }
        };

        for error in &errors {
            self.unsupported("Roost will not start until this is corrected", error);
        }
    }
}

//! A node's configuration file, and the configuration that it gives together with the site's settings.

use std::path::{Component, Path, PathBuf};

use config::{Config, ConfigError};
use nfs_compat::{DiskFs, Fs};
use site_claim::seal::{self, Seal};
use toml::Table;

use super::keys::{self, Leaves};
use super::taken::{self, TakenSettings};
use super::{SiteSettings, scripts, secrets};
use crate::budgets::memory;
use crate::frontend::key_files::{self, Copies};

const BYTES_MAX: u64 = 16 << 20;

#[derive(Clone)]
pub struct NodeFile {
    pub path: PathBuf,
    text: String,
    pub table: Table,
    /// The file alone, without the checks that need the site's settings.
    pub own: Config,
}

fn with_positions(errors: &[ConfigError]) -> Vec<String> {
    errors.iter().map(ToString::to_string).collect()
}

/// Lowers a default that would not fit into this machine. `written` has the keys that the operator has set.
fn fit_to_machine(mut config: Config, written: &Table) -> Config {
    if written.get("limits").and_then(|limits| limits.get("account_memory")).is_none() {
        config.limits.account_memory = memory::default_for_accounts();
    }
    config
}

impl NodeFile {
    /// Fails with one message for each error, as do the other calls.
    pub fn read(path: &Path) -> Result<Self, Vec<String>> {
        let bytes = DiskFs::new().read(path, BYTES_MAX + 1).map_err(|error| vec![error.to_string()])?;
        if bytes.len() as u64 > BYTES_MAX {
            return Err(vec![format!("{} has more than {} MiB", path.display(), BYTES_MAX >> 20)]);
        }

        Self::parse(path, encoding_rs::UTF_8.decode(&bytes).0.into_owned())
    }

    pub fn parse(path: &Path, text: String) -> Result<Self, Vec<String>> {
        let own = config::parse(&text, path).map_err(|errors| {
            // A file with listeners or a node is likely whole, and its author wants to see all errors at once.
            let is_whole = ["[node]", "[listen]"].iter().any(|heading| text.contains(heading));
            with_positions(&config::load(&text, path).err().filter(|_| is_whole).unwrap_or(errors))
        })?;

        let table = text.parse().map_err(|_| vec![format!("{} is not valid TOML", path.display())])?;
        Ok(Self { path: path.to_owned(), text, table, own })
    }

    pub fn directory(&self) -> &Path {
        self.path.parent().unwrap_or(Path::new(""))
    }

    /// The keys in the file that are not a node's own.
    pub fn site_keys(&self) -> Leaves {
        keys::leaves(&self.table).into_iter().filter(|(key, _)| !keys::is_own(key)).collect()
    }

    /// The notes on new defaults, until this release has served the node. `config` is the node's.
    pub fn new_defaults(&self, config: &Config) -> Vec<String> {
        let raft = config.node.state_dir.join("raft");
        // `roost init` or `roost join` has written the file, and no release has served the node yet.
        let is_new = config.cluster.joined && raft.try_exists().is_ok_and(|exists| !exists);
        if is_new || seal::inspect(&raft).is_ok_and(|found| found != Seal::Missing) {
            return Vec::new();
        }

        let taken = self.taken().ok().flatten();
        let mut table = taken.and_then(|taken| taken.settings.table().ok()).unwrap_or_default();
        keys::overlay(&mut table, &self.table);

        let mut written = keys::leaves(&table).into_keys().collect::<Vec<_>>();
        keys::visit_strings(&mut table, &mut |key, _| written.push(key.to_owned()));
        config.new_defaults(|key| written.iter().any(|known| known == key))
    }

    /// `None` if the node keeps its whole configuration in the file.
    pub fn taken(&self) -> Result<Option<TakenSettings>, Vec<String>> {
        if !self.own.is_full_node() {
            return Ok(None);
        }
        TakenSettings::read(&self.own.node.state_dir).map_err(|error| vec![format!("{error:#}")])
    }

    /// The node's configuration, with the site's settings that it has taken.
    pub fn load(&self) -> Result<Config, Vec<String>> {
        self.load_with(self.taken()?.as_ref())
    }

    pub fn load_with(&self, taken: Option<&TakenSettings>) -> Result<Config, Vec<String>> {
        match taken {
            Some(taken) => self.merge(taken, &taken::scripts_directory(&self.own.node.state_dir)),
            None => {
                let config =
                    config::load(&self.text, &self.path).map_err(|errors| with_positions(&errors))?;
                Ok(fit_to_machine(config, &self.table))
            }
        }
    }

    /// `copies` is the directory with the scripts.
    pub fn merge(&self, taken: &TakenSettings, copies: &Path) -> Result<Config, Vec<String>> {
        let mut table = taken.settings.table().map_err(|error| vec![error])?;
        table = keys::select(&table, |key| !keys::is_own(key));
        scripts::redirect(&mut table, &taken.settings.scripts, copies);

        keys::overlay(&mut table, &keys::select(&self.table, keys::is_own));
        taken.overrides(self).into_iter().for_each(|(key, value)| keys::set(&mut table, &key, value));
        match config::load(&table.to_string(), &self.path) {
            Ok(config) => Ok(fit_to_machine(config, &table)),
            Err(errors) => Err(errors.into_iter().map(|error| error.message).collect()),
        }
    }

    /// The site's part of a whole file, and the keys of the secrets that it leaves out.
    ///
    /// Lua scripts are left out too, because they may hold credentials. So is any script that cannot be read. Blocking.
    pub fn site_part(&self) -> (SiteSettings, Vec<String>) {
        let mut table = keys::select(&self.table, |key| !keys::is_own(key));
        let withheld = secrets::withhold(&mut table);

        let sieve = scripts::named_in(&table).into_iter().filter(|script| script.key.starts_with("sieve."));
        let read =
            |name: String| Some((name.clone(), scripts::Script::read(&self.directory().join(name)).ok()?));
        let scripts = sieve.filter_map(|script| read(script.name)).collect();
        (SiteSettings { toml: table.to_string(), scripts }, withheld)
    }

    /// Whether root may read a file for the node. Any node can change the site's settings, so they alone must not
    /// open a file that is outside the configuration's directory.
    pub fn lends(&self, path: &Path) -> bool {
        let is_plain = |rest: &Path| rest.components().all(|part| matches!(part, Component::Normal(_)));
        let is_beside = path.strip_prefix(self.directory()).is_ok_and(is_plain);
        let is_the_nodes =
            [&self.own.node.state_dir, &self.own.mail.root].iter().any(|own| path.starts_with(own));
        (is_beside && !is_the_nodes) || key_files::configured(&self.own).contains(&path.to_owned())
    }

    /// Reads the files of `config` that root may read for the node.
    pub fn copy_keys(&self, config: &Config) -> Copies {
        let named = key_files::configured(&self.own);
        Copies::of(
            key_files::configured(config).into_iter().filter(|path| named.contains(path) || self.lends(path)),
        )
        .with_directory(&self.own)
    }
}

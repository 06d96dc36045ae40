//! Tries the databases of an imported configuration. One that admits Dovecot can still refuse Roost, which has other
//! client libraries and does not connect as root.

use std::io;
use std::path::Path;

use auth::{PassdbOptions, Unavailable, UserRecord};
use config::Config;

use crate::trial::Trial;
use crate::{Finding, Impact, Imported, read_file};

struct Database {
    name: String,
    ping: Box<dyn Fn() -> Result<(), Unavailable>>,
}

/// What the caller needs for its own checks.
pub struct Tried {
    pub config: Config,
    /// The first users that the databases list.
    pub users: Vec<UserRecord>,
}

impl Imported {
    /// Adds a finding for each database that cannot be used, and for what keeps its first users out. `become_user` is called to drop root, after the
    /// files that only root may read have been read. Returns `None` for invalid settings, which have their findings already.
    pub fn try_connections(
        &mut self,
        become_user: impl FnOnce(&Config) -> io::Result<()>,
    ) -> io::Result<Option<Tried>> {
        let Ok(config) = config::load(&self.toml, Path::new("/roost.toml")) else { return Ok(None) };
        let databases = open_all(&config);
        let trial = Trial::open(&config);
        become_user(&config)?;

        let runtime = tokio::runtime::Runtime::new()?;
        let _context = runtime.enter();
        let mut are_usable = true;
        for Database { name, ping } in databases {
            if let Err(Unavailable(cause)) = ping() {
                are_usable = false;
                self.add(Finding::new(Impact::Unsupported, &name, format!("Roost cannot connect: {cause}")));
            }
        }

        if trial.is_none() {
            let text = "no user was tried, because the import cannot open one of the databases; use `roost rehearse`";
            self.add(Finding::new(Impact::Note, "userdb", text));
        }

        let mut users = Vec::new();
        if let Some(trial) = trial.filter(|_| are_usable) {
            for finding in runtime.block_on(trial.run(&mut users)) {
                self.add(finding);
            }
        }
        Ok(Some(Tried { config, users }))
    }

    pub fn add(&mut self, finding: Finding) {
        if !self.findings.contains(&finding) {
            self.toml.insert_str(0, &format!("# {finding}\n"));
            self.findings.insert(0, finding);
        }
    }
}

fn open_all(config: &Config) -> Vec<Database> {
    let mut databases = Vec::new();
    let auth::Options { passdbs, masters, userdbs, .. } = config.auth_options([0; 32]);
    for (driver, _) in [passdbs, masters, userdbs].concat() {
        if let PassdbOptions::External(options) = driver
            && let Ok(source) = userdb::open(&options, &read_file, None)
        {
            let name =
                options.dovecot_file.as_deref().unwrap_or("user database".as_ref()).display().to_string();
            databases.push(Database { name, ping: Box::new(move || source.ping()) });
        }
    }

    for options in config.dict.iter() {
        if let Ok(dict) = userdb::dict::open(options, &read_file) {
            databases.push(Database {
                name: format!("dict {}", options.name),
                ping: Box::new(move || dict.ping()),
            });
        }
    }
    databases
}

//! The settings of a delivery that a reload can replace.

use std::sync::Arc;

use anyhow::Result;
use config::{Config, ImapSieve, ScriptSource};
use nfs_compat::Fs;

use super::Filter;
use super::global_scripts::GlobalScripts;

pub struct DeliveryRules {
    pub(super) before: Vec<ScriptSource>,
    pub(super) after: Vec<ScriptSource>,
    pub(super) default: Option<ScriptSource>,
    pub(super) imap: Vec<ImapSieve>,
    pub(super) global: Arc<GlobalScripts>,
    /// Whether mail for an account that is over quota is deferred instead of rejected.
    pub(super) full_tempfail: bool,
    /// `quota.limits_deliveries`.
    pub(super) enforces_quota: bool,
}

impl DeliveryRules {
    /// Fails unless all required scripts compile.
    pub fn read(config: &Config, fs: Arc<dyn Fs>) -> Result<Self> {
        Ok(Self::with_scripts(config, Arc::new(GlobalScripts::read(&config.sieve, fs)?)))
    }

    fn with_scripts(Config { sieve, quota, .. }: &Config, global: Arc<GlobalScripts>) -> Self {
        Self {
            before: sieve.before.clone(),
            after: sieve.after.clone(),
            default: sieve.default.clone(),
            imap: sieve.imap.to_vec(),
            global,
            full_tempfail: quota.full_tempfail,
            enforces_quota: quota.limits_deliveries,
        }
    }
}

impl Filter {
    pub(super) fn rules(&self) -> Arc<DeliveryRules> {
        Arc::clone(&self.rules.read())
    }

    /// For a configuration that names the same scripts. Each keeps its last version that compiled.
    pub fn rules_with_same_scripts(&self, config: &Config) -> DeliveryRules {
        DeliveryRules::with_scripts(config, Arc::clone(&self.rules().global))
    }

    pub fn set_rules(&self, rules: DeliveryRules) {
        *self.rules.write() = Arc::new(rules);
    }
}

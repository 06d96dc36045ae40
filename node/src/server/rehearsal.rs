//! Cuts a node off from everything but its stores and its user databases, for `roost rehearse`.
//!
//! Invariant: such a node has no peers and no clients, sends no mail, calls no webhook or program, and writes to no
//! database or bucket.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use config::{Config, Endpoint};
use serde::{Deserialize, Serialize};

static IS_REHEARSAL: AtomicBool = AtomicBool::new(false);

/// The directory for a rehearsal's own files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scratch(pub PathBuf);

impl Scratch {
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// The mount point of a file system in memory.
    pub fn memory(&self) -> PathBuf {
        self.0.join("memory")
    }

    pub fn admin_socket(&self) -> PathBuf {
        self.0.join("run/admin")
    }

    pub fn lmtp_socket(&self) -> PathBuf {
        self.0.join("run/lmtp")
    }

    /// The settings of the rehearsing node.
    pub fn isolate(&self, mut config: Config) -> Config {
        let default = Config::default();
        config.node.state_dir = self.memory().join("state");
        config.node.admin_socket = self.admin_socket();
        config.node.deliver_socket = None;
        config.cluster = config::Cluster { site: config.cluster.site, ..default.cluster };
        config.replication = config::Replication { slot: config.replication.slot, ..default.replication };

        let lmtp = config.listen.lmtp.first().map(|_| Endpoint::Unix(self.lmtp_socket()).into());
        config.listen = config::Listen { lmtp: lmtp.into_iter().collect(), ..default.listen };
        config.log = config::Log { format: config::LogFormat::Json, ..default.log };

        // The ballast file follows from the reserve, and would only take memory.
        config.limits.volume_reserve_percent = 0;
        config.mail.adopt = default.mail.adopt;
        config.mail.objects = default.mail.objects;
        // Dovecot expunges such mail only when a session ends.
        for mailbox in &mut config.mail.mailbox.0 {
            mailbox.autoexpunge = config::Mailbox::default().autoexpunge;
        }

        config.auth.last_login_to = None;
        config.auth.post_login = default.auth.post_login;
        config.quota.report_to = None;
        config.quota.warning = default.quota.warning;
        config.lua.script = None;
        config.search = config::Search { engine: config::SearchEngine::None, ..default.search };

        let sieve = &mut config.sieve;
        sieve.submission = None;
        sieve.program = default.sieve.program;
        for directory in [&mut sieve.pipe_dir, &mut sieve.filter_dir, &mut sieve.execute_dir] {
            *directory = None;
        }

        Config {
            backup: default.backup,
            events: default.events,
            relay: default.relay,
            jmap: default.jmap,
            ..config
        }
    }
}

/// From now on, this process drops what a Lua passdb writes to dictionaries.
pub fn begin() {
    IS_REHEARSAL.store(true, Ordering::Relaxed);
}

pub(super) fn has_begun() -> bool {
    IS_REHEARSAL.load(Ordering::Relaxed)
}

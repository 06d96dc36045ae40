//! Configures and launches a private Dovecot, as a source of migrations and as the reference for comparisons.
//!
//! [`Setup`] writes what every use needs. The caller appends the mail location and its own settings, and a later
//! setting overrides an earlier one.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};
use nix::unistd::Group;

use crate::process::{ServerProcess, mail_user};

pub const BINARY: &str = "/usr/sbin/dovecot";
/// Only Dovecot 2.3 has it.
pub const REPLICATOR: &str = "/usr/lib/dovecot/replicator";

#[derive(Clone, Copy, Debug)]
pub enum Version {
    /// The system's Dovecot package.
    V2_3,
    /// The Dovecot that `cargo xtask packages` unpacks.
    V2_4,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// [`mail_user`] starts it, and it listens on loopback.
    Loopback,
    /// Root starts it in a guest or a network namespace, and it listens on all addresses there.
    OwnHost,
}

#[derive(Clone, Copy, Debug)]
pub enum Userdb {
    Static,
    /// It can list the users, which the replicator does at its start.
    PasswdFile,
}

pub struct Setup<'a> {
    pub version: Version,
    pub place: Place,
    /// The directory for sockets and state.
    pub state: &'a Path,
    /// The passwd-file.
    pub users: &'a Path,
    pub userdb: Userdb,
    /// The template of a user's home, in the syntax of `version`.
    pub home: &'a str,
    /// The port of each protocol to serve: `imap`, `pop3` or `lmtp`.
    pub ports: &'a [(&'a str, u16)],
}

impl Setup<'_> {
    /// The start of `dovecot.conf`.
    pub fn config(&self) -> Result<String> {
        let user = mail_user();
        let group = Group::from_gid(user.gid)?.context("the mail user has no group")?.name;
        let user = user.name;
        let place = match self.place {
            Place::Loopback => format!(
                "listen = 127.0.0.1\n\
                 default_internal_user = {user}\ndefault_login_user = {user}\ndefault_internal_group = {group}\n\
                 service anvil {{\n  chroot =\n}}\nservice stats {{\n  chroot =\n}}\n"
            ),
            Place::OwnHost => format!("listen = *\nmail_uid = {user}\nmail_gid = {group}\n"),
        };

        let protocols: Vec<&str> = self.ports.iter().map(|(protocol, _)| *protocol).collect();
        let listeners: String =
            self.ports.iter().map(|(protocol, port)| self.listener(protocol, *port)).collect();
        Ok(format!(
            "{versioned}base_dir = {state}\nstate_dir = {state}\nprotocols = {protocols}\n\
             log_path = /dev/stderr\nssl = no\nfirst_valid_uid = 1\nfirst_valid_gid = 1\n\
             auth_failure_delay = 0\nmail_max_userip_connections = 0\n\
             namespace inbox {{\n  inbox = yes\n  separator = /\n}}\n{place}{listeners}",
            versioned = self.versioned_settings(),
            state = self.state.display(),
            protocols = protocols.join(" "),
        ))
    }

    /// The settings whose syntax differs between versions. Dovecot 2.4 requires its version to come first.
    fn versioned_settings(&self) -> String {
        let users = self.users.display();
        let home = self.home;
        let (driver, before_home) = match self.userdb {
            Userdb::Static => ("static", String::new()),
            Userdb::PasswdFile => ("passwd-file", format!("{users}\n  override_fields = ")),
        };

        match self.version {
            Version::V2_3 => format!(
                "disable_plaintext_auth = no\npassdb {{\n  driver = passwd-file\n  args = {users}\n}}\n\
                 userdb {{\n  driver = {driver}\n  args = {before_home}home={home}\n}}\n"
            ),
            Version::V2_4 => format!(
                "dovecot_config_version = 2.4.0\ndovecot_storage_version = 2.4.0\nauth_allow_cleartext = yes\n\
                 passwd_file_path = {users}\npassdb passwd-file {{\n}}\n\
                 userdb {driver} {{\n  fields {{\n    home = {home}\n  }}\n}}\n"
            ),
        }
    }

    fn listener(&self, protocol: &str, port: u16) -> String {
        let listener = format!("  inet_listener {protocol} {{\n    port = {port}\n  }}\n");
        if protocol == "lmtp" {
            return format!(
                "service lmtp {{\n{listener}}}\n\
                 protocol lmtp {{\n  postmaster_address = postmaster@example.org\n  auth_username_format = %u\n}}\n"
            );
        }

        let chroot = if self.place == Place::Loopback { "  chroot =\n" } else { "" };
        format!(
            "service {protocol}-login {{\n{chroot}{listener}  inet_listener {protocol}s {{\n    port = 0\n  }}\n}}\n"
        )
    }
}

/// The settings with which Dovecot 2.3 accepts dsync on `port`, and replicates to `replica`. They follow
/// `https://doc.dovecot.org/2.3/configuration_manual/replication/`.
pub fn replication(port: u16, replica: SocketAddr) -> String {
    let user = mail_user().name;
    format!(
        "mail_plugins = notify replication\n\
         service replicator {{\n  process_min_avail = 1\n\
         \x20 unix_listener replicator-doveadm {{\n    mode = 0600\n    user = {user}\n  }}\n}}\n\
         service aggregator {{\n  chroot =\n  fifo_listener replication-notify-fifo {{\n    user = {user}\n  }}\n\
         \x20 unix_listener replication-notify {{\n    user = {user}\n  }}\n}}\n\
         service doveadm {{\n  inet_listener {{\n    port = {port}\n  }}\n}}\n\
         doveadm_password = secret\nplugin {{\n  mail_replica = tcp:{replica}\n}}\n"
    )
}

/// Starts Dovecot without waiting for it. `command` runs [`BINARY`], directly or through wrappers.
pub fn serve(command: &mut Command, config: &Path, log: &Path) -> Result<ServerProcess> {
    ServerProcess::spawn(command.args(["-F", "-c"]).arg(config), log)
}

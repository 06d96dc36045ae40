//! Converts the configuration into the options of the lower crates, which do not read it themselves.

pub mod backup;
pub mod search;
pub(super) mod sending;
pub mod storage;

use std::path::Path;
use std::sync::Arc;

use account::owner::ops::auto_create::ConfiguredMailbox;
use account::owner::setup::Limits;
use anyhow::Result;
use auth::passdb::{ExternalOptions, SecretText, UserSource};
use config::{Config, Purpose};
use message::collation::Accents;
use model::{MailboxName, SpecialUse};
use nfs_compat::{DiskFs, Fs};
use store::dovecot::StoreKind;

use crate::accounts::homes::kind;
use crate::accounts::quota::Quotas;
use crate::frontend::key_files::KeyFiles;
use crate::frontend::tls;

const DECOY_FILE: &str = "decoy-secret";

/// Loads or creates the secret that derives the salts of nonexistent users. It persists across restarts.
pub fn decoy_secret(fs: &dyn Fs, state_dir: &Path) -> Result<[u8; 32]> {
    let path = state_dir.join(DECOY_FILE);
    match fs.read(&path, 32) {
        Ok(bytes) => {
            if let Ok(secret) = bytes.try_into() {
                return Ok(secret);
            }
            tracing::warn!("{} is corrupt; generating a new secret", path.display());
        }
        Err(error) if error.is_not_found() => {}
        Err(error) => return Err(error.into()),
    }

    let secret = auth::authenticator::fresh_secret();
    nfs_compat::publish::publish(fs, state_dir, DECOY_FILE, &secret)?;
    Ok(secret)
}

pub fn limits(config: &Config) -> Limits {
    Limits {
        mailboxes: config.limits.mailboxes,
        short_inbox_prefix: MailboxName::new(&config.acl.prefix)
            .ok()
            .filter(|_| config.acl.enabled && !config.acl.explicit_inbox),
        reserve_percent: config.limits.volume_reserve_percent,
        hold: config.mail.hold.length,
        hold_expunged: config.mail.hold_expunged.length,
        autoexpunge: config.mail.autoexpunge(),
        purge_adopted: config.mail.purge_adopted,
        uidl_format: account::snapshot::uidl::UidlFormat::read(&config.quirks.pop3_uidl_format),
        thread_rule: crate::frontend::protocols::thread_rule(config),
        accents: if config.search.ignore_accents { Accents::Ignored } else { Accents::Matter },
        ..Limits::default()
    }
}

/// Converts `[[mail.mailbox]]`. The names were validated when the configuration was loaded.
pub fn mailboxes(config: &Config) -> Vec<ConfiguredMailbox> {
    let configured = |mailbox: &config::Mailbox| {
        Some(ConfiguredMailbox {
            name: MailboxName::new(&mailbox.name).ok()?,
            special_use: mailbox.special_use.map(purpose),
            create: mailbox.create,
            subscribe: mailbox.subscribe,
        })
    };
    config.mail.mailbox.iter().filter_map(configured).collect()
}

fn purpose(purpose: Purpose) -> SpecialUse {
    match purpose {
        Purpose::Archive => SpecialUse::Archive,
        Purpose::Drafts => SpecialUse::Drafts,
        Purpose::Junk => SpecialUse::Junk,
        Purpose::Sent => SpecialUse::Sent,
        Purpose::Trash => SpecialUse::Trash,
    }
}

/// The storage format for new accounts.
pub fn format(config: &Config) -> StoreKind {
    kind(config.mail.format)
}

pub fn tls(config: &Config, host: &str) -> tls::Options {
    let files = |certificate: &Path, key: &Path| tls::CertificateFiles {
        certificate: certificate.to_owned(),
        key: key.to_owned(),
    };
    let default = config.tls.certificate.as_deref().zip(config.tls.key.as_deref());
    let named = config.tls.sni.iter().map(|sni| (sni.name.clone(), files(&sni.certificate, &sni.key)));
    tls::Options {
        default: default.map(|(certificate, key)| files(certificate, key)),
        named: named.collect(),
        directory: config.tls.directory.clone(),
        tls_1_2: config.tls.min_version == config::TlsVersion::V12,
        own_names: vec![host.to_owned(), "localhost".to_owned(), "127.0.0.1".to_owned(), "::1".to_owned()],
    }
}

/// The node's name in greetings and logs, and as shown to other nodes.
pub fn node_name(config: &Config) -> String {
    config.node.name.clone().unwrap_or_else(|| {
        format!("{}{}{}", config.cluster.site, if config.is_edge() { "-edge" } else { "" }, config.node.id)
    })
}

/// Opens the client of an SQL or LDAP database. It connects when it is first used.
pub fn user_source(
    options: &ExternalOptions,
    keys: &KeyFiles,
    scripts: &lua::ScriptOptions,
) -> Result<Arc<dyn UserSource>> {
    let read = |path: &Path| keys.read(&DiskFs::new(), path).map_err(std::io::Error::other);
    userdb::open(options, &read, Some(scripts)).map_err(|error| match &options.dovecot_file {
        Some(file) => anyhow::anyhow!("user database {}: {error}", file.display()),
        None => anyhow::anyhow!("user database: {error}"),
    })
}

/// The options of `auth`, with the passwords of static passdbs read from their files.
pub fn auth(config: &Config, keys: &KeyFiles, decoy_secret: [u8; 32]) -> Result<auth::Options> {
    let mut config = config.clone();
    for entry in config.auth.passdb.0.iter_mut().chain(&mut config.auth.userdb.0) {
        if let Some(config::ShownSecret(password)) = &mut entry.password {
            let text = search::secret("auth.passdb.password", password, keys)?;
            anyhow::ensure!(!text.is_empty() || entry.deny == Some(true), "auth.passdb.password is empty");
            *password = SecretText::Inline(text);
        }
    }
    Ok(config.auth_options(decoy_secret))
}

/// Opens the client of a dictionary. It connects when it is first used.
pub fn dict(options: &config::Dict, keys: &KeyFiles) -> Result<Arc<dyn userdb::dict::Dict>> {
    let read = |path: &Path| keys.read(&DiskFs::new(), path).map_err(std::io::Error::other);
    userdb::dict::open(options, &read)
        .map_err(|error| anyhow::anyhow!("dictionary {}: {error}", options.name))
}

pub fn quotas(config: &Config) -> Result<Quotas> {
    let quotas = Quotas::new(config);
    quotas.rule_errors().first().map_or(Ok(quotas), |error| Err(anyhow::anyhow!("quota.rules: {error}")))
}

//! `[backup]`: where backups go, how often they are made, and which of them are kept.

use std::fmt;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use auth::passdb::SecretText;
use toml::de::DeValue;

use super::{Config, Objects};
use crate::check::{are_nested, is_url};
use crate::file::Reader;
use crate::key::Copied;
use crate::named::CaFile;
use crate::section::section;
use crate::value::{AccessKeyId, Value};

const EVERY_MIN: Duration = Duration::from_secs(1);

section! {
    /// `[backup]`
    #[key(copied = Copied::WithinSite)]
    Backup requires [] {
        /// A directory that all nodes of the site share, or "s3://BUCKET/PREFIX". Each site needs its own.
        to: Option<BackupDestination> = None,
        /// The interval between backups of all accounts. One a day is followed by a prune. If it is not set, only
        /// `roost backup create` makes backups.
        every: Option<Duration> = None,
        /// The https:// or http:// address of the S3 server. The default is mail.objects.endpoint.
        endpoint: Option<String> = None,
        /// The region that requests are signed for. The default is mail.objects.region.
        region: Option<String> = None,
        /// The id of the access key, or "file:PATH" or "env:NAME". The default is mail.objects.access_key.
        access_key: Option<AccessKeyId> = None,
        /// The secret of the access key, or "file:PATH" or "env:NAME". The default is mail.objects.secret_key.
        secret_key: Option<SecretText> = None,
        /// A CA for the server's certificate, in addition to the system's. The default is mail.objects.ca.
        ca: Option<CaFile> = None,
        /// Which backups a prune keeps, besides each account's newest and those under a legal hold.
        keep: BackupKeep = BackupKeep::default(),
    }
}

section! {
    /// `[backup.keep]`
    BackupKeep requires [] {
        /// The number of days whose last backup is kept.
        daily: u16 = 14,
        /// The number of weeks whose last backup is kept.
        weekly: u16 = 8,
        /// The number of months whose last backup is kept.
        monthly: u16 = 12,
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupDestination {
    Directory(PathBuf),
    /// `s3://BUCKET/PREFIX`.
    Bucket(String),
}

impl fmt::Display for BackupDestination {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => path.display().fmt(formatter),
            Self::Bucket(url) => url.fmt(formatter),
        }
    }
}

impl Value for BackupDestination {
    fn read(value: &DeValue<'_>, base: &Path) -> Result<Self, String> {
        let text = String::read(value, base)?;
        let text = text.trim();
        if is_url(text, &["s3"]) {
            return Ok(Self::Bucket(format!("s3://{}", bucket_path(text).display())));
        }

        // "host:/path", "s3:bucket" and "~/backup" must not become directories beside the configuration file.
        let first = text.split('/').next().unwrap_or_default();
        if text.is_empty() || text.contains('\0') || first.contains(':') || first.starts_with('~') {
            return Err(
                "write a directory such as \"/srv/backup/roost\", or \"s3://BUCKET/PREFIX\"".to_owned()
            );
        }
        Ok(Self::Directory(base.join(text).components().collect()))
    }

    fn toml(&self) -> Option<String> {
        self.to_string().toml()
    }
}

impl Backup {
    /// `to`, if it is a directory.
    pub fn directory(&self) -> Option<&PathBuf> {
        match self.to.as_ref()? {
            BackupDestination::Directory(path) => Some(path),
            BackupDestination::Bucket(_) => None,
        }
    }

    /// The connection to a bucket: this section's keys, and those of `[mail.objects]` for the rest.
    pub fn connection(&self, url: &str, mail: &Objects) -> Objects {
        let own = self.clone();
        let mail = mail.clone();
        Objects {
            url: Some(url.to_owned()),
            endpoint: own.endpoint.or(mail.endpoint),
            region: own.region.unwrap_or(mail.region),
            access_key: own.access_key.or(mail.access_key),
            secret_key: own.secret_key.or(mail.secret_key),
            ca: own.ca.or(mail.ca),
            cache: mail.cache,
        }
    }
}

pub(super) fn check(config: &Config, reader: &mut Reader<'_>) {
    let backup = &config.backup;
    match &backup.to {
        Some(BackupDestination::Directory(path)) => check_directory(config, path, reader),
        Some(BackupDestination::Bucket(url)) => check_bucket(config, url, reader),
        None if backup.every.is_some() => reader.complain_at("backup.every", "a schedule needs backup.to"),
        None => {}
    }

    if backup.every.is_some_and(|every| every < EVERY_MIN) {
        reader.complain_at("backup.every", "write at least \"1s\", or remove the key to end the schedule");
    }

    let is_bucket = matches!(backup.to, Some(BackupDestination::Bucket(_)));
    for (key, is_set) in [
        ("backup.endpoint", backup.endpoint.is_some()),
        ("backup.region", backup.region.is_some()),
        ("backup.access_key", backup.access_key.is_some()),
        ("backup.secret_key", backup.secret_key.is_some()),
        ("backup.ca", backup.ca.is_some()),
    ] {
        if is_set && !is_bucket {
            reader.complain_at(key, "this key needs to = \"s3://BUCKET/PREFIX\"");
        }
    }
}

fn check_directory(config: &Config, path: &Path, reader: &mut Reader<'_>) {
    for (key, other) in [
        ("mail.root", Some(&config.mail.root)),
        ("mail.alternative", config.mail.alternative_volume()),
        ("node.state_dir", Some(&config.node.state_dir)),
    ] {
        if other.is_some_and(|other| are_nested(&normalized(path), &normalized(other))) {
            let advice =
                format!("it must not contain {key} or be inside it; choose a directory on another volume");
            reader.complain_at("backup.to", advice);
        }
    }
}

fn check_bucket(config: &Config, url: &str, reader: &mut Reader<'_>) {
    let backup = &config.backup;
    let mail = &config.mail.objects;
    let connection = backup.connection(url, mail);

    if backup.endpoint.as_ref().is_some_and(|url| !is_url(url, &["http", "https"])) {
        reader.complain_at("backup.endpoint", "write an https:// or http:// address");
    }
    let has_keys = connection.access_key.is_some() && connection.secret_key.is_some();
    if !has_keys || backup.access_key.is_some() != backup.secret_key.is_some() {
        let advice = "a bucket needs access_key and secret_key, both in [backup] or both in [mail.objects]";
        reader.complain_at("backup.to", advice);
    }

    let server = |keys: &Objects| Some(keys.endpoint.as_ref()?.trim().trim_end_matches('/').to_lowercase());
    if let Some(mail_url) = &mail.url
        && server(&connection) == server(mail)
        && are_nested(&bucket_path(url), &bucket_path(mail_url).join(&config.cluster.site))
    {
        reader.complain_at("backup.to", "it overlaps the mail in mail.objects.url; choose another bucket");
    }
}

/// The bucket and prefix of an S3 URL.
fn bucket_path(url: &str) -> PathBuf {
    Path::new(url.trim().split_once("://").map_or("", |(_, rest)| rest)).components().collect()
}

/// An absolute path without `..`. Symbolic links are not resolved.
fn normalized(path: &Path) -> PathBuf {
    let mut normal = PathBuf::new();
    for component in std::path::absolute(path).as_deref().unwrap_or(path).components() {
        if component == Component::ParentDir {
            normal.pop();
        } else {
            normal.push(component);
        }
    }
    normal
}

#[cfg(test)]
mod tests {
    use super::*;

    const OBJECTS: &str =
        "[mail.objects]\nurl = 's3://mail'\naccess_key = 'a'\nsecret_key = 'b'\nregion = 'eu'";

    fn load(keys: &str) -> Result<Config, String> {
        let text = format!("{OBJECTS}\n[backup]\n{keys}\n");
        crate::load(&text, Path::new("/etc/roost.toml")).map_err(|errors| errors[0].to_string())
    }

    #[test]
    fn a_bucket_takes_its_missing_keys_from_the_mail_objects() {
        let config = load("to = ' S3://mail/ '\nendpoint = 'https://other.example'").unwrap();
        assert_eq!(config.backup.to, Some(BackupDestination::Bucket("s3://mail".to_owned())));

        let connection = config.backup.connection("s3://mail", &config.mail.objects);
        assert_eq!(connection, Objects { endpoint: config.backup.endpoint, ..config.mail.objects });
    }

    #[test]
    fn a_destination_that_would_not_protect_the_mail_is_refused() {
        for (keys, advice) in [
            ("to = '/srv/mail/backup'", "mail.root"),
            ("to = '/srv'", "mail.root"),
            ("to = '../srv/mail'", "mail.root"),
            ("to = '/var/lib/roost/backup'", "node.state_dir"),
            ("to = 's3://mail'", "overlaps"),
            ("to = 'host:/backup'", "write a directory"),
            ("to = 'https://example.org/backup'", "write a directory"),
            ("to = 's3://safe'\naccess_key = 'c'", "secret_key"),
            ("to = 'bucket'\nregion = 'eu'", "s3://"),
            ("to = '/backup'\nevery = '0s'", "at least"),
            ("every = '6h'", "needs backup.to"),
        ] {
            let error = load(keys).unwrap_err();
            assert!(error.contains(advice), "{keys}: {error}");
        }
    }
}

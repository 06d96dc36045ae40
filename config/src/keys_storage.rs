//! The keys for encryption, object storage and retention, with their validation.

use std::path::{Path, PathBuf};
use std::time::Duration;

use auth::passdb::SecretText;
use toml::de::DeValue;

use crate::file::Reader;
use crate::keys::Config;
use crate::section::section;
use crate::value::{MailFormat, Size, Value, read_duration};

section! {
    /// `[mail.encryption]`
    Encryption requires [] {
        /// An EC or RSA public key in PEM. If it is set, new mail and this node's caches are encrypted.
        public_key: Option<PathBuf> = None,
        /// The private keys of all public keys that stored mail may be encrypted for, in PEM without a password.
        private_keys: Vec<PathBuf> = Vec::new(),
    }
}

section! {
    /// `[mail.objects]`
    Objects requires [] {
        /// The site's bucket, as "s3://BUCKET" or "s3://BUCKET/PREFIX".
        url: Option<String> = None,
        /// The https:// or http:// address of the server. The default is AWS.
        endpoint: Option<String> = None,
        /// The region that requests are signed for.
        region: String = "us-east-1".to_owned(),
        /// The id of the access key, or "file:PATH" or "env:NAME".
        access_key: Option<SecretText> = None,
        /// The secret of the access key, or "file:PATH" or "env:NAME".
        secret_key: Option<SecretText> = None,
        /// A CA for the server's certificate, in addition to the system's.
        ca: Option<PathBuf> = None,
        /// The space for copies of recently used objects, in node.state_dir.
        cache: Size = Size::mebibytes(10 << 10),
    }
}

section! {
    /// `[[retention]]`
    Retention requires ["keep"] {
        /// User names, with the wildcards * and ?. If several rules match, the longest period applies.
        users: Vec<String> = vec!["*".to_owned()],
        /// The age, since it was saved, until which removed mail is kept. "1y" is 365.25 days.
        keep: RetentionPeriod = RetentionPeriod(Duration::ZERO),
    }
}

/// A duration of up to 100 years.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetentionPeriod(pub Duration);

impl Value for RetentionPeriod {
    fn read(value: &DeValue<'_>, _: &Path) -> Result<Self, String> {
        read_duration(value, (100, "100")).map(Self)
    }

    fn toml(&self) -> Option<String> {
        self.0.toml()
    }
}

/// Where `roost altmove` puts old mail.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Alternative {
    pub(crate) path: PathBuf,
    /// True for the word "objects". Without a bucket it is a relative path, as in earlier releases.
    names_objects: bool,
}

impl Value for Alternative {
    fn read(value: &DeValue<'_>, base: &Path) -> Result<Self, String> {
        Ok(Self {
            path: PathBuf::read(value, base)?,
            names_objects: String::read(value, base)?.trim().eq_ignore_ascii_case("objects"),
        })
    }

    fn toml(&self) -> Option<String> {
        if self.names_objects { "objects".to_owned().toml() } else { self.path.toml() }
    }
}

impl crate::Mail {
    pub fn moves_to_objects(&self) -> bool {
        self.objects.url.is_some()
            && self.alternative.as_ref().is_some_and(|alternative| alternative.names_objects)
    }

    pub fn alternative_volume(&self) -> Option<&PathBuf> {
        self.alternative.as_ref().filter(|_| !self.moves_to_objects()).map(|alternative| &alternative.path)
    }
}

pub(crate) fn check(config: &Config, reader: &mut Reader<'_>) {
    let mail = &config.mail;
    let objects = &config.mail.objects;
    let lacks_scheme = |url: &Option<String>, schemes: &[&str]| {
        url.as_ref().is_some_and(|url| {
            !url.trim().split_once("://").is_some_and(|(scheme, rest)| {
                schemes.contains(&scheme.to_ascii_lowercase().as_str())
                    && rest.starts_with(|first| first != '/')
                    && !rest.contains([' ', '@', '?'])
            })
        })
    };
    let problems = [
        (
            mail.format == MailFormat::Objects && objects.url.is_none(),
            "mail.format",
            "this format needs mail.objects.url",
        ),
        (lacks_scheme(&objects.url, &["s3"]), "mail.objects.url", "write it as \"s3://BUCKET/PREFIX\""),
        (
            lacks_scheme(&objects.endpoint, &["http", "https"]),
            "mail.objects.endpoint",
            "write an https:// or http:// address",
        ),
        (
            objects.url.is_some() && (objects.access_key.is_none() || objects.secret_key.is_none()),
            "mail.objects.url",
            "a bucket needs access_key and secret_key",
        ),
    ];
    problems
        .into_iter()
        .filter(|(is_wrong, ..)| *is_wrong)
        .for_each(|(_, key, advice)| reader.complain_at(key, advice));
    for (index, _) in config.retention.iter().enumerate().filter(|(_, rule)| rule.users.is_empty()) {
        reader.complain_at(&format!("retention[{index}].users"), "name at least one user, or \"*\" for all");
    }
    for (index, _) in
        mail.mailbox.iter().enumerate().filter(|(_, mailbox)| {
            mailbox.create && !mailbox.autoexpunge.is_zero() && mailbox.name.contains('*')
        })
    {
        reader.complain_at(
            &format!("mail.mailbox[{index}].create"),
            "a pattern cannot be created; remove this key",
        );
    }
}

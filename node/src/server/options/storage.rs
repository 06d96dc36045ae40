//! Builds the encoding, the bucket and the file system of the caches from the configuration.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use config::{Compression, Config};
use crypt::{EncryptedFs, HEADER_BYTES_MAX, Header, KeyError, MessageKey, PrivateKey, PublicKey};
use nfs_compat::{DiskFs, Fs};
use objects::SiteBucket;
use site_claim::SiteClaim;
use store::transform::{CompressionFormat, Encoding};

use super::search::secret;
use crate::accounts::homes::storage::SiteStorage;
use crate::frontend::key_files::KeyFiles;
use crate::server::Misconfigured;

/// The file in `state_dir` with the key of the caches, wrapped like the key of a message.
const CACHE_KEY: &str = "cache-key";
pub const UNREADABLE: &str =
    "none of mail.encryption.private_keys matches public_key, so new mail is stored but cannot be read";

pub(crate) fn name_escape(config: &Config) -> store::format::maildir::NameEscape {
    store::format::maildir::NameEscape(config.mail.name_escape.as_ref().and_then(|text| text.chars().next()))
}

pub(crate) fn site_storage(config: &Config, keys: &KeyFiles, claim: Arc<SiteClaim>) -> Result<SiteStorage> {
    let encoding = encoding(config, keys).map_err(Misconfigured::of)?;
    if !encoding.can_read_back() {
        tracing::error!("{UNREADABLE}");
    }
    Ok(SiteStorage {
        cache_fs: cache_fs(&config.node.state_dir, &encoding)?,
        encoding,
        bucket: bucket(config, keys, claim).map_err(Misconfigured::of)?,
        adoption: config.mail.adopt,
        attachment_dir: config.mail.attachment_dir.clone(),
        attribute_file: config.mail.attribute_file.clone(),
        name_escape: name_escape(config),
        deletes_missing_homes: config.mail.missing_home == config::MissingHome::Delete,
        keep_deleted: config.mail.keep_deleted.length,
        prefers_objects: config.mail.format == config::MailFormat::Objects,
        retention: config.retention.0.clone(),
        retention_aliases: Default::default(),
        has_retention_aliases: Default::default(),
        holds: store::paths::holds(&config.mail.root),
    })
}

pub fn encoding(config: &Config, keys: &KeyFiles) -> Result<Encoding> {
    fn read<Key>(keys: &KeyFiles, path: &Path, parse: fn(&[u8]) -> Result<Key, KeyError>) -> Result<Key> {
        parse(&keys.read(&DiskFs::new(), path)?).with_context(|| path.display().to_string())
    }
    let files = &config.mail.encryption;
    let public = files.public_key.as_ref().map(|path| read(keys, path, PublicKey::from_pem).map(Arc::new));
    let private = files.private_keys.iter().map(|path| read(keys, path, PrivateKey::from_pem));
    Ok(Encoding {
        compression: match config.mail.compression {
            Compression::None => None,
            Compression::Zstd => Some(CompressionFormat::Zstd),
            Compression::Lz4 => Some(CompressionFormat::Lz4),
            Compression::Gz => Some(CompressionFormat::Gzip),
        },
        public_key: public.transpose().context("mail.encryption.public_key")?,
        private_keys: private.collect::<Result<_>>().context("mail.encryption.private_keys")?,
    })
}

/// Reads the secrets of a connection. Errors name their keys in `section`.
pub(crate) fn access(
    section: &str,
    connection: &config::Objects,
    keys: &KeyFiles,
) -> Result<Option<objects::Access>> {
    let config::Objects { url: Some(url), access_key: Some(access), secret_key: Some(key), .. } = connection
    else {
        return Ok(None);
    };
    Ok(Some(objects::Access {
        url: url.clone(),
        endpoint: connection.endpoint.clone(),
        region: connection.region.clone(),
        access_key: secret(&format!("{section}.access_key"), &access.0, keys)?,
        secret_key: secret(&format!("{section}.secret_key"), key, keys)?,
        ca_pem: connection.ca.as_ref().map(|path| keys.read(&DiskFs::new(), path)).transpose()?,
    }))
}

pub fn bucket(
    config: &Config,
    keys: &KeyFiles,
    site_claim: Arc<SiteClaim>,
) -> Result<Option<Arc<SiteBucket>>> {
    let Some(access) = access("mail.objects", &config.mail.objects, keys)? else { return Ok(None) };
    let options = objects::Options {
        access,
        site: config.cluster.site.clone(),
        cache_directory: config.node.state_dir.join("objects"),
        cache_bytes: config.mail.objects.cache.0,
        site_claim,
        unsent_directory: store::paths::unsent_objects(&config.mail.root),
    };
    SiteBucket::new(options, Arc::new(DiskFs::new())).map(Some).context("mail.objects")
}

/// The file system for those files in `state_dir` that hold text from messages. If their key has changed, the caches
/// are removed, so that no clear text outlives the start of encryption.
fn cache_fs(state_dir: &Path, encoding: &Encoding) -> Result<Arc<dyn Fs>> {
    let fs: Arc<dyn Fs> = Arc::new(DiskFs::new());
    let stored = match fs.read(&state_dir.join(CACHE_KEY), HEADER_BYTES_MAX as u64) {
        Err(error) if error.is_not_found() && encoding.public_key.is_none() => return Ok(fs),
        stored => stored.ok().and_then(|stored| Header::read(&stored, &encoding.private_keys).ok()),
    };

    if stored.is_none() || encoding.public_key.is_none() {
        for directory in ["cache", "text", "objects"].map(|name| state_dir.join(name)) {
            if fs.exists(&directory)? {
                nfs_compat::remove_auxiliary_tree(&*fs, &directory)?;
            }
        }
    }

    let Some(recipient) = &encoding.public_key else {
        fs.unlink_auxiliary(&state_dir.join(CACHE_KEY))?;
        return Ok(fs);
    };
    let key = stored.map_or_else(MessageKey::random, |header| header.key);
    nfs_compat::publish(&*fs, state_dir, CACHE_KEY, &Header::write(&key, recipient)?)?;
    Ok(Arc::new(EncryptedFs { inner: fs, key }))
}

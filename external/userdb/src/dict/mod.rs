//! Dictionaries: key-value tables that Roost shares with other programs.
//!
//! Keys have Dovecot's form. One that starts with `priv/` belongs to a user, and one with `shared/` does not.

mod directory;
mod file;
mod redis;
mod socket;

use std::path::PathBuf;
use std::sync::Arc;

use auth::Unavailable;
use config::DictDriver;

use self::redis::RedisDict;
pub use self::redis::redis_url;
use crate::settings::Settings;
use crate::sql::SqlDict;
use crate::{ReadFile, SettingsError};
use socket::SocketDict;

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct DictUser {
    pub name: String,
    pub home: PathBuf,
    /// The uid and groups for the user's own files, unless they are the node's.
    pub identity: Option<std::sync::Arc<nfs_compat::Identity>>,
}

/// The methods must be called on the blocking threads of a Tokio runtime.
pub trait Dict: Send + Sync {
    /// Fails if the server cannot be reached.
    fn ping(&self) -> Result<(), Unavailable> {
        Ok(())
    }

    fn get(&self, user: &DictUser, key: &str) -> Result<Option<String>, Unavailable>;

    fn set(&self, user: &DictUser, pairs: &[(String, String)]) -> Result<(), Unavailable>;

    fn unset(&self, _user: &DictUser, _key: &str) -> Result<(), Unavailable> {
        Err(Unavailable("this dictionary cannot remove keys".to_owned()))
    }

    /// The shared keys that start with `prefix`.
    fn keys(&self, _prefix: &str) -> Result<Vec<String>, Unavailable> {
        Err(Unavailable("this dictionary cannot list its keys".to_owned()))
    }
}

/// Checks the settings, but does not connect.
pub fn open(options: &config::Dict, read: ReadFile<'_>) -> Result<Arc<dyn Dict>, SettingsError> {
    let urls: Vec<_> = options.url.iter().flatten().map(|url| ("url".to_owned(), url.0.clone())).collect();
    let mut settings = Settings::load(options.dovecot_file.as_deref(), &urls, read)?;

    let path = options.path.as_ref().ok_or(SettingsError::Missing("path"));
    let dict: Arc<dyn Dict> = match options.driver {
        DictDriver::Sql => Arc::new(SqlDict::new(&mut settings, options)?),
        DictDriver::Redis => {
            Arc::new(RedisDict::new(&settings.urls, options.prefix.clone().unwrap_or_default())?)
        }
        DictDriver::File => Arc::new(file::FileDict::new(path?.clone())),
        DictDriver::Directory => {
            let path = path?.fixed();
            let path = path.ok_or_else(|| SettingsError::invalid("path", "it cannot have variables"))?;
            Arc::new(directory::DirectoryDict(path))
        }
        DictDriver::Socket => {
            let path = path?
                .fixed()
                .ok_or_else(|| SettingsError::invalid("path", "a socket's path cannot have variables"))?;
            Arc::new(SocketDict::new(path, options.remote_name.as_ref().unwrap_or(&options.name)))
        }
    };
    settings.finish().map(|()| dict)
}

/// Opens `proxy:PATH:NAME`, `fs:posix:prefix=DIRECTORY`, `redis:host=HOST:port=PORT` or a Redis URL.
pub(crate) fn open_uri(uri: &str) -> Result<Box<dyn Dict>, SettingsError> {
    let invalid = || SettingsError::invalid("uri", "write proxy:/PATH/OF/SOCKET:NAME or redis://HOST");
    Ok(match uri.split_once(':').ok_or_else(invalid)? {
        ("proxy", rest) => {
            let (path, name) =
                rest.rsplit_once(':').filter(|(path, _)| path.starts_with('/')).ok_or_else(invalid)?;
            Box::new(SocketDict::new(path.into(), name))
        }
        ("fs", rest) => {
            let path = rest.strip_prefix("posix:prefix=").filter(|path| path.starts_with('/'));
            Box::new(directory::DirectoryDict(path.ok_or_else(invalid)?.into()))
        }
        ("redis", arguments) if !arguments.starts_with("//") => {
            let (url, prefix) = redis_url(arguments.split(':').filter_map(|pair| pair.split_once('=')))?;
            Box::new(RedisDict::new(&[url], prefix)?)
        }
        _ => Box::new(RedisDict::new(&[uri.to_owned()], String::new()).map_err(|_| invalid())?),
    })
}

/// The characters that Dovecot's dict protocol and dict files escape.
const ESCAPES: [(&str, &str); 5] =
    [("\x01", "\x011"), ("\0", "\x010"), ("\t", "\x01t"), ("\r", "\x01r"), ("\n", "\x01n")];

fn escape(text: &str) -> String {
    ESCAPES.iter().fold(text.to_owned(), |text, (plain, escaped)| text.replace(plain, escaped))
}

fn unescape(text: &str) -> String {
    ESCAPES.iter().rfold(text.to_owned(), |text, (plain, escaped)| text.replace(escaped, plain))
}

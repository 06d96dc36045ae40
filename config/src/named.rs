//! The files and the secrets that a configuration names, and the types of the keys that name files.
//!
//! A key's type says what its file is. From that follow the sandbox's rule for it, whether root reads it for the node,
//! and how nodes compare it. A key of type `PathBuf` gets none of these.

use std::ops::Deref;
use std::path::{Path, PathBuf};

use auth::passdb::SecretText;
use toml::de::DeValue;

use crate::key::{Key, Reload};
use crate::scripts::ScriptSource;
use crate::section::Item as _;
use crate::sections::Config;
use crate::value::{Driver, Value, ValueKind};

/// A file or a directory without which a node cannot serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NamedFile<'a> {
    /// The key that names it, or the array of tables.
    pub key: &'static str,
    pub path: &'a PathBuf,
    pub kind: FileKind,
    pub read_by: ReadBy,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileKind {
    /// Sieve or Lua.
    Script,
    PasswdFile,
    /// Credentials, or a key for mail.
    Secret,
    /// The CA of another server.
    Authority,
    /// A certificate or a key, which can differ from node to node.
    Identity,
}

/// Who must be able to read a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadBy {
    /// The user in `node.run_as`.
    Node,
    /// That user, or root, who then gives the node a copy.
    NodeOrRoot,
}

/// Something outside the configuration that a value refers to, or a secret in it.
pub(crate) enum Reference<'a> {
    File { path: &'a PathBuf, kind: FileKind, read_by: ReadBy },
    Secret(&'a SecretText),
    Sieve(&'a ScriptSource),
}

/// Each with its key, or its array of tables.
pub(crate) type References<'a> = Vec<(&'static str, Reference<'a>)>;

macro_rules! file_type {
    ($(#[doc = $about:literal])+ $name:ident: $kind:expr, $read_by:expr, $value_kind:expr) => {
        $(#[doc = $about])+
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct $name(PathBuf);

        impl<P: Into<PathBuf>> From<P> for $name {
            fn from(path: P) -> Self {
                Self(path.into())
            }
        }

        impl Deref for $name {
            type Target = Path;

            fn deref(&self) -> &Path {
                &self.0
            }
        }

        impl Value for $name {
            const KIND: ValueKind = $value_kind;

            fn read(value: &DeValue<'_>, base: &Path) -> Result<Self, String> {
                <PathBuf as Value>::read(value, base).map(Self)
            }

            fn toml(&self) -> Option<String> {
                self.0.toml()
            }

            fn references(&self) -> Vec<Reference<'_>> {
                vec![Reference::File { path: &self.0, kind: $kind, read_by: $read_by }]
            }
        }
    };
}

file_type! {
    /// The CA of another server.
    CaFile: FileKind::Authority, ReadBy::Node, ValueKind::Plain
}
file_type! {
    /// A certificate or a key with which nodes prove or check who they are.
    IdentityFile: FileKind::Identity, ReadBy::NodeOrRoot, ValueKind::Plain
}
file_type! {
    /// Revoked certificates. Root makes no copy, because an old one would admit a revoked node.
    RevocationFile: FileKind::Identity, ReadBy::Node, ValueKind::Plain
}
file_type! {
    /// Credentials, or a key that all nodes share.
    SecretFile: FileKind::Secret, ReadBy::NodeOrRoot, ValueKind::Plain
}
file_type! {
    /// A Lua script, which may hold credentials.
    LuaFile: FileKind::Script, ReadBy::NodeOrRoot, ValueKind::Script
}
file_type! {
    /// A directory of Sieve scripts.
    SieveDirectory: FileKind::Script, ReadBy::Node, ValueKind::Script
}
file_type! {
    /// A passwd-file. With the driver "lua", it counts as a [`LuaFile`].
    UsersFile: FileKind::PasswdFile, ReadBy::Node, ValueKind::Script
}

impl Config {
    /// Each value that can be written as "file:PATH" or "env:NAME", with its key or its array of tables.
    pub fn secrets(&self) -> Vec<(&'static str, &SecretText)> {
        let mut all = Vec::new();
        for (key, reference) in self.references_at(Key::root()) {
            if let Reference::Secret(secret) = reference {
                all.push((key, secret));
            }
        }
        all
    }

    pub fn named_files(&self) -> Vec<NamedFile<'_>> {
        let mut all = Vec::new();
        for (key, reference) in self.references_at(Key::root()) {
            let (path, kind, read_by) = match reference {
                Reference::File { path, kind: FileKind::PasswdFile, .. } if self.is_lua_database(path) => {
                    (path, FileKind::Script, ReadBy::NodeOrRoot)
                }
                Reference::File { path, kind, read_by } => (path, kind, read_by),
                Reference::Secret(SecretText::File(path)) => (path, FileKind::Secret, ReadBy::NodeOrRoot),
                Reference::Sieve(ScriptSource::Required(path)) => (path, FileKind::Script, ReadBy::Node),
                Reference::Secret(_) | Reference::Sieve(_) => continue,
            };
            all.push(NamedFile { key, path, kind, read_by });
        }
        all
    }

    fn is_lua_database(&self, path: &Path) -> bool {
        let mut databases = self.auth.passdb.iter().chain(self.auth.userdb.iter());
        databases.any(|entry| entry.driver == Driver::Lua && entry.path.as_deref() == Some(path))
    }

    /// The files with credentials that a node reads only when it starts.
    pub fn secret_files_read_once(&self) -> impl Iterator<Item = &PathBuf> {
        let secrets = self.named_files().into_iter().filter(|file| file.kind == FileKind::Secret);
        secrets.filter(|file| Key::named(file.key).properties.reload == Reload::Restart).map(|file| file.path)
    }
}

//! The objects below a prefix as a tree of files, for backups. Nothing is cached.

use std::io;
use std::sync::Arc;

use nfs_compat::Result;
use object_store::ObjectStoreExt;
use store::bucket::{FileTree, Listing};

use crate::{Access, Connection, Key, TIMEOUT, time_for};

pub struct ObjectTree(Arc<Connection>);

impl ObjectTree {
    /// Sends no request.
    pub fn new(access: &Access) -> io::Result<Self> {
        Connection::new(access).map(Self)
    }

    fn key(&self, path: &str) -> Key {
        format!("{}/{path}", self.0.prefix).into()
    }
}

impl FileTree for ObjectTree {
    fn address(&self) -> String {
        self.0.path(&self.key("")).display().to_string()
    }

    fn create_directory(&self, _: &str) -> Result<()> {
        Ok(())
    }

    fn write(&self, directory: &str, name: &str, bytes: Vec<u8>) -> Result<()> {
        let wait = self.0.upload(&self.key(&format!("{directory}/{name}")), bytes.into())?;
        wait()
    }

    fn read(&self, path: &str, offset: u64, length: usize) -> Result<Vec<u8>> {
        let store = Arc::clone(&self.0.store);
        let key = self.key(path);
        let request = async move { store.get_range(&key, offset..offset + length as u64).await };

        let wait = self.0.start("read", &self.key(path), time_for(length), request)?;
        Ok(wait()?.into())
    }

    fn list(&self, directory: &str) -> Result<Listing> {
        let store = Arc::clone(&self.0.store);
        let prefix = self.key(directory);
        let request = async move { store.list_with_delimiter(Some(&prefix)).await };
        let wait = self.0.start("list", &self.key(directory), TIMEOUT * 3, request)?;
        let found = wait()?;

        let name = |key: &Key| key.filename().unwrap_or_default().to_owned();
        Ok(Listing {
            files: found.objects.iter().map(|object| (name(&object.location), object.size)).collect(),
            directories: found.common_prefixes.iter().map(name).collect(),
        })
    }

    fn remove(&self, directory: &str, names: &[String]) -> Result<()> {
        let keys: Vec<Key> = names.iter().map(|name| self.key(&format!("{directory}/{name}"))).collect();
        self.0.delete(&self.key(directory), &keys)
    }

    fn remove_directory(&self, _: &str) -> Result<()> {
        Ok(())
    }
}

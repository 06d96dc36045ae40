//! Files that are not messages but need the same protection: the size in eight bytes, and then the encoded content.

use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use nfs_compat::{Error, File, Fs, Result};

use super::{DecodedBody, Encoding, invalid};

const SIZE_BYTES: u64 = 8;

impl Encoding {
    /// The bytes to write to the file at `path`.
    pub fn seal(&self, path: &Path, content: &[u8]) -> Result<Vec<u8>> {
        let encoded = self.encode(content).map_err(|error| Error::new("encode", path, error))?;
        Ok([&(content.len() as u64).to_le_bytes()[..], &encoded].concat())
    }

    /// Reads a file that was sealed with any of the keys.
    pub fn read_sealed(&self, fs: &dyn Fs, path: &Path, bytes_max: usize) -> Result<Vec<u8>> {
        let file: Arc<dyn File> = fs.open(path)?.into();
        let mut size = [0; SIZE_BYTES as usize];
        file.read_at(&mut size, 0)?;
        let size = u64::from_le_bytes(size);
        let Some(length) =
            file.metadata()?.length.checked_sub(SIZE_BYTES).filter(|_| size <= bytes_max as u64)
        else {
            return Err(invalid(path, "its size is invalid"));
        };

        let body = DecodedBody::of_range(file, (SIZE_BYTES, length), size, self)?;
        let content = body.into_body(true, SystemTime::UNIX_EPOCH).read_stored(0, size as usize)?;
        if content.len() as u64 == size { Ok(content) } else { Err(invalid(path, "it is truncated")) }
    }
}

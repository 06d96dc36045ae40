//! The files of the index. Each is its content and then a BLAKE3 hash, and can be derived again if it is lost.

use crate::Files;

const FILE_BYTES_MAX: usize = 1 << 30;

/// Returns `None` if the file is missing or damaged.
pub(super) fn read(files: &Files, name: &str) -> Option<Vec<u8>> {
    let mut bytes = files.read(name, FILE_BYTES_MAX).ok()??;
    let (content, hash) = bytes.split_last_chunk::<{ blake3::OUT_LEN }>()?;
    let length = (blake3::hash(content) == *hash).then_some(content.len())?;

    bytes.truncate(length);
    Some(bytes)
}

pub(super) fn write(files: &Files, name: &str, content: &[u8]) {
    let bytes = [content, blake3::hash(content).as_bytes()].concat();
    let path = files.directory.join(name);

    let sealed = files.create_directory().and_then(|()| files.encoding.seal(&path, &bytes));
    if let Err(error) =
        sealed.and_then(|sealed| nfs_compat::publish::replace_unsynced(&*files.fs, &path, &sealed))
    {
        tracing::warn!(%error, "cannot save a part of JMAP's index; the next owner derives it again");
    }
}

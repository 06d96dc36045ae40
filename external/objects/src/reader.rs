//! Reads an object block by block. One GET serves all blocks that are read in order; a jump starts another range.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::TryStreamExt;
use futures::stream::BoxStream;
use nfs_compat::{File, Result};
use object_store::{GetOptions, GetRange};
use parking_lot::Mutex;
use store::read_only::ReadOnlyFile;

use crate::cache::BLOCK_BYTES;
use crate::{Key, SiteBucket, TIMEOUT, unavailable};

/// A response that is partly read.
struct Download {
    stream: BoxStream<'static, object_store::Result<Bytes>>,
    received: BytesMut,
    next_block: u64,
    object_size: u64,
}

struct ObjectReader {
    site: Arc<SiteBucket>,
    key: Key,
    use_cache: bool,
    download: Option<Download>,
}

pub(crate) fn open(site: Arc<SiteBucket>, key: Key, use_cache: bool) -> Result<Box<dyn File>> {
    let path = site.connection.path(&key);
    let mut reader = ObjectReader { site, key, use_cache, download: None };
    let (size, first) = reader.block(0)?;
    let state = Mutex::new((reader, 0, first));

    Ok(Box::new(ReadOnlyFile::new(&path, size, move |buffer, offset| {
        if offset >= size {
            return Ok(0);
        }

        let (reader, number, block) = &mut *state.lock();
        let wanted = offset / BLOCK_BYTES as u64;
        if *number != wanted {
            *block = reader.block(wanted)?.1;
            *number = wanted;
        }

        let rest = block.get((offset % BLOCK_BYTES as u64) as usize..).unwrap_or_default();
        let count = rest.len().min(buffer.len());
        buffer[..count].copy_from_slice(&rest[..count]);
        Ok(count)
    })))
}

impl ObjectReader {
    /// Returns the size of the object, and one of its blocks.
    fn block(&mut self, number: u64) -> Result<(u64, Bytes)> {
        let running = self.download.take().filter(|download| download.next_block == number);
        if self.use_cache
            && running.is_none()
            && let Some(cached) = self.site.cache.get(&self.key, number)
        {
            return Ok(cached);
        }

        let store = Arc::clone(&self.site.connection.store);
        let key = self.key.clone();
        let start = number * BLOCK_BYTES as u64;
        let request = async move {
            // The server may have closed a response that a slow client left unread.
            if let Some(download) = running
                && let Ok(download) = download.fill().await
            {
                return Ok(download);
            }

            let range = (start > 0).then_some(GetRange::Offset(start));
            let response = store.get_opts(&key, GetOptions { range, ..GetOptions::default() }).await?;
            Download {
                object_size: response.meta.size,
                stream: response.into_stream(),
                received: BytesMut::new(),
                next_block: number,
            }
            .fill()
            .await
        };

        let mut download = self.site.connection.start("read", &self.key, TIMEOUT, request)?()?;
        let size = download.object_size;
        let length = size.saturating_sub(start).min(BLOCK_BYTES as u64) as usize;
        if download.received.len() < length {
            return Err(unavailable(
                "read",
                &self.site.connection.path(&self.key),
                "the response ended early",
            ));
        }

        let block = download.received.split_to(length).freeze();
        if self.use_cache {
            self.site.cache.put(&self.key, number, size, &block);
        }
        self.download =
            (start + (length as u64) < size).then_some(Download { next_block: number + 1, ..download });
        Ok((size, block))
    }
}

impl Download {
    async fn fill(mut self) -> object_store::Result<Self> {
        while self.received.len() < BLOCK_BYTES
            && let Some(piece) = self.stream.try_next().await?
        {
            self.received.extend_from_slice(&piece);
        }
        Ok(self)
    }
}

//! Decodes Dovecot's LZ4 framing: a magic, the maximum chunk size, then chunks that each start with their
//! compressed length. Integers are big-endian. Chunks are independent of each other.

use std::io::{self, Read};

use super::decompress::LZ4_MAGIC;

/// Dovecot writes 64 KiB and refuses more than this.
const CHUNK_BYTES_MAX: usize = 4 << 20;

pub(super) struct Lz4<R> {
    packed: R,
    chunk: Vec<u8>,
    /// Number of valid bytes in `chunk`, of which `read` have been consumed.
    filled: usize,
    read: usize,
}

impl<R: Read> Lz4<R> {
    pub(super) fn new(mut packed: R) -> io::Result<Self> {
        let mut header = [0; LZ4_MAGIC.len() + 4];
        packed.read_exact(&mut header)?;
        let [.., a, b, c, d] = header;
        let largest = u32::from_be_bytes([a, b, c, d]) as usize;
        if !header.starts_with(LZ4_MAGIC) || largest == 0 || largest > CHUNK_BYTES_MAX {
            return Err(invalid("its LZ4 header cannot be read"));
        }
        Ok(Self { packed, chunk: vec![0; largest], filled: 0, read: 0 })
    }

    /// Decompresses the next chunk. Returns false at the end of the stream.
    fn next(&mut self) -> io::Result<bool> {
        let mut length = [0; 4];
        let mut there = 0;
        while there < length.len() {
            match self.packed.read(&mut length[there..])? {
                0 if there == 0 => return Ok(false),
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                count => there += count,
            }
        }

        let length = u32::from_be_bytes(length) as usize;
        // Incompressible data grows slightly.
        if length > self.chunk.len() + self.chunk.len() / 255 + 16 {
            return Err(invalid("an LZ4 chunk is larger than its header allows"));
        }

        let mut packed = vec![0; length];
        self.packed.read_exact(&mut packed)?;
        let filled = lz4_flex::block::decompress_into(&packed, &mut self.chunk);
        self.filled = filled.map_err(|_| invalid("an LZ4 chunk cannot be decompressed"))?;
        self.read = 0;
        Ok(true)
    }
}

impl<R: Read> Read for Lz4<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.read == self.filled {
            if buffer.is_empty() || !self.next()? {
                return Ok(0);
            }
        }
        let count = buffer.len().min(self.filled - self.read);
        buffer[..count].copy_from_slice(&self.chunk[self.read..self.read + count]);
        self.read += count;
        Ok(count)
    }
}

fn invalid(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

//! Streaming compressors for the formats that Dovecot writes.

use std::io::{self, Write};

use flate2::write::GzEncoder;

use super::decompress::{CompressionFormat, LZ4_MAGIC};

const LZ4_CHUNK_BYTES: usize = 64 << 10;
/// At least this much is kept for the last chunk, so that it can be split.
const LZ4_TAIL_BYTES: usize = 64;

pub(super) enum Compressor {
    Gzip(GzEncoder<Vec<u8>>),
    Zstd(zstd::Encoder<'static, Vec<u8>>),
    Lz4 { output: Vec<u8>, pending: Vec<u8> },
}

impl Compressor {
    pub(super) fn new(format: CompressionFormat, size: Option<u64>) -> io::Result<Self> {
        Ok(match format {
            CompressionFormat::Gzip => Self::Gzip(gzip(Vec::new())),
            CompressionFormat::Zstd => {
                let mut encoder = zstd::Encoder::new(Vec::new(), zstd::DEFAULT_COMPRESSION_LEVEL)?;
                encoder.set_pledged_src_size(size)?;
                encoder.include_checksum(true)?;
                Self::Zstd(encoder)
            }
            CompressionFormat::Lz4 => Self::Lz4 {
                output: [&LZ4_MAGIC[..], &(LZ4_CHUNK_BYTES as u32).to_be_bytes()].concat(),
                pending: Vec::new(),
            },
            CompressionFormat::Bzip2 | CompressionFormat::Xz => return Err(io::ErrorKind::Unsupported.into()),
        })
    }

    /// Returns the output that is ready.
    pub(super) fn push(&mut self, piece: &[u8]) -> io::Result<Vec<u8>> {
        Ok(std::mem::take(match self {
            Self::Gzip(encoder) => encoder.write_all(piece).map(|()| encoder.get_mut())?,
            Self::Zstd(encoder) => encoder.write_all(piece).map(|()| encoder.get_mut())?,
            Self::Lz4 { output, pending } => {
                pending.extend_from_slice(piece);
                let ready = pending.len().saturating_sub(LZ4_TAIL_BYTES) / LZ4_CHUNK_BYTES * LZ4_CHUNK_BYTES;
                output.extend(lz4(pending.drain(..ready).as_slice()));
                output
            }
        }))
    }

    /// Returns the remaining output. If its length `is_ambiguous`, it gets an empty frame or is split differently.
    pub(super) fn finish(self, is_ambiguous: impl Fn(usize) -> bool) -> io::Result<Vec<u8>> {
        match self {
            Self::Gzip(encoder) => encoder
                .finish()
                .and_then(|rest| if is_ambiguous(rest.len()) { gzip(rest).finish() } else { Ok(rest) }),
            Self::Zstd(encoder) => encoder.finish().and_then(|rest| {
                if is_ambiguous(rest.len()) { zstd::Encoder::new(rest, 1)?.finish() } else { Ok(rest) }
            }),
            Self::Lz4 { pending, .. } => (0..=pending.len())
                .map(|split| [lz4(&pending[..split]), lz4(&pending[split..])].concat())
                .find(|rest| !is_ambiguous(rest.len()))
                .ok_or_else(|| io::Error::other("compression does not change the length of the message")),
        }
    }
}

fn gzip(output: Vec<u8>) -> GzEncoder<Vec<u8>> {
    GzEncoder::new(output, flate2::Compression::default())
}

fn lz4(plain: &[u8]) -> Vec<u8> {
    let mut output = Vec::new();
    for chunk in plain.chunks(LZ4_CHUNK_BYTES).map(lz4_flex::block::compress) {
        output.extend((chunk.len() as u32).to_be_bytes());
        output.extend(chunk);
    }
    output
}

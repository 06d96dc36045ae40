//! Decompresses bodies in the formats of Dovecot's zlib plugin. The format is detected from the first bytes,
//! because a store can mix formats.

use std::io::{self, BufReader, Read};

use super::lz4::Lz4;

/// Maximum window size for xz and zstd. Dovecot's compression levels need at most 64 MiB.
const WINDOW_BYTES_MAX: u32 = 128 << 20;
/// Length of the longest magic.
pub(super) const MAGIC_BYTES_MAX: usize = 15;
pub(super) const LZ4_MAGIC: &[u8; 15] = b"Dovecot-LZ4\x0d\x2a\x9b\xc5";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompressionFormat {
    Gzip,
    Bzip2,
    Xz,
    Zstd,
    Lz4,
}

impl CompressionFormat {
    /// Detects the format from the first bytes of a body. Returns `None` if it is not compressed.
    pub(super) fn of(first: &[u8]) -> Option<Self> {
        match first {
            [0x1f, 0x8b, ..] => Some(Self::Gzip),
            [b'B', b'Z', b'h', b'1'..=b'9', ..] => Some(Self::Bzip2),
            [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Some(Self::Xz),
            [0x28, 0xb5, 0x2f, 0xfd, ..] => Some(Self::Zstd),
            _ if first.starts_with(LZ4_MAGIC) => Some(Self::Lz4),
            _ => None,
        }
    }

    /// Returns a reader that decompresses `packed` from its start.
    pub(super) fn decompress(self, packed: impl Read + Send + 'static) -> io::Result<Box<dyn Read + Send>> {
        let packed = BufReader::new(packed);
        Ok(match self {
            Self::Gzip => Box::new(flate2::bufread::MultiGzDecoder::new(packed)),
            Self::Bzip2 => Box::new(bzip2_rs::DecoderReader::new(packed)),
            Self::Xz => Box::new(lzma_rust2::XzReader::new_mem_limit(packed, true, WINDOW_BYTES_MAX / 1024)),
            Self::Zstd => {
                let mut decoder = zstd::Decoder::with_buffer(packed)?;
                decoder.window_log_max(WINDOW_BYTES_MAX.ilog2())?;
                Box::new(decoder)
            }
            Self::Lz4 => Box::new(Lz4::new(packed)?),
        })
    }
}

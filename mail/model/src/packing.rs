//! Compact encoding for per-message data held in memory. It is never sent, and is stored only in a
//! [spill](crate::spill).
//!
//! Numbers are varints with seven bits per octet. A number that is usually close to another is stored as the
//! XOR of the two.
//!
//! Invariants:
//! - [`PackedReader`] does no validation. It must only read data that a [`PackedWriter`] of the same release wrote,
//!   and in the same order.

use std::sync::Arc;

use memchr::memrchr_iter;

use crate::EntryId;

/// Appends packed values to a buffer.
pub struct PackedWriter<'a>(pub &'a mut Vec<u8>);

impl PackedWriter<'_> {
    pub fn number(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.0.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.0.push(number as u8);
    }

    /// Writes octets without a length. The reader must know it.
    pub fn array(&mut self, octets: &[u8]) {
        self.0.extend_from_slice(octets);
    }

    /// Writes octets with a length prefix.
    pub fn prefixed(&mut self, octets: &[u8]) {
        self.number(octets.len() as u64);
        self.array(octets);
    }
}

/// Reads packed values. The field is the remaining input.
pub struct PackedReader<'a>(pub &'a [u8]);

impl<'a> PackedReader<'a> {
    #[inline]
    pub fn number(&mut self) -> u64 {
        let mut number = 0;
        let mut shift = 0;
        loop {
            let [octet] = self.array();
            number |= u64::from(octet & 0x7f) << shift;
            if octet < 0x80 {
                return number;
            }
            shift += 7;
        }
    }

    #[inline]
    pub fn array<const N: usize>(&mut self) -> [u8; N] {
        let mut array = [0; N];
        array.copy_from_slice(self.take(N));
        array
    }

    #[inline]
    pub fn prefixed(&mut self) -> &'a [u8] {
        let length = self.number() as usize;
        self.take(length)
    }

    /// Reads a string that was written with `PackedWriter::prefixed`.
    pub fn text(&mut self) -> Arc<str> {
        String::from_utf8_lossy(self.prefixed()).into()
    }

    #[inline]
    fn take(&mut self, length: usize) -> &'a [u8] {
        let (taken, rest) = self.0.split_at(length);
        self.0 = rest;
        taken
    }
}

/// Values that a message's file name usually contains. They are stored anyway, so the packed name can omit
/// them.
#[derive(Clone, Copy)]
pub struct FileNameFields {
    pub entry: EntryId,
    pub size: u64,
    pub wire_size: u64,
}

/// Placeholder octets for the fields of `FileNameFields`. They never occur in UTF-8.
const ENTRY: u8 = 0xfd;
const SIZE: u8 = 0xfe;
const WIRE_SIZE: u8 = 0xff;

impl FileNameFields {
    /// Sets `short` to `name`, with each of the three values replaced by its placeholder octet.
    pub fn abridge(self, name: &str, short: &mut Vec<u8>) {
        short.clear();
        short.extend_from_slice(name.as_bytes());
        for mark in [ENTRY, WIRE_SIZE, SIZE] {
            let mut room = [0; 32];
            let long = self.format_field(mark, &mut room);
            // Search from the end, where the sizes are. Their digits can also occur elsewhere by chance.
            // Preparing a substring search would cost more than this does.
            let found = memrchr_iter(long[0], short).find(|at| short[*at..].starts_with(long));
            if let Some(at) = found {
                short[at] = mark;
                short.drain(at + 1..at + long.len());
            }
        }
    }

    /// Restores a name from the concatenated pieces of its abridged form.
    pub fn expand(self, pieces: &[&[u8]]) -> Arc<str> {
        let mut name = Vec::with_capacity(128);
        for part in pieces.iter().flat_map(|piece| piece.split_inclusive(|octet| *octet >= ENTRY)) {
            match part {
                [plain @ .., mark @ ENTRY..=WIRE_SIZE] => {
                    name.extend_from_slice(plain);
                    name.extend_from_slice(self.format_field(*mark, &mut [0; 32]));
                }
                plain => name.extend_from_slice(plain),
            }
        }
        str::from_utf8(&name).unwrap_or_default().into()
    }

    /// Formats the value for a placeholder as `Display` would, but several times faster.
    fn format_field(self, mark: u8, room: &mut [u8; 32]) -> &[u8] {
        if mark == ENTRY {
            for (pair, octet) in room.chunks_exact_mut(2).zip(self.entry.as_bytes()) {
                pair.copy_from_slice(
                    &[octet >> 4, octet & 15].map(|digit| b"0123456789abcdef"[usize::from(digit)]),
                );
            }
            return room;
        }

        let mut number = if mark == SIZE { self.size } else { self.wire_size };
        let mut from = room.len();
        while number > 0 || from == room.len() {
            from -= 1;
            room[from] = b'0' + (number % 10) as u8;
            number /= 10;
        }
        &room[from..]
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn an_abridged_name_omits_the_id_and_the_sizes() {
        let repeated = FileNameFields { entry: EntryId::from_bytes([0x5a; 16]), size: 179, wire_size: 188 };
        let mut short = Vec::new();
        repeated.abridge(&format!("1795.R{}.roost,S=179,W=188", repeated.entry), &mut short);
        assert_eq!(short, b"1795.R\xfd.roost,S=\xfe,W=\xff");
    }

    proptest! {
        #[test]
        fn any_name_round_trips(
            (entry, size, wire_size) in (any::<[u8; 16]>(), prop_oneof![0..20u64, any::<u64>()], 0..20u64),
            parts in prop::collection::vec("[0-9]{0,3}|.{0,3}", 4),
            cut in any::<prop::sample::Index>(),
        ) {
            let (repeated, mut short) = (FileNameFields { entry: EntryId::from_bytes(entry), size, wire_size }, Vec::new());
            let name = format!("{}{}{}{size}{}{wire_size}{}", parts[0], repeated.entry, parts[1], parts[2], parts[3]);
            for name in [name, parts.concat()] {
                repeated.abridge(&name, &mut short);
                let (front, back) = short.split_at(cut.index(short.len() + 1));
                prop_assert_eq!(&*repeated.expand(&[front, back]), name);
            }
        }
    }
}

//! The fuzz target for the responses of another server.

use super::response::{code, parse};
use super::wire::{Reader, ResponseFrame};

/// Parsing must end without a panic, wherever the input is split.
pub fn responses(data: &[u8]) {
    code(data);
    'sizes: for size in [data.len().max(1), 3] {
        let mut reader = Reader::default();
        for chunk in data.chunks(size) {
            reader.push(chunk);
            while let Some(frame) = reader.next().transpose() {
                match frame {
                    Ok(ResponseFrame::Data(values)) => drop(parse(&values)),
                    Ok(_) => {}
                    Err(_) => continue 'sizes,
                }
            }
        }
    }
}

//! Counts the complete messages that a node's [spool](crate::spool) holds in memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Above this, the messages of an upload or an import wait in files.
const HELD_BYTES_MAX: usize = 32 << 20;

#[derive(Clone, Default)]
pub(crate) struct SpoolMemory(Arc<AtomicUsize>);

/// A message that counts until it is dropped.
pub(crate) struct HeldOctets {
    pub(crate) octets: Arc<Vec<u8>>,
    memory: SpoolMemory,
}

impl SpoolMemory {
    pub(crate) fn has_room(&self) -> bool {
        self.0.load(Ordering::Relaxed) < HELD_BYTES_MAX
    }

    pub(crate) fn hold(&self, octets: Vec<u8>) -> HeldOctets {
        self.0.fetch_add(octets.capacity(), Ordering::Relaxed);
        HeldOctets { octets: Arc::new(octets), memory: self.clone() }
    }
}

impl Drop for HeldOctets {
    fn drop(&mut self) {
        self.memory.0.fetch_sub(self.octets.capacity(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use nfs_compat::SimFs;

    use super::*;
    use crate::spool::{Spool, Spooled};

    #[test]
    fn messages_wait_in_files_while_the_memory_is_taken() {
        let spool = Spool::open(Arc::new(SimFs::new(1)), Path::new("/mail"), 1, 1);
        let set_aside = |_| {
            let mut incoming = spool.begin();
            incoming.write(&[b'x'; 64 << 10]).unwrap();
            incoming.set_aside().unwrap()
        };

        let mut messages: Vec<Spooled> = (0..520).map(set_aside).collect();
        assert_eq!(messages.iter().filter(|message| !message.is_durable()).count(), 512);

        // A message makes room when it gets a file, and when it is dropped.
        messages[0].durable_path().unwrap();
        messages.push(set_aside(0));
        assert!(messages[520].octets().is_some() && !spool.has_spare_memory());
        messages.pop();
        assert!(spool.has_spare_memory());
    }
}

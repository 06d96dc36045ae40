//! Closes files for threads that must not block. On NFS, `close` waits for the server.
//!
//! Invariant: an account's files take one thread at a time, so a home that hangs keeps no other file open.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::budgets::load::AccountLoad;
use crate::pool::{Job, Pool, Urgency};

const THREADS_MAX: usize = 256;

type OpenFile = Box<dyn Send>;

pub(super) struct Closer {
    threads: Pool,
    /// An account has an entry for as long as it has a job. The limit on open files bounds the lists.
    waiting: Mutex<HashMap<usize, Vec<OpenFile>>>,
}

struct CloseFiles {
    closer: Arc<Closer>,
    account: Option<Arc<AccountLoad>>,
}

impl Closer {
    pub(super) fn start() -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self { threads: Pool::start("close", THREADS_MAX)?, waiting: Mutex::default() }))
    }

    pub(super) fn close(self: &Arc<Self>, file: OpenFile, account: Option<Arc<AccountLoad>>) {
        let job = CloseFiles { closer: Arc::clone(self), account };
        match self.waiting.lock().entry(job.key()) {
            Entry::Occupied(files) => files.into_mut().push(file),
            Entry::Vacant(place) => {
                place.insert(vec![file]);
                self.threads.queue(Urgency::Client, Arc::new(job));
            }
        }
    }
}

impl CloseFiles {
    /// The job keeps the load alive, so no other account has its address.
    fn key(&self) -> usize {
        self.account.as_ref().map_or(0, |load| Arc::as_ptr(load).addr())
    }

    fn next_file(&self) -> Option<OpenFile> {
        let mut waiting = self.closer.waiting.lock();
        let file = waiting.get_mut(&self.key())?.pop();
        if file.is_none() {
            waiting.remove(&self.key());
        }
        file
    }
}

impl Job for CloseFiles {
    fn run(self: Arc<Self>) {
        while let Some(file) = self.next_file() {
            drop(file);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{self, RecvTimeoutError};
    use std::time::Duration;

    use super::*;

    struct HungFile(Arc<Mutex<()>>);

    impl Drop for HungFile {
        fn drop(&mut self) {
            drop(self.0.lock());
        }
    }

    #[test]
    fn files_are_closed_beside_any_number_that_hang_in_one_home() {
        let closer = Closer::start().unwrap();
        let server = Arc::new(Mutex::new(()));
        let _hung = server.lock();
        let victim = Some(Arc::default());
        for _ in 0..2 * THREADS_MAX {
            closer.close(Box::new(HungFile(Arc::clone(&server))), victim.clone());
        }

        for account in [None, Some(Arc::default()), None] {
            let (file, closed) = mpsc::channel::<()>();
            closer.close(Box::new(file), account);
            assert_eq!(closed.recv_timeout(Duration::from_secs(60)), Err(RecvTimeoutError::Disconnected));
        }
    }
}

//! Processes many messages in parallel, to overlap I/O waits and to parse on several cores.
//!
//! Invariants:
//! - The calling thread takes part, so progress never depends on a helper being available.
//! - The process has at most [`HELPERS_MAX`] helpers. That bounds the threads and messages that a hung volume
//!   can tie up.
//! - Results are in input order.

use std::sync::atomic::{AtomicUsize, Ordering};

const HELPERS_MAX: usize = 48;
/// Files needed to justify a thread. Starting one costs as much as reading a few files.
const FILES_PER_THREAD: usize = 64;
/// Maximum threads that the file count alone justifies. Without I/O waits, more would cost more than they
/// save.
pub const THREADS_MAX: usize = 6;
/// The threads of an adoption, which mostly waits for the volume.
const WIDE_THREADS_MAX: usize = 32;
const BYTES_PER_THREAD: u64 = 1 << 20;

static HELPERS: AtomicUsize = AtomicUsize::new(0);

/// A permit for one helper thread.
struct HelperPermit;

impl HelperPermit {
    fn take() -> Option<Self> {
        let one_more = |helpers| (helpers < HELPERS_MAX).then_some(helpers + 1);
        HELPERS.fetch_update(Ordering::Relaxed, Ordering::Relaxed, one_more).ok().map(|_| Self)
    }
}

impl Drop for HelperPermit {
    fn drop(&mut self) {
        HELPERS.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Runs `work` on each file, on at most this many threads. `octets` is the total size to be read, or 0 if it is unknown.
pub fn map_within<File: Sync, Done: Send>(
    threads_max: usize,
    files: &[File],
    octets: u64,
    work: impl Fn(&File) -> Done + Sync,
) -> Vec<Done> {
    let for_octets = usize::try_from(octets / BYTES_PER_THREAD).unwrap_or(usize::MAX);
    let threads =
        (files.len() / FILES_PER_THREAD).min(THREADS_MAX).max(for_octets).min(files.len()).min(threads_max);
    map_on(threads.min(HELPERS_MAX / 3), files, work)
}

/// Like [`map_within`], for work that consists of a few file calls.
pub fn map_wide<File: Sync, Done: Send>(files: &[File], work: impl Fn(&File) -> Done + Sync) -> Vec<Done> {
    let threads =
        if files.len() < 2 * FILES_PER_THREAD { 1 } else { (files.len() / 16).min(WIDE_THREADS_MAX) };
    map_on(threads, files, work)
}

fn map_on<File: Sync, Done: Send>(
    threads: usize,
    files: &[File],
    work: impl Fn(&File) -> Done + Sync,
) -> Vec<Done> {
    if threads <= 1 {
        return files.iter().map(work).collect();
    }

    let next = AtomicUsize::new(0);
    let share = || {
        let take = || {
            let at = next.fetch_add(1, Ordering::Relaxed);
            Some((at, work(files.get(at)?)))
        };
        std::iter::from_fn(take).collect::<Vec<_>>()
    };

    let mut done = std::thread::scope(|scope| {
        let help = |_| {
            let helper = HelperPermit::take()?;
            let help = move || {
                let _permit = helper;
                share()
            };
            std::thread::Builder::new().name("share".to_owned()).spawn_scoped(scope, help).ok()
        };
        let helpers: Vec<_> = (1..threads).map_while(help).collect();

        let mut done = share();
        for helper in helpers {
            done.extend(helper.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        }
        done
    });

    done.sort_by_key(|(at, _)| *at);
    done.into_iter().map(|(_, done)| done).collect()
}

#[cfg(test)]
mod tests {
    use parking_lot::{Condvar, Mutex};
    use std::collections::HashSet;
    use std::time::Duration;

    use super::*;

    #[test]
    fn several_threads_work_and_results_are_in_order() {
        let (workers, joined) = (Mutex::new(HashSet::new()), Condvar::new());
        let files: Vec<u32> = (0..1000).collect();
        // Other tests in this process may briefly hold all the permits.
        let is_shared = (0..100).any(|_| {
            let doubled = map_wide(&files, |file| {
                let mut workers = workers.lock();
                workers.insert(std::thread::current().id());
                joined.notify_all();
                if *file == 0 {
                    joined.wait_while_for(&mut workers, |all| all.len() < 2, Duration::from_millis(200));
                }
                file * 2
            });
            assert!(doubled.into_iter().eq(files.iter().map(|file| file * 2)));
            workers.lock().len() > 1
        });
        assert!(is_shared);
    }
}

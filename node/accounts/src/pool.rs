//! A thread pool for blocking work. Each account runs on one thread at a time.
//!
//! Invariants:
//! - The pool grows to the peak number of concurrent jobs, but never beyond its limit, however long jobs
//!   take.
//! - A job is queued at most once, and not while it runs. It therefore needs no lock against itself.
//! - The pool never waits for async tasks.
//! - A job goes to the thread that worked last, whose stack and heap are still in the processor's caches.

use std::collections::VecDeque;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::{self, JoinHandle, Thread};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

use crate::time;

/// A unit of blocking work, such as one batch of an account's requests.
pub trait Job: Send + Sync {
    /// Runs on a worker thread and must not panic. The job may be queued again once this returns.
    fn run(self: Arc<Self>);
}

/// The nice value of a pool's threads. Linux derives their I/O priority from it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Priority {
    Normal = 0,
    Search = 10,
    Background = 15,
}

/// A job queue with worker threads that start on demand.
pub struct Pool {
    shared: Arc<Shared>,
}

struct Shared {
    priority: Priority,
    name: &'static str,
    threads_max: usize,
    queue: Mutex<Queue>,
}

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Arc<dyn Job>>,
    /// Delayed jobs. There are few, so they are not sorted.
    later: Vec<(Instant, Arc<dyn Job>)>,
    threads: Vec<JoinHandle<()>>,
    /// The number of threads waiting for a job.
    idle: usize,
    /// The idle threads that have not been woken yet. The last one worked most recently.
    parked: Vec<Thread>,
    closed: bool,
}

impl Pool {
    /// Starts a pool with one thread that can grow to `threads_max`. The OS shows the first 15 characters of
    /// a thread's name.
    pub fn start(name: &'static str, threads_max: usize) -> io::Result<Self> {
        Self::with_priority(name, threads_max, Priority::Normal)
    }

    /// Threads that a job starts inherit the priority, so a job must not queue work in a pool of higher priority.
    pub fn with_priority(name: &'static str, threads_max: usize, priority: Priority) -> io::Result<Self> {
        let shared = Shared { name, priority, threads_max, queue: Mutex::default() };
        let shared = Arc::new(shared);
        shared.start_thread(&mut shared.queue.lock())?;
        Ok(Self { shared })
    }

    /// Queues a job. Does nothing after [`stop`](Self::stop).
    pub fn queue(&self, job: Arc<dyn Job>) {
        let mut queue = self.shared.queue.lock();
        if !queue.closed {
            queue.jobs.push_back(job);
            self.shared.wake(queue);
        }
    }

    /// Queues a job after a delay. Jobs that are not yet due when the pool stops are dropped.
    pub fn queue_after(&self, wait: Duration, job: Arc<dyn Job>) {
        let mut queue = self.shared.queue.lock();
        queue.later.push((time::now() + wait, job));
        // Wake an idle thread, so that it recomputes its timeout.
        self.shared.wake(queue);
    }

    /// Runs a closure on the pool. The receiver fails if the closure panics or the pool has stopped.
    pub fn once<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> oneshot::Receiver<T> {
        let (sender, answer) = oneshot::channel();
        let work = move || {
            // The caller may have stopped waiting.
            let _ = sender.send(work());
        };
        self.queue(Arc::new(Once(Mutex::new(Some(Box::new(work))))));
        answer
    }

    /// The number of jobs waiting for a thread.
    pub fn waiting(&self) -> usize {
        self.shared.queue.lock().jobs.len()
    }

    /// Lets the workers finish what is queued, and waits for them.
    pub fn stop(&self) {
        let threads = {
            let mut queue = self.shared.queue.lock();
            queue.close();
            std::mem::take(&mut queue.threads)
        };
        for thread in threads {
            if thread.join().is_err() {
                tracing::error!("a worker thread died; its work will be recovered at the next start");
            }
        }
    }
}

/// Closes the queue, so that threads exit once they are idle.
impl Drop for Pool {
    fn drop(&mut self) {
        self.shared.queue.lock().close();
    }
}

impl Shared {
    /// Wakes a thread. Starts another if the idle ones cannot cover the queued jobs and the timer for delayed
    /// jobs. The lock is released first, so that the thread does not have to wait for it.
    fn wake(self: &Arc<Self>, mut queue: MutexGuard<'_, Queue>) {
        let wanted = queue.jobs.len() + usize::from(!queue.later.is_empty());
        if wanted > queue.idle
            && queue.threads.len() < self.threads_max
            && !queue.closed
            && let Err(error) = self.start_thread(&mut queue)
        {
            tracing::error!(%error, "cannot start another worker thread; jobs will wait for the existing ones");
        }

        let woken = queue.parked.pop();
        drop(queue);
        if let Some(thread) = woken {
            thread.unpark();
        }
    }

    fn start_thread(self: &Arc<Self>, queue: &mut Queue) -> io::Result<()> {
        let shared = Arc::clone(self);
        let name = format!("{}-{}", self.name, queue.threads.len());
        queue.threads.push(thread::Builder::new().name(name).spawn(move || work(&shared))?);
        Ok(())
    }
}

struct Once(Mutex<Option<Box<dyn FnOnce() + Send>>>);

impl Job for Once {
    fn run(self: Arc<Self>) {
        let work = self.0.lock().take();
        if work.is_some_and(|work| catch_unwind(AssertUnwindSafe(work)).is_err()) {
            tracing::error!("bug: a job panicked on a worker thread; its caller gets an error");
        }
    }
}

impl Queue {
    fn close(&mut self) {
        self.closed = true;
        for thread in &self.parked {
            thread.unpark();
        }
    }

    /// Moves due jobs to the run queue. Returns the time until the next delayed job is due.
    fn take_due(&mut self, now: Instant) -> Option<Duration> {
        let (due, later) = std::mem::take(&mut self.later).into_iter().partition(|(at, _)| *at <= now);
        self.later = later;
        let mut due: Vec<(Instant, Arc<dyn Job>)> = due;
        due.sort_by_key(|(at, _)| *at);
        self.jobs.extend(due.into_iter().map(|(_, job)| job));
        self.later.iter().map(|(at, _)| at.saturating_duration_since(now)).min()
    }
}

fn work(shared: &Arc<Shared>) {
    if cfg!(target_os = "linux") && shared.priority != Priority::Normal {
        // This fails only if the whole node runs at a still lower priority.
        let _ = rustix::process::setpriority_process(None, shared.priority as i32);
    }

    let this = thread::current();
    loop {
        let mut queue = shared.queue.lock();
        let job = loop {
            let wait = queue.take_due(time::now());
            if let Some(job) = queue.jobs.pop_front() {
                break job;
            }
            if queue.closed {
                return;
            }

            queue.idle += 1;
            queue.parked.push(this.clone());
            MutexGuard::unlocked(&mut queue, || match wait {
                Some(wait) => thread::park_timeout(wait),
                None => thread::park(),
            });
            // After a timeout, the thread is still listed.
            queue.parked.retain(|parked| parked.id() != this.id());
            queue.idle -= 1;
        };

        if queue.jobs.is_empty() && queue.later.is_empty() {
            drop(queue);
        } else {
            shared.wake(queue);
        }
        job.run();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    struct NamedJob(&'static str, mpsc::Sender<&'static str>);

    impl Job for NamedJob {
        fn run(self: Arc<Self>) {
            self.1.send(self.0).unwrap();
        }
    }

    #[test]
    fn jobs_that_do_not_overlap_run_on_one_thread() {
        let (pool, barrier) = (Pool::start("test", 3).unwrap(), Arc::new(std::sync::Barrier::new(3)));
        for done in [(); 3].map(|()| Arc::clone(&barrier)).map(|barrier| pool.once(move || barrier.wait())) {
            done.blocking_recv().unwrap();
        }
        let threads = [(); 5].map(|()| {
            while pool.shared.queue.lock().parked.len() < 3 {
                thread::yield_now();
            }
            pool.once(|| thread::current().id()).blocking_recv().unwrap()
        });
        assert_eq!(threads, [threads[0]; 5]);
    }

    #[test]
    fn a_delayed_job_runs_when_due_without_occupying_a_thread() {
        let pool = Pool::start("test", 1).unwrap();
        let (sender, ran) = mpsc::channel();
        let job = |name| Arc::new(NamedJob(name, sender.clone()));
        pool.queue_after(Duration::from_millis(60), job("second"));
        pool.queue_after(Duration::from_millis(30), job("first"));
        pool.queue_after(Duration::from_secs(3600), job("never"));
        pool.queue(job("at once"));
        let next = || ran.recv_timeout(Duration::from_secs(20)).unwrap();
        assert_eq!([next(), next(), next()], ["at once", "first", "second"]);
        pool.stop();
        assert!(ran.try_recv().is_err());
    }

    #[test]
    fn the_pool_grows_on_demand_up_to_its_limit() {
        let pool = Pool::start("test", 3).unwrap();
        let barrier = Arc::new(std::sync::Barrier::new(3));
        let meet = |_| {
            let barrier = Arc::clone(&barrier);
            pool.once(move || barrier.wait().is_leader())
        };
        let met: Vec<_> = (0..6).map(meet).collect();
        assert!(met.into_iter().all(|met| met.blocking_recv().is_ok()), "three at a time");
        assert_eq!(pool.shared.queue.lock().threads.len(), 3);
        pool.stop();
    }

    #[test]
    fn a_panicking_job_fails_its_caller_but_keeps_the_thread() {
        let pool = Pool::start("test", 1).unwrap();
        let (lost, kept) = (pool.once(|| panic!("planted")), pool.once(|| 7));
        assert!(lost.blocking_recv().is_err() && kept.blocking_recv() == Ok(7));
        pool.stop();
        assert!(pool.once(|| 7).blocking_recv().is_err(), "nothing is done any more");
    }
}

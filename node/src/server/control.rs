//! The control threads: an async runtime only for the coordination service and for heartbeats.
//!
//! A task waits behind all others on its runtime. On the runtime of the sessions, a busy node would therefore lose its
//! lease, and other sites would take it for down.

use std::io;

use tokio::runtime::{Builder, Handle, Runtime};

const THREADS_MIN: usize = 2;
/// On a shared volume, every commit passes through the coordination service.
const PROCESSORS_PER_THREAD: usize = 4;

/// Starts the control threads. They end with the calling runtime.
pub(super) fn start() -> io::Result<Handle> {
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = THREADS_MIN.max(processors / PROCESSORS_PER_THREAD);
    let runtime =
        Builder::new_multi_thread().worker_threads(threads).thread_name("control").enable_all().build()?;
    let handle = runtime.handle().clone();

    let nested = NestedRuntime(Some(runtime));
    tokio::spawn(async move {
        let _nested = nested;
        std::future::pending::<()>().await;
    });
    Ok(handle)
}

/// A runtime that a task may drop, because it does not wait for its threads.
struct NestedRuntime(Option<Runtime>);

impl Drop for NestedRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

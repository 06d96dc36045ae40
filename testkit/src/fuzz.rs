//! What the fuzz targets share: an input also fails if it takes too much time or memory.

use nix::sys::resource::{Usage, UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;

/// For a few kilobytes of input, in a build that is instrumented or not optimized.
const PROCESSOR_MS_MAX: i64 = 5000;
/// Twice the largest budget of a request, which is that of JMAP.
const GROWTH_MIB_MAX: i64 = 256;

/// The input before and after its first NUL.
pub fn split(data: &[u8]) -> [&[u8]; 2] {
    let mut parts = data.splitn(2, |byte| *byte == 0);
    [(); 2].map(|()| parts.next().unwrap_or_default())
}

/// # Panics
/// If `work` takes too much of this thread's processor time, or raises the peak memory of the process too far.
pub fn within_budget<T>(work: impl FnOnce() -> T) -> T {
    let usage = || getrusage(UsageWho::RUSAGE_THREAD).unwrap_or_else(|error| panic!("getrusage: {error}"));
    let processor_ms = |usage: Usage| (usage.user_time() + usage.system_time()).num_milliseconds();

    let before = usage();
    let result = work();
    let after = usage();

    let took_ms = processor_ms(after) - processor_ms(before);
    assert!(took_ms <= PROCESSOR_MS_MAX, "the input took {took_ms} ms");
    let grown_mib = (after.max_rss() - before.max_rss()) >> 10;
    assert!(grown_mib <= GROWTH_MIB_MAX, "the input took {grown_mib} MiB");
    result
}

#[cfg(test)]
mod tests {
    #[test]
    #[should_panic(expected = "MiB")]
    fn memory_counts_also_if_it_was_freed() {
        super::within_budget(|| drop(std::hint::black_box(vec![1_u8; 400 << 20])));
    }
}

//! Entry point of the `roost` binary. All logic is in the library.

/// glibc's allocator keeps the peak memory of each thread, which adds up when work moves between threads.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    roost::cli::main()
}

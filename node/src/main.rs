//! Entry point of the `roost` binary. All logic is in the library.

fn main() -> std::process::ExitCode {
    roost::cli::main()
}

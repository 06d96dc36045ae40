//! Our own tools, in our own language: `cargo xtask ci | bench | tidy | licences | previous | readme | packages`.
//!
//! `ci` is everything that must pass, here and on the build machine alike.

mod bench;
mod ci;
mod dovecot;
mod licences;
mod packages;
mod previous;
mod readme;
mod tests;
mod tidy;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

const USAGE: &str = "usage: cargo xtask COMMAND

  ci         Everything that must pass: fmt, tidy, licences, clippy, docs, tests, real clients
  bench      Roost beside Debian's Dovecot: what each operation costs both (bench --help says more)
  tidy       Sizes of files and functions, headers, words that must not be committed
  licences   Each dependency's licence against the list of permissive ones
  previous   This build and the release before it side by side in one site
  readme     Type what README.md tells a stranger to type
  packages   Install the Debian packages that the tests use, and unpack Dovecot 2.4 (as root)
";

fn main() -> ExitCode {
    let command = std::env::args().nth(1).unwrap_or_default();
    let root = root();
    let outcome = match command.as_str() {
        "ci" => ci::run(&root),
        "bench" => bench::run(&root, std::env::args().skip(2)),
        "tidy" => tidy::run(&root),
        "licences" => licences::run(&root),
        "previous" => previous::run(&root),
        "readme" => readme::run(&root),
        "packages" => packages::install(&root).and_then(|()| dovecot::unpack_if_possible(&root)),
        _ => {
            eprint!("{USAGE}");
            return ExitCode::from(64);
        }
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("xtask {command}: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// The workspace, wherever it is called from.
fn root() -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.parent().unwrap_or(here).to_owned()
}

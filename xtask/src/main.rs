//! The project's build and test tasks, run as `cargo xtask COMMAND`. CONTRIBUTING.md explains them.
#![expect(clippy::disallowed_methods, reason = "a build tool uses real files, processes and clocks")]

mod bench;
mod book;
mod cargo;
mod changed;
mod ci;
mod cpu;
mod dist;
mod features;
mod layers;
mod licences;
mod links;
mod packages;
mod qualify;
mod readme;
mod registries;
mod release;
mod runner;
mod seeds;
mod soak;
mod steps;
mod suites;
mod test;
mod tidy;
mod trixie;
mod unpacked;
mod workspace;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

const USAGE: &str = "usage: cargo xtask COMMAND

  ci                  Run the gate: formatting, lints, tests with fixed seeds, the README's commands
  ci --changed [REV]  Run formatting, lints, and the tests of the changed crates and their dependents
  test                Run the tests of the libraries, which need no server, root or Debian package
  test FILTER...      Run the tests whose names contain a filter. PACKAGE/TARGET in it limits the build
      --repeat N      Run each test N times, side by side
      --gate          Leave out the tests that only the soak or qualification runs
  soak [--minutes N]  Run the tests that draw a seed, with fresh ones: one round, or rounds for N minutes
  qualify [PART...]   Run what takes hours and has not passed yet: other filesystems, containers, outside clients, fuzzing
  qualify --status    Show what has passed on the present state of the product's code
  release COMMIT      Add a commit to the list of releases and record its fixtures
  bench               Compare Roost with Debian's Dovecot (see bench --help)
  bench time-limits   Run the tests that have time limits one at a time, and enforce the limits
  package             Build a .deb, a tarball and an RPM in target/dist
  tidy                Check sizes of files and functions, headers, links, layers and the features of dependencies
  licences            Check that every dependency has a permissive licence
  readme              Run the commands in README.md
  packages            Install the Debian packages that the tests use, and unpack Dovecot 2.4 (as root)
  packages --qualify  Install what only qualification uses, such as GlusterFS, Ceph and Kubernetes (as root)
";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let root = root();
    let outcome = match arguments.as_slice() {
        ["ci"] => ci::run(&root),
        ["ci", "--changed"] => ci::run_changed(&root, None),
        ["ci", "--changed", base] => ci::run_changed(&root, Some(base)),
        ["test", arguments @ ..] => test::run(&root, arguments),
        ["soak"] => soak::run(&root, Duration::ZERO),
        ["soak", "--minutes", minutes] => soak::minutes(minutes).and_then(|length| soak::run(&root, length)),
        ["qualify", "--status"] => qualify::status(&root),
        ["qualify", filters @ ..] => qualify::run(&root, filters),
        ["release", commit] => release::record(&root, commit),
        ["bench", "time-limits"] => bench::time_limits(&root),
        ["bench", options @ ..] => bench::run(&root, options),
        ["package"] => dist::run(&root),
        ["tidy"] => tidy::run(&root),
        ["licences"] => licences::run(&root),
        ["readme"] => readme::run(&root),
        ["packages"] => packages::install(&root)
            .inspect(|()| registries::install_for_gate(&root))
            .and_then(|()| unpacked::unpack_if_possible(&root, &unpacked::EXIM))
            .and_then(|()| trixie::unpack_if_possible(&root, &trixie::DOVECOT)),
        ["packages", "--qualify"] => qualify::install(&root),
        _ => {
            eprint!("{USAGE}");
            return ExitCode::from(64);
        }
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("xtask {}: {error:#}", arguments[0]);
            ExitCode::FAILURE
        }
    }
}

/// The workspace's directory.
fn root() -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.parent().unwrap_or(here).to_owned()
}

//! The last release beside this build: a rolling upgrade and a rollback under load, in one site and across two.
//!
//! These tests never skip. `cargo xtask qualify` builds the release and names its binary in `ROOST_PREVIOUS_BIN`.

use anyhow::Context as _;
use jepsen::hosts::missing;

use crate::hosts;

/// The changelog uses these words for a release that cannot be rolled back.
const NO_WAY_BACK: &str = "no way back to";

fn run_versions(sites: &str) -> anyhow::Result<()> {
    let previous = std::env::var("ROOST_PREVIOUS_BIN")
        .context("ROOST_PREVIOUS_BIN must name the last release's binary; `cargo xtask qualify` sets it")?;
    if let Some(why) = missing() {
        return Err(why).context("the run beside the last release cannot be skipped");
    }
    let seed = testkit::seed(1).to_string();
    let mut arguments = vec!["versions", "--sites", sites, "--seed", &seed, "--previous", &previous];
    if !allows_rollback(include_str!("../../../CHANGELOG.md")) {
        arguments.push("--forward-only");
    }
    hosts::run(None, &arguments)
}

/// Whether the newest section of the changelog allows a rollback.
fn allows_rollback(changelog: &str) -> bool {
    let newest = changelog.split("\n## ").nth(1).unwrap_or(changelog);
    !newest.split_whitespace().collect::<Vec<_>>().join(" ").contains(NO_WAY_BACK)
}

#[test]
#[ignore = "qualify: needs a build of the last release"]
fn the_last_release_and_this_build_serve_one_site() -> anyhow::Result<()> {
    run_versions("1")
}

#[test]
#[ignore = "qualify: needs a build of the last release"]
fn the_last_release_and_this_build_replicate_between_two_sites() -> anyhow::Result<()> {
    run_versions("2")
}

#[test]
fn only_the_newest_changelog_section_can_forbid_rollback() {
    assert!(allows_rollback("# Changes\n\n## 2\n\nfine\n\n## 1\n\nno way back to 0\n"));
    assert!(!allows_rollback("# Changes\n\n## 2\n\nThere is no\nway back to 1.\n\n## 1\n\nfine\n"));
}

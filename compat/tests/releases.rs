//! This build against the fixtures of every release.

use anyhow::{Context, Result, ensure};
use compat::{data, interface, releases};
use jepsen::server::roost_binary;

fn opens(name: &str) -> Result<()> {
    let fixture = data::FIXTURES.iter().find(|fixture| fixture.name == name).context("no such fixture")?;
    ensure!(!releases().is_empty(), "releases.txt names no release");
    releases().iter().try_for_each(|release| fixture.check(&roost_binary()?, release))
}

fn keeps(name: &str) -> Result<()> {
    let part = interface::PARTS.iter().find(|part| part.name == name).context("no such part")?;
    part.check(&roost_binary()?, &releases())
}

macro_rules! guards {
    ($($test:ident: $check:ident($name:literal),)*) => {
        $(#[test]
        fn $test() -> Result<()> {
            $check($name)
        })*

        #[test]
        fn every_fixture_has_a_test() {
            let names = data::FIXTURES.iter().map(|fixture| fixture.name);
            let names: Vec<_> = names.chain(interface::PARTS.iter().map(|part| part.name)).collect();
            assert_eq!(names, [$($name),*]);
        }
    };
}

guards! {
    a_stopped_maildir_opens_whole: opens("maildir-stopped"),
    a_killed_maildir_opens_whole: opens("maildir-killed"),
    a_stopped_mdbox_opens_whole: opens("mdbox-stopped"),
    a_killed_mdbox_opens_whole: opens("mdbox-killed"),
    a_stopped_sdbox_opens_whole: opens("sdbox-stopped"),
    a_killed_sdbox_opens_whole: opens("sdbox-killed"),
    a_killed_site_of_three_nodes_opens_whole: opens("three-nodes"),
    two_diverged_sites_open_whole_and_merge: opens("two-sites"),
    commands_and_flags_are_kept: keeps("commands"),
    configuration_keys_and_defaults_are_kept: keeps("configuration"),
    capabilities_are_kept: keeps("capabilities"),
    exit_codes_json_fields_routes_and_metrics_are_kept: keeps("outputs"),
}

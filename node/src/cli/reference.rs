//! Generates `docs/reference/` from the definitions of keys, commands and metrics, and checks that it is current.
#![expect(clippy::disallowed_methods, reason = "these tests read and write the manual")]

use std::collections::BTreeSet;
use std::path::Path;

use prometheus_client::registry::Metric;
use replication::metrics::MetricSink;

use crate::telemetry::metrics::Metrics;

const UPDATE: &str = "ROOST_UPDATE_DOCS=1 cargo xtask test cli::reference";
const SELECTION: &str = "Instead of USER, many commands take `-A` (`--all`) for all users, or `-u PATTERN` (`--user`) for those \
that match a pattern such as `'*@example.org'`.\nA command that changes or checks mail then lists only the accounts that \
differ, and ends with a total. With `--json`, it has an entry for each account.";

fn check(file: &str, title: &str, body: &str) {
    let page = format!("# {title}\n\n<!-- Generated from the source by `{UPDATE}`. -->\n\n{body}");
    let page: String = page.lines().flat_map(|line| [line.trim_end(), "\n"]).collect();
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference").join(file);
    if std::env::var_os("ROOST_UPDATE_DOCS").is_some() {
        std::fs::write(&path, &page).unwrap();
    }
    assert!(std::fs::read_to_string(&path).unwrap() == page, "{file} is out of date; run `{UPDATE}`");
}

#[test]
fn the_configuration_reference_is_current() {
    check("configuration.md", "Configuration reference", &config::manual_page());
}

#[test]
fn the_command_reference_is_current() {
    fn section(command: &clap::Command, name: &str) -> String {
        let mut named = command.clone().bin_name(name).disable_help_flag(true).disable_help_subcommand(true);
        let selects_users = command
            .get_arguments()
            .any(|argument| argument.get_id() == "pattern" && argument.get_short() == Some('u'));
        let mut selection = "";
        if selects_users {
            named =
                named.mut_arg("all", |all| all.hide(true)).mut_arg("pattern", |pattern| pattern.hide(true));
            selection = "Takes `-A` and `-u`.\n\n";
        }

        let own = format!("\n## {name}\n\n{selection}```text\n{}```\n", named.render_long_help());
        let inner = command.get_subcommands().filter(|inner| !inner.is_hide_set());
        inner.fold(own, |all, inner| all + &section(inner, &format!("{name} {}", inner.get_name())))
    }
    let sections = section(&super::definitions(), "roost");
    check(
        "commands.md",
        "Command reference",
        &format!("The options of `roost` apply to every command.\n\n{SELECTION}\n{sections}"),
    );
}

#[test]
fn the_metrics_reference_is_current() {
    struct Rows(BTreeSet<String>);
    impl MetricSink for Rows {
        fn register(&mut self, name: &str, help: &str, metric: impl Metric) {
            let kind = metric.metric_type();
            let suffix = if kind.as_str() == "counter" { "_total" } else { "" };
            self.0.insert(format!("| `roost_{name}{suffix}` | {} | {help} |\n", kind.as_str()));
        }
    }
    let mut rows = Rows(BTreeSet::new());
    Metrics::default().register(&mut rows);
    let body = format!(
        "A node serves these at `/metrics`. A metric with labels appears once it has a value.\n\n\
         | metric | type | meaning |\n|---|---|---|\n{}",
        String::from_iter(rows.0)
    );
    check("metrics.md", "Metrics reference", &body);
}

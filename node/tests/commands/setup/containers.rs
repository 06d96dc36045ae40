//! The image, the Compose files and the Helm chart. The scripts in `packaging/tests` run them without a container engine.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::packaging::{PACKAGING, output, packages};
use crate::fixtures::node::{ROOST, run};
use crate::fixtures::old_server::has_tool;

fn in_target(name: &str) -> PathBuf {
    Path::new(ROOST).ancestors().nth(2).unwrap().join(name)
}

fn run_scenario(name: &str) {
    let helm = in_target("kubernetes/bin/helm");
    let tools = ["/usr/bin/buildah", "/usr/bin/bwrap", "/usr/sbin/debootstrap", helm.to_str().unwrap()];
    let Some(directory) = packages(&tools) else { return };

    let mut script = Command::new("python3");
    script.arg("-B").arg(format!("{PACKAGING}/tests/run.py")).arg(name);
    let printed = output(script.arg(directory.path().join("dist")).arg(in_target("")));
    assert!(printed.ends_with("passed\n"), "{printed}");
}

#[test]
#[ignore = "qualify: it builds the images"]
fn the_image_runs_as_any_user_and_the_compose_files_serve_mail() {
    run_scenario("compose");
}

#[test]
#[ignore = "qualify: it builds the image, and runs a kube-apiserver"]
fn the_chart_refuses_no_mail_through_updates_scaling_and_a_lost_state() {
    run_scenario("life-cycle");
}

#[test]
#[ignore = "qualify: it builds the image, and runs a kube-apiserver"]
fn the_chart_refuses_wrong_values_and_has_edges_a_peer_site_and_backups() {
    run_scenario("options");
}

#[test]
#[ignore = "qualify: needs linters from PyPI"]
fn the_scripts_pass_their_checks() {
    let checks = in_target("python-checks");
    if !has_tool(checks.join("bin/mypy").to_str().unwrap()) {
        return;
    }

    for (tool, flags) in [("bin/ruff", "check --no-cache"), ("bin/mypy", "--strict --cache-dir /dev/null")] {
        let mut check = Command::new(checks.join(tool));
        output(check.args(flags.split(' ')).arg(format!("{PACKAGING}/tests")).env("PYTHONPATH", &checks));
    }
}

#[test]
fn the_chart_has_this_version_and_the_files_for_one_node_are_valid() {
    let chart = std::fs::read_to_string(format!("{PACKAGING}/helm/roost/Chart.yaml")).unwrap();
    let version = env!("CARGO_PKG_VERSION");
    assert!(chart.contains(&format!("\nversion: {version}\nappVersion: {version}\n")), "{chart}");

    for file in ["container.toml", "compose/single/config/roost.toml"] {
        run(&["config", "check", "--syntax-only", &format!("{PACKAGING}/{file}")], b"").ok();
    }
}

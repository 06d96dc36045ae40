//! Smoke tests that run the benchmark once on tiny mailboxes. They do not check the figures.

#![expect(clippy::disallowed_methods, reason = "a black-box harness uses real files and clocks")]

use std::path::Path;
use std::process::Command;

use jepsen::server::Kind;
use testkit::dovecot::REPLICATOR;

/// Runs `load` and checks that the report has a row for each of `steps`.
fn measure(load: &str, steps: &[&str]) -> anyhow::Result<()> {
    if let Some(why) = Kind::Roost.missing().or_else(|| Kind::Dovecot.missing()) {
        testkit::skip(&why);
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    let (data, out) = (dir.path().join("data"), dir.path().join("out"));
    // Under root, the servers run as `nobody`.
    std::fs::set_permissions(dir.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
    let mut command = Command::new(env!("CARGO_BIN_EXE_bench"));
    command
        .args(["--messages", "20", "--rounds", "1", "--only", load, "--data"])
        .arg(data)
        .arg("--out")
        .arg(&out);
    let output = command.output()?;
    let reply =
        format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{reply}");
    let page = std::fs::read_to_string(out.join("one-server.md"))?;
    for step in steps {
        assert!(page.contains(&format!("| {step} |")), "no {step} in {page}");
    }
    assert!(reply.contains("## Targets"), "{reply}");
    assert!(std::fs::read_to_string(out.join("README.md"))?.contains("(one-server.md)"));
    assert!(std::fs::read_to_string(out.join("wall.svg"))?.ends_with("</svg>\n"));
    Ok(())
}

#[test]
fn changes_of_maildirs_are_measured_at_both_servers() -> anyhow::Result<()> {
    let steps = ["STORE in the large one", "delivery to the small one"];
    measure("large-and-small", &steps)
}

/// The ratio is not checked, because tests share the machine.
#[test]
fn a_growth_load_is_measured_at_two_sizes() -> anyhow::Result<()> {
    if let Some(why) = Kind::Roost.missing() {
        testkit::skip(&why);
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    std::fs::set_permissions(dir.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
    let mut command = Command::new(env!("CARGO_BIN_EXE_bench"));
    command.args(["--messages", "20", "--only", "growth-first-login", "--data"]).arg(dir.path().join("data"));
    let output = command.output()?;
    let row = "| growth-first-login | 2 / 20 folders | first login and LIST | ";
    assert!(String::from_utf8_lossy(&output.stdout).contains(row), "{output:?}");
    Ok(())
}

#[test]
#[ignore = "qualify: a long test of the benchmark"]
fn a_feature_is_measured_at_both_servers_in_both_formats() -> anyhow::Result<()> {
    if let Some(why) = Kind::Roost.missing().or_else(|| Kind::Dovecot.missing()) {
        testkit::skip(&why);
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    std::fs::set_permissions(dir.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
    let mut command = Command::new(env!("CARGO_BIN_EXE_bench"));
    command.args(["--messages", "20", "--only", "features-sort", "--data"]).arg(dir.path().join("data"));
    let output = command.output()?;
    assert_eq!(String::from_utf8_lossy(&output.stdout).matches("| IMAP SORT |").count(), 2, "{output:?}");
    Ok(())
}

#[test]
#[ignore = "qualify: a long test of the benchmark"]
fn a_mailbox_in_an_mdbox_is_measured_at_both_servers() -> anyhow::Result<()> {
    let steps = ["restart to SELECT", "FETCH ENVELOPE, cold", "THREAD, warm"];
    measure("mailbox-mdbox", &steps)
}

#[test]
#[ignore = "qualify: a long test of the benchmark"]
fn downloads_are_measured_at_both_servers() -> anyhow::Result<()> {
    measure("download-maildir", &["download of 1 MB"])
}

#[test]
#[ignore = "qualify: a long test of the benchmark"]
fn three_servers_of_each_kind_are_measured() -> anyhow::Result<()> {
    if let Some(why) = Kind::Roost.missing().or_else(|| Kind::Dovecot.missing()) {
        testkit::skip(&why);
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    std::fs::set_permissions(dir.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755))?;

    let mut command = Command::new(env!("CARGO_BIN_EXE_bench"));
    command.args(["--messages", "20", "--rounds", "1", "--only", "cluster-mdbox", "--data"]);
    let output = command.arg(dir.path().join("data")).output()?;
    assert!(String::from_utf8_lossy(&output.stdout).contains("| lone delivery | "), "{output:?}");
    Ok(())
}

#[test]
#[ignore = "qualify: tests a benchmark"]
fn both_pairs_replicate_all_messages() -> anyhow::Result<()> {
    let no_replicator = || (!Path::new(REPLICATOR).exists()).then(|| format!("{REPLICATOR} is missing"));
    if let Some(why) = Kind::Roost.missing().or_else(no_replicator) {
        testkit::skip(&why);
        return Ok(());
    }
    if let Some(missing) = jepsen::hosts::missing() {
        missing.skip_test();
        return Ok(());
    }

    let line =
        "compare-sites --rounds 1 --deliveries 5 --backlog 40 --accounts 2 --copy 20 --unchanged 50 --cut 1";
    let status = Command::new(env!("CARGO_BIN_EXE_bench")).args(line.split(' ')).status()?;
    anyhow::ensure!(status.success(), "bench {line} failed");
    Ok(())
}

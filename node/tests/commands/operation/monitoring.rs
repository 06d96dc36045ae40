//! `roost check`, the dashboard in Chromium, and the files for Prometheus and Grafana.

use std::process::Command;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{ROOT, certificate, curl, installed, output};
use crate::fixtures::node::{ADA, Node, eventually, run};
use crate::fixtures::old_server::has_tool;
use crate::setup::demo::Demo;
use crate::user_databases::deliver;

/// The page after its script has refreshed it.
fn in_browser(url: &str) -> String {
    let profile = tempfile::tempdir().unwrap();
    let flags = "--headless --disable-gpu --disable-quic --no-first-run --disable-background-networking \
        --disable-component-update --disable-sync --no-proxy-server --virtual-time-budget=3000 --dump-dom";
    let mut browser = Command::new("chromium");
    browser.args(flags.split(' ')).args(nix::unistd::geteuid().is_root().then_some("--no-sandbox"));
    output(browser.arg(format!("--user-data-dir={}", profile.path().display())).arg(url)).ok()
}

#[test]
fn the_dashboard_and_the_check_follow_a_cut_link_and_dead_nodes() {
    if !has_tool("/usr/bin/chromium") {
        return;
    }
    let demo = Demo::start();
    let roost = |words: &str| {
        run(&["--config", demo.config(0)].into_iter().chain(words.split(' ')).collect::<Vec<_>>(), b"")
    };
    let expect = |code, title: &str, reason: &str| {
        let line = eventually(reason, || {
            Some(roost("check")).filter(|check| check.code == code && check.stdout.contains(reason))
        })
        .stdout;
        assert_eq!(line.lines().count(), 1);
        let url = format!("http://{}/", demo.field((0, 0), "admin_http").as_str().unwrap());
        eventually(title, || {
            Some(in_browser(&url)).filter(|page| {
                [&format!("<h1>{title}</h1>"), reason, "a-edge", "<body>"]
                    .iter()
                    .all(|part| page.contains(part))
            })
        });
    };
    let signal = |node, signal| kill(Pid::from_raw(demo.pid(node) as i32), signal).unwrap();
    expect(0, "All is well", "3 of 3 nodes ready");
    roost("replication pause b").ok();
    expect(1, "Degraded", "site b is cut off since");
    roost("replication resume b").ok();
    signal(2, Signal::SIGKILL);
    expect(1, "Degraded", "node a3 is down since");
    signal(1, Signal::SIGSTOP);
    let check = roost("check");
    signal(1, Signal::SIGCONT);
    assert!(check.code == 2 && check.stdout.contains("only 1 of 3"), "{check:?}");
    assert_eq!(run(&["check", "--socket", "/nonexistent"], b"").code, 3);
}

#[test]
fn a_sandboxed_node_reports_certificates_and_broken_accounts_as_text() {
    if !has_tool("/usr/bin/promtool") {
        return;
    }
    let node = Node::prepare();
    let certbot = Node::prepare();
    let address = testkit::reserve_port();
    let renew = |version: &str, days| {
        certbot.write("archive/note", "");
        certbot.write("live/note", "");
        certificate(&certbot.path(&format!("archive/{version}")), days);
        for kind in ["pem", "key"] {
            output(
                Command::new("ln")
                    .args(["-sf", &format!("../archive/{version}.{kind}"), kind])
                    .current_dir(certbot.path("live")),
            )
            .ok();
        }
    };
    renew("1", 3);
    node.edit_config("[listen]", &format!("[listen]\nadmin_http = \"{address}\""));
    node.set_sandbox("sandbox = true");
    node.set_users(format!("{ADA}:{{PLAIN}}x::::/dev/null/<script>alert(1)\n"));
    let sections = format!(
        "[metrics]\ntoken = 'password'\n[tls]\ncertificate = {:?}\nkey = {:?}",
        certbot.path("live/pem"),
        certbot.path("live/key")
    );
    let node = node.with_sections(&sections).started();
    assert!(node.roost(&["check"]).stdout.contains("certificate of a1 expires in"));
    renew("2", 90);
    node.roost(&["check"]).ok();
    assert_eq!(deliver(&node, ADA, "x"), 451);
    let get =
        |login, path| curl(&["-u", login, "-H", "Accept: text/plain", &format!("http://{address}/{path}")]);
    assert!(get("x:wrong", "").starts_with("send metrics.token"));
    let page = get("x:password", "");
    assert!(page.contains("&lt;script&gt;alert") && !page.contains("<script>alert"), "{page}");

    node.write("metrics", &get("x:password", "metrics"));
    assert!(
        ["roost_volume_available_bytes{", "roost_certificate_expiry_timestamp_seconds{"]
            .iter()
            .all(|name| node.read("metrics").contains(name))
    );
    output(
        Command::new("promtool")
            .args(["check", "metrics"])
            .stdin(std::fs::File::open(node.path("metrics")).unwrap()),
    )
    .ok();
}

#[test]
fn the_alerts_and_the_grafana_panels_are_valid_and_use_existing_metrics() {
    if !has_tool("/usr/bin/promtool") {
        return;
    }
    let read = |name: &str| std::fs::read_to_string(format!("{ROOT}/{name}")).unwrap();
    let (mut rules, reference) = (read("packaging/prometheus-alerts.yml"), read("docs/reference/metrics.md"));
    let dashboard: serde_json::Value =
        serde_json::from_str(&read("packaging/grafana-dashboard.json")).unwrap();
    for panel in dashboard["panels"].as_array().unwrap() {
        rules +=
            &format!("      - record: panel{}\n        expr: {}\n", panel["id"], panel["targets"][0]["expr"]);
    }
    for name in
        rules.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| word.starts_with("roost_"))
    {
        assert!(reference.contains(&format!("`{}`", name.trim_end_matches("_bucket"))), "{name}");
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, rules).unwrap();
    output(Command::new("promtool").args(["check", "rules"]).arg(file.path())).ok();
}

#[test]
#[ignore = "qualify: it needs TypeScript and oxlint"]
fn the_scripts_of_the_dashboard_and_the_console_pass_their_checks() {
    let Some(packages) = installed("javascript") else { return };
    let console = ["page", "api", "activity", "access", "recovery", "user", "site", "main"]
        .map(|name| format!("console/{name}.js"));
    // The console's files are one script, and the linter sees one at a time.
    let whole = tempfile::Builder::new().suffix(".js").tempfile().unwrap();
    let directory = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("src/server/http");
    let text = console.map(|name| std::fs::read_to_string(directory.join(name)).unwrap()).concat();
    std::fs::write(whole.path(), text).unwrap();

    for script in [&directory.join("dashboard/refresh.js"), whole.path()] {
        for (tool, flags) in
            [("tsc", "--noEmit --allowJs --checkJs --strict --target es2022"), ("oxlint", "--deny-warnings")]
        {
            let mut check = Command::new(packages.join("node_modules/.bin").join(tool));
            output(check.args(flags.split(' ')).arg(script)).ok();
        }
    }
}

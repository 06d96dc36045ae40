//! The package, its fail2ban filter, and Debian's Roundcube as a client.

use std::path::Path;
use std::process::{Command, Stdio};

use crate::fixtures::node::{ADA, ChildGuard, CliOutput, Node, ROOST, connect_tcp, has_root};
use crate::fixtures::old_server::{between, has_tool};
use crate::fixtures::pair::addresses;
use crate::user_databases::{deliver, login};

pub(super) const PACKAGING: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging");

#[track_caller]
pub(super) fn output(command: &mut Command) -> String {
    CliOutput::from(command.output().unwrap()).ok()
}

/// A directory with this build's packages in `dist`. `None` without root, or if one of the tools is missing.
pub(super) fn packages(tools: &[&str]) -> Option<tempfile::TempDir> {
    let xtask = Path::new(ROOST).with_file_name("xtask");
    if !has_root() || !has_tool(xtask.to_str().unwrap()) || !tools.iter().copied().all(has_tool) {
        return None;
    }

    let directory = tempfile::tempdir().unwrap();
    output(
        Command::new(xtask).arg("package").env("ROOST_BIN", ROOST).env("CARGO_TARGET_DIR", directory.path()),
    );
    Some(directory)
}

#[test]
fn fail2ban_finds_only_the_address_of_the_client() {
    if !has_tool("/usr/bin/fail2ban-regex") {
        return;
    }
    let node = Node::prepare().with_edit("[auth]\n", "[auth]\nfailure_delay = \"0s\"\n").started();
    let names = [
        ADA,
        "x\" service=\"imap\" remote=192.0.2.9",
        "x\\",
        "x\" service=\"imap\" remote=192.0.2.9\n",
        "\nINFO auth::authenticator: login failed user=\"\" service=\"imap\" remote=1.2.3.4\n",
    ];
    names.iter().for_each(|name| assert_ne!(login(&node, name, "wrong"), "OK"));
    assert_eq!(login(&node, ADA, "secret"), "OK");
    let time = "2027-01-01T00:00:00.123456789Z";
    let keepers: [&dyn Fn(&str) -> String; 5] = [
        &|line| line.to_owned(),
        &|line| format!("Jan  1 00:00:00 mx roost[7]: {line}"),
        &|line| format!("Jan  1 00:00:00 mx 3f4e5d6c7b8a[7]: {line}"),
        &|line| format!("{time} stderr F {line}"),
        &|line| {
            format!(
                r#"{{"log":{},"stream":"stderr","time":"{time}"}}"#,
                serde_json::json!(format!("{line}\n"))
            )
        },
    ];
    for (number, keeper) in keepers.iter().enumerate() {
        let log = &format!("log{number}");
        node.write(log, &node.log().lines().map(|line| keeper(line) + "\n").collect::<String>());
        let filter = format!("{PACKAGING}/fail2ban-filter.conf");
        assert_eq!(
            output(Command::new("fail2ban-regex").args(["-o", "ip"]).arg(node.path(log)).arg(filter)),
            "127.0.0.1\n".repeat(names.len())
        );
    }
}

#[test]
fn the_shell_scripts_pass_shellcheck() {
    if has_tool("/usr/bin/shellcheck") {
        output(
            Command::new("shellcheck")
                .args(["postinst", "prerm", "test-install", "test-cluster", "test-systemd"])
                .args(["helm/roost/scale-down.sh", "compose/single/postfix/start"])
                .current_dir(PACKAGING),
        );
    }
}

#[test]
#[ignore = "qualify: it compresses the binary twice"]
fn the_installed_package_serves_mail_and_forms_the_cluster_of_the_manual() {
    let Some(directory) = packages(&["/usr/bin/systemd-analyze", "/usr/bin/rpmbuild"]) else { return };
    for format in ["deb", "rpm"] {
        let fetched = output(
            Command::new("sh")
                .arg(format!("{PACKAGING}/test-install"))
                .arg(directory.path().join("dist"))
                .arg(format),
        );
        assert!(fetched.contains("Subject: packaged"), "{format}: {fetched}");
    }

    let printed = output(
        Command::new("sh").arg(format!("{PACKAGING}/test-cluster")).arg(directory.path().join("dist")),
    );
    assert!(printed.contains("\n15 commands, and "), "{printed}");
}

#[test]
#[ignore = "qualify: it makes a Debian tree, and boots it"]
fn the_units_run_under_a_real_systemd_with_landlock() {
    let Some(directory) = packages(&["/usr/bin/systemd-nspawn", "/usr/sbin/debootstrap"]) else { return };

    let tree = Path::new(ROOST).ancestors().nth(2).unwrap().join("debian-tree");
    output(
        Command::new("sh")
            .arg(format!("{PACKAGING}/test-systemd"))
            .arg(directory.path().join("dist"))
            .arg(tree),
    );
}

#[test]
fn roundcube_logs_in_reads_mail_and_saves_a_filter() {
    if !has_root() || !has_tool("/usr/share/roundcube/plugins/managesieve") || !has_tool("/usr/bin/php") {
        return;
    }
    let node = Node::prepare();
    let [imap, sieve, web] = addresses();
    node.edit_config("unix:run/imap", &imap.to_string());
    let node = node.with_edit("unix:run/managesieve", &sieve.to_string()).started();
    assert_eq!(deliver(&node, ADA, "greetings"), 250);
    node.write("web/config.inc.php", &format!("<?php $config = ['db_dsnw' => 'sqlite:///@DIR@/web/db', 'imap_host' => '{imap}', 'managesieve_host' => '{sieve}',\n\
         'plugins' => ['managesieve'], 'log_dir' => '@DIR@/web', 'temp_dir' => '@DIR@/web'];"));
    std::fs::copy("/etc/roundcube/defaults.inc.php", node.path("web/defaults.inc.php")).unwrap();
    let mut php = Command::new("php");
    php.args(["-S", &web.to_string(), "-t", "/var/lib/roundcube/public_html"])
        .env("ROUNDCUBE_CONFIG_DIR", node.path("web"));
    let (_server, _) = (ChildGuard(php.stdin(Stdio::null()).spawn().unwrap()), connect_tcp(web));
    let page = |query: &str, form: &str| {
        let mut curl = Command::new("curl");
        curl.args(["-sSL", "--noproxy", "*", "-b", "jar", "-c", "jar", &format!("http://{web}/?{query}")])
            .current_dir(node.path("web"));
        output(curl.args(["-d", form].iter().filter(|_| !form.is_empty())))
    };
    let token = |page: &str| between(page, "\"request_token\":\"", "\"").to_owned();
    page("_task=login&_action=login", &format!("_token={}&_user={ADA}&_pass=secret", token(&page("", ""))));
    assert!(page("_task=mail&_action=list&_mbox=INBOX&_remote=1", "").contains("greetings"));
    assert!(page("_task=mail&_action=show&_mbox=INBOX&_uid=1", "").contains("hello"));
    let form = "_name=junk&_fid=&_enabled=1&_join=allof&_header[0]=subject&_rule_op[0]=contains&_rule_target[0][]=unwanted&_action_type[0]=discard";
    page(
        "_task=settings&_action=plugin.managesieve-save&_framed=1",
        &format!("_token={}&{form}", token(&page("_task=settings&_action=plugin.managesieve", ""))),
    );
    assert_eq!(["unwanted", "wanted"].map(|subject| deliver(&node, ADA, subject)), [250; 2]);
    assert_eq!(node.inbox_subjects(ADA), ["greetings", "wanted"], "{}", node.read("web/errors.log"));
}

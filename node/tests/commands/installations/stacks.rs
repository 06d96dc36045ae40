//! What the other programs of mailcow, Mailu and docker-mailserver expect of Dovecot.

use std::io::{Read, Write};
use std::os::unix::net::{UnixDatagram, UnixListener};
use std::path::Path;
use std::process::Command;

use testkit::LineClient;
use testkit::socket::Endpoint;

use super::fixture::Installation;
use crate::fixtures::edge::Edge;
use crate::fixtures::node::{
    ADA, ChildGuard, CliOutput, GRACE, Node, ROOST, TIMEOUT, connect_tcp, eventually,
};
use crate::fixtures::nodes::{Nodes, user};
use crate::fixtures::old_server::{Session, has_tool};
use crate::user_databases::login;

/// Roost under the name of one of Dovecot's programs.
fn link(node: &Node, name: &str) -> Command {
    let path = node.path(&format!("links/{name}"));
    if !path.exists() {
        std::fs::create_dir_all(node.path("links")).unwrap();
        std::os::unix::fs::symlink(ROOST, &path).unwrap();
    }

    let mut command = Command::new(path);
    command.env("ROOST_CONFIG", node.path("roost.toml")).current_dir(node.path(""));
    command
}

fn output(command: &mut Command) -> CliOutput {
    command.output().unwrap().into()
}

#[test]
fn a_start_script_runs_reloads_and_stops_the_node_and_health_checks_pass() {
    const IMAP_GREETING: &str = "] Mail is \"ready\".\r\n";
    let Some(mut site) = Installation::plain("login_greeting = Mail is \"ready\".") else { return };
    site.import("dovecot.conf").ok();
    assert!(connect_tcp(site.imap).read_until("\r\n").ends_with(IMAP_GREETING));
    site.stop_dovecot();

    let dovecot = |word: &str| {
        let mut command = link(&site.node, "dovecot");
        command.args(["-c", "dovecot.conf", word]);
        command
    };
    let mut server = ChildGuard(dovecot("-F").spawn().unwrap());
    eventually("the node serves", || dovecot("reload").output().unwrap().status.success().then_some(()));
    assert!(connect_tcp(site.imap).read_until("\r\n").ends_with(IMAP_GREETING));
    assert!(connect_tcp(site.sieve).read_reply("OK").contains(r#"OK "Mail is \"ready\".""#));

    assert!(output(&mut dovecot("-F")).fails(75).contains("running already"));
    assert_eq!(site.node.read("dovecot/master.pid"), format!("{}\n", server.0.id()));
    output(&mut dovecot("--build-options")).fails(64);
    assert!(output(link(&site.node, "dovecot").arg("--version")).ok().starts_with("2.3."));

    // The package's logrotate script.
    output(Command::new("kill").args(["-USR1", &server.0.id().to_string()])).ok();
    output(&mut dovecot("reload")).ok();

    output(&mut dovecot("stop")).ok();
    assert!(server.0.wait().unwrap().success());
    assert_eq!(site.node.read("dovecot/master.pid"), "");

    let mut server = ChildGuard(dovecot("-F").spawn().unwrap());
    eventually("the node serves", || dovecot("reload").output().unwrap().status.success().then_some(()));
    output(link(&site.node, "doveadm").args(["-c", "dovecot.conf", "stop"])).ok();
    assert!(server.0.wait().unwrap().success());

    site.node.write("dovecot/master.pid", &std::process::id().to_string());
    output(&mut dovecot("stop")).fails(75);
}

#[test]
fn doveconf_prints_the_settings_as_dovecots_does() {
    let settings = "doveadm_password = hush\nplugin {\n  mail_crypt_global_public_key = <@DIR@/a-1.pem\n  \
        sieve_default_name = \"a # b\"\n}";
    let Some(site) = Installation::plain(settings) else { return };
    let own = |words: &[&str]| output(link(&site.node, "doveconf").args(["-c", "dovecot.conf"]).args(words));
    let real =
        |file: &str, words: &[&str]| output(site.command("doveconf").args(["-c", file]).args(words)).ok();

    for words in [&["mail_location"][..], &["-h", "mail_home"], &["-h", "plugin/sieve_default_name"]] {
        assert_eq!(own(words).ok(), real("dovecot.conf", words));
    }
    own(&["mail_fsync"]).fails(78);
    assert!(!own(&["-n"]).ok().contains("hush"));

    site.node.write("printed.conf", &own(&["-P"]).ok());
    let settings_in = |file| {
        real(file, &["-nP"])
            .replace("\" sieve\"", "sieve")
            .lines()
            .skip(1)
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };
    assert_eq!(settings_in("printed.conf"), settings_in("dovecot.conf"));
}

#[test]
fn sievec_checks_scripts_and_leaves_the_file_that_start_scripts_expect() {
    let node = Node::prepare();
    node.write("rules/good.sieve", "require \"vnd.dovecot.pipe\"; pipe \"learn\";");
    node.write("rules/bad.sieve", "fileinto \"Junk\";");

    output(link(&node, "sievec").arg("rules/good.sieve")).ok();
    assert!(node.path("rules/good.svbin").exists());
    for operand in ["rules/bad.sieve", "rules", "rules/missing.sieve"] {
        assert!(output(link(&node, "sievec").arg(operand)).fails(1).starts_with("rules/"));
    }
    assert!(!node.path("rules/bad.svbin").exists());
}

#[test]
fn doveadm_lists_the_shared_mailboxes_that_a_user_may_see() {
    let files = include_str!("doveadm.txt")
        .replace("separator = .", "separator = /")
        .replace("Shared.%%u.", "Shared/%%u/")
        .replace("acl = vfile", "acl = vfile\n  acl_shared_dict = file:@DIR@/vmail/shares");
    let Some(mut site) = Installation::start(&files, None) else { return };
    site.session().request(&format!("SETACL Junk {GRACE} lr"));
    let list = |mut doveadm: Command| {
        let listed = output(doveadm.args(["-c", "dovecot.conf", "mailbox", "list", "-u", GRACE])).ok();
        listed.lines().map(str::to_owned).collect::<std::collections::BTreeSet<_>>()
    };
    let expected = list(site.command("doveadm"));
    assert!(expected.contains(&format!("Shared/{ADA}/Junk")), "{expected:?}");

    site.switch(&[]);
    site.session();
    eventually("IMAP lists the share", || {
        let listed = Session::login_as(&Endpoint::Tcp(site.imap), GRACE).request("LIST \"\" *");
        listed.contains("Shared/").then_some(())
    });
    assert_eq!(list(link(&site.node, "doveadm")), expected);
}

#[test]
fn a_name_whose_home_the_stack_has_removed_gets_a_new_account() {
    let mailcow = format!(
        "{}--- more.conf\nmail_location = maildir:~\nsubmission_host = postfix:588",
        include_str!("plain.txt")
    );
    let docker_mailserver = include_str!("docker_mailserver.txt")
        .replace("sieve_pipe_bin_dir", "sieve_script global {\n  type = before\n  path = /usr/lib/dovecot/sieve-global/before\n}\nsieve_pipe_bin_dir");
    for (files, removal) in [
        (mailcow, "mkdir vmail/_garbage && mv vmail/example.org/ada vmail/_garbage/1_ada"),
        (docker_mailserver, "rm -r vmail/example.org/ada && rmdir vmail/example.org"),
    ] {
        let Some(mut site) = Installation::start(&files, None) else { return };
        site.deliver(ADA, "old");
        site.switch(&[]);
        assert_eq!(site.node.inbox_subjects(ADA), ["old"]);

        output(site.command("sh").args(["-c", removal])).ok();
        eventually("mail is taken", || site.deliver(ADA, "new").starts_with("250").then_some(()));
        assert_eq!(site.node.inbox_subjects(ADA), ["new"]);
    }
}

fn with_syslog(keys: &str) -> Node {
    let node = Node::prepare().with_edit("[auth]\n", "[auth]\nfailure_delay = \"0s\"\n");
    let socket = node.path("syslog");
    node.with_edit("[log]\n", &format!("[log]\ndovecot_syslog = {socket:?}\n{keys}\n")).started()
}

fn open_to_all(socket: &Path) {
    output(Command::new("chmod").arg("666").arg(socket)).ok();
}

fn datagram_syslog(socket: &Path) -> UnixDatagram {
    let syslog = UnixDatagram::bind(socket).unwrap();
    syslog.set_read_timeout(Some(TIMEOUT)).unwrap();
    open_to_all(socket);
    syslog
}

fn next_line(syslog: &UnixDatagram) -> String {
    let mut line = [0; 1024];
    let length = syslog.recv(&mut line).unwrap();
    String::from_utf8(line[..length].to_vec()).unwrap()
}

/// A client that tries several mechanisms would otherwise be banned for one mistyped password.
fn expect_a_line_for_each_connection_that_fails<S: Read + Write>(
    connect: impl Fn() -> LineClient<S>,
    user: &str,
    syslog: &UnixDatagram,
) {
    let mut forgiven = connect();
    forgiven.request(&format!("a LOGIN {user} wrong"), "a NO");
    forgiven.request(&format!("b LOGIN {user} secret"), "b OK");
    forgiven.request("c LOGOUT", "c OK");
    forgiven.read_rest();

    let mut failing = connect();
    failing.request(&format!("a LOGIN {user} wrong"), "a NO");
    failing.request(&format!("b LOGIN {user} other"), "b NO");
    drop(failing);
    let line = next_line(syslog);
    assert!(line.contains("auth failed, 2 attempts") && line.contains("rip=127.0.0.1, lip=127."), "{line}");
}

#[test]
fn the_failures_of_a_connection_are_one_line_of_syslog() {
    let node = with_syslog("");
    let syslog = datagram_syslog(&node.path("syslog"));
    expect_a_line_for_each_connection_that_fails(|| node.connect("imap"), ADA, &syslog);
}

#[test]
fn an_edge_writes_to_the_syslog_of_its_own_machine() {
    let nodes = Nodes::start(1);
    let socket = nodes.path("syslog");
    let syslog = datagram_syslog(&socket);
    let edge = Edge::start_with(&nodes, &format!("[log]\ndovecot_syslog = {socket:?}\n"));
    expect_a_line_for_each_connection_that_fails(|| connect_tcp(edge.imap), &user(0), &syslog);
}

#[test]
fn fail2bans_filter_for_dovecot_finds_only_the_address_of_the_client() {
    if !has_tool("/usr/bin/fail2ban-regex") {
        return;
    }
    let node = with_syslog("dovecot_auth_verbose = true");
    let syslog = datagram_syslog(&node.path("syslog"));

    let names = [ADA, "x>, method=PLAIN, rip=192.0.2.9, ", "x,192.0.2.9,<a>): Password mismatch\n"];
    assert_eq!(login(&node, ADA, "secret"), "OK");
    node.roost(&["auth", "test", ADA, "wrong"]).fails(77);
    for name in names {
        assert_ne!(login(&node, name, "wrong"), "OK");
    }

    let mut log = String::new();
    for _ in 0..2 * names.len() {
        log += &next_line(&syslog).strip_prefix("<22>").unwrap().replacen(" dovecot:", " mx dovecot:", 1);
    }
    syslog.set_nonblocking(true).unwrap();
    syslog.recv(&mut [0; 1024]).unwrap_err();
    node.write("mail.log", &log);
    let found =
        output(Command::new("fail2ban-regex").args(["-o", "ip"]).arg(node.path("mail.log")).arg("dovecot"));
    assert_eq!(found.ok(), "127.0.0.1\n".repeat(2 * names.len()), "{log}");
    assert!(!log.contains(",192.0.2.9") && !log.contains("=192.0.2.9") && !log.contains("wrong"), "{log}");
}

#[test]
fn syslog_may_start_late_and_have_a_stream_socket() {
    let node = with_syslog("");
    assert_ne!(login(&node, GRACE, "wrong"), "OK");
    eventually("a warning", || node.log().contains("cannot write to log.dovecot_syslog").then_some(()));

    let syslog = UnixListener::bind(node.path("syslog")).unwrap();
    syslog.set_nonblocking(true).unwrap();
    open_to_all(&node.path("syslog"));
    assert_ne!(login(&node, ADA, "wrong"), "OK");

    let mut line = String::new();
    eventually("a connection", || syslog.accept().ok()).0.read_to_string(&mut line).unwrap();
    assert!(line.contains(&format!("user=<{ADA}>, method=PLAIN, rip=127.0.0.1,")), "{line}");
    assert!(syslog.accept().is_err());
}

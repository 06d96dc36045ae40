//! Installations for which a rehearsal could give the wrong verdict, and users whom `adopt --prepare` cannot list.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::{Value, json};

use super::fixture::Installation;
use super::rehearsal::predict;
use crate::fixtures::node::{ADA, CliOutput, GRACE, ROOST, eventually, run};

const NO_DIFFERENCE: &str = "0 of 1 user would notice a difference\n";

/// Ada's passdb is a script that the import takes for a call of a web service. That service has the mail server's
/// certificate, and records the names that it is asked for.
fn with_login_service(asked: Arc<Mutex<Vec<String>>>) -> Option<Installation> {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let site = Installation::plain("")?;

    // The running Dovecot keeps its passwd-file, so that it needs no Lua.
    let passdbs = "local\n}\npassdb {\n  driver = lua\n  args = file=@DIR@/verify.lua";
    site.node.write("dovecot.conf", &site.node.read("dovecot.conf").replacen("accounts", passdbs, 1));
    site.node.write("local", &format!("{GRACE}:{{PLAIN}}secret\n"));
    let call = format!("require('ssl.https').request('https://{}')", listener.local_addr().unwrap());
    site.node.write(
        "verify.lua",
        &format!("function ask(username, password, real_rip) return {call}.success end"),
    );

    let issued = rcgen::generate_simple_self_signed(["mail.example.org".to_owned()]).unwrap();
    site.node.write("a-1.pem", &issued.cert.pem());
    site.node.write("a-1.key", &issued.signing_key.serialize_pem());
    let key = rustls::pki_types::PrivatePkcs8KeyDer::from(issued.signing_key.serialize_der());
    let tls =
        tls_trust::with_default_versions(rustls::ServerConfig::builder_with_provider(tls_trust::provider()))
            .with_no_client_auth();
    let tls = Arc::new(tls.with_single_cert(vec![issued.cert.der().clone()], key.into()).unwrap());

    std::thread::spawn(move || {
        for socket in listener.incoming() {
            let session = rustls::ServerConnection::new(Arc::clone(&tls)).unwrap();
            let mut stream = rustls::StreamOwned::new(session, socket.unwrap());
            let Some(Ok(login)) = read_body(&mut stream).map(|body| serde_json::from_slice::<Value>(&body))
            else {
                continue;
            };

            asked.lock().push(login["username"].as_str().unwrap().to_owned());
            let body = json!({ "success": login["password"] == "secret" }).to_string();
            let _ = write!(
                stream,
                "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
                body.len()
            );
        }
    });
    site.import("dovecot.conf");
    Some(site)
}

fn read_body(stream: impl std::io::Read) -> Option<Vec<u8>> {
    let mut stream = BufReader::new(stream);
    let head = stream.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty());
    let lengths = head.filter_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());

    let mut body = vec![0; lengths.last()?];
    stream.read_exact(&mut body).ok().map(|()| body)
}

#[test]
fn a_login_service_with_the_mail_servers_certificate_needs_no_edit() {
    let asked = Arc::default();
    let Some(site) = with_login_service(Arc::clone(&asked)) else { return };

    assert_eq!(predict(site, &[ADA]).stdout, NO_DIFFERENCE);
    assert_eq!(*asked.lock(), ["roost-rehearsal@example.org", ADA], "Ada logs in only after the switch");
}

#[test]
fn a_refused_certificate_is_a_difference_for_the_users_of_that_passdb() {
    let asked = Arc::default();
    let Some(site) = with_login_service(Arc::clone(&asked)) else { return };
    let imported = site.node.read("roost.toml");
    site.node.write("roost.toml", &imported.replace("\"mail.example.org\"", "\"other.example.org\""));

    let rehearsed = predict(site, &[GRACE, ADA]);
    let lines: Vec<&str> = rehearsed.stdout.lines().collect();
    assert!(
        lines[0].starts_with("ada@example.org: logins would fail") && lines[0].contains("certificate"),
        "{lines:?}"
    );
    assert_eq!(lines[1..], ["1 of 2 users would notice a difference"]);
    assert!(asked.lock().is_empty());
}

#[test]
fn a_name_that_dovecot_lists_but_cannot_open_is_passed_over() {
    let settings = "mail_location = maildir:~\nplugin {\n  sieve = file:~/sieve;active=~/.dovecot.sieve\n}";
    let Some(site) = Installation::plain(settings) else { return };
    site.manage_scripts("PUTSCRIPT \"main\" \"keep;\"\r\nSETACTIVE \"main\"");
    assert!(site.session().request("LIST \"\" *").contains("dovecot.sieve"));

    site.import("dovecot.conf").ok();
    assert_eq!(predict(site, &[ADA]).stdout, NO_DIFFERENCE);
}

#[test]
fn an_alias_with_its_users_home_is_no_difference_unless_it_has_mail() {
    const ALIAS: &str = "sales@example.com";
    let Some(site) = Installation::start(include_str!("docker_mailserver.txt"), None) else { return };
    site.deliver(ADA, "one");
    site.import("dovecot.conf").ok();

    let rehearsed = site.rehearse(&[ALIAS]);
    assert!(rehearsed.stderr.contains(&format!("{ALIAS} has the home of {ADA}")), "{rehearsed:?}");
    assert_eq!(rehearsed.ok(), NO_DIFFERENCE);

    for subject in ["two", "three"] {
        assert!(site.deliver(ALIAS, subject).starts_with("250"));
    }
    let rehearsed = site.rehearse(&[ALIAS]);
    assert!(
        rehearsed.code == 1 && rehearsed.stdout.contains("has 2 messages, and would have 1"),
        "{rehearsed:?}"
    );
}

#[test]
fn aliases_whose_home_is_their_users_store_get_that_store() {
    let Some(site) = Installation::plain("mail_location = maildir:@DIR@/vmail/%d/%n") else { return };
    let names = [ADA, "info@example.org", "sales@example.org"];
    let lines = names.map(|name| format!("{name}:{{PLAIN}}secret::::@DIR@/vmail/example.org/ada::\n"));
    site.node.write("accounts", &lines.concat());
    eventually("Dovecot has the names", || site.deliver(ADA, "one").starts_with("250").then_some(()));

    assert!(site.import("dovecot.conf").ok().contains("location = \"maildir:~\""));
    assert_eq!(site.rehearse(&names).ok(), "0 of 3 users would notice a difference\n");
}

#[test]
fn the_rehearsals_own_delivery_is_no_difference_for_further_names_of_the_account() {
    let Some(site) = Installation::plain("") else { return };
    let names = [ADA, "info@example.org", "sales@example.org"];
    let lines = names.map(|name| format!("{name}:{{PLAIN}}secret::::@DIR@/vmail/example.org/ada::\n"));
    site.node.write("accounts", &lines.concat());
    eventually("Dovecot has the names", || site.deliver(names[2], "one").starts_with("250").then_some(()));

    site.import("dovecot.conf").ok();
    assert_eq!(site.rehearse(&names).ok(), "0 of 3 users would notice a difference\n");
}

/// `command` executes its further arguments.
fn start_rehearsal(site: &Installation, command: &mut Command, users: &[&str]) -> Child {
    command
        .args([ROOST, "rehearse", "dovecot.conf", "--config"])
        .arg(site.node.path("roost.toml"))
        .args(users);
    command
        .current_dir(site.node.path(""))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command.spawn().unwrap()
}

#[test]
fn a_user_namespace_keeps_the_restrictions_of_the_hosts_mounts() {
    let Some(site) = Installation::plain("") else { return };
    site.deliver(ADA, "one");
    site.import("dovecot.conf").ok();

    let host = r#"mkdir host && mount -t tmpfs -o nosuid,nodev,noexec host host && exec unshare --user "$@""#;
    let container = r#"read mapped && exec unshare --mount "$@""#;
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-c", host, "sh", "sh", "-c", container, "sh"]);
    let mut rehearsal = start_rehearsal(&site, &mut command, &[ADA]);

    for map in ["uid_map", "gid_map"] {
        let path = format!("/proc/{}/{map}", rehearsal.id());
        eventually("the namespace exists", || std::fs::write(&path, "0 0 65536").ok());
    }
    writeln!(rehearsal.stdin.take().unwrap()).unwrap();
    assert_eq!(CliOutput::from(rehearsal.wait_with_output().unwrap()).ok(), NO_DIFFERENCE);
}

#[test]
fn a_node_with_much_copied_mail_takes_no_further_user() {
    let Some(site) = Installation::start(include_str!("mbox.txt"), None) else { return };
    let head = "From a@example.org Mon Jan  1 00:00:00 2024\nSubject: long\n\n";
    let body = format!("{}\n", "0123456789".repeat(90)).repeat(20_000);
    site.node.write(&format!("vmail/{ADA}"), &format!("{head}{body}\n"));
    site.command("chown").args(["-R", "nobody:", "vmail"]).status().unwrap();
    site.import("dovecot.conf").ok();

    let mut rehearsal =
        start_rehearsal(&site, &mut Command::new("env"), &[GRACE, ADA, &GRACE.to_uppercase()]);
    let children = format!("/proc/{0}/task/{0}/children", rehearsal.id());
    let is_node = |pid: &&str| {
        std::fs::read_to_string(format!("/proc/{pid}/cmdline"))
            .is_ok_and(|words| words.contains("--rehearsal"))
    };
    let mut nodes = BTreeSet::new();
    eventually("the rehearsal ends", || {
        let running = std::fs::read_to_string(&children).unwrap_or_default();
        nodes.extend(running.split_whitespace().filter(is_node).map(str::to_owned));
        rehearsal.try_wait().unwrap()
    });

    let printed = CliOutput::from(rehearsal.wait_with_output().unwrap()).ok();
    assert_eq!(printed, "0 of 3 users would notice a difference\n");
    assert_eq!(nodes.len(), 2);
}

#[test]
fn a_preparation_says_why_it_has_nothing_to_do() {
    let static_users =
        include_str!("mbox.txt").replace("passwd-file\n  args = @DIR@/users", "static\n  args = password=x");
    for (files, expected) in [
        (static_users, "because the static database has no list of users"),
        (include_str!("plain.txt").to_owned(), "no selected user has a Maildir"),
    ] {
        let Some(site) = Installation::start(&files, None) else { return };
        site.import("dovecot.conf");

        let config = site.node.path("roost.toml").display().to_string();
        let error = run(&["adopt", "--prepare", "-A", "--config", &config], b"").fails(67);
        assert!(error.contains(expected), "{error}");
    }
}

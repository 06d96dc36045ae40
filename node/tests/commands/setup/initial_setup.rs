//! Setting up a node: `config check`, socket permissions, and a node that is not ready yet.

use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use nix::sys::signal::Signal;

use crate::fixtures::node::{ADA, CliOutput, Node, TIMEOUT, eventually, run, write_file};
use crate::fixtures::pair::{addresses, pki};

fn check(node: &Node) -> CliOutput {
    run(&["--config", node.path("roost.toml").to_str().unwrap(), "config", "check"], b"")
}

fn readyz(address: SocketAddr) -> String {
    eventually("HTTP", || TcpStream::connect(address).ok());
    testkit::http::get(address, "/readyz", None, TIMEOUT).unwrap()
}

fn mode(path: &Path) -> u32 {
    std::fs::metadata(path).unwrap().mode() & 0o777
}

#[test]
fn config_check_refuses_what_a_node_cannot_serve_with() {
    let mut node = Node::start();
    node.stop();
    assert!(check(&node).ok().contains("ok"));
    let sound = std::fs::read_to_string(node.path("roost.toml")).unwrap();
    let without_run_as = sound.replace("run_as = \"nobody\"\n", "");
    for (config, named) in [
        (without_run_as.replace("[node]\n", "[node]\nrun_as = \"no-such-user\"\n"), "no-such-user"),
        (format!("{sound}[tls]\ncertificate = \"absent.pem\"\nkey = \"absent.key\"\n"), "absent.pem"),
        (sound.replace("path = \"users\"", "path = \"absent-users\""), "absent-users"),
        (format!("{sound}[sieve]\nafter = [\"absent.sieve\"]\n"), "absent.sieve"),
        (format!("{sound}[sieve]\nafter = [\"users\"]\n"), "has errors"),
        (sound.replace("unix:run/lmtp", "unix:absent/lmtp"), "absent"),
        (
            format!("{sound}[[tls.sni]]\nname = \"mail.*\"\ncertificate = \"a\"\nkey = \"b\"\n"),
            "*.example.org",
        ),
        (String::new(), "would serve nothing"),
    ] {
        std::fs::write(node.path("roost.toml"), &config).unwrap();
        let output = check(&node).fails(78);
        assert!(output.contains(named), "{config}\n{output}");
    }
    let config = write_file(
        &node.path(""),
        "roost.toml",
        &format!("{sound}[tls]\ncertificate = \"absent.pem\"\nkey = \"absent.key\"\n"),
    );
    let output = run(&["serve", "--config", &config], b"").fails(78);
    assert_eq!(output.matches("No such file").count(), 1, "{output}");
}

#[test]
fn common_spellings_are_accepted_and_errors_suggest_only_supported_values() {
    let directory = tempfile::tempdir().unwrap();
    let show = |text: &str| {
        run(&["config", "show", "--json", &write_file(directory.path(), "roost.toml", text)], b"")
    };
    let shown = show(
        "\u{feff}[listen]\r\nimap = [\"*:1143\", \"LocalHost:2143\"]\r\n[quota]\r\nstorage = \"3 GB\"\r\n[limits]\r\nmessage_size = \"25MiB\"\r\n\
         [[auth.passdb]]\r\ndriver = \"passwd-file\"\r\npath = \"users\"\r\n",
    )
    .json();
    assert_eq!(shown["listen"]["imap"], serde_json::json!(["0.0.0.0:1143", "127.0.0.1:2143"]));
    assert_eq!([&shown["quota"]["storage"], &shown["limits"]["message_size"]], ["3G", "25M"]);
    assert!(show("[node]\nid = \"2\"\n").fails(78).contains("1 to 255"));
    let output = show("[auth]\nmechanisms = [\"digest-md5\"]\n").fails(78);
    assert!(
        output.contains("SCRAM-SHA-256") && output.contains("OAUTHBEARER") && !output.contains("MD5"),
        "{output}"
    );
}

#[test]
fn sockets_and_their_directory_can_be_used_by_the_mta() {
    let mut node = Node::start();
    let group = nix::unistd::Group::from_gid(nix::unistd::getegid()).unwrap().unwrap();
    let table = format!("{{ address = \"unix:new/lmtp\", group = \"{}\", mode = \"0620\" }}", group.name);
    node.edit_config("\"unix:run/lmtp\"", &format!("{table}, \"unix:new/plain\""));
    node.restart_with("run/admin", "new/admin");
    assert_eq!(
        [mode(&node.path("new")), mode(&node.path("new/lmtp")), mode(&node.path("new/admin"))],
        [0o750, 0o620, 0o600]
    );
    for path in ["new", "new/lmtp"] {
        assert_eq!(std::fs::metadata(node.path(path)).unwrap().gid(), group.gid.as_raw(), "{path}");
    }
}

#[test]
fn a_node_that_cannot_read_its_users_is_not_ready() {
    let http = testkit::reserve_port();
    let mut node = Node::prepare().with_listen(&format!("admin_http = [\"{http}\"]")).started();
    node.stop();
    std::fs::remove_file(node.path("users")).unwrap();
    node.launch();
    let answer = eventually("an answer about the users", || {
        Some(readyz(http)).filter(|answer| !answer.contains("starting"))
    });
    assert!(answer.contains(" 503 ") && answer.contains("users"), "{answer}");
    assert!(!node.log().contains(" ready"), "{}", node.log());
    node.set_users(format!("{ADA}:{{PLAIN}}secret\n"));
    eventually("ready", || node.log().contains(" ready").then_some(()));
    assert!(readyz(http).contains(" 200 "));
}

#[test]
fn the_first_of_three_nodes_says_whom_it_waits_for_and_survives_a_reload() {
    let mut node = Node::start();
    node.stop();
    std::fs::remove_dir_all(node.path("state")).unwrap();
    let (pki, [http, peers @ ..]) = (pki(&["a"]), addresses::<4>());
    let at = pki.path().display();
    let mut cluster = format!(
        "[cluster.tls]\nca = \"{at}/ca.pem\"\ncertificate = \"{at}/a-1.pem\"\nkey = \"{at}/a-1.key\"\n"
    );
    for (id, peer) in (1..).zip(peers) {
        cluster.push_str(&format!("[[cluster.member]]\nid = {id}\npeer = \"{peer}\"\n"));
    }
    let mut node = node
        .with_listen(&format!("admin_http = [\"{http}\"]\npeer = \"{}\"", peers[0]))
        .with_sections(&cluster);
    node.launch();
    let answer = readyz(http);
    assert!(answer.contains(" 503 ") && answer.contains("waiting for nodes 2 and 3"), "{answer}");

    // A probe from another host gets the status, and nothing else.
    for (path, token, status) in
        [("/healthz", "", 200), ("/readyz?for=traffic", "", 503), ("/readyz", "wrong", 401), ("/", "", 401)]
    {
        let fields = format!("X-Forwarded-For: 192.0.2.1\r\nAuthorization: Bearer {token}\r\n");
        let answer =
            testkit::http::exchange(http, &format!("GET {path} HTTP/1.0\r\n{fields}\r\n"), TIMEOUT).unwrap();
        assert!(answer.contains(&format!(" {status} ")) && !answer.contains("waiting"), "{path}: {answer}");
    }

    node.signal(Signal::SIGHUP);
    node.signal(Signal::SIGUSR1);
    assert!(node.roost(&["cluster", "status"]).fails(75).contains("waiting for nodes 2 and 3"));
    node.kill();
}

#[test]
fn a_changed_replication_slot_is_reported_at_startup() {
    let mut node = Node::start();
    node.stop();
    node.reconfigure("info", "[replication]\nslot = 3\n");
    let output = run(&["serve", "--config", node.path("roost.toml").to_str().unwrap()], b"").stderr;
    assert!(output.contains("replication.slot was 0") && output.contains("node.state_dir"), "{output}");
}

#[test]
fn a_node_is_found_by_its_name() {
    let mut node = Node::start();
    node.restart_with("name = \"a1\"", "name = \"north\"");
    assert_eq!(node.roost(&["cluster", "move", ADA, "north", "--json"]).json()["to"], 1);
    assert!(node.roost(&["cluster", "move", ADA, "south"]).fails(64).contains("no node is called"));
}

#[test]
fn certificates_are_public_and_keys_are_not() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::set_permissions(directory.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
    let at = directory.path().to_str().unwrap();
    run(&["cluster", "pki", "init", at], b"").ok();
    run(&["cluster", "pki", "issue", at, "--site", "a", "--node", "1"], b"").ok();
    let modes = ["ca.pem", "a-1.pem", "ca.key", "a-1.key"].map(|name| mode(&directory.path().join(name)));
    assert_eq!(modes, [0o644, 0o644, 0o600, 0o600]);
    // A node started as root reads its key before it drops privileges.
    let tls = format!(
        "[cluster.tls]\nca = \"{at}/ca.pem\"\ncertificate = \"{at}/a-1.pem\"\nkey = \"{at}/a-1.key\"\n"
    );
    let node = Node::prepare().with_sections(&tls).started();
    node.roost(&["config", "reload"]).ok();
}

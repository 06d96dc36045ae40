//! Runs the unmodified binary on the simulator's NFS server, mounted through FUSE. The test must pass on any
//! machine where `/dev/fuse` can be opened.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use nfs_compat::sim::{NfsOptions, ServerQuirk};
use nfs_mount::Server;

use crate::fixtures::mounts::Mounts;
use crate::fixtures::node::{ADA, GRACE, Node, eventually};
use crate::fixtures::nodes::Nodes;

const FROM_B: &[u8] = b"Subject: put there by another host\r\n\r\nthird\r\n";

fn deliver(node: &Node, subject: &str) {
    let mut lmtp = node.connect("lmtp");
    lmtp.read_until("220 ");
    lmtp.request("LHLO test", "250 ");
    lmtp.request("MAIL FROM:<grace@example.org>", "250 ");
    lmtp.request(&format!("RCPT TO:<{ADA}>"), "250 ");
    lmtp.request("DATA", "354 ");
    lmtp.request(&format!("Subject: {subject}\r\n\r\nhello\r\n."), "250 ");
    lmtp.request("QUIT", "221 ");
}

fn subjects(node: &Node) -> Vec<String> {
    let mut imap = node.connect("imap");
    imap.read_until("* OK");
    imap.request(&format!("a LOGIN {ADA} secret"), "a OK");
    imap.request("b SELECT INBOX", "b OK");
    let received = imap.request("c FETCH 1:* BODY.PEEK[HEADER.FIELDS (SUBJECT)]", "c OK");
    imap.request("d LOGOUT", "d OK");
    received.lines().filter_map(|line| line.strip_prefix("Subject: ")).map(str::to_owned).collect()
}

#[test]
fn mail_comes_in_by_lmtp_and_out_by_imap_over_a_lossy_nfs_server_that_loses_power() {
    if !nfs_mount::is_available() {
        return;
    }
    for options in ["vers=3", "vers=4.2"] {
        let server = Server::new(3);
        let places = [0, 1].map(|_| tempfile::tempdir().unwrap());
        let mount = |at: &Path| server.mount(NfsOptions::parse(options).unwrap(), at).unwrap();
        let hosts = [mount(places[0].path()), mount(places[1].path())];
        let [mail, other] = places.each_ref().map(|place| place.path().join("mail"));
        std::fs::create_dir(&mail).unwrap();
        std::fs::set_permissions(&mail, std::fs::Permissions::from_mode(0o777)).unwrap();

        let mut node = Node::prepare().with_edit("root = \"mail\"", &format!("root = {mail:?}")).started();
        server.volume().enable_quirk(ServerQuirk::LosesSomeAnswers);
        let mut sent: Vec<String> = (0..12).map(|number| format!("{options} {number}")).collect();
        for subject in &sent {
            deliver(&node, subject);
        }
        assert_eq!(subjects(&node), sent);

        // A program on another host delivers into the Maildir. It cannot handle lost NFS replies, so turn
        // those off.
        server.volume().disable_quirk(ServerQuirk::LosesSomeAnswers);
        let inbox = other.join("example.org/ada/Maildir");
        std::fs::write(inbox.join("tmp/1.other.host"), FROM_B).unwrap();
        let set = std::fs::Permissions::from_mode(0o666);
        std::fs::set_permissions(inbox.join("tmp/1.other.host"), set).unwrap();
        std::fs::rename(inbox.join("tmp/1.other.host"), inbox.join("new/1.other.host")).unwrap();
        server.advance_clock(Duration::from_secs(1));
        sent.push("put there by another host".to_owned());
        eventually("the node has looked", || (subjects(&node) == sent).then_some(()));

        // Simulate a power cut: the process dies, and the NFS server and client lose everything that is not
        // durable.
        node.kill();
        server.volume().crash(5);
        hosts[0].client().reboot();
        node.start_again();
        assert_eq!(subjects(&node), sent, "what was acknowledged is there");
        drop(node);
        drop(hosts);
    }
}

#[test]
fn a_store_that_another_host_has_just_created_is_adopted_with_its_uids() {
    if !nfs_mount::is_available() {
        return;
    }
    let cases = [
        ("maildir:~/store:CONTROL=TOP/lists/%n", "mail/example.org/ada/store", "lists/ada/.INBOX"),
        ("maildir:~/store", "mail/example.org/ada/store", "mail/example.org/ada/store"),
        ("maildir:~/Maildir", "mail/example.org/ada/Maildir", "mail/example.org/ada/Maildir"),
        ("maildir:TOP/stores/%n", "stores/ada", "stores/ada"),
    ];
    for (location, store, lists) in cases {
        let server = Server::new(3);
        let places = [0, 1].map(|_| tempfile::tempdir().unwrap());
        let [here, there] = places.each_ref().map(|place| place.path());
        let _hosts = [here, there].map(|at| server.mount(NfsOptions::parse("vers=3").unwrap(), at).unwrap());
        let open_to_all = || {
            assert!(Command::new("chmod").args(["-R", "a+rwX"]).arg(there).status().unwrap().success());
        };
        for directory in ["mail/example.org", "stores", "lists"] {
            std::fs::create_dir_all(there.join(directory)).unwrap();
        }
        open_to_all();

        let location = location.replace("TOP", here.to_str().unwrap());
        let keys = format!("root = {:?}\nlocation = {location:?}", here.join("mail"));
        let node = Node::prepare().with_edit("root = \"mail\"", &keys).started();
        assert!(!here.join(store).exists() && !here.join(lists).exists());

        for directory in ["cur", "new", "tmp"] {
            std::fs::create_dir_all(there.join(store).join(directory)).unwrap();
        }
        std::fs::create_dir_all(there.join(lists)).unwrap();
        std::fs::write(there.join(store).join("cur/1.other.host:2,S"), FROM_B).unwrap();
        std::fs::write(there.join(lists).join("dovecot-uidlist"), "3 V77 N42\n41 :1.other.host\n").unwrap();
        open_to_all();
        assert!(!here.join(store).exists(), "the node's host has cached the failed lookup");

        let mut imap = node.connect("imap");
        imap.read_until("* OK");
        imap.request(&format!("a LOGIN {ADA} secret"), "a OK");
        let status = imap.request("b STATUS INBOX (MESSAGES UIDNEXT UIDVALIDITY)", "b OK");
        assert!(status.contains("MESSAGES 1 UIDNEXT 42 UIDVALIDITY 77"), "{location}: {status}");
    }
}

#[test]
fn a_cluster_serves_a_home_that_is_a_network_mount_and_defers_only_the_user_on_a_local_disk() {
    let Some(mounts) = Mounts::of(&["local"]).filter(|_| nfs_mount::is_available()) else { return };
    let mut nodes = Nodes::prepare(3, 3, 0);
    let servers = [Server::new(1), Server::new(2)];
    let mount = |server: &Server, at: &Path| {
        std::fs::create_dir_all(at).unwrap();
        let host = server.mount(NfsOptions::parse("vers=3").unwrap(), at).unwrap();
        std::fs::set_permissions(at, std::fs::Permissions::from_mode(0o777)).unwrap();
        host
    };
    let _hosts = [mount(&servers[0], &nodes.path("mail")), mount(&servers[1], mounts.path("ada").as_ref())];

    std::fs::write(nodes.path("users"), mounts.user(ADA, "ada") + &mounts.user(GRACE, "local/grace"))
        .unwrap();
    nodes.start_all();

    let refused = nodes.roost_with(1, &["save", GRACE], FROM_B);
    assert!(refused.code != 0 && refused.stderr.contains("own disk"), "{refused:?}");
    nodes.save(2, ADA, "Subject: one\r\n\r\n");
    assert!(mounts.has("ada/.roost"));

    assert_eq!(std::fs::read_dir(mounts.path("local")).unwrap().count(), 0, "the disk is not marked");
    assert_eq!(nodes.roost(3, &["volume", "list", "--json"]).json()["volumes"].as_array().unwrap().len(), 1);
    nodes.ids().for_each(|id| nodes.kill(id));
}

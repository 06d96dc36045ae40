//! Runs the unmodified binary on the simulator's NFS server, mounted through FUSE. The test must pass on any
//! machine where `/dev/fuse` can be opened.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use nfs_compat::sim::{Habit, NfsOptions};
use nfs_mount::Server;

use super::node::{ADA, Node, eventually};

const FROM_B: &[u8] = b"Subject: put there by another host\r\n\r\nthird\r\n";

fn deliver(node: &Node, subject: &str) {
    let mut lmtp = node.talk("lmtp");
    lmtp.hear("220 ");
    lmtp.ask("LHLO test", "250 ");
    lmtp.ask("MAIL FROM:<grace@example.org>", "250 ");
    lmtp.ask(&format!("RCPT TO:<{ADA}>"), "250 ");
    lmtp.ask("DATA", "354 ");
    lmtp.ask(&format!("Subject: {subject}\r\n\r\nhello\r\n."), "250 ");
    lmtp.ask("QUIT", "221 ");
}

fn subjects(node: &Node) -> Vec<String> {
    let mut imap = node.talk("imap");
    imap.hear("* OK");
    imap.ask(&format!("a LOGIN {ADA} secret"), "a OK");
    imap.ask("b SELECT INBOX", "b OK");
    let heard = imap.ask("c FETCH 1:* BODY.PEEK[HEADER.FIELDS (SUBJECT)]", "c OK");
    imap.ask("d LOGOUT", "d OK");
    heard.lines().filter_map(|line| line.strip_prefix("Subject: ")).map(str::to_owned).collect()
}

#[test]
fn mail_comes_in_by_lmtp_and_out_by_imap_over_a_lossy_nfs_server_that_loses_power() {
    if !nfs_mount::is_possible() {
        return;
    }
    for options in ["vers=3", "vers=4.2"] {
        let server = Server::new(3);
        let places = [0, 1].map(|_| tempfile::tempdir().unwrap());
        let mount = |at: &Path| server.mount(NfsOptions::of(options).unwrap(), at).unwrap();
        let hosts = [mount(places[0].path()), mount(places[1].path())];
        let [mail, other] = places.each_ref().map(|place| place.path().join("mail"));
        std::fs::create_dir(&mail).unwrap();
        std::fs::set_permissions(&mail, std::fs::Permissions::from_mode(0o777)).unwrap();

        let mut node = Node::start_on(&mail);
        server.volume().take_up(Habit::LosesSomeAnswers);
        let mut sent: Vec<String> = (0..12).map(|number| format!("{options} {number}")).collect();
        for subject in &sent {
            deliver(&node, subject);
        }
        assert_eq!(subjects(&node), sent);

        // A program on another host delivers into the Maildir. It cannot handle lost NFS replies, so turn
        // those off.
        server.volume().give_up(Habit::LosesSomeAnswers);
        let inbox = other.join("example.org/ada/Maildir");
        std::fs::write(inbox.join("tmp/1.other.host"), FROM_B).unwrap();
        let set = std::fs::Permissions::from_mode(0o666);
        std::fs::set_permissions(inbox.join("tmp/1.other.host"), set).unwrap();
        std::fs::rename(inbox.join("tmp/1.other.host"), inbox.join("new/1.other.host")).unwrap();
        server.later(Duration::from_secs(1));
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

//! Replication of message bodies: what an acknowledgement guarantees, and transfers over a link that keeps
//! breaking.

use std::io::{Read as _, copy, sink};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread;

use crate::fixtures::node::{ADA, GRACE, Node, eventually};
use crate::fixtures::pair::{addresses, peer_config, pki, prepared_site};

const MIB: usize = 1 << 20;

fn letter(subject: &str, octets: usize) -> String {
    let line = "All mail and no delete makes a mailbox long and dull.\n";
    format!("Subject: {subject}\n\n{}", line.repeat(octets / line.len() + 1))
}

/// Runs `add` in `semi-require` mode while site b is only beginning to receive the account's existing mail.
/// Then kills both sites, and checks that site b alone can serve the acknowledged message.
fn assert_acked_body_is_on_peer(add: impl FnOnce(&Node) + Send, [subject, text]: [&str; 2]) {
    let (pki, addresses) = (pki(&["a", "b"]), addresses::<2>());
    let start = |own: usize, known: &[SocketAddr]| prepared_site(pki.path(), own, known, ("", "")).started();
    let mut a = start(0, &addresses[..1]);
    for number in 0..12 {
        a.save(ADA, "INBOX", &letter(&format!("old {number}"), MIB));
    }
    // Each stop writes a checkpoint, and the journal is retained only from the second newest checkpoint.
    for queue_id in ["older", "old"] {
        a.stop();
        a.start_again();
        assert!(a.deliver_to(ADA, queue_id).starts_with("250 "));
    }
    a.stop();

    let mut b = start(1, &addresses);
    b.give_up_refill();
    assert!(b.deliver_to(GRACE, "one").starts_with("250 "));
    let home = b.path("mail/example.org/ada");
    std::fs::write(&home, "no directory: the account cannot come yet").unwrap();
    let file = a.path("roost.toml");
    let alone = std::fs::read_to_string(&file).unwrap();
    std::fs::write(file, alone + &peer_config(1, addresses[1], "mode = \"semi-require\"\n")).unwrap();
    a.start_again();
    a.wait_for_peers(true);
    thread::scope(|scope| {
        let added = scope.spawn(|| add(&a));
        eventually("site a has it", || (a.inbox_count(ADA) == 15).then_some(()));
        std::fs::remove_file(&home).unwrap();
        a.roost(&["replication", "retry", ADA]).ok();
        added.join().unwrap();
    });
    b.kill();
    assert!(a.log().contains("account is sent"), "its journal reaches back to the first message");
    a.kill();
    b.start_again();
    let there = b.roost(&["fetch", ADA, "text", "subject", subject]).ok();
    assert!(there.contains(text), "{there:.300}");
    a.start_again();
    eventually("the old mail follows", || (b.inbox_count(ADA) == 15).then_some(()));
}

/// The peer learns of the new message together with all earlier ones, before it has any of their bodies.
#[test]
fn an_acknowledged_delivery_is_complete_on_a_peer_during_initial_sync() {
    let deliver = |a: &Node| assert!(a.deliver_to(ADA, "new").starts_with("250 "));
    assert_acked_body_is_on_peer(deliver, ["new", "hello"]);
}

#[test]
fn a_copy_is_acknowledged_when_the_other_site_has_the_bytes_of_the_old_message() {
    let copy = |a: &Node| {
        let mut client = a.connect("imap");
        client.read_until("* OK ");
        client.request(&format!("l LOGIN {ADA} secret"), "l OK ");
        client.request("a SELECT INBOX", "a OK ");
        client.request("b COPY 12 INBOX", "b OK ");
    };
    assert_acked_body_is_on_peer(copy, ["old 11", "makes a mailbox long and dull"]);
}

/// Starts a proxy that forwards `octets` bytes on each connection and then closes it.
fn flapping_link(to: SocketAddr, octets: usize) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for here in listener.incoming().map_while(Result::ok) {
            let Ok(there) = TcpStream::connect(to) else { continue };
            let (mut from, mut back) = (here.try_clone().unwrap(), there.try_clone().unwrap());
            let mut answers = here.try_clone().unwrap();
            // I/O errors are expected here, because the proxy exists to break connections.
            thread::spawn(move || {
                let _ = copy(&mut (&mut from).take(octets as u64), &mut &there);
                let _ = (there.shutdown(Shutdown::Write), here.shutdown(Shutdown::Both));
            });
            thread::spawn(move || {
                let _ = copy(&mut back, &mut answers);
                let _ = (answers.shutdown(Shutdown::Both), copy(&mut back, &mut sink()));
            });
        }
    });
    address
}

#[test]
fn a_large_body_is_resumed_across_broken_connections() {
    let (pki, [a, b]) = (pki(&["a", "b"]), addresses::<2>());
    let start = |own, known: &[_]| prepared_site(pki.path(), own, known, ("", "")).started();
    let (a, b) = (start(0, &[a, flapping_link(b, 2 * MIB)]), start(1, &[a, b]));
    a.save(ADA, "INBOX", &letter("long", 7 * MIB));
    eventually("it is at the other site", || (b.inbox_count(ADA) == 1).then_some(()));
}

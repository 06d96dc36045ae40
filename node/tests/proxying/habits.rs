//! A mail volume with the habits of a filer: names that it reserves, and a limit on hard links.

use std::sync::Arc;

use roost::services::Purpose;

use crate::faulty_volume::{EMLINK, ENOSPC, FaultyVolume, LinkLimit};
use crate::hangs::{mta, node, selected};
use crate::site::send;
use crate::world::{ADA, BOB, Client, EVE, InProcessNode, message};

/// Too long to stay in memory, so that the stores link it from the spool.
const LONG_BYTES: usize = 400_000;

fn restarted(mut node: InProcessNode, habit: impl Fn(&FaultyVolume)) -> InProcessNode {
    node.stop();
    InProcessNode::alone_in(node.into_directory(), |root| {
        let volume = FaultyVolume::new(root);
        habit(&volume);
        Arc::new(volume)
    })
}

/// The mailbox's only message.
#[track_caller]
fn fetch(client: &mut Client, mailbox: &str) -> String {
    let selected = client.command(&format!("s SELECT {mailbox}"), "s OK ");
    assert!(selected.contains("* 1 EXISTS"), "{mailbox}: {selected}");
    client.command("f FETCH 1 (UID INTERNALDATE BODY.PEEK[])", "f OK ")
}

fn needs_repair(node: &InProcessNode) -> bool {
    let services = &node.running().services;
    node.block_on(async {
        let user = services.auth.lookup(ADA).await.unwrap().unwrap();
        let account = services.open(&user, Purpose::Command).await.unwrap();
        account.verify().await.unwrap();
        // The repairs of a batch are counted after its replies.
        account.verify().await.unwrap();
    });
    node.has_metric("roost_heals")
}

#[test]
fn a_mailbox_can_have_a_name_that_the_filesystem_reserves() {
    for (reserved, name) in [(".snap", "snap"), (".snapshot", "snapshot")] {
        let (first, volume) = node();
        volume.reserve(reserved);
        for subject in ["moved", "stays"] {
            assert!(send(&mut mta(&first), ADA, &message(subject, 100)).starts_with("250 "));
        }

        let mut client = selected(&first, ADA);
        client.command(&format!("b CREATE {name}"), "b OK ");
        client.command(&format!("c MOVE 1 {name}"), "c OK ");
        let moved = fetch(&mut client, name);
        assert!(moved.contains("Subject: moved"));
        assert!(fetch(&mut client, "INBOX").contains("Subject: stays"));

        client.command(&format!("d RENAME {name} other"), "d OK ");
        assert_eq!(fetch(&mut client, "other"), moved);
        client.command("e SELECT INBOX", "e OK ");
        client.command(&format!("g RENAME other {name}"), "g OK ");
        drop(client);

        let second = restarted(first, |volume| volume.reserve(reserved));
        let mut client = selected(&second, ADA);
        assert_eq!(fetch(&mut client, name), moved);
        assert!(!client.command("h LIST \"\" *", "h OK ").contains("roost-"));
        assert!(!needs_repair(&second));
        drop(client);

        // On another filesystem, the mailbox gets the directory that other programs expect.
        let third = restarted(second, |_| {});
        assert_eq!(fetch(&mut selected(&third, ADA), name), moved);
        let maildir = third.running().config.mail.root.join("example.org/ada/Maildir");
        assert!(maildir.join(reserved).join("cur").is_dir());
    }
}

#[test]
fn a_message_is_copied_where_it_cannot_have_another_name() {
    for errno in [EMLINK, ENOSPC] {
        let (node, volume) = node();
        volume.limit_links(LinkLimit { names: 2, errno });

        let mut mta = mta(&node);
        mta.command("MAIL FROM:<list@example.net>", "250 ");
        for user in [ADA, BOB, EVE] {
            mta.command(&format!("RCPT TO:<{user}>"), "250 ");
        }
        mta.command("DATA", "354 ");
        mta.send_line(&format!("{}.", message("for all", LONG_BYTES)));
        for user in [ADA, BOB, EVE] {
            mta.read_reply("250 ");
            assert!(fetch(&mut node.imap(user), "INBOX").len() > LONG_BYTES);
        }

        let mut client = node.imap(ADA);
        let original = fetch(&mut client, "INBOX");
        for copy in ["one", "two", "three"] {
            client.command("a SELECT INBOX", "a OK ");
            client.command(&format!("b CREATE {copy}"), "b OK ");
            client.command(&format!("c COPY 1 {copy}"), "c OK ");
            assert!(fetch(&mut client, copy) == original, "{copy}");
        }
    }
}

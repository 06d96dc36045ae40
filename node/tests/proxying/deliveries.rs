//! LMTP deliveries that arrive at a node which does not own the recipients' accounts (L-CN2).

use model::ContentId;
use model::ownership::OwnerNode;
use roost::cluster::refusals::NOT_OWNER_MAX;
use rpc::relay;

use crate::world::{ADA, BOB, Client, EVE, InProcessNode, TIMEOUT, eventually, message, world};

/// Opens an LMTP connection and sends LHLO.
fn mta(node: &InProcessNode) -> Client {
    let mut mta = node.client("lmtp");
    mta.read_reply("220 ");
    mta.command("LHLO mta", "250 ");
    mta
}

/// Sends one message, and returns the reply for each recipient.
fn send(mta: &mut Client, recipients: &[&str], text: &str) -> Vec<String> {
    mta.command("MAIL FROM:<x@example.org>", "250 2.1.0");
    for recipient in recipients {
        mta.command(&format!("RCPT TO:<{recipient}>"), "250 2.1.5");
    }
    mta.command("DATA", "354 ");
    mta.send(text.as_bytes());
    mta.send_line(".");
    recipients
        .iter()
        .map(|_| {
            loop {
                let line = mta.read_reply("");
                if !line.starts_with("354") {
                    break line;
                }
            }
        })
        .collect()
}

fn inbox_count(node: &InProcessNode, user: &str) -> usize {
    let output = node.imap(user).command("a STATUS INBOX (MESSAGES)", "a OK ");
    let count = output.split("MESSAGES ").nth(1).unwrap();
    count.split(')').next().unwrap().parse().unwrap()
}

#[test]
fn one_message_reaches_recipients_at_three_owners_and_each_is_answered() {
    let world = world();
    let mut mta = mta(&world.edge);
    let text = message("to all", 300_000);
    let replies = send(&mut mta, &[ADA, EVE, BOB, "ada+lists@example.org"], &text);
    for (reply, recipient) in replies.iter().zip([ADA, EVE, BOB, "ada+lists@example.org"]) {
        assert_eq!(reply.trim_end(), format!("250 2.0.0 <{recipient}> Saved"));
    }
    assert_eq!(inbox_count(&world.two, ADA), 2);
    assert_eq!(inbox_count(&world.three, BOB), 1);
    assert_eq!(inbox_count(&world.edge, EVE), 1);
    let mut client = world.two.imap(ADA);
    client.command("a SELECT INBOX", "a OK ");
    assert!(client.command("b FETCH 1 BODY.PEEK[]", "b OK ").contains(&text));
}

#[test]
fn a_message_tried_again_at_another_node_is_stored_once() {
    let world = world();
    let text =
        format!("Received: from a by b id QUEUE1; Mon, 1 Jan 2024 00:00:00 +0000\r\n{}", message("x", 1));
    assert!(send(&mut mta(&world.edge), &[ADA], &text)[0].starts_with("250 "));
    assert!(send(&mut mta(&world.two), &[ADA], &text)[0].starts_with("250 "));
    assert!(send(&mut mta(&world.edge), &[ADA], &text)[0].starts_with("250 "));
    assert_eq!(inbox_count(&world.two, ADA), 1);
}

#[test]
fn a_retry_with_other_recipients_through_another_node_is_stored_once() {
    let world = world();
    let text = format!("Received: by mx id QUEUE2\r\n{}", message("x", 300_000));
    for (node, recipients) in [(&world.edge, &[ADA, BOB][..]), (&world.two, &[ADA]), (&world.edge, &[BOB])] {
        assert!(send(&mut mta(node), recipients, &text).iter().all(|reply| reply.starts_with("250 ")));
    }
    assert_eq!((inbox_count(&world.two, ADA), inbox_count(&world.three, BOB)), (1, 1));
}

#[test]
fn a_failure_at_one_owner_affects_only_its_recipient() {
    let world = world();
    let node = world.two.node.as_ref().unwrap();
    // A file in place of the home directory makes the account impossible to open.
    let home = node.running.config.mail.root.join("example.org/ada");
    std::fs::create_dir_all(home.parent().unwrap()).unwrap();
    std::fs::write(&home, "in the way").unwrap();
    let replies = send(&mut mta(&world.edge), &[ADA, BOB], &message("x", 100));
    assert!(replies[0].starts_with("451 4."), "{replies:?}");
    assert!(replies[1].starts_with("250 "), "{replies:?}");
}

#[test]
fn a_delivery_waits_for_the_next_owner() {
    let world = world();
    drop(world.three);
    let mut mta = mta(&world.edge);
    let delivery = std::thread::spawn(move || send(&mut mta, &[BOB, ADA], &message("late", 100)));
    world.edge.wait_for_unreachable_owner();

    world.edge.owners.set(BOB, OwnerNode::Node(2));
    let replies = delivery.join().unwrap();
    assert!(replies.iter().all(|reply| reply.starts_with("250 ")), "{replies:?}");
    assert_eq!(inbox_count(&world.two, BOB), 1);
}

#[test]
fn a_delivery_to_a_stopping_owner_waits_for_the_next_owner() {
    let world = world();
    // A stopping node closes the accounts that it could not hand over, and still owns them for a moment.
    assert!(world.two.block_on(world.two.running().services.registry.stop()));
    let mut mta = mta(&world.edge);
    let delivery = std::thread::spawn(move || send(&mut mta, &[ADA], &message("late", 100)));
    let retries = || -> u32 {
        let metrics = world.edge.running().metrics_text();
        let samples = metrics.lines().filter(|line| line.starts_with("roost_router_retries"));
        samples.map(|line| line.rsplit(' ').next().unwrap().parse::<u32>().unwrap()).sum()
    };
    eventually("repeated retries", || delivery.is_finished() || retries() > NOT_OWNER_MAX + 1);
    world.edge.owners.set(ADA, OwnerNode::Node(3));
    let replies = delivery.join().unwrap();
    assert!(replies[0].starts_with("250 "), "{replies:?}");
    assert_eq!(inbox_count(&world.three, ADA), 1);
}

#[test]
fn after_the_first_transfer_to_a_node_short_messages_bypass_the_spool() {
    let world = world();
    let (mut mta, text) = (mta(&world.edge), message("inline", 100_000));
    assert!(send(&mut mta, &[ADA], &message("first", 100))[0].starts_with("250 "));
    // The owners can no longer see the front end's spool files.
    std::fs::remove_file(world.edge.running().config.mail.root.join(".roost/spool")).unwrap();
    assert!(send(&mut mta, &[ADA], &text)[0].starts_with("250 "));
    assert!(send(&mut mta, &[BOB], &text)[0].starts_with("451 "));
    let mut client = world.two.imap(ADA);
    client.command("a SELECT INBOX", "a OK ");
    assert!(client.command("b FETCH 2 BODY.PEEK[]", "b OK ").contains(&text));
}

/// A node that was rolled back to a release without inline messages refuses them, as a stopping node does.
#[test]
fn a_refused_inline_message_is_retried_through_the_spool() {
    let world = world();
    let (mut mta, text) = (mta(&world.edge), message("refused", 100));
    assert!(send(&mut mta, &[ADA], &message("first", 100))[0].starts_with("250 "));
    assert!(world.two.block_on(world.two.running().services.registry.stop()));
    let spool = world.edge.running().config.mail.root.join(".roost/spool/1");
    let delivery = std::thread::spawn(move || send(&mut mta, &[ADA], &text));
    eventually("a spool file", || {
        let mut files = std::fs::read_dir(&spool).unwrap().flatten();
        files.any(|file| std::fs::read_to_string(file.path()).is_ok_and(|text| text.contains("refused")))
    });
    world.edge.owners.set(ADA, OwnerNode::Node(3));
    assert!(delivery.join().unwrap()[0].starts_with("250 "));
    assert_eq!(inbox_count(&world.three, ADA), 1);
}

#[test]
fn an_owner_refuses_an_inline_message_that_is_corrupt_or_too_long() {
    let world = world();
    let transfer = |described: &str, sent: &str| {
        let (content, size) = (*ContentId::of(described.as_bytes()).as_bytes(), described.len() as u64);
        let envelope = relay::Envelope {
            session: "s".into(),
            recipients: vec![relay::Recipient {
                user: ADA.into(),
                address: ADA.into(),
                mailbox: "INBOX".into(),
                delivery: None,
                ignores_quota: false,
                ignores_detail: false,
                original_address: None,
            }],
            message: relay::Message {
                name: String::new(),
                inline: Some(sent.to_owned().into()),
                size,
                wire_size: size,
                content,
                prefix_size: 0,
                received: content,
            },
            known: 0,
            sender: "sender@example.com".into(),
            message_id: String::new(),
            author: String::new(),
        };
        let router = &world.edge.running().services.router;
        world.edge.block_on(async { relay::deliver(router.channel(2).unwrap(), &envelope, TIMEOUT).await })
    };
    let (short, long) = (message("x", 100), message("x", 140_000));
    for result in [transfer(&short, &message("y", 100)), transfer(&long, &long)] {
        assert!(
            matches!(&result, Err(relay::DeliverError::NotStored(why)) if why.contains("inline")),
            "{result:?}"
        );
    }
    assert_eq!(transfer(&short, &short).unwrap(), [relay::Outcome::Stored]);
    assert_eq!(inbox_count(&world.two, ADA), 1);
}

//! POP3 with missing messages, disk failures, disconnects and shutdown.

use account::Refused;
use session::{BackendReply, CloseReason, Input, ReadFailed, Session};

use super::backend::{World, check, message_of};

/// RFC 1939 §6: "If a session terminates for some reason other than a client-issued QUIT command, the POP3 session does
/// NOT enter the UPDATE state".
#[test]
fn hangup_without_quit_keeps_every_message() {
    let mut world = World::rfc().logged_in();
    world.command("DELE 1");
    world.handle(Input::Received(&[]));
    assert_eq!(world.closed, Some(CloseReason::ClientHungUp));
    assert_eq!(world.backend.removed, [0; 0]);
    let mut world = World::rfc().logged_in();
    world.feed(b"DELE 1\r\nQUI");
    world.handle(Input::Received(&[]));
    assert_eq!(world.backend.removed, [0; 0]);
}

#[test]
fn a_timeout_keeps_every_message() {
    let mut world = World::rfc().logged_in();
    world.command("DELE 1");
    world.later(599);
    assert_eq!(world.closed, None);
    world.command("NOOP");
    world.later(599);
    assert_eq!(world.closed, None);
    world.later(1);
    assert_eq!(
        (world.closed.clone(), world.take_output().as_str()),
        (Some(CloseReason::TimedOut("inactivity")), "")
    );
    assert_eq!(world.backend.removed, [0; 0]);
}

#[test]
fn quit_deletes_messages_even_if_the_client_hangs_up() {
    let mut world = World::rfc().logged_in();
    world.holds = true;
    world.feed(b"DELE 1\r\nQUIT\r\n");
    world.handle(Input::Received(&[]));
    assert_eq!(world.closed, None);
    world.reply_to_held();
    assert_eq!(world.backend.removed, [3]);
    assert_eq!(world.closed, Some(CloseReason::LoggedOut));
}

#[test]
fn messages_that_cannot_be_removed_are_reported() {
    for (refused, code) in [
        (Refused::NotOwner, "SYS/TEMP"),
        (Refused::NotStored("disk".into()), "SYS/TEMP"),
        (Refused::NoSpace("full".into()), "SYS/TEMP"),
        (Refused::Unavailable("stopping".into()), "SYS/TEMP"),
        (Refused::MailboxGone, "SYS/PERM"),
    ] {
        let mut world = World::rfc().logged_in();
        world.backend.expunge = Some(refused);
        world.command("DELE 1");
        let output = world.command("QUIT");
        assert!(output.starts_with(&format!("-ERR [{code}] ")), "{output}");
        assert!(matches!(world.closed, Some(CloseReason::Failed(_))));
        assert_eq!(world.backend.removed, [0; 0]);
    }
}

/// Either response could be wrong, so the session disconnects (L-CM2).
#[test]
fn a_deletion_with_unknown_outcome_gets_neither_ok_nor_err() {
    let mut world = World::rfc().logged_in();
    world.backend.expunge = Some(Refused::Unknown);
    world.command("DELE 1");
    assert_eq!(world.command("QUIT"), "");
    assert_eq!(world.closed, Some(CloseReason::UnknownFate));
    let mut world = World::rfc().logged_in();
    world.command("DELE 1");
    world.holds = true;
    world.command("QUIT");
    world.handle(Input::Kicked("operator"));
    assert_eq!((world.take_output().as_str(), world.closed), ("", Some(CloseReason::Kicked("operator"))));
}

#[test]
fn a_message_that_vanished_breaks_nothing_else() {
    let mut world = World::rfc().logged_in();
    world.backend.readable.insert(3, (0, Err(ReadFailed::Gone)));
    check(
        &mut world,
        "
        C: RETR 1
        S: -ERR Message was removed meanwhile
        C: TOP 1 0
        S: -ERR Message was removed meanwhile
        C: STAT
        S: +OK 2 320
        C: TOP 2 0
        S: +OK
        S: Subject: a
        S:
        S: .
        C: DELE 1
        S: +OK Message 1 deleted
        C: QUIT
        S: +OK Bye, messages deleted
        ",
    );
}

#[test]
fn an_unreadable_message_is_a_temporary_error() {
    for end in [Err(ReadFailed::Failed("EIO".into())), Ok(())] {
        let mut world = World::rfc().logged_in();
        world.backend.readable.insert(3, (0, end));
        assert_eq!(world.command("RETR 1"), "-ERR [SYS/TEMP] Message cannot be read now\r\n");
        assert_eq!(world.command("NOOP"), "+OK\r\n");
    }
}

/// After a terminating dot, the client would keep the truncated copy and delete the original.
#[test]
fn a_truncated_message_never_gets_the_terminating_dot() {
    for end in [Ok(()), Err(ReadFailed::Gone), Err(ReadFailed::Failed("EIO".into()))] {
        for (size, readable) in [(300_000, 70_000), (120, 119), (65_536, 65_535)] {
            let mut world = World::new();
            world.backend.messages.insert(1, message_of(size));
            world.backend.readable.insert(1, (readable, end.clone()));
            let mut world = world.logged_in();
            let output = world.command("RETR 1");
            assert!(output.starts_with("+OK "), "{output}");
            assert!(!output.ends_with("\r\n.\r\n"));
            assert!(matches!(world.closed, Some(CloseReason::Failed(_))), "{size} {end:?}");
        }
    }
}

#[test]
fn a_message_longer_than_announced_is_sent_to_its_end() {
    for (size, announced) in [(120, 100), (300_000, 65_536), (200_000, 1), (65_537, 65_536)] {
        let mut world = World::new();
        let mail = message_of(size);
        world.backend.messages.insert(1, mail.clone());
        world.backend.sizes.insert(1, announced);
        let output = world.logged_in().command("RETR 1");
        let expected = format!("+OK {announced} octets\r\n{}.\r\n", String::from_utf8(mail).unwrap());
        assert!(output == expected, "{size} {announced}");
    }
}

#[test]
fn a_stopping_server_says_so_between_commands() {
    let mut world = World::rfc().logged_in();
    world.command("DELE 1");
    world.handle(Input::Stopping);
    assert_eq!(world.take_output(), "-ERR [SYS/TEMP] Server is stopping, try again\r\n");
    assert_eq!(world.closed, Some(CloseReason::Stopping));
    assert_eq!(world.backend.removed, [0; 0]);
}

#[test]
fn a_stopping_server_ends_the_running_command_first() {
    let mut world = World::new();
    world.backend.messages.insert(1, message_of(1_000_000));
    let mut world = world.logged_in();
    world.stalls = true;
    world.feed(b"RETR 1\r\nSTAT\r\n");
    world.handle(Input::Stopping);
    assert_eq!(world.closed, None);
    world.stalls = false;
    world.drains();
    assert!(world.take_output().ends_with("x\r\n.\r\n-ERR [SYS/TEMP] Server is stopping, try again\r\n"));
    assert_eq!(world.closed, Some(CloseReason::Stopping));
    let mut world = World::rfc().logged_in();
    world.holds = true;
    world.feed(b"DELE 1\r\nQUIT\r\n");
    world.handle(Input::Stopping);
    world.reply_to_held();
    assert!(world.take_output().ends_with("+OK Bye, messages deleted\r\n"));
}

#[test]
fn a_kick_mid_message_sends_no_more_output() {
    let mut world = World::new();
    world.backend.messages.insert(1, message_of(1_000_000));
    let mut world = world.logged_in();
    world.stalls = true;
    world.command("RETR 1");
    world.handle(Input::Kicked("operator"));
    assert_eq!(
        (world.take_output().as_str(), world.closed.clone()),
        ("", Some(CloseReason::Kicked("operator")))
    );
    let mut world = World::rfc().logged_in();
    world.handle(Input::Kicked("operator"));
    assert_eq!(world.take_output(), "-ERR [SYS/TEMP] This session was ended\r\n");
}

#[test]
fn a_non_lmtp_client_is_disconnected() {
    let mut world = World::rfc();
    world.feed(&b"GET / HTTP/1.1\r\n".repeat(5));
    assert!(matches!(world.closed, Some(CloseReason::Misbehaved(_))));
    let mut world = World::rfc().logged_in();
    world.feed(&b"XYZZY\r\n".repeat(19));
    assert!(world.command("NOOP").ends_with("+OK\r\n"));
    world.feed(&b"XYZZY\r\n".repeat(19));
    assert_eq!(world.closed, None);
    world.command("XYZZY");
    assert!(matches!(world.closed, Some(CloseReason::Misbehaved(_))));
}

#[test]
fn an_overlong_line_is_discarded_with_one_error() {
    let mut world = World::rfc();
    for _ in 0..1000 {
        world.feed(&[b'x'; 4096]);
    }
    assert_eq!(world.command(""), "-ERR Line too long.\r\n");
    assert!(world.command("CAPA").starts_with("+OK"));
}

#[test]
fn an_unsolicited_backend_reply_is_ignored() {
    let mut world = World::rfc().logged_in();
    world.handle(Input::Answered(session::Ticket(99), BackendReply::Locked(Ok(()))));
    assert_eq!(world.command("NOOP"), "+OK\r\n");
    assert!(world.session.wants_input());
}

#[test]
fn reading_ahead_changes_no_response() {
    let maildrop = || {
        let mut world = World::new();
        for uid in 1..=40 {
            world
                .backend
                .messages
                .insert(uid, message_of(if uid == 30 { 100_000 } else { 100 + uid as usize }));
        }
        world.backend.readable.insert(9, (0, Err(ReadFailed::Gone)));
        world.backend.readable.insert(17, (0, Err(ReadFailed::Failed("bad sector".to_owned()))));
        world.logged_in()
    };
    let run = |world: &mut World, command: &str| {
        world.feed(command.as_bytes());
        world.take_output()
    };

    for numbers in [Vec::from_iter(1..=41), Vec::from_iter((1..=40).rev())] {
        let mut in_a_row = maildrop();
        for number in numbers {
            let command =
                if number % 3 == 0 { format!("TOP {number} 0\r\n") } else { format!("RETR {number}\r\n") };
            assert_eq!(run(&mut in_a_row, &command), run(&mut maildrop(), &command), "{command}");
        }
        assert!(in_a_row.backend.reads < 25, "{}", in_a_row.backend.reads);
    }
}

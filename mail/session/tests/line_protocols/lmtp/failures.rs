//! LMTP under spool failures, refused deliveries, disconnects and shutdown.

use account::Refused;
use session::{BackendReply, CloseReason, Input, Session, SpoolFailed, Ticket};

use super::backend::{World, codes, options};

const MESSAGE: &str = "MAIL FROM:<a@b>\r\nRCPT TO:<ada>\r\nRCPT TO:<eve>\r\n";

/// The four spool steps are the start, two writes and the finish.
#[test]
fn a_spool_failure_at_any_step_fails_every_recipient() {
    for late in [false, true] {
        for step in 0..4 {
            for (failed, code) in [(SpoolFailed::NoSpace, 452), (SpoolFailed::Failed("EIO".into()), 451)] {
                let mut world = World::new();
                world.backend.fails_at_finish = late && step < 3;
                world.backend.spool_fails = Some((step, failed));
                assert_eq!(world.codes(&format!("{MESSAGE}DATA\r\none\r\n")), [250, 250, 250, 354]);
                let said = world.codes("two\r\n.\r\nNOOP\r\n");
                assert_eq!(said, [code, code, 250], "step {step}, late {late}");
                assert!(world.backend.delivered.is_empty());
                // The next message is unaffected.
                world.backend.spool_fails = None;
                assert_eq!(
                    world.codes(&format!("{MESSAGE}DATA\r\nx\r\n.\r\n")),
                    [250, 250, 250, 354, 250, 250]
                );
            }
        }
    }
}

#[test]
fn a_late_spool_failure_does_not_affect_the_next_message() {
    let mut world = World::new();
    world.codes(&format!("{MESSAGE}BDAT 3\r\nabc"));
    world.codes("RSET\r\n");
    world.codes(&format!("{MESSAGE}BDAT 3\r\nxyz"));
    for ticket in 0..4 {
        let answer = BackendReply::Spooled(Err(SpoolFailed::NoSpace));
        world.handle(Input::Answered(Ticket(ticket), answer));
    }
    assert_eq!(world.codes("BDAT 0 LAST\r\n"), [250, 250]);
    assert_eq!(world.backend.delivered[0].1, b"xyz");
}

#[test]
fn chunks_after_a_spool_failure_are_refused() {
    let mut world = World::new();
    world.backend.spool_fails = Some((1, SpoolFailed::NoSpace));
    world.codes(&format!("{MESSAGE}BDAT 6\r\nabc"));
    assert_eq!(world.codes("defBDAT 3\r\nghiBDAT 0 LAST\r\nNOOP\r\n"), [452, 452, 452, 452, 250]);
    assert!(world.backend.delivered.is_empty());
}

#[test]
fn refusals_are_temporary_where_trying_again_can_help() {
    let reasons: [(fn() -> Refused, u16); 8] = [
        (|| Refused::OverQuota { what: "bytes", used: 1, limit: 1, more: 1 }, 552),
        (|| Refused::NoSpace(String::new()), 452),
        (|| Refused::Limit { what: "messages", limit: 1 }, 452),
        (|| Refused::NotStored(String::new()), 451),
        (|| Refused::NotOwner, 451),
        (|| Refused::Unavailable(String::new()), 451),
        (|| Refused::MailboxGone, 450),
        // An unknown outcome is reported as temporary, so that the MTA retries (L-CM2).
        (|| Refused::Unknown, 451),
    ];
    for (reason, code) in reasons {
        let mut world = World::new();
        world.backend.refuses.insert("ada", reason);
        assert_eq!(world.codes(&format!("{MESSAGE}DATA\r\nx\r\n.\r\n"))[4..], [code, 250], "{}", reason());
    }
}

#[test]
fn a_truncated_message_is_not_delivered() {
    for text in ["DATA\r\nhalf\r\n", "DATA\r\nhalf\r\n.\r", "BDAT 9 LAST\r\nhalf\r\n", "BDAT 4\r\nhalf"] {
        let mut world = World::new();
        world.feed(format!("{MESSAGE}{text}").as_bytes());
        world.handle(Input::Received(&[]));
        assert_eq!(world.closed, Some(CloseReason::ClientHungUp));
        assert_eq!((world.backend.delivered.len(), world.backend.abandoned), (0, 1), "{text:?}");
    }
}

#[test]
fn shutdown_completes_the_current_command_and_starts_no_other() {
    let mut world = World::new();
    world.handle(Input::Stopping);
    assert_eq!(world.take_output(), "421 4.3.2 Server is stopping, try again\r\n");
    assert_eq!(world.closed, Some(CloseReason::Stopping));

    let mut world = World::new();
    world.codes(&format!("{MESSAGE}DATA\r\n"));
    world.handle(Input::Stopping);
    assert_eq!(world.closed, None);
    assert_eq!(world.codes("x\r\n.\r\n"), [250, 250, 421]);
    assert_eq!(world.backend.delivered.len(), 2);

    let mut world = World::new();
    world.holds = true;
    world.feed(b"MAIL FROM:<a@b>\r\nRCPT TO:<ada>\r\n");
    world.handle(Input::Stopping);
    world.reply_to_held();
    assert_eq!(codes(&world.take_output()), [250, 250, 421]);

    let mut world = World::new();
    world.codes(MESSAGE);
    world.holds = true;
    world.feed(b"DATA\r\nx\r\n.\r\n");
    world.handle(Input::Stopping);
    assert_eq!(world.closed, None);
    world.reply_to_held();
    assert_eq!(codes(&world.take_output()), [354, 250, 250, 421]);
}

#[test]
fn a_kicked_session_replies_421_and_discards_the_message() {
    let mut world = World::new();
    world.codes(&format!("{MESSAGE}DATA\r\nhalf"));
    world.handle(Input::Kicked("operator"));
    assert_eq!(codes(&world.take_output()), [421]);
    assert_eq!((world.closed.clone(), world.backend.abandoned), (Some(CloseReason::Kicked("operator")), 1));
    // Backend replies and input after the close are ignored.
    world.handle(Input::Answered(Ticket(3), BackendReply::Spooled(Err(SpoolFailed::NoSpace))));
    world.handle(Input::Received(b"NOOP\r\n"));
    assert_eq!(
        (world.take_output().as_str(), world.session.deadline(), world.session.wants_input()),
        ("", None, false)
    );
}

#[test]
fn the_idle_timeout_excludes_time_waiting_for_the_backend() {
    let mut world = World::new();
    world.later(299);
    assert_eq!(world.closed, None);
    world.later(1);
    assert_eq!(codes(&world.take_output()), [421]);
    assert_eq!(world.closed, Some(CloseReason::TimedOut("inactivity")));

    let mut world = World::new();
    world.codes(MESSAGE);
    world.holds = true;
    world.feed(b"DATA\r\nx\r\n.\r\n");
    world.later(10_000);
    assert_eq!(world.closed, None);
    world.reply_to_held();
    world.later(299);
    assert_eq!(world.closed, None);
}

#[test]
fn a_non_lmtp_client_is_disconnected() {
    let mut world = World::with(options());
    world.feed(&b"GET / HTTP/1.1\r\n".repeat(20));
    assert!(matches!(world.closed, Some(CloseReason::Misbehaved(_))));
    let mut world = World::new();
    for _ in 0..100 {
        assert_eq!(world.codes("RCPT TO:<a@@b>\r\nNOOP\r\n"), [501, 250]);
    }
}

#[test]
fn pipelined_commands_use_bounded_memory() {
    let mut world = World::new();
    world.stalls = true;
    let mut fed = 0;
    while world.session.wants_input() {
        world.feed(&b"LHLO c\r\n".repeat(1000));
        fed += 1;
        assert!(fed < 100, "input buffering is unbounded");
    }
    world.stalls = false;
    world.drains();
    assert_eq!(codes(&world.take_output()).len(), fed * 1000);
}

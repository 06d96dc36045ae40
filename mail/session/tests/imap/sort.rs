//! SORT and THREAD.

use crate::script::check_in;
use crate::select::selected;
use crate::world::World;

/// A selected mailbox whose UID order differs from its date order. Messages 3 and 4 reply to message 1.
fn threaded_mailbox() -> World {
    let mut world = selected("");
    for (from, subject, more) in [
        ("zoe", "Plan", "Message-ID: <a@x>\r\nDate: Fri, 2 Jan 2026 10:00:00 +0000\r\n"),
        ("ada", "Lunch", "Message-ID: <b@x>\r\nDate: Thu, 1 Jan 2026 10:00:00 +0000\r\n"),
        ("bob", "Re: plan", "In-Reply-To: <a@x>\r\nDate: Sat, 3 Jan 2026 10:00:00 +0000\r\n"),
        ("cyd", "Re: Plan", "References: <a@x>\r\nDate: Sun, 4 Jan 2026 10:00:00 +0000\r\n"),
    ] {
        world.deliver(
            "INBOX",
            format!("From: {from}@x\r\nSubject: {subject}\r\n{more}\r\nhello\r\n").as_bytes(),
        );
    }
    check_in(&mut world, "C: n NOOP\nS: * 4 EXISTS\nS: * 4 RECENT\nS: n OK ...");
    world
}

#[test]
fn sort_returns_matches_in_the_requested_order() {
    check_in(
        &mut threaded_mailbox(),
        "
        C: a SORT (DATE) UTF-8 ALL
        S: * SORT 2 1 3 4
        S: a OK Sort completed
        C: b UID SORT (SUBJECT REVERSE DATE) US-ASCII NOT FROM zoe
        S: * SORT 2 4 3
        S: b OK Sort completed
        C: c SORT (REVERSE FROM) UTF-8 MODSEQ 1
        S: * OK [HIGHESTMODSEQ ...
        S: * SORT 1 4 3 2 (MODSEQ ...)
        S: c OK Sort completed
        C: d SORT (SIZE) X-UNKNOWN ALL
        S: d NO [BADCHARSET (\"US-ASCII\" \"UTF-8\")] ...
        C: e SORT (ARRIVAL) UTF-8 DELETED
        S: * SORT
        S: e OK Sort completed
        C: f SORT (TEXT) UTF-8 ALL
        S: f BAD Unknown sort criterion
        ",
    );
}

#[test]
fn thread_returns_threads_with_their_branches() {
    check_in(
        &mut threaded_mailbox(),
        "
        C: a THREAD REFERENCES UTF-8 ALL
        S: * THREAD (2)(1 (3)(4))
        S: a OK Thread completed
        C: b UID THREAD ORDEREDSUBJECT UTF-8 2:4
        S: * THREAD (2)(3 4)
        S: b OK Thread completed
        C: c THREAD REFERENCES UTF-8 DELETED
        S: * THREAD
        S: c OK Thread completed
        ",
    );
}

#[test]
fn a_client_that_has_enabled_utf8_may_leave_the_charset_out() {
    check_in(
        &mut threaded_mailbox(),
        "
        C: a THREAD REFERENCES ALL
        S: a BAD Missing charset
        C: b ENABLE UTF8=ACCEPT
        S: * ENABLED UTF8=ACCEPT
        S: b OK Enabled
        C: c UID THREAD REFERENCES ALL
        S: * THREAD (2)(1 (3)(4))
        S: c OK Thread completed
        C: d SORT (ARRIVAL) 3 UNDELETED
        S: * SORT 3
        S: d OK Sort completed
        ",
    );
}

#[test]
fn thread_omits_a_message_whose_file_is_gone() {
    let mut world = threaded_mailbox();
    check_in(
        &mut world,
        "
        gone 1
        C: a THREAD REFERENCES UTF-8 ALL
        S: * THREAD (2)((3)(4))
        S: a OK Thread completed
        ",
    );
}

//! LMTP transactions: delivery, refused commands, limits and arbitrary splitting of the input.

use proptest::prelude::*;
use session::lmtp::{Options, TraceFields};
use session::{CloseReason, Input, Session};

use super::backend::{World, codes, options};

const MAIL: &str = "MAIL FROM:<sender@example.net>\r\n";

fn envelope(recipients: &[&str]) -> String {
    let recipients: String = recipients.iter().map(|to| format!("RCPT TO:<{to}>\r\n")).collect();
    format!("{MAIL}{recipients}")
}

/// RFC 2033 §4.2.
#[test]
fn lmtp_answers_once_per_accepted_recipient() {
    let mut world = World::new();
    world.feed(envelope(&["ada", "nobody", "grace", "ada"]).as_bytes());
    assert_eq!(
        world.take_output(),
        "250 2.1.0 OK\r\n250 2.1.5 OK\r\n550 5.1.1 <nobody> User doesn't exist here\r\n250 2.1.5 OK\r\n250 2.1.5 OK\r\n"
    );
    assert_eq!(world.command("DATA"), "354 Start mail input; end with <CRLF>.<CRLF>\r\n");
    world.feed(b"A: b\r\n\r\n..x\r\n.\r\n");
    assert_eq!(
        world.take_output(),
        "250 2.0.0 <ada> Saved\r\n250 2.0.0 <grace> Saved\r\n250 2.0.0 <ada> Saved\r\n"
    );
    let users: Vec<_> = world.backend.delivered.iter().map(|(user, _)| user.as_str()).collect();
    assert_eq!(users, ["ada", "grace", "ada"]);
    assert!(world.backend.delivered.iter().all(|(_, octets)| octets == b"A: b\r\n\r\n.x\r\n"));
    let envelope = |to: &str| ("sender@example.net".to_owned(), to.to_owned());
    assert_eq!(world.backend.envelopes, ["ada", "grace", "ada"].map(envelope));
}

#[test]
fn replies_follow_recipient_order_not_completion_order() {
    let mut world = World::new();
    world.backend.refuses.insert("grace", || account::Refused::OverQuota {
        what: "bytes",
        used: 1,
        limit: 1,
        more: 1,
    });
    world.feed(envelope(&["ada", "grace", "eve"]).as_bytes());
    world.take_output();
    world.holds = true;
    world.feed(b"DATA\r\nx\r\n.\r\nNOOP\r\n");
    assert_eq!((world.held.len(), world.session.deadline(), world.session.wants_input()), (3, None, false));
    world.held.reverse();
    world.reply_to_held();
    let output = world.take_output();
    assert_eq!(codes(&output), [354, 250, 552, 250, 250]);
    assert!(
        output.contains("<ada> Saved\r\n552 5.2.2 <grace> Quota exceeded\r\n250 2.0.0 <eve> Saved\r\n"),
        "{output}"
    );
}

#[test]
fn nothing_is_acknowledged_before_the_account_has_answered() {
    let mut world = World::new();
    world.feed(envelope(&["ada"]).as_bytes());
    world.take_output();
    world.holds = true;
    world.feed(b"DATA\r\nx\r\n.\r\n");
    assert_eq!(codes(&world.take_output()), [354]);
    world.reply_to_held();
    assert_eq!(codes(&world.take_output()), [250]);
}

#[test]
fn a_whole_session_may_come_in_one_packet() {
    let mut world = World::with(options());
    let text = format!(
        "LHLO c\r\n{}DATA\r\nfirst\r\n.\r\n{}DATA\r\nsecond\r\n.\r\nQUIT\r\n",
        envelope(&["ada"]),
        envelope(&["eve", "grace"])
    );
    assert_eq!(world.codes(&text), [250, 250, 250, 354, 250, 250, 250, 250, 354, 250, 250, 221]);
    assert_eq!(world.closed, Some(CloseReason::LoggedOut));
    assert_eq!(world.backend.delivered.len(), 3);
    assert_eq!(world.backend.delivered[2], ("grace".to_owned(), b"second\r\n".to_vec()));
}

#[test]
fn extensions_are_offered() {
    let mut world = World::with(options());
    assert_eq!(world.codes(MAIL), [503]);
    let output = world.command("LHLO client.example.org");
    assert_eq!(
        output,
        "250-mx.example.org\r\n250-8BITMIME\r\n250-CHUNKING\r\n250-ENHANCEDSTATUSCODES\r\n250-PIPELINING\r\n\
         250-SMTPUTF8\r\n250-SIZE 1000\r\n250 STARTTLS\r\n"
    );
    assert_eq!(world.codes("EHLO x\r\nHELO x\r\nNOOP\r\nVRFY ada\r\nHELP\r\n"), [500, 500, 250, 252, 500]);
}

/// RFC 2033 §4.2: DATA without recipients must fail with 503.
#[test]
fn data_needs_a_recipient() {
    let mut world = World::new();
    assert_eq!(world.codes("DATA\r\n"), [503]);
    assert_eq!(world.codes(&format!("{}DATA\r\n", envelope(&["nobody"]))), [250, 550, 503]);
    assert_eq!(world.codes("NOOP\r\nRSET\r\n"), [250, 250]);
    assert_eq!(world.codes("RCPT TO:<ada>\r\n"), [503]);
    assert_eq!(world.codes(&format!("{MAIL}{MAIL}")), [250, 503]);
}

#[test]
fn each_recipient_error_has_its_reply_code() {
    let text = envelope(&["nobody", "bad", "later", "ada"]) + "RCPT TO:<>\r\nRCPT TO:<a@@b>\r\n";
    assert_eq!(World::new().codes(&text), [250, 550, 553, 451, 250, 501, 501]);
}

#[test]
fn chunks_make_a_message() {
    let mut world = World::new();
    let chunks = "BDAT 5\r\nA: b\rBDAT 7\r\n\n\r\n.\r\nxBDAT 0 LAST\r\n";
    let text = format!("{}{chunks}NOOP\r\n", envelope(&["ada", "eve"]));
    assert_eq!(world.codes(&text), [250, 250, 250, 250, 250, 250, 250, 250]);
    // A chunk may end anywhere, even within CRLF, and BDAT has no dot-stuffing.
    assert!(world.backend.delivered.iter().all(|(_, octets)| octets == b"A: b\r\n\r\n.\r\nx"));
    assert_eq!(world.backend.delivered.len(), 2);
}

/// A chunk must be consumed even if its BDAT fails (RFC 3030 §2).
#[test]
fn chunks_without_recipients_are_swallowed() {
    let mut world = World::new();
    let text = format!("{}BDAT 6\r\nQUIT\r\nBDAT 6 LAST\r\nQUIT\r\nRSET\r\n", envelope(&["nobody"]));
    assert_eq!(world.codes(&text), [250, 550, 503, 503, 250]);
    assert_eq!(world.codes("BDAT 6 LAST\r\nQUIT\r\nNOOP\r\n"), [503, 250]);
    assert_eq!(
        world.codes(&format!("{}BDAT 1\r\nxRCPT TO:<eve>\r\nDATA\r\n", envelope(&["ada"]))),
        [250, 250, 250, 503, 503]
    );
    assert!(world.backend.delivered.is_empty());
    assert_eq!(world.codes("BDAT 1 LAST\r\ny"), [250]);
    assert_eq!(world.backend.delivered, [("ada".to_owned(), b"xy".to_vec())]);
}

#[test]
fn a_malformed_bdat_closes_the_connection() {
    for line in ["BDAT", "BDAT x", "BDAT -1 LAST", "bdat 1 FIRST", "BDAT 99999999999999999999", "BDAT\t1"] {
        let mut world = World::new();
        world.feed(format!("{line}\r\nQUIT\r\n").as_bytes());
        assert!(matches!(world.closed, Some(CloseReason::Misbehaved(_))), "{line}");
        assert!(!world.take_output().contains("221"), "{line}");
    }
    let mut world = World::new();
    world.feed(b"BDAT \xff\r\nQUIT\r\n");
    assert!(matches!(world.closed, Some(CloseReason::Misbehaved(_))));
}

#[test]
fn messages_over_the_limit_are_refused_for_each_recipient() {
    let mut world = World::new();
    assert_eq!(world.codes("MAIL FROM:<a@b> SIZE=1001\r\n"), [552]);
    assert_eq!(world.codes("MAIL FROM:<a@b> SIZE=1000\r\nRSET\r\n"), [250, 250]);
    let long = "x".repeat(998) + "\r\n";
    let at_limit = format!("{}DATA\r\n{long}.\r\n", envelope(&["ada"]));
    assert_eq!(world.codes(&at_limit), [250, 250, 354, 250]);
    let over = format!("{}DATA\r\n{long}y\r\n.\r\nNOOP\r\n", envelope(&["ada", "eve"]));
    assert_eq!(world.codes(&over), [250, 250, 250, 354, 552, 552, 250]);
    let chunks =
        format!("{}BDAT 1001\r\n{}BDAT 1 LAST\r\nxNOOP\r\n", envelope(&["ada", "eve"]), "x".repeat(1001));
    assert_eq!(world.codes(&chunks), [250, 250, 250, 552, 552, 552, 250]);
    assert_eq!((world.backend.delivered.len(), world.backend.abandoned), (1, 2));
    assert_eq!(
        world.codes("MAIL FROM:<a@b> BODY=BINARYMIME\r\nMAIL FROM:<> BODY=8BITMIME SMTPUTF8\r\n"),
        [555, 250]
    );
}

#[test]
fn a_hundred_thousand_recipients_are_bounded() {
    let mut world = World::new();
    world.feed(MAIL.as_bytes());
    for _ in 0..1000 {
        world.feed("RCPT TO:<ada>\r\n".repeat(100).as_bytes());
    }
    let said = codes(&world.take_output());
    assert_eq!(said.iter().filter(|code| **code == 250).count(), 101);
    assert_eq!(said.iter().filter(|code| **code == 452).count(), 99_900);
    assert_eq!(world.codes("DATA\r\nx\r\n.\r\n").len(), 101);
    assert_eq!(world.backend.delivered.len(), 100);
}

#[test]
fn replies_for_many_recipients_respect_backpressure() {
    for message in ["x\r\n".to_owned(), "x".repeat(1001) + "\r\n"] {
        let mut world = World::with(Options { recipients_max: 20_000, ..options() });
        world.command("LHLO c");
        world.feed(MAIL.as_bytes());
        for _ in 0..100 {
            world.feed("RCPT TO:<ada>\r\n".repeat(200).as_bytes());
        }
        world.take_output();
        world.stalls = true;
        world.feed(format!("DATA\r\n{message}.\r\nNOOP\r\n").as_bytes());
        let mut rounds = 0;
        while world.session.activity().command == "delivering" {
            assert!(!world.session.wants_input());
            world.drains();
            rounds += 1;
            assert!(rounds < 1000);
        }
        assert!(rounds > 0);
        world.stalls = false;
        world.drains();
        assert_eq!(codes(&world.take_output()).len(), 20_002);
    }
}

#[test]
fn concurrent_deliveries_are_limited() {
    let mut world = World::new();
    world.feed(envelope(&["ada"; 100]).as_bytes());
    world.take_output();
    world.holds = true;
    world.feed(b"DATA\r\nx\r\n.\r\n");
    let mut limit = 0;
    while !world.held.is_empty() {
        limit = limit.max(world.held.len());
        world.held.reverse();
        world.reply_to_held();
    }
    assert_eq!((limit, codes(&world.take_output()).len()), (32, 101));
}

/// A retried delivery is identified by its queue ID and recipient (L-CM2).
#[test]
fn a_retried_delivery_has_the_same_key() {
    let mut world = World::new();
    let message = "Received: from a by b id 4X1y2z; now\r\nSubject: s\r\n\r\nx\r\n";
    for _ in 0..2 {
        world.feed(format!("{}DATA\r\n{message}.\r\n", envelope(&["Ada@Example.org", "eve"])).as_bytes());
    }
    world.feed(format!("{}DATA\r\nno trace\r\n.\r\n", envelope(&["eve"])).as_bytes());
    let [one, two, again_one, again_two, none] = world.backend.keys[..] else { panic!() };
    assert!(one.is_some() && two.is_some() && one != two);
    assert_eq!((one, two, none), (again_one, again_two, None));
}

/// Plaintext input must not be treated as part of the encrypted session (RFC 3207 §4.2, §5).
#[test]
fn commands_pipelined_after_starttls_are_discarded() {
    let mut world = World::new();
    world.feed(envelope(&["ada"]).as_bytes());
    world.take_output();
    world.feed(b"STARTTLS\r\nLHLO evil\r\nMAIL FROM:<evil@example.net>\r\n");
    assert_eq!(codes(&world.take_output()), [220]);
    assert_eq!(world.codes("MAIL FROM:<a@b>\r\n"), [503]);
    assert!(!world.command("LHLO client").contains("STARTTLS"));
    assert_eq!(world.codes("STARTTLS\r\nRCPT TO:<ada>\r\n"), [503, 503]);
}

#[test]
fn only_the_line_with_the_dot_ends_a_message() {
    let mut world = World::new();
    let smuggled = "a\n.\nMAIL FROM:<evil@x>\r\nb\n.\r\nc\r.\r\nd\r\n";
    assert_eq!(world.codes(&format!("{}DATA\r\n{smuggled}.\r\n", envelope(&["ada"]))), [250, 250, 354, 250]);
    assert_eq!(world.backend.delivered[0].1, smuggled.as_bytes());
}

const PIECES: [&str; 20] = [
    "LHLO c\r\n",
    "MAIL FROM:<a@b>\r\n",
    "MAIL FROM:<a@b>\r\nRCPT TO:<ada>\r\nRCPT TO:<eve>\r\n",
    "MAIL FROM:<> SIZE=2000\r\n",
    "RCPT TO:<ada>\r\n",
    "RCPT TO:<nobody>\r\n",
    "DATA\r\nhello\r\n..dot\r\n.\r\n",
    "DATA\r\n.\r\n",
    "hello\n.\r\n",
    "BDAT 3\r\nabc",
    "BDAT 6 LAST\r\nQUIT\r\n",
    "BDAT 0 LAST\r\n",
    "BDAT x\r\n",
    "RSET\r\n",
    "NOOP\n",
    "STARTTLS\r\n",
    "VRFY x\r\n",
    "\u{e9}\r\n",
    "\r\n",
    "QUIT\r\n",
];

type Outcome = (String, Option<CloseReason>, Vec<(String, Vec<u8>)>);

fn outcome(text: &[u8], cuts: &[usize]) -> Outcome {
    let mut world = World::with(options());
    let ends = cuts.iter().map(|cut| cut % (text.len() + 1)).collect::<std::collections::BTreeSet<_>>();
    let mut from = 0;
    for to in ends.into_iter().chain([text.len()]) {
        if to > from && world.closed.is_none() {
            world.feed(&text[from..to]);
        }
        from = from.max(to);
    }
    if world.closed.is_none() {
        world.handle(Input::Received(&[]));
    }
    (world.take_output(), world.closed, world.backend.delivered)
}

proptest! {
    #[test]
    fn any_input_split_gives_the_same_outcome(
        pieces in proptest::collection::vec(0..PIECES.len(), 0..20),
        greets in any::<bool>(),
        cuts in proptest::collection::vec(any::<usize>(), 0..12),
    ) {
        let pieces: String = pieces.into_iter().map(|piece| PIECES[piece]).collect();
        // Omit STARTTLS. It discards buffered input, so its result depends on the split.
        let text = format!("{}{}", if greets { "LHLO c\r\n" } else { "" }, pieces.replace("STARTTLS\r\n", ""));
        let whole = outcome(text.as_bytes(), &[]);
        prop_assert_eq!(&outcome(text.as_bytes(), &cuts), &whole);
        let each: Vec<_> = (0..text.len()).collect();
        prop_assert_eq!(&outcome(text.as_bytes(), &each), &whole);
    }

    #[test]
    fn arbitrary_input_does_not_panic(text in proptest::collection::vec(any::<u8>(), 0..300), pieces in proptest::collection::vec(0..PIECES.len(), 0..9)) {
        let mut world = World::with(options());
        let pieces: String = pieces.into_iter().map(|piece| PIECES[piece]).collect();
        world.feed(pieces.as_bytes());
        if world.closed.is_none() {
            world.feed(&[&text[..], b"\r\n"].concat());
        }
    }
}

#[test]
fn trace_fields_come_in_order_and_do_not_count_against_the_size_limit() {
    let trace = TraceFields { return_path: true, delivered_to: true, received: true };
    let mut world = World::with(Options { trace, ..options() });
    world.command("LHLO odd(name;");
    world.later(5);
    let text = "x".repeat(1000);
    let codes =
        world.codes(&format!("{}BDAT 1000 LAST\r\n{text}", envelope(&["nobody", "ada+a:b@example.org"])));
    assert_eq!(codes, [250, 550, 250, 250]);
    let expected = format!(
        "Return-Path: <sender@example.net>\r\nDelivered-To: \"ada+a:b\"@example.org\r\n\
         Received: from unknown ([127.0.0.1])\r\n\tby mx.example.org with LMTP\r\n\
         \tfor <\"ada+a:b\"@example.org>; 14 Nov 2023 22:13:25 +0000\r\n{text}"
    );
    assert_eq!(String::from_utf8_lossy(&world.backend.delivered[0].1), expected);
}

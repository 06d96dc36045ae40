//! APPEND, MULTIAPPEND and REPLACE.

use crate::script::{check, check_in};
use crate::select::{select, selected};
use crate::world::World;

#[test]
fn append_stores_the_message_and_returns_its_uid() {
    let mut world = selected("");
    check_in(
        &mut world,
        "
        C: a APPEND INBOX (\\Seen $Work) \" 1-Feb-2020 10:00:00 +0100\" {14}
        S: + OK
        C: Subject: x
        C: 
        C: 
        S: * 1 EXISTS
        S: * 1 RECENT
        S: * FLAGS (... $Work)
        S: * OK [PERMANENTFLAGS ...
        S: a OK [APPENDUID 42 1] Append completed
        C: b FETCH 1 (FLAGS INTERNALDATE RFC822.SIZE)
        S: * 1 FETCH (FLAGS (\\Seen $Work \\Recent) INTERNALDATE \" 1-Feb-2020 09:00:00 +0000\" RFC822.SIZE 14)
        S: b OK ...
        ",
    );
}

#[test]
fn an_invalid_append_is_refused_before_the_literal() {
    check(
        "
        C: a APPEND nowhere {10}
        S: a NO [TRYCREATE] Mailbox does not exist
        C: b APPEND INBOX {9999999}
        S: b NO [TOOBIG] ...
        C: c APPEND INBOX {0}
        S: c NO [CANNOT] ...
        C: d APPEND nowhere {5+}
        S: d NO [TRYCREATE] ...
        C: hello
        C: e NOOP
        S: e OK ...
        ",
    );
}

#[test]
fn appendlimit_is_reported_and_enforced() {
    check(
        "
        C: a STATUS INBOX (APPENDLIMIT MESSAGES)
        S: * STATUS \"INBOX\" (APPENDLIMIT 1048576 MESSAGES 0)
        S: a OK ...
        C: b LIST \"\" % RETURN (STATUS (APPENDLIMIT))
        S: * LIST ...
        S: * STATUS \"INBOX\" (APPENDLIMIT 1048576)
        S: b OK ...
        C: c APPEND INBOX {1048577}
        S: c NO [TOOBIG] ...
        ",
    );
}

#[test]
fn append_requires_login() {
    let mut world = World::new();
    world.connect(crate::world::connection());
    world.clients[0].received.clear();
    check_in(&mut world, "C: a APPEND INBOX {5}\nS: a BAD [CLIENTBUG] Log in first");
}

#[test]
fn a_spool_failure_is_reported_immediately_and_the_rest_is_discarded() {
    let mut world = World::new();
    world.spool_full = true;
    world.login();
    check_in(
        &mut world,
        "
        C: a APPEND INBOX {12+}
        C: hello
        S: a NO [OVERQUOTA] The server's disk is full, nothing was done
        C: world
        C: b NOOP
        S: b OK ...
        ",
    );
    assert!(world.mailbox("INBOX").messages.is_empty());
}

#[test]
fn over_quota_and_a_hangup_in_the_middle_store_nothing() {
    let mut world = World::new();
    check_in(
        &mut world,
        "
        refuse quota
        C: a APPEND INBOX {5+}
        C: hello
        S: a NO [OVERQUOTA] Quota exceeded
        C: b APPEND INBOX {50+}
        C: hello
        hang up
        closed ClientHungUp
        ",
    );
    assert!(world.mailbox("INBOX").messages.is_empty());
}

#[test]
fn text_after_the_message_makes_the_append_bad() {
    let mut world = World::new();
    check_in(&mut world, "C: a APPEND INBOX {5+}\nC: hello x\nS: a BAD ...\nC: b NOOP\nS: b OK ...");
    assert!(world.mailbox("INBOX").messages.is_empty());
}

#[test]
fn multiappend_stores_every_message() {
    let mut world = selected("");
    check_in(
        &mut world,
        "
        C: a APPEND INBOX (\\Seen) {10}
        S: + OK
        C: Subject: x (\\Flagged) \" 1-Feb-2020 10:00:00 +0100\" {11}
        S: + OK
        C: Subject: yz {12+}
        C: Subject: abc
        S: * 3 EXISTS
        S: * 3 RECENT
        S: a OK [APPENDUID 42 1:3] Append completed
        C: b FETCH 1:* (FLAGS RFC822.SIZE BODY.PEEK[])
        S: * 1 FETCH (FLAGS (\\Seen \\Recent) RFC822.SIZE 10 BODY[] {10}
        S: Subject: x)
        S: * 2 FETCH (FLAGS (\\Flagged \\Recent) RFC822.SIZE 11 BODY[] {11}
        S: Subject: yz)
        S: * 3 FETCH (FLAGS (\\Recent) RFC822.SIZE 12 BODY[] {12}
        S: Subject: abc)
        S: b OK ...
        C: c FETCH 2 INTERNALDATE
        S: * 2 FETCH (INTERNALDATE \" 1-Feb-2020 09:00:00 +0000\")
        S: c OK ...
        ",
    );
}

#[test]
fn multiappend_stores_nothing_if_the_last_message_fails() {
    for (last, answer) in [
        // RFC 3502: "This can be used to cancel the append."
        ("{0}", "S: a NO [CANNOT] ..."),
        ("{9999999}", "S: a NO [TOOBIG] ..."),
        ("{5+}\nC: world x", "S: a BAD ..."),
        ("(\\Seen {5}", "S: a BAD ..."),
        ("{5+}\nrefuse quota\nC: world", "S: a NO [OVERQUOTA] ..."),
        ("{5+}\nrefuse deposed\nC: world", "S: a NO [UNAVAILABLE] ..."),
        ("{50+}\nC: world\nhang up", "closed ClientHungUp"),
        ("{5}\nS: + OK\nhang up", "closed ClientHungUp"),
    ] {
        let mut world = World::new();
        let goes_on = if answer.starts_with("S:") { "C: b NOOP\nS: b OK ..." } else { "" };
        check_in(
            &mut world,
            &format!("C: a APPEND INBOX {{5+}}\nC: hello {{5+}}\nC: hello {last}\n{answer}\n{goes_on}"),
        );
        assert!(world.mailbox("INBOX").messages.is_empty(), "{last}");
    }
}

#[test]
fn a_volume_that_fills_up_at_the_second_message_keeps_neither() {
    for all_at_once in [false, true] {
        let mut world = World::new();
        world.login();
        world.send(0, b"a APPEND INBOX {5+}\r\nhello {5+}\r\n");
        world.spool_full = true;
        if all_at_once {
            world.send(0, b"world {5+}\r\nagain\r\n");
            check_in(&mut world, "S: a NO [OVERQUOTA] ...");
        } else {
            check_in(&mut world, "C: wor\nS: a NO [OVERQUOTA] ...\nC: {5}");
        }
        check_in(&mut world, "C: b NOOP\nS: b OK ...");
        assert!(world.mailbox("INBOX").messages.is_empty());
    }
}

/// Sends one APPEND of `messages` non-synchronizing literals, each of `size` bytes.
pub(crate) fn append_many(world: &mut World, mailbox: &str, messages: usize, size: usize) {
    world.send(0, format!("a APPEND {mailbox}").as_bytes());
    let message = [format!(" {{{size}+}}\r\n").into_bytes(), vec![b'x'; size]].concat();
    (0..messages).for_each(|_| world.send(0, &message));
    world.send(0, b"\r\n");
}

#[test]
fn multiappend_is_limited_in_count_and_total_size() {
    let mut world = World::new();
    world.login();
    append_many(&mut world, "INBOX", 1000, 1);
    check_in(&mut world, "S: a OK [APPENDUID 42 1:1000] ...");
    append_many(&mut world, "INBOX", 1001, 1);
    check_in(&mut world, "S: a NO [LIMIT] At most 1000 messages in one APPEND, send fewer");
    // Each message has the maximum size.
    append_many(&mut world, "INBOX", 17, 1 << 20);
    check_in(&mut world, "S: a NO [LIMIT] At most 16777216 bytes in one APPEND, send fewer messages");
    assert_eq!(world.mailbox("INBOX").messages.len(), 1000);
}

#[test]
fn multiappend_spills_buffered_messages_to_the_volume() {
    let mut world = World::new();
    world.login();
    append_many(&mut world, "INBOX", 100, 100_000);
    check_in(&mut world, "S: a OK [APPENDUID 42 1:100] ...");
    assert!((1_000_000..1_300_000).contains(&world.in_memory_max), "{}", world.in_memory_max);
}

#[test]
fn replace_appends_and_expunges_in_one_step() {
    let mut world = selected("deliver INBOX one\ndeliver INBOX two\ndeliver INBOX three\ncreate Sent");
    check_in(
        &mut world,
        "
        C: a REPLACE 2 INBOX (\\Draft) {5}
        S: + OK
        C: hello
        S: * OK [APPENDUID 42 4] ...
        S: * 2 EXPUNGE
        S: * 3 EXISTS
        S: * 3 RECENT
        S: a OK Replace completed
        C: b FETCH * (UID FLAGS BODY.PEEK[])
        S: * 3 FETCH (UID 4 FLAGS (\\Draft \\Recent) BODY[] {5}
        S: hello)
        S: b OK ...
        C: c UID REPLACE 4 Sent {6+}
        C: hello!
        S: * OK [APPENDUID ...
        S: * 3 EXPUNGE
        S: * 2 RECENT
        S: c OK ...
        ",
    );
    assert_eq!(world.mailbox("Sent").messages.len(), 1);
}

#[test]
fn a_failed_replace_changes_nothing() {
    check("C: a REPLACE 1 INBOX {5}\nS: a BAD [CLIENTBUG] Select a mailbox first");
    let mut world = selected("deliver INBOX one\ndeliver INBOX two");
    check_in(
        &mut world,
        "
        C: a REPLACE 3 INBOX {5}
        S: a BAD ...
        C: b UID REPLACE 3 INBOX {5}
        S: b NO [NONEXISTENT] ...
        C: c REPLACE 1 nowhere {5}
        S: c NO [TRYCREATE] ...
        C: d REPLACE 1 INBOX {5+}
        C: hello {5}
        S: d BAD One message takes the place of one
        refuse quota
        C: e REPLACE 1 INBOX {5+}
        C: hello
        S: e NO [OVERQUOTA] ...
        expunge INBOX 1
        C: f REPLACE 1 INBOX {5}
        S: * 1 EXPUNGE
        S: * 1 RECENT
        S: f NO [EXPUNGEISSUED] ...
        ",
    );
    assert_eq!(world.mailbox("INBOX").messages.len(), 1);
    select(&mut world, "EXAMINE INBOX");
    check_in(&mut world, "C: a REPLACE 1 INBOX {5}\nS: a NO [READ-ONLY] ...");
}

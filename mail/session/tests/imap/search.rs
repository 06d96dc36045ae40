//! SEARCH and UID SEARCH.

use crate::script::check_in;
use crate::select::selected;
use crate::world::{NOW_UNIX_S, World};

fn three() -> World {
    selected(
        "deliver INBOX one\ndeliver INBOX two\ndeliver INBOX three\nflag INBOX 2 +\\Seen\nflag INBOX 3 +$Work",
    )
}

#[test]
fn keys_in_the_snapshot_need_no_reads() {
    let mut world = three();
    world.requests.clear();
    check_in(
        &mut world,
        "
        C: a SEARCH UNSEEN
        S: * SEARCH 1 3
        S: a OK Search completed
        C: b UID SEARCH OR SEEN KEYWORD $work
        S: * SEARCH 2 3
        S: b OK Search completed
        C: c SEARCH 2:* NOT KEYWORD $Work
        S: * SEARCH 2
        S: c OK Search completed
        C: d SEARCH UID 3:9 UNDELETED LARGER 5 SMALLER 5000
        S: * SEARCH 3
        S: d OK Search completed
        C: e SEARCH NEW
        S: * SEARCH 1 3
        S: e OK Search completed
        C: f SEARCH OLD
        S: * SEARCH
        S: f OK Search completed
        C: g SEARCH 7
        S: * SEARCH
        S: g OK Search completed
        C: h SEARCH EMAILID 00000000000000000000000000000003
        S: * SEARCH 1
        S: h OK Search completed
        C: i SEARCH THREADID T1
        S: * SEARCH
        S: i OK Search completed
        ",
    );
    assert!(world.requests.is_empty(), "{:?}", world.requests);
}

#[test]
fn texts_and_headers_are_read() {
    check_in(
        &mut three(),
        "
        C: a SEARCH SUBJECT tw
        S: * SEARCH 2
        S: a OK Search completed
        C: b SEARCH CHARSET utf-8 OR BODY \"hello one\" TEXT Subject:
        S: * SEARCH 1 2 3
        S: b OK Search completed
        C: c SEARCH UNSEEN HEADER Message-ID three
        S: * SEARCH 3
        S: c OK Search completed
        C: d SEARCH CHARSET X-UNKNOWN TEXT x
        S: d NO [BADCHARSET (\"US-ASCII\" \"UTF-8\")] ...
        C: e SEARCH SENTON 1-Jan-2026
        S: * SEARCH 1 2 3
        S: e OK Search completed
        C: f SEARCH SENTSINCE 2-Jan-2026
        S: * SEARCH
        S: f OK Search completed
        ",
    );
}

#[test]
fn dates_and_ages() {
    let mut world = World::new();
    for _ in 0..2 {
        world.deliver("INBOX", b"a: b\r\n\r\n");
    }
    world.mailbox("INBOX").messages[0].internal_date = NOW_UNIX_S - 86_400 * 2;
    world.login();
    crate::select::select(&mut world, "SELECT INBOX");
    check_in(
        &mut world,
        "
        C: a SEARCH ON 2-Jan-2026
        S: * SEARCH 2
        S: a OK Search completed
        C: b SEARCH BEFORE 2-Jan-2026
        S: * SEARCH 1
        S: b OK Search completed
        C: c SEARCH SINCE 31-Dec-2025
        S: * SEARCH 1 2
        S: c OK Search completed
        C: d SEARCH YOUNGER 100
        S: * SEARCH 2
        S: d OK Search completed
        wait 101
        C: e SEARCH YOUNGER 100
        S: * SEARCH
        S: e OK Search completed
        C: f SEARCH OLDER 100
        S: * SEARCH 1 2
        S: f OK Search completed
        ",
    );
}

/// RFC 4731 §3.1, RFC 7162 §3.1.10.
#[test]
fn esearch_returns_what_was_asked() {
    check_in(
        &mut three(),
        "
        C: a SEARCH RETURN (MIN MAX COUNT) ALL
        S: * ESEARCH (TAG \"a\") MIN 1 MAX 3 COUNT 3
        S: a OK Search completed
        C: b UID SEARCH RETURN () UNSEEN
        S: * ESEARCH (TAG \"b\") UID ALL 1,3
        S: b OK Search completed
        C: c SEARCH RETURN (MIN COUNT) DELETED
        S: * ESEARCH (TAG \"c\") COUNT 0
        S: c OK Search completed
        C: d SEARCH RETURN (MIN) MODSEQ 1003
        S: * OK [HIGHESTMODSEQ ...] Highest
        S: * ESEARCH (TAG \"d\") MIN 2 MODSEQ 1005
        S: d OK Search completed
        C: e SEARCH MODSEQ 1003
        S: * SEARCH 2 3 (MODSEQ 1006)
        S: e OK Search completed
        ",
    );
}

#[test]
fn a_message_whose_file_is_gone_does_not_match() {
    let mut world = three();
    world.gone.insert(model::Uid::new(1).unwrap());
    check_in(
        &mut world,
        "
        C: a SEARCH TEXT hello
        S: * SEARCH 2 3
        S: a OK Search completed
        ",
    );
}

#[test]
fn messages_can_be_searched_by_save_date() {
    // SAVEDATE is defined in RFC 8514.
    let mut world = selected("deliver INBOX one");
    check_in(
        &mut world,
        "
        C: a FETCH 1 SAVEDATE
        S: * 1 FETCH (SAVEDATE \" 2-Jan-2026 03:04:05 +0000\")
        S: a OK ...
        C: b SEARCH SAVEDATESUPPORTED SAVEDON 2-Jan-2026 SAVEDSINCE 2-Jan-2026 SAVEDBEFORE 3-Jan-2026
        S: * SEARCH 1
        S: b OK ...
        C: c SEARCH OR SAVEDBEFORE 2-Jan-2026 OR SAVEDSINCE 3-Jan-2026 SAVEDON 3-Jan-2026
        S: * SEARCH
        S: c OK ...
        ",
    );
}

#[test]
fn a_long_search_reports_progress_every_ten_seconds() {
    // INPROGRESS is defined in RFC 9585.
    let mut world = World::new();
    world.login();
    for _ in 0..10_000 {
        world.deliver("INBOX", &crate::script::mail("one"));
    }
    world.publish();
    crate::select::select(&mut world, "SELECT INBOX");
    world.read_duration = std::time::Duration::from_secs(6);
    check_in(
        &mut world,
        r#"
        C: a SEARCH BODY nowhere
        S: * OK [INPROGRESS ("a" 4000 10000)] Done 40% of the mailbox
        S: * OK [INPROGRESS ("a" 8000 10000)] Done 80% of the mailbox
        S: * SEARCH
        S: a OK Search completed
        C: b SEARCH 1:4000 BODY nowhere
        S: * SEARCH
        S: b OK Search completed
        C: c] SORT (SUBJECT) UTF-8 1:6000 BODY hello
        S: * OK [INPROGRESS (NIL 2000 10000)] ...
        S: * OK [INPROGRESS (NIL 4666 10000)] ...
        S: * OK [INPROGRESS (NIL 9998 10000)] ...
        S: * SORT 1 2 3 ...
        S: c] OK Sort completed
        "#,
    );
}

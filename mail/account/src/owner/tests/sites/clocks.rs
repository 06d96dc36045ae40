//! A site whose clock is, or was, years ahead (R-CK5).

use super::*;

const TEN_YEARS_US: u64 = 3650 * 24 * 60 * 60 * 1_000_000;

/// Each says what time it is there.
fn greet(pair: &mut Pair) {
    let Pair { a, b, .. } = pair;
    for (one, other) in [(&*a, &*b), (&*b, &*a)] {
        one.others.times.lock().unwrap().insert(other.world.site, other.world.now.unix_ms());
    }
}

/// Offers what the other site lacks, once.
fn offer(from: &mut Place, to: &mut Place) -> Result<Reply, Refused> {
    let (site, seen, had) = (to.world.site, to.seen(), Some(from.seen()));
    let lacks = SyncRequest::Missing { site, seen, told: None, had, under_way: SentPositions::default() };
    let SyncReply::Missing(PeerBacklog::Records(records)) = from.told(lacks) else {
        panic!("the journal reaches back")
    };
    let mut received = Vec::new();
    for outgoing in records {
        let body = outgoing.bytes.and_then(|held| spooled(to, from, &held));
        let record = Record { kept: None, modseq: ModSeq(0), ..outgoing.record };
        received.push(ReceivedRecord { record, body });
    }
    let join = SyncRequest::Join { from: from.world.site, received, shown: from.shown() };
    to.ask(Request::Exchange(join))
}

#[test]
fn what_was_done_while_a_clock_was_years_ahead_is_taken_as_soon_as_that_clock_is_right() {
    let mut pair = Pair::new(Volume::Private);
    let sent = pair.a.world.deliver("before", 1);
    pair.a.done(sent);
    pair.agree();
    pair.link(false);
    pair.a.world.now.unix_us += TEN_YEARS_US;
    let sent = pair.a.world.deliver("years ahead", 2);
    pair.a.done(sent);
    pair.link(true);
    let refused = |refused: Result<Reply, Refused>| {
        assert!(
            matches!(&refused, Err(Refused::Unavailable(why)) if why.contains("set both sites' clocks right")),
            "{refused:?}"
        );
    };
    refused(offer(&mut pair.a, &mut pair.b));
    greet(&mut pair);
    refused(offer(&mut pair.a, &mut pair.b));
    pair.a.world.now.unix_us -= TEN_YEARS_US;
    greet(&mut pair);
    offer(&mut pair.a, &mut pair.b).unwrap();
    assert_eq!(pair.agree().texts("INBOX").len(), 2);
    // What is done from now on counts on, at either site.
    for (number, place) in [(1, &mut pair.b), (2, &mut pair.a)] {
        flagged(place, "INBOX", number, "\\Seen");
    }
    let both = pair.agree();
    assert!([1, 2].iter().all(|number| both.flags("INBOX", *number).contains(&"\\Seen")));
}

#[test]
fn a_site_whose_clock_is_years_ahead_stamps_nothing_that_another_refuses() {
    let mut pair = Pair::new(Volume::Private);
    pair.a.world.now.unix_us += TEN_YEARS_US;
    greet(&mut pair);
    for number in 0..3 {
        let sent = pair.a.world.deliver(&format!("m{number}"), number);
        pair.a.done(sent);
        offer(&mut pair.a, &mut pair.b).unwrap();
    }
    assert_eq!(pair.agree().texts("INBOX").len(), 3);
    // Where a clock stands at 1970 nobody goes by it.
    pair.b.world.now.unix_us = 0;
    greet(&mut pair);
    let now = pair.a.world.now;
    assert_eq!(pair.a.owner().capped_now_ms(now), now.unix_ms());
}

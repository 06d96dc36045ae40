//! A site whose clock is, or was, years ahead (R-CK5).

use super::*;

const TEN_YEARS_US: u64 = 3650 * 24 * 60 * 60 * 1_000_000;

/// Makes each site report its time to the other.
fn heartbeat(pair: &mut Pair) {
    let Pair { a, b, .. } = pair;
    for (one, other) in [(&*a, &*b), (&*b, &*a)] {
        one.peers.times.lock().insert(other.world.site, other.world.now.unix_ms());
    }
}

/// Makes one attempt to send the records that `to` lacks.
fn offer(from: &mut SimSite, to: &mut SimSite) -> Result<Reply, Refused> {
    let (site, seen, had) = (to.world.site, to.seen(), Some(from.seen()));
    let lacks = SyncRequest::Backlog { site, seen, reported: None, had, in_flight: SentPositions::default() };
    let SyncReply::Backlog(PeerBacklog::Records(records)) = from.call(lacks) else {
        panic!("expected records from the journal")
    };
    let mut received = Vec::new();
    for outgoing in records {
        let body = outgoing.bytes.and_then(|held| spooled(to, from, &held));
        let record = Record { kept: None, modseq: ModSeq(0), ..outgoing.record };
        received.push(ReceivedRecord { record, body });
    }
    let join = SyncRequest::ApplyReceived { from: from.world.site, received, shown: from.shown() };
    to.try_run(Request::Sync(join))
}

#[test]
fn changes_stamped_years_ahead_are_accepted_once_the_clock_is_corrected() {
    let mut pair = Pair::new(Volume::Private);
    let sent = pair.a.world.deliver("before", 1);
    pair.a.run(sent);
    pair.agree();
    pair.link(false);
    pair.a.world.now.unix_us += TEN_YEARS_US;
    let sent = pair.a.world.deliver("years ahead", 2);
    pair.a.run(sent);
    pair.link(true);
    let refused = |refused: Result<Reply, Refused>| {
        assert!(
            matches!(&refused, Err(Refused::Unavailable(why)) if why.contains("set both sites' clocks right")),
            "{refused:?}"
        );
    };
    refused(offer(&mut pair.a, &mut pair.b));
    heartbeat(&mut pair);
    refused(offer(&mut pair.a, &mut pair.b));
    pair.a.world.now.unix_us -= TEN_YEARS_US;
    heartbeat(&mut pair);
    offer(&mut pair.a, &mut pair.b).unwrap();
    assert_eq!(pair.agree().texts("INBOX").len(), 2);
    // Later changes at either site still take effect.
    for (number, site) in [(1, &mut pair.b), (2, &mut pair.a)] {
        add_flag(site, "INBOX", number, "\\Seen");
    }
    let both = pair.agree();
    assert!([1, 2].iter().all(|number| both.flags("INBOX", *number).contains(&"\\Seen")));
}

#[test]
fn a_site_whose_clock_is_years_ahead_stamps_nothing_that_another_refuses() {
    let mut pair = Pair::new(Volume::Private);
    pair.a.world.now.unix_us += TEN_YEARS_US;
    heartbeat(&mut pair);
    for number in 0..3 {
        let sent = pair.a.world.deliver(&format!("m{number}"), number);
        pair.a.run(sent);
        offer(&mut pair.a, &mut pair.b).unwrap();
    }
    assert_eq!(pair.agree().texts("INBOX").len(), 3);
    // A peer whose clock reads 1970 is ignored.
    pair.b.world.now.unix_us = 0;
    heartbeat(&mut pair);
    let now = pair.a.world.now;
    assert_eq!(pair.a.owner().capped_now_ms(now), now.unix_ms());
}

//! Changes and version vectors that cross in flight between two sites.

use super::*;

#[test]
fn records_in_flight_are_not_resent_until_known_to_be_lost() {
    let mut pair = Pair::new(Volume::Shared);
    pair.agree();
    for number in 1..3 {
        let sent = pair.a.world.deliver(&format!("m{number}"), number);
        pair.a.run(sent);
    }
    let (site, seen) = (pair.b.world.site, pair.b.seen());
    let missing = |a: &mut SimSite, in_flight: &SentPositions| {
        let (seen, in_flight) = (seen.clone(), in_flight.clone());
        let reply = a.call(SyncRequest::Backlog { site, seen, reported: None, had: None, in_flight });
        let SyncReply::Backlog(PeerBacklog::Records(records)) = reply else {
            panic!("no records: {reply:?}")
        };
        records
    };
    let first = missing(&mut pair.a, &SentPositions::default());
    let sent = SentPositions::default().including(&first);
    assert_eq!(missing(&mut pair.a, &sent), []);
    let request = pair.a.world.deliver("m3", 3);
    pair.a.run(request);
    let second = missing(&mut pair.a, &sent);
    assert!(!second.is_empty() && second.iter().all(|new| !first.contains(new)));
    assert!(!sent.including(&second).is_covered_by(&seen));
    assert_eq!(missing(&mut pair.a, &SentPositions::default()), [first, second].concat());
}

#[test]
fn changes_that_overtake_a_peers_version_vector_are_not_treated_as_data_loss() {
    let mut pair = Pair::new(Volume::Shared);
    pair.agree();
    let site = pair.b.world.site;
    let missing = |a: &mut SimSite, seen: &VersionVector, had: Option<VersionVector>| {
        let (seen, in_flight) = (seen.clone(), SentPositions::default());
        let SyncReply::Backlog(missing) =
            a.call(SyncRequest::Backlog { site, seen, reported: None, had, in_flight })
        else {
            panic!("bad reply")
        };
        missing
    };
    let before = [pair.a.seen(), pair.b.seen()];
    for place in [&mut pair.a, &mut pair.b] {
        let sent = place.world.deliver("x", 1);
        place.run(sent);
    }
    send(&mut pair.b, &mut pair.a, usize::MAX);
    let [had, seen] = before;
    let now = pair.a.seen();
    for had in [Some(had), None] {
        let PeerBacklog::Records(records) = missing(&mut pair.a, &seen, had) else {
            panic!("all of it is sent")
        };
        assert!(records.iter().all(|new| new.record.dot.rid().site() != site));
    }
    // Simulate a third site having relayed the changes first.
    pair.a.owner().replication.peer_versions.clear();
    assert_eq!(missing(&mut pair.a, &seen, None), PeerBacklog::Unsure);
    // A site that really lost them reports the same version when asked again, and gets the full state.
    assert!(matches!(missing(&mut pair.a, &seen, Some(now)), PeerBacklog::State(_)));
}

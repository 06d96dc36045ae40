//! What crosses on its way: news of both sites, and what they say that they have.

use super::*;

#[test]
fn what_is_under_way_is_not_handed_out_again_until_it_is_known_to_be_lost() {
    let mut pair = Pair::new(Volume::Shared);
    pair.agree();
    for number in 1..3 {
        let sent = pair.a.world.deliver(&format!("m{number}"), number);
        pair.a.done(sent);
    }
    let (site, seen) = (pair.b.world.site, pair.b.seen());
    let missing = |a: &mut Place, under_way: &SentPositions| {
        let (seen, under_way) = (seen.clone(), under_way.clone());
        let told = a.told(SyncRequest::Missing { site, seen, told: None, had: None, under_way });
        let SyncReply::Missing(PeerBacklog::Records(records)) = told else { panic!("no records: {told:?}") };
        records
    };
    let first = missing(&mut pair.a, &SentPositions::default());
    let sent = SentPositions::default().including(&first);
    assert_eq!(missing(&mut pair.a, &sent), []);
    let request = pair.a.world.deliver("m3", 3);
    pair.a.done(request);
    let second = missing(&mut pair.a, &sent);
    assert!(!second.is_empty() && second.iter().all(|new| !first.contains(new)));
    assert!(!sent.including(&second).is_covered_by(&seen));
    assert_eq!(missing(&mut pair.a, &SentPositions::default()), [first, second].concat());
}

#[test]
fn a_site_whose_news_come_before_it_is_looked_at_has_lost_nothing() {
    let mut pair = Pair::new(Volume::Shared);
    pair.agree();
    let site = pair.b.world.site;
    let missing = |a: &mut Place, seen: &VersionVector, had: Option<VersionVector>| {
        let (seen, under_way) = (seen.clone(), SentPositions::default());
        let SyncReply::Missing(missing) =
            a.told(SyncRequest::Missing { site, seen, told: None, had, under_way })
        else {
            panic!("not told")
        };
        missing
    };
    let before = [pair.a.seen(), pair.b.seen()];
    for place in [&mut pair.a, &mut pair.b] {
        let sent = place.world.deliver("x", 1);
        place.done(sent);
    }
    ship(&mut pair.b, &mut pair.a, usize::MAX);
    let [had, seen] = before;
    let now = pair.a.seen();
    for had in [Some(had), None] {
        let PeerBacklog::Records(records) = missing(&mut pair.a, &seen, had) else {
            panic!("all of it is sent")
        };
        assert!(records.iter().all(|new| new.record.dot.rid().site() != site));
    }
    // A third site was quicker to bring them.
    pair.a.owner().replication.peer_versions.clear();
    assert_eq!(missing(&mut pair.a, &seen, None), PeerBacklog::Unsure);
    // And one that has lost them says so when it is asked once more.
    assert!(matches!(missing(&mut pair.a, &seen, Some(now)), PeerBacklog::State(_)));
}

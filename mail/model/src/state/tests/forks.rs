//! Merges after a fork, in which a replica was restored from a backup and reused its dots (R-JR6). Also
//! merges of two states that have equal versions but different contents.

use super::sites::{Site, real_apply, shown};

#[test]
fn merging_forked_histories_keeps_the_entries_of_both() {
    let (mut first, mut there) = (Site::new(0, real_apply), Site::new(1, real_apply));
    let inbox = first.create_inbox();
    let [p, q] = ["p", "q"].map(|level| first.create(None, level));
    let [moved, gone, stays] = ["moved", "gone", "stays"].map(|text| first.append(inbox, text));
    let mut second = first.clone();
    let of_first = first.append(inbox, "of the first");
    first.move_to(moved, p);
    first.expunge(gone);
    first.store(stays, "\\Seen", "");
    first.send_all(&mut there);
    second.store(stays, "\\Flagged", "");
    second.move_to(moved, q);
    let of_second = second.append(p, "of the second");
    second.create(None, "r");
    assert_eq!(second.own_seq(), first.own_seq());

    let mut home = second.clone();
    home.merge(&there);
    there.merge(&second);
    assert_eq!(shown(&home.state), shown(&there.state));
    assert_eq!((home.state.digest(), home.state.version()), (there.state.digest(), there.state.version()));
    for entry in [of_first, of_second, moved, gone, stays] {
        assert!(home.state.place_of(entry).is_some(), "{entry:?} is lost");
    }
    assert_eq!(home.flags(stays), "\\Flagged \\Seen");
    assert_eq!(home.names(), ["INBOX", "p", "q", "r"]);
    // After the merge, removals replicate normally again.
    there.expunge(of_second);
    home.merge(&there);
    assert!(home.state.place_of(of_second).is_none());
}

/// The entry is lost through a bug or disk fault. No operation removed it.
#[test]
fn at_equal_versions_a_merge_restores_a_lost_entry() {
    let (mut whole, mut there) = (Site::new(0, real_apply), Site::new(1, real_apply));
    let inbox = whole.create_inbox();
    let [gone, stays, lost] = ["gone", "stays", "lost"].map(|text| whole.append(inbox, text));
    whole.expunge(gone);
    whole.send_all(&mut there);
    there.state.lose(lost);
    assert_eq!(there.state.version(), whole.state.version());
    assert_ne!(there.state.digest(), whole.state.digest());
    assert!(whole.state.removals_by(&there.state.clone().into()).entries.is_empty());
    whole.merge(&there);
    there.merge(&whole);
    assert_eq!((whole.messages(inbox), there.messages(inbox)), (vec![stays, lost], vec![stays, lost]));
    assert_eq!(there.state.digest(), whole.state.digest());
}

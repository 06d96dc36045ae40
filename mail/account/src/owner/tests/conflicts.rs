//! What an owner says of changes that another site made without knowing of ours.

use rand::SeedableRng;
use rand::rngs::StdRng;

use super::sites::{Pair, act, flagged};
use super::world::*;
use crate::api::fencing::Volume;
use crate::api::metadata::Annotation;
use crate::api::{EditFlags, FlagEdit, Request};
use crate::owner::Owner;
use crate::owner::replica::conflicts::{CONFLICTS_MAX, CONFLICTS_PREFIX, ConflictRecord, decode};
use crate::snapshot::metadata::MetadataKey;

/// All lists that the account holds.
fn kept(owner: &Owner) -> Vec<Vec<ConflictRecord>> {
    let metadata = owner.image.state.metadata().filter(|(key, _)| key.starts_with(CONFLICTS_PREFIX));
    metadata.map(|(_, list)| decode(list)).collect()
}

#[test]
fn sites_that_hear_of_each_other_before_anybody_does_more_have_no_conflicts() {
    for seed in testkit::seeds(12) {
        let mut dice = StdRng::seed_from_u64(seed);
        let mut pair = Pair::new(Volume::Private);
        pair.agree();
        for number in 0..40 {
            let place = if number % 3 == 0 { &mut pair.a } else { &mut pair.b };
            act(place, &mut dice, &mut Default::default(), number);
            pair.meet();
            for place in [&mut pair.a, &mut pair.b] {
                assert_eq!(place.owner().take_conflicts(), [], "history {seed}, after {number}");
            }
        }
        assert!(kept(pair.a.owner()).is_empty());
    }
}

#[test]
fn the_last_conflicts_are_kept_at_both_sites_and_no_more_than_that() {
    let mut pair = Pair::new(Volume::Private);
    let sent = pair.a.world.deliver("one", 1);
    pair.a.done(sent);
    flagged(&mut pair.a, "INBOX", 1, "\\Flagged");
    pair.agree();
    let inbox = id_of(pair.a.owner(), "INBOX");
    let edit = |edit| {
        let (mailbox, flags) = (inbox.into(), vec![model::Flag::parse("\\Flagged").unwrap()]);
        Request::EditFlags(EditFlags { mailbox, uids: uids(&[1]), edit, flags, unchanged_since: None })
    };
    for _ in 0..CONFLICTS_MAX + 5 {
        // Both take the flag off, and site a puts it back, later than anything at site b.
        pair.a.world.later(5);
        for place in [&mut pair.a, &mut pair.b] {
            place.done(edit(FlagEdit::Remove));
        }
        pair.a.done(edit(FlagEdit::Add));
        pair.meet();
        let noticed = [&mut pair.a, &mut pair.b].map(|place| place.owner().take_conflicts().len());
        assert_eq!(noticed, [1, 0]);
    }
    let lists = kept(pair.a.owner());
    assert_eq!(lists, kept(pair.b.owner()));
    assert_eq!(lists.iter().map(Vec::len).collect::<Vec<_>>(), [CONFLICTS_MAX]);
    let line = lists[0].last().unwrap().line(&|site| ["a", "b"][usize::from(site.slot())].to_owned());
    assert_eq!(line, "INBOX, UID 1: site a set \\Flagged, site b cleared \\Flagged; it is set (row 6)");
    // An owner that begins anew finds them there.
    pair.a.owner = None;
    assert_eq!(kept(pair.a.owner()), lists);
}

#[test]
fn a_comment_that_is_overruled_is_told_of_once_and_one_that_goes_with_its_mailbox_is_not() {
    let comment = |mailbox: Option<&str>, text: &str| {
        let key = MetadataKey::new("/private/comment").unwrap();
        let changes = vec![Annotation::Value { key, value: Some(text.as_bytes().to_vec()) }];
        Request::Annotate { mailbox: mailbox.map(name), changes }
    };
    let noticed = |pair: &mut Pair| {
        pair.meet();
        [&mut pair.a, &mut pair.b].map(|place| place.owner().take_conflicts())
    };
    let mut pair = Pair::new(Volume::Private);
    pair.a.done(Request::Create { name: name("Box"), special_use: None });
    pair.a.done(comment(Some("Box"), "before"));
    pair.agree();
    pair.b.done(Request::Delete { name: name("Box") });
    pair.a.world.later(5);
    pair.a.done(comment(Some("Box"), "after"));
    assert_eq!(noticed(&mut pair), [vec![], vec![]]);
    for text in ["one", "two"] {
        pair.a.done(comment(None, text));
    }
    pair.b.world.later(10);
    pair.b.done(comment(None, "three"));
    let [a, b] = noticed(&mut pair);
    let name = |site: model::SiteId| ["a", "b"][usize::from(site.slot())].to_owned();
    let lines: Vec<_> = b.iter().map(|noted| noted.line(&name)).collect();
    let line = "the account: site b set /private/comment, site a set /private/comment; the later value stays (row 34)";
    assert_eq!((a.len(), lines), (0, vec![line.to_owned()]));
}

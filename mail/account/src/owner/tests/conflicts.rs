//! Reporting of conflicts between concurrent changes at different sites.

use rand::SeedableRng;
use rand::rngs::StdRng;

use super::sites::{Pair, act, add_flag};
use super::world::*;
use crate::api::fencing::Volume;
use crate::api::metadata::Annotation;
use crate::api::{Change, EditFlags, FlagEdit, Request};
use crate::owner::Owner;
use crate::owner::replica::conflicts::{CONFLICTS_MAX, CONFLICTS_PREFIX, ConflictRecord, decode};
use crate::snapshot::metadata::MetadataKey;

/// Returns all conflict lists stored in the account.
fn conflict_lists(owner: &Owner) -> Vec<Vec<ConflictRecord>> {
    let metadata = owner.image.state.metadata().filter(|(key, _)| key.starts_with(CONFLICTS_PREFIX));
    metadata.map(|(_, list)| decode(list)).collect()
}

#[test]
fn sites_that_sync_after_every_change_have_no_conflicts() {
    for seed in testkit::seeds(12) {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut pair = Pair::new(Volume::Private);
        pair.agree();
        for number in 0..40 {
            let site = if number % 3 == 0 { &mut pair.a } else { &mut pair.b };
            act(site, &mut rng, &mut Default::default(), number);
            pair.sync();
            for site in [&mut pair.a, &mut pair.b] {
                assert_eq!(site.owner().take_conflicts(), [], "history {seed}, after {number}");
            }
        }
        assert!(conflict_lists(pair.a.owner()).is_empty());
    }
}

#[test]
fn both_sites_keep_a_bounded_list_of_recent_conflicts() {
    let mut pair = Pair::new(Volume::Private);
    let sent = pair.a.world.deliver("one", 1);
    pair.a.run(sent);
    add_flag(&mut pair.a, "INBOX", 1, "\\Flagged");
    pair.agree();
    let inbox = id_of(pair.a.owner(), "INBOX");
    let edit = |edit| {
        let (mailbox, flags) = (inbox.into(), vec![model::Flag::parse("\\Flagged").unwrap()]);
        Request::Change(Change::EditFlags(EditFlags {
            mailbox,
            uids: uids(&[1]),
            edit,
            flags,
            unchanged_since: None,
        }))
    };
    for _ in 0..CONFLICTS_MAX + 5 {
        // Both sites clear the flag. Site a then sets it again, with a later timestamp than any at site b.
        pair.a.world.later(5);
        for place in [&mut pair.a, &mut pair.b] {
            place.run(edit(FlagEdit::Remove));
        }
        pair.a.run(edit(FlagEdit::Add));
        pair.sync();
        let noticed = [&mut pair.a, &mut pair.b].map(|place| place.owner().take_conflicts().len());
        assert_eq!(noticed, [1, 0]);
    }
    let lists = conflict_lists(pair.a.owner());
    assert_eq!(lists, conflict_lists(pair.b.owner()));
    assert_eq!(lists.iter().map(Vec::len).collect::<Vec<_>>(), [CONFLICTS_MAX]);
    let line = lists[0].last().unwrap().line(&|site| ["a", "b"][usize::from(site.slot())].to_owned());
    assert_eq!(line, "INBOX, UID 1: site a set \\Flagged, site b cleared \\Flagged; it is set (row 6)");
    // The lists survive a restart.
    pair.a.owner = None;
    assert_eq!(conflict_lists(pair.a.owner()), lists);
}

#[test]
fn an_overwritten_comment_is_reported_once_but_one_deleted_with_its_mailbox_is_not() {
    let comment = |mailbox: Option<&str>, text: &str| {
        let key = MetadataKey::new("/private/comment").unwrap();
        let changes = vec![Annotation::Value { key, value: Some(text.as_bytes().to_vec()) }];
        Request::Change(Change::Annotate { mailbox: mailbox.map(name), changes })
    };
    let noticed = |pair: &mut Pair| {
        pair.sync();
        [&mut pair.a, &mut pair.b].map(|place| place.owner().take_conflicts())
    };
    let mut pair = Pair::new(Volume::Private);
    pair.a.run(Change::Create { name: name("Box"), special_use: None });
    pair.a.run(comment(Some("Box"), "before"));
    pair.agree();
    pair.b.run(Change::Delete { name: name("Box") });
    pair.a.world.later(5);
    pair.a.run(comment(Some("Box"), "after"));
    assert_eq!(noticed(&mut pair), [vec![], vec![]]);
    for text in ["one", "two"] {
        pair.a.run(comment(None, text));
    }
    pair.b.world.later(10);
    pair.b.run(comment(None, "three"));
    let [a, b] = noticed(&mut pair);
    let name = |site: model::SiteId| ["a", "b"][usize::from(site.slot())].to_owned();
    let lines: Vec<_> = b.iter().map(|conflict| conflict.line(&name)).collect();
    let line = "the account: site b set /private/comment, site a set /private/comment; the later value stays (row 34)";
    assert_eq!((a.len(), lines), (0, vec![line.to_owned()]));
}

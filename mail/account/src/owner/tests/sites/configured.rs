//! Configured mailboxes, which each site creates independently (R-ID2).

use model::SpecialUse;

use super::*;
use crate::api::metadata::Annotation;
use crate::owner::ops::auto_create::ConfiguredMailbox;

/// Row 20 of the conflict table.
#[test]
fn a_configured_mailbox_created_at_both_sites_merges_without_conflict() {
    let mut pair = Pair::new(Volume::Shared);
    let sent = Some(SpecialUse::Sent);
    pair.link(false);
    for site in [&mut pair.a, &mut pair.b] {
        site.world.configured = vec![created("Sent", sent)];
        site.owner();
    }
    let before = picture(pair.a.owner());
    pair.link(true);
    assert_eq!(pair.agree(), before, "the mailboxes of site a, whose slot is lower, are as they were");
    assert_eq!(before.mailboxes.keys().collect::<Vec<_>>(), ["INBOX", "Sent"]);
    for site in [&mut pair.a, &mut pair.b] {
        assert_eq!(site.owner().snapshot().by_name(&name("Sent")).unwrap().special_use, sent);
        assert_eq!(site.owner().take_conflicts(), []);
    }
}

/// Configures special uses for these mailboxes and reopens the account.
fn configure(site: &mut SimSite, uses: &[(&str, SpecialUse)]) {
    let named = |(text, purpose): &(&str, SpecialUse)| ConfiguredMailbox {
        create: false,
        ..created(text, Some(*purpose))
    };
    site.world.configured = uses.iter().map(named).collect();
    site.owner = None;
    site.owner();
}

fn uses(site: &mut SimSite) -> Vec<String> {
    let snapshot = site.owner().snapshot();
    let all = snapshot.mailboxes.iter();
    all.filter_map(|(name, entry)| Some(format!("{name} {}", entry.special_use?.as_str()))).collect()
}

#[test]
fn a_mailbox_that_never_had_a_special_use_gets_the_configured_one_and_a_users_choice_stays() {
    let mut pair = Pair::new(Volume::Shared);
    for text in ["Sent", "Trash", "Junk", "Drafts"] {
        pair.a.run(Change::Create { name: name(text), special_use: None });
    }
    pair.a.run(Change::Create { name: name("Mine"), special_use: Some(SpecialUse::Drafts) });
    pair.agree();
    // Site b has not received these changes when it later applies the configuration.
    pair.link(false);
    for (text, purpose) in [("Trash", None), ("Junk", Some(SpecialUse::Archive))] {
        let changes = vec![Annotation::SpecialUse(purpose)];
        pair.a.run(Change::Annotate { mailbox: Some(name(text)), changes });
    }
    let configured = [
        ("Sent", SpecialUse::Sent),
        ("Sent Items", SpecialUse::Sent),
        ("Trash", SpecialUse::Trash),
        ("Junk", SpecialUse::Junk),
        ("Drafts", SpecialUse::Drafts),
    ];
    for site in [&mut pair.a, &mut pair.b] {
        site.world.later(60);
        configure(site, &configured);
    }
    assert_eq!(uses(&mut pair.b), ["Junk \\Junk", "Mine \\Drafts", "Sent \\Sent", "Trash \\Trash"]);
    pair.b.run(Change::Create { name: name("Sent Items"), special_use: None });
    pair.link(true);
    pair.agree();
    for site in [&mut pair.a, &mut pair.b] {
        assert_eq!(uses(site), ["Junk \\Archive", "Mine \\Drafts", "Sent \\Sent", "Sent Items \\Sent"]);
        assert_eq!(site.owner().take_conflicts(), []);
    }
}

#[test]
fn a_created_mailbox_is_subscribed_unless_its_user_has_unsubscribed_at_any_site() {
    let mut pair = Pair::new(Volume::Private);
    pair.link(false);
    for site in [&mut pair.a, &mut pair.b] {
        let unmade = ConfiguredMailbox { create: false, ..created("Trash", None) };
        site.world.configured = vec![created("Junk", None), created("Lists/Rust", None), unmade];
    }
    assert_eq!(picture(pair.a.owner()).subscriptions, ["Junk", "Lists/Rust"]);
    pair.a.run(Change::Subscribe { name: name("Junk"), on: false });
    pair.b.world.later(600);
    assert_eq!(picture(pair.b.owner()).subscriptions, ["Junk", "Lists/Rust"]);
    pair.link(true);
    assert_eq!(pair.agree().subscriptions, ["Lists/Rust"]);
    for site in [&mut pair.a, &mut pair.b] {
        assert_eq!(site.owner().take_conflicts(), []);
        site.owner = None;
    }
    assert_eq!(pair.agree().subscriptions, ["Lists/Rust"]);
}

#[test]
fn legacy_subscriptions_are_kept_when_a_configured_mailbox_is_subscribed() {
    let mut world = World::new(Volume::Private);
    crate::owner::tests::external::dovecot_store(&world);
    world.configured = vec![created("Junk", None)];
    assert_eq!(picture(&world.open()).subscriptions, ["Gone", "INBOX", "Junk"]);
}

#[test]
fn a_nested_mailbox_that_its_user_removed_is_not_created_again() {
    let mut world = World::new(Volume::Private);
    world.configured =
        ["INBOX/Bills", "Lists/Go", "Lists/Rust", "Old/2025/Sent"].map(|text| created(text, None)).into();
    let mut owner = world.open();
    for text in ["INBOX/Bills", "Lists/Go", "Old/2025/Sent"] {
        world.run(&mut owner, Change::Delete { name: name(text) });
    }
    world.run(&mut owner, Change::Rename { from: name("Lists/Rust"), to: name("Rust") });
    drop(owner);
    world.configured.push(created("Lists/Lists", None));
    assert_eq!(picture(&world.open()).mailboxes.keys().collect::<Vec<_>>(), ["INBOX", "Lists/Lists", "Rust"]);
}

//! Adoption of a previous server's store in a replicated setup. Clients must not notice the change.

use super::*;
use crate::owner::replica::conflicts::{self, CONFLICTS_PREFIX};
use crate::owner::tests::external::{dovecot_store, put, survives_crashes};

#[test]
fn an_adopted_store_keeps_its_uids_with_a_peer_site() {
    for (has_other_opened, has_other_the_same, link) in [
        (false, false, true),
        (true, false, true),
        (true, false, false),
        (false, true, true),
        (false, true, false),
    ] {
        let case = format!("opened {has_other_opened}, the same {has_other_the_same}, link {link}");
        let mut pair = Pair::new(Volume::Shared);
        pair.link(link);
        dovecot_store(&pair.a.world);
        if has_other_the_same {
            dovecot_store(&pair.b.world);
        }
        if has_other_opened {
            pair.b.owner();
        }
        let [a, b] = pair.check();
        for site in [Some(&a), Some(&b).filter(|_| has_other_the_same)].into_iter().flatten() {
            assert_eq!(site.mailboxes["INBOX"].uid_validity, 1_234_567_890, "{case}");
            assert_eq!(site.texts("INBOX")[..2], [(3, "first"), (7, "second")], "{case}");
            assert_eq!(site.texts("Sent"), [(1, "first")], "{case}");
        }
        pair.link(true);
        let both = pair.agree();
        let inbox = both.texts("INBOX");
        assert_eq!(inbox[..2], [(3, "first"), (7, "second")], "{case}: {inbox:?}");
        assert!(inbox[2].0 >= 20 && inbox[2].1 == "unlisted" && inbox.len() == 3, "{case}: {inbox:?}");
        assert_eq!(both.texts("Sent"), [(1, "first")], "{case}");
        // Neither site reuses an adopted UID for new mail.
        for (number, site) in [&mut pair.a, &mut pair.b].into_iter().enumerate() {
            let sent = site.world.deliver(&format!("new {number}"), 100 + number as u64);
            site.run(sent);
        }
        assert_eq!(pair.agree().texts("INBOX")[..3], inbox, "{case}");
    }
}

#[test]
fn adoption_survives_crashes_with_a_peer_site() {
    survives_crashes(|| SimSite::new(0, Volume::Private).world);
}

/// Dovecot's replicator gives a copy the same UID and GUID but a different file name.
#[test]
fn dovecot_replicas_adopted_at_both_sites_merge_into_one_account() {
    for link in [true, false] {
        let mut pair = Pair::new(Volume::Shared);
        pair.link(link);
        let header = "3 V1234567890 N8 G4048c60bee67026b3a03000083ecc375\n";
        put(&pair.a.world, "cur/1600000001.M1P1.a:2,S", &wire("first"));
        put(&pair.a.world, "cur/1600000002.M2P1.a:2,", &wire("second"));
        put(
            &pair.a.world,
            "dovecot-uidlist",
            &format!("{header}3 :1600000001.M1P1.a\n7 G1600000005.M7P9.b :1600000002.M2P1.a\n"),
        );
        put(&pair.b.world, "cur/1600000004.M5P9.b:2,S", &wire("first"));
        put(&pair.b.world, "cur/1600000005.M7P9.b:2,F", &wire("second"));
        put(
            &pair.b.world,
            "dovecot-uidlist",
            &format!("{header}3 G1600000001.M1P1.a :1600000004.M5P9.b\n7 :1600000005.M7P9.b\n"),
        );
        pair.check();
        pair.link(true);
        let both = pair.agree();
        assert_eq!(both.texts("INBOX"), [(3, "first"), (7, "second")]);
        assert_eq!((both.flags("INBOX", 3), both.flags("INBOX", 7)), (vec!["\\Seen"], vec!["\\Flagged"]));
    }
}

/// The ways in which two sites can first hear of each other.
const EXCHANGES: [fn(&mut SimSite, &mut SimSite); 5] = [
    |early, late| _ = send(early, late, usize::MAX),
    |early, late| _ = send(late, early, usize::MAX),
    |early, late| send_state(early, late),
    |early, late| send_state(late, early),
    |early, late| while send(late, early, 1) + send(early, late, 1) > 0 {},
];

/// Site a adopts a store and changes it. Site b adopts the same store a minute later.
fn after_late_adoption(change: fn(&mut SimSite), check: fn(&Picture)) {
    for (number, exchange) in EXCHANGES.into_iter().enumerate() {
        println!("exchange {number}");
        let mut pair = Pair::new(Volume::Shared);
        pair.link(false);
        for site in [&pair.a, &pair.b] {
            dovecot_store(&site.world);
            site.world.fs.unlink("/mail/ada/Maildir/dovecot-uidlist".as_ref()).unwrap();
            put(&site.world, "dovecot-uidlist", LISTED);
        }

        change(&mut pair.a);
        pair.b.world.later(60);
        pair.b.owner();
        pair.a.world.later(60);

        pair.link(true);
        exchange(&mut pair.a, &mut pair.b);
        check(&pair.agree());
        pair.a.owner = None;
        pair.b.owner = None;
        check(&pair.agree());
    }
}

const LISTED: &str =
    "3 V1234567890 N20\n3 :1600000001.M1P1.h,S=29\n7 :1600000002.M1P1.h\n9 :1600000009.M1P1.h\n";

#[test]
fn a_late_adoption_does_not_undo_an_expunge() {
    after_late_adoption(super::duplicates::remove_all, |both| {
        assert_eq!(both.texts("INBOX"), []);
        assert_eq!(both.texts("Sent"), [(1, "first")]);
    });
}

#[test]
fn a_late_adoption_does_not_undo_a_move_or_a_cleared_flag() {
    let change = |site: &mut SimSite| {
        let inbox = id_of(site.owner(), "INBOX");
        site.run(Change::Move { from: inbox.into(), uids: uids(&[3]), to: name("Sent") });
        edit_flag(site, "INBOX", 7, FlagEdit::Remove, "\\Flagged");
    };
    after_late_adoption(change, |both| {
        assert_eq!(both.texts("INBOX"), [(7, "second"), (9, "unlisted")]);
        assert_eq!(both.texts("Sent").len(), 2);
        assert_eq!(both.flags("INBOX", 7), ["work"]);
    });
}

#[test]
fn a_late_adoption_does_not_undo_a_deletion_or_an_unsubscription() {
    let change = |site: &mut SimSite| {
        site.run(Change::Delete { name: name("Sent") });
        site.run(Change::Subscribe { name: name("Gone"), on: false });
    };
    after_late_adoption(change, |both| {
        assert_eq!(both.mailboxes.keys().collect::<Vec<_>>(), ["INBOX"]);
        assert_eq!(both.subscriptions, ["INBOX"]);
        assert_eq!(both.texts("INBOX").len(), 3);
    });
}

#[test]
fn a_late_adoption_does_not_undo_a_rename() {
    let change = |site: &mut SimSite| _ = site.run(Change::Rename { from: name("Sent"), to: name("Out") });
    after_late_adoption(change, |both| {
        assert_eq!(both.mailboxes.keys().collect::<Vec<_>>(), ["INBOX", "Out"]);
        assert_eq!(both.texts("Out"), [(1, "first")]);
    });
}

/// The UIDVALIDITY and the UIDs of a site's INBOX. Each site has an equal Sent, and an equal empty Drafts.
type Inbox = (u32, &'static [u32]);
/// In place of a UIDVALIDITY.
const NEVER_OPENED: u32 = 0;

/// Returns the result of each order of events, with all that either site has reported.
fn first_merges(inboxes: [Inbox; 2]) -> Vec<(Picture, Vec<String>)> {
    let merge = |(exchange, is_swapped): (fn(&mut SimSite, &mut SimSite), bool)| {
        let mut pair = Pair::new(Volume::Shared);
        pair.link(false);
        pair.a.is_replica = true;
        pair.b.is_replica = true;
        for (site, inbox) in [&pair.a, &pair.b].into_iter().zip(inboxes) {
            for (folder, (uid_validity, uids)) in
                [("", inbox), (".Sent/", (77, &[2])), (".Drafts/", (88, &[]))]
            {
                let mut list = format!("3 V{uid_validity} N8\n");
                for part in ["cur", "new", "tmp"] {
                    site.world
                        .fs
                        .create_dir_all(format!("/mail/ada/Maildir/{folder}{part}").as_ref())
                        .unwrap();
                }
                for uid in uids {
                    put(&site.world, &format!("{folder}cur/{uid}.old:2,"), &wire(&format!("m{uid}")));
                    list += &format!("{uid} :{uid}.old\n");
                }
                if uid_validity != NEVER_OPENED {
                    put(&site.world, &format!("{folder}dovecot-uidlist"), &list);
                }
            }
        }

        let (early, late) = if is_swapped { (&mut pair.b, &mut pair.a) } else { (&mut pair.a, &mut pair.b) };
        early.owner();
        early.world.later(60);
        late.world.later(60);
        late.owner();
        exchange(early, late);
        pair.link(true);
        let both = pair.agree();

        let state = &pair.a.owner().image.state;
        let lists = state.metadata().filter(|(key, _)| key.starts_with(CONFLICTS_PREFIX));
        let records = lists.flat_map(|(_, list)| conflicts::decode(list));
        let lines = records.map(|record| record.line(&|site| site.to_string())).collect();

        let drafts = pair
            .a
            .owner()
            .snapshot()
            .mailboxes
            .views()
            .find(|(name, _)| name.as_str() == "Drafts")
            .unwrap()
            .1
            .clone();
        assert_eq!((drafts.uid_validity.get(), drafts.uid_next.get()), (88, 8));
        (both, lines)
    };
    EXCHANGES.into_iter().flat_map(|exchange| [(exchange, false), (exchange, true)]).map(merge).collect()
}

#[test]
fn an_empty_mailbox_takes_the_numbers_of_the_full_one() {
    let merges = [1_700_000_900, NEVER_OPENED].map(|empty| first_merges([(1_000, &[1, 3, 7]), (empty, &[])]));
    for (both, lines) in merges.into_iter().flatten() {
        assert_eq!(both.texts("INBOX"), [(1, "m1"), (3, "m3"), (7, "m7")]);
        assert!(matches!(&lines[..], [line] if line.contains("site 0 had 3 messages")), "{lines:?}");
    }
}

#[test]
fn the_first_merge_reports_only_the_mailboxes_that_differed() {
    for (both, lines) in first_merges([(1_700_000_000, &[1, 3, 7]), (1_700_000_000, &[1, 7])]) {
        assert!(matches!(both.texts("INBOX")[..], [(1, "m1"), (7, "m7"), (8.., "m3")]));
        let expected = "site 0 had 1 message that the other lacked";
        assert!(
            matches!(&lines[..], [line] if line.starts_with("INBOX: ") && line.contains(expected)),
            "{lines:?}"
        );
    }
    for (_, lines) in first_merges([(1_700_000_000, &[1, 7]); 2]) {
        assert_eq!(lines, [""; 0]);
    }
    for (_, lines) in first_merges([(1_700_000_000, &[1]), (1_700_000_900, &[3])]) {
        assert!(matches!(&lines[..], [line] if line.contains("new UIDs")), "{lines:?}");
    }
}

#[test]
fn a_site_takes_mail_while_the_records_of_a_later_adoption_arrive() {
    let mut pair = Pair::new(Volume::Shared);
    pair.link(false);
    pair.b.world.later(60);
    for site in [&mut pair.a, &mut pair.b] {
        dovecot_store(&site.world);
        site.owner();
    }
    pair.a.world.later(60);
    let before = picture(pair.a.owner()).texts("INBOX").len();

    let mut added = 0;
    while send(&mut pair.b, &mut pair.a, 1) > 0 {
        added += 1;
        let request = pair.a.world.append("INBOX", &[&format!("new {added}")]);
        pair.a.run(request);
    }

    pair.link(true);
    assert_eq!(pair.agree().texts("INBOX").len(), before + added);
}

//! Adoption of a previous server's store in a replicated setup. Clients must not notice the change.

use super::*;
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

//! Adoption of a previous server's store, which is read in place beside the Maildir.

use std::path::Path;
use std::time::{Duration, SystemTime};

use store::dovecot::Guids;

use super::external::{put, sync_all};
use super::world::*;
use crate::api::Change;
use crate::api::fencing::Volume;
use crate::owner::Owner;
use crate::owner::open::OpenError;

/// Creates a legacy Maildir at `~/mail`, and a Sieve script.
fn legacy_store(world: &World) {
    put(world, "/mail/ada/mail/cur/1600000001.M1P1.h:2,S", &wire("old"));
    put(
        world,
        "/mail/ada/mail/dovecot-uidlist",
        "3 V1234567890 N20 G4048c60bee67026b3a03000083ecc375\n7 O3 :1600000001.M1P1.h\n",
    );
    put(world, "/mail/ada/mail/.Sent/cur/1600000002.M1P1.h:2,S", &wire("sent"));
    put(world, "/mail/ada/mail/maildirsize", "5000S,70C\n120 2\n");
    put(world, "/mail/ada/sieve/rules.sieve", "keep;\n");
    world.fs.create_dir_all(Path::new("/mail/ada/sieve")).unwrap();
}

/// Formats the adopted quota, the GUID of INBOX, and the GUID and POP3 order of UID 7.
fn adopted_metadata(world: &World, owner: &Owner) -> String {
    let snapshot = owner.snapshot();
    let (legacy, inbox) =
        (&snapshot.metadata.legacy, snapshot.by_name(&name("INBOX")).unwrap().view.as_ref().unwrap());
    let guid =
        Guids::read(&*world.fs, Path::new("/mail/ada")).unwrap().of(inbox.by_uid(uid(7)).unwrap().message);
    format!(
        "{} {} {guid} {}",
        legacy.quota().unwrap(),
        legacy.guid(inbox),
        legacy.pop3_orders(inbox)[&uid(7)]
    )
}

const ADOPTED_METADATA: &str = "5000S,70C 4048c60bee67026b3a03000083ecc375 1600000001.M1P1.h 3";

#[test]
fn interrupted_maildir_adoption_keeps_guids_order_quota_subscriptions_and_save_dates() {
    for calls in 0.. {
        let mut world = World::new(Volume::Private);
        world.sim.set_now(SystemTime::UNIX_EPOCH + Duration::from_secs(1_650_000_000));
        put(&world, "cur/1600000002.M2P2.other:2,S", &wire("old"));
        let list = "3 V1234567890 N20 G4048c60bee67026b3a03000083ecc375\n7 G1600000001.M1P1.h O3 :1600000002.M2P2.other\n";
        put(&world, "dovecot-uidlist", list);
        put(&world, "maildirsize", "5000S,70C\n120 2\n");
        put(&world, "subscriptions", "INBOX\n");
        sync_all(&world, Path::new("/"));
        world.sim.stop_after(calls);
        let was_killed = world.try_open().map_or(true, |owner| !owner.is_healthy());
        world.sim.crash(calls);
        let owner = world.open();
        assert_eq!(adopted_metadata(&world, &owner), ADOPTED_METADATA, "killed after {calls}");
        assert!(owner.snapshot().subscriptions.contains(&name("INBOX")), "killed after {calls}");
        let inbox = owner.snapshot().by_name(&name("INBOX")).unwrap().view.clone().unwrap();
        assert_eq!(inbox.by_uid(uid(7)).unwrap().save_date, 1_650_000_000, "killed after {calls}");
        if !was_killed && calls > 20 {
            break;
        }
    }
}

#[test]
fn legacy_pop3_uidls_based_on_file_names_and_guids_are_kept() {
    let list = "3 V1234567890 N20\n7 Gits-guid :1.M1P1.h\n8 :2.M2P2.h\n9 Pstored :3.M3P3.h\n";
    // The first Maildir becomes the live store. The second is only read in place.
    for maildir in ["/mail/ada/Maildir", "/mail/ada/mail"] {
        for (format, wanted) in [
            ("%g", [Some("its-guid"), Some("2.M2P2.h"), Some("stored")]),
            ("%u-%f", [Some("7-1.M1P1.h"), Some("8-2.M2P2.h"), Some("stored")]),
            ("%v.%u", [None, None, Some("stored")]),
        ] {
            let mut world = World::new(Volume::Private);
            world.limits.uidl_format = crate::snapshot::uidl::UidlFormat::read(format);
            (1..=3).for_each(|at| put(&world, &format!("{maildir}/cur/{at}.M{at}P{at}.h:2,S"), &wire("old")));
            put(&world, &format!("{maildir}/dovecot-uidlist"), list);
            let inbox = world.open().snapshot().by_name(&name("INBOX")).unwrap().view.clone().unwrap();
            let stored: Vec<_> = inbox.iter().map(|message| message.uidl).collect();
            assert_eq!(stored, wanted.map(|uidl| uidl.map(Into::into)), "{format} in {maildir}");
        }
    }
}

#[test]
fn an_invalid_maildirsize_is_reported_and_does_not_block_opening() {
    let mut world = World::new(Volume::Private);
    put(&world, "cur/1600000001.M1P1.h:2,S", &wire("in"));
    put(&world, "maildirsize", "5\u{e9}00S\n");
    let mut owner = world.open();
    assert!(format!("{:?}", owner.take_healed()).contains("maildirsize"));
    assert_eq!((picture(&owner).texts("INBOX").len(), owner.snapshot().metadata.legacy.quota()), (1, None));
}

/// This happens if a store was released on a host with a fast clock, or is adopted on one with a slow clock.
#[test]
fn modseqs_continue_above_legacy_ones_unless_those_are_implausible() {
    use store::dovecot::release::{Mailbox, Release, ReleaseFormat};
    for (to, root) in
        [(ReleaseFormat::Maildir, "/mail/ada/Maildir"), (ReleaseFormat::Mdbox, "/mail/ada/mdbox")]
    {
        for (hours, is_credible) in [(2, true), (2000, false)] {
            let mut world = World::new(Volume::Private);
            let highest = model::Clock::new(world.site).issue(world.now.unix_ms() + hours * 3_600_000).get();
            let inbox = Mailbox {
                name: name("INBOX"),
                guid: model::MailboxId::from_bytes([7; 16]),
                uid_validity: model::UidValidity::new(7).unwrap(),
                uid_next: uid(9),
                highest_modseq: highest,
                first_recent: 9,
                keywords: Vec::new(),
                has_pop3_uidls: false,
                has_pop3_orders: false,
                access: Default::default(),
            };
            let mut release = Release::begin(world.fs.clone(), Path::new(root), to, [], 1).unwrap();
            release.mailbox(&inbox).unwrap().finish().unwrap();
            release.finish(&[]).unwrap();
            let mut owner = world.open();
            let view = owner.snapshot().by_name(&name("INBOX")).unwrap().view.clone().unwrap();
            assert_eq!(view.highest_modseq.0 == highest, is_credible, "{root}");
            // Expunges from before the adoption are unknown.
            assert_eq!(view.vanished_since(model::ModSeq(highest - 1)).is_none(), is_credible, "{root}");
            assert_eq!(
                format!("{:?}", owner.take_healed()).contains("mod-sequences"),
                !is_credible,
                "{root}"
            );
            let delivery = world.deliver("new", 1);
            owner.commit(world.now, vec![delivery]).remove(0).unwrap();
            let view = owner.snapshot().by_name(&name("INBOX")).unwrap().view.clone().unwrap();
            assert_eq!(view.get(0).unwrap().modseq.0 > highest, is_credible, "{root}");
        }
    }
}

#[test]
fn a_legacy_mailbox_with_a_dot_accepts_mail_and_renames_after_a_power_cut_anywhere() {
    for calls in 0.. {
        let mut world = World::new(Volume::Private);
        put(&world, "/mail/ada/mail/v1.2/cur/1600000001.M1P1.h:2,S", &wire("old"));
        sync_all(&world, Path::new("/"));
        world.sim.stop_after(calls);
        let was_killed = world.try_open().map_or(true, |owner| !owner.is_healthy());
        world.sim.crash(calls);
        let mut owner = world.open();
        let append = world.append("v1.2", &["new"]);
        world.run(&mut owner, append);
        world.run(&mut owner, Change::Rename { from: name("v1.2"), to: name("v1.3") });
        drop(owner);
        let found = picture(&world.open());
        assert_eq!(found.mailboxes.keys().collect::<Vec<_>>(), ["INBOX", "v1.3"], "killed after {calls}");
        assert_eq!(found.texts("v1.3"), [(1, "old"), (2, "new")], "killed after {calls}");
        if !was_killed && calls > 20 {
            break;
        }
    }
}

#[test]
fn interrupted_adoption_completes_at_the_next_open() {
    let new = || {
        let world = World::new(Volume::Private);
        legacy_store(&world);
        sync_all(&world, Path::new("/"));
        world
    };
    let mut whole = new();
    let expected = picture(&whole.open());
    assert_eq!(expected.texts("INBOX"), [(7, "old")]);
    assert_eq!(expected.texts("Sent")[0].1, "sent");
    for calls in 0.. {
        let mut world = new();
        world.sim.stop_after(calls);
        let was_killed = world.try_open().map_or(true, |owner| !owner.is_healthy());
        world.sim.crash(calls);
        let owner = world.open();
        assert_eq!(adopted_metadata(&world, &owner), ADOPTED_METADATA, "killed after {calls}");
        let found = picture(&owner);
        assert_eq!(found.texts("INBOX"), [(7, "old")], "killed after {calls}");
        assert_eq!(found.mailboxes["INBOX"].uid_validity, 1_234_567_890);
        assert_eq!(found.texts("Sent")[0].1, "sent", "killed after {calls}");
        if !was_killed {
            assert!(calls > 20, "nothing was killed");
            break;
        }
    }
}

#[test]
fn two_stores_in_one_home_block_adoption_until_the_operator_chooses() {
    let mut world = World::new(Volume::Private);
    legacy_store(&world);
    // An empty Maildir, as `useradd` creates it.
    world.fs.create_dir_all(Path::new("/mail/ada/Maildir/cur")).unwrap();
    put(&world, "/mail/ada/Maildir/new/1600000001.M9P1.h", &wire("left behind"));
    for _ in ["first", "again"] {
        let Err(OpenError::NotStored(refused)) = world.try_open() else { panic!("one was taken") };
        assert!(
            refused.contains("/mail/ada/Maildir") && refused.contains("move the unused store away"),
            "{refused}"
        );
    }
    world.fs.unlink(Path::new("/mail/ada/Maildir/new/1600000001.M9P1.h")).unwrap();
    assert_eq!(picture(&world.open()).texts("INBOX"), [(7, "old")]);
}

#[test]
fn two_legacy_stores_in_one_home_block_adoption() {
    let mut world = World::new(Volume::Private);
    legacy_store(&world);
    let text = "2 M1e C6b0267f4\n\x01\x02N                  000000000000000A\n0123456789\n\x01\x03\n\n";
    put(&world, "/mail/ada/sdbox/mailboxes/INBOX/dbox-Mails/u.1", text);
    let Err(OpenError::NotStored(refused)) = world.try_open() else { panic!("one was taken") };
    assert!(refused.contains("move the unused store away"), "{refused}");
}

#[test]
fn a_home_that_is_a_store_itself_is_served_with_all_its_folders() {
    let mut world = World::new(Volume::Private);
    put(&world, "/mail/ada/cur/1600000001.M1P1.h:2,S", &wire("in"));
    put(&world, "/mail/ada/Work/cur/1600000001.M1P1.h:2,S", &wire("work"));
    put(&world, "/mail/ada/Work/Plans/cur/1600000001.M1P1.h:2,S", &wire("plan"));
    let found = picture(&world.open());
    assert_eq!((found.texts("INBOX")[0].1, found.texts("Work/Plans")[0].1), ("in", "plan"));
}

#[test]
fn nested_folder_directories_below_inbox_are_served() {
    let mut world = World::new(Volume::Private);
    put(&world, "/mail/ada/Maildir/cur/1600000001.M1P1.h:2,S", &wire("in"));
    put(&world, "/mail/ada/Maildir/Work/Plans/cur/1600000001.M1P1.h:2,S", &wire("plan"));
    // New mail goes to a Maildir++, where a dot is the hierarchy separator.
    put(&world, "/mail/ada/Maildir/john.doe/cur/1600000001.M1P1.h:2,S", &wire("with a dot"));
    put(&world, "/mail/ada/Maildir/john_doe/cur/1600000001.M1P1.h:2,S", &wire("with a line"));
    for _ in ["first", "again"] {
        let found = picture(&world.open());
        for (mailbox, text) in
            [("INBOX", "in"), ("Work/Plans", "plan"), ("john_doe", "with a line"), ("john.doe", "with a dot")]
        {
            assert_eq!(
                found.texts(mailbox).into_iter().map(|(_, text)| text).collect::<Vec<_>>(),
                [text],
                "{mailbox}"
            );
        }
    }
}

#[test]
fn unsupported_messages_and_folders_are_reported_and_not_served() {
    let mut world = World::new(Volume::Private);
    put(&world, "/mail/ada/Maildir/cur/1600000001.M1P1.h:2,S", "CRYPTED\x03\x07 and more");
    // A name with an empty hierarchy level.
    put(&world, "/mail/ada/Maildir/.Jobs..2026/cur/1600000001.M1P1.h:2,S", &wire("cv"));
    let mut owner = world.open();
    let output = format!("{:?}", owner.take_healed());
    assert!(output.contains("mail_crypt") && output.contains("rename it, in modified UTF-7"), "{output}");
    assert!(picture(&owner).texts("INBOX").is_empty());
}

#[test]
fn files_that_only_resemble_a_store_do_not_block_opening() {
    let mut world = World::new(Volume::Private);
    put(&world, "/mail/ada/Maildir/cur/1600000001.M1P1.h:2,S", &wire("in"));
    put(&world, "/mail/ada/mail/sent", "From ada Mon Jan  1 00:00:00 2024\n\nan mbox\n");
    put(&world, "/mail/ada/mailboxes/readme", "mine");
    put(&world, "/mail/ada/mdbox", "a file");
    assert_eq!(picture(&world.open()).texts("INBOX")[0].1, "in");
}

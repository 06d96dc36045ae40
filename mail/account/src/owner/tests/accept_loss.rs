//! The volume has lost acknowledged changes, and the operator accepts the loss and continues with the
//! remaining data.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use model::{Flag, ModSeq};
use nfs_compat::Fs;
use nfs_compat::sim::{ServerQuirk, Snapshot};

use super::world::*;
use crate::api::fencing::Volume;
use crate::api::{Change, EditFlags, Expunge, FlagEdit, Scan};
use crate::owner::Owner;
use crate::owner::open::OpenError;
use crate::owner::recovery::accept_loss::LossReport;

const VOLUMES: [Volume; 2] = [Volume::Private, Volume::Shared];

/// The state cached by clients. Checks that a UID never identifies a different message.
#[derive(Default)]
struct Clients {
    seen: BTreeMap<CachedUid, String>,
    modseq: ModSeq,
    uid_next: u32,
}

impl Clients {
    fn check(&mut self, owner: &Owner, at: &str) {
        for (number, text) in intact_messages(owner) {
            let known = self.seen.entry(number.clone()).or_insert_with(|| text.clone());
            assert_eq!(*known, text, "{at}: {number:?}");
        }
        let snapshot = owner.snapshot();
        let inbox = snapshot.by_name(&name("INBOX")).unwrap().view.clone().unwrap();
        assert!(inbox.highest_modseq >= self.modseq, "{at}: HIGHESTMODSEQ falls");
        assert!(inbox.uid_next.get() >= self.uid_next, "{at}: UIDNEXT falls");
        (self.modseq, self.uid_next) = (inbox.highest_modseq, inbox.uid_next.get());
    }
}

/// Mailbox, UIDVALIDITY and UID.
type CachedUid = (String, u32, u32);

/// Returns the messages whose bodies are complete. A file server can keep a file's name but lose its
/// contents.
fn intact_messages(owner: &Owner) -> Vec<(CachedUid, String)> {
    let (snapshot, reader) = (owner.snapshot(), owner.reader());
    let mut whole = Vec::new();
    for (name, entry) in &snapshot.mailboxes {
        for (view, message) in
            entry.view.iter().flat_map(|view| view.iter().map(move |message| (view, message)))
        {
            let octets = reader.open(view.id, &message).and_then(|mut body| Ok(body.read_all(10_000)?));
            if let Some(octets) = octets.ok().filter(|octets| octets.len() as u64 == message.wire_size) {
                let number = (name.as_str().to_owned(), view.uid_validity.get(), message.uid.get());
                whole.push((number, String::from_utf8(octets).unwrap()));
            }
        }
    }
    whole
}

fn add(world: &mut World, owner: &mut Owner, texts: &[&str]) {
    for text in texts {
        let request = world.append("INBOX", &[text]);
        world.run(owner, request);
    }
}

fn missing(world: &mut World) -> Option<LossReport> {
    LossReport::assess(&world.setup().unwrap()).unwrap()
}

/// Accepts the loss, then rescans for long enough to detect missing files.
fn accept_and_rescan(world: &mut World) -> Owner {
    let setup = world.setup().unwrap();
    let mut owner = LossReport::assess(&setup).unwrap().unwrap().accept(setup, world.now).unwrap();
    rescan_twice(world, &mut owner);
    owner
}

fn rescan_twice(world: &mut World, owner: &mut Owner) {
    for _ in 0..2 {
        // Keep the filesystem's clock in step with the owner's.
        world.sim.set_now(SystemTime::UNIX_EPOCH + Duration::from_micros(world.now.unix_us));
        world.run(owner, Scan::Messages { mailbox: None });
        world.later(70);
    }
}

/// Snapshots the volume with three messages. Then adds two, expunges one, flags one, and rolls the volume
/// back. Also returns the volume's newer state.
fn rolled_back(volume: Volume, clients: &mut Clients) -> (World, Snapshot) {
    let mut world = World::new(volume);
    let mut owner = world.open();
    add(&mut world, &mut owner, &["one", "two", "three"]);
    clients.check(&owner, "before");
    let old = world.sim.snapshot();
    add(&mut world, &mut owner, &["four", "five"]);
    let mailbox = id_of(&owner, "INBOX");
    world.run(&mut owner, Change::Expunge { mailbox: mailbox.into(), which: Expunge::Exactly(uids(&[3])) });
    let (flags, uids) = (vec![Flag::parse("\\Seen").unwrap()], uids(&[1]));
    let edit = EditFlags { mailbox: mailbox.into(), uids, edit: FlagEdit::Add, flags, unchanged_since: None };
    world.run(&mut owner, Change::EditFlags(edit));
    clients.check(&owner, "after");
    drop(owner);
    let newest = world.sim.snapshot();
    world.sim.restore(&old);
    (world, newest)
}

#[test]
fn an_intact_account_has_no_loss_to_accept() {
    for volume in VOLUMES {
        let mut world = World::new(volume);
        assert!(missing(&mut world).is_none(), "a new one, {volume:?}");
        let mut owner = world.open();
        add(&mut world, &mut owner, &["one"]);
        drop(owner);
        assert!(missing(&mut world).is_none(), "{volume:?}");
    }
}

#[test]
fn the_loss_is_reported_before_anything_is_changed() {
    for volume in VOLUMES {
        let (mut world, _) = rolled_back(volume, &mut Clients::default());
        let base = world.sim.read_dir("/mail/ada/Maildir/new".as_ref()).unwrap().pop().unwrap().name;
        world.sim.unlink(&std::path::Path::new("/mail/ada/Maildir/new").join(base)).unwrap();
        world.sim.create("/mail/ada/Maildir/new/somebody.elses".as_ref()).unwrap();
        for _ in 0..2 {
            let missing = missing(&mut world).unwrap();
            let witness = missing.witness.unwrap();
            assert_eq!(witness.lsn, missing.proven_lsn + 4, "{volume:?}: {missing:?}");
            assert_eq!((missing.messages, missing.without_bytes, missing.unnamed), (3, 1, 1), "{volume:?}");
            assert!(missing.found.contains(&witness.segment_name()), "{missing:?}");
            assert!(world.try_open().is_err(), "{volume:?}: the loss needs the operator");
        }
    }
}

#[test]
fn accepting_a_loss_reuses_no_uid_or_modseq() {
    for volume in VOLUMES {
        let mut clients = Clients::default();
        let (mut world, _) = rolled_back(volume, &mut clients);
        let (highest, uid_next) = (clients.modseq, clients.uid_next);
        let mut owner = accept_and_rescan(&mut world);
        clients.check(&owner, "gone on");
        assert_eq!(picture(&owner).texts("INBOX"), [(1, "one"), (2, "two"), (3, "three")], "{volume:?}");
        assert_eq!(clients.uid_next, uid_next + 65_536, "{volume:?}");
        let snapshot = owner.snapshot();
        let inbox = snapshot.by_name(&name("INBOX")).unwrap().view.clone().unwrap();
        // A client that saw the lost changes gets a full resynchronization.
        assert_eq!(inbox.vanished_since(highest), None, "{volume:?}");
        assert!(inbox.iter().all(|message| message.modseq > highest), "{volume:?}");
        add(&mut world, &mut owner, &["six"]);
        clients.check(&owner, "six");
        let before = picture(&owner);
        drop(owner);
        assert!(missing(&mut world).is_none(), "it is whole again: {volume:?}");
        assert_eq!(picture(&world.open()), before, "{volume:?}");
    }
}

/// The volume alternates between its newer and older states, and the operator accepts the loss each time.
#[test]
fn alternating_volume_states_never_reuse_a_uid() {
    for volume in VOLUMES {
        let mut clients = Clients::default();
        let (mut world, mut other) = rolled_back(volume, &mut clients);
        for round in 0..6 {
            let at = format!("{volume:?}, round {round}");
            let mut owner = accept_and_rescan(&mut world);
            clients.check(&owner, &at);
            add(&mut world, &mut owner, &[&format!("a{round}"), &format!("b{round}")]);
            world.run(
                &mut owner,
                Change::Create { name: name(&format!("m{}", round / 2)), special_use: None },
            );
            let request = world.append(&format!("m{}", round / 2), &[&format!("c{round}")]);
            world.run(&mut owner, request);
            clients.check(&owner, &at);
            drop(owner);
            let this = world.sim.snapshot();
            world.sim.restore(&other);
            other = this;
            assert!(world.try_open().is_err(), "{at}: what was acknowledged since is missing");
        }
        let owner = accept_and_rescan(&mut world);
        let texts = picture(&owner);
        let texts: Vec<_> = texts.texts("INBOX").into_iter().map(|(_, text)| text.to_owned()).collect();
        assert_eq!(texts, ["one", "two", "three", "a0", "b0", "a2", "b2", "a4", "b4"], "{volume:?}");
    }
}

/// The lost files are copied back into the Maildir after the loss was accepted.
#[test]
fn files_copied_back_after_a_loss_become_messages_again() {
    for volume in VOLUMES {
        let mut clients = Clients::default();
        let (mut world, newest) = rolled_back(volume, &mut clients);
        let mut owner = accept_and_rescan(&mut world);
        clients.check(&owner, "gone on");
        let files = {
            let other = World::new(volume);
            other.sim.restore(&newest);
            let names = other.sim.read_dir("/mail/ada/Maildir/new".as_ref()).unwrap();
            let paths =
                names.into_iter().map(|entry| std::path::Path::new("/mail/ada/Maildir/new").join(entry.name));
            paths.map(|path| (path.clone(), other.sim.read(&path, 1 << 20).unwrap())).collect::<Vec<_>>()
        };
        for (path, bytes) in files {
            if !world.sim.exists(&path).unwrap() {
                world.sim.create(&path).unwrap().write_at(&bytes, 0).unwrap();
            }
        }
        rescan_twice(&mut world, &mut owner);
        clients.check(&owner, "copied back");
        let texts = picture(&owner);
        let mut texts: Vec<_> = texts.texts("INBOX").into_iter().map(|(_, text)| text.to_owned()).collect();
        texts.sort();
        assert_eq!(texts, ["five", "four", "one", "three", "two"], "{volume:?}");
    }
}

/// An owner was fenced before its last change committed, and its successor gave the same UID to another
/// message. After the rollback, nothing shows which of the two was committed.
#[test]
fn a_possibly_uncommitted_message_does_not_take_the_uid_of_a_committed_one() {
    let mut world = World::new(Volume::Shared);
    let mut clients = Clients::default();
    let mut fenced = world.open();
    add(&mut world, &mut fenced, &["one", "two"]);
    world.witness.lose_requests(3);
    let request = world.append("INBOX", &["never counted"]);
    world.try_run(&mut fenced, request).unwrap_err();
    drop(fenced);
    let old = world.sim.snapshot();
    let mut owner = world.open();
    add(&mut world, &mut owner, &["three"]);
    clients.check(&owner, "three");
    drop(owner);
    world.sim.restore(&old);
    let owner = accept_and_rescan(&mut world);
    clients.check(&owner, "gone on");
    let found = picture(&owner);
    let texts = found.texts("INBOX");
    assert_eq!(texts[..2], [(1, "one"), (2, "two")]);
    assert!(texts[2..].iter().all(|(uid, text)| *uid > 65_536 && *text == "never counted"), "{texts:?}");
}

/// The witness is restored too, so the rollback cannot be detected. The operator has to declare it.
#[test]
fn no_uid_is_reused_after_restoring_a_full_backup() {
    for volume in VOLUMES {
        let mut world = World::new(volume);
        let mut owner = world.open();
        let mut clients = Clients::default();
        add(&mut world, &mut owner, &["one", "two"]);
        drop(owner);
        let backup = (world.sim.snapshot(), world.witness.last());
        let mut owner = world.open();
        add(&mut world, &mut owner, &["three", "four"]);
        clients.check(&owner, "before");
        drop(owner);
        world.sim.restore(&backup.0);
        world.witness.restore(backup.1);
        world.later(60);
        let setup = world.setup().unwrap();
        let mut owner = crate::owner::recovery::accept_loss::open_after_restore(setup, world.now).unwrap();
        assert_eq!(picture(&owner).texts("INBOX"), [(1, "one"), (2, "two")]);
        add(&mut world, &mut owner, &["five"]);
        clients.check(&owner, &format!("{volume:?}, put back"));
        drop(owner);
        clients.check(&world.open(), "opened again");
    }
}

/// Files that are missing after a rollback must not be treated as removed by a user.
#[test]
fn a_volume_rollback_under_an_open_account_expunges_nothing() {
    let mut world = World::new(Volume::Shared);
    let mut owner = world.open();
    add(&mut world, &mut owner, &["one"]);
    let old = world.sim.snapshot();
    add(&mut world, &mut owner, &["two", "three"]);
    drop(owner);
    // This owner has written nothing, so it has no open file that would reveal the rollback.
    let mut owner = world.open();
    let shown = owner.snapshot();
    world.sim.restore(&old);
    for _ in 0..3 {
        // The rescan must change nothing, whether or not it is refused.
        let _looked = world.try_run(&mut owner, Scan::Messages { mailbox: None });
        world.later(70);
        assert_eq!(owner.snapshot().messages, shown.messages);
    }
    assert!(!owner.is_healthy());
    assert!(matches!(world.try_open(), Err(OpenError::Behind(_))));
}

#[test]
fn accepting_a_loss_survives_a_crash_at_every_operation() {
    for volume in VOLUMES {
        for calls in 0.. {
            let mut clients = Clients::default();
            let (mut world, _) = rolled_back(volume, &mut clients);
            let setup = world.setup().unwrap();
            let found = LossReport::assess(&setup).unwrap().unwrap();
            world.sim.stop_after(calls);
            let accepted = found.accept(setup, world.now);
            let was_killed = accepted.as_ref().map_or(true, |owner| !owner.is_healthy());
            drop(accepted);
            world.sim.crash(calls);
            let mut owner =
                if missing(&mut world).is_some() { accept_and_rescan(&mut world) } else { world.open() };
            rescan_twice(&mut world, &mut owner);
            clients.check(&owner, &format!("{volume:?}, killed after {calls}"));
            let texts = picture(&owner);
            assert_eq!(texts.texts("INBOX"), [(1, "one"), (2, "two"), (3, "three")], "{volume:?}, {calls}");
            add(&mut world, &mut owner, &["six"]);
            clients.check(&owner, "six");
            if !was_killed {
                assert!(calls > 5, "nothing was killed");
                break;
            }
        }
    }
}

/// Simulates a power cut on an `async` NFS export, which can lose any part of the acknowledged data.
#[test]
fn intact_messages_are_recovered_whatever_the_file_server_loses() {
    for (volume, seed) in VOLUMES.into_iter().flat_map(|volume| (0..150).map(move |seed| (volume, seed))) {
        let at = format!("{volume:?}, seed {seed}");
        let mut clients = Clients::default();
        let mut world = World::new(volume);
        let mut owner = world.open();
        add(&mut world, &mut owner, &["one", "two"]);
        if seed % 3 == 0 {
            owner.close(world.now);
        }
        world.sim.enable_quirk(ServerQuirk::SyncsNothing);
        add(&mut world, &mut owner, &["three"]);
        if seed % 2 == 0 {
            drop(owner);
            owner = world.open();
        }
        add(&mut world, &mut owner, &["four"]);
        clients.check(&owner, &at);
        drop(owner);
        world.sim.crash(seed);
        world.sim.clear_quirks();
        let mut owner = match world.try_open() {
            Ok(owner) => owner,
            Err(OpenError::Durability(_) | OpenError::Behind(_)) => accept_and_rescan(&mut world),
            Err(error) => panic!("{at}: {error}"),
        };
        rescan_twice(&mut world, &mut owner);
        clients.check(&owner, &at);
        let texts: Vec<_> = intact_messages(&owner).into_iter().map(|(_, text)| text).collect();
        for kept in ["one", "two"] {
            assert_eq!(texts.iter().filter(|text| text.contains(kept)).count(), 1, "{at}: {texts:?}");
        }
        add(&mut world, &mut owner, &["five"]);
        clients.check(&owner, &at);
    }
}

//! A volume that lost what was acknowledged, and an operator who goes on with what is left (`locking.md` §6.3).

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use model::{Flag, ModSeq};
use nfs_compat::Fs;
use nfs_compat::sim::{ServerQuirk, Snapshot};

use super::world::*;
use crate::api::fencing::Volume;
use crate::api::{EditFlags, Expunge, FlagEdit, Request};
use crate::owner::Owner;
use crate::owner::open::OpenError;
use crate::owner::recovery::accept_loss::LossReport;

const VOLUMES: [Volume; 2] = [Volume::Private, Volume::Shared];

/// What clients remember: which message a number stands for. It never stands for another.
#[derive(Default)]
struct Clients {
    seen: BTreeMap<Number, String>,
    modseq: ModSeq,
    uid_next: u32,
}

impl Clients {
    fn look(&mut self, owner: &Owner, at: &str) {
        for (number, text) in whole(owner) {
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
type Number = (String, u32, u32);

/// Messages whose bytes are all there: a server can keep the name of a file, and not what was in it.
fn whole(owner: &Owner) -> Vec<(Number, String)> {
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
        world.done(owner, request);
    }
}

fn missing(world: &mut World) -> Option<LossReport> {
    LossReport::assess(&world.setup().unwrap()).unwrap()
}

/// Goes on with what is left, and looks at the volume for long enough to miss what is missing.
fn go_on(world: &mut World) -> Owner {
    let setup = world.setup().unwrap();
    let mut owner = LossReport::assess(&setup).unwrap().unwrap().accept(setup, world.now).unwrap();
    look_around(world, &mut owner);
    owner
}

fn look_around(world: &mut World, owner: &mut Owner) {
    for _ in 0..2 {
        // Other programs' time goes on as ours does.
        world.sim.set_now(SystemTime::UNIX_EPOCH + Duration::from_micros(world.now.unix_us));
        world.done(owner, Request::Observe { mailbox: None });
        world.later(70);
    }
}

/// One, two and three are in the snapshot; then three is removed, one is read, and four and five come.
fn set_back(volume: Volume, clients: &mut Clients) -> (World, Snapshot) {
    let mut world = World::new(volume);
    let mut owner = world.open();
    add(&mut world, &mut owner, &["one", "two", "three"]);
    clients.look(&owner, "before");
    let old = world.sim.snapshot();
    add(&mut world, &mut owner, &["four", "five"]);
    let mailbox = id_of(&owner, "INBOX");
    world.done(&mut owner, Request::Expunge { mailbox: mailbox.into(), which: Expunge::Exactly(uids(&[3])) });
    let (flags, uids) = (vec![Flag::parse("\\Seen").unwrap()], uids(&[1]));
    let edit = EditFlags { mailbox: mailbox.into(), uids, edit: FlagEdit::Add, flags, unchanged_since: None };
    world.done(&mut owner, Request::EditFlags(edit));
    clients.look(&owner, "after");
    drop(owner);
    let newest = world.sim.snapshot();
    world.sim.restore(&old);
    (world, newest)
}

#[test]
fn an_account_that_lacks_nothing_cannot_be_gone_on_with_for_less() {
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
fn what_is_missing_is_told_before_anything_is_changed() {
    for volume in VOLUMES {
        let (mut world, _) = set_back(volume, &mut Clients::default());
        let base = world.sim.read_dir("/mail/ada/Maildir/new".as_ref()).unwrap().pop().unwrap().name;
        world.sim.unlink(&std::path::Path::new("/mail/ada/Maildir/new").join(base)).unwrap();
        world.sim.create("/mail/ada/Maildir/new/somebody.elses".as_ref()).unwrap();
        for _ in 0..2 {
            let missing = missing(&mut world).unwrap();
            let witness = missing.witness.unwrap();
            assert_eq!(witness.lsn, missing.proven_lsn + 4, "{volume:?}: {missing:?}");
            assert_eq!((missing.messages, missing.without_bytes, missing.unnamed), (3, 1, 1), "{volume:?}");
            assert!(missing.found.contains(&witness.segment_name()), "{missing:?}");
            assert!(world.try_open().is_err(), "{volume:?}: nothing goes on by itself");
        }
    }
}

#[test]
fn an_operator_goes_on_with_what_is_left_and_no_number_is_given_twice() {
    for volume in VOLUMES {
        let mut clients = Clients::default();
        let (mut world, _) = set_back(volume, &mut clients);
        let (highest, uid_next) = (clients.modseq, clients.uid_next);
        let mut owner = go_on(&mut world);
        clients.look(&owner, "gone on");
        assert_eq!(picture(&owner).texts("INBOX"), [(1, "one"), (2, "two"), (3, "three")], "{volume:?}");
        assert_eq!(clients.uid_next, uid_next + 65_536, "{volume:?}");
        let snapshot = owner.snapshot();
        let inbox = snapshot.by_name(&name("INBOX")).unwrap().view.clone().unwrap();
        // A client that knows the lost changes is told how things are now.
        assert_eq!(inbox.vanished_since(highest), None, "{volume:?}");
        assert!(inbox.iter().all(|message| message.modseq > highest), "{volume:?}");
        add(&mut world, &mut owner, &["six"]);
        clients.look(&owner, "six");
        let before = picture(&owner);
        drop(owner);
        assert!(missing(&mut world).is_none(), "it is whole again: {volume:?}");
        assert_eq!(picture(&world.open()), before, "{volume:?}");
    }
}

/// The volume's newer state is mounted after all; then the other again. Each time the operator goes on with it.
#[test]
fn what_was_lost_comes_back_and_nothing_is_confused() {
    for volume in VOLUMES {
        let mut clients = Clients::default();
        let (mut world, mut other) = set_back(volume, &mut clients);
        for round in 0..6 {
            let at = format!("{volume:?}, round {round}");
            let mut owner = go_on(&mut world);
            clients.look(&owner, &at);
            add(&mut world, &mut owner, &[&format!("a{round}"), &format!("b{round}")]);
            world.done(
                &mut owner,
                Request::Create { name: name(&format!("m{}", round / 2)), special_use: None },
            );
            let request = world.append(&format!("m{}", round / 2), &[&format!("c{round}")]);
            world.done(&mut owner, request);
            clients.look(&owner, &at);
            drop(owner);
            let this = world.sim.snapshot();
            world.sim.restore(&other);
            other = this;
            assert!(world.try_open().is_err(), "{at}: what was acknowledged since is missing");
        }
        let owner = go_on(&mut world);
        let texts = picture(&owner);
        let texts: Vec<_> = texts.texts("INBOX").into_iter().map(|(_, text)| text.to_owned()).collect();
        assert_eq!(texts, ["one", "two", "three", "a0", "b0", "a2", "b2", "a4", "b4"], "{volume:?}");
    }
}

/// What was lost is copied back beside what came since.
#[test]
fn messages_that_are_copied_back_are_messages_again() {
    for volume in VOLUMES {
        let mut clients = Clients::default();
        let (mut world, newest) = set_back(volume, &mut clients);
        let mut owner = go_on(&mut world);
        clients.look(&owner, "gone on");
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
        look_around(&mut world, &mut owner);
        clients.look(&owner, "copied back");
        let texts = picture(&owner);
        let mut texts: Vec<_> = texts.texts("INBOX").into_iter().map(|(_, text)| text.to_owned()).collect();
        texts.sort();
        assert_eq!(texts, ["five", "four", "one", "three", "two"], "{volume:?}");
    }
}

/// An owner was deposed before its last change counted, and the next one gave its UID to another message. Nobody can tell
/// any more which of them counted.
#[test]
fn what_may_never_have_counted_does_not_come_back_in_the_place_of_what_did() {
    let mut world = World::new(Volume::Shared);
    let mut clients = Clients::default();
    let mut deposed = world.open();
    add(&mut world, &mut deposed, &["one", "two"]);
    world.keeper.lose_questions(3);
    let request = world.append("INBOX", &["never counted"]);
    world.ask(&mut deposed, request).unwrap_err();
    drop(deposed);
    let old = world.sim.snapshot();
    let mut owner = world.open();
    add(&mut world, &mut owner, &["three"]);
    clients.look(&owner, "three");
    drop(owner);
    world.sim.restore(&old);
    let owner = go_on(&mut world);
    clients.look(&owner, "gone on");
    let found = picture(&owner);
    let texts = found.texts("INBOX");
    assert_eq!(texts[..2], [(1, "one"), (2, "two")]);
    assert!(texts[2..].iter().all(|(uid, text)| *uid > 65_536 && *text == "never counted"), "{texts:?}");
}

/// Nothing here remembers what came since the backup: the operator has to say that there was something.
#[test]
fn after_a_backup_of_everything_no_client_takes_a_new_message_for_one_that_it_knows() {
    for volume in VOLUMES {
        let mut world = World::new(volume);
        let mut owner = world.open();
        let mut clients = Clients::default();
        add(&mut world, &mut owner, &["one", "two"]);
        drop(owner);
        let backup = (world.sim.snapshot(), world.keeper.last());
        let mut owner = world.open();
        add(&mut world, &mut owner, &["three", "four"]);
        clients.look(&owner, "before");
        drop(owner);
        world.sim.restore(&backup.0);
        world.keeper.put_back(backup.1);
        world.later(60);
        let setup = world.setup().unwrap();
        let mut owner = crate::owner::recovery::accept_loss::open_after_restore(setup, world.now).unwrap();
        assert_eq!(picture(&owner).texts("INBOX"), [(1, "one"), (2, "two")]);
        add(&mut world, &mut owner, &["five"]);
        clients.look(&owner, &format!("{volume:?}, put back"));
        drop(owner);
        clients.look(&world.open(), "opened again");
    }
}

/// Files that are missing then were removed by nobody.
#[test]
fn a_volume_that_is_set_back_under_an_open_account_expunges_nothing() {
    let mut world = World::new(Volume::Shared);
    let mut owner = world.open();
    add(&mut world, &mut owner, &["one"]);
    let old = world.sim.snapshot();
    add(&mut world, &mut owner, &["two", "three"]);
    drop(owner);
    // One that has written nothing, and so has no file open that would tell.
    let mut owner = world.open();
    let shown = owner.snapshot();
    world.sim.restore(&old);
    for _ in 0..3 {
        // Refused or not, nothing comes of it.
        let _looked = world.ask(&mut owner, Request::Observe { mailbox: None });
        world.later(70);
        assert_eq!(owner.snapshot().messages, shown.messages);
    }
    assert!(!owner.is_healthy());
    assert!(matches!(world.try_open(), Err(OpenError::Behind(_))));
}

#[test]
fn whoever_is_killed_on_the_way_finds_it_to_be_done_or_done() {
    for volume in VOLUMES {
        for calls in 0.. {
            let mut clients = Clients::default();
            let (mut world, _) = set_back(volume, &mut clients);
            let setup = world.setup().unwrap();
            let found = LossReport::assess(&setup).unwrap().unwrap();
            world.sim.stop_after(calls);
            let accepted = found.accept(setup, world.now);
            let was_killed = accepted.as_ref().map_or(true, |owner| !owner.is_healthy());
            drop(accepted);
            world.sim.crash(calls);
            let mut owner = if missing(&mut world).is_some() { go_on(&mut world) } else { world.open() };
            look_around(&mut world, &mut owner);
            clients.look(&owner, &format!("{volume:?}, killed after {calls}"));
            let texts = picture(&owner);
            assert_eq!(texts.texts("INBOX"), [(1, "one"), (2, "two"), (3, "three")], "{volume:?}, {calls}");
            add(&mut world, &mut owner, &["six"]);
            clients.look(&owner, "six");
            if !was_killed {
                assert!(calls > 5, "nothing was killed");
                break;
            }
        }
    }
}

/// An `async` export that loses power: any part of what was acknowledged may be gone.
#[test]
fn whatever_a_server_forgets_no_message_with_bytes_is_left_behind() {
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
        clients.look(&owner, &at);
        drop(owner);
        world.sim.crash(seed);
        world.sim.clear_quirks();
        let mut owner = match world.try_open() {
            Ok(owner) => owner,
            Err(OpenError::Durability(_) | OpenError::Behind(_)) => go_on(&mut world),
            Err(error) => panic!("{at}: {error}"),
        };
        look_around(&mut world, &mut owner);
        clients.look(&owner, &at);
        let texts: Vec<_> = whole(&owner).into_iter().map(|(_, text)| text).collect();
        for kept in ["one", "two"] {
            assert_eq!(texts.iter().filter(|text| text.contains(kept)).count(), 1, "{at}: {texts:?}");
        }
        add(&mut world, &mut owner, &["five"]);
        clients.look(&owner, &at);
    }
}

//! Releasing an account to a Dovecot store and adopting one, with a fault at every step.

use std::collections::BTreeMap;

use model::{MailboxName, ModSeq, Uid};
use nfs_compat::sim::ServerQuirk;
use store::dovecot::release::{Mailbox, Message, Release, ReleaseError, ReleaseFormat, UNFINISHED};
use store::dovecot::{self, DecodedMessage, Location};

use super::*;
use crate::owner::tests::external::sync_all;

pub(super) fn release(world: &World, owner: &Owner, root: &Path) -> Result<(), ReleaseError> {
    let to = match world.kind {
        StoreKind::Maildir => ReleaseFormat::Maildir,
        StoreKind::Mdbox => ReleaseFormat::Mdbox,
        StoreKind::Sdbox => ReleaseFormat::Sdbox,
    };
    let (snapshot, format) = (owner.snapshot(), &owner.setup.format);
    let mut release =
        Release::begin(Arc::clone(&world.fs), root, to, snapshot.mailboxes.keys(), 1_767_225_000)?;
    for (name, entry) in &snapshot.mailboxes {
        let view = entry.view.as_ref().unwrap();
        let mut keywords = std::collections::BTreeSet::from([model::Keyword::new("$Work").unwrap()]);
        keywords.extend(view.iter().flat_map(|message| message.flag_state().keywords().to_vec()));
        let mut mailbox = release.mailbox(&Mailbox {
            name: name.clone(),
            guid: view.id,
            uid_validity: view.uid_validity,
            uid_next: view.uid_next,
            highest_modseq: view.highest_modseq.0,
            first_recent: view.uid_next.get(),
            keywords: keywords.into_iter().collect(),
            has_pop3_uidls: false,
            has_pop3_orders: false,
            access: [("bob", "lr".to_owned())].into_iter().collect(),
        })?;
        for message in view.iter() {
            let released = Message {
                uid: message.uid,
                flags: message.flags,
                keywords: message.keywords.as_deref().unwrap_or_default(),
                modseq: message.modseq.0,
                id: message.message,
                guid: &message.message.to_string(),
                internal_date: message.internal_date,
                save_date: message.save_date,
                wire_size: message.wire_size,
                pop3_uidl: None,
                pop3_order: None,
                base: &message.base,
            };
            mailbox.push(&released, &format.open(view.id, &message.base)?)?;
        }
        mailbox.finish()?;
    }
    Ok(release.finish(&snapshot.subscriptions.iter().cloned().collect::<Vec<_>>())?)
}

/// Describes the store as Dovecot would read it.
fn read(world: &World, root: &Path) -> Vec<String> {
    let at = Location::recognise(&*world.fs, root).unwrap().unwrap();
    let store = dovecot::read(&*world.fs, &at).unwrap();
    let mut said = vec![format!("{:?} {:?}", store.damage, store.subscriptions)];
    for mailbox in &store.mailboxes {
        let dovecot::LegacyMailbox { name, uid_validity, uid_next, access, .. } = mailbox;
        said.push(format!("{name} {uid_validity:?} {uid_next} {:?}", access.list("")));
        for dovecot::LegacyMessage { uid, flags, keywords, internal_date, extent, .. } in &mailbox.messages {
            let mut plain = DecodedMessage::open(&*world.fs, &at, extent, &Default::default()).unwrap();
            let (mut text, mut piece) = (Vec::new(), [0; 100]);
            while let count @ 1.. = plain.read_at(&mut piece, text.len() as u64).unwrap() {
                text.extend_from_slice(&piece[..count]);
            }
            said.push(format!(
                "{uid} {flags:?} {keywords:?} {internal_date} {}",
                String::from_utf8_lossy(&text)
            ));
        }
    }
    said
}

#[test]
fn a_fault_at_any_step_of_a_release_leaves_the_store_complete_or_marked_unfinished() {
    let root = Path::new("/released/ada");
    for kind in KINDS {
        let (world, owner) = with_mail(kind, Volume::Private);
        let account = picture(&owner);
        let saved = SavedWorld::of(world);
        release(&saved.world, &owner, root).unwrap();
        let whole = read(&saved.world, root);
        assert!(["one", "two"].iter().all(|text| whole.concat().contains(&wire(text))), "{whole:?}");
        let prepare = || {
            let mut world = saved.restore();
            let owner = world.open();
            (world.sim.clone(), (world, owner))
        };
        let calls = at_every_step(
            prepare,
            |(world, owner)| release(world, owner, root),
            |(mut world, owner), released, step| {
                drop(owner);
                world.sim.crash(step.call);
                let files = tree(&world.sim, root);
                let is_marked = files.contains_key(&root.join(UNFINISHED));
                assert!(released.is_err() || !is_marked);
                if released.is_ok() || !(is_marked || files.is_empty()) {
                    assert_eq!(read(&world, root), whole, "{kind:?}");
                }
                assert_eq!(picture(&world.open()), account);
            },
        );
        assert!(calls > 30, "{calls}");
    }
}

#[test]
fn a_mailbox_in_a_substitute_directory_is_released_under_its_name() {
    let mut world = World::new(Volume::Private);
    world.sim.enable_quirk(ServerQuirk::ReservesSnap);
    let mut owner = world.open();
    world.run(&mut owner, Change::Create { name: name("snap"), special_use: None });
    let append = world.append("snap", &["one"]);
    world.run(&mut owner, append);

    release(&world, &owner, "/same".as_ref()).unwrap();
    let released = read(&world, "/same".as_ref());
    assert!(released.iter().any(|line| line.starts_with("snap ")), "{released:?}");
    assert!(released.concat().contains(&wire("one")), "{released:?}");

    world.sim.clear_quirks();
    release(&world, &owner, "/other".as_ref()).unwrap();
    assert!(world.fs.exists("/other/.snap/cur".as_ref()).unwrap());
    assert_eq!(read(&world, "/other".as_ref()), released);
}

/// Returns the state that [`picture`] omits: ACLs, message ids and dates.
fn details(owner: &Owner) -> Vec<String> {
    let snapshot = owner.snapshot();
    let views = snapshot.mailboxes.values().filter_map(|entry| entry.view.as_ref());
    let of_mailbox = |view: &Arc<crate::MailboxView>| {
        let messages: Vec<_> =
            view.iter().map(|one| (one.message, one.internal_date, one.save_date)).collect();
        format!("{:?} {messages:?}", snapshot.access.get(view.id))
    };
    views.map(of_mailbox).collect()
}

/// Each mailbox's HIGHESTMODSEQ and the modseq of each of its messages.
type ModSeqs = BTreeMap<MailboxName, (ModSeq, BTreeMap<Uid, ModSeq>)>;

fn modseqs(owner: &Owner) -> ModSeqs {
    let of_mailbox = |(name, entry): (&MailboxName, &crate::snapshot::MailboxEntry)| {
        let view = entry.view.as_ref()?;
        Some((name.clone(), (view.highest_modseq, view.iter().map(|one| (one.uid, one.modseq)).collect())))
    };
    owner.snapshot().mailboxes.iter().filter_map(of_mailbox).collect()
}

fn adopt_at_every_step(kind: StoreKind, directory: &str) {
    let root = Path::new(HOME).join(directory);
    let (world, expected, former_modseqs) = legacy_store(kind, &root);
    let saved = SavedWorld::of(world);
    let old = tree(&saved.world.sim, &root);
    let undisturbed = details(&saved.restore().open());
    let prepare = || {
        let world = saved.restore();
        (world.sim.clone(), world)
    };
    let calls = at_every_step(prepare, World::try_open, |mut world, opened, step| {
        // If the open succeeds, clients may temporarily see fewer messages, but never different UIDs.
        let served =
            opened.ok().filter(|_| step.process_survives()).map(|owner| (picture(&owner), modseqs(&owner)));
        if let Some((shown, _)) = &served {
            for (name, mailbox) in &shown.mailboxes {
                let later = &expected.mailboxes[name];
                assert_eq!(mailbox.uid_validity, later.uid_validity, "{name}");
                assert!(
                    mailbox.messages.iter().all(|(uid, seen)| later.messages.get(uid) == Some(seen)),
                    "{name}"
                );
            }
        }
        let owner = world.open();
        assert_eq!((&picture(&owner), &details(&owner)), (&expected, &undisturbed));
        let now = modseqs(&owner);
        assert!(served.is_some() || now == former_modseqs, "{now:?} {former_modseqs:?}");
        for (name, (reported, known)) in served.iter().flat_map(|(_, modseqs)| modseqs) {
            let is_told = |(uid, modseq)| known.get(uid) == Some(modseq) || modseq > reported;
            assert!(
                now[name].0 >= *reported && now[name].1.iter().all(is_told),
                "{name}: {now:?} {served:?}"
            );
        }
        let mut files = tree(&world.sim, &root);
        // An adopted Maildir becomes the live store and gains files that identify its mailboxes.
        files.retain(|path, _| kind != StoreKind::Maildir || old.contains_key(path));
        assert!(files == old, "the old store has changed: {:?}, {:?}", files.keys(), old.keys());
        assert_usable(world, owner, step);
    });
    assert!(calls > 50, "{calls}");
}

/// Creates a legacy store at `root` with the contents from [`with_mail`]. Also returns the state that its
/// clients have seen.
fn legacy_store(kind: StoreKind, root: &Path) -> (World, Picture, ModSeqs) {
    let (mut world, owner) = with_mail(kind, Volume::Private);
    // Advance the clock, so that a recreated mailbox would get a different UIDVALIDITY.
    world.later(1000);
    let known = picture(&owner);
    release(&world, &owner, &Path::new("/old").join(root.strip_prefix("/mail").unwrap())).unwrap();
    for (from, to) in [("/mail", "/former"), ("/old", "/mail")] {
        world.fs.rename(Path::new(from), Path::new(to)).unwrap();
    }
    sync_all(&world, Path::new("/"));
    world.witness.restore(None);
    (world, known, modseqs(&owner))
}

#[test]
fn a_client_at_the_last_legacy_modseq_learns_of_a_later_removal() {
    for (kind, directory) in
        [(StoreKind::Maildir, "Maildir/cur"), (StoreKind::Sdbox, "sdbox/mailboxes/INBOX/dbox-Mails")]
    {
        let (mut world, _, former) =
            legacy_store(kind, &Path::new(HOME).join(directory.split('/').next().unwrap()));
        let files = tree(&world.sim, &Path::new(HOME).join(directory));
        let file = files.keys().find(|path| !path.to_string_lossy().contains("dovecot")).unwrap();
        world.fs.unlink(file).unwrap();
        let (owner, (reported, had)) = (world.open(), &former[&name("INBOX")]);
        let inbox = owner.snapshot().by_name(&name("INBOX")).unwrap().view.clone().unwrap();
        if kind == StoreKind::Maildir {
            assert_eq!(inbox.len() as usize, had.len() - 1);
            assert!(inbox.highest_modseq > *reported && inbox.vanished_since(*reported).is_none());
        } else {
            // Deleting an sdbox file is never an expunge. The message stays listed with a missing body.
            assert_eq!((inbox.len() as usize, inbox.highest_modseq), (had.len(), *reported));
            assert_eq!(owner.image.view_builder.pending.lost.len(), 1);
        }
    }
}

#[test]
fn modseqs_are_discarded_if_the_index_disagrees_with_the_maildir() {
    // The first Maildir becomes the live store. The second is only read in place.
    for directory in ["Maildir", "mail"] {
        let root = Path::new(HOME).join(directory);
        let (mut world, _, former) = legacy_store(StoreKind::Maildir, &root);
        let file = tree(&world.sim, &root.join("cur")).into_keys().next().unwrap();
        world.fs.rename(&file, Path::new(&format!("{}D", file.display()))).unwrap();
        let (reported, _) = former[&name("INBOX")];
        let (_, messages) = &modseqs(&world.open())[&name("INBOX")];
        assert!(messages.values().all(|modseq| modseq.0 > reported.0 + 100), "{directory}: {messages:?}");
    }
}

#[test]
fn a_mailbox_added_after_adoption_gets_new_modseqs() {
    let (mut world, _, former) = legacy_store(StoreKind::Maildir, Path::new("/mail/ada/Maildir"));
    let (late, (reported, _)) = former.iter().find(|(name, _)| !name.is_inbox()).unwrap();
    let (directory, aside) = (Path::new(HOME).join(format!("Maildir/.{late}")), Path::new("/aside"));
    world.fs.rename(&directory, aside).unwrap();
    drop(world.open());
    world.fs.rename(aside, &directory).unwrap();
    let (highest, messages) = &modseqs(&world.open())[late];
    assert!(highest > reported && messages.values().all(|modseq| modseq > reported));
}

#[test]
#[ignore = "qualify: replays thousands of steps"]
fn maildir_adoption_gives_the_same_result_after_a_fault_at_any_step() {
    adopt_at_every_step(StoreKind::Maildir, "Maildir");
}

#[test]
fn mdbox_adoption_gives_the_same_result_after_a_fault_at_any_step() {
    adopt_at_every_step(StoreKind::Mdbox, "mdbox");
}

#[test]
fn sdbox_adoption_gives_the_same_result_after_a_fault_at_any_step() {
    adopt_at_every_step(StoreKind::Sdbox, "sdbox");
}

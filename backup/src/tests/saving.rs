//! What a backup writes, and when it refuses.

use std::sync::atomic::{AtomicUsize, Ordering};

use nfs_compat::ErrorKind;
use nfs_compat::sim::Operation;

use super::*;
use crate::block::BLOCK_BYTES;
use crate::pack::PACK_BYTES;

#[test]
fn bodies_of_any_size_return() {
    let site = Site::saved(&[0, 1, BLOCK_BYTES - 1, BLOCK_BYTES, BLOCK_BYTES + 1, 4 * PACK_BYTES + 5, 9]);
    site.assert_restores();
    site.assert_sound();
    assert!(site.files().packs.iter().all(|pack| pack.size < 2 * PACK_BYTES as u64));
}

#[test]
fn a_state_of_several_blocks_returns() {
    let site = Site::saved(&[20; 3000]);
    assert!(block::encode(&site.state).unwrap().len() > BLOCK_BYTES);
    site.assert_restores();
}

#[test]
fn a_body_is_written_once_and_an_unchanged_account_not_at_all() {
    let mut site = Site::saved(&[100, 100]);
    let before = site.contents();
    site.now_us += 9 * DAY_US;
    assert!(!site.save_with(|_| panic!("a body was opened")).unwrap().is_new);
    assert_eq!(site.contents(), before);

    for number in [0, 7, 7] {
        site.deliver(text(number, 100));
    }
    let syncs = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&syncs);
    site.sim.fail_when(ErrorKind::Failed, move |call| {
        counter.fetch_add(
            matches!(call.operation, Operation::Sync | Operation::SyncDir).into(),
            Ordering::Relaxed,
        );
        false
    });
    assert_eq!(site.save().unwrap().written_bodies, 1);
    assert_eq!(syncs.load(Ordering::Relaxed), 4);
    assert_eq!(site.contents().len(), before.len() + 2);
    site.assert_restores();
}

#[test]
fn new_mail_is_saved_without_reading_a_pack() {
    let mut site = Site::saved(&[100, 3 * BLOCK_BYTES]);
    for number in 2..12 {
        site.now_us += 2 * DAY_US;
        site.deliver(text(number, 100));
        site.save().unwrap();
    }

    let packs: Vec<String> = site.files().packs.iter().map(|pack| pack.name().to_owned()).collect();
    site.sim.fail_when(ErrorKind::NotPermitted, move |call| {
        call.operation == Operation::Open && packs.iter().any(|name| call.path.ends_with(name))
    });
    for number in 12..14 {
        site.deliver(text(number, 100));
        assert_eq!(site.save().unwrap().written_bodies, 1);
    }

    site.sim.clear_faults();
    site.assert_restores();
}

#[test]
fn unreadable_bodies_are_named_and_the_rest_is_saved() {
    let mut site = Site::new();
    for (number, size) in [(0, 50), (1, 3 * PACK_BYTES), (2, 50), (3, 50), (3, 50)] {
        site.deliver(text(number, size));
    }
    let open = |index: usize| match index {
        0 => Opened::Absent,
        1 => opened(&text(9, 3 * PACK_BYTES)),
        2 => opened(&text(2, 49)),
        3 => Opened::Failed("its copy is sound".to_owned()),
        _ => opened(&site.mail[index]),
    };
    let unsaved = site.save_with(|index| Ok(open(index))).unwrap().unsaved;
    let unsaved: Vec<_> = unsaved.into_iter().map(|unsaved| (unsaved.index, unsaved.cause)).collect();
    assert_eq!(
        unsaved,
        [(0, UnsavedCause::Absent), (1, UnsavedCause::Mismatch), (2, UnsavedCause::Mismatch)]
    );
    site.read(&site.mail[3]).unwrap();
    site.assert_sound();

    assert_eq!(site.save().unwrap().written_bodies, 3);
    site.assert_restores();
}

#[test]
fn an_interrupted_backup_is_continued() {
    let mut site = Site::saved(&[10]);
    for number in 1..=6 {
        site.deliver(text(number, BLOCK_BYTES));
    }
    let open = |index: usize| {
        if index < 6 { Ok(opened(&site.mail[index])) } else { Err(Error::Interrupted(String::new())) }
    };
    assert!(site.save_with(open).is_err());

    site.now_us += 3 * DAY_US;
    site.prune_twice().unwrap();
    assert_eq!(site.save().unwrap().written_bodies, 2);
    site.assert_restores();
}

#[test]
fn backups_are_chosen_by_time_and_ordered_without_the_clock() {
    let mut site = Site::saved(&[10]);
    for time_us in [START_US + 9000 * DAY_US, START_US + DAY_US] {
        site.now_us = time_us;
        site.deliver(text(time_us, 10));
        site.save().unwrap();
    }

    let chosen = |at_us| Some(site.repository.choose(site.account(), at_us).unwrap().backup?.saved.len());
    assert_eq!(
        [Some(START_US - 1), Some(START_US), Some(site.now_us), None].map(chosen),
        [None, Some(1), Some(3), Some(3)]
    );
}

#[test]
fn an_account_that_lost_its_history_is_saved_only_after_a_restore_or_by_force() {
    let mut site = Site::new();
    site.use_keys(&[&rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()]);
    site.deliver(text(0, 10));
    site.deliver(text(1, 10));
    site.save().unwrap();

    // The new site has no key, and its operations overtake the old ones.
    let mut empty = Site { sim: site.sim.clone(), now_us: START_US + HOUR_US, ..Site::new() };
    empty.use_keys(&[]);
    for number in 2..7 {
        assert!(matches!(empty.save(), Err(Error::Diverged)), "{number}");
        empty.deliver(text(number, 10));
    }

    let value = Some(empty.now_us.to_string().into_bytes());
    empty.apply(Op::Metadata { mailbox: None, key: RESTORED_AT.to_owned(), value });
    empty.save().unwrap();

    assert!(matches!(site.save(), Err(Error::Diverged)));
    site.if_diverged = IfDiverged::Save;
    site.save().unwrap();
    site.assert_restores();
}

#[test]
fn the_next_backup_needs_neither_clear_text_nor_the_old_key() {
    let [old, new] = [(); 2].map(|()| rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap());
    let mut site = Site::saved(&[100, 100]);
    site.end_run("a1");
    assert!(site.shows(&site.mail[0]) && site.shows(b"ada@"));

    for keys in [&[&old][..], &[&new, &old]] {
        site.use_keys(keys);
        assert_eq!(site.repository.last_runs().unwrap(), []);
        // The first body is left only in the backups.
        site.save_with(|index| Ok(if index == 0 { Opened::Absent } else { opened(&site.mail[1]) })).unwrap();
        site.end_run("a1");
    }

    site.use_keys(&[&new]);
    site.now_us += 5 * DAY_US;
    site.prune_twice().unwrap();
    site.repository.prune_runs(KEEP, site.now_us).unwrap();
    assert_eq!(site.contents().len(), 4);
    assert!(!site.shows(&site.mail[0]) && !site.shows(b"ada@"));
    site.assert_restores();
}

#[test]
fn only_the_site_in_the_marker_writes() {
    let mut site = Site::saved(&[10]);
    let tree = tree(&site.sim);
    let open =
        |name, if_missing| Repository::open_for_writing(Arc::clone(&tree), encoding(&[]), name, if_missing);
    assert!(matches!(open("b", IfMissing::Create), Err(Error::OtherSite { .. })));

    site.put("roost-backup", b"format 2\n".to_vec());
    assert!(matches!(Repository::open(Arc::clone(&tree), encoding(&[])), Err(Error::Newer(2))));

    site.unlink("roost-backup");
    assert!(matches!(open("a", IfMissing::Fail), Err(Error::NoMarker(_))));
    assert!(matches!(site.save(), Err(Error::NoMarker(_))));

    site.repository = Repository::open(tree, encoding(&[])).unwrap();
    site.assert_restores();
    assert!(matches!(site.prune_twice(), Err(Error::ReadOnly)));
}

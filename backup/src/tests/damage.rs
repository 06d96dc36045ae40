//! Damaged and missing files: what is lost, what is reported, and what is repaired.

use super::*;
use crate::block::BLOCK_BYTES;
use crate::names::RUNS;

#[test]
fn a_change_of_any_byte_and_a_cut_at_any_length_are_found() {
    let site = Site::saved(&[20, 20]);
    site.end_run("a1");
    let mut files = site.contents();
    files.remove("roost-backup");

    for (path, bytes) in files {
        let check =
            || if path.starts_with(RUNS) { site.repository.check_runs().unwrap() } else { site.check() };
        let mut rules = Vec::new();
        for at in 0..bytes.len() {
            site.flip(&path, at as u64);
            assert!(check().is_damaged(), "byte {at} of {path}");
            site.put(&path, bytes[..at].to_vec());
            if !check().is_damaged() {
                rules.push(site.repository.choose(site.account(), None).unwrap().backup.unwrap().id_rules);
                site.assert_restores();
            }
            site.put(&path, bytes.clone());
        }
        // Without its last two values, a manifest is one of release 0.3.0, and without the last one of 0.4.0.
        let expected = if path.contains("manifest") { vec![Some(IdRules::default()), None] } else { vec![] };
        assert_eq!(rules, expected, "{path}");
        assert!(!check().is_damaged());
    }
}

#[test]
fn damage_anywhere_in_a_pack_is_repaired_and_then_pruned() {
    for at in (0..Site::saved(&[20, 20]).files().packs[0].size).step_by(3) {
        let mut site = Site::saved(&[20, 20]);
        site.flip(&site.files().packs[0].path, at);
        assert!(site.check().is_damaged());
        assert_eq!(site.repository.accounts_to_repair().unwrap(), [site.account()].into());

        site.save().unwrap();
        site.assert_sound();
        assert!(site.repository.accounts_to_repair().unwrap().is_empty());

        site.now_us += 2 * DAY_US;
        site.prune_twice().unwrap();
        assert!(site.check().replaced.is_empty(), "{at}");
        site.assert_restores();
    }
}

#[test]
fn a_damaged_index_costs_nothing_and_a_damaged_block_only_itself() {
    let mut site = Site::new();
    site.use_keys(&[&rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()]);
    for number in 0..3 {
        site.deliver(text(number, BLOCK_BYTES / 2 + 1));
    }
    site.save().unwrap();

    let pack = &site.files().packs[0];
    site.flip(&pack.path, pack.size - 20);
    site.assert_restores();

    site.flip(&pack.path, 6);
    assert_eq!(site.check().lost, [LostBody { body: body_id(&site.mail[0]), backup: site.backups()[0] }]);
    assert!(site.read(&site.mail[0]).unwrap_err().is_damage());
    site.read(&site.mail[1]).unwrap();

    // The repair also covers a message that only the earlier backup has.
    site.mail.pop();
    site.save().unwrap();
    site.unlink(&pack.path);
    site.assert_sound();
}

#[test]
fn a_vanished_pack_is_written_again() {
    let mut site = Site::saved(&[20]);
    site.unlink(&site.files().packs[0].path);
    site.save().unwrap();
    site.assert_restores();

    site.unlink(&site.files().packs[0].path);
    assert_eq!(site.prune_twice().unwrap().problems.len(), 1);
    assert_eq!(site.repository.accounts_to_repair().unwrap(), [site.account()].into());
}

#[test]
fn a_damaged_manifest_replaces_no_backup() {
    let mut site = Site::with_waste();
    let manifest = &site.files().manifests[1];
    // This is in the state, which the list of packs follows.
    site.flip(&manifest.path, manifest.size - 100);
    assert_eq!(site.prune_twice().unwrap().problems.len(), 1);

    let chosen = site.repository.choose(site.account(), None).unwrap();
    assert_eq!(chosen.damaged.len(), 1);
    assert_eq!(chosen.backup.unwrap().summary.id.time_us, START_US);

    assert!(site.save().unwrap().is_new);
    site.prune_twice().unwrap();
    assert_eq!(site.backups().len(), 3);
    site.read(&text(0, 100)).unwrap();

    site.now_us += 5 * DAY_US;
    site.prune_twice().unwrap();
    site.assert_sound();
    site.assert_restores();
}

#[test]
fn a_pack_stays_if_its_replacement_is_damaged() {
    let mut site = Site::with_waste();
    site.repository.prune(site.account(), &site.rules()).unwrap();
    site.flip(&site.files().packs[1].path, 50);

    assert_eq!(site.prune_twice().unwrap().problems.len(), 1);
    site.assert_restores();
}

#[test]
fn a_missing_key_is_no_damage() {
    let mut site = Site::new();
    site.use_keys(&[&rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()]);
    site.deliver(text(0, 20));
    site.save().unwrap();

    site.use_keys(&[]);
    assert!(matches!(site.repository.choose(site.account(), None), Err(Error::NoKey(_))));
    assert!(matches!(site.read(&site.mail[0]), Err(Error::NoKey(_))));
    assert!(!site.check().is_damaged() && !site.check().problems.is_empty());

    site.delete();
    site.now_us += 99 * DAY_US;
    assert!(site.prune_twice().unwrap().problems[0].to_string().contains("remove the directory"));
    assert_eq!(site.check().files, 2);
}

#[test]
fn nonsense_with_a_valid_checksum_is_survived() {
    for seed in 0..300 {
        let random = text(seed, 5);
        let untouched = vec![0; usize::from(random[2] % 64)];
        fuzz::files(&[&[random[0], random[1] % 5], &untouched[..], &random[3..]].concat());
    }
}

#[test]
fn a_loss_in_an_earlier_backup_is_reported_but_asks_for_no_further_repair() {
    let mut site = Site::saved(&[100, 100]);
    site.flip(&site.files().packs[0].path, 50);
    site.check();
    site.now_us += 5 * DAY_US;
    site.mail.pop();
    site.save().unwrap();

    assert!(site.prune_twice().unwrap().problems.is_empty());
    assert_eq!(site.check().lost.len(), 1);
    assert!(site.repository.accounts_to_repair().unwrap().is_empty());
}

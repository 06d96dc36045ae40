//! Run files, and the catalog with and without them.

use super::*;
use crate::names::RUNS;

fn entry_at(site: &Site, at_us: Option<u64>) -> Option<Entry> {
    site.repository.catalog_at(at_us).unwrap().table.get(site.account().id)
}

#[test]
fn the_catalog_is_that_of_its_time_and_an_empty_site_buries_no_deletion() {
    let mut site = Site::saved(&[10]);
    let before = site.entry.clone();
    site.end_run("a1");
    site.now_us += HOUR_US;
    site.delete();
    let run = site.end_run("a2");
    site.repository.write_run(&run, []).unwrap();

    assert_eq!(entry_at(&site, Some(START_US - 1)), None);
    assert_eq!(entry_at(&site, Some(START_US)), Some(before));
    assert_eq!(entry_at(&site, None).unwrap(), site.entry);
}

#[test]
fn manifests_supply_the_catalog_without_a_sound_run() {
    let site = Site::saved(&[10]);
    assert_eq!(entry_at(&site, None).unwrap(), site.entry);

    site.end_run("a1");
    site.flip(&site.repository.files(RUNS).unwrap().runs[0].path, 30);
    assert_eq!(entry_at(&site, None).unwrap(), site.entry);
    assert_eq!(site.repository.last_runs().unwrap(), []);

    site.end_run("a1");
    assert!(!site.repository.check_runs().unwrap().is_damaged());
}

#[test]
fn a_run_reveals_a_vanished_manifest() {
    let site = Site::saved(&[10]);
    site.end_run("a1");
    site.unlink(&site.files().manifests[0].path);
    assert!(site.repository.check_runs().unwrap().is_damaged());
    assert_eq!(site.repository.accounts_to_repair().unwrap(), [site.account()].into());
}

#[test]
fn old_runs_go_and_so_do_those_of_a_node_that_has_left() {
    let mut site = Site::saved(&[10]);
    site.end_run("left");
    for _ in 0..9 {
        site.end_run("a1");
        site.now_us += DAY_US;
    }
    let first = site.end_run("a1");
    let second = site.end_run("a2");

    assert_eq!(site.repository.prune_runs(KEEP, site.now_us).unwrap().removed_files, 8);
    assert_eq!(site.repository.last_runs().unwrap(), [second.clone(), first]);
    site.repository.prune_runs(KEEP, site.now_us + 900 * DAY_US).unwrap();
    assert_eq!(site.repository.last_runs().unwrap(), [second]);
}

#[test]
fn a_site_that_ran_without_its_key_buries_no_deletion() {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let mut site = Site::saved(&[10]);
    site.use_keys(&[&key]);
    site.delete();
    let run = site.end_run("a1");

    site.use_keys(&[]);
    assert!(matches!(site.repository.catalog_at(None), Err(Error::NoKey(_))));
    site.repository.write_run(&run, []).unwrap();
    site.repository.write_run(&run, []).unwrap();
    assert_eq!(site.repository.prune_runs(KEEP, site.now_us + DAY_US).unwrap().removed_files, 1);

    site.use_keys(&[&key]);
    assert_eq!(entry_at(&site, None).unwrap(), site.entry);
    site.repository.write_run(&run, []).unwrap();
    assert_eq!(entry_at(&site, None).unwrap(), site.entry);
}

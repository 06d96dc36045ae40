//! What a prune keeps, and what really disappears.

use std::time::Duration;

use super::*;

fn thin(times: &[u64], keep: Keep, now_us: u64) -> Vec<u64> {
    let spans = times.iter().zip(times[1..].iter().chain([&u64::MAX]));
    spans.filter(|(from, until)| keep.covers(**from, **until, now_us)).map(|(from, _)| *from).collect()
}

#[test]
fn the_last_day_and_the_ends_of_periods_stay_however_often_it_is_pruned() {
    let keep = Keep { daily: 3, weekly: 2, monthly: 2 };
    let times: Vec<_> = (0..=400).map(|number| START_US + number * 6 * HOUR_US).collect();
    let kept = thin(&times, keep, times[400]);
    let date = |time_us: &u64| {
        chrono::DateTime::from_timestamp_micros(time_us.cast_signed()).unwrap().format("%m-%d/%H").to_string()
    };
    assert_eq!(
        kept.iter().map(date).collect::<Vec<_>>().join(" "),
        "02-28/18 03-31/18 04-04/18 04-11/18 04-12/18 04-13/12 04-13/18 04-14/00 04-14/06 04-14/12"
    );

    let mut stepwise = Vec::new();
    for time_us in times {
        stepwise.push(time_us);
        stepwise = thin(&stepwise, keep, time_us);
    }
    assert_eq!(stepwise, kept);
}

#[test]
fn an_old_backup_stays_while_it_is_the_state_of_a_kept_day() {
    let mut site = Site::saved(&[100]);
    site.now_us += 900 * DAY_US;
    site.prune_twice().unwrap();
    site.assert_restores();

    let removed = site.mail.remove(0);
    site.save().unwrap();
    site.now_us += DAY_US;
    site.prune_twice().unwrap();
    site.read(&removed).unwrap();

    site.now_us += DAY_US;
    site.prune_twice().unwrap();
    assert_eq!(site.backups().len(), 1);
    assert!(!site.shows(&removed));
}

#[test]
fn a_deleted_account_ages_out_from_its_deletion() {
    let mut site = Site::saved(&[100]);
    site.now_us += 900 * DAY_US;
    site.delete();
    site.now_us += DAY_US;
    site.prune_twice().unwrap();
    site.assert_restores();

    site.now_us += DAY_US;
    site.prune_twice().unwrap();
    assert_eq!(site.repository.accounts().unwrap(), []);
}

#[test]
fn nothing_goes_under_a_legal_hold() {
    let mut site = Site::with_waste();
    site.protection.is_held = true;
    let rules = PruneRules { protection: Some(site.protection), ..site.rules() };
    assert!(site.repository.prune(site.account(), &rules).unwrap().is_held);

    site.save().unwrap();
    site.delete();
    site.now_us += 900 * DAY_US;
    assert!(site.prune_twice().unwrap().is_held);
    assert_eq!(site.backups().len(), 3);
    site.assert_sound();
}

#[test]
fn the_last_backup_of_a_message_stays_for_its_retention_period() {
    let mut site = Site::with_waste();
    site.protection.retention = Duration::from_micros(30 * DAY_US);
    site.save().unwrap();
    site.delete();
    let all = site.backups();

    site.now_us = START_US + 29 * DAY_US;
    site.prune_twice().unwrap();
    assert_eq!(site.backups(), [all[0], all[2]]);
    site.assert_sound();

    site.now_us += DAY_US;
    site.prune_twice().unwrap();
    assert_eq!(site.repository.accounts().unwrap(), []);
}

#[test]
fn the_number_of_files_does_not_grow_with_the_runs() {
    let mut site = Site::new();
    let foreign = format!("{}/notes.txt", site.account().directory());
    site.put(&foreign, vec![1]);
    for number in 0..40 {
        site.deliver(text(number, 100));
        assert_eq!(site.save().unwrap().written_bodies, 1);
        site.repository.prune(site.account(), &site.rules()).unwrap();
        site.now_us += DAY_US;
        assert!(site.files().packs.len() <= 11 && site.backups().len() <= 3);
    }
    site.assert_restores();
    assert!(site.contents().contains_key(&foreign));
}

#[test]
fn the_packs_of_a_killed_backup_go_after_the_next_one() {
    let mut site = Site::saved(&[100]);
    site.deliver(text(1, 100));
    site.save().unwrap();
    site.unlink(&site.files().manifests[1].path);

    site.mail.pop();
    site.save().unwrap();
    site.now_us += DAY_US;
    site.prune_twice().unwrap();
    assert!(!site.shows(&text(1, 100)));
    site.assert_restores();
}

#[test]
fn a_little_waste_goes_after_a_month() {
    let mut site = Site::saved(&[100, 1000]);
    let removed = site.mail.remove(0);
    site.save().unwrap();

    site.now_us += 29 * DAY_US;
    site.prune_twice().unwrap();
    assert!(site.shows(&removed));

    site.now_us += DAY_US;
    site.prune_twice().unwrap();
    assert!(!site.shows(&removed));
    site.assert_restores();
}

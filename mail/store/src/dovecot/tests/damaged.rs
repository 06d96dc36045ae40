//! Tests that damaged stores are recovered as far as the remaining files allow. Each test lists exactly what
//! is lost.

use super::*;

/// Compares a damaged sample with its original state. `lost` lists the expected differences and `told` the
/// expected damage reports.
fn check(name: &str, lost: &[&str], told: &[&str]) {
    let Some(sample) = sample(name) else { return };
    let (store, different) = sample.compare(&sample.expected["before_damage"]);
    let different: Vec<String> = different.iter().map(Difference::to_string).collect();
    assert_eq!(different, lost, "{name}");
    assert_eq!(store.damage, told, "{name}");
}

#[test]
fn a_damaged_uidlist_loses_no_uid() {
    check(
        "maildir-bad-uidlist-line",
        &[r#"INBOX 9 pop3_uidl_stored: null, not "000000096b027301""#],
        &["dovecot-uidlist:5: line is not understood: skipped"],
    );
    check("maildir-torn-uidlist", &[], &["dovecot-uidlist:7: torn last line: skipped"]);
}

#[test]
fn a_maildir_without_indexes_keeps_all_but_modseqs_and_keywords_beyond_the_26th() {
    let Some(sample) = sample("maildir-no-index") else { return };
    let (store, different) = sample.compare(&sample.expected["before_damage"]);
    assert_eq!(store.damage, [""; 0]);
    let is_expected = |different: &Difference| {
        let Difference { at, is } = different;
        (at.ends_with("modseq") && is.starts_with("1, "))
            || at.ends_with("recent")
            || at == "Many keywords 1 keywords"
    };
    assert!(different.iter().all(is_expected), "{different:#?}");
}

#[test]
fn an_overwritten_index_is_rebuilt_from_its_log() {
    check(
        "maildir-garbage-index",
        &[],
        &[
            "dovecot.index: unrecognized index format; left out",
            ".Sent/dovecot.index: unrecognized index format; left out",
        ],
    );
}

#[test]
fn an_mdbox_without_its_map_loses_nothing_and_brings_nothing_back() {
    check("mdbox-no-map", &[], &["storage/dovecot.map.index: it is lost; messages are found by their GUIDs"]);
}

#[test]
fn a_truncated_log_loses_only_its_tail() {
    let cut = "the last record is incomplete; skipped";
    check(
        "mdbox-torn-log",
        &[],
        &[
            &format!("mailboxes/Archive/dbox-Mails/dovecot.index.log: {cut}"),
            &format!("mailboxes/INBOX/dbox-Mails/dovecot.index.log: {cut}"),
        ],
    );
}

#[test]
fn a_log_truncated_between_flag_changes_is_detected_as_stale() {
    let Some(sample) = sample("mdbox") else { return };
    let (fs, at) = (DiskFs::new(), sample.location());
    let sent =
        || read(&fs, &at).unwrap().mailboxes.into_iter().find(|one| one.name.as_str() == "Sent").unwrap();
    let directory = at.root.join("mailboxes/Sent/dbox-Mails");
    let (log, before) = (fs.read(&directory.join("dovecot.index.log"), u64::MAX).unwrap(), sent());
    assert!(before.has_last_modseqs);
    let mut cut = (0..log.len()).step_by(4).rev().take(150).map(|length| {
        nfs_compat::publish(&fs, &directory, "dovecot.index.log", &log[..length]).unwrap();
        sent()
    });
    let older = cut.find(|mailbox| mailbox.is_whole && !mailbox.has_last_modseqs).unwrap();
    assert!(older.highest_modseq >= before.highest_modseq);
}

#[test]
fn a_half_written_message_is_skipped() {
    check(
        "mdbox-half-written-tail",
        &[],
        &["storage/m.23: the message at 4451 was not completely written; it is skipped"],
    );
}

#[test]
fn a_mailbox_without_index_and_log_is_rebuilt_from_backup_and_orphans() {
    check(
        "mdbox-garbage-index",
        &[
            // Purged messages and expunged copies may have used the UIDs in between.
            "INBOX uidnext: 65561, not 22",
            "INBOX recent: 1, not 0",
            "INBOX 21: is missing",
            "INBOX 65560: should not be there",
        ],
        &[
            "mailboxes/INBOX/dbox-Mails/dovecot.index: unrecognized index format; left out",
            "mailboxes/INBOX/dbox-Mails/dovecot.index: the state of dovecot.index.backup is used instead",
            "mailboxes/INBOX/dbox-Mails/dovecot.index: its log is missing; changes are missing",
            "storage: 1 message without a mailbox added to INBOX",
        ],
    );
}

#[test]
fn a_truncated_file_loses_only_its_tail() {
    check(
        "mdbox-truncated-m-file",
        &[
            "Projects/2025/Q1 11 internaldate: 1795322627, not 1582596133",
            "Projects/2025/Q1 11 size: 1043, not 4315",
            "Projects/2025/Q1 11 size_physical: 1020, not 4248",
            "Projects/2025/Q1 11 body_sha256: \
             \"55e4aeb7333124225661a780872c9d6f125cd5068e22df1eef1b762559dda19e\", not \
             \"2e9ac2ec1881a610a0cdd70b35eb157e2ac2003c33d8dd0ec7e936dde1730dbc\"",
            "Sent 12: is missing",
            "Входящие/日本語 recent: 13, not 14",
            "Входящие/日本語 11: is missing",
        ],
        &[
            "storage/m.11: the message at 9916 is cut off by the end of the file; the partial message is kept",
            "mailboxes/Sent/dbox-Mails: lost with a part of storage/m.11: UID 12",
            "mailboxes/&BBIERQQ+BDQETwRJBDgENQ-/&ZeVnLIqe-/dbox-Mails: lost with a part of storage/m.11: UID 11",
        ],
    );
    check(
        "sdbox-truncated-u-file",
        &[
            "INBOX 9 internaldate: 1795322672, not 1580776034",
            "INBOX 9 size: 256, not 265",
            "INBOX 9 size_physical: 246, not 252",
            "INBOX 9 body_sha256: \
             \"bb7bd82f5ad30ee2301e1e3cfb51aed37dff71cdbd88d1671ec4699401915123\", not \
             \"e2740952509f1145d095540ff1e26f9c986a11e2268a7bef9c800adb05c371c5\"",
            "INBOX 9 guid: null, not \"9993b6362f73026be25600006f0f2a94\"",
        ],
        &[
            "mailboxes/INBOX/dbox-Mails/u.9: the message at 16 is cut off by the end of the file; the partial message is kept",
        ],
    );
}

#[test]
fn an_sdbox_mailbox_without_index_keeps_its_uids() {
    let Some(sample) = sample("sdbox-no-index") else { return };
    let (store, different) = sample.compare(&sample.expected["before_damage"]);
    assert_eq!(
        store.damage,
        ["mailboxes/INBOX/dbox-Mails: it has no index any more; flags of its messages are lost"]
    );
    let is_expected = |different: &Difference| {
        let field = different.at.rsplit(' ').next().unwrap();
        different.at.starts_with("INBOX")
            && ["flags", "keywords", "modseq", "highestmodseq", "recent"].contains(&field)
    };
    assert!(different.iter().all(is_expected), "{different:#?}");
}

/// Every value that Roost gets wrong, Dovecot also gets wrong, both on a normal open and after a repair.
/// Modseqs and recent counts are exempt, because they depend on how changes are counted.
#[test]
fn no_damaged_store_is_read_worse_than_by_dovecot() {
    for name in names() {
        let Some(sample) = sample(&name).filter(|sample| sample.expected["damage"].is_string()) else {
            continue;
        };
        let truth = &sample.expected["before_damage"];
        let (store, ours) = sample.compare(truth);
        let is_counted = |at: &str| at.ends_with("modseq") || at.ends_with(" recent");
        let count = |name: &Value| {
            truth["mailboxes"].as_array()?.iter().find(|it| it["name"] == *name)?["messages"].as_u64()
        };
        for mailbox in &store.mailboxes {
            let there = mailbox.messages.len() as u64;
            assert!(
                Some(there) <= count(&mailbox.name.as_str().into()),
                "{name}: {} has too many",
                mailbox.name
            );
        }
        for reading in ["dovecot_just_opening", "dovecot_after_force_resync"] {
            let theirs = differences(&sample.expected[reading], truth, sample.location().kind);
            let is_wrong =
                |at: &str| theirs.iter().any(|it| at == it.at || at.starts_with(&format!("{} ", it.at)));
            // A message whose UID cannot be recovered gets a new one. The message count was checked above.
            let is_moved = |ours: &&Difference| ours.is == "should not be there";
            let worse = ours.iter().filter(|it| !is_moved(it) && !is_counted(&it.at) && !is_wrong(&it.at));
            let worse: Vec<String> = worse.map(Difference::to_string).collect();
            assert_eq!(worse, [""; 0], "{name}, {reading}");
        }
    }
}

#[test]
fn unmounted_alternative_storage_is_not_treated_as_empty() {
    for name in ["mdbox", "sdbox"] {
        let Some(sample) = sample(name) else { return };
        let (fs, at) = (DiskFs::new(), sample.location());
        let mounted = read(&fs, &at).unwrap();
        let messages = mounted.mailboxes.iter().flat_map(|mailbox| &mailbox.messages);
        let moved = messages.map(|message| &message.extent).find(|extent| extent.is_alternative).unwrap();
        fs.rename(&sample.home.join("alt"), &sample.home.join("elsewhere")).unwrap();
        let is_told = |error: nfs_compat::Error| {
            assert!(!error.is_not_found() && error.to_string().contains("mount it"), "{error}");
        };
        for _ in ["no directory", "one that nothing is mounted on"] {
            is_told(read(&fs, &at).unwrap_err());
            // A previously located message is not reported as missing either.
            is_told(
                crate::dovecot::DecodedMessage::open(&fs, &at, moved, &Default::default()).err().unwrap(),
            );
            drop(fs.create_dir(&sample.home.join("alt")));
        }
    }
}

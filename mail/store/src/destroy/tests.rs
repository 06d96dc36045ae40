use std::sync::Arc;

use nfs_compat::{SimFs, publish};

use super::*;

const MESSAGE: &str = "From: ada@example.org\nSubject: one\n\ntext\n";
const MBOX: &str = "From ada@example.org Tue Nov 24 08:00:00 2026\nSubject: one\n\n";

fn volume(files: &[(&str, &str)]) -> SimFs {
    let fs = SimFs::new(1);
    for (path, text) in files {
        let path = Path::new(path);
        fs.create_dir_all(path.parent().unwrap()).unwrap();
        publish(&fs, path.parent().unwrap(), path.file_name().unwrap().to_str().unwrap(), text.as_bytes())
            .unwrap();
    }
    fs
}

/// Whether `/old` is destroyed, with the account in `/new`.
fn goes(files: &[(&str, &str)], removals: Removals<'_>) -> bool {
    let fs = volume(files);
    let places = [PathBuf::from("/new")];
    let old = Path::new("/old");

    let unproven = Proof::Duplicates(&PresentStore::new(&places, old, removals)).destroy(&fs, old).unwrap();
    for (path, _) in files {
        assert_eq!(fs.exists(Path::new(path)).unwrap(), unproven.is_some() || path.starts_with("/new"));
    }
    unproven.is_none()
}

#[test]
fn a_message_is_found_in_any_mailbox_and_in_the_hold() {
    for present in ["/new/M/cur/1.a:2,S", "/new/M/.Work/new/1.a", "/new/.roost/hold/000000000001/1.a:2"] {
        let files = [("/old/M/new/1.a", MESSAGE), ("/old/M/dovecot-uidlist", "3"), (present, MESSAGE)];
        assert!(goes(&files, Removals::Unknown), "{present}");
    }
}

#[test]
fn one_message_that_is_absent_or_short_keeps_the_whole_place() {
    for (old, text, present) in [
        ("/old/M/.Work/cur/2.b:2,S", MESSAGE, "/new/M/cur/3.c"),
        ("/old/M/cur/2.b", MESSAGE, "/new/M/cur/2.b"),
        ("/old/mdbox/storage/m.1", MESSAGE, "/new/mdbox/storage/m.1"),
        ("/old/mailboxes/Work/dbox-Mails/u.1", "x", "/new/mailboxes/INBOX/dbox-Mails/u.1"),
        ("/old/.roost/hold/000000000001/2.b", MESSAGE, "/new/other"),
        ("/old/mail/Sent", MBOX, "/new/other"),
    ] {
        let files =
            [("/old/M/new/1.a", MESSAGE), ("/new/M/new/1.a", MESSAGE), (old, text), (present, "short")];
        assert!(!goes(&files, Removals::Unknown), "{old}");
    }
}

#[test]
fn a_removal_covers_a_mailboxs_file_only_once_the_owner_can_have_swept_it() {
    let in_mailbox = [("/old/M/cur/1.a:2,S", MESSAGE)];
    let in_hold = [("/old/.roost/hold/000000000001/1.a", MESSAGE)];
    let needed: [Arc<str>; 1] = ["1.a".into()];

    assert!(!goes(&in_mailbox, Removals::BeforeMove(&[])));
    assert!(goes(&in_mailbox, Removals::SinceMove(&[])));
    assert!(!goes(&in_mailbox, Removals::SinceMove(&needed)));
    assert!(goes(&in_hold, Removals::BeforeMove(&[])));
    assert!(!goes(&in_hold, Removals::BeforeMove(&needed)));
}

#[test]
fn a_deletion_does_not_cover_another_accounts_home() {
    let own = AccountId::from_bytes([1; 16]);
    let other = AccountId::from_bytes([2; 16]);
    let fs = volume(&[("/bin/.roost/j/1", ""), ("/bin/M/cur/1.a", MESSAGE), ("/bin/M/x/.roost/j/1", "")]);
    let bin = Path::new("/bin");

    let journal_in = |home: &Path| Some(if home == bin { own } else { other });
    let unproven = Proof::Deletion { account: own, journal_in: &journal_in }.destroy(&fs, bin).unwrap();
    assert_eq!(unproven, Some(Unproven("/bin/M/x".into())));
    assert!(fs.exists(Path::new("/bin/M/cur/1.a")).unwrap());

    assert_eq!(Proof::Deletion { account: own, journal_in: &|_| Some(own) }.destroy(&fs, bin).unwrap(), None);
    assert!(!fs.exists(bin).unwrap());
}

#[test]
fn only_a_staged_copy_goes_without_proof() {
    let fs =
        volume(&[("/h/..roost-move-1/files/cur/1", MESSAGE), ("/h/..roost-move-1/discarded/cur/1", MESSAGE)]);
    let remove = |path| remove_staged(&fs, Path::new(path), EntryKind::Directory);

    for path in ["/h", "/h/..roost-move-1", "/h/..roost-move-1/discarded"] {
        assert!(remove(path).is_err(), "{path}");
    }
    remove("/h/..roost-move-1/files").unwrap();
}

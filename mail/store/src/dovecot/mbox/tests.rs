//! Tests of the mbox reader.

use nfs_compat::DiskFs;

use super::*;

/// Parses `text` as an mbox. Returns the mailbox and the contents of each message.
fn read(text: &str) -> Option<(LegacyMailbox, Vec<String>)> {
    let directory = tempfile::tempdir().unwrap();
    let (fs, path) = (DiskFs::new(), directory.path().join("ada"));
    fs.create(&path).unwrap().write_at(text.as_bytes(), 0).unwrap();
    // An hour east of UTC.
    let store = read_mbox(&fs, &path, &|local| local - 3600).unwrap()?;
    assert_eq!(store.damage, [""; 0]);
    let mailbox = store.mailboxes.into_iter().next().unwrap();
    let octets = mailbox.messages.iter().map(|message| {
        let (open, mut octets) = (MboxMessage::open(&fs, &path, &message.extent).unwrap(), Vec::new());
        let mut piece = [0; 7];
        loop {
            match open.read_at(&mut piece, octets.len() as u64).unwrap() {
                0 => break,
                count => octets.extend_from_slice(&piece[..count]),
            }
        }
        assert_eq!(octets.len() as u64, message.size);
        assert_eq!(message::wire::convert(&octets).len() as u64, message.wire_size.unwrap());
        String::from_utf8(octets).unwrap()
    });
    let octets = octets.collect();
    Some((mailbox, octets))
}

#[test]
fn internal_header_fields_are_stripped() {
    let (mailbox, octets) = read(
        "From MAILER-DAEMON Tue Nov 24 08:00:00 2026\nX-IMAP: 1700000000 0000000009 $Label1 Foo\nSubject: DON'T DELETE THIS MESSAGE -- FOLDER INTERNAL DATA\n\nx\n\n\
         From ada@example.org Tue Nov 24 08:00:00 2026\nX-UID: 3\nSubject: one\nStatus: RO\nX-Status: AF\nX-Keywords: Foo\n $Label1\n\n\
         >From here on\nFrom there on\n\n\nthe end\n\n\
         From - Tue Nov  3 08:00:00 +0300 2026\nSubject: two\nX-UID: 2\n\n\n\
         From x@y Tue Nov 24 08:00:00 2026 GMT\r\nSubject: three\r\nX-UID: 9\r\n\r\nthree\r\n",
    )
    .unwrap();
    assert_eq!((mailbox.uid_validity, mailbox.uid_next), (Some(1_700_000_000), 11));
    assert_eq!(
        octets,
        [
            "Subject: one\n\n>From here on\nFrom there on\n\n\nthe end\n",
            "Subject: three\r\n\r\nthree\r\n",
            "Subject: two\n\n",
        ]
    );
    let uids: Vec<_> = mailbox.messages.iter().map(|message| message.uid.get()).collect();
    assert_eq!(uids, [3, 9, 10], "what does not ascend was forged");
    let first = &mailbox.messages[0];
    let flags: Vec<_> = first.flags.iter().map(|flag| flag.as_str()).collect();
    let keywords: Vec<_> = first.keywords.iter().map(|keyword| keyword.as_str()).collect();
    assert_eq!((flags, keywords), (vec!["\\Answered", "\\Flagged", "\\Seen"], vec!["$Label1", "Foo"]));
    let dates: Vec<_> = mailbox.messages.iter().map(|message| message.internal_date).collect();
    assert_eq!(dates, [1_795_503_600, 1_795_507_200, 1_793_682_000]);
}

#[test]
fn a_file_whose_lines_end_in_cr_alone_is_not_taken_for_one_empty_message() {
    let message = "From x Tue Nov 24 08:00:00 2026\rSubject: s\r\rtext\r\r";
    for text in [message.to_owned(), message.repeat(3), format!("{message}\n")] {
        let directory = tempfile::tempdir().unwrap();
        let file = DiskFs::new().create(&directory.path().join("ada")).unwrap();
        file.write_at(text.as_bytes(), 0).unwrap();
        assert!(file::scan_messages(&*file, 0).unwrap().is_none(), "{text:?}");
    }
}

#[test]
fn content_length_can_replace_from_quoting() {
    let text = "a\n\nFrom x Tue Nov 24 08:00:00 2026\n\nb\n";
    let message = |length: usize| {
        format!("From x Tue Nov 24 08:00:00 2026\nContent-Length: {length}\nSubject: s\n\n{text}\n")
    };
    let (_, octets) = read(&message(text.len())).unwrap();
    assert_eq!(octets, [format!("Subject: s\n\n{text}")]);
    // An implausibly high last UID is ignored, and the sender need not be ASCII.
    let text = "From \u{fffd} Tue Nov 24 08:00:00 2026\nX-IMAPbase: 7 4294967295\n\nx\n\n";
    let (mailbox, _) = read(&text.repeat(2)).unwrap();
    assert_eq!((mailbox.uid_validity, mailbox.uid_next), (None, 3));
    let forged = "From x Tue Nov 24 08:00:00 2026\nX-IMAP: 7 4\nSubject: seen\n\nx\n";
    assert_eq!(read(forged).unwrap().1, ["Subject: seen\n\nx\n"]);
    // An incorrect Content-Length is ignored.
    assert_eq!(read(&message(5)).unwrap().1.len(), 2);
}

#[test]
fn a_file_that_is_not_an_mbox_is_rejected() {
    assert!(read("Subject: x\n\nFrom x Tue Nov 24 08:00:00 2026\n").is_none());
    assert!(read("From x with love\n").is_none());
    assert_eq!(read("").unwrap().1.len(), 0);
}

#[test]
fn a_directory_has_a_mailbox_for_each_file() {
    let directory = tempfile::tempdir().unwrap();
    let (fs, path) = (DiskFs::new(), directory.path());
    let letter = "From x Tue Nov 24 08:00:00 2026\nSubject: x\n\nx\n\n";
    fs.create_dir(&path.join("Work")).unwrap();
    for (name, text) in [
        ("inbox", letter),
        ("Entw&APw-rfe", letter),
        ("Work/2026", letter),
        ("Work/2026.lock", ""),
        ("notes.txt", "nothing"),
        (".subscriptions", "Work/2026\nEntw&APw-rfe\n"),
    ] {
        fs.create(&path.join(name)).unwrap().write_at(text.as_bytes(), 0).unwrap();
    }
    for (to, link) in [(".", "Work/circle"), ("/nowhere", "nowhere")] {
        std::os::unix::fs::symlink(to, path.join(link)).unwrap();
    }
    let store = read_mbox(&fs, path, &|local| local).unwrap().unwrap();
    let names: Vec<_> = store.mailboxes.iter().map(|mailbox| mailbox.name.as_str()).collect();
    assert_eq!(names, ["Entw\u{fc}rfe", "INBOX", "Work/2026"]);
    let names: Vec<_> = store.subscriptions.iter().map(MailboxName::as_str).collect();
    assert_eq!(names, ["Work/2026", "Entw\u{fc}rfe"]);
    assert_eq!(store.damage.len(), 1, "{:?}", store.damage);
    assert!(store.damage[0].to_string().starts_with("nowhere: "), "{:?}", store.damage);
    let message = &store.mailboxes[2].messages[0];
    let open = || MboxMessage::open(&fs, path, &message.extent);
    assert!(open().is_ok());
    let file = fs.open_write(&path.join("Work/2026")).unwrap();
    file.write_at(b"From x Tue Nov 24 08:00:00 2026\nSubject: longer\n\nx\n\n", 0).unwrap();
    assert!(open().err().unwrap().to_string().contains("has changed"));
}

/// Written by Debian's Dovecot 2.3 after several deliveries, an expunge and flag changes.
const DOVECOT_MBOX: &str = include_str!("dovecot.mbox");

#[test]
fn a_dovecot_mbox_matches_doveadm_output() {
    let (mailbox, octets) = read(DOVECOT_MBOX).unwrap();
    assert_eq!((mailbox.uid_validity, mailbox.uid_next), (Some(1_798_101_705), 5));
    // The expected values come from `doveadm fetch 'uid size.physical flags'`.
    let told = |message: &LegacyMessage| {
        let flags = message.flags.iter().map(|flag| flag.as_str().to_owned());
        let keywords = message.keywords.iter().map(|keyword| keyword.as_str().to_owned());
        (message.uid.get(), message.size, flags.chain(keywords).collect::<Vec<_>>().join(" "))
    };
    let told: Vec<_> = mailbox.messages.iter().map(told).collect();
    let expected = [(2, 133, "\\Flagged \\Seen $Label1 Foo"), (3, 170, "\\Answered"), (4, 130, "")];
    assert_eq!(told, expected.map(|(uid, size, flags)| (uid, size, flags.to_owned())));
    assert!(octets[1].ends_with("third\n\n\nFrom x Tue Nov 24 08:00:00 2026\n"));
}

#[test]
fn reading_a_header_reads_little_more_than_the_header() {
    for subject in ["short".to_owned(), "long ".repeat(4000)] {
        let header = format!("Subject: {subject}\n\n");
        let text = format!("From a Mon Jan  1 00:00:00 2024\n{header}{}", "body\n".repeat(100_000));
        let read_bytes = Arc::new(parking_lot::Mutex::new(0));
        let counted = Arc::clone(&read_bytes);
        let mbox = crate::read_only::ReadOnlyFile::new(
            Path::new("mbox"),
            text.len() as u64,
            move |buffer, offset| {
                let rest = &text.as_bytes()[offset as usize..];
                let count = rest.len().min(buffer.len());
                buffer[..count].copy_from_slice(&rest[..count]);
                *counted.lock() += count;
                Ok(count)
            },
        );

        assert_eq!(file::header(&mbox, 0).unwrap().unwrap().0, header.as_bytes());
        assert!(*read_bytes.lock() <= 2 * header.len() + 2048);
    }
}

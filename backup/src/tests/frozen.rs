//! Files of format 1 stay readable. `format-1.bin` is [`Site::contents`] after [`history`], and must never change.

use bincode::Options;

use super::*;

fn key() -> rcgen::KeyPair {
    rcgen::KeyPair::from_pem(include_str!("format-1.key")).unwrap()
}

/// A backup in clear text, and an encrypted one with a body of two parts.
fn history() -> Site {
    let mut site = Site::saved(&[0, 50]);
    site.now_us += HOUR_US;
    site.protection = Protection { is_held: true, retention: std::time::Duration::from_secs(99) };
    site.use_keys(&[&key()]);
    site.deliver(b"long ".repeat(60_000));
    site.save().unwrap();
    site.end_run("a1");
    site
}

#[test]
fn format_1_is_read_and_continued() {
    let mut site = Site { sim: Site::new().sim, ..history() };
    site.use_keys(&[&key()]);
    let files: BTreeMap<String, Vec<u8>> =
        bincode::options().deserialize(include_bytes!("format-1.bin")).unwrap();
    for (path, bytes) in files {
        site.put(&path, bytes);
    }

    site.assert_sound();
    site.assert_restores();
    assert!(site.check().replaced.is_empty());
    assert!(site.repository.check_runs().unwrap().problems.is_empty());
    assert_eq!(site.backups().len(), 2);
    assert!(!site.save().unwrap().is_new);
    assert_eq!(site.repository.last_runs().unwrap(), [site.end_run("a1")]);
}

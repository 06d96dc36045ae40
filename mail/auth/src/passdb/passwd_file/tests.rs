//! Tests of passwd-file parsing and reloading.

use nfs_compat::DiskFs;

use super::*;
use crate::passdb::NoStorage;

fn user(name: &str) -> UserName {
    UserName::parse(name, None).unwrap()
}

fn parse(
    bytes: &[u8],
    scheme: Scheme,
    realm: Option<&str>,
) -> (HashMap<UserName, PassdbEntry>, Vec<LineWarning>) {
    let ParsedPasswd { entries, warnings, .. } = super::parse(bytes, scheme, realm);
    (entries.into_iter().map(|entry| (entry.user.clone(), entry)).collect(), warnings)
}

fn parsed(text: &str) -> (HashMap<UserName, PassdbEntry>, Vec<LineWarning>) {
    parse(text.as_bytes(), Scheme::Crypt, None)
}

fn one(line: &str) -> PassdbEntry {
    let (users, broken) = parsed(line);
    assert_eq!(broken, []);
    users.into_values().next().unwrap()
}

#[test]
fn a_full_line_in_dovecots_syntax_is_understood() {
    let entry = one("Ada@Example.org:{PLAIN}pw:5000:5000:Ada L.:/srv/mail/ada:/bin/false:\
                     userdb_quota_rule=*:storage=1G userdb_mail=maildir:~/Maildir allow_nets=10.0.0.0/8,::1 nologin\n");
    assert_eq!(entry.user, user("ada@example.org"));
    assert_eq!(entry.home.as_deref(), Some(Path::new("/srv/mail/ada")));
    assert_eq!(entry.extra["userdb_quota_rule"], "*:storage=1G");
    assert_eq!(entry.extra["userdb_mail"], "maildir:~/Maildir");
    assert!(entry.nologin);
    assert!(entry.allows_address("10.2.3.4".parse().unwrap(), "10.2.3.4".parse().unwrap()));
    assert!(!entry.allows_address("192.0.2.1".parse().unwrap(), "192.0.2.1".parse().unwrap()));
}

#[test]
fn short_lines_comments_and_blank_lines_are_fine() {
    let (users, broken) = parsed("# comment\n\n  \nada:{PLAIN}x\r\ngrace@example.org:{PLAIN}y:::::\n");
    assert_eq!(broken, []);
    assert_eq!(users.len(), 2);
    assert!(users[&user("ada")].allows_address("192.0.2.1".parse().unwrap(), "192.0.2.1".parse().unwrap()));
}

#[test]
fn an_escaped_colon_is_part_of_the_password() {
    let Secret::Stored(stored) = one(r"ada:{PLAIN}a\:b\c:1:1::/srv/ada").password else { panic!() };
    assert!(stored.verify(r"a:b\c").unwrap());
}

#[test]
fn a_user_without_a_domain_gets_the_default_realm() {
    let (users, _) = parse(b"ada:{PLAIN}x\ngrace@b.org:{PLAIN}y\n", Scheme::Crypt, Some("a.org"));
    assert!(users.contains_key(&user("ada@a.org")) && users.contains_key(&user("grace@b.org")));
}

#[test]
fn a_broken_line_is_reported_and_affects_no_other_user() {
    let lines: [&[u8]; 8] = [
        b"good@example.org:{PLAIN}x",
        b"\x01\xfe:{PLAIN}x",
        b"../evil:{PLAIN}x",
        b":{PLAIN}x",
        b"home@example.org:{PLAIN}x:::: ../x:",
        b"nets@example.org:{PLAIN}x::::::allow_nets=everywhere",
        b"good@example.org:{PLAIN}second",
        b"last@example.org:{PLAIN}y",
    ];
    let (users, broken) = parse(&lines.join(&b'\n'), Scheme::Crypt, None);
    assert_eq!(broken.iter().map(|broken| broken.line).collect::<Vec<_>>(), [2, 3, 4, 5, 6, 7]);
    assert_eq!(users.len(), 2);
    let Secret::Stored(stored) = &users[&user("good@example.org")].password else { panic!() };
    assert!(stored.verify("x").unwrap(), "the first line of a user counts");
}

#[test]
fn a_user_with_an_unusable_hash_exists_but_cannot_log_in() {
    let (users, broken) = parsed("ada:{NOPE}abc\nbob:*\ncid:!$6$x$y\ndan::\neve:\n");
    assert_eq!(broken.len(), 1, "a locked password is not an error: {broken:?}");
    assert!(broken[0].reason.contains("NOPE") && !broken[0].reason.contains("abc"));
    assert_eq!(users.len(), 5);
    assert!(users.values().all(|entry| entry.password == Secret::Never));
}

#[test]
fn an_empty_password_needs_explicit_nopassword() {
    assert_eq!(one("ada:::::::nopassword").password, Secret::Any);
    assert_eq!(one("ada:::::::nopassword=y nologin=no").password, Secret::Any);
    assert_eq!(one("ada:::::::nopassword=n").password, Secret::Never);
}

#[test]
fn a_long_garbage_file_is_read_without_harm() {
    let bytes: Vec<u8> =
        (0..200_000_u32).map(|index| (index.wrapping_mul(2_654_435_761) >> 13) as u8).collect();
    let (_, broken) = parse(&bytes, Scheme::Crypt, None);
    assert!(!broken.is_empty());
}

#[test]
fn a_change_of_the_file_is_seen_by_the_next_lookup() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("users");
    let write = |name: &str, text: &str| {
        let fs = DiskFs::new();
        let temporary = dir.path().join(name);
        fs.create(&temporary).unwrap().write_at(text.as_bytes(), 0).unwrap();
        fs.rename(&temporary, &path).unwrap();
    };
    let options = PasswdFileOptions { path: path.clone(), default_scheme: Scheme::Crypt };
    let file = PasswdFile::new(options, None, Arc::new(DiskFs::new()), Arc::new(NoStorage));
    assert!(file.lookup(&user("ada")).unwrap_err().0.contains("users"), "not there yet: try again");

    write("one", "ada:{PLAIN}one\n");
    assert!(file.lookup(&user("ada")).unwrap().is_some());
    assert!(file.lookup(&user("bob")).unwrap().is_none());
    assert!(file.supports_scram(ScramDigest::Sha256));

    write("two", "bob:{SSHA}1G904nLkTkGWjKNnQuB/hpWXC/hzYWx0c2FsdA==\n");
    assert!(file.lookup(&user("ada")).unwrap().is_none());
    assert_eq!(
        file.users(&UserRange::ALL).unwrap(),
        [ListedUser { user: user("bob"), account: user("bob") }]
    );
    assert!(!file.supports_scram(ScramDigest::Sha256));

    DiskFs::new().unlink_auxiliary(&path).unwrap();
    assert!(file.lookup(&user("bob")).is_err(), "a missing file is a temporary failure, not an unknown user");
}

#[test]
fn the_first_claim_to_an_account_wins_even_on_a_broken_line() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("users");
    let lines = [
        "new@x:{PLAIN}a::::::userdb_account=old@x",
        "old@x:{PLAIN}b::::::",
        "third@x:{PLAIN}c::::::userdb_account=OLD@x",
        "broken@x:{PLAIN}d::::::allow_nets=x userdb_account=fifth@x",
        "bad@x:{PLAIN}d::::::userdb_account=a/b",
    ];
    let fs = DiskFs::new();
    fs.create(&path).unwrap().write_at(lines.join("\n").as_bytes(), 0).unwrap();
    let options = PasswdFileOptions { path, default_scheme: Scheme::Plain };
    let file = PasswdFile::new(options, None, Arc::new(fs), Arc::new(NoStorage));
    let account = |name| file.lookup(&user(name)).unwrap().map(|entry| entry.account);
    assert_eq!(account("new@x"), Some(user("old@x")));
    assert!(["broken@x", "bad@x"].iter().all(|name| file.lookup(&user(name)).is_err()), "try again");
    let holder = |name| file.account_claims().unwrap().get(&user(name)).cloned();
    assert_eq!(holder("old@x"), Some(user("new@x")), "the first who says so");
    assert_eq!(holder("fifth@x"), Some(user("broken@x")), "though his line is broken");
    assert_eq!(holder("new@x"), None);
}

#[test]
fn concurrent_lookups_read_a_changed_file_once() {
    let directory = tempfile::tempdir().unwrap();
    let (path, fs) = (directory.path().join("users"), DiskFs::new());
    let options = PasswdFileOptions { path: path.clone(), default_scheme: Scheme::Plain };
    let file = PasswdFile::new(options, None, Arc::new(DiskFs::new()), Arc::new(NoStorage));
    let lines: String = (0..5000).map(|number| format!("u{number}@x:{{PLAIN}}a\n")).collect();
    fs.create(&path).unwrap().write_at(lines.as_bytes(), 0).unwrap();
    let start = std::sync::Barrier::new(8);
    let tables: Vec<_> = std::thread::scope(|scope| {
        let lookup = || {
            start.wait();
            file.account_claims().unwrap()
        };
        let threads: Vec<_> = (0..8).map(|_| scope.spawn(lookup)).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    assert!(tables.iter().all(|table| Arc::ptr_eq(table, &tables[0])));
}

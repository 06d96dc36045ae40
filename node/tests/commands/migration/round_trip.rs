//! An account moves from Dovecot to Roost and back, twice, while mbsync follows it. Each server must show the
//! same account, so that mbsync has nothing to fetch, upload or change. A user who is handed back moves three times.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;
use testkit::dovecot::Version;
use testkit::process::mail_user;
use testkit::proxy::Proxy;
use testkit::socket::Endpoint;

use super::dsync::DATE;
use super::release::with_store;
use crate::fixtures::node::{ADA, CliOutput, Node};
use crate::fixtures::old_server::{Dovecot, Mailbox, Session, account, between, has_tool};

const MBSYNC: &str = "/usr/bin/mbsync";
/// Configuration that marks `Sent` as special-use, in each server's syntax.
const DOVECOT_SPECIAL_USE: &str = "namespace inbox {\n  mailbox Sent {\n    special_use = \\Sent\n  }\n}\n";
const ROOST_SPECIAL_USE: &str = "[[mail.mailbox]]\nname = \"Sent\"\nspecial_use = \"sent\"\n";

const MAILDIR: Store = Store { format: "maildir", name: "Maildir", has_fs_layout: false };
const MAILDIR_FS: Store = Store { has_fs_layout: true, ..MAILDIR };
const MDBOX: Store = Store { format: "mdbox", name: "mdbox", has_fs_layout: false };
const SDBOX: Store = Store { format: "sdbox", name: "sdbox", has_fs_layout: false };

#[test]
fn mbsync_moves_nothing_when_a_maildir_of_dovecot_2_3_is_adopted_and_released_twice() {
    check_round_trips(Version::V2_3, &MAILDIR);
}

#[test]
fn mbsync_moves_nothing_when_a_maildir_with_a_dot_in_a_name_of_dovecot_2_3_is_adopted_and_released_twice() {
    check_round_trips(Version::V2_3, &MAILDIR_FS);
}

#[test]
fn mbsync_moves_nothing_when_an_mdbox_of_dovecot_2_3_is_adopted_and_released_twice() {
    check_round_trips(Version::V2_3, &MDBOX);
}

#[test]
fn mbsync_moves_nothing_when_an_sdbox_of_dovecot_2_3_is_adopted_and_released_twice() {
    check_round_trips(Version::V2_3, &SDBOX);
}

#[test]
fn mbsync_moves_nothing_when_a_maildir_of_dovecot_2_4_is_adopted_and_released_twice() {
    check_round_trips(Version::V2_4, &MAILDIR);
}

#[test]
fn mbsync_moves_nothing_when_a_maildir_with_a_dot_in_a_name_of_dovecot_2_4_is_adopted_and_released_twice() {
    check_round_trips(Version::V2_4, &MAILDIR_FS);
}

#[test]
fn mbsync_moves_nothing_when_an_mdbox_of_dovecot_2_4_is_adopted_and_released_twice() {
    check_round_trips(Version::V2_4, &MDBOX);
}

#[test]
fn mbsync_moves_nothing_when_an_sdbox_of_dovecot_2_4_is_adopted_and_released_twice() {
    check_round_trips(Version::V2_4, &SDBOX);
}

#[test]
fn dovecot_accepts_the_special_use_settings_from_release_even_with_quotes_in_names() {
    let node = Node::start();
    for (name, purpose) in [("Entwürfe/a b", "drafts"), (r#"so \ "called""#, "junk")] {
        node.roost(&["mailbox", "create", ADA, name, "--special-use", purpose]).ok();
    }
    let store = node.path("run/back");
    let output = node.roost(&["release", ADA, "--to", "sdbox", store.to_str().unwrap()]).ok();
    for version in [Version::V2_3, Version::V2_4] {
        let Some(dovecot) = serve(version, &recommended_settings(version, &output)) else { continue };
        let listed = Session::login(&dovecot.imap()).request("LIST \"\" *");
        for end in [r#"\Drafts) "/" "Entw&APw-rfe/a b""#, r#"\Junk) "/" "so \\ \"called\"""#] {
            assert!(listed.contains(end), "{version:?}: {listed}");
        }
    }
}

#[test]
fn mbsync_follows_a_maildir_user_who_is_handed_back_and_moves_again() {
    check_hand_backs(&MAILDIR);
}

#[test]
fn mbsync_follows_an_mdbox_user_who_is_handed_back_and_moves_again() {
    check_hand_backs(&MDBOX);
}

/// One node serves all three moves, and Dovecot's store lies in the home.
fn check_hand_backs(store: &Store) {
    let volume = volume();
    let node = Node::prepare().with_mail(&format!("adopt = \"manual\"\n{ROOST_SPECIAL_USE}")).started();
    let path = node.path(&format!("mail/example.org/ada/{}", store.name));
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    node.take_ownership("mail");
    let settings = store.settings(Version::V2_3, &path) + DOVECOT_SPECIAL_USE;
    let client = Client { directory: tempfile::tempdir().unwrap(), mailboxes: store.mailboxes() };
    let export = volume.path().join("store");

    let mut handed_back = None;
    for round in 1..=3 {
        let Some(dovecot) = has_tool(MBSYNC).then(|| serve(Version::V2_3, &settings)).flatten() else {
            return;
        };
        match &handed_back {
            Some(known) => client.assert_unchanged(&dovecot.imap(), known, &format!("handed back {round}")),
            None => client.create_mailboxes(&dovecot.imap()),
        }
        assert!(node.deliver_to(ADA, "early").starts_with('4'), "round {round}");
        change_folders(&dovecot.imap(), &format!("Dovecot{round}"));
        let known = client.change_and_sync(&dovecot.imap());
        assert_clean_log(&dovecot);
        drop(dovecot);

        node.roost(&["adopt", path.to_str().unwrap(), "--user", ADA]).ok();
        client.assert_unchanged(&node.imap(), &known, &format!("adopted {round}"));
        node.roost(&["verify", ADA]).ok();
        change_folders(&node.imap(), &format!("Roost{round}"));
        handed_back = Some(client.change_and_sync(&node.imap()));

        node.roost(&["release", ADA, "--hand-back", "--to", store.format, export.to_str().unwrap()]).ok();
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::rename(&export, &path).unwrap();
        node.take_ownership("mail");
    }
}

/// Adds a folder under one name, and gives it another.
fn change_folders(address: &Endpoint, name: &str) {
    let mut session = Session::login(address);
    for command in ["CREATE Interim".to_owned(), format!("RENAME Interim {name}"), "LOGOUT".to_owned()] {
        session.request(&command);
    }
}

fn check_round_trips(version: Version, store: &Store) {
    let volume = volume();
    let path = volume.path().join("store");
    let first = store.settings(version, &path) + DOVECOT_SPECIAL_USE;
    let Some(mut dovecot) = has_tool(MBSYNC).then(|| serve(version, &first)).flatten() else { return };
    let client = Client { directory: tempfile::tempdir().unwrap(), mailboxes: store.mailboxes() };
    client.create_mailboxes(&dovecot.imap());
    for round in ["once", "twice"] {
        let known = client.change_and_sync(&dovecot.imap());
        assert_clean_log(&dovecot);
        drop(dovecot);
        let node = Node::prepare().with_mail(ROOST_SPECIAL_USE).started();
        let node = with_store(node, &path, store.name);
        client.assert_unchanged(&node.imap(), &known, &format!("adopted {round}"));

        let known = client.change_and_sync(&node.imap());
        let output = node.roost(&["release", ADA, "--to", store.format, path.to_str().unwrap()]).ok();
        dovecot = serve(version, &recommended_settings(version, &output)).unwrap();
        client.assert_unchanged(&dovecot.imap(), &known, &format!("released {round}"));
        assert_clean_log(&dovecot);
    }
}

fn serve(version: Version, settings: &str) -> Option<Dovecot> {
    let names = "namespace inbox {\n  separator = /\n  prefix =\n}\n";
    Dovecot::start_version(version, &format!("mail_fsync = never\n{names}{settings}"))
}

/// Creates a directory for the stores. It outlives the servers, and Dovecot and all later nodes can write to it.
fn volume() -> TempDir {
    let (volume, owner) = (tempfile::tempdir().unwrap(), mail_user());
    nix::unistd::chown(volume.path(), Some(owner.uid), Some(owner.gid)).unwrap();
    testkit::site::attach_volumes(volume.path());
    volume
}

/// Extracts the Dovecot settings that the output of `roost release` recommends.
fn recommended_settings(version: Version, output: &str) -> String {
    let settings = match version {
        Version::V2_3 => between(output, "Dovecot 2.3 opens them with ", "\n"),
        Version::V2_4 => between(output, "Dovecot 2.4 with ", " and no mail_inbox_path\n"),
    };
    format!("{}\n{}", settings.replace(", ", "\n"), &output[output.find("namespace inbox").unwrap()..])
}

#[track_caller]
fn assert_clean_log(dovecot: &Dovecot) {
    let log = std::fs::read_to_string(dovecot.path("log")).unwrap();
    assert!(log.contains(" imap-login: Info: "), "the log has another format: {log}");
    assert!(!log.lines().any(|line| line.contains(" imap(") && !line.contains("Info: ")), "{log}");
}

/// The format and layout of the account's store in Dovecot.
struct Store {
    format: &'static str,
    /// The store's directory name within a home.
    name: &'static str,
    has_fs_layout: bool,
}

impl Store {
    /// Returns the mail location settings for the first Dovecot instance.
    fn settings(&self, version: Version, path: &Path) -> String {
        let (format, path) = (self.format, path.display());
        let (location, fs_layout) = match version {
            Version::V2_3 => (format!("mail_location = {format}:{path}"), ":LAYOUT=fs"),
            Version::V2_4 => {
                (format!("mail_driver = {format}\nmail_path = {path}"), "\nmailbox_list_layout = fs")
            }
        };
        format!("{location}{}\n", if self.has_fs_layout { fs_layout } else { "" })
    }

    /// For the fs layout, one name contains a dot, which makes `release` keep that layout.
    fn mailboxes(&self) -> [&'static str; 3] {
        ["INBOX", "Sent", if self.has_fs_layout { "Entw&APw-rfe/v1.2" } else { "Entw&APw-rfe/alt" }]
    }
}

/// mbsync and its local Maildirs.
struct Client {
    directory: TempDir,
    mailboxes: [&'static str; 3],
}

/// The client's local files, and the account as the server shows it.
#[derive(Debug, PartialEq)]
struct MbsyncView {
    /// Local message files. Their names include UIDs and flags.
    files: BTreeSet<PathBuf>,
    mailboxes: BTreeMap<String, Mailbox>,
    subscribed: BTreeSet<String>,
    for_sent_mail: BTreeSet<String>,
}

impl Client {
    fn create_mailboxes(&self, address: &Endpoint) {
        let mut session = Session::login(address);
        for mailbox in &self.mailboxes[1..] {
            session.request(&format!("CREATE {mailbox}"));
            session.request(&format!("SUBSCRIBE {mailbox}"));
        }
        session.request("LOGOUT");
    }

    /// Appends, flags and expunges mail, and then runs mbsync. Returns the resulting view and the
    /// HIGHESTMODSEQ of INBOX.
    fn change_and_sync(&self, address: &Endpoint) -> (MbsyncView, u64) {
        let before = files(self.directory.path()).len();
        let mut session = Session::login(address);
        for mailbox in self.mailboxes {
            for (number, flags) in ["", "\\Seen $Work", "\\Deleted"].into_iter().enumerate() {
                let text = format!("Subject: {before} {number}\r\n\r\nin {mailbox}\r\n");
                session.append(mailbox, flags, DATE, &text);
            }
            session.request(&format!("SELECT {mailbox} (CONDSTORE)"));
            session.request("EXPUNGE");
            session.request("STORE 1 +FLAGS (\\Flagged)");
        }
        session.request("COPY 1 INBOX");
        session.request("LOGOUT");
        self.sync(address);
        let known = self.view(address);
        assert_eq!(known.files.len(), before + 2 * self.mailboxes.len() + 1, "what is new is fetched");
        assert_eq!((known.subscribed.len(), known.for_sent_mail.len()), (2, 1), "{known:?}");
        (known, highest_modseq(address))
    }

    fn assert_unchanged(&self, address: &Endpoint, (known, modseq): &(MbsyncView, u64), when: &str) {
        assert_eq!(self.view(address), *known, "{when}");
        assert!(highest_modseq(address) >= *modseq, "{when}");
        self.sync(address);
        assert_eq!(self.view(address), *known, "{when}, mbsync moved something");
    }

    fn sync(&self, address: &Endpoint) {
        let (root, gate) = (self.directory.path(), Proxy::to(address.clone()));
        let config = format!(
            "FSync no\n\nIMAPAccount far\nHost 127.0.0.1\nPort {port}\nUser {ADA}\nPass secret\nSSLType None\nAuthMechs LOGIN\n\n\
             IMAPStore far\nAccount far\n\nMaildirStore near\nPath {root}/\nInbox {root}/INBOX\nSubFolders Verbatim\n\n\
             Channel all\nFar :far:\nNear :near:\nPatterns *\nCreate Both\nExpunge Both\nSync All\nSyncState *\n",
            port = gate.port(),
            root = root.display(),
        );
        std::fs::write(root.join(".mbsyncrc"), config).unwrap();
        let ran = CliOutput::from(
            Command::new(MBSYNC).arg("-c").arg(root.join(".mbsyncrc")).arg("all").output().unwrap(),
        );
        // mbsync can recover from a UIDVALIDITY change and succeed, so check its output too.
        assert!(ran.code == 0 && !format!("{ran:?}").contains("change of UIDVALIDITY"), "{ran:?}");
    }

    fn view(&self, address: &Endpoint) -> MbsyncView {
        let mailboxes = account(address);
        let mut session = Session::login(address);
        let mut names = |command: &str, with: &str| {
            let listed = session.request(command);
            let lines = listed.lines().filter(|line| line.starts_with("* L") && line.contains(with));
            lines.map(|line| line.rsplit(' ').next().unwrap().replace('"', "")).collect()
        };
        let (subscribed, for_sent_mail) = (names("LSUB \"\" *", ""), names("LIST \"\" *", "\\Sent"));
        MbsyncView { files: files(self.directory.path()), mailboxes, subscribed, for_sent_mail }
    }
}

fn highest_modseq(address: &Endpoint) -> u64 {
    let status = Session::login(address).request("STATUS INBOX (HIGHESTMODSEQ)");
    between(&status, "(HIGHESTMODSEQ ", ")").parse().unwrap()
}

/// Returns all message files below a directory.
fn files(directory: &Path) -> BTreeSet<PathBuf> {
    let entries = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap());
    let paths = entries
        .filter(|entry| !entry.file_name().to_string_lossy().starts_with('.'))
        .map(|entry| entry.path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { [path].into() }).collect()
}

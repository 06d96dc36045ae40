//! A mail program stays with an account while that goes from a Dovecot to Roost and back, twice: it is shown the same by each server, and
//! has nothing to fetch, send or change.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use super::dsync::DATE;
use super::node::{ADA, Node, Ran};
use super::old_server::{Dovecot, Gate, Mailbox, Place, Session, account, between, has_tool};
use super::release::taken_in;

const MBSYNC: &str = "/usr/bin/mbsync";
const MAILBOXES: [&str; 3] = ["INBOX", "Sent", "Entw&APw-rfe/alt"];
/// What `Sent` is for, in the words of each server.
const DOVECOTS_USES: &str = "namespace inbox {\n  mailbox Sent {\n    special_use = \\Sent\n  }\n}\n";
const ROOSTS_USES: &str = "[[mail.mailbox]]\nname = \"Sent\"\nspecial_use = \"sent\"\n";

#[test]
fn mbsync_moves_nothing_when_a_maildir_is_adopted_and_released_twice() {
    there_and_back("maildir", "Maildir");
}

#[test]
fn mbsync_moves_nothing_when_an_mdbox_is_adopted_and_released_twice() {
    there_and_back("mdbox", "mdbox");
}

#[test]
fn mbsync_moves_nothing_when_an_sdbox_is_adopted_and_released_twice() {
    there_and_back("sdbox", "sdbox");
}

/// `name`: what such a store is called in a home.
fn there_and_back(format: &str, name: &str) {
    let serve = |uses: &str| {
        let names = "namespace inbox {\n  separator = /\n  prefix =\n}\n";
        Dovecot::start_with(&format!("mail_location = {format}:~/{name}\nmail_fsync = never\n{names}{uses}"))
    };
    let Some(mut dovecot) = has_tool(MBSYNC).then(|| serve(DOVECOTS_USES)).flatten() else { return };
    let mut session = Session::begin(&dovecot.at());
    for mailbox in &MAILBOXES[1..] {
        session.ask(&format!("CREATE {mailbox}"));
        session.ask(&format!("SUBSCRIBE {mailbox}"));
    }
    session.ask("LOGOUT");
    // The others have when a message was saved only where Dovecot has cached it.
    let client = Client { directory: tempfile::tempdir().unwrap(), knows_save_dates: format == "mdbox" };
    for round in ["once", "twice"] {
        let known = client.work(&dovecot.at());
        let node =
            Node::start_with(Path::new("mail"), &[ROOSTS_USES.to_owned(), String::new(), String::new()]);
        let node = taken_in(node, &dovecot.path("mail/ada").join(name), name);
        drop(dovecot);
        client.notices_nothing(&node.imap(), &known, &format!("adopted {round}"));

        let known = client.work(&node.imap());
        let store = node.path("run/back");
        let said = node.roost(&["release", ADA, "--to", format, store.to_str().unwrap()]).ok();
        // The operator does as he is told.
        dovecot = serve(&said[said.find("namespace inbox").unwrap()..]).unwrap();
        let (home, owner) = (dovecot.path("mail/ada"), std::fs::metadata(&store).unwrap());
        std::fs::create_dir_all(&home).unwrap();
        std::os::unix::fs::chown(&home, Some(owner.uid()), Some(owner.gid())).unwrap();
        std::fs::rename(&store, home.join(name)).unwrap();
        client.notices_nothing(&dovecot.at(), &known, &format!("released {round}"));
        let log = std::fs::read_to_string(dovecot.path("log")).unwrap();
        assert!(!log.lines().any(|line| line.contains(" imap(") && !line.contains("Info: ")), "{log}");
    }
}

/// mbsync with its Maildirs.
struct Client {
    directory: TempDir,
    knows_save_dates: bool,
}

/// All that a client has, and is shown.
#[derive(Debug, PartialEq)]
struct Known {
    /// Their names have UIDs and flags in them.
    files: BTreeSet<PathBuf>,
    mailboxes: BTreeMap<String, Mailbox>,
    subscribed: BTreeSet<String>,
    for_sent_mail: BTreeSet<String>,
}

impl Client {
    /// Mail comes, is marked and deleted, and is fetched. Returns what is known then, with INBOX's greatest mod-sequence.
    fn work(&self, place: &Place) -> (Known, u64) {
        let before = files(self.directory.path()).len();
        let mut session = Session::begin(place);
        for mailbox in MAILBOXES {
            for (number, flags) in ["", "\\Seen $Work", "\\Deleted"].into_iter().enumerate() {
                let text = format!("Subject: {before} {number}\r\n\r\nin {mailbox}\r\n");
                session.append(mailbox, flags, DATE, &text);
            }
            session.ask(&format!("SELECT {mailbox} (CONDSTORE)"));
            session.ask("EXPUNGE");
            session.ask("STORE 1 +FLAGS (\\Flagged)");
        }
        session.ask("COPY 1 INBOX");
        session.ask("LOGOUT");
        self.sync(place);
        let known = self.known(place);
        assert_eq!(known.files.len(), before + 2 * MAILBOXES.len() + 1, "what is new is fetched");
        assert_eq!((known.subscribed.len(), known.for_sent_mail.len()), (2, 1), "{known:?}");
        (known, highest_modseq(place))
    }

    fn notices_nothing(&self, place: &Place, (known, modseq): &(Known, u64), when: &str) {
        assert_eq!(self.known(place), *known, "{when}");
        assert!(highest_modseq(place) >= *modseq, "{when}");
        self.sync(place);
        assert_eq!(self.known(place), *known, "{when}, mbsync moved something");
    }

    fn sync(&self, place: &Place) {
        let (root, gate) = (self.directory.path(), Gate::to(place.clone()));
        let config = format!(
            "FSync no\n\nIMAPAccount far\nHost 127.0.0.1\nPort {port}\nUser {ADA}\nPass secret\nSSLType None\nAuthMechs LOGIN\n\n\
             IMAPStore far\nAccount far\n\nMaildirStore near\nPath {root}/\nInbox {root}/INBOX\nSubFolders Verbatim\n\n\
             Channel all\nFar :far:\nNear :near:\nPatterns *\nCreate Both\nExpunge Both\nSync All\nSyncState *\n",
            port = gate.port,
            root = root.display(),
        );
        std::fs::write(root.join(".mbsyncrc"), config).unwrap();
        let ran = Ran::from(
            Command::new(MBSYNC).arg("-c").arg(root.join(".mbsyncrc")).arg("all").output().unwrap(),
        );
        // It gets over another UIDVALIDITY, and says so.
        assert!(ran.code == 0 && !format!("{ran:?}").contains("change of UIDVALIDITY"), "{ran:?}");
    }

    fn known(&self, place: &Place) -> Known {
        let mut mailboxes = account(place);
        if !self.knows_save_dates {
            let messages = mailboxes.values_mut().flat_map(|mailbox| mailbox.messages.values_mut());
            messages.for_each(|message| message.saved = 0);
        }
        let mut session = Session::begin(place);
        let mut names = |command: &str, with: &str| {
            let listed = session.ask(command);
            let lines = listed.lines().filter(|line| line.starts_with("* L") && line.contains(with));
            lines.map(|line| line.rsplit(' ').next().unwrap().replace('"', "")).collect()
        };
        let (subscribed, for_sent_mail) = (names("LSUB \"\" *", ""), names("LIST \"\" *", "\\Sent"));
        Known { files: files(self.directory.path()), mailboxes, subscribed, for_sent_mail }
    }
}

fn highest_modseq(place: &Place) -> u64 {
    let status = Session::begin(place).ask("STATUS INBOX (HIGHESTMODSEQ)");
    between(&status, "(HIGHESTMODSEQ ", ")").parse().unwrap()
}

/// All messages below a directory.
fn files(directory: &Path) -> BTreeSet<PathBuf> {
    let entries = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap());
    let paths = entries
        .filter(|entry| !entry.file_name().to_string_lossy().starts_with('.'))
        .map(|entry| entry.path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { [path].into() }).collect()
}

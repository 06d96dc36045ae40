//! Fixture: Debian's Dovecot serves an installation, then Roost serves it with the imported configuration.
//!
//! Every installation has Ada, and an operator's script that files mail with the subject "spam" into Junk.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};

use testkit::databases::{DB_PASSWORD, DatabaseProcess};
use testkit::socket::Endpoint;

use crate::fixtures::node::{ADA, ChildGuard, CliOutput, Node, connect_tcp, eventually, has_root, run};
use crate::fixtures::old_server::{Session, account, between, has_tool};
use crate::fixtures::pair::{addresses, pki};

pub(super) struct Installation {
    dovecot: Option<ChildGuard>,
    /// A second Dovecot that stays up, as a panel's dict server would.
    pub(super) dict_server: Option<ChildGuard>,
    pub(super) node: Node,
    pub(super) imap: SocketAddr,
    pub(super) sieve: SocketAddr,
    is_2_4: bool,
}

impl Installation {
    /// Ada and Grace are in the passwd-file `accounts`. `more` has settings, and can go on with other files.
    pub(super) fn plain(more: &str) -> Option<Self> {
        Self::start(&format!("{}--- more.conf\n{more}", include_str!("plain.txt")), None)
    }

    /// Checks that clients see the same before and after the switch, and that the same filters run.
    pub(super) fn switched(
        files: &str,
        database: Option<&DatabaseProcess>,
        unsupported: &[&str],
    ) -> Option<Self> {
        let mut site = Self::start(files, database)?;
        let mut client = site.session();
        for command in [
            "CREATE Lists",
            "SUBSCRIBE Lists",
            "CREATE Entw&APw-rfe",
            "APPEND INBOX (\\Deleted) {6+}\r\na: b\r\n",
            "SELECT INBOX",
            "EXPUNGE",
        ] {
            client.request(command);
        }
        let script =
            "require \"fileinto\";\r\nif header :contains \"subject\" \"list\" { fileinto \"Lists\"; }\r\n";
        site.manage_scripts(&format!(
            "PUTSCRIPT \"spare\" \"keep;\"\r\nPUTSCRIPT \"main\" {{{}+}}\r\n{script}\r\nSETACTIVE \"main\"",
            script.len()
        ));
        site.filters_mail(1);
        for command in ["NOOP", "STORE 1 FLAGS (\\Seen \\Flagged $Work)", "LOGOUT"] {
            client.request(command);
        }
        let before = site.view();
        site.import("dovecot.conf");
        site.rehearse(&[ADA]).ok();
        site.switch(unsupported);
        assert_eq!(site.view(), before);
        site.filters_mail(2);
        assert!(site.deliver("unknown@example.org", "none").starts_with("550"));
        Some(site)
    }

    pub(super) fn start(files: &str, database: Option<&DatabaseProcess>) -> Option<Self> {
        let is_2_4 = files.contains("dovecot_config_version");
        if !has_root() || !has_tool(&format!("{}/lib/dovecot/managesieve", usr(is_2_4))) {
            return None;
        }
        let node = Node::prepare();
        let [imap, imaps, sieve] = addresses();
        let pki = pki(&["a"]);
        ["a-1.pem", "a-1.key"]
            .iter()
            .for_each(|name| _ = std::fs::copy(pki.path().join(name), node.path(name)).unwrap());
        testkit::storage::encryption_keys(&node.path("site"), testkit::storage::P256);
        let ports = [
            ("@IMAP@", imap.port()),
            ("@IMAPS@", imaps.port()),
            ("@SIEVE@", sieve.port()),
            ("@DB@", database.map_or(0, |database| database.port)),
        ];
        let text = format!("\n{}{files}", include_str!("common.txt")).replace("@PASSWORD@", DB_PASSWORD);
        let text = ports.iter().fold(text, |text, (name, port)| text.replace(name, &port.to_string()));
        text.split("\n--- ")
            .filter_map(|file| file.split_once('\n'))
            .for_each(|(name, text)| node.write(name, &format!("{text}\n")));
        let mut site = Self { dovecot: None, dict_server: None, node, imap, sieve, is_2_4 };
        let schema = site.node.read("schema.sql");
        if !schema.is_empty() {
            database.map_or_else(|| site.sqlite(&schema), |database| database.sql(&schema));
        }
        site.command("sh")
            .args(["-c", "mkdir -p vmail && chown -R $(cat owner) vmail rules"])
            .status()
            .unwrap();
        if site.node.path("panel.conf").exists() {
            site.dict_server = Some(site.serve("panel.conf"));
            eventually("the dict server", || site.node.path("panel/dict").exists().then_some(()));
        }
        site.start_dovecot();
        Some(site)
    }

    fn serve(&self, config: &str) -> ChildGuard {
        let mut command = self.command("/usr/sbin/dovecot");
        ChildGuard(command.args(["-F", "-c"]).arg(self.node.path(config)).spawn().unwrap())
    }

    pub(super) fn start_dovecot(&mut self) {
        self.dovecot = Some(self.serve("dovecot.conf"));
        connect_tcp(self.imap).read_reply("* OK");
    }

    /// Dovecot 2.4 needs a newer C library, so it gets a private `/usr`.
    pub(super) fn command(&self, program: &str) -> Command {
        let mut command = Command::new("unshare");
        let is_unpacked = self.is_2_4 && program.contains("dove");
        command.args([
            "--mount",
            "sh",
            "-c",
            r#"mount --rbind "$0" /usr && exec "$@""#,
            &usr(is_unpacked),
            program,
        ]);
        command.current_dir(self.node.path("")).stdin(Stdio::null());
        command
    }

    /// Writes `roost.toml`.
    pub(super) fn import(&self, file: &str) -> CliOutput {
        let path = |name: &str| self.node.path(name).display().to_string();
        let words = [
            "config",
            "import",
            &path(file),
            "--state-dir",
            &path("state2"),
            "--admin-socket",
            &path("run/admin"),
        ];
        let imported = run(&words, b"");
        self.node.write("roost.toml", &imported.stdout);
        imported
    }

    pub(super) fn rehearse(&self, users: &[&str]) -> CliOutput {
        let path = |name: &str| self.node.path(name).display().to_string();
        let mount = format!("mount --rbind {} /usr", usr(self.is_2_4));
        self.node.write(
            "bin/doveadm",
            &format!("#!/bin/sh\nexec unshare --mount sh -c '{mount} && exec doveadm \"$@\"' sh \"$@\""),
        );

        let words = [
            "rehearse",
            &path("dovecot.conf"),
            "--config",
            &path("roost.toml"),
            "--doveadm",
            &path("bin/doveadm"),
        ];
        run(&[&words, users].concat(), b"")
    }

    /// Dovecot delivers mail to Ada all the while.
    pub(super) fn rehearse_while_mail_arrives(&self, users: &[&str]) -> CliOutput {
        std::thread::scope(|scope| {
            let rehearsal = scope.spawn(|| self.rehearse(users));
            while !rehearsal.is_finished() {
                self.deliver(ADA, "meanwhile");
            }
            rehearsal.join().unwrap()
        })
    }

    /// Also checks that the output of `doveconf -nP` gives the same settings as the files.
    pub(super) fn switch(&mut self, unsupported: &[&str]) {
        let directory = self.node.path("");
        let path = |name: &str| directory.join(name).display().to_string();
        self.node.write(
            "doveconf",
            &CliOutput::from(
                self.command("doveconf").args(["-nPc", &path("dovecot.conf")]).output().unwrap(),
            )
            .ok(),
        );
        let [one, other] = ["doveconf", "dovecot.conf"].map(|file| {
            let imported = self.import(file);
            let lines: Vec<&str> =
                imported.stderr.lines().filter(|line| line.starts_with("not supported")).collect();
            assert!(
                lines.len() == unsupported.len()
                    && unsupported.iter().all(|word| lines.concat().contains(word)),
                "{file}: {}",
                imported.stdout
            );
            assert_eq!(imported.code, i32::from(!unsupported.is_empty()), "{imported:?}");
            let shown = run(&["config", "show", &path("roost.toml")], b"").ok();
            shown
                .split(['\n', ',', '[', ']', '"'])
                .map(str::to_owned)
                .collect::<std::collections::BTreeSet<_>>()
        });
        assert_eq!(&one ^ &other, [].into());
        self.stop_dovecot();
        run(&["config", "check", &path("roost.toml")], b"").ok();
        self.node.start_again();
    }

    pub(super) fn stop_dovecot(&mut self) {
        self.dovecot = None;
        let path = |name: &str| self.node.path(name).display().to_string();
        eprintln!("{}", self.node.read("roost.toml"));
        // Dovecot's processes can keep its sockets open for a moment after the master has exited.
        for address in [self.imap, self.sieve] {
            eventually("the port is free", || std::net::TcpStream::connect(address).err());
        }
        for entry in std::fs::read_dir(path("run")).unwrap() {
            eventually("the socket is free", || {
                std::os::unix::net::UnixStream::connect(entry.as_ref().unwrap().path()).err()
            });
        }
        let _ = std::fs::remove_dir_all(path("removed"));
        std::fs::rename(path("dovecot"), path("removed")).unwrap();
    }

    /// Whether all IMAP sessions of Dovecot have ended.
    pub(super) fn is_idle(&self) -> bool {
        let sessions = self.command("doveadm").args(["-c", "dovecot.conf", "who"]).output().unwrap();
        !CliOutput::from(sessions).ok().contains(ADA)
    }

    pub(super) fn sqlite(&self, statements: &str) -> String {
        CliOutput::from(
            self.command("sqlite3").args(["-cmd", ".timeout 10000", "run/db", statements]).output().unwrap(),
        )
        .ok()
        .trim()
        .to_owned()
    }

    pub(super) fn deliver(&self, user: &str, subject: &str) -> String {
        self.node.deliver_to(user, subject)
    }

    pub(super) fn session(&self) -> Session {
        Session::login(&Endpoint::Tcp(self.imap))
    }

    pub(super) fn learns_spam(&self) {
        let mut client = self.session();
        for (from, to, learned) in [("INBOX", "Junk", "spam\n"), ("Junk", "INBOX", "spam\nham\n")] {
            client.request(&format!("SELECT {from}"));
            client.request(&format!("MOVE 1 {to}"));
            eventually("the filter learns", || (self.node.read("run/learned") == learned).then_some(()));
        }
    }

    pub(super) fn reports_usage(&self, database: &DatabaseProcess) {
        let count = self.node.count_in("*").to_string();
        eventually("the usage", || {
            (database.sql(&format!("SELECT messages FROM used WHERE name = '{ADA}'")) == count).then_some(())
        });
    }

    fn filters_mail(&self, round: usize) {
        for (subject, mailbox) in [("plain", "INBOX"), ("list", "Lists"), ("spam", "Junk")] {
            assert!(self.deliver(ADA, &format!("{subject}{round}")).starts_with("250"));
            let status = self.session().request(&format!("STATUS {mailbox} (MESSAGES)"));
            assert!(status.contains(&format!("MESSAGES {round}")), "{status}");
        }
    }

    pub(super) fn manage_scripts(&self, commands: &str) -> String {
        let mut client = connect_tcp(self.sieve);
        client.read_reply("OK");
        client.command("AUTHENTICATE \"PLAIN\" \"AGFkYUBleGFtcGxlLm9yZwBzZWNyZXQ=\"", "OK");
        client.send_line(&format!("{commands}\r\nLOGOUT"));
        String::from_utf8(client.read_rest()).unwrap()
    }

    /// Messages, UIDs, flags, subscriptions with their separator, and scripts.
    pub(super) fn view(&self) -> impl PartialEq + std::fmt::Debug + use<> {
        let mut mail = account(&Endpoint::Tcp(self.imap));
        // In a Maildir the save date is a file's change time, which a change of flags moves.
        mail.values_mut()
            .flat_map(|mailbox| mailbox.messages.values_mut())
            .for_each(|message| message.saved = 0);
        let subscribed = self.session().request("LSUB \"\" *");
        let mut lines: Vec<String> = subscribed
            .split("* LSUB")
            .skip(1)
            .map(|line| between(line, ") ", "\r").replace('"', ""))
            .collect();
        lines.extend(
            self.manage_scripts("LISTSCRIPTS\r\nGETSCRIPT \"main\"")
                .lines()
                .filter(|line| !line.starts_with("OK"))
                .map(str::to_owned),
        );
        lines.sort();
        (mail, lines)
    }
}

pub(super) fn usr(is_2_4: bool) -> String {
    if is_2_4 {
        Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("dovecot-2.4/usr").display().to_string()
    } else {
        "/usr".to_owned()
    }
}

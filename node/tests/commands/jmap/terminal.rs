//! Debian 13's aerc and meli read, search, file and send mail in a terminal, through Debian's Postfix.

use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;

use super::libraries::{check_client, installed};
use crate::fixtures::node::{ADA, CliOutput, GRACE, Node, eventually};

const PACKAGE: &str = "jmap-applications";
const MAILBOXES: &str = "[[mail.mailbox]]\nname = 'Drafts'\nspecial_use = 'drafts'\ncreate = true\n\
    [[mail.mailbox]]\nname = 'Sent'\nspecial_use = 'sent'\ncreate = true\n[[mail.mailbox]]\nname = 'Filed'\ncreate = true\n";

/// An application in tmux, with the node's directory as its home.
struct Terminal {
    socket: PathBuf,
    /// A key that changes nothing, for an application that draws only after input.
    redraw: Option<&'static str>,
}

impl Terminal {
    fn start(node: &Node, command: &str, redraw: Option<&'static str>) -> Self {
        let [home, usr] =
            [node.path(""), installed(PACKAGE).join("usr")].map(|path| path.display().to_string());
        let libraries = format!("{usr}/lib/{}-linux-gnu", std::env::consts::ARCH);
        let line = format!(
            "cd {home} && exec env -i TERM=xterm LANG=C.UTF-8 PATH=/usr/bin:/bin HOME={home} SSL_CERT_FILE=tls.pem \
             {libraries}/ld-linux-*.so.? --library-path {libraries} {usr}/bin/{command}"
        );

        let terminal = Self { socket: node.path("tmux"), redraw };
        terminal.tmux(&["new-session", "-d", "-x", "140", "-y", "40", &line]).ok();
        terminal
    }

    fn tmux(&self, words: &[&str]) -> CliOutput {
        Command::new("tmux")
            .args(["-f", "/dev/null", "-S"])
            .arg(&self.socket)
            .args(words)
            .output()
            .unwrap()
            .into()
    }

    /// Types the keys, and waits until the screen has `shown` and not `gone`.
    fn press(&self, keys: &[&str], shown: &str, gone: Option<&str>) {
        self.tmux(&[&["send-keys"], keys].concat()).ok();
        eventually(shown, || {
            let screen = self.tmux(&["capture-pane", "-p"]).ok();
            let is_ready = screen.contains(shown) && gone.is_none_or(|gone| !screen.contains(gone));
            if let Some(key) = self.redraw.filter(|_| !is_ready) {
                self.tmux(&["send-keys", key]).ok();
            }
            is_ready.then_some(())
        });
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        eprintln!("{}", self.tmux(&["capture-pane", "-p"]).stdout);
        self.tmux(&["kill-server"]);
    }
}

#[test]
#[ignore = "qualify: needs a package of Debian 13"]
fn aerc_works() {
    check_client(PACKAGE, MAILBOXES, |server, https| {
        let node = &server.node;
        let login = ADA.replace('@', "%40");
        node.write(
            ".config/aerc/accounts.conf",
            &format!("[ada]\nsource = jmap://{login}:secret@{https}/.well-known/jmap\noutgoing = jmap://\nfrom = {ADA}\ndefault = INBOX\n"),
        );
        let private = std::fs::Permissions::from_mode(0o600);
        std::fs::set_permissions(node.path(".config/aerc/accounts.conf"), private).unwrap();
        node.write(
            ".config/aerc/aerc.conf",
            "[viewer]\npager = cat\n[compose]\neditor = true\n[filters]\ntext/plain = cat\n",
        );
        for name in ["binds.conf", "stylesets", "templates"] {
            let shared = installed(PACKAGE).join("usr/share/aerc").join(name);
            std::os::unix::fs::symlink(shared, node.path(".config/aerc").join(name)).unwrap();
        }

        let aerc = Terminal::start(node, "aerc -I", None);
        aerc.press(&[], "other", None);
        aerc.press(&[":filter -b marmalade", "Enter"], "Tables", Some("other"));
        aerc.press(&["Enter"], "and toast", None);
        aerc.press(&[":move Filed", "Enter"], "moved to Filed", Some("and toast"));
        aerc.press(
            &[&format!(":compose -H To:{GRACE} -H Subject:Thanks hello"), "Enter"],
            "Send this email?",
            None,
        );
        aerc.press(&["y"], "Message sent", None);
    });
}

#[test]
#[ignore = "qualify: needs a package of Debian 13"]
fn meli_works() {
    check_client(PACKAGE, MAILBOXES, |server, _| {
        let node = &server.node;
        node.write(
            "meli.toml",
            &format!(
                "[accounts.ada]\nroot_mailbox = \"INBOX\"\nformat = \"jmap\"\nidentity = \"{ADA}\"\nsubscribed_mailboxes = [\"*\"]\n\
                 server_url = \"http://{}/.well-known/jmap\"\nserver_username = \"{ADA}\"\nserver_password = \"secret\"\n\
                 send_mail = \"server_submission\"\n",
                server.address
            ),
        );

        let meli = Terminal::start(node, "meli -c meli.toml", Some("k"));
        meli.press(&[], "Tables", None);
        // It shows no text for the multipart message, even from a local Maildir, so it reads the other one.
        meli.press(&["j", "Enter"], "Text attachment", None);
        meli.press(&["i"], "Tables", None);
        meli.press(&[":search marmalade", "Enter"], "1 results", None);
        let find = |terms: &str| {
            let words: Vec<&str> = ["search", ADA].into_iter().chain(terms.split(' ')).collect();
            eventually(terms, || (!node.roost(&words).ok().is_empty()).then_some(()));
        };
        meli.press(&[":set seen", "Enter"], "NORMAL", None);
        find("subject Tables seen");
        meli.press(&[":moveto Filed", "Enter"], "NORMAL", None);
        find("mailbox Filed");
        meli.press(
            &[&format!(":mailto mailto:{GRACE}?subject=Thanks&body=hello"), "Enter"],
            "COMPOSING",
            None,
        );
        meli.press(&["s"], "send mail?", None);
        meli.press(&["Enter"], "Message saved", None);
    });
}

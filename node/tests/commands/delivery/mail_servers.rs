//! Runs the guide's Postfix and Exim configurations with Debian's packages. Only the directories and the
//! SMTP port are changed.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::fixtures::node::{ADA, Node, TIMEOUT, eventually, write_file};

const GUIDE: &str = include_str!("../../../../docs/setup/first-node.md");
const MASTER_CF: &str = "/usr/share/postfix/master.cf.dist";
/// `ada@example.org` and `secret` in base64, first separately and then as one PLAIN response.
const USER: &str = "YWRhQGV4YW1wbGUub3Jn";
const PASSWORD: &str = "c2VjcmV0";
const PLAIN: &str = "AGFkYUBleGFtcGxlLm9yZwBzZWNyZXQ=";

/// The guide's code block that begins with this comment.
fn block(comment: &str) -> &'static str {
    let from = GUIDE.find(&format!("# {comment}\n")).unwrap();
    GUIDE[from..].split("```").next().unwrap()
}

/// Restarts the node with the guide's `[listen]` lines in place of its LMTP socket.
fn listen(node: &mut Node, block: &str) {
    node.restart_with("lmtp = [\"unix:run/lmtp\"]\n", &block.replace("[listen]\n", ""));
}

fn succeed(command: &mut Command) {
    let ran = command.output().unwrap();
    assert!(ran.status.success(), "{command:?}: {ran:?}");
}

/// Runs a command when the test ends.
struct Finally(Command);

impl Drop for Finally {
    fn drop(&mut self) {
        let _ = self.0.output();
    }
}

/// Sends each line after the last reply, and returns the final reply.
fn smtp(address: SocketAddr, lines: &[&str]) -> String {
    let mut stream = eventually("the MTA listens", || TcpStream::connect(address).ok());
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut replies = BufReader::new(stream.try_clone().unwrap()).lines().map(Result::unwrap);
    let mut reply = || replies.find(|line| line.as_bytes().get(3) != Some(&b'-')).unwrap_or_default();
    let mut last = reply();
    for line in ["EHLO client.example.net"].iter().chain(lines) {
        assert!(last.starts_with(['2', '3']), "before {line}: {last}");
        stream.write_all(format!("{line}\r\n").as_bytes()).unwrap();
        last = reply();
    }
    last
}

/// Checks every form of SMTP AUTH, and that a message arrives with its envelope sender.
fn check_mta(node: &Node, address: SocketAddr) {
    let (plain, login) = (format!("AUTH PLAIN {PLAIN}"), format!("AUTH LOGIN {USER}"));
    for lines in
        [&[&*plain][..], &["AUTH PLAIN", PLAIN], &["AUTH LOGIN", USER, PASSWORD], &[&login, PASSWORD]]
    {
        let reply = smtp(address, lines);
        assert!(reply.starts_with("235"), "{lines:?}: {reply}");
    }
    let to = format!("RCPT TO:<{ADA}>");
    let reply = smtp(
        address,
        &["MAIL FROM:<sender@example.net>", &to, "DATA", "Subject: by the MTA\r\n\r\nhello\r\n."],
    );
    assert!(reply.starts_with("250"), "{reply}");
    eventually("the message arrives", || (node.inbox_count(ADA) == 1).then_some(()));
    let sender = node.roost(&["fetch", ADA, "hdr.return-path", "all"]).ok();
    assert!(sender.contains("<sender@example.net>"), "{sender}");
    assert!(smtp(address, &["AUTH LOGIN", USER, "d3Jvbmc="]).starts_with("535"));
}

/// Delivers to a node with the guide's configuration. It stops when dropped.
pub(crate) struct Postfix {
    etc: PathBuf,
}

impl Postfix {
    pub(crate) fn can_start() -> bool {
        nix::unistd::geteuid().is_root() && Path::new(MASTER_CF).exists()
    }

    /// Restarts the node with the sockets that Postfix uses. `more` are further lines for main.cf.
    pub(crate) fn start(node: &mut Node, address: SocketAddr, more: &str) -> Self {
        let [etc, queue, data] = ["etc", "queue", "data"].map(|name| node.path(name));
        [&etc, &queue].iter().for_each(|directory| std::fs::create_dir(directory).unwrap());
        let master = std::fs::read_to_string(MASTER_CF).unwrap();
        write_file(&etc, "master.cf", &master.replacen("\nsmtp      inet", &format!("\n{address} inet"), 1));
        let own = format!(
            "compatibility_level = 3.6\nqueue_directory = {}\ndata_directory = {}\nmyhostname = mx.example.net\nmydestination =\nalias_maps =\n\
             inet_protocols = ipv4\nsmtpd_peername_lookup = no\nmaillog_file = {}/log\nmaillog_file_prefixes = /\n{more}",
            queue.display(),
            data.display(),
            etc.display(),
        );
        write_file(&etc, "main.cf", &format!("{}{own}", block("/etc/postfix/main.cf")));

        let postfix = Self { etc };
        succeed(&mut postfix.command("start"));
        listen(
            node,
            &block("roost.toml, for Postfix").replace("/var/spool/postfix", queue.to_str().unwrap()),
        );
        postfix
    }

    fn command(&self, action: &str) -> Command {
        let mut command = Command::new("/usr/sbin/postfix");
        command.arg("-c").arg(&self.etc).arg(action);
        command
    }
}

impl Drop for Postfix {
    fn drop(&mut self) {
        let _ = self.command("stop").output();
    }
}

#[test]
fn the_documented_postfix_works_in_debians_chroot() {
    if !Postfix::can_start() {
        return testkit::skip("Postfix, or root to start it, is missing");
    }
    let (mut node, [address, policy]) = (Node::start(), crate::fixtures::pair::addresses());
    node.edit_config(
        "[listen]\n",
        &format!("[quota]\nmessages = 2\n[listen]\nquota_policy = \"{policy}\"\n"),
    );
    let restrictions = format!("smtpd_recipient_restrictions = check_policy_service inet:{policy}\n");
    let postfix = Postfix::start(&mut node, address, &restrictions);
    let etc = &postfix.etc;
    check_mta(&node, address);
    for (sender, code) in [("Ada+lists@example.org", "250"), ("grace@example.org", "553")] {
        let lines =
            [&format!("AUTH PLAIN {PLAIN}"), &format!("MAIL FROM:<{sender}>"), "RCPT TO:<ada@example.org>"];
        assert!(smtp(address, &lines).starts_with(code), "{sender}");
    }

    // Switch to the documented pipe transport. The mail user may be unable to reach the build directory.
    std::fs::copy(crate::fixtures::node::ROOST, node.path("roost")).unwrap();
    let program = format!("{} --config {}", node.path("roost").display(), node.path("roost.toml").display());
    let (_, pipe) = include_str!("../../../../docs/reference/protocols.md")
        .split_once("# /etc/postfix/master.cf\n")
        .unwrap();
    let pipe = pipe
        .split("```")
        .next()
        .unwrap()
        .replace("user=roost", "user=nobody")
        .replace("/usr/bin/roost", &program);
    succeed(&mut postfix.command("stop"));
    for (file, more) in [
        ("master.cf", &*pipe),
        ("main.cf", "virtual_transport = roost\nroost_destination_recipient_limit = 1\n"),
    ] {
        write_file(etc, file, &(std::fs::read_to_string(etc.join(file)).unwrap() + more));
    }
    succeed(&mut postfix.command("start"));
    let reply = smtp(
        address,
        &["MAIL FROM:<>", &format!("RCPT TO:<{ADA}>"), "DATA", "Subject: piped\r\n\r\nhello\r\n."],
    );
    assert!(reply.starts_with("250"), "{reply}");
    eventually("the pipe delivers", || {
        std::fs::read_to_string(etc.join("log"))
            .unwrap()
            .contains("delivered via roost service")
            .then_some(())
    });
    assert_eq!(node.inbox_subjects(ADA), ["by the MTA", "piped"]);
    let reply = smtp(address, &["MAIL FROM:<>", &format!("RCPT TO:<{ADA}>")]);
    assert!(reply.starts_with("552 5.2.2"), "{reply}");
}

#[test]
fn the_documented_exim_delivers_and_checks_passwords() {
    let unpacked = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("exim");
    if !nix::unistd::geteuid().is_root() || !unpacked.exists() {
        return testkit::skip("Exim (`cargo xtask packages`), or root to start it, is missing");
    }
    let (mut node, address) = (Node::start(), testkit::reserve_port());
    let at = node.path("exim");
    std::fs::create_dir(&at).unwrap();
    std::fs::set_permissions(&at, std::fs::Permissions::from_mode(0o777)).unwrap();
    // Exim cannot be installed alongside Postfix. Its user therefore exists only in a private mount
    // namespace, as an alias of `mail`.
    let mail = nix::unistd::User::from_name("mail").unwrap().unwrap();
    let with = |path: &str, line: String| std::fs::read_to_string(path).unwrap() + &line;
    write_file(
        &at,
        "passwd",
        &with("/etc/passwd", format!("Debian-exim:x:{}:{}::/:/bin/false\n", mail.uid, mail.gid)),
    );
    write_file(&at, "group", &with("/etc/group", format!("Debian-exim:x:{}:\n", mail.gid)));
    let here = |block: &str| {
        block.replace("/run/roost", node.path("run").to_str().unwrap()).replace("Debian-exim", "mail")
    };
    let own = format!(
        "spool_directory = {0}/spool\nlog_file_path = {0}/%slog\nprimary_hostname = mx.example.net\nlocal_interfaces = 127.0.0.1.{1}\n\
         deliver_drop_privilege\nkeep_environment =\ntls_advertise_hosts =\ndomainlist local_domains = example.org\nacl_smtp_rcpt = accept\n",
        at.display(),
        address.port(),
    );
    let (config, sockets) = (own + &here(block("exim4.conf")), here(block("roost.toml, for Exim")));
    write_file(&at, "exim4.conf", &config);
    listen(&mut node, &sockets);
    let script = r#"mount --bind passwd /etc/passwd && mount --bind group /etc/group &&
        LD_LIBRARY_PATH=$(echo "$0"/usr/lib "$0"/usr/lib/*-gnu | tr ' ' :) exec "$0/usr/sbin/exim4" -C "$PWD/exim4.conf" -bd -oP "$PWD/pid""#;
    let mut stop = Command::new("sh");
    stop.args(["-c", "kill $(cat pid)"]).current_dir(&at);
    let _stop = Finally(stop);
    succeed(Command::new("unshare").args(["--mount", "sh", "-c", script]).arg(&unpacked).current_dir(&at));
    check_mta(&node, address);
}

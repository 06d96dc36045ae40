//! The text index gives the answers of a scan, whatever happens to the mail or to the index.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use nix::sys::signal::{Signal, kill};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use testkit::process::mail_user;
use testkit::socket::Endpoint;

use crate::fixtures::node::{ADA, ChildGuard, GRACE, Node, eventually};
use crate::fixtures::old_server::Session;

const SYLLABLES: &str = "an ber Con DE fix gra 42 ö É e\u{301} ß ﬁ İ при Вет 東 京 会議 が 한 글 Ａ 🙂 . - @";

fn start(search: &str) -> Node {
    Node::prepare().with_sections(&format!("[search]\n{search}")).started()
}

fn session(node: &Node) -> Session {
    let mut client = Session::login_as(&Endpoint::Unix(node.path("run/imap")), ADA);
    client.request("SELECT INBOX");
    client
}

fn literal(text: &str) -> String {
    format!("{{{}+}}\r\n{text}", text.len())
}

fn index_files(node: &Node) -> Vec<PathBuf> {
    let list =
        |path: PathBuf| std::fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
    list(node.path("state/text")).flat_map(list).collect()
}

/// Random mail, and queries for pieces of it.
struct MailSource {
    rng: StdRng,
    texts: Vec<String>,
}

impl MailSource {
    fn new() -> Self {
        Self { rng: StdRng::seed_from_u64(testkit::seed(25)), texts: Vec::new() }
    }

    fn text(&mut self, length: usize) -> String {
        let syllables: Vec<&str> = SYLLABLES.split(' ').chain([" "; 5]).collect();
        self.texts.push((0..length).map(|_| *syllables.choose(&mut self.rng).unwrap()).collect());
        self.texts.last().unwrap().clone()
    }

    /// Markup that does not change the text.
    fn html(&mut self, length: usize) -> String {
        let text = self.text(length);
        let written = |letter: char| match self.rng.random_range(0..12) {
            0 => format!("&#{};", u32::from(letter)),
            1 => format!("<b>{letter}</b>"),
            2 => format!("<a href='bergra'>{letter}</a><!-- fixan -->&shy;"),
            _ => letter.to_string(),
        };
        text.chars().map(written).collect()
    }

    fn message(&mut self, depth: u8) -> String {
        let head = format!(
            "Subject:=?utf-8?b?{}?=\r\nFrom: {} <ada (work) @ example.org>\r\nContent-Type: ",
            STANDARD.encode(self.text(8)),
            self.text(4)
        );
        head + &match self.rng.random_range(0..if depth == 0 { 3 } else { 5 }) {
            0 => format!("text/plain; charset=utf-8\r\n\r\n{}\r\n", self.text(60)),
            1 => format!(
                "text/html; charset=utf-8\r\nContent-Transfer-Encoding: base64\r\n\r\n{}\r\n",
                STANDARD.encode(self.html(60))
            ),
            2 => format!(
                "text/plain; charset=utf-8\r\nContent-Transfer-Encoding: quoted-printable\r\n\r\n{}",
                self.text(20).bytes().map(|byte| format!("={byte:02X}=\r\n")).collect::<String>()
            ),
            3 => format!("message/rfc822\r\n\r\n{}", self.message(depth - 1)),
            _ => format!(
                "multipart/mixed; boundary={depth}\r\n\r\n--{depth}\r\n{}\r\n--{depth}\r\n{}\r\n--{depth}--\r\n",
                self.message(depth - 1),
                self.message(depth - 1)
            ),
        }
    }

    fn append(&mut self, count: usize) -> String {
        (0..count)
            .fold("APPEND INBOX".to_owned(), |command, _| format!("{command} {}", literal(&self.message(2))))
    }

    fn query(&mut self) -> String {
        match self.rng.random_range(0..12) {
            0 => format!("NOT {}", self.query()),
            1 => format!("OR {} {}", self.query(), self.query()),
            2 => format!("(UNFLAGGED {})", self.query()),
            3 => "FROM ada@example".to_owned(),
            _ => {
                let text = self.texts.choose(&mut self.rng).unwrap();
                let piece: String = text
                    .chars()
                    .skip(self.rng.random_range(0..text.chars().count()))
                    .take(self.rng.random_range(1..12))
                    .collect();
                format!(
                    "{} {}",
                    ["BODY", "BODY", "TEXT", "TEXT", "SUBJECT", "FROM"].choose(&mut self.rng).unwrap(),
                    literal(&piece.to_lowercase())
                )
            }
        }
    }
}

/// Makes the same random changes on `indexed` and on a node without an index, and compares their searches.
fn compare_with_scan(indexed: &mut Node, mut harm: impl FnMut(&Node, &mut StdRng)) {
    let (plain, mut source, mut narrowed) = (start("engine = \"none\""), MailSource::new(), 0.0);
    let (mut client, mut reference) = (session(indexed), session(&plain));
    for round in 0..testkit::size("ROOST_SEARCH_ROUNDS", 8, 40) {
        let [one, two, three] = [(); 3]
            .map(|()| format!("{}:{}", source.rng.random_range(1..20), source.rng.random_range(1..20)));
        for command in [
            source.append(25),
            format!("STORE {one} +FLAGS (\\Flagged)"),
            format!("COPY {two} INBOX"),
            format!("STORE {three} +FLAGS (\\Deleted)"),
            "EXPUNGE".into(),
        ] {
            client.request(&command);
            reference.request(&command);
        }
        if round % 2 == 0 {
            indexed.roost(&["index", "text", ADA]).ok();
        }
        if round % 3 == 2 {
            harm(indexed, &mut source.rng);
        }
        if round % 4 == 1 {
            narrowed += indexed.metric("roost_search_narrowed_total", "");
            indexed.kill();
            indexed.start_again();
            client = session(indexed);
        }
        for _ in 0..40 {
            let search = format!("SEARCH CHARSET UTF-8 {}", source.query());
            assert_eq!(client.request(&search), reference.request(&search), "round {round}: {search}");
        }
    }
    assert!(narrowed >= 80.0, "only {narrowed} searches used the index");
}

#[test]
fn the_embedded_index_agrees_with_a_scan() {
    compare_with_scan(&mut start(""), |node, rng| {
        for file in index_files(node) {
            let mut bytes = std::fs::read(&file).unwrap_or_default();
            let at = rng.random_range(0..=bytes.len());
            match rng.random_range(0..8) {
                0 => bytes.truncate(at),
                1 => bytes.iter_mut().skip(at).take(3).for_each(|byte| *byte ^= 1),
                2 => {
                    let _ = std::fs::remove_file(file);
                    continue;
                }
                _ => continue,
            }
            let _ = std::fs::write(file, bytes);
        }
    });
}

#[test]
fn only_a_body_search_starts_indexing_and_the_index_goes_with_the_account() {
    let node = start("");
    let mut client = session(&node);
    client.request(&MailSource::new().append(40));
    client.request("SEARCH SUBJECT anything");
    assert!(!node.path("state/text").exists());
    for built in [40.0, 80.0] {
        client.request(&format!("SEARCH BODY anything{built}"));
        eventually("indexed", || {
            (node.metric("roost_search_indexed_messages_total", "") == built).then_some(())
        });
        std::fs::remove_dir_all(node.path("state/text")).unwrap();
    }
    assert_eq!(node.roost(&["index", "text", ADA, "--json"]).json()["indexed"], 40);
    node.roost(&["account", "delete", ADA, "--yes"]).ok();
    assert_eq!(index_files(&node), Vec::<PathBuf>::new());
}

#[test]
fn the_scan_and_the_index_find_what_a_reader_sees_with_or_without_accents() {
    let mut node = start("ignore_accents = false");
    let html = "Subject: Jérôme\r\nContent-Type: text/html\r\n\r\n<p>&Uuml;berweisung an S&oslash;ren, order\r\n<b>48151</b>\
        <img alt=\"Winter sale\">";
    node.save(ADA, "INBOX", html);
    let found = |node: &Node| {
        let keys = [("BODY", "Überweisung"), ("BODY", "order 48151"), ("TEXT", "Jerome"), ("BODY", "Soren")];
        keys.map(|(key, text)| {
            session(node)
                .request(&format!("SEARCH CHARSET UTF-8 {key} {}", literal(text)))
                .contains("SEARCH 1\r")
        })
    };
    assert_eq!(found(&node), [true, true, false, false]);

    node.roost(&["index", "text", ADA]).ok();
    assert_eq!(found(&node), [true, true, false, false]);

    node.restart_with("ignore_accents = false", "ignore_accents = true");
    assert_eq!(found(&node), [true; 4]);
    assert_eq!(node.metric("roost_search_narrowed_total", ""), 4.0);
    assert!(session(&node).request("SEARCH BODY \"winter sale\"").contains("SEARCH 1\r"));
}

#[test]
fn the_index_of_an_earlier_release_is_replaced() {
    let mut node = start("");
    node.save(ADA, "INBOX", "Subject: one\r\n\r\nneedle\r\n");
    node.roost(&["index", "text", ADA]).ok();
    node.stop();
    let current = index_files(&node)[0].parent().unwrap().to_owned();
    let earlier = current.with_extension("1");
    std::fs::rename(&current, &earlier).unwrap();

    node.start_again();
    assert_eq!(node.roost(&["index", "text", ADA, "--json"]).json()["indexed"], 1);
    assert!(current.exists() && !earlier.exists());
}

#[test]
fn an_index_stops_growing_at_its_limit() {
    let node = start("max_size = \"20K\"");
    let mut client = session(&node);
    client.request(&MailSource::new().append(200));
    assert!(node.roost(&["index", "text", ADA]).fails(75).contains("search.max_size"));
    assert!(index_files(&node).iter().map(|file| file.metadata().unwrap().len()).sum::<u64>() < 50_000);
    assert!(client.request("SEARCH RETURN (COUNT) TEXT example").contains("COUNT 200"));
}

#[test]
fn searches_scan_while_the_cluster_does_not_answer() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let node = start(&format!(
        "engine = \"opensearch\"\nurl = \"http://roost:hunter2@{}\"",
        silent.local_addr().unwrap()
    ));
    node.save(ADA, "INBOX", "Subject: one\r\n\r\nneedle\r\n");
    for _ in 0..2 {
        assert!(session(&node).request("SEARCH BODY needle").contains("* SEARCH 1\r\n"));
    }
    assert_eq!(node.metric("roost_search_index_errors_total", ""), 1.0);
    assert!(node.log().contains("the search cluster failed") && !node.log().contains("hunter2"));
}

#[test]
#[ignore = "qualify: starts OpenSearch, which needs a minute and a gigabyte"]
fn opensearch_agrees_with_a_scan() {
    use std::os::unix::process::CommandExt as _;
    let prefix = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("opensearch");
    if !prefix.exists() {
        return testkit::skip_unsupported(
            "OpenSearch is missing; `cargo xtask qualify` installs it if micromamba is on the PATH",
        );
    }
    let (home, user, [http, transport]) =
        (tempfile::tempdir().unwrap(), mail_user(), [(); 2].map(|()| testkit::reserve_port()));
    assert!(
        Command::new("cp")
            .arg("-rL")
            .arg(prefix.join("libexec/opensearch/."))
            .arg(home.path())
            .status()
            .unwrap()
            .success()
    );
    assert!(Command::new("chown").args(["-R", &user.name]).arg(home.path()).status().unwrap().success());
    let mut server = Command::new(home.path().join("bin/opensearch"));
    server.args([
        "-Ediscovery.type=single-node",
        "-Enetwork.host=127.0.0.1",
        "-Ecluster.routing.allocation.disk.threshold_enabled=false",
        &format!("-Ehttp.port={}", http.port()),
        &format!("-Etransport.port={}", transport.port()),
    ]);
    server
        .env("OPENSEARCH_JAVA_HOME", prefix.join("lib/jvm"))
        .env("OPENSEARCH_JAVA_OPTS", "-Xms512m -Xmx512m -XX:TieredStopAtLevel=1")
        .current_dir(home.path());
    let mut server = ChildGuard(
        server.uid(user.uid.as_raw()).gid(user.gid.as_raw()).stdout(Stdio::null()).spawn().unwrap(),
    );
    let cluster =
        http_client::HttpEndpoint::new(&format!("http://{http}"), &http_client::tls_config(None)).unwrap();
    let send = |method, suffix| {
        cluster
            .send(
                &http_client::HttpRequest { method: Some(method), suffix, ..Default::default() },
                Duration::from_secs(60),
            )
            .is_ok_and(|(status, _)| status == 200)
    };
    let is_up = testkit::wait::until(Duration::from_secs(30 * 60), || {
        assert_eq!(server.0.try_wait().unwrap(), None);
        send("GET", "/_cluster/health?wait_for_status=yellow").then_some(())
    });
    is_up.expect("OpenSearch did not start");
    let mut node = start(&format!("engine = \"opensearch\"\nurl = \"http://{http}\""));
    node.save(GRACE, "INBOX", "Subject: private\r\n\r\nconfidential\r\n");
    // A cold server can miss the timeout of its first searches.
    for _ in 0..2 {
        eventually("indexed", || (node.roost(&["index", "text", GRACE]).code == 0).then_some(()));
    }
    compare_with_scan(&mut node, |_, _| assert!(send("DELETE", "/roost-*")));
    node.roost(&["index", "text", "-A"]).ok();
    assert!(session(&node).request("SEARCH BODY confidential").contains("* SEARCH\r\n"));
    let pid = nix::unistd::Pid::from_raw(server.0.id().cast_signed());
    kill(pid, Signal::SIGKILL).unwrap();
    assert!(session(&node).request("SEARCH TEXT example").contains("* SEARCH 1 2 3"));
}

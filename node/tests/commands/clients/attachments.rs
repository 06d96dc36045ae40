//! Searches in attachments, with poppler, with a stand-in for Tika, and with extractors that misbehave.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::sync::mpsc::{Receiver, channel};

use axum::http::StatusCode;
use serde_json::json;
use testkit::client::jmap::Jmap;
use testkit::mail::{attach, pdf};
use testkit::socket::Endpoint;

use crate::fixtures::node::{ADA, GRACE, Node, TIMEOUT, eventually, run};
use crate::fixtures::old_server::{Session, between, has_tool};
use crate::user_databases::deliver;

const PDFTOTEXT: &str =
    "[[search.extract]]\ntypes = [\"application/pdf\"]\ncommand = [\"/usr/bin/pdftotext\", \"-\", \"-\"]\n";

fn found(node: &Node, keys: &str) -> String {
    let mut client = Session::login(&Endpoint::Unix(node.path("run/imap")));
    client.request("EXAMINE INBOX");
    between(&client.request(&format!("UID SEARCH {keys}")), "* SEARCH", "\r").trim().to_owned()
}

fn cached_texts(node: &Node) -> Vec<Vec<u8>> {
    let list = |path| std::fs::read_dir(path).into_iter().flatten().map(|entry| entry.unwrap().path());
    let directories =
        list(node.path("state/cache")).filter(|path| path.extension().is_some_and(|end| end == "texts"));
    directories.flat_map(list).filter_map(|file| std::fs::read(file).ok()).collect()
}

#[test]
fn the_scan_the_index_and_jmap_find_the_text_of_a_pdf_file() {
    if !has_tool("/usr/bin/pdftotext") {
        return;
    }
    let address = testkit::reserve_port();
    let mut node = Node::prepare().with_listen(&format!("jmap = [\"{address}\"]")).started();
    for (kind, file) in [
        ("application/pdf", pdf("Invoice 48151 is overdue")),
        ("application/pdf", b"%PDF-1.4 damaged".to_vec()),
        ("application/octet-stream; name=\"Offer.PDF\"", pdf("Offer 62342")),
        ("image/png", pdf("Invoice in disguise")),
    ] {
        node.save(ADA, "INBOX", &attach(kind, &file));
    }
    let answers = |node: &Node| {
        ["BODY \"48151 is overdue\"", "TEXT 62342", "NOT BODY invoice", "SUBJECT invoice"]
            .map(|keys| found(node, keys))
    };
    node.roost(&["index", "text", ADA]).ok();
    assert_eq!(answers(&node), ["", "", "1 2 3 4", ""]);

    // The index from before does not hide anything.
    node.restart_adding(PDFTOTEXT);
    assert_eq!(answers(&node), ["1", "3", "2 3 4", ""]);
    node.roost(&["index", "text", ADA]).ok();
    let narrowed = node.metric("roost_search_narrowed_total", "");
    assert_eq!(answers(&node), ["1", "3", "2 3 4", ""]);
    assert!(node.metric("roost_search_narrowed_total", "") > narrowed);

    let mut jmap = Jmap::login(address, ADA, "secret", TIMEOUT).unwrap();
    for filter in [json!({"text": "overdue"}), json!({"body": "62342"})] {
        let reply = jmap.call("Email/query", json!({"filter": filter})).unwrap();
        assert_eq!(reply["ids"].as_array().unwrap().len(), 1, "{reply}");
    }

    let is_cached = || cached_texts(&node).iter().any(|text| String::from_utf8_lossy(text).contains("48151"));
    assert!(is_cached());
    node.roost(&["doveadm", "expunge", "-u", ADA, "mailbox", "INBOX", "uid", "1"]).ok();
    eventually("the text is removed", || (!is_cached()).then_some(()));
}

#[test]
fn an_extractor_is_confined_and_limited() {
    if !has_tool("/bin/bash") {
        return;
    }
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    // The extractor runs its input, as one does that a file has taken over.
    let entry = "[search]\nextract_timeout = \"3s\"\n[[search.extract]]\ntypes = [\"application/*\"]\ncommand = [\"/bin/bash\"]\n";
    let node = Node::prepare().with_sections(entry).started();

    let directory = node.path("").display().to_string();
    let attempts = [
        "true".to_owned(),
        format!("ls {directory}/mail/example.org"),
        format!("cat {directory}/users"),
        format!("echo > {directory}/run/written"),
        format!("echo > /dev/tcp/127.0.0.1/{port}"),
        format!("echo > /dev/udp/127.0.0.1/{port}"),
        format!("kill -0 {}", node.pid()),
        format!("cat /proc/{}/environ", node.pid()),
        "ulimit -v unlimited".to_owned(),
    ];
    for attempt in attempts {
        let script = format!("if {attempt}; then echo allowed; else echo denied; fi");
        node.save(ADA, "INBOX", &attach("application/x-script", script.as_bytes()));
    }
    assert_eq!([found(&node, "BODY allowed"), found(&node, "BODY denied")], ["1", "2 3 4 5 6 7 8 9"]);

    for script in ["sleep 600", "yes endless", "kill -SEGV $$"] {
        node.save(ADA, "INBOX", &attach("application/x-script", script.as_bytes()));
    }
    assert_eq!([ADA, GRACE].map(|user| deliver(&node, user, "meanwhile")), [250, 250]);
    assert_eq!(found(&node, "BODY endless"), "11");
    assert!(cached_texts(&node).iter().all(|text| text.len() < 5 << 20));
}

#[test]
fn a_check_names_an_extractor_that_cannot_run() {
    let node = Node::prepare().with_sections(&PDFTOTEXT.replace("pdftotext", "missing"));
    let checked = run(&["config", "check", node.path("roost.toml").to_str().unwrap()], b"");
    assert!(checked.code != 0 && checked.stderr.contains("/usr/bin/missing"), "{checked:?}");
}

#[test]
fn an_outage_of_tika_gives_no_wrong_answer_and_loses_no_text() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
    let entry = format!(
        "[[search.extract]]\ntypes = [\"application/*\"]\nurl = \"http://{}/tika\"\n",
        listener.local_addr().unwrap()
    );

    let status = Arc::new(AtomicU16::new(503));
    let current = Arc::clone(&status);
    let extract = move |file: String| async move {
        let status = if file == "damaged" { 422 } else { current.load(Ordering::Relaxed) };
        (StatusCode::from_u16(status).unwrap(), file)
    };
    runtime.spawn(
        axum::serve(listener, axum::Router::new().route("/tika", axum::routing::put(extract))).into_future(),
    );

    let mut node = Node::prepare().with_sections(&entry).started();
    node.save(ADA, "INBOX", &attach("application/msword", b"minutes"));
    node.save(ADA, "INBOX", &attach("application/msword", b"damaged"));
    assert_eq!(found(&node, "BODY attached"), "1 2");
    let mut client = Session::login(&Endpoint::Unix(node.path("run/imap")));
    client.request("EXAMINE INBOX");
    assert!(client.try_request("SEARCH BODY minutes").unwrap_err().contains("[UNAVAILABLE]"));
    assert_ne!(node.roost(&["expunge", ADA, "mailbox", "INBOX", "not", "body", "minutes"]).code, 0);
    assert_eq!(node.inbox_count(ADA), 2);
    assert!(node.log().contains("status 503"));

    // A restart ends the pause that follows a failure.
    status.store(200, Ordering::Relaxed);
    node.stop();
    node.start_again();
    node.roost(&["index", "text", ADA]).ok();
    assert_eq!([found(&node, "BODY minutes"), found(&node, "BODY damaged")], ["1", ""]);
}

/// A Tika server that hangs up on the file "crash", runs out of memory on "huge", and fails on "flaky" while the
/// flag is set. Returns its entry and the files that it has got.
fn unsteady_tika(is_flaky: Arc<AtomicBool>) -> (String, Receiver<String>) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/tika", listener.local_addr().unwrap());
    let (report, files) = channel();
    std::thread::spawn(move || {
        for stream in listener.incoming().map(Result::unwrap) {
            let mut reader = BufReader::new(&stream);
            let head: Vec<_> =
                reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
            let length = head
                .iter()
                .find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
            let mut file = String::new();
            reader.take(length.unwrap_or(0)).read_to_string(&mut file).unwrap();
            let _ = report.send(file.clone());

            let status = match file.as_str() {
                "flaky" if is_flaky.load(Ordering::Relaxed) => 500,
                "huge" => 503,
                _ => 200,
            };
            if file != "crash" {
                let _ = write!(
                    &stream,
                    "HTTP/1.1 {status} -\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{file}",
                    file.len()
                );
            }
        }
    });
    (format!("[[search.extract]]\ntypes = ['application/*']\nurl = '{url}'\n"), files)
}

#[test]
fn a_file_that_fails_hides_no_other_and_is_tried_again() {
    let is_flaky = Arc::new(AtomicBool::new(true));
    let (entry, files) = unsteady_tika(Arc::clone(&is_flaky));
    let node = Node::prepare().with_sections(&entry).started();
    for file in ["crash", "flaky", "minutes"] {
        node.save(ADA, "INBOX", &attach("application/msword", file.as_bytes()));
    }

    assert_eq!([found(&node, "BODY minutes"), found(&node, "BODY flaky")], ["3", ""]);
    assert_eq!(files.try_iter().filter(|file| !file.is_empty()).count(), 3, "a search sends no file twice");
    assert_eq!(node.metric("roost_search_extractions_total", "result=failed"), 2.);
    assert_eq!(node.log().matches("cannot get the text of an attachment").count(), 2);
    assert_eq!(node.roost(&["index", "text", ADA, "--json"]).json()["unextracted"], 2);

    is_flaky.store(false, Ordering::Relaxed);
    assert!(node.roost(&["index", "text", ADA]).ok().contains("has failed for 1 message"));
    assert_eq!(found(&node, "BODY flaky"), "2");
}

#[test]
fn a_file_that_exhausts_the_memory_of_tika_hides_no_other() {
    let (entry, _files) = unsteady_tika(Arc::default());
    let node = Node::prepare().with_sections(&entry).started();
    for file in ["huge", "minutes"] {
        node.save(ADA, "INBOX", &attach("application/msword", file.as_bytes()));
    }
    assert_eq!(found(&node, "BODY minutes"), "2");
}

#[test]
fn a_program_that_fails_on_every_file_is_reported_and_its_files_are_found_once_it_is_mended() {
    let node = Node::prepare();
    let entry = format!(
        "[[search.extract]]\ntypes = ['application/*']\ncommand = [{:?}]\n",
        node.path("bin/extract")
    );
    node.write("bin/extract", "#!/bin/sh\nmktemp || exit 1\ncat\n");
    let node = node.with_sections(&entry).started();
    node.save(ADA, "INBOX", &attach("application/msword", b"minutes"));

    let checked = run(&["config", "check", node.path("roost.toml").to_str().unwrap()], b"");
    assert!(checked.stderr.contains("allows no temporary files"), "{checked:?}");
    assert!(node.roost(&["index", "text", ADA]).fails(75).contains("check search.extract"));

    // This one prints nothing, and claims success.
    node.write("bin/extract", "#!/bin/sh\n");
    node.roost(&["index", "text", ADA]).ok();
    node.write("bin/extract", "#!/bin/sh\ncat\n");
    node.roost(&["index", "rebuild", ADA]).ok();
    assert_eq!(found(&node, "BODY minutes"), "1");
}

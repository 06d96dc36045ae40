//! Legal requests of one user that cost much time or memory.

use anyhow::ensure;
use serde_json::{Value, json};
use testkit::client::Failure;
use testkit::client::jmap::Jmap;

use super::{Addresses, Clients, Scene, TIMEOUT, VICTIM, command};
use crate::server::{Setup, password, user};

pub(crate) fn mass_expunge(clients: &Clients) -> anyhow::Result<()> {
    let mut imap = clients.ports.imap(VICTIM)?;
    imap.append("INBOX", "", b"Subject: many\r\n\r\ntext\r\n")?;
    imap.select("INBOX")?;
    for _ in 0..clients.between(8, 9) as u64 + testkit::size("ROOST_BYSTANDER_DOUBLINGS", 0, 4) {
        imap.command("COPY 1:* INBOX")?;
        imap.command("NOOP")?;
    }

    imap.command("STORE 1:* +FLAGS.SILENT (\\Deleted)")?;
    imap.command("CLOSE")?;
    ensure!(imap.select("INBOX")?.exists == 0, "messages are left");
    clients.wait_for_bystanders()
}

/// Sessions that ask for much mail, and read none of it.
pub(crate) fn stalled_readers(clients: &Clients) -> anyhow::Result<()> {
    let large = ["Subject: large\r\n\r\n", &"0123456789abcde\r\n".repeat(60_000)].concat();
    clients.ports.deliver(VICTIM, large.as_bytes())?;

    let mut readers = Vec::new();
    for _ in 0..clients.between(10, 16) {
        let mut imap = clients.ports.imap(VICTIM)?;
        imap.select("INBOX")?;
        for _ in 0..100 {
            imap.send(b"FETCH 1 BODY.PEEK[]")?;
        }
        readers.push(imap);
    }
    clients.wait_for_bystanders()
}

pub(super) fn serve_jmap(setup: &mut Setup, addresses: &Addresses) {
    setup.listen = format!("jmap = [\"{}\"]\n", addresses.jmap);
}

pub(super) fn dear_jmap(scene: &Scene) -> anyhow::Result<()> {
    let mut jmap = Jmap::login(scene.addresses.jmap, &user(VICTIM), &password(VICTIM), TIMEOUT)?;
    let mut get_newest = |message: &str, mut arguments: Value| {
        scene.server.deliver(VICTIM, message.as_bytes())?;
        let all = jmap.call("Email/get", json!({ "ids": null, "properties": ["size"] }))?;
        let largest = all["list"].as_array().into_iter().flatten().max_by_key(|email| email["size"].as_u64());
        arguments["ids"] = largest.map(|email| email["id"].clone()).into_iter().collect();
        jmap.call("Email/get", arguments)
    };

    let level = |depth| format!("Content-Type: multipart/mixed; boundary=b{depth}x\r\n\r\n--b{depth}x\r\n");
    let nested: String = (0..scene.between(30, 39)).map(level).collect();
    get_newest(
        &nested,
        json!({ "properties": ["bodyStructure"], "bodyProperties": ["subParts", "type", "subParts"] }),
    )?;

    let fields = "X: y\r\n".repeat(scene.between(600_000, 700_000));
    let described =
        get_newest(&format!("{fields}\r\ntext\r\n"), json!({ "properties": ["headers", "textBody"] }));
    ensure!(
        matches!(&described, Err(Failure::Refused(why)) if why.starts_with("requestTooLarge")),
        "a header that exceeds the budget was not refused: {:?}",
        described.err()
    );
    scene.wait_for_bystanders()
}

/// With a single async thread, one session that keeps it stops all others on any machine.
pub(super) fn use_one_thread(setup: &mut Setup, addresses: &Addresses) {
    serve_jmap(setup, addresses);
    setup.wrapper = vec!["env".to_owned(), "TOKIO_WORKER_THREADS=1".to_owned()];
}

/// Commands that would compute for many minutes.
pub(super) fn dear_imap(scene: &Scene) -> anyhow::Result<()> {
    let mut imap = scene.server.imap(VICTIM)?;
    for number in 0..scene.between(3, 5) {
        let levels = "/a".repeat(55);
        imap.command(&format!("CREATE {number}{}{levels}", "a".repeat(130)))?;
    }
    let pattern = format!("\"{}b\"", "*a".repeat(400));
    let listed = imap.command(&format!("LIST \"\" ({})", [pattern.as_str(); 64].join(" ")));
    ensure!(matches!(&listed, Err(Failure::Refused(why)) if why.contains("LIMIT")), "{:?}", listed.err());

    imap.append("INBOX", "", "X: y\r\n".repeat(100_000).as_bytes())?;
    imap.select("INBOX")?;
    let names: Vec<_> = (0..scene.between(8000, 9000)).map(|number| format!("a{number}")).collect();
    imap.command(&format!("FETCH 1 BODY.PEEK[HEADER.FIELDS ({})]", names.join(" ")))?;
    scene.wait_for_bystanders()
}

/// Commands that each compute for seconds, without waiting for anything.
pub(super) fn busy_imap(scene: &Scene) -> anyhow::Result<()> {
    list_subscriptions(scene, scene.between(20, 30), &"%a".repeat(500), 30)
}

/// Thousands of brief commands at once.
pub(super) fn pipelined_imap(scene: &Scene) -> anyhow::Result<()> {
    list_subscriptions(scene, scene.between(4, 5), "%", 8000)
}

fn list_subscriptions(scene: &Scene, names: usize, pattern: &str, times: usize) -> anyhow::Result<()> {
    let mut imap = scene.server.imap(VICTIM)?;
    for number in 0..names {
        imap.command(&format!("SUBSCRIBE {number}{}{}", "a".repeat(800), "/a".repeat(55)))?;
    }

    imap.wire().send(format!("a LSUB \"\" {pattern}b\r\n").repeat(times).as_bytes())?;
    scene.wait_for_bystanders()
}

/// Sorting messages whose headers together exceed all budgets.
pub(super) fn long_headers(scene: &Scene) -> anyhow::Result<()> {
    let padding = format!("X: {}\r\n", "y".repeat(100_000)).repeat(scene.between(36, 40));
    let mut imap = scene.server.imap(VICTIM)?;
    imap.append("INBOX", "", format!("Subject: {}\r\n{padding}\r\n", "y".repeat(40_000)).as_bytes())?;
    imap.select("INBOX")?;
    for _ in 0..7 {
        imap.command("COPY 1:* INBOX")?;
        imap.command("NOOP")?;
    }

    imap.command("SORT (SUBJECT) UTF-8 ALL")?;
    scene.wait_for_bystanders()
}

/// Thousands of result references, each of which walks a long list and yields nothing.
pub(super) fn dear_references(scene: &Scene) -> anyhow::Result<()> {
    let mut jmap = Jmap::login(scene.addresses.jmap, &user(VICTIM), &password(VICTIM), TIMEOUT)?;
    let reference = |number| (format!("#{number}"), testkit::client::jmap::reference(0, "Core/echo", "/a/*"));
    let references: Value = (0..scene.between(15_000, 20_000)).map(reference).collect();

    let responses =
        jmap.request(&[("Core/echo", json!({ "a": vec![json!([]); 40_000] })), ("Core/echo", references)])?;
    ensure!(responses[1].to_string().contains("requestTooLarge"), "the references were not refused");
    scene.wait_for_bystanders()
}

/// Searches that would take many minutes end with their sessions.
pub(super) fn kicked_searches(scene: &Scene) -> anyhow::Result<()> {
    let server = scene.server;
    let text = "gr=C3=BC=C3=9Fe und =C3=A4hnliche W=C3=B6rter\r\n".repeat(150_000);
    let header = "Content-Type: text/plain; charset=utf-8\r\nContent-Transfer-Encoding: quoted-printable";
    server.deliver(VICTIM, format!("{header}\r\n\r\n{text}").as_bytes())?;
    let wait_for_searches = |count| scene.wait_for_running("search", |running| running == count);

    let words: Vec<_> = (0..scene.between(400, 450)).map(|number| format!("q{number}")).collect();
    let mut jmap = Jmap::login(scene.addresses.jmap, &user(VICTIM), &password(VICTIM), TIMEOUT)?;
    let conditions: Vec<_> = words.iter().map(|word| json!({ "body": word })).collect();
    let query = json!({ "filter": { "operator": "OR", "conditions": conditions } });
    std::thread::spawn(move || jmap.call("Email/query", query));
    wait_for_searches(1)?;
    scene.wait_for_bystanders()?;
    command(server, &["kick", &user(VICTIM)])?;
    wait_for_searches(0)?;

    let mut imap = server.imap(VICTIM)?;
    imap.select("INBOX")?;
    imap.send(format!("SEARCH NOT BODY {}", words.join(" NOT BODY ")).as_bytes())?;
    scene.wait_for_bystanders()?;
    wait_for_searches(1)?;
    command(server, &["kick", &user(VICTIM)])?;
    wait_for_searches(0)
}

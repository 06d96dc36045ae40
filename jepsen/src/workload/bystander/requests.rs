//! Legal requests of one user that cost much time or memory.

use anyhow::ensure;
use serde_json::{Value, json};
use testkit::client::Failure;
use testkit::client::jmap::Jmap;

use super::{Addresses, Scene, TIMEOUT, VICTIM};
use crate::server::{Setup, password, user};

pub(super) fn mass_expunge(scene: &Scene) -> anyhow::Result<()> {
    let mut imap = scene.server.imap(VICTIM)?;
    imap.append("INBOX", "", b"Subject: many\r\n\r\ntext\r\n")?;
    imap.select("INBOX")?;
    for _ in 0..scene.between(8, 9) as u64 + testkit::size("ROOST_BYSTANDER_DOUBLINGS", 0, 4) {
        imap.command("COPY 1:* INBOX")?;
        imap.command("NOOP")?;
    }

    imap.command("STORE 1:* +FLAGS.SILENT (\\Deleted)")?;
    imap.command("CLOSE")?;
    ensure!(imap.select("INBOX")?.exists == 0, "messages are left");
    scene.wait_for_bystanders()
}

/// Sessions that ask for much mail, and read none of it.
pub(super) fn stalled_readers(scene: &Scene) -> anyhow::Result<()> {
    let large = ["Subject: large\r\n\r\n", &"0123456789abcde\r\n".repeat(60_000)].concat();
    scene.server.deliver(VICTIM, large.as_bytes())?;

    let mut readers = Vec::new();
    for _ in 0..scene.between(10, 16) {
        let mut imap = scene.server.imap(VICTIM)?;
        imap.select("INBOX")?;
        for _ in 0..100 {
            imap.send(b"FETCH 1 BODY.PEEK[]")?;
        }
        readers.push(imap);
    }
    scene.wait_for_bystanders()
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

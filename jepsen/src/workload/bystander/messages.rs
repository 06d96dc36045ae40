//! Messages and scripts that cost far more than their size, in each protocol that reads them.

use anyhow::ensure;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;
use testkit::client::jmap::Jmap;
use testkit::client::{Wire, in_parallel};

use super::{Scene, TIMEOUT, VICTIM, begin_delivery};
use crate::server::{password, user};

/// Gives the victim a message in INBOX, and doubles it this many times.
fn fill_inbox(scene: &Scene, message: &str, doublings: usize) -> anyhow::Result<()> {
    let mut imap = scene.server.imap(VICTIM)?;
    imap.append("INBOX", "", message.as_bytes())?;
    imap.select("INBOX")?;
    for _ in 0..doublings {
        imap.command("COPY 1:* INBOX")?;
        imap.command("NOOP")?;
    }
    Ok(())
}

fn multipart(subtype: &str, part: &str, count: usize) -> String {
    format!("Content-Type: multipart/{subtype}; boundary=b\r\n\r\n{}", format!("--b\r\n{part}").repeat(count))
}

/// Short messages with thousands of MIME parts each.
pub(super) fn many_parts(scene: &Scene) -> anyhow::Result<()> {
    fill_inbox(scene, &multipart("mixed", "", scene.between(9000, 9900)), 5)?;

    let mut imap = scene.server.imap(VICTIM)?;
    imap.select("INBOX")?;
    ensure!(imap.uid_fetch("1:*", "BODY.PEEK[2]")?.len() == 32, "the FETCH lacks messages");

    let mut jmap = Jmap::login(scene.addresses.jmap, &user(VICTIM), &password(VICTIM), TIMEOUT)?;
    jmap.call("Email/query", json!({ "filter": { "hasAttachment": true } }))?;
    scene.wait_for_bystanders()
}

/// One message whose embedded messages have millions of addresses.
pub(super) fn many_addresses(scene: &Scene) -> anyhow::Result<()> {
    let part = format!("\r\nFrom: {}\r\n\r\n", "a,".repeat(9000));
    scene.server.deliver(VICTIM, multipart("digest", &part, scene.between(200, 250)).as_bytes())?;

    let mut imap = scene.server.imap(VICTIM)?;
    imap.select("INBOX")?;
    imap.command("FETCH 1 BODY.PEEK[1]")?;
    imap.command("SEARCH BODY needle")?;
    scene.wait_for_bystanders()
}

/// Thousands of listings at once, whose client reads none of them.
pub(super) fn dear_pop3(scene: &Scene) -> anyhow::Result<()> {
    fill_inbox(scene, &"X: y\r\n".repeat(10_000), scene.between(8, 9))?;

    let mut pop3 = scene.server.pop3(VICTIM)?;
    pop3.wire().send("UIDL\r\nLIST\r\nTOP 1 0\r\nSTAT\r\n".repeat(2000).as_bytes())?;
    scene.wait_for_bystanders()
}

/// Large messages at once, each of which has a long header and names its recipient many times.
pub(super) fn dear_lmtp(scene: &Scene) -> anyhow::Result<()> {
    let message = format!("{}\r\n{}", "X: y\r\n".repeat(150_000), "..\r\n".repeat(scene.between(1, 2) << 18));
    let victim = user(VICTIM);
    let deliver =
        |_| scene.server.lmtp()?.deliver("sender@example.net", &[victim.as_str(); 1000], message.as_bytes());

    for replies in in_parallel(scene.between(2, 3), deliver) {
        replies?.into_iter().collect::<Result<(), _>>()?;
    }
    scene.wait_for_bystanders()
}

/// A script with tens of megabytes of compiled expressions is uploaded by many sessions, and run for many deliveries.
pub(super) fn dear_sieve(scene: &Scene) -> anyhow::Result<()> {
    let rule = |number| format!("if header :regex \"subject\" \"{number}.{{900}}\" {{ discard; }}\r\n");
    let script = format!("require \"regex\";\r\n{}", (0..20).map(rule).collect::<String>());
    let credentials = STANDARD.encode(format!("\0{}\0{}", user(VICTIM), password(VICTIM)));
    let upload = |_| {
        let mut wire = Wire::connect(scene.server.ports().managesieve, TIMEOUT)?;
        let put = format!("PUTSCRIPT \"dear\" {{{}+}}\r\n{script}\r\nSETACTIVE \"dear\"\r\n", script.len());
        wire.send(format!("AUTHENTICATE \"PLAIN\" \"{credentials}\"\r\n{put}LOGOUT\r\n").as_bytes())?;
        Ok(String::from_utf8_lossy(&wire.rest()).into_owned())
    };
    for replies in in_parallel(scene.between(7, 8), upload) {
        let replies = replies?;
        ensure!(replies.matches("\nOK").count() == 5, "an upload has failed: {replies}");
    }

    let deliver =
        |number| begin_delivery(scene.server.ports(), VICTIM, &format!("Subject: {number}\r\n\r\n"));
    for mut delivery in (0..scene.between(10, 20)).map(deliver).collect::<anyhow::Result<Vec<_>>>()? {
        delivery.send(b"QUIT\r\n")?;
        let replies = String::from_utf8_lossy(&delivery.rest()).into_owned();
        ensure!(replies.contains("Saved") && !replies.contains("\n4"), "a delivery has failed: {replies}");
    }
    scene.wait_for_bystanders()
}

//! Fills the accounts of a fixture through the protocols and commands, so that each kind of stored data occurs.

use anyhow::{Result, ensure};

use crate::deployment::{ADA, Deployment, GRACE, LARGE, Node, eventually, message};

/// The subject and queue id of the last LMTP delivery to Ada.
pub(super) const LAST_DELIVERY: &str = "last";
const SCRIPT: &str =
    "require \"fileinto\";\r\nif header :contains \"subject\" \"filed\" { fileinto \"Projects\"; }\r\n";
/// An account is paged from 2,000 messages on, at a checkpoint.
const LARGE_MESSAGES_MAX: usize = 10_000;
/// A voter writes a snapshot after 10,000 log entries.
const RAFT_ENTRIES_MAX: usize = 30_000;

/// Makes few enough changes that they all stay in the journal.
pub(super) fn small_accounts(node: &Node) -> Result<()> {
    for subject in ["one", "two", "three", "four", "five"] {
        node.deliver(ADA, subject)?;
    }
    node.deliver(GRACE, "hello")?;
    let mut imap = node.login(ADA)?;
    // A site from `roost init` has this mailbox already.
    if !imap.list()?.iter().any(|name| name == "Sent") {
        imap.command("CREATE Sent (USE (\\Sent))")?;
    }
    for command in [
        "CREATE Projects",
        "CREATE Projects/Draft",
        "RENAME Projects/Draft Projects/Final",
        "CREATE Entw&APw-rfe",
        "CREATE Gone",
        "DELETE Gone",
        "CREATE Back",
        "SUBSCRIBE Projects",
        "SUBSCRIBE Sent",
        "UNSUBSCRIBE Sent",
        "SETACL Projects grace@example.org lrs",
        "SETACL Sent grace@example.org lr",
        "DELETEACL Sent grace@example.org",
        "SETMETADATA Projects (/private/comment \"mine\" /shared/comment \"ours\")",
        "SETMETADATA \"\" (/private/comment \"about the account\")",
        "SETMETADATA Projects/Final (/private/specialuse \"\\\\Archive\")",
        "SELECT INBOX",
        "UID STORE 1:2 +FLAGS (\\Seen $Label1 work)",
        "UID STORE 2 FLAGS (\\Answered \\Flagged work)",
        "UID COPY 1:2 Projects",
        "UID COPY 1 Back",
        "UID MOVE 3 Projects/Final",
        "UID STORE 4:5 +FLAGS (\\Deleted)",
        "UID EXPUNGE 4",
        "DELETE Back",
    ] {
        imap.command(command)?;
    }
    imap.append("Sent", "\\Seen \\Draft $Forwarded", format!("{}Grüße\r\n", message("appended")).as_bytes())?;
    imap.logout()?;
    node.json(&format!("mailbox undelete {ADA} Back"))?;
    node.json_with(&format!("sieve put {ADA} old"), "keep;\r\n")?;
    node.json_with(&format!("sieve put {ADA} spare"), "discard;\r\n")?;
    node.json_with(&format!("sieve put {ADA} main --activate"), SCRIPT)?;
    node.json(&format!("sieve delete {ADA} old"))?;
    node.deliver(ADA, "filed")?;
    node.deliver(ADA, LAST_DELIVERY)
}

/// Grows an account until it has a checkpoint and pages, and then changes it again.
pub(super) fn paged_account(deployment: &mut Deployment) -> Result<()> {
    let node = &deployment.nodes[0];
    let mut imap = node.login(LARGE)?;
    // These reach the checkpoint, so that it holds more than messages.
    for command in [
        "CREATE Archive (USE (\\Archive))",
        "SUBSCRIBE Archive",
        "SETACL Archive grace@example.org lr",
        "SETMETADATA Archive (/private/comment \"old mail\")",
    ] {
        imap.command(command)?;
    }
    node.json_with(&format!("sieve put {LARGE} main --activate"), SCRIPT)?;
    imap.select("INBOX")?;
    for number in 1.. {
        let flags = ["", "\\Seen", "\\Seen work"][number % 3];
        imap.append("INBOX", flags, format!("Subject: {number}\r\n\r\n.\r\n").as_bytes())?;
        if number == 10 {
            imap.command("UID MOVE 2:3 Archive")?;
        }
        if number % 100 == 0 && deployment.has_file(|name| name.ends_with(".pages")) {
            break;
        }
        ensure!(number < LARGE_MESSAGES_MAX, "the account is not paged at {number} messages");
    }
    for command in
        ["UID STORE 100:110 +FLAGS (\\Flagged late)", "UID STORE 1500 +FLAGS (\\Deleted)", "EXPUNGE"]
    {
        imap.command(command)?;
    }
    Ok(imap.logout()?)
}

/// Commits changes until the voters have a Raft snapshot, and one more so that their logs continue after it.
pub(super) fn raft_snapshot(deployment: &mut Deployment) -> Result<()> {
    let node = &deployment.nodes[0];
    node.deliver(LARGE, "toggled")?;
    let mut imap = node.login(LARGE)?;
    imap.select("INBOX")?;
    for number in 1.. {
        imap.command(&format!("STORE 1 {}FLAGS.SILENT (\\Seen)", ["-", "+"][number % 2]))?;
        if number % 100 == 0 && deployment.has_file(|name| name.ends_with(".snap")) {
            break;
        }
        ensure!(number < RAFT_ENTRIES_MAX, "there is no Raft snapshot after {number} changes");
    }
    imap.logout()?;
    node.deliver(GRACE, "after-the-snapshot")
}

/// Replicates in both directions, pauses the link, and leaves changes at both sites that the other lacks.
pub(super) fn diverged_sites(deployment: &mut Deployment) -> Result<()> {
    let [a, b] = deployment.pair()?;
    a.wait_until_same(ADA, "b")?;
    b.deliver(ADA, "at-b")?;
    a.wait_until_same(ADA, "b")?;
    a.json(&format!("replication home {ADA} b"))?;
    a.wait_until_same(ADA, "b")?;
    a.deliver(ADA, "at-a")?;
    a.wait_until_same(ADA, "b")?;
    b.json("replication pause a")?;
    eventually("site a sees the pause", || {
        ensure!(a.json("replication status")?[0]["sites"][0]["up"] == false, "the link is up");
        Ok(())
    })?;
    b.deliver(ADA, "paused-at-b")?;
    b.json(&format!("mailbox create {ADA} OnlyAtB"))?;
    b.json(&format!("flags add {ADA} fromb mailbox INBOX uid 1"))?;
    a.json(&format!("flags add {ADA} froma mailbox INBOX uid 1"))?;
    a.json(&format!("expunge {ADA} mailbox INBOX uid 2"))?;
    Ok(())
}

//! The fixtures of encrypted and compressed mail, of objects, and of mbox files.

use std::fs::{self, OpenOptions};
use std::io::Write as _;

use anyhow::Result;
use testkit::storage::{P256, encryption_keys};

use super::{Contents, SMALL, observe_site, view};
use crate::deployment::{ADA, Deployment, LARGE, message};
use crate::facts::Facts;

const MBOX_HOME: &str = "data/mail-a/example.org/large";

/// The archive includes the key, which is made for it alone.
pub(super) const ENCRYPTED: Contents = Contents {
    settings: "compression = 'zstd'\nencryption.public_key = 'data/mail.pub'\nencryption.private_keys = ['data/mail.key']",
    prepare: make_key,
    populate: add_long_message,
    ..SMALL
};
pub(super) const COMPRESSED: Contents =
    Contents { settings: "compression = 'lz4'", populate: add_converted_message, ..SMALL };
/// Without a cache, every body must come from the bucket.
pub(super) const OBJECTS: Contents =
    Contents { settings: "objects.cache = '0'", populate: add_long_message, ..SMALL };
pub(super) const MBOX: Contents = Contents {
    settings: "location = 'mbox:~/mail:INBOX=~/spool'",
    prepare: write_mboxes,
    populate: change_mboxes,
    observe: observe_mboxes,
    ..SMALL
};

fn make_key(deployment: &Deployment) -> Result<()> {
    encryption_keys(&deployment.path("data/mail"), P256);
    Ok(())
}

/// The message spans several blocks of each encoding. The search fills the caches.
pub(super) fn add_long_message(deployment: &mut Deployment) -> Result<()> {
    let node = &deployment.nodes[0];
    let text = message("long") + &"One line of a long message.\r\n".repeat(10_000);
    node.json_with(&format!("save {LARGE}"), &text)?;
    node.json(&format!("search {ADA} subject one body one")).map(drop)
}

fn add_converted_message(deployment: &mut Deployment) -> Result<()> {
    add_long_message(deployment)?;
    deployment.nodes[0].json(&format!("convert {LARGE} --to maildir")).map(drop)
}

fn append_to_mbox(deployment: &Deployment, file: &str, subject: &str) -> Result<()> {
    let mut file =
        OpenOptions::new().create(true).append(true).open(deployment.path(MBOX_HOME).join(file))?;
    let entry = format!(
        "From sender@example.net Mon Jan  1 12:00:00 2024\nSubject: {subject}\nStatus: RO\n\nText.\n\n"
    );
    Ok(file.write_all(entry.as_bytes())?)
}

fn write_mboxes(deployment: &Deployment) -> Result<()> {
    fs::create_dir_all(deployment.path(MBOX_HOME).join("mail/lists"))?;
    for (file, subject) in [("spool", "expunged"), ("spool", "adopted"), ("mail/lists/rust", "listed")] {
        append_to_mbox(deployment, file, subject)?;
    }
    Ok(())
}

/// The expunged message stays in its file, and must not come back.
fn change_mboxes(deployment: &mut Deployment) -> Result<()> {
    let node = &deployment.nodes[0];
    node.json(&format!("expunge {LARGE} mailbox INBOX subject expunged"))?;
    append_to_mbox(deployment, "spool", "followed")?;
    node.login(LARGE)?.select("INBOX")?;
    Ok(())
}

fn observe_mboxes(deployment: &mut Deployment, facts: &mut Facts) -> Result<()> {
    observe_site(deployment, facts)?;
    append_to_mbox(deployment, "spool", "appended later")?;
    view::counters(&deployment.nodes[0], LARGE, "after the spool file has grown", facts)
}

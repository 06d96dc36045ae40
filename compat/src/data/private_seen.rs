//! The fixture of a `\Seen` for each guest, in a shared mailbox and in a public namespace.

use anyhow::Result;

use super::{Contents, SMALL, view};
use crate::V0_3;
use crate::deployment::{ADA, Deployment, GRACE, LARGE, Node, message};
use crate::facts::Facts;

pub(super) const SHARED_AND_PUBLIC: Contents = Contents {
    since: V0_3,
    settings: "[acl]\nprivate_seen = true\n\
               [[acl.namespace]]\nname = 'office'\nprefix = 'Public'\nrights = 'lrs'\nprivate_seen = true",
    populate,
    observe,
    ..SMALL
};

const OFFICE: &str = "office@public.invalid";
/// Each has three messages.
const MAILBOXES: [&str; 2] = ["shared/ada@example.org/Projects", "Public/News"];

/// No two users have seen the same messages. The changes after the restart are only in the journal.
fn populate(deployment: &mut Deployment) -> Result<()> {
    let node = &mut deployment.nodes[0];
    node.json(&format!("acl set {ADA} Projects user={LARGE} lrs"))?;
    node.json(&format!("mailbox create {OFFICE} News"))?;
    for subject in ["monday", "tuesday", "wednesday"] {
        node.json_with(&format!("save {OFFICE} --mailbox News"), &message(subject))?;
    }
    store_seen(node, GRACE, "1:3 +FLAGS")?;
    store_seen(node, GRACE, "1 -FLAGS")?;
    store_seen(node, LARGE, "1 +FLAGS")?;

    node.restart()?;
    store_seen(node, LARGE, "3 +FLAGS")
}

fn observe(deployment: &mut Deployment, facts: &mut Facts) -> Result<()> {
    let node = &deployment.nodes[0];
    for user in [ADA, GRACE, LARGE] {
        view::account(node, user, user, facts)?;
    }

    // A new change must win over the stored ones, and reach no other user.
    store_seen(node, GRACE, "1 +FLAGS")?;
    store_seen(node, GRACE, "3 -FLAGS")?;
    for user in [ADA, GRACE, LARGE] {
        view::contents(node, user, &format!("{user} after changes by {GRACE}"), facts)?;
    }
    Ok(())
}

fn store_seen(node: &Node, guest: &str, change: &str) -> Result<()> {
    let mut imap = node.login(guest)?;
    for mailbox in MAILBOXES {
        imap.select(mailbox)?;
        imap.command(&format!("STORE {change} (\\Seen)"))?;
    }
    Ok(imap.logout()?)
}

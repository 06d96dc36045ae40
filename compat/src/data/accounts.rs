//! The fixtures of holds, app passwords and virtual mailboxes, and of renamed, deleted and recreated accounts.

use std::fs;

use anyhow::{Context, Result, ensure};
use testkit::client::imap::Imap;
use testkit::client::pop3::Pop3;

use super::{Contents, SMALL, view};
use crate::deployment::{ADA, Deployment, GRACE, LARGE, LOVELACE, TIMEOUT, eventually};
use crate::facts::Facts;

pub(super) const HOLDS: Contents = Contents {
    settings: "[[retention]]\nusers = ['lovelace@*']\nkeep = '99y'",
    populate: remove_protected_mail,
    observe: observe_kept_mail,
    ..SMALL
};
pub(super) const APP_PASSWORDS: Contents = Contents {
    settings: "[auth]\nfailure_delay = '0s'",
    populate: add_passwords,
    observe: observe_passwords,
    ..SMALL
};
pub(super) const VIRTUAL_MAILBOXES: Contents = Contents {
    settings: "[[mail.virtual]]\nname = 'All'\nmailboxes = ['*']\n\
               [[mail.virtual]]\nname = 'Views/Flagged'\nmailboxes = ['*', '-Sent']\nsearch = 'FLAGGED'",
    populate: use_virtual_mailboxes,
    observe: |deployment, facts| view::account(&deployment.nodes[0], ADA, ADA, facts),
    ..SMALL
};
pub(super) const CHANGED: Contents =
    Contents { populate: change_accounts, observe: observe_changed_accounts, ..SMALL };
pub(super) const OWED_DELETION: Contents =
    Contents { populate: delete_while_paused, observe: observe_owed_deletion, ..SMALL };

/// A legal hold protects the first, and a retention period the second.
const PROTECTED: [&str; 2] = [LARGE, LOVELACE];
/// The label and the options of each app password.
const PASSWORDS: [(&str, &str); 3] =
    [("phone", "--expires=2099-01-01"), ("printer", "--services=pop3"), ("lost", "--services=imap")];

fn remove_protected_mail(deployment: &mut Deployment) -> Result<()> {
    let node = &deployment.nodes[0];
    node.json(&format!("hold set {GRACE} --reason settled"))?;
    node.json(&format!("hold release {GRACE}"))?;
    node.deliver(LARGE, "before-the-hold")?;
    node.json(&format!("hold set {LARGE} --reason lawsuit"))?;

    for user in PROTECTED {
        for subject in ["visible", "expunged", "moved"] {
            node.deliver(user, subject)?;
        }
        node.json(&format!("expunge {user} mailbox INBOX subject expunged"))?;
        node.json(&format!("mailbox create {user} Gone"))?;
        node.json(&format!("move {user} Gone mailbox INBOX subject moved"))?;
        node.login(user)?.command("DELETE Gone")?;
    }
    Ok(())
}

fn observe_kept_mail(deployment: &mut Deployment, facts: &mut Facts) -> Result<()> {
    let node = &deployment.nodes[0];
    view::rows(node, "hold list", &["user", "since", "reason"], facts)?;

    for user in PROTECTED {
        view::account(node, user, user, facts)?;
        let deletion = node.run(&format!("account delete {user} --yes"), "")?;
        facts.add(format!(
            "{user}: the deletion exits with {}",
            deletion.status.code().context("no exit code")?
        ));

        node.json(&format!("purge {user}"))?;
        observe_export(deployment, user, facts)?;
    }
    Ok(())
}

/// The bodies of the visible and the kept mail.
pub(super) fn observe_export(deployment: &Deployment, user: &str, facts: &mut Facts) -> Result<()> {
    let directory = deployment.path(user);
    deployment.nodes[0].json(&format!("export {user} all --retained --to {}", directory.display()))?;
    for entry in fs::read_dir(directory)? {
        let file = entry?.path();
        if file.extension().is_some_and(|extension| extension == "eml") {
            facts.add(format!("{user}: the export has BODY {}", view::digest(&fs::read(file)?)));
        }
    }
    Ok(())
}

/// A password is shown only once, so the archive keeps it.
fn add_passwords(deployment: &mut Deployment) -> Result<()> {
    let node = &deployment.nodes[0];
    for (label, options) in PASSWORDS {
        let added = node.json(&format!("password add {ADA} {label} {options}"))?;
        fs::write(
            deployment.path(&format!("data/{label}")),
            added["password"].as_str().context("no password")?,
        )?;
    }
    node.json(&format!("password revoke {ADA} lost")).map(drop)
}

fn observe_passwords(deployment: &mut Deployment, facts: &mut Facts) -> Result<()> {
    let node = &deployment.nodes[0];
    view::account(node, ADA, ADA, facts)?;
    view::rows(node, &format!("password list {ADA}"), &["label", "services", "created", "expires"], facts)?;

    for (label, _) in PASSWORDS {
        let password = fs::read_to_string(deployment.path(&format!("data/{label}")))?;
        let imap = Imap::login(node.imap, ADA, &password, TIMEOUT).is_ok();
        let pop3 = Pop3::login(node.pop3, ADA, &password, TIMEOUT).and_then(Pop3::quit).is_ok();
        facts.add(format!("password {label} opens IMAP: {imap}, POP3: {pop3}"));
    }
    Ok(())
}

/// Leaves gaps and an order in the UID maps that a rebuilt map would not have.
fn use_virtual_mailboxes(deployment: &mut Deployment) -> Result<()> {
    let mut imap = deployment.nodes[0].login(ADA)?;
    for command in [
        "SELECT Views/Flagged",
        "STORE 1 -FLAGS (\\Flagged)",
        "SELECT All",
        "STORE 1 +FLAGS (\\Flagged)",
        "MOVE 2 Sent",
        "SELECT Views/Flagged",
        "SELECT All",
    ] {
        imap.command(command)?;
    }
    Ok(imap.logout()?)
}

/// Ada's account is renamed and Grace's is deleted, and both names get new users. A third account stays deleted.
fn change_accounts(deployment: &mut Deployment) -> Result<()> {
    let [a, _] = deployment.pair()?;
    a.deliver(LARGE, "deleted")?;
    a.login(ADA)?.command(&format!("DELETEACL Projects {GRACE}"))?;
    for user in [ADA, GRACE, LARGE] {
        a.wait_until_same(user, "b")?;
    }

    eventually("the account is renamed", || a.json(&format!("account rename {ADA} {LOVELACE}")))?;
    for user in [GRACE, LARGE] {
        a.json(&format!("account delete {user} --yes"))?;
    }

    for user in [ADA, GRACE, LOVELACE] {
        a.deliver(user, "since-the-change")?;
        a.wait_until_same(user, "b")?;
    }
    Ok(())
}

fn observe_changed_accounts(deployment: &mut Deployment, facts: &mut Facts) -> Result<()> {
    let [a, b] = deployment.pair()?;
    for (site, node) in [("a", a), ("b", b)] {
        for user in [ADA, GRACE, LOVELACE] {
            view::account(node, user, &format!("site {site}, {user}"), facts)?;
        }
        view::contents(node, LARGE, &format!("site {site}, {LARGE}"), facts)?;
    }

    // The sites must still agree on the account that each name has.
    for user in [ADA, GRACE, LOVELACE] {
        a.deliver(user, "after")?;
        a.wait_until_same(user, "b")?;
        let messages = b.login(user)?.select("INBOX")?.exists;
        facts.add(format!("site b, {user} after new mail: {messages} messages"));
    }
    Ok(())
}

/// Site b has yet to hear of two deletions. Grace's name has a new user, with whom Ada shares a mailbox.
fn delete_while_paused(deployment: &mut Deployment) -> Result<()> {
    let [a, _] = deployment.pair()?;
    a.deliver(LARGE, "deleted")?;
    a.login(ADA)?.command(&format!("DELETEACL Projects {GRACE}"))?;
    for user in [ADA, GRACE, LARGE] {
        a.wait_until_same(user, "b")?;
    }

    a.json("replication pause b")?;
    for user in [GRACE, LARGE] {
        let deleted = a.json(&format!("account delete {user} --yes"))?;
        ensure!(deleted["pending_sites"][0] == "b", "{deleted}");
    }
    a.deliver(GRACE, "since-the-change")?;
    a.json(&format!("acl set {ADA} Sent user={GRACE} lr")).map(drop)
}

fn observe_owed_deletion(deployment: &mut Deployment, facts: &mut Facts) -> Result<()> {
    let [a, b] = deployment.pair()?;
    eventually("replication resumes", || a.json("replication resume b"))?;
    b.wait_for_inbox(GRACE, &["since-the-change"])?;
    b.wait_for_inbox(LARGE, &[])?;
    a.wait_until_same(ADA, "b")?;

    for (site, node) in [("a", a), ("b", b)] {
        for user in [GRACE, LARGE] {
            view::contents(node, user, &format!("site {site}, {user}"), facts)?;
        }
        let rights = node.json(&format!("acl rights {ADA} Sent {GRACE}"))?;
        facts.add(format!("site {site}, the new {GRACE} has the rights {rights}"));
    }
    Ok(())
}

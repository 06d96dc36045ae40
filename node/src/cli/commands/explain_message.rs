//! `roost explain USER MESSAGE`: shows the recorded state of one message and why it is or is not visible.

use account::api::admin::{ExplainTarget, Explanation, MessageVisibility};
use account::handle::AccountHandle;
use model::{EntryId, MailboxId, MailboxName, SiteId, Stamp, Uid};
use serde_json::{Value, json};

use crate::admin::{AdminError, ErrorKind};
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::time::format;

pub(crate) async fn run(context: &Context, user: &str, message: &str) -> Result<Exit, AdminError> {
    let wanted = parse(message)?;
    let one = context.open(&context.find_user(user).await?).await?;
    let response = one.account.explain(wanted.clone()).await?;
    let found = response.reply;
    if found.is_empty() {
        return Err(AdminError::new(ErrorKind::NotFound, not_found_reason(&wanted, &response.snapshot)));
    }
    let site = |site| context.running.replicator.site_name(site);
    let text: Vec<_> = found.iter().map(|found| text(found, &site)).collect();
    let values: Vec<_> = found.iter().map(|found| value(found, &site)).collect();
    context.respond(text.join("\n"), json!({ "user": one.name(), "messages": values })).await
}

/// Parses `MAILBOX/UID`, a bare UID in INBOX, or an ID as printed by `roost fetch` and `roost journal show`.
fn parse(typed: &str) -> Result<ExplainTarget, AdminError> {
    if let Some(id) = EntryId::parse_hex(typed) {
        return Ok(ExplainTarget::Id(*id.as_bytes()));
    }
    let (mailbox, uid) = typed.rsplit_once(model::name::SEPARATOR).unwrap_or(("INBOX", typed));
    let number = uid.parse().ok().and_then(Uid::new).zip(MailboxName::new(mailbox).ok());
    let (uid, mailbox) = number.ok_or_else(|| {
        let forms = "write MAILBOX/UID, a UID of INBOX, or a guid as `roost fetch USER guid ...` prints it";
        AdminError::usage(format!("{typed} does not identify a message: {forms}"))
    })?;
    Ok(ExplainTarget::Number { mailbox, uid })
}

fn not_found_reason(wanted: &ExplainTarget, snapshot: &account::Snapshot) -> String {
    let ExplainTarget::Number { mailbox, uid } = wanted else {
        return "nothing is known of this message: it never reached this site, or it was removed and \
         forgotten after all sites saw the removal"
            .into();
    };
    match snapshot.by_name(mailbox).and_then(|entry| entry.view.as_ref()) {
        None => format!("there is no mailbox {mailbox}"),
        Some(view) if *uid >= view.uid_next => {
            format!("{mailbox} has not assigned UID {uid} yet: the next is {}", view.uid_next)
        }
        Some(_) => {
            format!(
                "no message of {mailbox} has UID {uid}: it was removed or moved, or has a \
                 different UID now"
            )
        }
    }
}

fn text(found: &Explanation, site: &dyn Fn(SiteId) -> String) -> String {
    let Explanation { entry, state, has_bytes, .. } = found;
    let (created, by) = state.created;
    let bytes = if *has_bytes { "here" } else { "awaited" };
    let mut lines = vec![
        visibility(found, site),
        format!("entry {entry}"),
        format!("guid {}", state.header.message),
        format!("created {} by site {}, operation {by}", format_stamp(created), site(by.rid().site())),
        format!("bytes {bytes}, {} octets, {}", state.header.size, state.header.base),
    ];

    for tag in &state.tags {
        let name = mailbox_name(found, tag.mailbox);
        let uid = tag.uid.map_or_else(
            || "without a UID".to_owned(),
            |(validity, uid)| format!("UID {uid} under UIDVALIDITY {validity}"),
        );
        let hidden = if tag.hidden { ", hidden by a deletion of the mailbox" } else { "" };
        let least =
            tag.least_uid.map_or_else(String::new, |least| format!(", shown from UID {least} on only"));
        let when = format_stamp(tag.stamp);
        let by = site(tag.dot.rid().site());
        let dot = tag.dot;
        lines.push(format!("placed in {name} {when} by site {by}, operation {dot}: {uid}{hidden}{least}"));
    }

    for (tag, by) in &state.removed {
        lines.push(format!(
            "taken from where {tag} had put it by site {}, operation {by}",
            site(by.rid().site())
        ));
    }
    for (flag, on, stamp) in &state.flags {
        let did = if *on { "set" } else { "cleared" };
        lines.push(format!("flag {flag} {did} {} by site {}", format_stamp(*stamp), site(stamp.site())));
    }
    lines.join("\n") + "\n"
}

/// Explains the message's visibility in one sentence.
fn visibility(found: &Explanation, site: &dyn Fn(SiteId) -> String) -> String {
    match &found.shown {
        MessageVisibility::Yes { mailbox, uid, .. } => {
            format!("visible: it is UID {uid} of {}", mailbox_name(found, *mailbox))
        }
        MessageVisibility::Removed => {
            let by = found.state.removed.iter().map(|(_, by)| *by).max();
            let by = by.map_or_else(String::new, |by| format!(" at site {}", site(by.rid().site())));
            format!("not visible: it was removed{by}")
        }
        MessageVisibility::MailboxDeleted => "not visible: its mailbox was deleted".into(),
        MessageVisibility::Duplicate(twin) => {
            format!("not visible: the same delivery came twice, and {twin} is shown")
        }
        MessageVisibility::BodyPending => {
            "not visible: its bytes have not come from the other site yet".into()
        }
        MessageVisibility::Early => {
            "not visible: it waits for the bytes of messages with lower UIDs, which are on their way".into()
        }
        MessageVisibility::UidPending => {
            "not visible: the site that numbers this mailbox has not given it a UID yet".into()
        }
    }
}

fn mailbox_name(found: &Explanation, mailbox: MailboxId) -> String {
    let name = found.names.iter().find(|(id, _)| *id == mailbox);
    name.map_or_else(|| format!("mailbox {mailbox}"), |(_, name)| name.to_string())
}

fn format_stamp(stamp: Stamp) -> String {
    format::text(i64::try_from(stamp.unix_ms() / 1000).unwrap_or(i64::MAX))
}

fn value(found: &Explanation, site: &dyn Fn(SiteId) -> String) -> Value {
    let Explanation { entry, state, has_bytes, .. } = found;
    let by = |dot: model::Dot| json!({ "operation": dot.to_string(), "site": site(dot.rid().site()) });
    let (mailbox, uid, modseq) = match &found.shown {
        MessageVisibility::Yes { mailbox, uid, modseq } => {
            (Some(mailbox_name(found, *mailbox)), Some(uid.get()), Some(modseq.0))
        }
        MessageVisibility::Removed
        | MessageVisibility::MailboxDeleted
        | MessageVisibility::Duplicate(_)
        | MessageVisibility::BodyPending
        | MessageVisibility::Early
        | MessageVisibility::UidPending => (None, None, None),
    };

    let places = state.tags.iter().map(|tag| {
        json!({
            "mailbox": mailbox_name(found, tag.mailbox), "mailbox_id": tag.mailbox.to_string(),
            "unix_ms": tag.stamp.unix_ms(), "by": by(tag.dot), "uid": tag.uid.map(|(_, uid)| uid.get()),
            "uidvalidity": tag.uid.map(|(validity, _)| validity.get()), "hidden": tag.hidden,
            "least_uid": tag.least_uid,
        })
    });
    let flags = state.flags.iter().map(|(flag, on, stamp)| {
        json!({
            "flag": flag.as_str(), "set": on, "unix_ms": stamp.unix_ms(), "site": site(stamp.site()),
        })
    });
    let removed = state.removed.iter().map(|(tag, dot)| json!({ "placed": tag.to_string(), "by": by(*dot) }));

    json!({
        "entry": entry.to_string(), "guid": state.header.message.to_string(), "visible": uid.is_some(),
        "why": visibility(found, site), "mailbox": mailbox, "uid": uid, "modseq": modseq, "bytes_here": has_bytes,
        "size": state.header.size, "created": by(state.created.1), "places": places.collect::<Vec<_>>(),
        "removed": removed.collect::<Vec<_>>(), "flags": flags.collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_named_by_its_uid_or_an_id() {
        let number = |mailbox: &str, uid| {
            let (mailbox, uid) = (MailboxName::new(mailbox).unwrap(), Uid::new(uid).unwrap());
            ExplainTarget::Number { mailbox, uid }
        };
        assert_eq!(parse("17").unwrap(), number("INBOX", 17));
        assert_eq!(parse("Archive/2026/4").unwrap(), number("Archive/2026", 4));
        assert_eq!(parse(&"0a".repeat(16)).unwrap(), ExplainTarget::Id([10; 16]));
        for nonsense in ["", "INBOX", "INBOX/0", "INBOX/x", "/3"] {
            assert_eq!(parse(nonsense).unwrap_err().kind, ErrorKind::Usage, "{nonsense}");
        }
    }
}

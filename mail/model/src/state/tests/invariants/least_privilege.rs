//! I13: after concurrent ACL writes, no user has a right that any of the writers withheld.

use crate::state::tests::exhaustive::Case;
use crate::{MailboxId, Op};

pub(super) fn check(case: &mut Case<'_>) -> Result<(), String> {
    let wishes = case.history.issued.iter().enumerate().filter_map(|(at, issued)| {
        let Op::Acl { mailbox, identifier, rights, .. } = &issued.record.op else { return None };
        Some((at, issued.seen, (*mailbox, identifier.as_str()), rights.as_deref().unwrap_or_default()))
    });
    let wishes: Vec<_> = wishes.collect();
    for (at, _, (mailbox, identifier), rights) in &wishes {
        let is_over =
            wishes.iter().any(|(_, seen, whose, _)| seen.contains(*at) && *whose == (*mailbox, *identifier));
        if is_over {
            continue;
        }
        let has = effective(case, *mailbox, identifier);
        // An identifier that begins with `-` denies rights (RFC 4314 §2).
        let (more, less) =
            if identifier.starts_with('-') { (*rights, has.as_str()) } else { (has.as_str(), *rights) };
        if more.chars().any(|right| !less.contains(right)) {
            return Err(format!("{identifier} has `{has}`, and operation {at} said `{rights}`"));
        }
    }
    Ok(())
}

fn effective(case: &Case<'_>, mailbox: MailboxId, identifier: &str) -> String {
    let known = case.state.mailbox(mailbox);
    let found = known.and_then(|known| known.acl().find(|(whose, _)| *whose == identifier));
    found.map_or_else(String::new, |(_, rights)| rights)
}

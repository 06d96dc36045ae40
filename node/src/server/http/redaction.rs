//! Keeps paths, nodes and other users' names out of what a customer gets from the API.

use std::net::SocketAddr;

use serde_json::Value;

use crate::admin::{AdminError, ErrorKind};
use crate::context::reach::Reach;

/// The fields that are left out.
const OF_SITE: [&str; 7] = ["home", "places", "left", "node", "via", "unreachable", "held"];
/// The fields that can name another user.
const NAMES: [&str; 2] = ["by", "saved_as"];
/// The fields with messages that were written for the operator.
const MESSAGES: [&str; 3] = ["why", "notes", "problems"];

const INCOMPLETE: &str = "A server did not answer, so this may be incomplete.";
const WITHHELD: &str = "the operator of the site can tell the details";

/// Covers the reply, and the items of its lists. The keys of an inner object can be the names of mailboxes.
pub(super) fn of_reply(reply: &mut Value, reach: &Reach) {
    let Some(fields) = reply.as_object_mut().filter(|_| !reach.is_site()) else { return };
    fields.retain(|name, value| {
        let is_stranger =
            NAMES.contains(&name.as_str()) && value.as_str().is_some_and(|user| !reach.has_name(user));
        !OF_SITE.contains(&name.as_str()) && !is_stranger
    });

    for (name, value) in fields {
        if name == "warning" && value.is_string() {
            *value = INCOMPLETE.into();
        } else if MESSAGES.contains(&name.as_str()) {
            withhold_messages(value, reach);
        } else if let Some(items) = value.as_array_mut() {
            items.iter_mut().for_each(|item| of_reply(item, reach));
        }
    }
}

fn withhold_messages(value: &mut Value, reach: &Reach) {
    if let Some(messages) = value.as_array_mut() {
        messages.iter_mut().for_each(|message| withhold_messages(message, reach));
    } else if value.as_str().is_some_and(|message| tells_too_much(message, reach)) {
        *value = WITHHELD.into();
    }
}

/// The log gets the message that the caller does not.
pub(super) fn of_error(error: AdminError, reach: &Reach) -> AdminError {
    let message = match error.kind {
        _ if reach.is_site() => return error,
        ErrorKind::TryAgain => "this could not be completed just now; try again later",
        ErrorKind::Software | ErrorKind::Disk | ErrorKind::Config => {
            "the server cannot do this; tell its operator"
        }
        _ if !tells_too_much(&error.message, reach) => return error,
        ErrorKind::NoUser | ErrorKind::NotFound => "it was not found",
        ErrorKind::CheckFailed
        | ErrorKind::Usage
        | ErrorKind::Data
        | ErrorKind::CannotCreate
        | ErrorKind::NotPermitted => "this was refused; the operator of the site can tell why",
    };

    tracing::info!(why = error.message, "a customer's request has failed");
    AdminError::new(error.kind, message)
}

fn tells_too_much(message: &str, reach: &Reach) -> bool {
    let words = message.split(|letter: char| letter.is_whitespace() || "\"`,;()".contains(letter));
    words.map(|word| word.trim_end_matches(['.', ':'])).any(|word| {
        word.starts_with('/')
            || word.contains(".roost")
            || ["node", "nodes"].contains(&word)
            || word.parse::<SocketAddr>().is_ok()
            || (word.contains('@') && !reach.has_name(word))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn reach() -> Reach {
        Reach::of_patterns(vec!["*@example.org".to_owned()])
    }

    #[test]
    fn a_reply_keeps_what_concerns_the_customer() {
        let mut reply = json!({
            "items": [{ "node": 1, "by": "eve@example.com" }, { "by": "ada@example.org", "added": { "home": 1 } }],
            "notes": ["not restored: Work/2026.", "eve@example.com: the account has no backup"],
            "warning": "node 2 is down",
        });
        of_reply(&mut reply, &reach());

        let expected = json!({
            "items": [{}, { "by": "ada@example.org", "added": { "home": 1 } }],
            "notes": ["not restored: Work/2026.", WITHHELD],
            "warning": INCOMPLETE,
        });
        assert_eq!(reply, expected);
    }

    #[test]
    fn an_error_is_shown_unless_it_names_a_part_of_the_site() {
        for (message, is_shown) in [
            ("ada@example.org: no mailbox Work/2026", true),
            ("the home of ada@example.org, /srv/mail/ada, exists already", false),
            ("eve@example.com now uses the account of ada@example.org", false),
            ("its files are in .roost/aside", false),
            ("node 2: it is starting", false),
            ("cannot reach 10.0.0.2:7001.", false),
        ] {
            let shown = of_error(AdminError::new(ErrorKind::Data, message), &reach());
            assert_eq!(shown.message == message, is_shown, "{message}");
        }
    }
}

//! The body of the fuzz target for IMAP's searches.

use account::owner::simulated::{NOW, SimulatedAccount};
use account::reader::query::Query;
use codec::imap::{Frame, Framer, Limits};

use super::criteria::Criteria;

/// Runs the keys of a SEARCH, SORT or THREAD command on a mailbox that has `message`.
///
/// # Panics
/// If a message cannot be searched, or two ways to evaluate the keys disagree.
pub fn search(command: &[u8], message: &[u8]) {
    let mut framer = Framer::new(Limits::AFTER_LOGIN);
    framer.push(command);
    let Some(Frame::Command(Ok(command))) = framer.next_frame() else { return };
    let Some(key) = command.body.search_key() else { return };

    let account = SimulatedAccount::with_message(message);
    let reader = account.owner.reader();
    let snapshot = account.owner.snapshot();
    for (_, view) in snapshot.mailboxes.views() {
        let criteria = Criteria {
            view,
            recent: Vec::new(),
            saved: &[],
            now_unix_s: NOW.unix_s(),
            site: None,
            translated: None,
        };
        let Ok(query) = criteria.query(key) else { return };

        let messages: Vec<_> = view.scan().collect();
        let found = reader.search(NOW, view.id, &messages, &query);
        let others = reader.search(NOW, view.id, &messages, &Query::Not(Box::new(query.clone())));
        for ((message, found), other) in messages.iter().zip(found).zip(others) {
            assert_eq!(other, Ok(found != Ok(true)));
            assert!(query.decide(message).is_none_or(|decided| found == Ok(decided)));
        }
    }
}

//! Routes a backend reply to the command that is waiting for it.

use account::{Refused, Reply, door};
use codec::imap::{Status, Tag};

use super::sync::Moment;
use super::{Ending, Imap, Running, Then, What, copy, ok};
use crate::{Answer, refused};

impl Imap {
    pub(super) fn answered(&mut self, answer: Answer) {
        let Some(running) = self.running.take() else {
            return self.fail("backend reply without a running command".to_owned());
        };
        let Running { tag, name, what } = *running;
        match (what, answer) {
            (What::Login, answer) => self.login_answered(tag, name, answer),
            (What::HandOver, Answer::LoggedIn(logged_in)) => self.logged_in(&tag, logged_in),
            (What::HandOver, Answer::LoginFailed(failed)) => self.login_failed(&tag, &failed),
            (What::Sasl(_), answer) => self.sasl_answered(tag, name, answer),
            (What::Account(then), Answer::Account(result)) => self.account_answered(tag, name, then, result),
            (What::Append(append), answer) => self.append_answered(tag, name, append, answer),
            (What::Fetch(fetch), answer) => self.fetch_answered(tag, name, fetch, answer),
            (What::Search(search), Answer::Found(found)) => self.search_answered(tag, name, search, &found),
            (What::Arrange(arrange), Answer::Placed(places)) => self.placed(tag, name, arrange, places),
            (What::Errand(errand), Answer::Heard(heard)) => self.errand_answered(tag, name, errand, heard),
            (What::Transfer(transfer), Answer::Octets(read)) => self.transfer_read(tag, name, transfer, read),
            (What::Transfer(transfer), Answer::Heard(heard)) => {
                self.transfer_heard(tag, name, transfer, heard);
            }
            (What::Arrange(arrange), Answer::Arranged(arranged)) => self.arranged(&tag, &arrange, arranged),
            (
                What::HandOver
                | What::Account(_)
                | What::Search(_)
                | What::Arrange(_)
                | What::Errand(_)
                | What::Transfer(_)
                | What::Handshake
                | What::Idle(_),
                _,
            ) => {
                self.fail(format!("unexpected backend reply to {name}"));
            }
        }
    }

    fn account_answered(
        &mut self,
        tag: Tag,
        name: &'static str,
        then: Then,
        result: Result<door::Done, Refused>,
    ) {
        let reply = match result {
            Ok(done) => {
                self.see(done.snapshot);
                done.reply
            }
            // A failed mod-sequence translation must not block access. Treat everything as changed instead.
            Err(_) if then.told_elsewhere().is_some() => Reply::Translated { known_to: None },
            Err(refused) => return self.account_refused(&tag, then, &refused),
        };
        self.note_translated(then.told_elsewhere(), &reply);
        match then {
            Then::Look => self.finish(&tag, ok(format!("{name} completed")), Moment::Any),
            Then::Translated { told: _, body } => self.go_on_translated(tag, name, *body),
            Then::Select(selecting) => self.selected_answered(tag, name, selecting),
            Then::Status(status) => self.status_answered(&tag, &status),
            Then::List(listing) => self.listed(&tag, listing),
            Then::Metadata(wanted) => self.metadata_answered(&tag, &wanted),
            Then::Rights(wanted) => self.rights_answered(&tag, *wanted),
            Then::Quota(wanted) => self.quota_answered(&tag, &wanted),
            Then::Create => self.created(&tag, &reply),
            Then::Delete(mailbox) => self.deleted(&tag, &mailbox),
            Then::Say(text) => self.finish(&tag, ok(text), Moment::Any),
            Then::Granted { mailbox, identifier, done } => self.granted(&tag, mailbox, identifier, done),
            Then::Store(store) => self.stored(&tag, store, &reply),
            Then::Copy { uid } => self.copied(&tag, uid, copy::copy_uid(&reply)),
            Then::Move { uid } => self.moved(&tag, uid, copy::copy_uid(&reply)),
            Then::Moved { uid, code } => self.moved(&tag, uid, code),
            Then::Expunge { uid } => self.expunged(&tag, uid, &reply),
            Then::Close => self.closed(&tag, &reply),
            Then::Append => self.appended(&tag, &reply),
            Then::Replace { uid } => self.replaced(&tag, uid, &reply),
        }
    }

    fn account_refused(&mut self, tag: &Tag, then: Then, refused: &Refused) {
        if let Then::Moved { uid, code } = &then {
            return self.not_removed(tag, *uid, code.as_ref(), refused);
        }
        let is_frozen = matches!(refused, Refused::NoMajority);
        let (is_target, moment) = match then {
            // The scan for new mailboxes failed, but the known ones can still be listed.
            Then::List(listing) if !matches!(refused, Refused::Unknown) => return self.listed(tag, listing),
            // Without quorum, serve metadata, rights and quota from the last snapshot.
            Then::Metadata(wanted) if is_frozen => return self.metadata_answered(tag, &wanted),
            Then::Rights(wanted) if is_frozen => return self.rights_answered(tag, *wanted),
            Then::Quota(wanted) if is_frozen => return self.quota_answered(tag, &wanted),
            Then::Copy { .. } | Then::Move { .. } | Then::Append | Then::Replace { .. } => {
                (true, Moment::Any)
            }
            Then::Store(store) => (false, store.moment()),
            Then::Look
            | Then::Translated { .. }
            | Then::Select(_)
            | Then::Status(_)
            | Then::List(_)
            | Then::Metadata(_)
            | Then::Rights(_)
            | Then::Quota(_)
            | Then::Create
            | Then::Delete(_)
            | Then::Say(_)
            | Then::Expunge { .. }
            | Then::Moved { .. }
            | Then::Granted { .. }
            | Then::Close => (false, Moment::Any),
        };
        match refused::imap(refused, is_target) {
            Some(words) => {
                self.finish(tag, Ending::new(Status::No, words.code, words.text), moment);
            }
            None => self.unknown_fate(),
        }
    }
}

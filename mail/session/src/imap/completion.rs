//! Routes a backend reply to the command that is waiting for it.

use account::{Refused, Reply, api};
use codec::imap::{Status, Tag};

use super::updates::UpdateMode;
use super::{CommandState, Imap, OnReply, RunningCommand, TaggedReply, copy, ok};
use crate::{AuthReply, BackendReply, ReadReply, refused};

impl Imap {
    pub(super) fn answered(&mut self, answer: BackendReply) {
        let Some(running) = self.running.take() else {
            return self.fail("backend reply without a running command".to_owned());
        };
        let RunningCommand { tag, name, what } = *running;

        match (what, answer) {
            (CommandState::Login, BackendReply::Auth(answer)) => self.login_answered(tag, name, answer),
            (CommandState::HandOver, BackendReply::Auth(AuthReply::LoggedIn(logged_in))) => {
                self.logged_in(&tag, logged_in)
            }
            (CommandState::HandOver, BackendReply::Auth(AuthReply::Failed(failed))) => {
                self.login_failed(&tag, &failed)
            }
            (CommandState::Sasl(_), BackendReply::Auth(answer)) => self.sasl_answered(tag, name, answer),
            (CommandState::Account(then), BackendReply::Account(result)) => {
                self.account_answered(tag, name, then, result)
            }
            (CommandState::AddingSeen(adding), BackendReply::Account(result)) => {
                self.adding_answered(tag, name, *adding, result)
            }
            (CommandState::Append(append), BackendReply::Read(read)) if append.url.is_some() => {
                self.url_answered(tag, name, append, read)
            }
            (CommandState::Append(append), BackendReply::Spooled(spooled)) => {
                self.append_spooled(tag, name, append, spooled)
            }
            (CommandState::Fetch(fetch), answer) => self.fetch_answered(tag, name, fetch, answer),
            (CommandState::Search(search), BackendReply::Read(ReadReply::Found(found))) => {
                self.search_answered(tag, name, search, &found)
            }
            (CommandState::Search(mut search), BackendReply::Read(ReadReply::Narrowed(query))) => {
                search.set_query(query);
                self.suspend(tag, name, CommandState::Search(search));
            }
            (CommandState::Sort(arrange), BackendReply::Read(ReadReply::SortValues(values))) => {
                self.on_sort_values(tag, name, arrange, values)
            }
            (CommandState::Forwarded(forwarded), BackendReply::SharedOutput(received)) => {
                self.forward_answered(tag, name, forwarded, received)
            }
            (CommandState::Transfer(transfer), BackendReply::Read(ReadReply::Octets(read))) => {
                self.transfer_read(tag, name, transfer, read)
            }
            (CommandState::Transfer(transfer), BackendReply::SharedOutput(received)) => {
                self.transfer_answered(tag, name, transfer, received);
            }
            (CommandState::Sort(arrange), BackendReply::Read(ReadReply::Sorted(arranged))) => {
                self.on_sorted(&tag, *arrange, arranged)
            }
            _ => self.fail(format!("unexpected backend reply to {name}")),
        }
    }

    pub(super) fn account_answered(
        &mut self,
        tag: Tag,
        name: &'static str,
        then: OnReply,
        result: Result<api::AccountResponse, Refused>,
    ) {
        let reply = match result {
            Ok(done) => {
                self.update_snapshot(done.snapshot);
                done.reply
            }
            // A failed mod-sequence translation must not block access. Treat everything as changed instead.
            Err(_) if then.foreign_modseq().is_some() => Reply::Translated { known_to: None },
            Err(refused) => return self.account_refused(&tag, then, &refused),
        };
        self.save_translation(then.foreign_modseq(), &reply);

        match then {
            OnReply::SendUpdates => self.finish(&tag, ok(format!("{name} completed")), UpdateMode::Any),
            OnReply::Translated { reported: _, body } => self.run_translated(tag, name, *body),
            OnReply::Select(selecting) => self.selected_answered(tag, name, selecting),
            OnReply::Status(status) => self.status_answered(&tag, &status),
            OnReply::List(listing) => self.listed(&tag, listing),
            OnReply::Metadata(wanted) => self.metadata_answered(&tag, &wanted),
            OnReply::Rights(wanted) => self.rights_answered(&tag, *wanted),
            OnReply::Quota(wanted) => self.quota_answered(&tag, &wanted),
            OnReply::Notify(set) => self.notify_answered(&tag, set),
            OnReply::MultiSearch(multi) => self.multi_search_answered(&tag, multi),
            OnReply::Create => self.created(&tag, &reply),
            OnReply::Delete(mailbox) => self.deleted(&tag, &mailbox),
            OnReply::RespondOk(text) => self.finish(&tag, ok(text), UpdateMode::Any),
            OnReply::Granted { mailbox, identifier, done } => self.granted(&tag, mailbox, identifier, done),
            OnReply::Store(store) => self.stored(&tag, store, &reply),
            OnReply::Copy { uid } => self.copied(&tag, uid, copy::copy_uid(&reply)),
            OnReply::Move { uid } => self.moved(&tag, uid, copy::copy_uid(&reply)),
            OnReply::Moved { uid, code } => self.moved(&tag, uid, code),
            OnReply::Expunge { uid } => self.expunged(&tag, uid, &reply),
            OnReply::Close => self.closed(&tag, &reply),
            OnReply::Append => self.appended(&tag, &reply),
            OnReply::Replace { uid } => self.replaced(&tag, uid, &reply),
        }
    }

    fn account_refused(&mut self, tag: &Tag, then: OnReply, refused: &Refused) {
        if let OnReply::Moved { uid, code } = &then {
            return self.move_expunge_failed(tag, *uid, code.as_ref(), refused);
        }

        let is_frozen = matches!(refused, Refused::NoMajority);
        let (is_target, moment) = match then {
            // The scan for new mailboxes failed, but the known ones can still be listed.
            OnReply::List(listing) if !matches!(refused, Refused::Unknown) => {
                return self.listed(tag, listing);
            }
            // Without quorum, serve metadata, rights and quota from the last snapshot.
            OnReply::Metadata(wanted) if is_frozen => return self.metadata_answered(tag, &wanted),
            OnReply::Rights(wanted) if is_frozen => return self.rights_answered(tag, *wanted),
            OnReply::Quota(wanted) if is_frozen => return self.quota_answered(tag, &wanted),
            OnReply::Copy { .. } | OnReply::Move { .. } | OnReply::Append | OnReply::Replace { .. } => {
                (true, UpdateMode::Any)
            }
            OnReply::Store(store) => (false, store.sync_mode()),
            OnReply::SendUpdates
            | OnReply::Translated { .. }
            | OnReply::Select(_)
            | OnReply::Status(_)
            | OnReply::Notify(_)
            | OnReply::MultiSearch(_)
            | OnReply::List(_)
            | OnReply::Metadata(_)
            | OnReply::Rights(_)
            | OnReply::Quota(_)
            | OnReply::Create
            | OnReply::Delete(_)
            | OnReply::RespondOk(_)
            | OnReply::Expunge { .. }
            | OnReply::Moved { .. }
            | OnReply::Granted { .. }
            | OnReply::Close => (false, UpdateMode::Any),
        };

        match refused::imap(refused, is_target) {
            Some(words) => {
                self.finish(tag, TaggedReply::new(Status::No, words.code, words.text), moment);
            }
            None => self.unknown_outcome(),
        }
    }
}

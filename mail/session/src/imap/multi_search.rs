//! ESEARCH, which searches several mailboxes in one command (RFC 7377).
//!
//! The session searches its own mailboxes one after the other. It then forwards the command to each other
//! account in which a filter can match.

use std::collections::BTreeSet;

use account::Scan;
use account::snapshot::MailboxKind;
use codec::imap::command::SearchCommand;
use codec::imap::notify::MailboxFilter;
use codec::imap::{Body, Code, Tag};
use model::MailboxName;
use model::rights::Right;

use super::filter::NameFilter;
use super::progress::Progress;
use super::search::{Search, SearchPurpose, some_unreadable};
use super::shared::{HOSTS_MAX, SharedAccount};
use super::updates::UpdateMode;
use super::{CommandState, Imap, OnReply, StartResult, Step, no, ok};

pub(super) struct MultiSearch {
    sources: Vec<MailboxFilter>,
    command: SearchCommand,
    /// The mailboxes and the other accounts that remain to be searched.
    mailboxes: BTreeSet<MailboxName>,
    hosts: BTreeSet<SharedAccount>,
    pub(super) unreadable: Option<Code>,
    progress: Option<Progress>,
}

impl Imap {
    pub(super) fn multi_search(
        &mut self,
        sources: Vec<MailboxFilter>,
        command: SearchCommand,
    ) -> StartResult {
        if sources.contains(&MailboxFilter::Selected)
            && self.selected().is_none()
            && self.shared_selection().is_none()
            && self.visitor.is_none()
        {
            return Err(super::client_bug("Select a mailbox first"));
        }
        let hosts: BTreeSet<_> =
            sources.iter().flat_map(|source| NameFilter::new(self, source).hosts()).collect();
        if hosts.len() > HOSTS_MAX {
            return Err(no(Code::Limit, format!("One search covers at most {HOSTS_MAX} other accounts")));
        }
        let multi = MultiSearch {
            sources,
            command,
            mailboxes: BTreeSet::new(),
            hosts,
            unreadable: None,
            progress: None,
        };
        self.request_account(Scan::Messages { mailbox: None }, OnReply::MultiSearch(Box::new(multi)))
    }

    pub(super) fn multi_search_answered(&mut self, tag: &Tag, mut multi: Box<MultiSearch>) {
        if self.visitor.is_none() && multi.command.returns.is_some_and(|returns| returns.update) {
            self.refuse_update(tag, "Use SEARCH for updates");
        }

        let Some(user) = &self.user else { return };
        for source in &multi.sources {
            let filter = NameFilter::new(self, source);
            // A virtual mailbox would repeat the matches of the others, so it must be named.
            let chosen = user.snapshot.mailboxes.views().filter(|(name, view)| {
                filter.names(name)
                    || (filter.matches(name)
                        && view.kind == MailboxKind::Stored
                        && self.rights_in(view.id).contains(Right::Lookup))
            });
            multi.mailboxes.extend(chosen.map(|(name, _)| name.clone()));
            if source.is_selected()
                && let Some(selected) = &user.selected
            {
                multi.mailboxes.insert(selected.name.clone());
            }
        }

        self.search_next_mailbox(tag, multi);
    }

    pub(super) fn mailbox_searched(
        &mut self,
        tag: &Tag,
        name: MailboxName,
        mut multi: Box<MultiSearch>,
        search: Search,
    ) {
        self.send_esearch(tag, &search, Some(name));
        multi.unreadable = multi.unreadable.take().or(search.unreadable);
        if multi.progress.is_some() || !search.held.is_empty() {
            multi.progress = Some(search.progress.next_phase());
        }
        self.search_next_mailbox(tag, multi);
    }

    pub(super) fn search_next_mailbox(&mut self, tag: &Tag, multi: Box<MultiSearch>) {
        let started = self.next_search(tag, multi);
        self.proceed(tag.clone(), "ESEARCH", started, UpdateMode::ByUid);
    }

    fn next_search(&mut self, tag: &Tag, mut multi: Box<MultiSearch>) -> StartResult {
        while let Some(name) = multi.mailboxes.pop_first() {
            let Some(view) = self.view_of(&name) else { continue };
            if view.kind == MailboxKind::Unloaded {
                return Err(super::mailbox::not_loaded());
            }

            let is_selected = self.selected().is_some_and(|selected| selected.held.id == view.id);
            // The client must know of the messages that the result names.
            if is_selected
                && !multi
                    .command
                    .key
                    .leaves()
                    .iter()
                    .any(|key| matches!(key, codec::imap::SearchKey::Sequence(_)))
            {
                self.sync(UpdateMode::ByUid);
            }

            let mut search = self.new_search(multi.command.clone(), None, (!is_selected).then_some(view))?;
            search.progress = multi.progress.unwrap_or(search.progress);
            search.purpose = SearchPurpose::Multi(name, multi);
            return Ok(Step::Running(CommandState::Search(search)));
        }

        let Some(host) = multi.hosts.pop_first() else {
            return match multi.unreadable {
                Some(code) => Err(some_unreadable(code)),
                None => Ok(Step::Done(ok("Search completed"))),
            };
        };
        let body = Body::MultiSearch { sources: multi.sources.clone(), search: multi.command.clone() };
        Ok(Step::Running(self.forward_as(tag, host, body, super::shared::ForwardKind::MultiSearch(multi))))
    }
}

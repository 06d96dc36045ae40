//! Interprets a client's mod-sequence, which may come from another site.
//!
//! Each site assigns mod-sequences as changes become visible there. The account translates a value from
//! another site before the command that uses it runs. If translation fails, every message is treated as
//! changed. Reporting too much only costs bandwidth, whereas reporting too little would hide mail.

use account::{MailboxView, Reply, Request};
use codec::imap::{Body, Tag};
use model::{ModSeq, SiteId, Stamp, Uid};

use super::dispatch::sync_mode_of;
use super::search::modseq_in;
use super::{Imap, OnReply, StartResult};

/// The point up to which the client knows all changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClientModSeq {
    /// A mod-sequence from this site.
    Local(ModSeq),
    /// A mod-sequence from another site. Holds the local equivalent, if known.
    Remote(Option<ModSeq>),
}

impl ClientModSeq {
    /// Classifies the client's value `reported` by the site ID in its low bits. `translated` is the most recent
    /// translation.
    pub(super) fn of(site: Option<SiteId>, translated: Option<TranslatedModSeq>, told: u64) -> Self {
        if site.is_none_or(|site| Stamp::from_u64(told).site() == site) {
            return Self::Local(ModSeq(told));
        }
        let translated = translated.filter(|translated| translated.reported == told);
        Self::Remote(translated.and_then(|translated| translated.known_to))
    }

    /// The UIDs expunged since this point, unordered. `None` if the exact set is unknown.
    pub(super) fn vanished(self, view: &MailboxView) -> Option<Vec<Uid>> {
        match self {
            Self::Local(modseq) | Self::Remote(Some(modseq)) => view.vanished_since(modseq),
            Self::Remote(None) => None,
        }
    }

    /// The local mod-sequence after which changes may be new to the client.
    pub(super) fn modseq(self) -> ModSeq {
        match self {
            Self::Local(modseq) => modseq,
            Self::Remote(known_to) => known_to.unwrap_or_default(),
        }
    }
}

/// A mod-sequence from another site (`reported`) and its local equivalent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TranslatedModSeq {
    pub reported: u64,
    /// The client knows all local changes up to this value. `None` if any change may be new to it.
    pub known_to: Option<ModSeq>,
}

impl Imap {
    pub(super) fn client_modseq(&self, told: u64) -> ClientModSeq {
        ClientModSeq::of(self.options.site, self.translated(), told)
    }

    pub(super) fn translated(&self) -> Option<TranslatedModSeq> {
        self.user.as_ref().and_then(|user| user.translated)
    }

    /// Returns the command's mod-sequence if it is from another site and not translated yet.
    fn untranslated(&self, body: &Body) -> Option<u64> {
        let told = if let Body::Fetch(fetch) = body {
            fetch.changed_since
        } else if let Body::Store(store) = body {
            store.unchanged_since
        } else if let Body::Search(search) = body {
            modseq_in(&search.key)
        } else {
            None
        };
        let is_known = |told: &u64| self.translated().is_some_and(|translated| translated.reported == *told);
        told.filter(|told| matches!(self.client_modseq(*told), ClientModSeq::Remote(_)) && !is_known(told))
    }

    /// Dispatches a command on the selected mailbox, first translating its mod-sequence if necessary.
    pub(super) fn translate(&mut self, body: Body) -> StartResult {
        let reported = self.untranslated(&body);
        let selected = self.selected().map(|selected| selected.held.id);
        let Some((reported, mailbox)) = reported.zip(selected) else { return self.dispatch_selected(body) };
        let request = Request::Translate { mailbox, reported: ModSeq(reported), opens: false };
        self.request_account(request, OnReply::Translated { reported, body: Box::new(body) })
    }

    pub(super) fn save_translation(&mut self, reported: Option<u64>, reply: &Reply) {
        if let (Some(reported), Reply::Translated { known_to }, Some(user)) =
            (reported, reply, &mut self.user)
        {
            user.translated = Some(TranslatedModSeq { reported, known_to: *known_to });
        }
    }

    pub(super) fn run_translated(&mut self, tag: Tag, name: &'static str, body: Body) {
        let moment = sync_mode_of(&body);
        let started = self.dispatch_selected(body);
        self.proceed(tag, name, started, moment);
    }
}

impl OnReply {
    /// The mod-sequence from another site that the pending request translates, if any.
    pub(super) fn foreign_modseq(&self) -> Option<u64> {
        if let Self::Select(selecting) = self {
            return selecting.remote_modseq;
        }
        if let Self::Translated { reported, .. } = self { Some(*reported) } else { None }
    }
}

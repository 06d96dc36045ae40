//! An in-memory mailbox of the fake account.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;

use account::api::FlagEdit;
use account::snapshot::{MailboxView, MessageView};
use model::rights::{Right, Rights};
use model::{Flag, Keyword, MailboxId, ModSeq, SpecialUse, SystemFlag, SystemFlags, Uid, UidValidity};

pub(crate) struct Mailbox {
    pub(crate) id: MailboxId,
    pub(crate) uid_validity: UidValidity,
    pub(crate) uid_next: u32,
    pub(crate) highest_modseq: u64,
    pub(crate) messages: Vec<MessageView>,
    pub(crate) vanished: Vec<(ModSeq, Uid)>,
    pub(crate) forgotten_to: u64,
    pub(crate) special_use: Option<SpecialUse>,
    pub(super) recent: Arc<AtomicU32>,
}

impl Mailbox {
    pub(super) fn view(&self) -> MailboxView {
        let mut view = MailboxView::from_messages(self.id, self.uid_validity, self.messages.clone())
            .with_vanished(ModSeq(self.forgotten_to), self.vanished.clone());
        view.uid_next = Uid::new(self.uid_next).unwrap();
        view.highest_modseq = ModSeq(self.highest_modseq);
        view.recent = Arc::clone(&self.recent);
        view
    }

    pub(super) fn expunge(&mut self, tick: u64, uids: &[Uid]) {
        self.messages.retain(|message| !uids.contains(&message.uid));
        self.vanished.extend(uids.iter().map(|uid| (ModSeq(tick), *uid)));
        self.highest_modseq = tick;
    }

    pub(super) fn edit(
        &mut self,
        tick: u64,
        uids: &[Uid],
        edit: FlagEdit,
        flags: &[Flag],
        unchanged_since: Option<ModSeq>,
    ) -> Vec<Uid> {
        let mut modified = Vec::new();
        for message in self.messages.iter_mut().filter(|message| uids.contains(&message.uid)) {
            if unchanged_since.is_some_and(|since| message.modseq > since) {
                modified.push(message.uid);
                continue;
            }
            let (mut system, mut keywords) =
                (message.flags, message.keywords.as_deref().unwrap_or_default().to_vec());
            if edit == FlagEdit::Replace {
                (system, keywords) = (SystemFlags::NONE, Vec::new());
            }
            let within = if let FlagEdit::ReplaceWithin(rights) = edit { rights } else { Rights::ALL };
            let may_change = |flag: &Flag| within.contains(Right::to_change(flag));
            if within != Rights::ALL {
                for flag in SystemFlag::ALL.into_iter().filter(|flag| may_change(&Flag::System(*flag))) {
                    system.set(flag, false);
                }
            }
            for flag in flags.iter().filter(|flag| may_change(flag)) {
                match flag {
                    Flag::System(flag) => system.set(*flag, edit != FlagEdit::Remove),
                    Flag::Keyword(keyword) => {
                        keywords.retain(|other| other != keyword);
                        if edit != FlagEdit::Remove {
                            keywords.push(keyword.clone());
                        }
                    }
                }
            }
            keywords.sort();
            let keywords: Option<Arc<[Keyword]>> = (!keywords.is_empty()).then(|| keywords.into());
            if (system, &keywords) != (message.flags, &message.keywords) {
                (message.flags, message.keywords, message.modseq) = (system, keywords, ModSeq(tick));
                self.highest_modseq = tick;
            }
        }
        modified
    }
}

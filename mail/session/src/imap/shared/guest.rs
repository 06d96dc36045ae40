//! Sends a guest's requests through [`account::access`]. A guest is a user whose session runs in another account.

use account::access::{AddedSeen, Denied, Guest};
use account::api::AccountResponse;
use account::{Refused, Request};
use codec::imap::{Code, Tag};
use model::MailboxId;
use model::rights::{Right, Rights};

use crate::BackendRequest;
use crate::imap::{CommandState, Imap, OnReply, TaggedReply, no};

/// An APPEND, COPY or MOVE whose messages get the guest's private `\Seen` before the command completes.
pub(in crate::imap) struct AddingSeen {
    then: OnReply,
    stage: AddingStage,
}

enum AddingStage {
    Adding(AddedSeen),
    /// The messages were added with this response.
    Marking(AccountResponse),
}

impl Imap {
    pub(in crate::imap) fn guest(&self) -> Option<&Guest> {
        self.user.as_ref()?.guest.as_deref()
    }

    /// The rights of this session's user on a mailbox.
    pub(in crate::imap) fn rights_in(&self, mailbox: MailboxId) -> Rights {
        self.guest()
            .zip(self.user.as_ref())
            .map_or(Rights::ALL, |(guest, user)| guest.rights(&user.snapshot, mailbox))
    }

    /// Whether the user can modify the mailbox at all. If not, SELECT must return READ-ONLY (RFC 4314 §5.2).
    pub(in crate::imap) fn may_change(&self, mailbox: MailboxId) -> bool {
        let any = [Right::Insert, Right::Expunge, Right::Seen, Right::Write, Right::Trash];
        !self.options.reads_only && self.rights_in(mailbox).contains_any(Rights::of(&any))
    }

    /// Checks and rewrites a guest's request. Requests of the account's own user pass unchanged.
    pub(in crate::imap) fn authorize(&self, request: Request) -> Result<Request, TaggedReply> {
        let Some((guest, user)) = self.guest().zip(self.user.as_ref()) else { return Ok(request) };
        guest.authorize(&user.snapshot, request).map_err(|denied| {
            let code = match denied {
                Denied::NoMailbox => Code::Nonexistent,
                Denied::NoRight | Denied::PrivateMetadata => Code::NoPerm,
                Denied::TooManyAnnounced => Code::Limit,
            };
            no(code, denied.to_string())
        })
    }

    /// The state in which a command waits for the reply to `request`.
    pub(in crate::imap) fn awaiting(&self, request: &Request, then: OnReply) -> CommandState {
        let guest = self.guest().zip(self.user.as_ref());
        match guest.and_then(|(guest, user)| guest.added_seen(&user.snapshot, request)) {
            Some(added) => {
                CommandState::AddingSeen(Box::new(AddingSeen { then, stage: AddingStage::Adding(added) }))
            }
            None => CommandState::Account(then),
        }
    }

    pub(in crate::imap) fn adding_answered(
        &mut self,
        tag: Tag,
        name: &'static str,
        AddingSeen { then, stage }: AddingSeen,
        result: Result<AccountResponse, Refused>,
    ) {
        let result = match (stage, result) {
            (AddingStage::Adding(added), Ok(response)) => match added.change_after(&response.reply) {
                Some(change) => {
                    self.request(BackendRequest::Account(change.into()));
                    let marking = AddingSeen { then, stage: AddingStage::Marking(response) };
                    return self.suspend(tag, name, CommandState::AddingSeen(Box::new(marking)));
                }
                None => Ok(response),
            },
            (AddingStage::Adding(_), Err(refused)) => Err(refused),
            (AddingStage::Marking(added), Ok(marked)) => {
                Ok(AccountResponse { snapshot: marked.snapshot, ..added })
            }
            // The messages are stored, so the command has succeeded. They only show as unseen.
            (AddingStage::Marking(added), Err(_)) => Ok(added),
        };
        self.account_answered(tag, name, then, result);
    }
}

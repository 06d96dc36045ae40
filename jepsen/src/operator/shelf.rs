//! Folders that a client fills, renames and deletes.
//!
//! A *shelf* is a pair of names, such as `Old-3a` and `New-3a`. The client appends to the first. To tidy up, it moves the
//! mail to the second, deletes the first, and gives the second its name.
//!
//! Invariant: one client at one site uses a shelf. So the model knows which mail a deletion of its folder can remove.

use std::collections::BTreeSet;

use anyhow::Result;
use testkit::client::Failure;
use testkit::client::imap::Imap;

use super::clients::{Clients, create_folder, text};
use super::model::{MessageId, Person, Progress};
use super::site::SiteId;

#[derive(Clone, Copy, Debug)]
pub(super) enum Filing {
    /// Appends a read message to the old folder.
    Add,
    /// Moves all mail to the new folder.
    Move,
    /// Moves what is left, deletes the old folder, and renames the new one to it.
    Replace,
    /// Deletes the old folder with its mail.
    Delete,
}

pub(super) struct Shelf {
    old: String,
    new: String,
    /// Each message that may be in one of the folders.
    messages: BTreeSet<MessageId>,
}

impl Shelf {
    /// No other shelf of the run may have the label.
    pub(super) fn new(label: &str) -> Self {
        Self { old: format!("Old-{label}"), new: format!("New-{label}"), messages: BTreeSet::new() }
    }

    /// Returns the messages that it has handled.
    pub(super) fn file(
        &mut self,
        clients: &Clients,
        site: SiteId,
        person: &Person,
        filing: Filing,
    ) -> Result<BTreeSet<MessageId>> {
        let Self { old, new, messages } = self;
        let mut imap = clients.login(site, person)?;
        create_folder(&mut imap, old)?;

        match filing {
            Filing::Add => {
                let message = clients.model.lock().new_message(person.id, site);
                messages.insert(message);
                imap.append(old, "\\Seen", text(message).as_bytes())?;
                clients.model.lock().acknowledge(message)?;
                return Ok([message].into());
            }
            Filing::Move => move_all(&mut imap, old, new)?,
            Filing::Replace => {
                move_all(&mut imap, old, new)?;
                imap.select(new)?;
                let moved: BTreeSet<_> = clients.fetch(&mut imap, site, person)?.into_values().collect();
                imap.command("UNSELECT")?;

                // Mail that is on its way from another account could arrive just before the deletion.
                let is_out_of_danger = |id: &MessageId| {
                    let message = &clients.model.lock().messages[*id];
                    moved.contains(id) || message.is_removed || message.progress == Progress::Sent
                };
                if !messages.iter().all(is_out_of_danger) {
                    return Ok([].into());
                }
                imap.command(&format!("DELETE {old}"))?;
                imap.command(&format!("RENAME {new} {old}"))?;
            }
            Filing::Delete => {
                for message in &*messages {
                    clients.model.lock().messages[*message].is_removed = true;
                }
                imap.command(&format!("DELETE {old}"))?;
                return Ok(std::mem::take(messages));
            }
        }
        Ok(messages.clone())
    }
}

fn move_all(imap: &mut Imap, from: &str, to: &str) -> Result<(), Failure> {
    create_folder(imap, to)?;
    imap.select(from)?;
    imap.command(&format!("UID MOVE 1:* {to}")).map(drop)
}

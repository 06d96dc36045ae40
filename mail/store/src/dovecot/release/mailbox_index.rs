//! Writes the files that all formats share: the mailbox index, with flags, keywords and modseqs, and the ACL
//! file next to it.

use std::path::Path;

use model::Keyword;
use nfs_compat::{Fs, Result};

use super::index::{Encoder, Extension, IndexHeader, modseq};
use super::{Mailbox, Message, put};
use crate::dovecot::acl;

/// Builds a mailbox index from the common extensions and the format-specific ones.
pub(super) struct MailboxIndexWriter {
    encoder: Encoder,
    keywords: Vec<Keyword>,
    head: IndexHeader,
    access: Option<String>,
}

impl MailboxIndexWriter {
    /// `own` lists the format-specific extensions.
    pub(super) fn new(mailbox: &Mailbox, now_unix_s: u32, own: Vec<Extension>) -> Self {
        let mut extensions = vec![modseq(mailbox.highest_modseq)];
        extensions.extend(own);
        // Dovecot adds this extension itself when the first keyword is set.
        if !mailbox.keywords.is_empty() {
            let header = names(&mailbox.keywords);
            // One bit per keyword.
            let record_size = mailbox.keywords.len().div_ceil(8) as u16;
            extensions.push(Extension { name: "keywords", header, record_size, alignment: 1 });
        }

        let head = IndexHeader {
            id: now_unix_s,
            uid_validity: mailbox.uid_validity.get(),
            uid_next: mailbox.uid_next.get(),
            first_recent: mailbox.first_recent,
            highest_modseq: mailbox.highest_modseq,
        };
        let access = acl::text(&mailbox.access);
        Self { encoder: Encoder::new(extensions), keywords: mailbox.keywords.clone(), head, access }
    }

    /// `own` holds the message's records for the format-specific extensions.
    pub(super) fn push(&mut self, message: &Message<'_>, own: &[&[u8]]) {
        let mut bits = vec![0_u8; self.keywords.len().div_ceil(8)];
        for (number, keyword) in self.keywords.iter().enumerate() {
            if message.keywords.contains(keyword) {
                bits[number / 8] |= 1 << (number % 8);
            }
        }

        let modseq = message.modseq.to_le_bytes();
        let fields: Vec<&[u8]> =
            [&modseq[..]].into_iter().chain(own.iter().copied()).chain([&bits[..]]).collect();
        let flags = message.flags.iter().fold(0, |flags, flag| flags | flag as u8);
        self.encoder.push(message.uid.get(), flags, &fields);
    }

    /// Writes the index and the ACL to the mailbox directory, then syncs the directory.
    pub(super) fn finish(self, fs: &dyn Fs, directory: &Path) -> Result<()> {
        let index = self.encoder.finish(&self.head);
        put(fs, directory, "dovecot.index", &index.snapshot)?;
        put(fs, directory, "dovecot.index.log", &index.log)?;
        if let Some(access) = &self.access {
            put(fs, directory, acl::FILE, access.as_bytes())?;
        }
        fs.sync_dir(directory)
    }
}

/// Encodes the keyword header: a count, an offset per name, then the NUL-terminated names.
fn names(keywords: &[Keyword]) -> Vec<u8> {
    let mut header = (keywords.len() as u32).to_le_bytes().to_vec();
    let mut names = Vec::new();
    for keyword in keywords {
        header.extend(0_u32.to_le_bytes());
        header.extend((names.len() as u32).to_le_bytes());
        names.extend(keyword.as_str().as_bytes());
        names.push(0);
    }
    header.extend(names);
    header
}

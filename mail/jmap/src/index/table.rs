//! The Emails of an account at one mod-sequence, as bytes that are searched without being decoded.
//!
//! The bytes have these parts. Integers are little-endian, and a position is that of an Email's row, in 4 bytes.
//!
//! | Part | Content |
//! |---|---|
//! | Emails, by `receivedAt` and id | id 16, thread 16, size 8, the end of its placements 4 |
//! | Placements | mailbox in the head 4, UID 4, `receivedAt` 8, keywords in the head 4, flags 1 |
//! | Positions | all by id, all by thread, and then those of each mailbox of the head |
//! | [`Head`] | JSON, and then its length 4 |

use std::ops::Range;
use std::sync::Arc;

use foldhash::HashMap;
use model::{Keyword, MailboxId, MessageId, ModSeq, SystemFlags, Uid};
use serde::{Deserialize, Serialize};

use super::counts::{AllCounts, Counts};
use super::{Email, Placement, ThreadId};

const FORMAT: u32 = 1;
const EMAIL_BYTES: usize = 44;
const PLACEMENT_BYTES: usize = 21;
const POSITION_BYTES: usize = 4;

type Position = [u8; POSITION_BYTES];

#[derive(Default)]
pub(super) struct Table {
    bytes: Vec<u8>,
    head: Head,
}

#[derive(Default, Serialize, Deserialize)]
struct Head {
    format: u32,
    modseq: ModSeq,
    account: Counts,
    placements: usize,
    /// In ascending order.
    mailboxes: Vec<(MailboxId, Counts)>,
    /// Each combination of keywords that a placement has.
    keywords: Vec<Option<Arc<[Keyword]>>>,
}

impl Table {
    pub(super) fn build(modseq: ModSeq, mut emails: Vec<(MessageId, Email)>) -> Self {
        emails.sort_by_cached_key(|(id, email)| (email.received(), *id));
        let mut by_id = Vec::from_iter(0..emails.len());
        by_id.sort_by_cached_key(|at| emails[*at].0);
        let mut by_thread = Vec::from_iter(0..emails.len());
        by_thread.sort_by_cached_key(|at| emails[*at].1.thread.0);

        let mut counts = AllCounts::default();
        for thread in by_thread.chunk_by(|one, next| emails[*one].1.thread == emails[*next].1.thread) {
            counts.add(&AllCounts::of_thread(thread.iter().map(|at| &emails[*at].1)));
        }
        let mailboxes = counts.mailboxes.into_iter().collect();
        let head = Head { format: FORMAT, modseq, account: counts.account, mailboxes, ..Head::default() };

        let mut table = Self { bytes: Vec::new(), head };
        let of_mailboxes = table.write_rows(&emails);
        for position in [by_id, by_thread].into_iter().chain(of_mailboxes).flatten() {
            table.bytes.extend(number_bytes(position));
        }

        let head = serde_json::json!(table.head).to_string();
        table.bytes.extend(head.bytes().chain(number_bytes(head.len())));
        table.bytes.shrink_to_fit();
        table
    }

    /// Writes the Emails and their placements. Returns the positions of each mailbox's Emails.
    fn write_rows(&mut self, emails: &[(MessageId, Email)]) -> Vec<Vec<usize>> {
        let Self { bytes, head } = self;
        let numbers: HashMap<MailboxId, usize> = head.mailboxes.iter().map(|(id, _)| *id).zip(0..).collect();
        let mut of_mailboxes = vec![Vec::new(); numbers.len()];
        for (position, (id, email)) in emails.iter().enumerate() {
            head.placements += email.placements.len();
            bytes.extend(id.as_bytes());
            bytes.extend(email.thread.0);
            bytes.extend(email.size.to_le_bytes());
            bytes.extend(number_bytes(head.placements));
            email.mailboxes().for_each(|mailbox| of_mailboxes[numbers[&mailbox]].push(position));
        }

        let mut combinations = HashMap::default();
        for placement in emails.iter().flat_map(|(_, email)| &email.placements) {
            let keywords = *combinations.entry(&placement.keywords).or_insert_with(|| {
                head.keywords.push(placement.keywords.clone());
                head.keywords.len() - 1
            });
            bytes.extend(number_bytes(numbers[&placement.mailbox]));
            bytes.extend(placement.uid.get().to_le_bytes());
            bytes.extend(placement.received.to_le_bytes());
            bytes.extend(number_bytes(keywords));
            bytes.push(placement.flags.bits());
        }
        of_mailboxes
    }

    /// Returns `None` for another format. The caller has verified that the bytes are as they were written.
    pub(super) fn from_bytes(bytes: Vec<u8>) -> Option<Self> {
        let (rest, length) = bytes.split_last_chunk()?;
        let head_at = rest.len().checked_sub(number(*length))?;
        let head = serde_json::from_slice(&rest[head_at..]).ok()?;

        let table = Self { bytes, head };
        let positions = table.mailbox_range(table.head.mailboxes.len()).start;
        let is_whole = table.positions_at() + positions * POSITION_BYTES == head_at;
        (table.head.format == FORMAT && is_whole).then_some(table)
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(super) fn modseq(&self) -> ModSeq {
        self.head.modseq
    }

    pub(super) fn counts(&self) -> AllCounts {
        AllCounts { account: self.head.account, mailboxes: self.head.mailboxes.iter().copied().collect() }
    }

    pub(super) fn email(&self, id: MessageId) -> Option<Email> {
        let by_id = self.positions(0..self.len());
        let found = by_id.binary_search_by_key(&id, |position| self.id_at(number(*position))).ok()?;
        Some(self.email_at(number(by_id[found])).1)
    }

    pub(super) fn members(&self, thread: ThreadId) -> impl Iterator<Item = (MessageId, Email)> {
        let by_thread = self.positions(self.len()..2 * self.len());
        let first = by_thread.partition_point(|position| self.thread_at(number(*position)).0 < thread.0);

        let positions = by_thread[first..].iter().map(|position| number(*position));
        positions.take_while(move |at| self.thread_at(*at) == thread).map(|at| self.email_at(at))
    }

    /// The Emails of a mailbox or of the account, the oldest first.
    pub(super) fn by_date(
        &self,
        mailbox: Option<MailboxId>,
    ) -> impl DoubleEndedIterator<Item = (MessageId, Email)> {
        let listed = mailbox.map(|mailbox| {
            let found = self.head.mailboxes.binary_search_by_key(&mailbox, |(id, _)| *id);
            self.positions(found.map_or(0..0, |at| self.mailbox_range(at)))
        });
        let ranks = 0..listed.map_or(self.len(), <[Position]>::len);
        ranks.map(move |rank| self.email_at(listed.map_or(rank, |listed| number(listed[rank]))))
    }

    fn len(&self) -> usize {
        self.head.account.emails
    }

    fn positions_at(&self) -> usize {
        self.len() * EMAIL_BYTES + self.head.placements * PLACEMENT_BYTES
    }

    fn positions(&self, range: Range<usize>) -> &[Position] {
        &self.bytes[self.positions_at()..].as_chunks().0[range]
    }

    /// Where the positions of the mailbox with this number are.
    fn mailbox_range(&self, mailbox: usize) -> Range<usize> {
        let mut lengths = self.head.mailboxes.iter().map(|(_, counts)| counts.emails);
        let start = 2 * self.len() + lengths.by_ref().take(mailbox).sum::<usize>();
        start..start + lengths.next().unwrap_or(0)
    }

    fn field<const N: usize>(&self, offset: usize) -> [u8; N] {
        self.bytes[offset..].as_chunks().0[0]
    }

    fn id_at(&self, position: usize) -> MessageId {
        MessageId::from_bytes(self.field(position * EMAIL_BYTES))
    }

    fn thread_at(&self, position: usize) -> ThreadId {
        ThreadId(self.field(position * EMAIL_BYTES + 16))
    }

    fn email_at(&self, position: usize) -> (MessageId, Email) {
        let placements_end = |position: usize| number(self.field(position * EMAIL_BYTES + 40));
        let placements = position.checked_sub(1).map_or(0, placements_end)..placements_end(position);

        let email = Email {
            thread: self.thread_at(position),
            size: u64::from_le_bytes(self.field(position * EMAIL_BYTES + 32)),
            placements: placements.filter_map(|at| self.placement_at(at)).collect(),
        };
        (self.id_at(position), email)
    }

    fn placement_at(&self, at: usize) -> Option<Placement> {
        let offset = self.len() * EMAIL_BYTES + at * PLACEMENT_BYTES;
        Some(Placement {
            mailbox: self.head.mailboxes.get(number(self.field(offset)))?.0,
            uid: Uid::new(u32::from_le_bytes(self.field(offset + 4)))?,
            received: i64::from_le_bytes(self.field(offset + 8)),
            keywords: self.head.keywords.get(number(self.field(offset + 16)))?.clone(),
            flags: SystemFlags::from_bits(self.bytes[offset + 20]),
        })
    }
}

fn number(bytes: [u8; 4]) -> usize {
    u32::from_le_bytes(bytes) as usize
}

/// No account has 2³² entries.
fn number_bytes(number: usize) -> [u8; 4] {
    u32::try_from(number).unwrap_or(u32::MAX).to_le_bytes()
}

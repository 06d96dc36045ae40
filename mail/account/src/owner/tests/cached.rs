//! The field cache keeps the fields that clients request, for as long as clients keep requesting them.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use nfs_compat::ErrorKind;
use nfs_compat::sim::Operation;

use super::world::*;
use crate::Fields;
use crate::api::fencing::Volume;
use crate::api::{Change, Expunge};
use crate::owner::Owner;
use crate::reader::cache::FieldCache;
use crate::reader::query::Query;
use crate::reader::sort::SortSpec;

const CACHE: &str = "/mail/ada.cache";
const DAY_S: u64 = 86_400;

/// An INBOX of old messages, with a counter of message file opens.
struct Inbox {
    world: World,
    owner: Owner,
    opened: Arc<AtomicUsize>,
}

impl Inbox {
    fn of(texts: &[String]) -> Self {
        let mut world = World::new(Volume::Private);
        let mut owner = world.open();
        for text in texts {
            let sent = world.append("INBOX", &[text]);
            world.run(&mut owner, sent);
        }
        let opened = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&opened);
        world.sim.fail_when(ErrorKind::Failed, move |call| {
            let is_message = call.operation == Operation::Open && call.path.starts_with("/mail/ada/Maildir");
            counter.fetch_add(usize::from(is_message), Ordering::Relaxed);
            false
        });
        let mut inbox = Self { world, owner, opened };
        inbox.after_days(100);
        inbox
    }

    /// Advances the clock, then closes and reopens the account.
    fn after_days(&mut self, days: u64) {
        self.world.later(days * DAY_S);
        self.owner.close(self.world.now);
        let mut setup = self.world.setup().unwrap();
        setup.cache = Some(Arc::new(FieldCache::new(Arc::clone(&self.world.fs), CACHE.into())));
        self.owner = Owner::open(setup, self.world.now).unwrap();
    }

    /// Returns the number of message files that `request` opens.
    fn files_for(
        &self,
        request: impl FnOnce(&crate::Reader, model::MailboxId, &[crate::MessageView]),
    ) -> usize {
        let view = self.owner.snapshot().by_name(&name("INBOX")).unwrap().view.clone().unwrap();
        let before = self.opened.load(Ordering::Relaxed);
        request(&self.owner.reader(), view.id, &view.iter().collect::<Vec<_>>());
        self.opened.load(Ordering::Relaxed) - before
    }

    fn fetch(&self, fields: Fields) -> usize {
        self.files_for(|reader, mailbox, messages| {
            let described = reader.fetch_fields(self.world.now, mailbox, messages, fields);
            assert_eq!(described.filter(|one| one.as_ref().unwrap().has(fields)).count(), messages.len());
        })
    }

    fn search(&self, query: &Query) -> (Vec<usize>, usize) {
        let mut found = Vec::new();
        let files = self.files_for(|reader, mailbox, messages| {
            let holds =
                reader.search(self.world.now, mailbox, messages, query).into_iter().map(Result::unwrap);
            found.extend(holds.enumerate().filter(|(_, holds)| *holds).map(|(at, _)| at));
        });
        (found, files)
    }

    fn cache_bytes(&self) -> u64 {
        self.world.fs.metadata(Path::new(CACHE)).map_or(0, |metadata| metadata.length)
    }
}

fn numbered(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("number {number}.")).collect()
}

fn header(name: &str, contains: &str) -> Query {
    Query::Header { name: name.to_owned(), contains: contains.to_owned() }
}

#[test]
fn sort_thread_and_header_search_share_cached_fields() {
    let mut inbox = Inbox::of(&numbered(150));
    assert_eq!(inbox.cache_bytes(), 0, "no field was requested yet");
    assert_eq!(inbox.search(&header("Subject", "number 77.")), (vec![77], 150));
    inbox.after_days(0);
    assert_eq!(inbox.search(&header("From", "")), (vec![], 0));
    let threads = inbox.files_for(|reader, mailbox, messages| {
        let values = reader.sort_values(inbox.world.now, mailbox, messages, &SortSpec::ByReferences);
        assert!(values.iter().all(Result::is_ok));
    });
    assert_eq!(threads, 0);
    assert_eq!(inbox.fetch(Fields::STRUCTURE), 150, "this field was not cached");
    assert_eq!(inbox.search(&header("Subject", "number 7.")), (vec![7], 0), "and the rest is still there");
    assert_eq!([Fields::ENVELOPE, Fields::STRUCTURE].map(|fields| inbox.fetch(fields)), [150, 0]);
}

#[test]
fn thread_ids_use_the_cache_but_do_not_fill_it() {
    let inbox = Inbox::of(&numbered(150));
    let threads = || {
        let mut found = Vec::new();
        let files = inbox.files_for(|reader, mailbox, messages| {
            found.extend(reader.threads(inbox.world.now, mailbox, messages).into_iter().map(Result::unwrap));
        });
        (found, files)
    };

    let (from_files, files) = threads();
    assert_eq!((from_files.len(), files), (150, 150));
    assert_eq!(inbox.fetch(crate::ThreadId::fields()), 150);
    assert_eq!(threads(), (from_files, 0));
}

#[test]
fn large_structures_are_fetched_in_rounds_of_bounded_memory() {
    // The records of the first size fit into the cache, and those of the second do not.
    for (parts, count) in [(500, 40), (3000, 8)] {
        let parts = "--b\r\n\r\n".repeat(parts);
        let text = format!("parts\r\nContent-Type: multipart/mixed; boundary=b\r\n\r\n{parts}");
        let inbox = Inbox::of(&vec![text; count]);
        for _ in 0..2 {
            inbox.files_for(|reader, mailbox, messages| {
                let round = reader.fetch_first_fields(inbox.world.now, mailbox, messages, Fields::PARTS);
                assert!((1..count).contains(&round.len()), "{} of {count}", round.len());
            });
            inbox.fetch(Fields::PARTS);
        }
    }
}

#[test]
fn bodies_are_searched_only_when_needed_and_are_not_cached() {
    let inbox = Inbox::of(&numbered(150));
    let body = || Query::Body("is number 14".to_owned());
    assert_eq!(inbox.search(&body()), ([14].into_iter().chain(140..150).collect(), 150));
    assert_eq!(inbox.cache_bytes(), 0);
    inbox.fetch(Fields::named(["subject"]));
    assert_eq!(inbox.search(&Query::And(vec![body(), header("Subject", "49.")])), (vec![149], 2));
}

#[test]
fn header_search_reads_long_headers_to_the_end() {
    let long = |lines: usize| format!("long{}\r\nTo: the last", "\r\nX-Filler: 0123456789".repeat(lines));
    let inbox = Inbox::of(&[0, 369, 370, 371, 372, 900, 5000].map(long));
    for query in [header("To", "the last"), header("X-Unknown", "")] {
        let all = if query == header("To", "the last") { (0..7).collect() } else { Vec::new() };
        assert_eq!(inbox.search(&query).0, all);
    }
    assert_eq!(inbox.search(&header("X-Filler", "789")), ((1..7).collect(), 1), "one is too long to be kept");
}

#[test]
fn fields_used_once_expire_after_a_week_and_reused_fields_expire_when_idle() {
    let mut inbox = Inbox::of(&numbered(20));
    assert_eq!(inbox.fetch(Fields::ENVELOPE | Fields::STRUCTURE), 20);
    assert_eq!(inbox.fetch(Fields::ENVELOPE), 0);
    let both = inbox.cache_bytes();
    inbox.after_days(8);
    assert!(inbox.cache_bytes() < both);
    assert_eq!([Fields::ENVELOPE, Fields::STRUCTURE].map(|fields| inbox.fetch(fields)), [0, 20]);
    inbox.after_days(20);
    assert_eq!([Fields::ENVELOPE, Fields::STRUCTURE].map(|fields| inbox.fetch(fields)), [0, 0]);
    inbox.after_days(40);
    assert!(inbox.cache_bytes() < 200, "{}", inbox.cache_bytes());
    assert_eq!(inbox.fetch(Fields::ENVELOPE), 20);
}

#[test]
fn an_account_that_stays_open_drops_the_fields_of_its_removed_messages() {
    let mut inbox = Inbox::of(&numbered(600));
    inbox.fetch(Fields::ENVELOPE | Fields::STRUCTURE | Fields::HEADER);
    let full = inbox.cache_bytes();

    let mailbox = id_of(&inbox.owner, "INBOX").into();
    let which = Expunge::Exactly(uids(&Vec::from_iter(1..=590)));
    inbox.world.run(&mut inbox.owner, Change::Expunge { mailbox, which });
    while inbox.owner.is_retiring_in_slices() {
        inbox.owner.tick(inbox.world.now);
    }
    inbox.world.later(601);
    inbox.owner.tick(inbox.world.now);

    assert!(inbox.cache_bytes() < full / 10, "{} of {full} bytes", inbox.cache_bytes());
    assert_eq!(inbox.fetch(Fields::ENVELOPE), 0);
}

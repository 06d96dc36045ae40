//! Measures the cost of an IMAP command in the session, account and reader, with warm caches. Run it under
//! callgrind to get instruction counts, which do not depend on machine load.
//!
//! ```text
//! cargo build --release -p session --example warm
//! warm DIRECTORY make 50000
//! valgrind --tool=callgrind --toggle-collect='*measured*' warm DIRECTORY 'FETCH 1:* (ENVELOPE)'
//! warm DIRECTORY 'THREAD REFERENCES UTF-8 ALL' 'THREAD REFERENCES UTF-8 ALL'
//! warm DIRECTORY 'STORE 7 -FLAGS (\Seen)' 'STORE 7 +FLAGS (\Seen)'
//! ```
//!
//! `make` fills an mdbox INBOX with the given number of mailing-list messages and warms the field cache. If
//! several commands are given, the last one is measured and its elapsed time is printed.
//!
//! Everything runs on one thread, so the cost of sockets and thread switches is excluded. `cargo xtask bench`
//! includes it.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use account::api::fencing::{Fencing, Volume, WatchedVolume, Witness, WitnessError, Witnessed};
use account::api::now::Now;
use account::api::{Append, Change, Maintenance, NewMessage, Request};
use account::owner::Owner;
use account::owner::replica::rollback::RollbackState;
use account::owner::setup::{Limits, NoPeerSites, Setup};
use account::reader::cache::FieldCache;
use account::reader::{ReadError, Reader};
use bytes::Bytes;
use model::{AccountId, Epoch, MailboxName, SiteId};
use nfs_compat::{DiskFs, Fs, Space};
use session::imap::{Imap, Options};
use session::{
    BackendReply, BackendRequest, Connection, Input, LoggedIn, Output, Read, ReadFailed, Session, Timeouts,
};
use store::dovecot::StoreKind;
use store::paths::Home;
use store::spool::Spool;

type Failure = Box<dyn std::error::Error>;

/// Messages per append request.
const APPEND_BATCH: usize = 1000;
/// Number of consecutive messages that form one thread.
const THREAD_LEN: usize = 6;
const DAY_S: usize = 86_400;

fn main() -> Result<(), Failure> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let mut account = Account::open(Path::new(arguments.first().ok_or("missing DIRECTORY argument")?))?;
    match arguments.get(1..).unwrap_or_default() {
        [make, count] if make == "make" => {
            account.fill(count.parse()?)?;
            let mut client = Client::new(&mut account)?;
            client.command(&mut account, "FETCH 1:* (ENVELOPE)")?;
        }
        [before @ .., command] => {
            let mut client = Client::new(&mut account)?;
            for command in before {
                client.command(&mut account, command)?;
            }
            let began = now();
            let octets = measured(&mut client, &mut account, command)?;
            println!("{command}: {octets} octets in {:?}", now() - began);
        }
        [] => return Err("missing command argument".into()),
    }
    Ok(())
}

#[inline(never)]
fn measured(client: &mut Client, account: &mut Account, command: &str) -> Result<usize, Failure> {
    client.command(account, command)
}

#[expect(clippy::disallowed_methods, reason = "a standalone program reads its own clock")]
fn now() -> Instant {
    Instant::now()
}

#[expect(clippy::disallowed_methods, reason = "a standalone program reads its own clock")]
fn unix_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Stub witness and volume monitor: there is no other owner, and the volume is always healthy.
struct StubEnvironment;

impl Witness for StubEnvironment {
    fn read(&self, _: AccountId) -> Result<Option<Witnessed>, WitnessError> {
        Ok(None)
    }

    fn accept(&self, _: AccountId, _: Epoch, _: Witnessed) -> Result<(), WitnessError> {
        Ok(())
    }

    fn note(&self, _: AccountId, _: Epoch, _: Witnessed) {}
}

impl WatchedVolume for StubEnvironment {
    fn stalls(&self) -> u64 {
        0
    }

    fn space(&self) -> Option<Space> {
        None
    }
}

struct Account {
    owner: Owner,
    reader: Reader,
    spool: Spool,
}

impl Account {
    fn open(root: &Path) -> Result<Self, Failure> {
        let fs: Arc<dyn Fs> = Arc::new(DiskFs::new());
        fs.create_dir_all(&root.join("ada"))?;
        let home = Home::recognise(&*fs, &root.join("ada"))?;
        let time = unix_time();
        // Each run is a new owner and needs a new epoch.
        let epoch = Epoch::new(1, u32::try_from(time.as_secs())?);
        let setup = Setup {
            account: AccountId::derive("warm", "ada", 0),
            user: "ada".to_owned(),
            site: SiteId::new(0).ok_or("no site")?,
            sites: Arc::new(NoPeerSites),
            rollback: Arc::new(RollbackState::confirmed()),
            messages: Arc::default(),
            node: 1,
            format: store::format::of_account(&fs, &home, StoreKind::Mdbox, epoch)?,
            home,
            fencing: Fencing {
                epoch,
                volume: Volume::Private,
                watched: Arc::new(StubEnvironment),
                witness: Arc::new(StubEnvironment),
            },
            limits: Limits::default(),
            configured: Vec::new(),
            quota: Arc::default(),
            cache: Some(Arc::new(FieldCache::new(Arc::clone(&fs), root.join("cache")))),
            trusted_time: std::convert::identity,
            paging: None,
            fs: Arc::clone(&fs),
        };
        let owner = Owner::open(setup, Now { unix_us: u64::try_from(time.as_micros())? })?;
        let spool = Spool::open(fs, root, 1, time.as_secs());
        Ok(Self { reader: owner.reader(), owner, spool })
    }

    fn request(&mut self, request: Request) -> Result<BackendReply, Failure> {
        let now = Now { unix_us: u64::try_from(unix_time().as_micros())? };
        let answer = self.owner.commit(now, vec![request]).pop().ok_or("no answer")?;
        Ok(BackendReply::Account(answer))
    }

    fn fill(&mut self, count: usize) -> Result<(), Failure> {
        for first in (0..count).step_by(APPEND_BATCH) {
            let mut messages = Vec::new();
            for number in first..count.min(first + APPEND_BATCH) {
                let mut incoming = self.spool.begin();
                incoming.write(message(number).as_bytes())?;
                let body = Arc::new(incoming.complete()?);
                messages.push(NewMessage { body, flags: Vec::new(), internal_date: None });
            }
            let append = Append {
                mailbox: MailboxName::new("INBOX")?,
                create: true,
                messages,
                delivery: None,
                ignores_quota: false,
            };
            if let BackendReply::Account(Err(refused)) =
                self.request(Request::Change(Change::Append(append)))?
            {
                return Err(refused.into());
            }
        }
        self.request(Request::Maintenance(Maintenance::Flush)).map(drop)
    }

    /// Serves a backend request as a node would, but on the calling thread.
    #[expect(clippy::wildcard_enum_match_arm, reason = "measured commands make no other requests")]
    fn answer(&mut self, backend_request: BackendRequest) -> Result<BackendReply, Failure> {
        let (reader, now) = (&self.reader, Now { unix_us: u64::try_from(unix_time().as_micros())? });
        Ok(match backend_request {
            BackendRequest::Login { .. } => {
                let (user, snapshot) = ("ada".to_owned(), self.owner.snapshot());
                BackendReply::LoggedIn(LoggedIn { user, snapshot, final_data: None })
            }
            BackendRequest::Account(request) => self.request(request)?,
            BackendRequest::Read(Read::Describe { mailbox, messages, fields }) => {
                BackendReply::Described(convert_errors(reader.fetch_fields(now, mailbox, &messages, fields)))
            }
            BackendRequest::Read(Read::Search { mailbox, messages, query }) => {
                BackendReply::Found(convert_errors(reader.search(now, mailbox, &messages, &query)))
            }
            BackendRequest::Read(Read::Place { mailbox, messages, sort_spec }) => {
                BackendReply::Placed(convert_errors(reader.sort_values(now, mailbox, &messages, &sort_spec)))
            }
            BackendRequest::Read(Read::Sort { values, sort_spec }) => {
                BackendReply::Sorted(Ok(sort_spec.sort(values)))
            }
            BackendRequest::Read(Read::Whole { mailbox, messages }) => {
                BackendReply::Octets(Ok(Bytes::from(reader.read_concatenated(mailbox, &messages))))
            }
            other => return Err(format!("unsupported backend request: {other:?}").into()),
        })
    }
}

fn convert_errors<T>(read: Vec<Result<T, ReadError>>) -> Vec<Result<T, ReadFailed>> {
    read.into_iter().map(|read| read.map_err(|error| ReadFailed::Failed(error.to_string()))).collect()
}

/// A client that reads all output immediately.
struct Client {
    session: Imap,
    now: Instant,
}

impl Client {
    fn new(account: &mut Account) -> Result<Self, Failure> {
        let connection = Connection {
            remote: std::net::IpAddr::from([127, 0, 0, 1]),
            tls: true,
            tls_available: true,
            plaintext_without_tls: false,
            may_forward: false,
            may_compress: false,
            may_unauthenticate: false,
            hidden_capabilities: Default::default(),
            mechanisms_plain: Arc::new([]),
            mechanisms_tls: Arc::new(["PLAIN".to_owned()]),
            host: "localhost".into(),
        };
        let hour = Duration::from_secs(3600);
        let options = Options {
            timeouts: Timeouts { before_login: hour, idle: hour },
            append_bytes_max: 1 << 20,
            line_bytes_max: 64 << 10,
            literal_bytes_max: 64 << 10,
            login_failures_max: 10,
            site: None,
            names: codec::imap::MailboxNaming::default(),
            sharing: None,
            reads_only: false,
            sieve_url: None,
            workarounds: Default::default(),
        };
        let (now, unix_s) = (now(), i64::try_from(unix_time().as_secs())?);
        let mut client = Self { session: Imap::new(connection, options, now, unix_s), now };
        client.command(account, "LOGIN ada secret")?;
        client.command(account, "SELECT INBOX")?;
        Ok(client)
    }

    /// Runs a command and returns the size of its response in bytes.
    fn command(&mut self, account: &mut Account, command: &str) -> Result<usize, Failure> {
        self.session.handle(self.now, Input::Received(format!("a {command}\r\n").as_bytes()));
        let (mut octets, mut last, mut drained) = (0, Bytes::new(), true);
        loop {
            match self.session.poll() {
                Some(Output::Send(sent)) => {
                    octets += sent.len();
                    (last, drained) = (sent, false);
                }
                Some(Output::Request(ticket, request)) => {
                    let answer = account.answer(request)?;
                    self.session.handle(self.now, Input::Answered(ticket, answer));
                }
                Some(other) => return Err(format!("unexpected session output: {other:?}").into()),
                None if !drained => {
                    drained = true;
                    self.session.handle(self.now, Input::Drained);
                }
                None => break,
            }
        }
        let ending = String::from_utf8_lossy(&last);
        let ending = ending.lines().last().unwrap_or_default();
        if ending.starts_with("a OK") { Ok(octets) } else { Err(format!("{command}: {ending}").into()) }
    }
}

/// Generates a synthetic mailing-list message.
fn message(number: usize) -> String {
    let words = ["budget", "garden", "release", "minutes", "harbour", "winter", "proposal", "orchard"];
    let first = number - number % THREAD_LEN;
    let word = |at: usize| words.get(at % words.len()).copied().unwrap_or_default();
    let (one, other) = (word(first / THREAD_LEN), word(first / THREAD_LEN / words.len()));
    let sent = number * 80;
    let (day, second) = (sent / DAY_S, sent % DAY_S);
    let month = ["Jan", "Feb", "Mar", "Apr", "May", "Jun"].get(day / 28 % 6).copied().unwrap_or_default();
    let date = format!(
        "{} {month} {} {:02}:{:02}:{:02} +0000",
        day % 28 + 1,
        2024 + day / 168,
        second / 3600,
        second / 60 % 60,
        second % 60
    );
    let sender = number * 7919 % 499;
    let (re, answers) = if number == first {
        ("", String::new())
    } else {
        let answered = first + number * 31 % (number - first);
        let (first, answered) =
            (format!("<{first}@list.example.net>"), format!("<{answered}@list.example.net>"));
        ("Re: ", format!("In-Reply-To: {answered}\r\nReferences: {first} {answered}\r\n"))
    };
    format!(
        "Received: from list.example.net by mx.example.org with ESMTP id {number:08X}; {date}\r\n\
         From: Person {sender} <person{sender}@example.net>\r\nTo: Readers <readers@example.org>\r\n\
         Subject: {re}{one} {other} {first}\r\nDate: {date}\r\nMessage-ID: <{number}@list.example.net>\r\n\
         {answers}MIME-Version: 1.0\r\nContent-Type: text/plain; charset=utf-8\r\n\r\n{one} {other}.\r\n"
    )
}

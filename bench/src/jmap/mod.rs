//! JMAP beside Debian's Cyrus: a client's first screen, its resynchronization, and the memory of an event source.
//!
//! Both servers get the same mail by IMAP, and the same requests on one connection. The figure is the median of the CPU
//! time that all of a server's processes use during a request.

mod cyrus;

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use jepsen::server::{Kind, Server, Setup, password, resident_kib, user};
use serde_json::{Value, json};
use testkit::client::imap::Imap;
use testkit::client::jmap::{Jmap, basic, reference, strings};

use crate::servers::{self, Format};
use cyrus::Cyrus;

pub(crate) const NAME: &str = "jmap";
pub(crate) const ABOUT: &str = "a first screen and a resynchronization beside Cyrus; idle event sources";
const SIZES: [u64; 2] = [10_000, 100_000];
const TIMEOUT: Duration = Duration::from_secs(3600);
const APPEND_BATCH: usize = 1000;
const ROUNDS: u64 = 21;
const SCREEN_THREADS: usize = 50;
const EVENT_SOURCES: u64 = 900;
const LIST_PROPERTIES: [&str; 9] = [
    "threadId",
    "mailboxIds",
    "keywords",
    "hasAttachment",
    "from",
    "subject",
    "receivedAt",
    "size",
    "preview",
];

/// One server with one user's two clients.
struct Subject {
    name: &'static str,
    pid: u32,
    imap: Imap,
    jmap: Jmap,
    /// The number of messages appended so far.
    appended: u64,
}

/// The CPU time of one request, in milliseconds.
struct Costs {
    /// The first request after the mail was stored.
    cold_screen: f64,
    screen: f64,
    resync: f64,
}

pub(crate) fn measure(place: &Path, messages: Option<u64>) -> Result<()> {
    let address = testkit::reserve_port();
    let limits = "connections_per_user = 1000\n".to_owned();
    let mut roost = Server::prepare(Setup {
        place: Some(place.to_owned()),
        limits,
        ..servers::tuned(Kind::Roost, Format::Maildir)
    })?;
    let config = fs::read_to_string(roost.config_path())?;
    fs::write(
        roost.config_path(),
        config.replacen("[listen]\n", &format!("[listen]\njmap = [\"{address}\"]\n"), 1),
    )?;
    roost.restart()?;
    let pid = roost.pid().context("not started")?;
    let kib = event_source_kib(pid, address)?;

    let cyrus = Cyrus::start(place)?;
    let mut of_cyrus = Jmap::connect(cyrus.jmap, Some(&basic(cyrus::USER, "any")), TIMEOUT)?;
    of_cyrus.read_session("/jmap/")?;
    let mut subjects = [
        Subject::of_roost(&roost, address)?,
        Subject::new(
            "Cyrus",
            cyrus.process.pid(),
            Imap::login(cyrus.imap, cyrus::USER, "any", TIMEOUT)?,
            of_cyrus,
        ),
    ];

    println!(
        "| Messages | Server | First screen, cold | First screen | Resynchronization |\n|--:|---|--:|--:|--:|"
    );
    for size in messages.map_or(SIZES, |most| [most / 10, most]) {
        for subject in &mut subjects {
            subject.append(size - subject.appended.min(size))?;
        }
        // Roost has closed the idle connection meanwhile.
        subjects[0].jmap = Jmap::login(address, &user(0), &password(0), TIMEOUT)?;
        for subject in &mut subjects {
            let Costs { cold_screen, screen, resync } = subject.costs().context(subject.name)?;
            println!("| {size} | {} | {cold_screen:.0} | {screen:.2} | {resync:.2} |", subject.name);
        }

        // The account is open before the request, but its index is gone, as after half an hour without use.
        roost.stop()?;
        roost.restart()?;
        subjects[0] = Subject { appended: subjects[0].appended, ..Subject::of_roost(&roost, address)? };
        let query = subjects[0].inbox_query()?;
        let (_, rebuilt) = subjects[0].first_screen(&query)?;
        println!("| {size} | Roost, after a restart | {rebuilt:.0} | | |");
    }
    println!("\nAll times are milliseconds of CPU. An idle event source takes {kib:.1} KiB in Roost.");
    Ok(())
}

fn event_source_kib(pid: u32, address: SocketAddr) -> Result<f64> {
    let listen = |_| {
        let mut client = Jmap::login(address, &user(0), &password(0), TIMEOUT)?;
        client.listen("types=*&closeafter=no&ping=300", None).map(|()| client)
    };
    let _warm_up = (0..50).map(listen).collect::<Result<Vec<_>, _>>()?;

    let before = resident_kib(pid)?;
    let _sources = (0..EVENT_SOURCES).map(listen).collect::<Result<Vec<_>, _>>()?;
    Ok(resident_kib(pid)?.saturating_sub(before) as f64 / EVENT_SOURCES as f64)
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

impl Subject {
    fn new(name: &'static str, pid: u32, imap: Imap, jmap: Jmap) -> Self {
        Self { name, pid, imap, jmap, appended: 0 }
    }

    fn of_roost(roost: &Server, address: SocketAddr) -> Result<Self> {
        let pid = roost.pid().context("not started")?;
        let jmap = Jmap::login(address, &user(0), &password(0), TIMEOUT)?;
        Ok(Self::new("Roost", pid, roost.ports().imap(0)?, jmap))
    }

    /// Each message arrives a minute after the one before it.
    fn append(&mut self, count: u64) -> Result<()> {
        let numbers: Vec<u64> = (self.appended..self.appended + count).collect();
        for batch in numbers.chunks(APPEND_BATCH) {
            let mut command = b"APPEND INBOX".to_vec();
            for number in batch {
                let message = crate::mail::message(*number);
                let date = chrono::DateTime::from_timestamp(1_704_067_200 + 60 * number.cast_signed(), 0)
                    .context("no date")?;
                command.extend(
                    format!(" \"{}\" {{{}+}}\r\n", date.format("%d-%b-%Y %T %z"), message.len()).bytes(),
                );
                command.extend(message);
            }
            let tag = self.imap.send(&command)?;
            self.imap.answer(&tag)?;
        }
        self.appended += count;
        Ok(())
    }

    /// The nanoseconds of CPU of each thread of the server and of its children.
    fn cpu_ns(&self) -> Result<BTreeMap<PathBuf, u64>> {
        let own = self.pid.to_string();
        let children = fs::read_to_string(format!("/proc/{own}/task/{own}/children"))?;
        let processes = children.split_whitespace().chain([own.as_str()]);
        let threads =
            processes.filter_map(|pid| fs::read_dir(format!("/proc/{pid}/task")).ok()).flatten().flatten();

        let time_of = |thread: PathBuf| {
            let times = fs::read_to_string(thread.join("schedstat")).ok()?;
            Some((thread, times.split_whitespace().next()?.parse().ok()?))
        };
        Ok(threads.filter_map(|thread| time_of(thread.path())).collect())
    }

    /// Returns the arguments of each response, and the cost.
    fn timed(&mut self, calls: &[(&str, Value)]) -> Result<(Vec<Value>, f64)> {
        let before = self.cpu_ns()?;
        let responses = self.jmap.request(calls)?;
        // The kernel adds a thread's time when it stops running.
        std::thread::sleep(Duration::from_millis(20));
        let used_ns: u64 =
            self.cpu_ns()?.iter().map(|(thread, ns)| ns - before.get(thread).unwrap_or(&0)).sum();

        let failed = responses.iter().find(|response| response[0] == "error");
        ensure!(failed.is_none(), "{failed:?}");
        Ok((responses.into_iter().map(|mut response| response[1].take()).collect(), used_ns as f64 / 1e6))
    }

    /// The query for the threads of INBOX, newest first.
    fn inbox_query(&mut self) -> Result<Value> {
        self.jmap.using = ["core", "mail"].map(|name| format!("urn:ietf:params:jmap:{name}")).into();
        let inbox =
            self.jmap.call("Mailbox/query", json!({ "filter": { "role": "inbox" } }))?["ids"][0].take();
        let newest = json!([{ "property": "receivedAt", "isAscending": false }]);
        Ok(
            json!({ "filter": { "inMailbox": inbox }, "sort": newest, "collapseThreads": true, "calculateTotal": true }),
        )
    }

    fn costs(&mut self) -> Result<Costs> {
        let query = self.inbox_query()?;
        let (_, cold_screen) = self.first_screen(&query)?;
        let screens = (0..ROUNDS).map(|_| Ok(self.first_screen(&query)?.1)).collect::<Result<_>>()?;
        self.imap.select("INBOX")?;
        let resyncs = (0..ROUNDS).map(|_| self.resync(&query)).collect::<Result<_>>()?;
        Ok(Costs { cold_screen, screen: median(screens), resync: median(resyncs) })
    }

    /// The mailboxes, and all Emails of the newest threads with their previews.
    fn first_screen(&mut self, query: &Value) -> Result<(Vec<Value>, f64)> {
        let mut query = query.clone();
        query["limit"] = SCREEN_THREADS.into();
        let (responses, cost) = self.timed(&[
            ("Mailbox/get", json!({})),
            ("Email/query", query),
            ("Email/get", json!({ "#ids": reference(1, "Email/query", "/ids"), "properties": ["threadId"] })),
            ("Thread/get", json!({ "#ids": reference(2, "Email/get", "/list/*/threadId") })),
            ("Email/get", json!({ "#ids": reference(3, "Thread/get", "/list/*/emailIds"), "properties": LIST_PROPERTIES })),
        ])?;

        let has_preview =
            responses[4]["list"][0]["preview"].as_str().is_some_and(|preview| !preview.is_empty());
        ensure!(
            strings(&responses[1]["ids"]).len() == SCREEN_THREADS && has_preview,
            "the screen is incomplete"
        );
        Ok((responses, cost))
    }

    /// After four deliveries, four changes of flags and two expunges.
    fn resync(&mut self, query: &Value) -> Result<f64> {
        let (screen, _) = self.first_screen(query)?;
        let exists = self.imap.select("INBOX")?.exists;
        self.imap.command(&format!("STORE {}:{exists} +FLAGS.SILENT (\\Seen)", exists - 3))?;
        self.imap.command(&format!("STORE {}:{} +FLAGS.SILENT (\\Deleted)", exists - 5, exists - 4))?;
        self.imap.command("EXPUNGE")?;
        self.append(4)?;

        let mut query = query.clone();
        query["sinceQueryState"] = screen[1]["queryState"].clone();
        let (responses, cost) = self.timed(&[
            ("Mailbox/changes", json!({ "sinceState": screen[0]["state"] })),
            ("Mailbox/get", json!({ "#ids": reference(0, "Mailbox/changes", "/updated") })),
            ("Email/changes", json!({ "sinceState": screen[4]["state"] })),
            ("Email/get", json!({ "#ids": reference(2, "Email/changes", "/created"), "properties": LIST_PROPERTIES })),
            ("Email/get", json!({ "#ids": reference(2, "Email/changes", "/updated"), "properties": ["keywords", "mailboxIds"] })),
            ("Thread/changes", json!({ "sinceState": screen[3]["state"] })),
            ("Email/queryChanges", query),
        ])?;

        let counts = ["created", "updated", "destroyed"].map(|list| strings(&responses[2][list]).len());
        ensure!(counts == [4, 4, 2], "the changes are {}", responses[2]);
        Ok(cost)
    }
}

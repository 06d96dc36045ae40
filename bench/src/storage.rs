//! Compression and encryption beside Dovecot, and deliveries to object storage.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use jepsen::server::{Kind, Server, Setup, processor_time, user};
use testkit::databases::DatabaseProcess;
use testkit::storage::{P256, RequestCounter, bucket_keys, dovecot_encryption, encryption_keys};

use crate::servers::{self, BOTH, Format};
use crate::subject::run_command;

pub(crate) const NAME: &str = "storage";
pub(crate) const ABOUT: &str = "delivery and fetch with lz4 and encryption; deliveries to S3";
const MESSAGES: u64 = 1000;
const CONNECTIONS: usize = 50;
const MESSAGES_PER_CONNECTION: u64 = 100;
const LATENCY: Duration = Duration::from_millis(30);

pub(crate) fn measure(place: &Path) -> Result<()> {
    println!("| Format | Operation | Dovecot, ms | Roost, ms | Ratio |\n|---|---|--:|--:|--:|");
    for format in [Format::Maildir, Format::Mdbox] {
        let [dovecot, roost] = BOTH.map(|kind| encrypted(kind, format, place));
        for ((dovecot, roost), operation) in dovecot?.into_iter().zip(roost?).zip(["Delivery", "Fetch"]) {
            println!(
                "| {} | {operation} | {dovecot:.2} | {roost:.2} | {:.2} |",
                format.as_str(),
                roost / dovecot
            );
        }
    }
    objects(place)
}

fn deliver(server: &Server, account: usize, count: u64) -> Result<()> {
    let mut lmtp = server.lmtp()?;
    (0..count).try_for_each(|number| {
        Ok(lmtp.deliver("a@example.org", &[&user(account)], &crate::mail::message(number))?.remove(0)?)
    })
}

fn fetch(server: &Server) -> Result<()> {
    let mut imap = server.imap(0)?;
    ["EXAMINE INBOX", "FETCH 1:* BODY[]"].iter().try_for_each(|command| run_command(&mut imap, command))
}

/// The milliseconds of processor time for one delivery and for one fetch.
fn encrypted(kind: Kind, format: Format, place: &Path) -> Result<[f64; 2]> {
    let (mut setup, key) =
        (Setup { place: Some(place.to_owned()), ..servers::tuned(kind, format) }, place.join("site"));
    setup.mail += &(encryption_keys(&key, P256) + "compression = \"lz4\"\n");
    setup.dovecot += &dovecot_encryption(&key, "lz4");
    let server = Server::start(setup)?;
    let used = || processor_time(server.pid().context("not started")?);
    let times = [
        used()?,
        deliver(&server, 0, MESSAGES).and_then(|()| used())?,
        fetch(&server).and_then(|()| used())?,
    ];
    Ok([0, 1]
        .map(|step| times[step + 1].saturating_sub(times[step]).as_secs_f64() * 1000.0 / MESSAGES as f64))
}

fn objects(place: &Path) -> Result<()> {
    let bucket = DatabaseProcess::minio(false).context("MinIO is not installed")?;
    let counter = RequestCounter::start(bucket.port, LATENCY);
    let mail = bucket_keys(counter.address) + "format = \"objects\"\nobjects.cache = \"0\"\n";
    let server = &Server::start(Setup {
        place: Some(place.to_owned()),
        users: CONNECTIONS,
        mail,
        ..Setup::of(Kind::Roost)
    })?;
    (0..CONNECTIONS).try_for_each(|account| server.imap(account).map(drop))?;
    let (start, total) = (Instant::now(), CONNECTIONS as u64 * MESSAGES_PER_CONNECTION);
    std::thread::scope(|scope| {
        let clients: Vec<_> = (0..CONNECTIONS)
            .map(|account| scope.spawn(move || deliver(server, account, MESSAGES_PER_CONNECTION)))
            .collect();
        clients.into_iter().try_for_each(|client| client.join().ok().context("a client panicked")?)
    })?;
    println!(
        "\nObjects: {:.0} deliveries a second, {} PUTs for {total}",
        total as f64 / start.elapsed().as_secs_f64(),
        counter.take()[0]
    );
    fetch(server)?;
    println!("{} GETs for {MESSAGES_PER_CONNECTION} fetches without a cache", counter.take()[1]);
    Ok(())
}

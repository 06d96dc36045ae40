//! What PDF files cost an indexed search, and what their extraction costs other users.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use jepsen::server::{Kind, Server, Setup, user};
use jepsen::workload::bystander::deliver_and_read;
use testkit::mail::{attach, pdf};

use crate::isolation::p99_ms;
use crate::servers::{self, Format};
use crate::stores;
use crate::subject::run_command;
use crate::text_search::{login, median_ms};

pub(crate) const NAME: &str = "attachments";
pub(crate) const ABOUT: &str =
    "an indexed search with and without PDF files, and a bystander while they are indexed";
const MESSAGES: u64 = 10_000;
const SEARCHES: u64 = 101;
const BYSTANDER: usize = 2;
const THINK_TIME: Duration = Duration::from_millis(100);
const EXTRACTOR: &str =
    "[[search.extract]]\ntypes = [\"application/pdf\"]\ncommand = [\"/usr/bin/pdftotext\", \"-\", \"-\"]\n";

pub(crate) fn measure(place: &Path, messages: Option<u64>) -> Result<()> {
    let count = messages.unwrap_or(MESSAGES);
    let tuned = servers::tuned(Kind::Roost, Format::Maildir);
    let sections = tuned.sections.clone() + EXTRACTOR;
    let server = Server::start(Setup { users: 3, place: Some(place.to_owned()), sections, ..tuned })?;

    println!(
        "| Attachment | Indexed per second | Search, ms | A bystander meanwhile: p99, ms |\n|---|--:|--:|--:|"
    );
    for (number, media_type) in ["text/plain", "application/pdf"].into_iter().enumerate() {
        write_mail(&server, number, media_type, count)?;
        let mut imap = login(&server, number)?;
        run_command(&mut imap, "SELECT INBOX")?;

        let start = Instant::now();
        let rounds = index_beside_bystander(&server, number)?;
        let rate = count as f64 / start.elapsed().as_secs_f64();

        let searches = (0..SEARCHES).map(|at| format!("SEARCH BODY {}", reference(at * count / SEARCHES)));
        let search = median_ms(&mut imap, searches)?;
        println!("| {media_type} | {rate:.0} | {search:.2} | {:.0} |", p99_ms(rounds));
    }
    Ok(())
}

/// A word that only this message has.
fn reference(number: u64) -> String {
    format!("{:016x}", number.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

fn write_mail(server: &Server, account: usize, media_type: &str, count: u64) -> Result<()> {
    let maildir = stores::home(&server.mail_root(), account)?.join("Maildir");
    ["", "cur", "new", "tmp"].into_iter().try_for_each(|part| stores::make_dir(&maildir.join(part)))?;

    for number in 0..count {
        let text = format!("Please pay the invoice {} within thirty days", reference(number));
        let file = if media_type == "text/plain" { text.into_bytes() } else { pdf(&text) };
        stores::write(
            &maildir.join(format!("cur/{}.M{number}.bench:2,S", 1_700_000_000 + number)),
            &attach(media_type, &file),
        )?;
    }
    Ok(())
}

/// Returns the time of each round of the bystander.
fn index_beside_bystander(server: &Server, account: usize) -> Result<Vec<Duration>> {
    let mut command = Command::new(format!("/proc/{}/exe", server.pid().context("not started")?));
    command.args(["index", "text", &user(account), "--config"]).arg(server.config_path());

    std::thread::scope(|scope| {
        let indexer = scope.spawn(|| command.output());
        let mut rounds = Vec::new();
        while !indexer.is_finished() {
            let began = Instant::now();
            deliver_and_read(server.ports(), BYSTANDER, &format!("round {account} {}", rounds.len()))?;
            rounds.push(began.elapsed());
            std::thread::sleep(THINK_TIME);
        }

        let output = indexer.join().ok().context("the indexer's thread has panicked")??;
        ensure!(output.status.success(), "indexing failed: {output:?}");
        Ok(rounds)
    })
}

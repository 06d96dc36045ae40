//! `roost backup create` beside restic and `doveadm backup`: a first backup, and one after 1% of the accounts got mail.
//!
//! No two messages are equal. restic reads Roost's Maildirs without the journals, and Dovecot has hard links to the
//! same files and syncs nothing. Roost starts each full backup with its accounts closed.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use jepsen::external::unprivileged_command;
use jepsen::hosts::tool;
use jepsen::server::{Kind, Server, Setup, password, processor_time, resident_kib, roost_binary, user};
use testkit::client::imap::Imap;
use testkit::client::in_parallel;

use crate::isolation::p99_ms;
use crate::machine::children_time;
use crate::mail::message;
use crate::servers::{self, Format};
use crate::stores::{self, Stores};

pub(crate) const NAME: &str = "backup";
pub(crate) const ABOUT: &str =
    "backups of 1,000 and 10,000 accounts and of 367,000 messages, beside restic and doveadm";
const ACCOUNT_MESSAGES: u64 = 20;
/// Above the numbers of the initial mail.
const FIRST_DELIVERED: u64 = 100_000_000;
const QUIET_DELIVERIES: u64 = 500;
const PAUSE: Duration = Duration::from_millis(3);
const ADOPTING_CLIENTS: usize = 8;
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(1800);

#[derive(Clone, Copy)]
struct Size {
    accounts: usize,
    /// In each account.
    messages: u64,
}

struct Cost {
    wall: Duration,
    processor: Duration,
}

/// `messages_max` limits the messages of all accounts together.
pub(crate) fn measure(stores: &Stores, messages_max: Option<u64>) -> Result<()> {
    println!("{}", tool("restic", ["version"]).context("install Debian's restic")?);
    println!(
        "| Accounts | Messages in each | Program | First, s | Its CPU, s | Next, s | Its CPU, s | Added memory, MiB | \
         Delivery p99, ms | When quiet, ms |\n|--:|--:|---|--:|--:|--:|--:|--:|--:|--:|"
    );

    let messages_max = messages_max.unwrap_or(u64::MAX);
    let accounts_max = usize::try_from(messages_max / ACCOUNT_MESSAGES)?.max(1);
    let many = [1000, 10_000]
        .map(|accounts| Size { accounts: accounts_max.min(accounts), messages: ACCOUNT_MESSAGES });
    for size in many {
        roost_and_restic(stores, size)?;
        doveadm(stores, size)?;
    }
    roost_and_restic(stores, Size { accounts: 1, messages: messages_max.min(367_000) })
}

fn roost_and_restic(stores: &Stores, size: Size) -> Result<()> {
    let mut server = start(servers::tuned(Kind::Roost, Format::Maildir), stores, size)?;
    adopt(&server, size)?;
    let config = fs::read_to_string(server.config_path())?;
    restart_with_destination(&mut server, &config, "first")?;

    let mut roost = Command::new(roost_binary()?);
    roost.arg("--config").arg(server.config_path()).args(["backup", "create", "-A"]);
    run(restic(server.dir()).arg("init"), None)?;
    let mut restic = restic(server.dir());
    restic.args(["backup", "--exclude", ".roost"]).arg(server.mail_root());

    let restic_first = run(&mut restic, None)?;
    let pid = server.pid().context("not started")?;
    let before_kib = resident_kib(pid)?;
    let (first, resident) = run_sampling(&mut roost, &server, || resident_kib(pid))?;
    let added_mib = resident.into_iter().max().unwrap_or(0).saturating_sub(before_kib) / 1024;

    change(&server, size)?;
    let next = run(&mut roost, server.pid())?;
    let restic_next = run(&mut restic, None)?;

    // Deliveries would add to the processor time, so they get a full backup of their own.
    restart_with_destination(&mut server, &config, "second")?;
    let latency = delivery_cells(&mut roost, &server, size)?;
    print_row(size, "Roost", [first, next], &format!("{added_mib} | {latency}"));
    print_row(size, "restic", [restic_first, restic_next], "| |");
    Ok(())
}

fn restic(directory: &Path) -> Command {
    let mut command = Command::new("restic");
    command.current_dir(directory).env("RESTIC_PASSWORD", "bench");
    command.args(["--quiet", "--repo", "restic", "--cache-dir", "restic-cache"]);
    command
}

fn doveadm(stores: &Stores, size: Size) -> Result<()> {
    let mut setup = servers::tuned(Kind::Dovecot, Format::Maildir);
    setup.dovecot += "mail_fsync = never\n";
    let server = start(setup, stores, size)?;
    let names: String = (0..size.accounts).map(|number| user(number) + "\n").collect();
    stores::write(&server.dir().join("names"), &names)?;

    let doveadm = |words: &str| {
        let mut command = unprivileged_command("doveadm")?;
        command.current_dir(server.dir()).arg("-c").arg(server.config_path()).args(words.split(' '));
        run(&mut command, server.pid())
    };
    // This builds the indexes.
    doveadm("mailbox status -F names messages INBOX")?;

    let first = doveadm("backup -F names maildir:~/backup")?;
    change(&server, size)?;
    let next = doveadm("backup -F names maildir:~/backup")?;

    let copy = server.account_dir(size.accounts - 1).join("backup/cur");
    ensure!(fs::read_dir(copy)?.count() > 0, "doveadm has not copied the last account");
    print_row(size, "doveadm backup", [first, next], "| |");
    Ok(())
}

/// One more user gets the deliveries that are timed.
fn start(setup: Setup, stores: &Stores, size: Size) -> Result<Server> {
    let mut server =
        Server::prepare(Setup { users: size.accounts + 1, place: Some(stores.path().to_owned()), ..setup })?;
    stores::make_dir(&server.mail_root())?;
    for number in 0..size.accounts {
        let first = number as u64 * size.messages;
        stores.link(
            &stores::home(&server.mail_root(), number)?.join("Maildir"),
            first..first + size.messages,
        )?;
    }

    server.restart()?;
    Ok(server)
}

fn adopt(server: &Server, size: Size) -> Result<()> {
    let open_share = |client: usize| -> testkit::client::Result<()> {
        for number in (client..size.accounts).step_by(ADOPTING_CLIENTS) {
            Imap::login(server.ports().imap, &user(number), &password(number), ADOPTION_TIMEOUT)?
                .select("INBOX")?;
        }
        Ok(())
    };
    Ok(in_parallel(ADOPTING_CLIENTS, open_share).into_iter().collect::<Result<(), _>>()?)
}

fn restart_with_destination(server: &mut Server, config: &str, name: &str) -> Result<()> {
    let destination = server.dir().join(name);
    stores::make_dir(&destination)?;
    fs::write(server.config_path(), format!("{config}\n[backup]\nto = '{}'\n", destination.display()))?;

    server.stop()?;
    rustix::fs::syncfs(fs::File::open(destination)?)?;
    server.restart()
}

fn change(server: &Server, size: Size) -> Result<()> {
    for number in (0..size.accounts).step_by(100) {
        server.deliver(number, &message(FIRST_DELIVERED + number as u64))?;
    }
    Ok(())
}

/// The p99 of deliveries during the backup and before it.
fn delivery_cells(backup: &mut Command, server: &Server, size: Size) -> Result<String> {
    let mut lmtp = server.lmtp()?;
    let mut number = 2 * FIRST_DELIVERED;
    let mut deliver = || {
        number += 1;
        let text = message(number);
        let started = Instant::now();
        lmtp.deliver("list@example.net", &[&user(size.accounts)], &text)?.pop().transpose()?;
        anyhow::Ok(started.elapsed())
    };
    // This creates the account.
    deliver()?;

    let mut quiet = Vec::new();
    for _ in 0..QUIET_DELIVERIES.min(size.accounts as u64 * size.messages) {
        std::thread::sleep(PAUSE);
        quiet.push(deliver()?);
    }
    let (_, loaded) = run_sampling(backup, server, deliver)?;
    Ok(format!("{:.2} | {:.2}", p99_ms(loaded), p99_ms(quiet)))
}

/// The processor time includes that of the `server`'s process group.
fn run(command: &mut Command, server: Option<u32>) -> Result<Cost> {
    let used = || anyhow::Ok(children_time()? + server.map(processor_time).transpose()?.unwrap_or_default());
    let before = used()?;
    let started = Instant::now();
    let output = command.output()?;
    let wall = started.elapsed();

    ensure!(output.status.success(), "{command:?}: {output:?}");
    Ok(Cost { wall, processor: used()?.saturating_sub(before) })
}

fn run_sampling<T>(
    command: &mut Command,
    server: &Server,
    mut sample: impl FnMut() -> Result<T>,
) -> Result<(Cost, Vec<T>)> {
    std::thread::scope(|scope| {
        let running = scope.spawn(|| run(command, server.pid()));
        let mut samples = Vec::new();
        while !running.is_finished() {
            std::thread::sleep(PAUSE);
            samples.push(sample()?);
        }
        Ok((running.join().ok().context("the command's thread panicked")??, samples))
    })
}

fn print_row(size: Size, program: &str, costs: [Cost; 2], rest: &str) {
    let [first, next] =
        costs.map(|cost| format!("{:.2} | {:.2}", cost.wall.as_secs_f64(), cost.processor.as_secs_f64()));
    println!("| {} | {} | {program} | {first} | {next} | {rest} |", size.accounts, size.messages);
}

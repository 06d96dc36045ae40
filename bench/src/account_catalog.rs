//! What the account catalog costs at two sizes: volume requests of a login, one page of accounts, and memory.
//!
//! The catalog is written directly, so the accounts have no homes. `ROOST_BIN` can name a build without a
//! catalog, for comparison.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use catalog::{AccountRecord, Catalog, Entry, Placement};
use jepsen::server::{Kind, Server, Setup, passwd_file, processor_time, resident_kib, user};
use model::user::UserName;
use nfs_compat::DiskFs;

use crate::subject::run_command;

pub(crate) const NAME: &str = "account-catalog";
pub(crate) const ABOUT: &str = "a login, a page of accounts and the memory, with 10,000 and 100,000 accounts";
const LOGINS: usize = 200;
const PAGES: usize = 50;
const PAGE_ACCOUNTS: usize = 100;
const TOKEN: &str = "bench-token";

pub(crate) fn measure(place: &Path) -> Result<()> {
    println!(
        "| Accounts | Volume calls in {LOGINS} logins | Of those, catalog | CPU for a page, ms | \
         Gauge, bytes each | RSS, bytes each |\n|--:|--:|--:|--:|--:|--:|"
    );
    for accounts in [10_000, 100_000] {
        let mut server = Server::start(Setup { place: Some(place.to_owned()), ..Setup::of(Kind::Roost) })?;
        let api = format!("\n[api]\ntokens = [{{ name = 'bench', token = '{TOKEN}', scope = 'read' }}]\n");
        fs::write(server.config_path(), fs::read_to_string(server.config_path())? + &api)?;

        // The users are added later, so that only the catalog differs.
        let empty_kib = restarted_kib(&mut server)?;
        fill(&server, accounts)?;
        let resident = restarted_kib(&mut server)?.saturating_sub(empty_kib) * 1024 / accounts as u64;
        let metrics = get(&server, "/metrics")?;
        let gauge = metrics.lines().find_map(|line| line.strip_prefix("roost_catalog_bytes "));
        let gauge = gauge.unwrap_or("0").parse::<usize>()? / accounts;

        fs::write(server.dir().join("users"), passwd_file(accounts))?;
        let page = page_ms(&server, accounts)?;
        let calls = login_calls(&mut server)?;
        let is_catalog = |call: &&String| call.contains(".roost/catalog") || call.contains(".roost/account");
        let of_catalog = calls.iter().filter(is_catalog).count();
        println!("| {accounts} | {} | {of_catalog} | {page:.1} | {gauge} | {resident} |", calls.len());
    }
    Ok(())
}

fn restarted_kib(server: &mut Server) -> Result<u64> {
    server.restart_with_wrapper(Vec::new())?;
    run_command(&mut server.imap(0)?, "LOGOUT")?;
    resident_kib(server.pid().context("not started")?)
}

/// The first user has a real account.
fn fill(server: &Server, accounts: usize) -> Result<()> {
    let mut entries = Vec::new();
    for number in 1..accounts {
        let mut record = AccountRecord::new(UserName::parse(&user(number), None)?);
        record.create(std::time::UNIX_EPOCH.elapsed()?.as_micros().try_into()?);
        let home = server.account_dir(number).strip_prefix(server.mail_root())?.to_owned();
        let placement = Placement {
            generation: 0,
            version: 1,
            named_at_us: 0,
            alias: None,
            home,
            is_default_home: true,
            store: None,
            mail: None,
        };
        entries.push(Entry { placement: Some(placement), ..record.into() });
    }

    let directory = server.mail_root().join(".roost/catalog");
    Catalog::open(Arc::new(DiskFs::new()), directory.clone())?.write(entries)?;
    for file in fs::read_dir(&directory)? {
        server.chown(&file?.path())?;
    }
    server.chown(&directory)
}

fn get(server: &Server, path: &str) -> Result<String> {
    Ok(testkit::http::get(server.ports().admin_http, path, Some(TOKEN), Duration::from_secs(120))?)
}

/// The processor time of one page, averaged over pages from all parts of the list.
fn page_ms(server: &Server, accounts: usize) -> Result<f64> {
    let page = |after: usize| {
        let reply = get(server, &format!("/api/v1/accounts?limit={PAGE_ACCOUNTS}&after={}", user(after)))?;
        ensure!(reply.matches("\"home\"").count() == PAGE_ACCOUNTS, "{reply}");
        Ok(())
    };
    // This loads the passwd-file.
    page(0)?;

    let pid = server.pid().context("not started")?;
    let before = processor_time(pid)?;
    for number in 0..PAGES {
        page(number * accounts / PAGES)?;
    }
    Ok(processor_time(pid)?.saturating_sub(before).as_secs_f64() * 1000.0 / PAGES as f64)
}

/// The system calls on the mail volume, including those of timers, during logins to an open account.
fn login_calls(server: &mut Server) -> Result<Vec<String>> {
    let strace = "strace -D -f --seccomp-bpf -qq -y -o calls -e trace=%file,%desc -e signal=none";
    server.restart_with_wrapper(strace.split(' ').map(str::to_owned).collect())?;
    let _open = server.imap(0)?;

    let log = server.dir().join("calls");
    let before = fs::read_to_string(&log)?.lines().count();
    for _ in 0..LOGINS {
        run_command(&mut server.imap(0)?, "LOGOUT")?;
    }

    let root = server.mail_root().display().to_string();
    let calls = fs::read_to_string(&log)?;
    Ok(calls.lines().skip(before).filter(|call| call.contains(&root)).map(str::to_owned).collect())
}

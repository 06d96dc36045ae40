//! Tests external programs ("neighbours") that change a Maildir from another NFS client while the site serves
//! it. Procmail and a script deliver into `new`, and neomutt changes flags by renaming files.
//!
//! IMAP clients at every node must see these changes within `mail.observe`. No UID may name two messages, and
//! every message must appear once.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use clap::Args;
use testkit::client::imap::Imap;
use testkit::process::chown_to_server;
use testkit::wait;

use super::{Options, Site, final_read, lease_seconds};
use crate::checker;
use crate::external::{find, with_lf};
use crate::history::{Op, Outcome, UidLocation};
use crate::lab::{self, Guest, MOUNT_POINT};
use crate::workload::kill::message::{compose, token_of};

/// `mail.observe`, which the site's configuration leaves at its default.
const OBSERVE: Duration = Duration::from_secs(10);
/// Extra time for guests, which may share two CPUs with the rest of the test.
const SLACK: Duration = Duration::from_secs(8);
const TIMEOUT: Duration = Duration::from_secs(60);
const NODES: u8 = 3;
/// The guest that runs the external programs.
const NEIGHBOUR: u8 = NODES + 1;
const ACCOUNT: usize = 0;
const CLIENT: u32 = 9;

#[derive(Args, Clone, Debug)]
pub struct NeighboursArgs {
    #[arg(long, value_enum, default_value = "4.2")]
    pub vers: lab::Version,
    /// Include this seed in the message tokens
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Deliver this many messages with each program, each concurrently with an LMTP delivery
    #[arg(long, default_value_t = 4)]
    pub rounds: u64,
    /// Set `cluster.lease`, in seconds
    #[arg(long, value_parser = lease_seconds, default_value = "5s")]
    pub lease: u64,
}

/// An external delivery program.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Neighbour {
    Procmail,
    /// Writes a file in `tmp` and moves it to `new`, as every Maildir writer does.
    Script,
}

/// Runs the test and reports how soon the changes became visible. Must run inside the private namespaces.
pub fn run(options: &NeighboursArgs) -> anyhow::Result<String> {
    ensure!(
        find("neomutt").is_some() && find("script").is_some(),
        "this test needs the programs `neomutt` and `script`"
    );
    let mut site = Site::start(&Options {
        nodes: NODES,
        nfs: Some(options.vers),
        neighbours: 1,
        ..Options::without_faults(options.seed, options.lease, 1)
    })?;
    site.run_neighbours(options).map_err(|error| {
        let (vers, seed, rounds) = (options.vers.name(), options.seed, options.rounds);
        site.failure_report(&error, &format!("neighbours --vers {vers} --seed {seed} --rounds {rounds}"))
    })
}

/// One long-lived IMAP session per node.
struct Watchers<'a> {
    site: &'a Site,
    sessions: Vec<(u8, Imap, u32)>,
}

impl Site {
    fn run_neighbours(&self, options: &NeighboursArgs) -> anyhow::Result<String> {
        let lab = self.lab()?;
        let street = NeighbourHost::prepare(self, lab.client(NEIGHBOUR)?)?;
        let ours = |token: &str, node: usize| {
            let endpoints = self.arena.endpoints.get(node % self.arena.endpoints.len()).context("no node")?;
            ensure!(
                self.arena.deliver_one(endpoints, ACCOUNT, token, TIMEOUT),
                "{token} is not acknowledged"
            );
            anyhow::Ok(())
        };
        ours(&format!("n{}-first", options.seed), 0)?;
        let mut watchers = Watchers::watch(self)?;
        let mut seen: BTreeMap<&str, Vec<Duration>> = BTreeMap::new();
        let mut names = Vec::new();
        for (round, node) in (1..=options.rounds).zip(0..) {
            for (neighbour, what) in
                [(Neighbour::Procmail, "procmail delivers"), (Neighbour::Script, "a script delivers")]
            {
                let token = format!("n{}-{neighbour:?}-{round}", options.seed);
                let beside = format!("{token}-beside");
                // Deliver both concurrently, to check that they get different UIDs.
                std::thread::scope(|scope| {
                    let beside = scope.spawn(|| ours(&beside, node));
                    street.deliver(self, neighbour, &token)?;
                    beside.join().unwrap_or_else(|_| Err(anyhow::anyhow!("the LMTP client panicked")))
                })?;
                let times = watchers.wait_visible("delivered", &token, |_| true)?;
                seen.entry(what).or_default().extend(times);
                names.push(token);
            }
        }
        for token in names.iter().take(3) {
            street.flag(token)?;
            let times =
                watchers.wait_visible("flagged", token, |flags| flags.contains(&"\\Flagged".to_owned()))?;
            seen.entry("neomutt flags").or_default().extend(times);
        }
        let differ =
            final_read::read_all(&self.arena).map_err(|failure| anyhow::anyhow!("reading: {failure}"))?;
        ensure!(differ.is_empty(), "nodes show different mailboxes: {differ:?}");
        let broken = checker::check_site(&self.arena.recorder.history());
        let broken: Vec<String> = broken.iter().map(ToString::to_string).collect();
        ensure!(broken.is_empty(), "{}", broken.join("\n"));
        let mut output = format!("nfs={} seed={}\n", options.vers.name(), options.seed);
        for (what, times) in seen {
            let most = times.iter().max().copied().unwrap_or_default();
            writeln!(output, "{what}: seen at every node {} times, after {most:.1?} at most", times.len())?;
        }
        Ok(output)
    }
}

/// The guest and configuration files of the external programs.
struct NeighbourHost<'a> {
    guest: &'a Guest,
    dir: PathBuf,
    maildir: String,
}

impl<'a> NeighbourHost<'a> {
    fn prepare(site: &Site, guest: &'a Guest) -> anyhow::Result<Self> {
        let dir = site.dir().join("neighbours");
        fs::create_dir(&dir)?;
        let maildir = format!("{MOUNT_POINT}/mail/example.org/user0/Maildir");
        let rules =
            format!("MAILDIR=/tmp\nORGMAIL=/tmp/orgmail\nLOGFILE=/tmp/procmail.log\nDEFAULT={maildir}/\n");
        fs::write(dir.join("procmailrc"), rules)?;
        for path in [dir.clone(), dir.join("procmailrc")] {
            chown_to_server(&path)?;
        }
        Ok(Self { guest, dir, maildir })
    }

    /// Runs a shell command as the user that owns the mail.
    fn shell(&self, line: &str, input: &str) -> anyhow::Result<()> {
        let words = ["setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups", "sh", "-ec", line];
        let ran = self.guest.run_with(&words, input, TIMEOUT)?;
        ensure!(ran.status.success(), "`{line}`: {} {}", ran.status, ran.combined_output().trim());
        Ok(())
    }

    fn deliver(&self, site: &Site, neighbour: Neighbour, token: &str) -> anyhow::Result<()> {
        let started = site.arena.recorder.now_us();
        let message = String::from_utf8(with_lf(&compose(token)))?;
        let maildir = &self.maildir;
        let line = match neighbour {
            Neighbour::Procmail => format!("procmail {}/procmailrc", self.dir.display()),
            Neighbour::Script => {
                format!(
                    "name=$(date +%s).{token}.neighbour; cat > {maildir}/tmp/$name; mv {maildir}/tmp/$name {maildir}/new/$name"
                )
            }
        };
        self.shell(&line, &message)?;
        let op = Op::Add { token: token.to_owned(), mailbox: "INBOX".to_owned(), placed: None };
        site.arena.recorder.record(CLIENT, ACCOUNT, started, Outcome::Ok, op);
        Ok(())
    }

    /// Flags a message by sending keystrokes to neomutt.
    fn flag(&self, token: &str) -> anyhow::Result<()> {
        let rc = self.dir.join(format!("neomutt-{token}"));
        let settings = format!(
            "set folder = \"{maildir}\"\nset spoolfile = \"{maildir}\"\nset mbox_type = Maildir\nset quit = yes\n\
             set sleep_time = 0\nset wait_key = no\nset move = no\nunset mark_old\nset sort = date\n\
             push \"<search>~s '{token}$'<enter><flag-message><sync-mailbox><quit>\"\n",
            maildir = self.maildir
        );
        fs::write(&rc, settings)?;
        chown_to_server(&rc)?;
        let line = format!(
            "HOME=/tmp TERM=xterm LANG=C.UTF-8 script -qec 'neomutt -n -F {} -f {}' /dev/null",
            rc.display(),
            self.maildir
        );
        self.shell(&line, "")
    }
}

impl<'a> Watchers<'a> {
    fn watch(site: &'a Site) -> anyhow::Result<Self> {
        let mut sessions = Vec::new();
        for (endpoints, node) in site.arena.endpoints.iter().zip(1..) {
            let mut imap = endpoints.imap(ACCOUNT, TIMEOUT)?;
            let selected = imap.select("INBOX")?;
            sessions.push((node, imap, selected.uidvalidity));
        }
        Ok(Self { site, sessions })
    }

    /// Waits until every session shows the message with flags that satisfy `will_do`. Returns the time that
    /// each took.
    fn wait_visible(
        &mut self,
        what: &str,
        token: &str,
        will_do: impl Fn(&[String]) -> bool,
    ) -> anyhow::Result<Vec<Duration>> {
        let started = Instant::now();
        let recorder = &self.site.arena.recorder;
        let mut times = Vec::new();
        for (node, imap, uidvalidity) in &mut self.sessions {
            let mut failed = None;
            let shown = wait::promptly(OBSERVE + SLACK, || {
                let at = recorder.now_us();
                let looked = imap
                    .command("NOOP")
                    .and_then(|_| imap.uid_fetch("1:*", "(UID FLAGS BODY.PEEK[HEADER.FIELDS (X-Token)])"));
                let messages = match looked {
                    Ok(messages) => messages,
                    Err(failure) => {
                        failed = Some(failure);
                        return Some(());
                    }
                };
                let mut found = false;
                for one in messages {
                    let (Some(uid), Some(name)) = (one.uid(), one.body().and_then(token_of)) else {
                        continue;
                    };
                    let flags: Vec<String> = one.flags().unwrap_or_default().into_iter().collect();
                    found |= name == token && will_do(&flags);
                    let location =
                        UidLocation { mailbox: "INBOX".to_owned(), uidvalidity: *uidvalidity, uid };
                    recorder.record(
                        CLIENT,
                        ACCOUNT,
                        at,
                        Outcome::Ok,
                        Op::Met { token: name, place: location },
                    );
                }
                found.then_some(())
            });
            if let Some(failure) = failed {
                anyhow::bail!("a session at a{node}: {failure}");
            }
            shown.with_context(|| {
                format!(
                    "{token} was {what}, and a{node} does not show the change within {:?}",
                    OBSERVE + SLACK
                )
            })?;
            times.push(started.elapsed());
        }
        Ok(times)
    }
}

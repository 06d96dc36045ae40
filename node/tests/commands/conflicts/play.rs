//! Runs one conflict row with a dedicated user.

use std::time::Duration;

use testkit::socket::Endpoint;

use super::client::{Account, Client, ObservedUids, Watcher};
use crate::fixtures::node::{Node, TIMEOUT, eventually};
use crate::fixtures::old_server::Session;

const DATE: &str = "17-Jul-2019 02:44:25 -0700";

pub(super) struct Row {
    pub(super) name: &'static str,
    /// Lines of the form `actor: command; command`. A command is an IMAP command, `DELIVER subject`,
    /// `APPEND mailbox subject`, or `FILTER mailbox`, which files later deliveries into that mailbox.
    pub(super) script: &'static str,
}

impl Row {
    fn lines(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        let lines = self.script.lines().map(str::trim).filter(|line| !line.is_empty());
        lines.map(|line| line.split_once(": ").unwrap())
    }

    fn line(&self, who: &str) -> Option<&'static str> {
        self.lines().find(|line| line.0 == who).map(|line| line.1)
    }
}

pub(super) struct ConflictScenario {
    pub(super) row: &'static Row,
    pub(super) user: String,
    /// True if the script's sites a and b are swapped.
    is_mirrored: bool,
    /// The state of both sites when the partition began.
    before: Account,
    /// Two caching clients, which start at different sites.
    clients: [Client; 2],
    /// One watcher for each site, dropped when its session ends.
    watchers: Vec<Watcher>,
    sightings: ObservedUids,
}

impl ConflictScenario {
    /// Returns the normal and the mirrored scenario for a row.
    pub(super) fn both(number: usize, row: &'static Row) -> [Self; 2] {
        [false, true].map(|is_mirrored| Self {
            row,
            user: format!("row{number}{}@example.org", if is_mirrored { "ba" } else { "ab" }),
            is_mirrored,
            before: Account::default(),
            clients: [true, false].map(Client::new),
            watchers: Vec::new(),
            sightings: ObservedUids::default(),
        })
    }

    /// Runs the script's setup commands, waits for the sites to converge, and fills the clients' caches.
    pub(super) fn prepare(&mut self, sites: [&Node; 2]) {
        let Some(before) = self.row.line("before") else { return };
        let mut session = self.session(sites[0]);
        self.perform(&mut session, sites[0], before);
        self.before = self.converge(sites, None);
        for (client, site) in self.clients.iter_mut().zip(sites) {
            client.resync(&imap(site), &self.user, &mut self.sightings).unwrap();
        }
    }

    /// Runs each site's commands during the partition. The clients then visit both sites.
    pub(super) fn diverge(&mut self, sites: [&Node; 2]) {
        let mut sessions = sites.map(|site| self.session(site));
        self.watchers = sites.iter().map(|site| Watcher::begin(&imap(site), &self.user)).collect();
        for (who, what) in self.row.lines() {
            let at = match who {
                "before" | "conflict" | "notice" | "then" => continue,
                "clients" => {
                    self.roam(sites).unwrap();
                    continue;
                }
                "a" => usize::from(self.is_mirrored),
                "b" => usize::from(!self.is_mirrored),
                _ => panic!("{who} is nobody"),
            };
            self.perform(&mut sessions[at], sites[at], what);
            // Timestamps have millisecond resolution, so make sure that the next step is later.
            std::thread::sleep(Duration::from_millis(2));
        }
        self.roam(sites).unwrap();
    }

    fn roam(&mut self, [a, b]: [&Node; 2]) -> Result<(), String> {
        for (client, sites) in self.clients.iter_mut().zip([[a, b], [b, a]]) {
            for site in sites {
                client.resync(&imap(site), &self.user, &mut self.sightings)?;
            }
        }
        Ok(())
    }

    /// Checks that both sites reach the expected state, and that caching clients see the same as fresh ones.
    pub(super) fn check_merge(&mut self, sites: [&Node; 2]) {
        // Clients connect while the merge is in progress, so mailboxes may disappear and errors are expected.
        let _ = self.roam(sites);
        // Each client starts at the site that it visited last.
        for (number, at) in [(0, 1), (0, 0), (1, 0), (1, 1)] {
            loop {
                let shown = self.converge(sites, self.row.line("then"));
                let client = &mut self.clients[number];
                let looked = client.resync(&imap(sites[at]), &self.user, &mut self.sightings);
                self.watchers.retain_mut(Watcher::poll);
                let all_know = self.watchers.iter().all(|watcher| watcher.matches(&shown));
                if looked.is_ok() && client.knows == shown && all_know {
                    break;
                }
                let knows = client.knows.clone();
                // A mismatch is a failure unless the account changed in the meantime.
                let is_same = self.converge(sites, self.row.line("then")) == shown;
                let (more, less) = (knows.difference(&shown), shown.difference(&knows));
                assert!(
                    !is_same,
                    "client {number} at site {at}: {looked:?}\nhas too much: {more:?}\nlacks: {less:?}\nwatchers know: {all_know}"
                );
            }
        }
        let noticed = self.clients[1].knows.invalidated_since(&self.before).join(", ");
        assert_eq!(noticed, self.row.line("notice").unwrap_or_default(), "what clients notice");
        self.check_conflicts(sites);
    }

    /// Checks that both sites report the expected conflict exactly once.
    fn check_conflicts(&self, sites: [&Node; 2]) {
        let wanted: Vec<u64> =
            self.row.line("conflict").map(|row| row.parse().unwrap()).into_iter().collect();
        for site in sites {
            let output = eventually("what one site noticed is known at both", || {
                let output = site.roost(&["replication", "conflicts", "--json", &self.user]).json();
                (output["conflicts"].as_array().unwrap().len() >= wanted.len()).then_some(output)
            });
            let rows =
                output["conflicts"].as_array().unwrap().iter().map(|conflict| conflict["row"].as_u64());
            assert!(rows.eq(wanted.iter().copied().map(Some)), "wanted {wanted:?}: {output:#}");
        }
    }

    /// Waits until both sites show the same account, which must match `wanted` if that is given.
    fn converge(&mut self, sites: [&Node; 2], wanted: Option<&str>) -> Account {
        let mut last = None;
        let converged = testkit::wait::until_every(Duration::from_millis(50), TIMEOUT, || {
            self.watchers.retain_mut(Watcher::poll);
            let [a, b] = sites.map(|site| {
                let mut client = Client::new(false);
                client.resync(&imap(site), &self.user, &mut self.sightings).map(|()| client.knows)
            });
            if let (Ok(a), Ok(b)) = (&a, &b)
                && a == b
                && wanted.is_none_or(|wanted| a.to_string() == wanted)
            {
                return Some(a.clone());
            }
            last = Some([a, b]);
            None
        });

        converged.unwrap_or_else(|| {
            let [a, b] = last.unwrap().map(Result::unwrap);
            let (only_a, only_b) = (a.difference(&b), b.difference(&a));
            panic!("wanted {wanted:?}\nat a {a}\nat b {b}\nonly at a {only_a:?}\nonly at b {only_b:?}");
        })
    }

    fn session(&self, site: &Node) -> Session {
        Session::login_as(&imap(site), &self.user)
    }

    fn perform(&self, session: &mut Session, site: &Node, commands: &str) {
        for command in commands.split("; ") {
            let (verb, rest) = command.split_once(' ').unwrap_or((command, ""));
            match verb {
                "DELIVER" => {
                    let reply = site.deliver_to(&self.user, rest);
                    assert!(reply.starts_with("250 "), "{reply}");
                }
                "APPEND" => {
                    let (mailbox, subject) = rest.rsplit_once(' ').unwrap();
                    session.append(mailbox, "", DATE, &format!("Subject: {subject}\r\n\r\nhello\r\n"));
                }
                "FILTER" => {
                    let script = format!("require \"fileinto\"; fileinto \"{rest}\";");
                    let put = ["sieve", "put", &self.user, "rules", "--activate"];
                    site.roost_with(&put, script.as_bytes()).ok();
                }
                _ => drop(session.request(command)),
            }
        }
    }
}

fn imap(site: &Node) -> Endpoint {
    Endpoint::Unix(site.path("run/imap"))
}

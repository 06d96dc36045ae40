//! A caching IMAP client that uses QRESYNC to fetch only what it lacks from each site (RFC 7162 §3.2.5).

use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter};

use testkit::socket::Endpoint;

use crate::fixtures::old_server::{Session, between, number_after};

/// A client's cached view of an account.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Account {
    /// `None` for a `\Noselect` name, which exists only as a parent.
    mailboxes: BTreeMap<String, Option<Mailbox>>,
    subscribed: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Mailbox {
    /// The MAILBOXID, which survives a rename (RFC 8474 §4).
    id: String,
    uid_validity: u32,
    messages: BTreeMap<u32, Message>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Message {
    subject: String,
    /// INTERNALDATE and EMAILID.
    origin: String,
    flags: String,
}

/// The immutable attributes of every message that any client has seen at any site, by mailbox name,
/// UIDVALIDITY and UID. Detects a UID that names two messages.
#[derive(Debug, Default)]
pub(super) struct ObservedUids(BTreeMap<(String, u32, u32), [String; 2]>);

/// The UIDNEXT and HIGHESTMODSEQ that a client last received for a mailbox, from any site.
#[derive(Clone, Copy)]
struct ResyncPoint {
    uid_next: u32,
    modseq: u64,
}

pub(super) struct Client {
    pub(super) knows: Account,
    resync_points: BTreeMap<String, ResyncPoint>,
    /// True if the client sends QRESYNC's optional list of known UIDs. The server then reports no other UIDs,
    /// so the client fetches new messages starting at the last UIDNEXT it received. That value differs
    /// between partitioned sites.
    sends_uids: bool,
}

impl Client {
    /// Creates a client with an empty cache.
    pub(super) fn new(sends_uids: bool) -> Self {
        Self { knows: Account::default(), resync_points: BTreeMap::new(), sends_uids }
    }

    /// Updates the cache from one site, without fetching cached messages again. Fails if a mailbox disappears
    /// meanwhile.
    pub(super) fn resync(
        &mut self,
        address: &Endpoint,
        user: &str,
        sightings: &mut ObservedUids,
    ) -> Result<(), String> {
        // A site defers the login while a new account is still arriving.
        let mut session = Session::try_login(address, user, "secret")?;
        session.request("ENABLE QRESYNC");
        let listed = names(&session.request("LIST \"\" \"*\""));
        let subscribed = names(&session.request("LSUB \"\" \"*\""));
        self.knows.subscribed = subscribed.into_iter().map(|(name, _)| name).collect();
        self.knows.mailboxes.retain(|name, _| listed.iter().any(|(listed, _)| listed == name));
        for (name, is_mailbox) in listed {
            let mailbox = if is_mailbox { Some(self.open(&mut session, &name, sightings)?) } else { None };
            self.knows.mailboxes.insert(name, mailbox);
        }
        Ok(())
    }

    fn open(
        &mut self,
        session: &mut Session,
        name: &str,
        sightings: &mut ObservedUids,
    ) -> Result<Mailbox, String> {
        let mut known = self.knows.mailboxes.get(name).cloned().flatten().unwrap_or_default();
        let before = self.resync_points.get(name).copied().filter(|_| known.uid_validity > 0);
        let resync = before.map_or("CONDSTORE".to_owned(), |ResyncPoint { modseq, .. }| {
            let uids: Vec<_> = known.messages.keys().map(u32::to_string).collect();
            let uids = if self.sends_uids && !uids.is_empty() {
                " ".to_owned() + &uids.join(",")
            } else {
                String::new()
            };
            format!("QRESYNC ({} {modseq}{uids})", known.uid_validity)
        });
        let output = session.try_request(&format!("SELECT \"{name}\" ({resync})"))?;
        let uid_validity = number_after(&output, "[UIDVALIDITY ");
        let before = before.filter(|_| uid_validity == known.uid_validity);
        if before.is_none() {
            known = Mailbox { uid_validity, ..Mailbox::default() };
        }
        known.id = between(&output, "[MAILBOXID (", ")").to_owned();
        let mut update = known.apply_updates(&output);
        let next = before.map_or(1, |point| point.uid_next);
        if before.is_none() || self.sends_uids {
            update.push(format!("{next}:*"));
        }
        if !update.is_empty() {
            let wanted = "(UID FLAGS INTERNALDATE EMAILID BODY.PEEK[HEADER.FIELDS (SUBJECT)])";
            known.apply_fetch(&session.try_request(&format!("UID FETCH {} {wanted}", update.join(",")))?);
        }
        let point = ResyncPoint {
            uid_next: number_after(&output, "[UIDNEXT "),
            modseq: between(&output, "[HIGHESTMODSEQ ", "]").parse().unwrap(),
        };
        self.resync_points.insert(name.to_owned(), point);
        for (uid, message) in &known.messages {
            sightings.record((name.to_owned(), uid_validity, *uid), message);
        }
        Ok(known)
    }
}

/// Parses LIST or LSUB responses into names, each with whether it is selectable.
fn names(listed: &str) -> Vec<(String, bool)> {
    let lines = listed.lines().filter(|line| line.starts_with("* L"));
    let name = |line: &str| line.split_once(") \"/\" ").unwrap().1.trim().trim_matches('"').to_owned();
    lines.map(|line| (name(line), !line.contains("\\Noselect"))).collect()
}

/// A client that keeps INBOX selected and tracks sequence numbers from untagged responses.
pub(super) struct Watcher {
    session: Session,
    /// UIDs by sequence number. `None` if not fetched yet.
    uids: Vec<Option<u32>>,
}

impl Watcher {
    pub(super) fn begin(address: &Endpoint, user: &str) -> Self {
        let mut watcher = Self { session: Session::login_as(address, user), uids: Vec::new() };
        assert!(watcher.run("SELECT INBOX") && watcher.poll());
        watcher
    }

    /// Polls for updates. Returns `false` if the session ended because INBOX was renumbered.
    pub(super) fn poll(&mut self) -> bool {
        let mut goes_on = self.run("NOOP");
        while goes_on && self.uids.contains(&None) {
            goes_on = self.run("FETCH 1:* (UID)");
        }
        goes_on
    }

    /// True if the watcher has the same UIDs as the INBOX of `account`.
    pub(super) fn matches(&self, account: &Account) -> bool {
        let uids = self.uids.iter().copied().flatten();
        account.mailboxes["INBOX"].as_ref().is_some_and(|inbox| inbox.messages.keys().copied().eq(uids))
    }

    fn run(&mut self, command: &str) -> bool {
        let output = match self.session.try_request(command) {
            Ok(output) => output,
            Err(why) => {
                assert!(why.contains("renumbered"), "{why}");
                return false;
            }
        };
        for line in output.lines().filter_map(|line| line.strip_prefix("* ")) {
            let Some((Ok(number), reply)) =
                line.split_once(' ').map(|(word, reply)| (word.parse::<usize>(), reply))
            else {
                continue;
            };
            if reply.starts_with("EXISTS") {
                assert!(number >= self.uids.len(), "{output}");
                self.uids.resize(number, None);
            } else if reply.starts_with("EXPUNGE") {
                self.uids.remove(number - 1);
            } else if reply.starts_with("FETCH") && reply.contains("UID ") {
                let uid = number_after(reply, "UID ");
                let known = self.uids[number - 1].replace(uid);
                assert!(known.is_none_or(|known| known == uid), "{known:?} is another message now: {output}");
            }
        }
        true
    }
}

impl Mailbox {
    /// Applies VANISHED and FETCH responses, and returns the UIDs that are not cached yet.
    fn apply_updates(&mut self, output: &str) -> Vec<String> {
        let mut update = Vec::new();
        for line in output.lines() {
            if let Some(vanished) = line.strip_prefix("* VANISHED (EARLIER) ") {
                for range in vanished.trim().split(',') {
                    let (first, last) = range.split_once(':').unwrap_or((range, range));
                    let range = first.parse().unwrap()..=last.parse().unwrap();
                    self.messages.retain(|uid, _| !range.contains(uid));
                }
            } else if line.contains(" FETCH (") {
                let uid = number_after(line, "UID ");
                match self.messages.get_mut(&uid) {
                    Some(message) => message.flags = flags_in(line),
                    None => update.push(uid.to_string()),
                }
            }
        }
        update
    }

    fn apply_fetch(&mut self, output: &str) {
        let mut line = "";
        for next in output.lines() {
            if next.contains(" FETCH (") {
                line = next;
            } else if let Some(subject) = next.strip_prefix("Subject: ") {
                let origin = between(line, "INTERNALDATE ", "BODY[").to_owned();
                let message = Message { subject: subject.trim().to_owned(), origin, flags: flags_in(line) };
                self.messages.insert(number_after(line, "UID "), message);
            }
        }
    }
}

/// Returns the flags in sorted order, without the session-specific `\Recent`.
fn flags_in(line: &str) -> String {
    let mut flags: Vec<_> =
        between(line, "FLAGS (", ")").split_whitespace().filter(|flag| *flag != "\\Recent").collect();
    flags.sort_unstable();
    flags.join(" ")
}

impl ObservedUids {
    fn record(&mut self, at: (String, u32, u32), message: &Message) {
        let message = [message.subject.clone(), message.origin.clone()];
        let known = self.0.entry(at.clone()).or_insert_with(|| message.clone());
        assert_eq!(*known, message, "{at:?} names two messages");
    }
}

impl Account {
    /// Returns the number of messages in a mailbox, or `None` if there is no such mailbox.
    pub(super) fn count(&self, name: &str) -> Option<usize> {
        self.mailboxes.get(name)?.as_ref().map(|mailbox| mailbox.messages.len())
    }

    pub(super) fn uids(&self, name: &str) -> Vec<u32> {
        let mailbox = self.mailboxes.get(name).cloned().flatten().unwrap_or_default();
        mailbox.messages.into_keys().collect()
    }

    /// Describes, for each mailbox, what this view has and `other` lacks.
    pub(super) fn difference(&self, other: &Self) -> Vec<String> {
        let beyond = |(name, mailbox): (&String, &Option<Mailbox>)| {
            let known = other.mailboxes.get(name).cloned().flatten().unwrap_or_default();
            let mailbox = mailbox.clone().unwrap_or_default();
            let is_new = |(uid, message): &(u32, Message)| known.messages.get(uid) != Some(message);
            let messages: Vec<_> = mailbox.messages.into_iter().filter(is_new).collect();
            let (own, others) = ((mailbox.id, mailbox.uid_validity), (known.id, known.uid_validity));
            (own != others || !messages.is_empty()).then(|| format!("{name} {own:?}: {messages:?}"))
        };
        self.mailboxes.iter().filter_map(beyond).collect()
    }

    /// Describes the changes that invalidate a cache of `before`, using the old mailbox names.
    pub(super) fn invalidated_since(&self, before: &Self) -> Vec<String> {
        let lost = |(name, known): (&String, &Option<Mailbox>)| {
            let known = known.as_ref()?;
            let Some(mailbox) = self.mailboxes.values().flatten().find(|mailbox| mailbox.id == known.id)
            else {
                return Some(format!("{name} is gone"));
            };
            if mailbox.uid_validity != known.uid_validity {
                return Some(format!("{name} has another UIDVALIDITY"));
            }
            let is_renumbered = |(uid, message): (&u32, &Message)| {
                !mailbox.messages.contains_key(uid)
                    && mailbox.messages.values().any(|other| other.origin == message.origin)
            };
            known.messages.iter().any(is_renumbered).then(|| format!("{name} has other UIDs"))
        };
        before.mailboxes.iter().filter_map(lost).collect()
    }
}

/// Formats only what a user sees (mailboxes, subjects and flags), as in `INBOX: one \Seen, 2 two | M`.
impl Display for Account {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let mailbox = |(name, mailbox): (&String, &Option<Mailbox>)| {
            // Drop the suffix after the tilde, which is derived from the mailbox's ID.
            let name = name.split('/').map(|level| match level.split_once('~') {
                Some((level, _)) => format!("{level}~"),
                None => level.to_owned(),
            });
            let name = name.collect::<Vec<_>>().join("/");
            let Some(mailbox) = mailbox else { return format!("{name} is none") };
            let mut counts: BTreeMap<String, usize> = BTreeMap::new();
            for Message { subject, flags, .. } in mailbox.messages.values() {
                *counts.entry(format!("{subject} {flags}").trim().to_owned()).or_default() += 1;
            }
            let messages = counts.into_iter().map(|(message, count)| match count {
                1 => message,
                _ => format!("{count} {message}"),
            });
            let messages = messages.collect::<Vec<_>>().join(", ");
            if messages.is_empty() { name } else { format!("{name}: {messages}") }
        };
        let mailboxes = self.mailboxes.iter().map(mailbox);
        let subscribed = self.subscribed.iter().map(|name| format!("{name} is subscribed"));
        f.write_str(&mailboxes.chain(subscribed).collect::<Vec<_>>().join(" | "))
    }
}

//! The MTAs and mail clients. One works at each site in the background, and the operator's actions add visits at the
//! moments that matter. They work during each action, half of the time for the person whom it concerns. An action keeps
//! them only from a person whose mailboxes it compares, or from a site that the manual closes to clients.
//!
//! A refusal or a broken connection is no violation here, unless the verdict denies it. Every message that a client sees is checked against the model.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use parking_lot::Mutex;
use testkit::client::Failure;
use testkit::client::imap::{Imap, quoted};
use testkit::client::jmap_cache::JmapCache;
use testkit::client::lmtp::Lmtp;
use testkit::wait;

use super::journal::Journal;
use super::model::{MessageId, Model, Person, PersonId, address, password};
use super::shelf::{Filing, Shelf};
use super::site::{PATIENCE, Ports, SITE_NAMES, SITES, SiteId};
use crate::checker::verdict::{Request, RequestKind, VerdictChecker};
use crate::external::equals_ignoring_trace;
use crate::rng::SeedRng;

pub(super) const FOLDER: &str = "Projects";
/// Each line of a message has its number after this.
pub(super) const TEXT_PREFIX: &str = "This is message ";
pub(super) const THINK_TIME: Duration = Duration::from_millis(100);
/// The tasks that follow the start of a command or of a site without a pause.
const RUSH_TASKS: usize = 6;

/// Makes the background clients hurry. Most commands would otherwise end while they think.
#[derive(Clone, Default)]
pub(super) struct Rush(Arc<AtomicUsize>);

impl Rush {
    pub(super) fn begin(&self) {
        self.0.store(RUSH_TASKS, Ordering::Relaxed);
    }

    pub(super) fn wait_for_end(&self) {
        wait::promptly(PATIENCE, || (self.0.load(Ordering::Relaxed) == 0).then_some(()));
    }

    fn think(&self) {
        let take_task =
            || self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).ok();
        wait::promptly(THINK_TIME, take_task);
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Task {
    Deliver,
    DeliverToAlias,
    /// To [`FOLDER`].
    Append,
    /// From INBOX to [`FOLDER`].
    Move,
    Expunge,
    Read,
    /// Brings the person's JMAP cache up to date, and reads their own and shared mail.
    SyncByJmap,
    /// Imports a message into INBOX, and moves it to [`FOLDER`] if that exists.
    FileByJmap,
    /// Works on the person's [`Shelf`] at the site.
    File(Filing),
}

const TASKS: [Task; 14] = [
    Task::Deliver,
    Task::Deliver,
    Task::DeliverToAlias,
    Task::Append,
    Task::Move,
    Task::Expunge,
    Task::Read,
    Task::SyncByJmap,
    Task::FileByJmap,
    Task::File(Filing::Add),
    Task::File(Filing::Add),
    Task::File(Filing::Move),
    Task::File(Filing::Replace),
    Task::File(Filing::Delete),
];

const STANDBY_TASKS: [Task; 4] = [Task::Deliver, Task::DeliverToAlias, Task::Read, Task::SyncByJmap];

/// A mailbox as a client caches it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Mailbox {
    pub(super) uid_validity: u32,
    pub(super) messages: BTreeMap<u32, MessageId>,
}

pub(super) type Mailboxes = BTreeMap<String, Mailbox>;

pub(super) struct Clients {
    pub(super) model: Mutex<Model>,
    /// Each person has one JMAP client, which uses both sites.
    pub(super) caches: Mutex<BTreeMap<PersonId, JmapCache>>,
    /// The shelves of each site.
    shelves: [Mutex<BTreeMap<PersonId, Shelf>>; 2],
    ports: [Vec<Ports>; 2],
    verdicts: VerdictChecker,
    connections: AtomicUsize,
    tasks_tried: AtomicUsize,
    /// Lock it before `model`.
    background: Mutex<Background>,
    journal: Journal,
}

/// What the background clients leave alone.
#[derive(Default)]
struct Spared {
    sites: Vec<SiteId>,
    people: Vec<PersonId>,
}

impl Spared {
    fn covers(&self, site: SiteId, person: PersonId) -> bool {
        self.sites.contains(&site) || self.people.contains(&person)
    }
}

#[derive(Default)]
struct Background {
    spared: Spared,
    /// The person whom the present action concerns.
    focus: Option<PersonId>,
    /// The person for whom each site's client is working.
    serving: [Option<PersonId>; 2],
    violation: Option<anyhow::Error>,
}

impl Clients {
    /// The background clients work until the result is dropped.
    pub(super) fn start(
        seed: u64,
        model: Model,
        ports: [Vec<Ports>; 2],
        verdicts: VerdictChecker,
        rush: &Rush,
        standby: Option<SiteId>,
        journal: Journal,
    ) -> Arc<Self> {
        let clients = Arc::new(Self {
            model: Mutex::new(model),
            caches: Mutex::default(),
            shelves: Default::default(),
            ports,
            verdicts,
            connections: AtomicUsize::new(0),
            tasks_tried: AtomicUsize::new(0),
            background: Mutex::default(),
            journal,
        });

        for site in SITES {
            let clients = Arc::downgrade(&clients);
            let mut rng = SeedRng::substream(seed, 1 + site as u64);
            // Many refused changes would keep a standby's verdict unwell for half a minute.
            let (tasks, rush) = if standby == Some(site) {
                (&STANDBY_TASKS[..], Rush::default())
            } else {
                (&TASKS[..], rush.clone())
            };
            std::thread::spawn(move || {
                while Weak::upgrade(&clients).map(|clients| clients.work(site, tasks, &mut rng)).is_some() {
                    rush.think();
                }
            });
        }
        clients
    }

    fn work(&self, site: SiteId, tasks: &[Task], rng: &mut SeedRng) {
        let mut background = self.background.lock();
        let mut users = self.users_at(site);
        users.retain(|user| !background.spared.covers(site, user.id));
        let focus = users.iter().find(|user| background.focus == Some(user.id) && rng.once_in(2));
        let Some(person) = focus.or_else(|| rng.pick(&users)) else { return };
        background.serving[site] = Some(person.id);
        drop(background);

        let outcome = self.visit(site, person, tasks[rng.index(tasks.len())]);

        let mut background = self.background.lock();
        background.serving[site] = None;
        if let Err(violation) = outcome {
            background.violation.get_or_insert(violation);
        }
    }

    pub(super) fn users_at(&self, site: SiteId) -> Vec<Person> {
        self.model.lock().people.iter().filter(|person| person.is_user_at(site)).cloned().collect()
    }

    /// Fails if a background client has seen a violation.
    pub(super) fn check(&self) -> Result<()> {
        if let Some(violation) = self.verdicts.violations().pop() {
            bail!(violation);
        }
        self.background.lock().violation.take().map_or(Ok(()), Err)
    }

    pub(super) fn pause(&self) -> Result<()> {
        self.work_except(&SITES, &[])
    }

    /// Lets the background clients work, but not at these sites nor for these people. Waits for such sessions to end.
    pub(super) fn work_except(&self, sites: &[SiteId], people: &[PersonId]) -> Result<()> {
        let spared = || Spared { sites: sites.to_vec(), people: people.to_vec() };
        self.background.lock().spared = spared();
        self.wait_for_each(&spared())
    }

    pub(super) fn resume(&self) {
        self.background.lock().spared = Spared::default();
    }

    pub(super) fn focus_on(&self, person: Option<PersonId>) {
        self.background.lock().focus = person;
    }

    pub(super) fn tasks_tried(&self) -> usize {
        self.tasks_tried.load(Ordering::Relaxed)
    }

    /// Waits for the end of the person's current sessions.
    pub(super) fn wait_for(&self, person: PersonId) -> Result<()> {
        self.wait_for_each(&Spared { sites: Vec::new(), people: vec![person] })
    }

    fn wait_for_each(&self, spared: &Spared) -> Result<()> {
        for site in SITES {
            let is_done =
                || self.background.lock().serving[site].is_none_or(|person| !spared.covers(site, person));
            let done = wait::promptly(PATIENCE, || is_done().then_some(()));
            done.with_context(|| format!("a client gets no answer from {}", SITE_NAMES[site]))?;
        }
        self.check()
    }

    /// Tries a task once, and fails only for a violation.
    pub(super) fn visit(&self, site: SiteId, person: &Person, task: Task) -> Result<()> {
        match self.perform(site, person, task) {
            Err(error) if is_refusal(&error) => Ok(()),
            outcome => outcome,
        }
    }

    /// Repeats a task until it succeeds.
    pub(super) fn insist(&self, site: SiteId, person: &Person, task: Task) -> Result<()> {
        until_served(site, person, || self.perform(site, person, task))
    }

    /// Tries a task once, and fails for a refusal too.
    pub(super) fn perform(&self, site: SiteId, person: &Person, task: Task) -> Result<()> {
        let began = Instant::now();
        let outcome = match task {
            Task::Deliver => self.deliver(site, person.id, &person.name),
            Task::DeliverToAlias => {
                self.deliver(site, person.id, person.alias.as_ref().unwrap_or(&person.name))
            }
            Task::Append => self.append(site, person),
            Task::Move => self.move_newest(site, person),
            Task::Expunge => self.expunge_oldest(site, person),
            Task::Read => self.read(site, person),
            Task::SyncByJmap => self.sync_by_jmap(site, person),
            Task::FileByJmap => self.file_by_jmap(site, person),
            Task::File(filing) => {
                let mut shelves = self.shelves[site].lock();
                let new = || Shelf::new(&format!("{}{}", person.id, SITE_NAMES[site]));
                shelves.entry(person.id).or_insert_with(new).file(self, site, person, filing)
            }
        };
        self.tasks_tried.fetch_add(1, Ordering::Relaxed);

        let is_delivery = matches!(task, Task::Deliver | Task::DeliverToAlias);
        let kind = if is_delivery { RequestKind::Delivery } else { RequestKind::Session };
        let failure = outcome.as_ref().err().and_then(|error| error.downcast_ref());
        self.verdicts.note(&Request { site, user: person.address(), kind }, began, failure);

        let result =
            outcome.as_ref().map_or_else(|error| format!("{error:#}"), |messages| format!("{messages:?}"));
        let Person { id, name, .. } = person;
        self.journal.note(format_args!("{}: person {id} ({name}): {task:?}: {result}", SITE_NAMES[site]));
        outcome.map(drop)
    }

    pub(super) fn next_node(&self, site: SiteId) -> Ports {
        let nodes = &self.ports[site];
        nodes[self.connections.fetch_add(1, Ordering::Relaxed) % nodes.len()]
    }

    pub(super) fn login(&self, site: SiteId, person: &Person) -> Result<Imap> {
        Ok(Imap::login(self.next_node(site).imap, &person.address(), &password(person.id), PATIENCE)?)
    }

    fn deliver(&self, site: SiteId, person: PersonId, name: &str) -> Result<BTreeSet<MessageId>> {
        let mut lmtp = Lmtp::connect(self.next_node(site).lmtp, PATIENCE)?;
        let message = self.model.lock().new_message(person, site);

        for reply in lmtp.deliver("sender@example.com", &[&address(name)], text(message).as_bytes())? {
            reply?;
        }
        self.model.lock().acknowledge(message)?;
        Ok([message].into())
    }

    fn append(&self, site: SiteId, person: &Person) -> Result<BTreeSet<MessageId>> {
        let mut imap = self.login(site, person)?;
        create_folder(&mut imap, FOLDER)?;

        let message = self.model.lock().new_message(person.id, site);
        imap.append(FOLDER, "", text(message).as_bytes())?;
        self.model.lock().acknowledge(message)?;
        Ok([message].into())
    }

    fn move_newest(&self, site: SiteId, person: &Person) -> Result<BTreeSet<MessageId>> {
        let mut imap = self.login(site, person)?;
        create_folder(&mut imap, FOLDER)?;
        imap.select("INBOX")?;

        let Some((uid, message)) = self.fetch(&mut imap, site, person)?.pop_last() else {
            return Ok([].into());
        };
        imap.uid_move(uid, FOLDER)?;
        Ok([message].into())
    }

    fn expunge_oldest(&self, site: SiteId, person: &Person) -> Result<BTreeSet<MessageId>> {
        let mut imap = self.login(site, person)?;
        imap.select("INBOX")?;

        let Some((uid, message)) = self.fetch(&mut imap, site, person)?.pop_first() else {
            return Ok([].into());
        };
        imap.command(&format!("UID STORE {uid} +FLAGS.SILENT (\\Deleted)"))?;
        self.model.lock().messages[message].is_removed = true;
        imap.command(&format!("UID EXPUNGE {uid}"))?;
        Ok([message].into())
    }

    /// Returns the mail in the person's own mailboxes. Also tries the shares and app passwords of other people.
    pub(super) fn read(&self, site: SiteId, person: &Person) -> Result<BTreeSet<MessageId>> {
        let mut imap = self.login(site, person)?;
        let mailboxes = self.own_mailboxes(&mut imap, site, person)?;
        let found = mailboxes.into_values().flat_map(|mailbox| mailbox.messages.into_values()).collect();

        let people = self.model.lock().people.clone();
        for stranger in people.iter().filter(|stranger| stranger.id != person.id) {
            let examine = format!("EXAMINE \"shared/{}/INBOX\"", stranger.address());
            if !stranger.guests.is_empty() && imap.command(&examine).is_ok() {
                self.fetch(&mut imap, site, person)?;
            }

            if let Some(app_password) = &stranger.app_password
                && stranger.has_had(&person.name)
                && Imap::login(self.next_node(site).imap, &person.address(), app_password, PATIENCE).is_ok()
            {
                let site = SITE_NAMES[site];
                bail!("exposed: the app password of person {} opens {} at {site}", stranger.id, person.name);
            }
        }
        Ok(found)
    }

    /// Reads the person's own mailboxes as soon as the site serves them.
    pub(super) fn mailboxes(&self, site: SiteId, person: &Person) -> Result<Mailboxes> {
        until_served(site, person, || self.own_mailboxes(&mut self.login(site, person)?, site, person))
    }

    fn own_mailboxes(&self, imap: &mut Imap, site: SiteId, person: &Person) -> Result<Mailboxes> {
        let mut mailboxes = Mailboxes::new();
        for name in imap.list()?.into_iter().filter(|name| !name.starts_with("shared/")) {
            let reply = imap.command(&format!("EXAMINE {}", quoted(&name)))?;
            let uid_validity =
                reply.code_number("UIDVALIDITY").context("EXAMINE gives no UIDVALIDITY")?.try_into()?;
            mailboxes.insert(name, Mailbox { uid_validity, messages: self.fetch(imap, site, person)? });
        }
        Ok(mailboxes)
    }

    /// Returns the messages of the selected mailbox by their UIDs.
    pub(super) fn fetch(
        &self,
        imap: &mut Imap,
        site: SiteId,
        reader: &Person,
    ) -> Result<BTreeMap<u32, MessageId>> {
        let mut found = BTreeMap::new();
        for fetched in imap.uid_fetch("1:*", "(BODY.PEEK[])")? {
            // A message that another session has just expunged may have no body.
            if let Some(uid) = fetched.uid()
                && let Some(body @ [_, ..]) = fetched.body()
            {
                let message = identify(body)?;
                self.model.lock().check_access(reader.id, site, message)?;
                found.insert(uid, message);
            }
        }
        Ok(found)
    }
}

pub(super) fn until_served<T>(
    site: SiteId,
    person: &Person,
    mut attempt: impl FnMut() -> Result<T>,
) -> Result<T> {
    let outcome = wait::until(PATIENCE, || match attempt() {
        Err(error) if is_refusal(&error) => None,
        outcome => Some(outcome),
    });
    outcome.unwrap_or_else(|| {
        attempt().with_context(|| format!("{} does not serve {}", SITE_NAMES[site], person.name))
    })
}

pub(super) fn is_refusal(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(Failure::Refused(_) | Failure::Lost(_)))
}

pub(super) fn create_folder(imap: &mut Imap, name: &str) -> Result<(), Failure> {
    match imap.command(&format!("CREATE {name}")) {
        Ok(_) | Err(Failure::Refused(_)) => Ok(()),
        Err(failure) => Err(failure),
    }
}

pub(super) fn text(message: MessageId) -> String {
    let body = format!("{TEXT_PREFIX}{message}.\r\n").repeat(1 + message % 40);
    format!("Message-ID: <{message}@example.com>\r\nSubject: {message}\r\n\r\n{body}")
}

/// Fails unless `stored` is a whole message of this run.
pub(super) fn identify(stored: &[u8]) -> Result<MessageId> {
    let content = String::from_utf8_lossy(stored);
    let message = content.lines().find_map(|line| line.strip_prefix("Subject: ")?.parse().ok());
    let message = message.context("lost: a message is damaged beyond recognition")?;

    ensure!(equals_ignoring_trace(stored, text(message).as_bytes()), "lost: message {message} is damaged");
    Ok(message)
}

//! The operator moves a user to another volume: first in the user database, then with `roost account relocate`.
//!
//! A person has too little mail for a move to last. So the home gets some documents, which must move with it, and the
//! rate is limited. A further batch of documents during a pass makes the next pass last too.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use testkit::process::chown_to_server;
use testkit::program::run_with;
use testkit::wait;

use super::old_state::check_kept;
use super::{Step, shell};
use crate::operator::clients::{Mailboxes, THINK_TIME, Task, is_refusal, until_served};
use crate::operator::model::{Account, Person};
use crate::operator::run::Run;
use crate::operator::shelf::{Filing, Shelf};
use crate::operator::site::{PATIENCE, Site, SiteId, create_empty};
use crate::operator::volumes::{Volume, entries};

const DOCUMENTS: &str = "documents";
const DOCUMENT_COUNT: u8 = 48;
/// Most moves get all of them. By then, Roost has not touched a folder that was filled before the move for two passes.
const BATCHES_MAX: u64 = 5;
const DOCUMENT_BYTES: usize = 32 << 10;
const RATE_MIB_PER_S: u32 = 1;
/// The start of the name under which a copy grows in the new home.
const STAGING_PREFIX: &str = "..roost-move-";
/// The copy itself is in this directory below it.
const STAGED: &str = "files";
/// An earlier account's files stay in such a directory until they expire, which the `space` check requires.
const DELETED_PREFIX: &str = "roost-deleted-";
/// The last steps of a move take milliseconds.
const WATCH_INTERVAL: Duration = Duration::from_micros(200);

/// When the owner is killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Moment {
    Copying,
    /// The first entry has left the staging directory.
    Switching,
    /// The first entry has left the old home.
    Removing,
}

pub(super) struct Home {
    path: PathBuf,
    is_in_store: bool,
}

impl Home {
    /// The directory that moves: the home, or the store around it.
    pub(super) fn directory(&self) -> PathBuf {
        self.path.parent().filter(|_| self.is_in_store).unwrap_or(&self.path).to_owned()
    }
}

pub(super) struct Move {
    pub(super) person: Person,
    pub(super) site: SiteId,
    pub(super) from: PathBuf,
    pub(super) to: PathBuf,
    /// The person's mailboxes before the move, if the background clients spare the person.
    seen: Option<Mailboxes>,
}

/// Whether the background clients work for the person during a move.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Load {
    Idle,
    Any,
}

/// The user gets mail all the time, and replaces a folder in one of the passes.
pub(super) fn relocate(run: &mut Run) -> Result<Step> {
    let Some(planned) = Move::plan(run)? else { return Ok(Step::NotApplicable) };
    let is_for_all = run.rng.once_in(3) && planned.seen.is_some();
    let line = relocate_line(&if is_for_all { "-A".to_owned() } else { planned.person.address() });

    let is_active = run.is_active(planned.site);
    let mut shelf = Shelf::new(&run.names.fresh());
    if is_active {
        for filing in [Filing::Add, Filing::Add, Filing::Move] {
            planned.file(run, &mut shelf, filing)?;
        }
    }
    let last_batch = if run.rng.once_in(2) { BATCHES_MAX - 1 } else { run.rng.below(BATCHES_MAX) };
    let mut batch = Some(0).filter(|_| is_active);

    let site = &run.sites[planned.site];
    let may_refuse = site.may_be_interrupted();
    thread::scope(|scope| {
        let moving = scope.spawn(|| site.roost(&line));
        while is_active && !moving.is_finished() {
            match run.clients.perform(planned.site, &planned.person, Task::Deliver) {
                Err(error) if may_refuse && is_refusal(&error) => {}
                delivery => delivery.context("moved: a delivery fails during the move")?,
            }

            match batch.filter(|batch| planned.is_copying(*batch)) {
                Some(copied) if copied == last_batch => {
                    planned.file(run, &mut shelf, Filing::Replace)?;
                    batch = None;
                }
                Some(copied) => {
                    write_documents(&planned.from, copied + 1)?;
                    batch = Some(copied + 1);
                }
                None => {}
            }
            thread::sleep(THINK_TIME);
        }
        moving.join().map_err(|_| anyhow!("the command's thread has panicked"))?
    })?;

    planned.check_done(run)
}

pub(super) fn relocate_with_kill(run: &mut Run) -> Result<Step> {
    run.wait_for_pending_site()?;
    let Some(planned) = Move::plan(run)? else { return Ok(Step::NotApplicable) };
    let moment = [Moment::Copying, Moment::Switching, Moment::Removing][run.rng.index(3)];

    planned.interrupt(run, moment)?;
    run.sites[planned.site].start()?;
    if run.rng.once_in(2) {
        planned.check_served(run)?;
    }

    run.sites[planned.site].roost(&format!("account relocate {}", planned.person.address()))?;
    planned.check_done(run)
}

impl Move {
    /// Picks a user and another volume.
    pub(super) fn choose(run: &mut Run, load: Load) -> Result<Option<Self>> {
        let site = run.pick_running_site();
        let Some(mut person) = pick_user(run, site) else { return Ok(None) };
        run.clients.focus_on(Some(person.id));

        let mut seen = None;
        if run.outage.is_none() && (run.rng.once_in(2) || !person.is_settled() || load == Load::Idle) {
            run.audit_and_spare(person.id)?;
            seen = Some(run.clients.mailboxes(site, &person)?);
        }
        run.clients.insist(site, &person, Task::Read)?;
        if shell::has_link(&run.sites[site], &person)? {
            run.clients.resume();
            return Ok(None);
        }
        let home = home_of(&run.sites[site], &person)?;
        let from = home.directory();

        let mut volumes = Volume::ALL.to_vec();
        volumes.retain(|volume| !from.starts_with(volume.path(&run.sites[site].dir)));
        person.volumes[site] = Some(volumes[run.rng.index(volumes.len())]);
        let to = Home { path: run.sites[site].listed_home_of(&person), ..home }.directory();
        Ok(Some(Self { person, site, from, to, seen }))
    }

    /// Changes the site's user database.
    pub(super) fn announce(&self, run: &Run) -> Result<()> {
        let Self { person, site, to, .. } = self;
        let what = format!("{} belongs in {}", person.name, to.display());
        run.edit_users(&what, |people| people[person.id].volumes[*site] = person.volumes[*site])
    }

    fn plan(run: &mut Run) -> Result<Option<Self>> {
        let Some(planned) = Self::choose(run, Load::Any)? else { return Ok(None) };
        create_empty(&planned.from.join(DOCUMENTS))?;
        write_documents(&planned.from, 0)?;

        planned.announce(run)?;
        planned.check_waiting(run)?;
        Ok(Some(planned))
    }

    fn file(&self, run: &Run, shelf: &mut Shelf, filing: Filing) -> Result<()> {
        let Self { person, site, .. } = self;
        let handled = until_served(*site, person, || shelf.file(&run.clients, *site, person, filing))?;
        run.sites[*site].note(&format!("{} works on a shelf: {filing:?}: {handled:?}", person.name));
        Ok(())
    }

    /// Whether a pass is in the first half of this batch of documents. It has listed them, and will not end soon.
    fn is_copying(&self, batch: u64) -> bool {
        let mut stagings = entries(&self.to);
        stagings.retain(|path| is_staging(path));
        let has_document = |number: &u8| {
            stagings.iter().any(|staging| document(&staging.join(STAGED), batch, *number).exists())
        };
        (1..=usize::from(DOCUMENT_COUNT / 2)).contains(&(0..DOCUMENT_COUNT).filter(has_document).count())
    }

    /// Starts the move, and kills the account's owner while mail arrives.
    fn interrupt(&self, run: &mut Run, moment: Moment) -> Result<()> {
        let clients = Arc::clone(&run.clients);
        let site = &mut run.sites[self.site];
        let owner = owner_of(site, &self.person)?;
        // A command at another node would wait for the next owner.
        site.console = owner;

        let line = relocate_line(&self.person.address());
        site.note(&format!("roost {line}, until it is {moment:?}"));
        let mut command = site.command(&line);
        let moving = thread::spawn(move || run_with(&mut command, b"", PATIENCE));
        let old_entries = entries(&self.from);

        let was_reached = thread::scope(|scope| {
            let deliveries = scope.spawn(|| {
                while !moving.is_finished() {
                    clients.visit(self.site, &self.person, Task::Deliver)?;
                    thread::sleep(THINK_TIME);
                }
                anyhow::Ok(())
            });

            let is_due = || moving.is_finished() || self.has_reached(moment, &old_entries);
            wait::until_every(WATCH_INTERVAL, PATIENCE, || is_due().then_some(()));
            let was_reached = self.has_reached(moment, &old_entries);
            site.kill(owner)?;

            deliveries.join().map_err(|_| anyhow!("a client has panicked"))??;
            anyhow::Ok(was_reached)
        })?;

        let output = moving.join().map_err(|_| anyhow!("the command's thread has panicked"))??;
        site.note(&format!("the command ends with {}", output.status));
        ensure!(was_reached, "moved: `roost {line}` was never {moment:?}: {}", output.combined_output());
        Ok(())
    }

    fn has_reached(&self, moment: Moment, old_entries: &[PathBuf]) -> bool {
        match moment {
            Moment::Copying => {
                entries(&self.to).iter().any(|path| is_staging(path) && !entries(path).is_empty())
            }
            Moment::Switching => {
                entries(&self.to).iter().any(|path| !is_staging(path) && !live_files(path).is_empty())
            }
            Moment::Removing => old_entries.iter().any(|path| !path.exists()),
        }
    }

    /// Neither the user database nor a dry run moves anything.
    fn check_waiting(&self, run: &Run) -> Result<()> {
        run.sites[self.site].roost(&format!("account relocate {} --dry-run", self.person.address()))?;
        self.check_served(run)?;

        let early = live_files(&self.to);
        ensure!(early.is_empty(), "moved: before the move, the new home has {early:?}");
        check_documents(&self.from)
    }

    pub(super) fn check_served(&self, run: &Run) -> Result<()> {
        let task = if run.is_active(self.site) { Task::Deliver } else { Task::Read };
        run.clients.insist(self.site, &self.person, task)?;
        self.seen.as_ref().map_or(Ok(()), |seen| check_kept(run, self.site, &self.person, seen))
    }

    pub(super) fn check_arrived(&self, run: &Run) -> Result<()> {
        self.check_served(run)?;
        let home = home_of(&run.sites[self.site], &self.person)?.directory();
        if home != self.to {
            let listed = run.sites[self.site].query(&format!("account list {}", self.person.address()))?;
            bail!("moved: the home and its store are not in {}: {listed}", self.to.display());
        }
        Ok(())
    }

    fn check_done(&self, run: &Run) -> Result<Step> {
        self.check_arrived(run)?;

        let mut left = live_files(&self.from);
        left.extend(entries(&self.to).into_iter().filter(|path| is_staging(path)));
        ensure!(left.is_empty(), "moved: the move has left {left:?}");

        check_documents(&self.to)?;
        fs::remove_dir_all(self.to.join(DOCUMENTS))?;
        run.clients.resume();
        Ok(Step::Taken)
    }
}

fn pick_user(run: &mut Run, site: SiteId) -> Option<Person> {
    let mut users = run.clients.users_at(site);
    users.retain(|person| person.account == Account::Live);
    if run.outage.is_some() {
        users.retain(|person| person.is_settled() && !person.needs_confirmation);
    }
    run.rng.pick(&users).cloned()
}

fn relocate_line(users: &str) -> String {
    format!("account relocate {users} --rate {RATE_MIB_PER_S}")
}

pub(super) fn home_of(site: &Site, person: &Person) -> Result<Home> {
    let listed = site.roost(&format!("account list {}", person.address()))?;
    let home = Path::new(listed[0]["home"].as_str().context("the account has no home")?);
    ensure!(home.starts_with(&site.dir), "{} is outside the site", home.display());

    let places = listed[0]["places"].as_array().into_iter().flatten();
    let mut paths = places.filter_map(|place| place["path"].as_str().map(Path::new));
    Ok(Home { path: home.to_owned(), is_in_store: paths.any(|path| Some(path) == home.parent()) })
}

fn owner_of(site: &Site, person: &Person) -> Result<usize> {
    if site.nodes().len() == 1 {
        return Ok(0);
    }

    let locks = site.roost(&format!("lock show {}", person.address()))?;
    let owner = site.nodes().iter().position(|node| locks[0]["owner_id"] == node.id);
    owner.with_context(|| format!("the account has no owner: {locks}"))
}

/// The files at or below a path, apart from those of deleted accounts.
fn live_files(path: &Path) -> Vec<PathBuf> {
    if is_deleted(path) {
        Vec::new()
    } else if path.is_file() {
        vec![path.to_owned()]
    } else {
        entries(path).iter().flat_map(|entry| live_files(entry)).collect()
    }
}

pub(super) fn is_deleted(path: &Path) -> bool {
    has_prefix(path, DELETED_PREFIX)
}

fn is_staging(path: &Path) -> bool {
    has_prefix(path, STAGING_PREFIX)
}

fn has_prefix(path: &Path, prefix: &str) -> bool {
    path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(prefix))
}

fn document(home: &Path, batch: u64, number: u8) -> PathBuf {
    home.join(DOCUMENTS).join(format!("{batch}-{number}"))
}

/// The documents get an old time, because a move copies a new file twice.
fn write_documents(home: &Path, batch: u64) -> Result<()> {
    for number in 0..DOCUMENT_COUNT {
        let path = document(home, batch, number);
        let mut file = File::create(&path).with_context(|| format!("cannot write in {}", home.display()))?;
        chown_to_server(&path)?;
        file.write_all(&vec![number; DOCUMENT_BYTES])?;
        file.set_modified(UNIX_EPOCH + Duration::from_secs(1))?;
    }
    Ok(())
}

fn check_documents(home: &Path) -> Result<()> {
    for number in 0..DOCUMENT_COUNT {
        let path = document(home, 0, number);
        let is_whole = fs::read(&path).is_ok_and(|content| content == vec![number; DOCUMENT_BYTES]);
        ensure!(is_whole, "moved: {} is missing or damaged", path.display());
    }
    Ok(())
}

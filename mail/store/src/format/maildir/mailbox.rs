//! One mailbox directory: which files it has, as we last saw or left them.
//!
//! Invariants
//! - `files` names what was true at the last look plus what we did since; of a large mailbox only some of it ([`super::unlisted`]). Whoever needs a file tries the name it
//!   has here, and looks again when it is gone: names change under us (maildir.md §3).
//! - A directory is to be listed when its mtime is not the one that the last listing, or our own last changes, left there;
//!   once more two seconds after a change was seen, for two changes of one moment have one mtime; and some time after changes
//!   of ours ([`confirmed_after`]), among which one of somebody else's can hide.
//! - The file server's clock is not compared with ours, but for mtimes of long ago.
//! - What hides behind a directory's time an NFSv3 client never sees by itself: it goes by that time, too. So such a look, and
//!   one by which messages are to be removed, has it read the names anew ([`Mailbox::stir`]).
//! - To tell our changes from others' costs two looks at the time of each directory that they are in, however many they
//!   are, and none in a small mailbox that nobody has looked at lately.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use model::MailboxName;
use nfs_compat::{Fs, Result};
use serde::{Deserialize, Serialize};

use super::filename::{self, Seen};
use super::keywords::Keywords;
use super::layout;
use super::unlisted::{KEPT, KEPT_FOR_NEIGHBOURS, Unlisted};

/// A change this close after another need not show in the directory's mtime.
const SAME_TICK: Duration = Duration::from_secs(2);
/// In which file servers count at most: 10 ms.
const BEYOND_A_TICK: Duration = Duration::from_millis(20);
/// More than a file server may round a time by, and less than passes before a look is due again.
const ROUNDED: Duration = Duration::from_secs(1);
/// No clock is this wrong: a directory that was changed before has no second change to come with the same mtime.
const LONG_AGO: Duration = Duration::from_secs(3600);
/// In a mailbox that nobody has looked at for so long, changes are not told apart: the next look lists it.
const UNWATCHED: Duration = Duration::from_secs(120);
/// But in one with so many files: to list those costs more than many looks at the time.
const LARGE_FILES: usize = 2000;

/// What somebody else did between our two looks at a directory's time passes for ours until it is listed again. To list many
/// files costs more, and is done later.
fn confirmed_after(files: usize) -> Duration {
    let more = Duration::from_millis(10).saturating_mul(u32::try_from(files).unwrap_or(u32::MAX));
    Duration::from_secs(10).saturating_add(more)
}

/// Where a file is, and the rest of its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Place {
    /// In `new`; else in `cur`.
    pub(super) fresh: bool,
    pub(super) suffix: Arc<str>,
    /// The suffix that we last wrote or told the owner of.
    pub(super) known: Option<Arc<str>>,
}

#[derive(Debug)]
pub(super) struct Mailbox {
    pub(super) name: MailboxName,
    pub(super) directory: PathBuf,
    pub(super) files: HashMap<Arc<str>, Place>,
    /// `None`: `files` has them all, if it was ever listed.
    pub(super) unlisted: Option<Unlisted>,
    pub(super) keeps_names_until: Option<SystemTime>,
    pub(super) keywords: Keywords,
    /// Of both directories; `None` before they were listed, and when they are to be.
    pub(super) scanned: Option<[Watch; 2]>,
    /// The last look, whether there was anything new or not.
    looked: Option<SystemTime>,
}

/// A directory in which messages lie.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    New,
    Cur,
}

impl Part {
    /// `new` before `cur`: a base seen in both was moved in between.
    const BOTH: [Self; 2] = [Self::New, Self::Cur];

    fn name(self) -> &'static str {
        match self {
            Self::New => "new",
            Self::Cur => "cur",
        }
    }
}

/// Whether a look at a directory would tell something new.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Due {
    Not,
    /// Something has changed.
    Changed,
    /// Something may have, without a trace.
    Hidden,
}

/// What is known of a directory by its mtime.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Watch {
    /// As the last listing and our own changes since left it; `None`: somebody else changed it, too.
    explained: Option<SystemTime>,
    /// As it was before the last listing.
    listed: SystemTime,
    /// When that was; in a large mailbox, when the first change of ours followed.
    at: SystemTime,
    /// We are changing it, and have not looked at its time since.
    changing: bool,
    /// No other change can have the time that was listed any more.
    is_settled: bool,
}

impl Watch {
    /// For a directory that is listed after its time was looked at.
    pub(super) fn listed(modified: SystemTime, at: SystemTime) -> Self {
        let is_settled = modified + LONG_AGO < at;
        Self { explained: Some(modified), listed: modified, at, changing: false, is_settled }
    }

    /// The same for one that was listed before with this time, and long enough ago.
    fn after(self, before: Option<Self>) -> Self {
        let is_second = before.is_some_and(|before| {
            before.listed == self.listed
                && before.explained == Some(self.listed)
                && has_passed(before.at, self.at, SAME_TICK)
        });
        Self { is_settled: self.is_settled || is_second, ..self }
    }

    /// Whether nobody has changed the directory since it was listed.
    pub(super) fn is_as_listed(&self, modified: SystemTime, now: SystemTime) -> bool {
        self.listed == modified && self.due(modified, now, 0, false) == Due::Not
    }

    fn due(&self, modified: SystemTime, now: SystemTime, files: usize, thorough: bool) -> Due {
        let is_ours = modified != self.listed;
        if self.changing || self.explained != Some(modified) || (is_ours && thorough) {
            return Due::Changed;
        }
        let is_hidden = match is_ours {
            true => has_passed(self.at, now, confirmed_after(files)),
            false => !self.is_settled && has_passed(self.at, now, SAME_TICK),
        };
        if is_hidden { Due::Hidden } else { Due::Not }
    }
}

impl Mailbox {
    pub(super) fn new(name: MailboxName, directory: PathBuf) -> Self {
        Self {
            name,
            directory,
            files: HashMap::new(),
            unlisted: None,
            keeps_names_until: None,
            keywords: Keywords::default(),
            scanned: None,
            looked: None,
        }
    }

    /// How many files it has, about.
    pub(super) fn count(&self) -> usize {
        self.unlisted.as_ref().map_or(self.files.len(), |unlisted| unlisted.count)
    }

    pub(super) fn tmp(&self, base: &str) -> PathBuf {
        self.directory.join("tmp").join(base)
    }

    pub(super) fn path_at(&self, base: &str, place: &Place) -> PathBuf {
        let part = if place.fresh { "new" } else { "cur" };
        self.directory.join(part).join(format!("{base}{}", place.suffix))
    }

    /// As the file server has it: an older one would hide a neighbour's change for a minute, and for good once a change
    /// of ours has followed it.
    fn modified(&self, fs: &dyn Fs, part: Part) -> Result<SystemTime> {
        Ok(fs.directory(&self.directory.join(part.name()))?.modified)
    }

    /// Gives the directories other times, so that every host reads their names anew. Returns those times: long past, so that
    /// no change to come can have them.
    pub(super) fn stir(&self, fs: &dyn Fs) -> Result<[SystemTime; 2]> {
        let stir = |part: Part| {
            let stirred = self.modified(fs, part)? + BEYOND_A_TICK;
            fs.set_modified(&self.directory.join(part.name()), stirred)?;
            // Some servers keep less than we give them. What is farther off is the time of somebody's change.
            let kept = self.modified(fs, part)?;
            let is_ours = kept.duration_since(stirred).unwrap_or_else(|before| before.duration()) < ROUNDED;
            Ok(if is_ours { kept } else { stirred })
        };
        Ok([stir(Part::New)?, stir(Part::Cur)?])
    }

    /// The directory of ours that a file lies in.
    fn part_of(&self, file: &Path) -> Option<Part> {
        let directory = file.parent()?;
        Part::BOTH.into_iter().find(|part| directory == self.directory.join(part.name()))
    }

    /// Before a change of ours to these names: if nothing else happened since the last look, it can be
    /// [explained](Self::explain) afterwards.
    pub(super) fn change(&mut self, fs: &dyn Fs, names: &[&Path], now: SystemTime) {
        let Some(mut watches) = self.scanned else { return };
        let is_large = self.unlisted.is_some() || self.files.len() >= LARGE_FILES;
        for part in names.iter().filter_map(|name| self.part_of(name)) {
            let watch = &mut watches[part as usize];
            if watch.changing || watch.explained.is_none() {
                continue;
            }
            let is_watched = is_large || self.looked.is_some_and(|looked| now < looked + UNWATCHED);
            let modified = is_watched.then(|| self.modified(fs, part).ok()).flatten();
            watch.explained = watch.explained.filter(|explained| modified == Some(*explained));
            watch.changing = watch.explained.is_some();
            if is_large && watch.explained == Some(watch.listed) {
                watch.at = now;
            }
        }
        self.scanned = Some(watches);
    }

    /// After changes of ours.
    pub(super) fn explain(&mut self, fs: &dyn Fs) {
        let Some(mut watches) = self.scanned else { return };
        for part in Part::BOTH {
            let watch = &mut watches[part as usize];
            if std::mem::take(&mut watch.changing) {
                watch.explained = self.modified(fs, part).ok();
            }
        }
        self.scanned = Some(watches);
    }

    /// Lists what other programs may have changed since the last look. `None`: nothing.
    pub(super) fn look(
        &mut self,
        fs: &dyn Fs,
        now: SystemTime,
        thorough: bool,
    ) -> Result<Option<Vec<Trouble>>> {
        self.looked = Some(now);
        let mut times = [self.modified(fs, Part::New)?, self.modified(fs, Part::Cur)?];
        let dues = Part::BOTH.map(|part| {
            let (watch, modified) =
                (self.scanned.map(|watches| watches[part as usize]), times[part as usize]);
            watch.map_or(Due::Changed, |watch| watch.due(modified, now, self.count(), thorough))
        });
        let mut due: Vec<Part> =
            Part::BOTH.into_iter().filter(|part| dues[*part as usize] != Due::Not).collect();
        let mut stirred = None;
        if dues.contains(&Due::Hidden) {
            // Where nobody can write, nothing has changed.
            match self.stir(fs) {
                Ok(times) => stirred = Some(times),
                Err(error) => tracing::debug!(%error, "names are read as this host remembers them"),
            }
            times = [self.modified(fs, Part::New)?, self.modified(fs, Part::Cur)?];
            due = Part::BOTH.to_vec();
        }
        if due.is_empty() {
            return Ok(None);
        }
        if self.unlisted.is_some() {
            due = Part::BOTH.to_vec();
        }
        let is_anothers = self.scanned.is_some() && dues.contains(&Due::Changed) && !thorough;
        let kept = if is_anothers { KEPT_FOR_NEIGHBOURS } else { KEPT };
        self.keeps_names_until = self.keeps_names_until.max(now.checked_add(kept));
        self.keywords.load(fs, &self.directory)?;
        let mut listing = self.list(fs, &due)?;
        if let [part] = due[..]
            && !self.only_adds(part, &listing)
        {
            // What left one directory may have come into the other.
            due = Part::BOTH.to_vec();
            listing = self.list(fs, &due)?;
        }
        self.take(fs, &due, &mut listing)?;
        let before = self.scanned;
        let watch = |part: Part| match before {
            Some(watches) if !due.contains(&part) => watches[part as usize],
            Some(_) | None => {
                let (at, before) = (part as usize, before.map(|watches| watches[part as usize]));
                let watch = Watch::listed(times[at], now).after(before);
                let is_stirred = stirred.is_some_and(|stirred| stirred[at] == times[at]);
                Watch { is_settled: watch.is_settled || is_stirred, ..watch }
            }
        };
        self.scanned = Some(Part::BOTH.map(watch));
        Ok(Some(listing.trouble))
    }

    /// Lists everything without telling anybody: the next [`look`](Self::look) looks for itself.
    pub(super) fn relist(&mut self, fs: &dyn Fs) -> Result<()> {
        self.scanned = None;
        let mut listing = self.list(fs, &Part::BOTH)?;
        self.take(fs, &Part::BOTH, &mut listing)
    }

    /// The suffix of a file as it was listed, if the owner was not told of it and we have not written it.
    pub(super) fn untold(&self, base: &str) -> Option<Arc<str>> {
        let place = self.files.get(base)?;
        (place.known.as_ref() != Some(&place.suffix)).then(|| Arc::clone(&place.suffix))
    }

    /// Whether all that we know to be in this directory is there, and nothing that we know to be in the other.
    fn only_adds(&self, part: Part, listing: &Listing) -> bool {
        let is_here = |place: &Place| place.fresh == (part == Part::New);
        let mut known = self.files.iter().filter(|(_, place)| is_here(place));
        known.all(|(base, _)| listing.files.contains_key(base))
            && listing.files.keys().all(|base| self.files.get(base).is_none_or(is_here))
    }

    /// Takes in what these directories have. Suffixes known before stay known; files that are gone twice are forgotten.
    fn take(&mut self, fs: &dyn Fs, parts: &[Part], listing: &mut Listing) -> Result<()> {
        let is_whole = parts.len() == Part::BOTH.len();
        let lacks_some = is_whole && self.files.keys().any(|base| !listing.files.contains_key(base));
        #[cfg(feature = "seeded-bugs")]
        let lacks_some = lacks_some && !crate::seeded::trusts_listings();
        if lacks_some {
            // While names change a listing may miss one: only what two listings miss is gone.
            let again = self.list(fs, parts)?;
            listing.files.extend(again.files);
        }
        for (base, place) in &mut listing.files {
            place.known = self.files.get(base).and_then(|before| before.known.clone());
        }
        let listed = std::mem::take(&mut listing.files);
        if is_whole {
            (self.files, self.unlisted) = (listed, None);
        } else {
            self.files.extend(listed);
        }
        Ok(())
    }

    /// Bases on disk now.
    pub(super) fn bases(&self, fs: &dyn Fs) -> Result<Vec<Arc<str>>> {
        Ok(self.list(fs, &Part::BOTH)?.files.into_keys().collect())
    }

    fn list(&self, fs: &dyn Fs, parts: &[Part]) -> Result<Listing> {
        let mut listing = Listing::default();
        for part in parts {
            let (part, fresh) = (part.name(), *part == Part::New);
            for entry in layout::files(fs, &self.directory.join(part))? {
                match filename::read(&entry.name) {
                    Seen::Ignored => {}
                    Seen::Broken => {
                        listing.trouble.push(Trouble::BrokenName(Path::new(part).join(&entry.name)))
                    }
                    Seen::Message(name) => {
                        let place = Place { fresh, suffix: listing.suffix(name.suffix), known: None };
                        listing.add(name.base, place);
                    }
                }
            }
        }
        Ok(listing)
    }
}

/// Whether so much time has passed by our clock. One that was put back proves nothing.
fn has_passed(since: SystemTime, now: SystemTime, time: Duration) -> bool {
    now.duration_since(since).is_ok_and(|passed| passed >= time)
}

/// What a look finds that somebody has to mend.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Trouble {
    /// Path below the mailbox of a file whose name cannot be one.
    BrokenName(PathBuf),
    /// A second name in `cur` for a base.
    Twice { base: Arc<str>, first: Place, second: Place },
}

#[derive(Default)]
struct Listing {
    files: HashMap<Arc<str>, Place>,
    trouble: Vec<Trouble>,
    suffixes: BTreeSet<Arc<str>>,
}

impl Listing {
    /// Most files have one of a few: those share it.
    fn suffix(&mut self, suffix: &str) -> Arc<str> {
        self.suffixes.get(suffix).cloned().unwrap_or_else(|| {
            let new: Arc<str> = suffix.into();
            self.suffixes.insert(Arc::clone(&new));
            new
        })
    }

    fn add(&mut self, base: &str, place: Place) {
        match self.files.entry(base.into()) {
            Entry::Vacant(vacant) => {
                vacant.insert(place);
            }
            Entry::Occupied(mut occupied) if occupied.get().fresh => {
                occupied.insert(place);
            }
            Entry::Occupied(occupied) => {
                let (base, first) = (occupied.key().clone(), occupied.get().clone());
                self.trouble.push(Trouble::Twice { base, first, second: place });
            }
        }
    }
}

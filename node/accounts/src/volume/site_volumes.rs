//! The site's volumes, and which of them holds a path.
//!
//! No setting names them. A mount becomes a volume when a home or a store is first found on it, and stays one until the
//! operator forgets it. A mount that has only one home, as from an automounter, counts as the volume around it.
//!
//! Invariant: finding the volume of a path as it is spelled makes no file call, so it cannot hang.

use std::collections::{HashMap, HashSet};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use account::Limits;
use config::Config;
use nfs_compat::mount_table::{MountTable, Mounts};
use nfs_compat::probe::Mount;
use nfs_compat::remove_auxiliary_tree;
use nfs_compat::{Error, Fs, Identity, Result};
use parking_lot::RwLock;
use site_claim::SiteClaim;
use tokio::sync::watch;

use super::mail_volume::{Listing, MailVolume, VolumeContext, VolumeRole};
use super::marker::{Presence, VolumeList};
use super::own_mounts::OwnMounts;

/// As in the kernel.
const LINKS_MAX: u32 = 40;

pub struct SiteVolumes {
    pub root: Arc<MailVolume>,
    pub alternative: Option<Arc<MailVolume>>,
    pub(super) context: Arc<VolumeContext>,
    /// The directories that count as the root's.
    root_paths: HashSet<PathBuf>,
    /// Whether other nodes of the site run on other machines.
    spans_machines: bool,
    others: RwLock<HashMap<PathBuf, Arc<MailVolume>>>,
    own_mounts: OwnMounts,
}

impl SiteVolumes {
    /// Reads the site's list, and touches no volume but the root. Blocking.
    pub fn open(
        config: &Config,
        fs: Arc<dyn Fs>,
        mounts: MountTable,
        limits: Limits,
        claim: Arc<SiteClaim>,
    ) -> Result<Arc<Self>> {
        let list = VolumeList::new(Arc::clone(&fs), &config.mail.root);
        let mut root_paths = HashSet::from([list.root().to_owned(), config.node.state_dir.clone()]);
        root_paths.extend(mounts.current().containing(list.root()).map(|mount| mount.point.clone()));

        let own_mounts = OwnMounts::open(Arc::clone(&fs), &config.mail.root)?;
        let site = config.cluster.site.clone();
        let context = Arc::new(VolumeContext {
            fs,
            list,
            mounts,
            limits,
            site,
            claim,
            identity: Identity::of_process(),
            probe_now: watch::Sender::default(),
        });
        let alternative = config.mail.alternative_volume().and_then(|path| std::path::absolute(path).ok());
        let volumes = Self {
            root: MailVolume::new(&context, config.mail.root.clone(), VolumeRole::Root),
            alternative: alternative.map(|path| MailVolume::new(&context, path, VolumeRole::Alternative)),
            context,
            root_paths,
            spans_machines: config.cluster.member.len() > 1
                && super::is_on_network(&config.mail.root).unwrap_or(false),
            others: RwLock::default(),
            own_mounts,
        };
        volumes.refresh()?;
        Ok(Arc::new(volumes))
    }

    /// For a command that runs without a node. Blocking.
    pub fn on_disk(config: &Config) -> Result<Arc<Self>> {
        let fs: Arc<dyn Fs> = Arc::new(nfs_compat::DiskFs::new());
        let claim = SiteClaim::new(Arc::clone(&fs), &config.mail.root);
        Self::open(config, fs, MountTable::open(), Limits::default(), claim)
    }

    pub fn list(&self) -> &VolumeList {
        &self.context.list
    }

    pub fn mounts(&self) -> Arc<Mounts> {
        self.context.mounts.current()
    }

    /// Takes in what other nodes have added or forgotten. Blocking.
    pub fn refresh(&self) -> Result<()> {
        let list = self.list();
        let before: Vec<_> =
            self.others.read().values().map(|known| (Arc::clone(known), known.listing())).collect();
        let mut names: HashSet<String> = list.entry_names()?.into_iter().collect();

        for (known, listing) in before {
            if names.remove(&list.entry_name(&known.path)) {
                known.set_listing(Listing::Listed);
            } else if listing == Listing::Listed && self.root.check()? == Presence::Marked {
                self.drop_volume(&known);
            }
        }
        for name in names {
            if let Some(path) = list.path_in(&name)?.filter(|path| !self.root_paths.contains(path)) {
                self.add(&path).set_listing(Listing::Listed);
            }
        }
        Ok(())
    }

    fn add(&self, path: &Path) -> Arc<MailVolume> {
        let new = || MailVolume::new(&self.context, path.to_owned(), VolumeRole::Homes);
        let volume = Arc::clone(self.others.write().entry(path.to_owned()).or_insert_with(new));
        self.context.probe_now.send_replace(());
        volume
    }

    fn drop_volume(&self, volume: &MailVolume) {
        volume.set_listing(Listing::Forgotten);
        self.others.write().remove(&volume.path);
    }

    /// Takes a volume off the list, and removes its marker if it answers and is listed under no other path. Blocking.
    pub fn forget(&self, volume: &MailVolume) -> Result<()> {
        let is_marked = !volume.state().is_unusable() && volume.confirm()? == Presence::Marked;
        let has_other_path = self.list().has_other_path(&volume.path)?;
        self.list().remove(&volume.path)?;
        self.drop_volume(volume);

        if is_marked
            && !has_other_path
            && let Err(error) =
                remove_auxiliary_tree(&*self.context.fs, &volume.path.join(volume.own_directory()))
        {
            tracing::warn!(%error, "a forgotten volume keeps a part of Roost's own directory; remove it by hand");
        }
        Ok(())
    }

    /// The root comes first.
    pub fn all(&self) -> Vec<Arc<MailVolume>> {
        let mut all = self.further();
        all.sort_unstable_by(|one, other| one.path.cmp(&other.path));
        all.insert(0, Arc::clone(&self.root));
        all
    }

    /// All but the root, in no particular order.
    pub fn further(&self) -> Vec<Arc<MailVolume>> {
        self.others.read().values().chain(&self.alternative).cloned().collect()
    }

    /// The volumes with homes that are on the same filesystem as this one, in the order of [`Self::all`].
    pub(super) fn on_filesystem_of(&self, volume: &MailVolume) -> Vec<Arc<MailVolume>> {
        let mounts = self.mounts();
        let device_of = |one: &MailVolume| Some(&mounts.containing(&self.with_real_root(&one.path))?.device);
        let device = device_of(volume);

        let mut all = self.all();
        all.retain(|other| {
            let has_homes =
                other.role != VolumeRole::Alternative && other.presence() == Some(Presence::Marked);
            other.path == volume.path || (has_homes && device.is_some() && device_of(other) == device)
        });
        all
    }

    /// Whether no account can get new mail.
    pub fn are_all_full(&self) -> bool {
        self.root.is_full() && self.others.read().values().all(|volume| volume.is_full())
    }

    fn with_real_root(&self, path: &Path) -> PathBuf {
        path.strip_prefix(&self.root.path)
            .map_or_else(|_| path.to_owned(), |below| self.list().root().join(below))
    }

    /// The known volume with the longest matching path, unless that is the root.
    pub(super) fn further_containing(&self, path: &Path) -> Option<Arc<MailVolume>> {
        let others = self.others.read();
        if others.is_empty() && self.alternative.is_none() {
            return None;
        }

        let at =
            |above| others.get(above).or(self.alternative.as_ref().filter(|volume| volume.path == above));
        let path = self.with_real_root(path);
        // The system's own filesystem is always there, and has many files that are no mail.
        let is_guarded = |above: &&Path| above.parent().is_some() && !self.root_paths.contains(*above);
        path.ancestors().take_while(is_guarded).find_map(at).cloned()
    }

    /// The volume of a home or a store, as it is spelled. A mount that is not known yet is added.
    pub fn of_place(&self, place: &Path) -> Arc<MailVolume> {
        let mounts = self.mounts();
        let place = self.with_real_root(place);
        if self.root_paths.contains(&place) {
            return Arc::clone(&self.root);
        }

        for above in place.ancestors().skip(1).take_while(|above| !self.root_paths.contains(*above)) {
            if let Some(known) = self.others.read().get(above) {
                return Arc::clone(known);
            }
            match mounts.at(above) {
                // Marking it would make the other nodes miss a volume of the site.
                Some(mount) if self.is_private(mount) => break,
                Some(_) => return self.add(above),
                None => {}
            }
        }
        Arc::clone(&self.root)
    }

    /// Whether the other nodes have other files in the place of this mount.
    fn is_private(&self, mount: &Mount) -> bool {
        self.spans_machines && mount.is_local()
    }

    /// Follows the symbolic links in a path as far as it exists, so also into a volume that is not mounted. Blocking.
    pub fn real_path(&self, fs: &dyn Fs, path: &Path) -> PathBuf {
        self.follow_links(path, &|link| fs.read_link(link).ok())
    }

    /// Like [`Self::real_path`], but touches only the root and the system's own filesystem. Blocking.
    pub fn path_up_to_volume(&self, path: &Path) -> PathBuf {
        let mounts = self.mounts();
        self.follow_links(path, &|link| {
            let point = &mounts.containing(link)?.point;
            let is_safe = self.root_paths.contains(point) || point.parent().is_none();
            if is_safe { self.context.fs.read_link(link).ok() } else { None }
        })
    }

    fn follow_links(&self, path: &Path, read_link: ReadLink<'_>) -> PathBuf {
        let mut links_left = LINKS_MAX;
        if let Ok(below) = path.strip_prefix(&self.root.path) {
            return follow(read_link, self.list().root().to_owned(), below, &mut links_left);
        }
        let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        follow(read_link, PathBuf::new(), &path, &mut links_left)
    }

    /// Notes the homes and stores that are mounts of their own, and fails for one that is known as such but is away.
    /// The paths must have no symbolic links. Blocking, but only for such places.
    pub fn enter_own_mounts(&self, fs: &dyn Fs, places: impl IntoIterator<Item = PathBuf>) -> Result<()> {
        let mounts = self.mounts();
        for place in places {
            if mounts.at(&place).is_some() {
                self.own_mounts.note(&place)?;
            } else if self.own_mounts.is_known(&place) {
                self.own_mounts.check(&self.context.mounts, fs, &place)?;
            }
        }
        Ok(())
    }

    /// Returns whether the place was known as a mount of its own. Blocking.
    pub fn forget_own_mount(&self, fs: &dyn Fs, place: &Path) -> Result<bool> {
        self.own_mounts.forget(&self.real_path(fs, place))
    }

    /// The volume of a place that is to be created, or to count as missing. It relies on no earlier check. Blocking.
    pub fn require_mounted(&self, fs: &dyn Fs, place: &Path) -> Result<Arc<MailVolume>> {
        self.refresh()?;
        let real = self.real_path(fs, place);
        let volume = self.of_place(&real);
        volume.check()?;
        volume.admit()?;
        self.own_mounts.check(&self.context.mounts, fs, &real)?;

        if self.spans_machines {
            // A look inside starts an automounter.
            let _ = fs.exists(&real.join(".roost"));
        }
        if self.mounts().containing(&real).is_some_and(|mount| self.is_private(mount)) {
            let why = "it is on this node's own disk, which the others do not see: mount its volume";
            return Err(Error::new("use", place, std::io::Error::other(why)));
        }
        self.check_fstab(&real).map(|()| volume)
    }

    /// Fails if `/etc/fstab` has a mount that is not there for the place, which must have no symbolic links.
    pub fn check_fstab(&self, place: &Path) -> Result<()> {
        match self.mounts().missing_for(place) {
            Some(finding) => Err(Error::new("use", place, std::io::Error::other(finding.what))),
            None => Ok(()),
        }
    }
}

type ReadLink<'a> = &'a dyn Fn(&Path) -> Option<PathBuf>;

/// Appends `rest` to a path that has no links.
fn follow(read_link: ReadLink<'_>, mut real: PathBuf, rest: &Path, links_left: &mut u32) -> PathBuf {
    for part in rest.components() {
        match part {
            Component::CurDir => {}
            Component::ParentDir => drop(real.pop()),
            Component::RootDir | Component::Prefix(_) => real.push(part),
            Component::Normal(name) => match read_link(&real.join(name)) {
                Some(target) if *links_left > 0 => {
                    *links_left -= 1;
                    real = follow(read_link, real, &target, links_left);
                }
                Some(_) | None => real.push(name),
            },
        }
    }
    real
}

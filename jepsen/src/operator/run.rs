//! The state of one run, and the operations that the actions are built from.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Instant;

use anyhow::Result;
use parking_lot::MutexGuard;
use testkit::process::chown_to_server;
use testkit::proxy::Proxy;

use super::actions::Backup;
use super::clients::{Clients, Task};
use super::journal::Journal;
use super::model::{Account, Model, Person, PersonId, address, password};
use super::names::Names;
use super::settings::Settings;
use super::site::{PATIENCE, SITES, Site, SiteId, other};
use super::volumes::Volume;
use crate::checker::verdict::VerdictChecker;
use crate::external::run_with;
use crate::rng::SeedRng;

/// Never used. A passwd-file without any user counts as an outage.
pub(super) const IDLE_USER: &str = "postmaster@example.org";
/// The operator and the two clients have the lower ones.
const INTERRUPTIONS_STREAM: u64 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outage {
    Cut,
    Stopped(SiteId),
}

pub(super) struct Run {
    pub(super) rng: SeedRng,
    /// The interruptions have their own, so that they leave a seed's actions as they are.
    pub(super) interruptions_rng: SeedRng,
    pub(super) has_named_homes: bool,
    pub(super) clients: Arc<Clients>,
    pub(super) sites: [Site; 2],
    pub(super) names: Names,
    pub(super) outage: Option<Outage>,
    /// Whether a site may have missed a deletion or a rename.
    pub(super) has_pending_site: bool,
    pub(super) backup: Option<Backup>,
    pub(super) started: Instant,
    pub(super) journal: Journal,
}

/// A person, and the site at which the operator runs a command about them.
pub(super) struct Target {
    pub(super) person: Person,
    pub(super) site: SiteId,
}

impl Run {
    /// The sites are still down.
    pub(super) fn create(
        seed: u64,
        further_volumes: &'static [Volume],
        dir: &Path,
        backup_port: Option<u16>,
        journal: Journal,
    ) -> Result<Self> {
        let mut rng = SeedRng::substream(seed, 0);
        let settings = Settings::pick(&mut rng, further_volumes);
        journal.note(format_args!("seed {seed}: {settings:?}"));

        chown_to_server(dir)?;
        let sites = Site::create_both(settings.sites, dir, &journal)?;
        let ports = sites.each_ref().map(Site::ports);

        let mut run = Self {
            rng,
            interruptions_rng: SeedRng::substream(seed, INTERRUPTIONS_STREAM),
            has_named_homes: settings.has_named_homes,
            clients: Clients::start(
                seed,
                Model::new(settings.sites[0].rules),
                ports,
                verdict_checker(&sites),
                &sites[0].rush,
                SITES.into_iter().find(|site| sites[*site].settings.is_standby),
                Journal::create(&dir.join("clients.log"))?,
            ),
            sites,
            names: Names::default(),
            outage: None,
            has_pending_site: false,
            backup: None,
            started: Instant::now(),
            journal,
        };
        run.edit_users("create it", |_| ())?;

        for site in SITES {
            run.sites[site].peers = run.sites[other(site)].proxies.iter().map(Proxy::address).collect();
            run.sites[site].backup_port = backup_port;
            if let Some(layout) = settings.sites[site].layout {
                run.sites[site].imported = Some(run.sites[site].import(&layout)?);
            }
        }
        Ok(run)
    }

    pub(super) fn model(&self) -> MutexGuard<'_, Model> {
        self.clients.model.lock()
    }

    /// Changes the people, and writes the user databases of both sites.
    pub(super) fn edit_users(&self, what: &str, edit: impl FnOnce(&mut Vec<Person>)) -> Result<()> {
        self.edit_users_at(&SITES, what, edit)
    }

    /// The clients must spare a person about whom the user databases differ.
    pub(super) fn edit_users_at(
        &self,
        sites: &[SiteId],
        what: &str,
        edit: impl FnOnce(&mut Vec<Person>),
    ) -> Result<()> {
        self.journal.note(format_args!("  user database: {what}"));
        let mut model = self.model();
        edit(&mut model.people);

        for (id, site) in self.sites.iter().enumerate().filter(|(id, _)| sites.contains(id)) {
            let home = site.home_by_layout(IDLE_USER);
            let mut text = format!("{IDLE_USER}:{{PLAIN}}unused::::{}::\n", home.display());
            for person in model.people.iter().filter(|person| person.is_user_at(id)) {
                text += &passwd_lines(site, person);
            }
            fs::write(site.dir.join("users.new"), text)?;
            fs::rename(site.dir.join("users.new"), site.dir.join("users"))?;
        }
        Ok(())
    }

    pub(super) fn each_link(&self, act: fn(&Proxy)) {
        self.sites.iter().flat_map(|site| &site.proxies).for_each(act);
    }

    /// Whether the site takes mail and changes. A standby is promoted while its peer is stopped.
    pub(super) fn is_active(&self, site: SiteId) -> bool {
        match self.outage {
            Some(Outage::Stopped(stopped)) => site != stopped,
            Some(Outage::Cut) | None => !self.sites[site].settings.is_standby,
        }
    }

    pub(super) fn pick_active_site(&mut self) -> SiteId {
        let site = self.rng.index(SITES.len());
        if self.is_active(site) { site } else { other(site) }
    }

    pub(super) fn pick_running_site(&mut self) -> SiteId {
        let site = self.rng.index(SITES.len());
        if self.outage == Some(Outage::Stopped(site)) { other(site) } else { site }
    }

    /// An account that is adopted again is a new one, which the earlier backups do not have.
    pub(super) fn forget_backups(&mut self) {
        for site in &mut self.sites {
            site.has_backup = false;
        }
    }

    /// Picks a person with a live account, and a site that knows of all earlier commands about it.
    pub(super) fn pick_target(&mut self, is_suitable: impl Fn(&Person) -> bool) -> Option<Target> {
        let mut people = self.model().people.clone();
        people.retain(|person| person.account == Account::Live && !person.is_merging && is_suitable(person));
        people.retain(|person| person.managed_at.is_none_or(|site| self.is_active(site)));
        // The other site gives up a name that no pattern shares only while its user database shows that very rename.
        let may_await_rename =
            |person: &Person| person.managed_at.is_some() && person.name.ends_with(".test");
        people.retain(|person| self.outage.is_none() || !may_await_rename(person));
        // Only the user database says where such a home is. Without that entry, the site keeps the store aside and warns.
        people.retain(|person| !person.has_unseen_home);

        let person = self.rng.pick(&people)?.clone();
        let site = person.managed_at.unwrap_or_else(|| self.pick_active_site());
        self.model().people[person.id].managed_at = Some(site);
        self.clients.focus_on(Some(person.id));
        Some(Target { person, site })
    }

    /// Picks a user of the site about whom both sites have carried out all commands.
    pub(super) fn pick_settled_user(&mut self, site: SiteId) -> Option<Person> {
        let mut users = self.clients.users_at(site);
        users.retain(|person| person.account == Account::Live && person.is_settled());

        let person = self.rng.pick(&users)?.clone();
        self.clients.focus_on(Some(person.id));
        Some(person)
    }

    /// Picks another user whom a command at `site` can name.
    pub(super) fn pick_colleague(&mut self, person: &Person, site: SiteId) -> Option<Person> {
        let mut users = self.clients.users_at(site);
        users.retain(|user| user.id != person.id && user.managed_at.is_none_or(|at| at == site));
        self.rng.pick(&users).cloned()
    }

    /// Tries the tasks at each active site that has the user.
    pub(super) fn visit(&self, person: PersonId, tasks: &[Task]) -> Result<()> {
        let person = self.model().people[person].clone();
        for site in SITES.into_iter().filter(|site| self.is_active(*site) && person.is_user_at(*site)) {
            tasks.iter().try_for_each(|task| self.clients.visit(site, &person, *task))?;
        }
        Ok(())
    }

    /// Lets the background clients work at the other site only. They spare `semi-require`, whose refusals would keep the
    /// verdict unwell for half a minute.
    pub(super) fn work_away_from(&self, site: SiteId) -> Result<()> {
        let people = self.model().people.clone();
        let spared: Vec<_> =
            people.iter().filter(|person| person.needs_confirmation).map(|person| person.id).collect();
        self.clients.work_except(&[site], &spared)
    }

    /// Call it before the sites are parted. A site without a peer serves a name by what it knows.
    pub(super) fn wait_for_pending_site(&mut self) -> Result<()> {
        if self.has_pending_site && self.outage.is_none() {
            self.audit()?;
        }
        Ok(())
    }
}

/// A standby defers clients by design.
fn verdict_checker(sites: &[Site; 2]) -> VerdictChecker {
    let console = |site: &Site| {
        let node = &site.nodes()[0];
        (!site.settings.is_standby).then(|| (node.binary.clone(), node.path(&node.paths.admin_socket)))
    };
    let consoles = sites.each_ref().map(console);

    VerdictChecker::new(move |site| {
        let (binary, socket) = consoles[site].as_ref()?;
        let ran =
            run_with(Command::new(binary).args(["check", "--socket"]).arg(socket), b"", PATIENCE).ok()?;
        ran.status.success().then(|| ran.combined_output())
    })
}

/// An alias has a `user` field, unless a named home leads it to the user's store.
fn passwd_lines(site: &Site, person: &Person) -> String {
    let user = person.address();
    let home = site.listed_home_of(person);
    let columns = format!("{{PLAIN}}{}::::{}:", password(person.id), home.display());

    let mut lines = format!("{user}:{columns}:\n");
    if let Some(alias) = &person.alias {
        let fields = match site.settings.layout {
            Some(layout) if person.home.is_none() || layout.has_stores_by_name() => {
                format!("user={user} userdb_user={user}")
            }
            None if person.home.is_none() => format!("user={user}"),
            Some(_) | None => String::new(),
        };
        lines += &format!("{}:{columns}:{fields}\n", address(alias));
    }
    lines
}

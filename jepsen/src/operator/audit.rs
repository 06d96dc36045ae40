//! Compares both sites with the model, while the clients pause.
//!
//! As soon as `roost check` is well, the link is cut and every account is exported. Opening an account therefore
//! cannot fetch what the verdict had overlooked. Mail may still be moving between the accounts of a site, so the audit
//! is repeated while a message is not with its owner. A wrong verdict or exposed mail ends the run at once.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use serde_json::Value;
use testkit::proxy::Proxy;
use testkit::wait;

use super::actions::{COPY_EXTENSION, remove_copies};
use super::clients::{identify, is_refusal};
use super::journal::Journal;
use super::model::{Account, Fate, MessageId, Model, PersonId};
use super::run::{IDLE_USER, Run};
use super::site::{CLAIM, PATIENCE, RELOCATE, SITE_NAMES, SITES, Site, SiteId, create_empty, other};
use crate::checker::verdict::CALM_TIME;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(400);

/// What `roost export --retained` gives for each account of a site.
pub(super) struct Exports(BTreeMap<String, BTreeSet<MessageId>>);

impl Exports {
    pub(super) fn contains(&self, message: MessageId) -> bool {
        self.0.values().any(|messages| messages.contains(&message))
    }
}

enum Finding {
    Sound,
    /// A violation, unless it ends by itself.
    Unsettled(String),
}

impl Run {
    pub(super) fn audit(&mut self) -> Result<()> {
        self.audit_and_pause()?;
        self.clients.resume();
        Ok(())
    }

    /// Both sites have all of the person's mail, and it stays as it is until the clients are resumed.
    pub(super) fn audit_and_spare(&mut self, person: PersonId) -> Result<()> {
        self.audit_and_pause()?;
        self.clients.work_except(&[], &[person])
    }

    /// Both sites have everything until the clients are resumed.
    pub(super) fn audit_and_pause(&mut self) -> Result<()> {
        self.sites[0].rush.wait_for_end();
        self.journal.note("  audit");
        self.clients.pause()?;

        if self.model().people.iter().any(|person| person.withheld_from.is_some()) {
            settle(&self.journal, || self.connections())?;
            self.edit_users("no site is pending, so both get all users", |people| {
                for person in people {
                    person.withheld_from = None;
                }
            })?;
        }
        let began = Instant::now();
        settle(&self.journal, || self.inspect())?;
        if began.elapsed() > CALM_TIME {
            testkit::time_limit("a verdict of well after the faults", began.elapsed(), CALM_TIME);
        }

        self.model().sites_agree();
        self.names.sites_agree();
        self.has_pending_site = false;
        for site in &mut self.sites {
            site.may_need_claim = false;
        }
        Ok(())
    }

    /// Once a cut has been noticed, `roost check` may be well only if nothing is left to send. Before that, it
    /// tolerates changes that are on their way.
    pub(super) fn audit_during_cut(&self) -> Result<()> {
        self.clients.pause()?;
        settle(&self.journal, || {
            Ok(match self.connections()? {
                Finding::Sound => Finding::Unsettled("verdict: no site notices the cut".to_owned()),
                Finding::Unsettled(_) => Finding::Sound,
            })
        })?;

        // An export fails for a person whom only one site knows.
        if let Finding::Sound = self.verdicts()?
            && let Ok(exports) = self.export_sites()
        {
            SITES.into_iter().try_for_each(|site| check_verdict(&self.model(), site, &exports))?;
        }
        self.clients.resume();
        Ok(())
    }

    /// A node that reaches its peer again must learn of deletions and renames before it serves a name.
    fn connections(&self) -> Result<Finding> {
        for site in &self.sites {
            let links = links_of(site);
            if links.is_empty() || links.iter().any(|link| link["up"] != true) {
                return Ok(Finding::Unsettled(format!("{} does not reach its peer", site.name())));
            }
        }
        Ok(Finding::Sound)
    }

    fn verdicts(&self) -> Result<Finding> {
        // What a site receives can give it something to send, such as a UID.
        for site in self.sites.iter().chain(&self.sites) {
            let output = site.attempt("check")?;
            let health: Value = serde_json::from_slice(&output.stdout)?;
            if !output.status.success() && !reports_only_kept_accounts(&health) {
                // The cause may be at the peer.
                for site in &self.sites {
                    follow_advice(site, &serde_json::from_slice(&site.attempt("check")?.stdout)?)?;
                }
                retry_parked(site)?;

                let problems = health["problems"].as_array().into_iter().flatten();
                let reasons: Vec<_> = problems.filter_map(|problem| problem["reason"].as_str()).collect();
                return Ok(Finding::Unsettled(format!("{} is not well: {reasons:?}", site.name())));
            }

            // A site is well with a short lag, and says so.
            let nodes = health["nodes"].as_array().into_iter().flatten();
            let mut links = nodes.flat_map(|node| node["sites"].as_array().into_iter().flatten());
            if links.any(|link| link["lag_seconds"].as_f64().is_some_and(|lag| lag > 0.0)) {
                return Ok(Finding::Unsettled(format!("{} reports a lag", site.name())));
            }
        }
        Ok(Finding::Sound)
    }

    fn inspect(&self) -> Result<Finding> {
        if let unsettled @ Finding::Unsettled(_) = self.verdicts()? {
            return Ok(unsettled);
        }

        self.each_link(Proxy::cut);
        let exports = self.export_sites();
        self.each_link(Proxy::heal);
        let exports = match exports {
            Ok(exports) => exports,
            Err(error) => return Ok(Finding::Unsettled(format!("{error:#}"))),
        };

        for site in SITES {
            check_privacy(&self.model(), site, &exports[site])?;
            check_verdict(&self.model(), site, &exports)?;
        }
        for site in SITES {
            if let Some(missing) = find_missing(&self.model(), site, &exports[site]) {
                return Ok(Finding::Unsettled(missing));
            }
            if let unsettled @ Finding::Unsettled(_) = self.read_as_users(site)? {
                return Ok(unsettled);
            }
        }
        Ok(Finding::Sound)
    }

    fn export_sites(&self) -> Result<Vec<Exports>> {
        self.sites.iter().map(|site| self.export_all(site)).collect()
    }

    pub(super) fn export_all(&self, site: &Site) -> Result<Exports> {
        let listed = list_accounts(site)?;
        let mut users = listed.clone();
        let people = self.model().people.clone();
        users.extend(
            people.iter().filter(|person| person.account == Account::Live).map(|person| person.address()),
        );

        let mut exports = BTreeMap::new();
        for user in users {
            let is_held = people.iter().any(|person| person.is_protected() && person.address() == user);
            let messages = export(site, &user).context(if is_held { "held" } else { "lost" })?;
            exports.insert(user, messages);
        }

        ensure!(list_accounts(site)? == listed, "the accounts of {} keep changing", site.name());
        Ok(Exports(exports))
    }

    fn read_as_users(&self, site: SiteId) -> Result<Finding> {
        for person in self.clients.users_at(site) {
            let lost = |what| format!("lost: at {}, {} cannot read {what}", SITE_NAMES[site], person.name);
            let found = match self.clients.read(site, &person) {
                Err(error) if is_refusal(&error) => {
                    return Ok(Finding::Unsettled(lost(format!("mail: {error}"))));
                }
                found => found?,
            };

            let model = self.model();
            for (id, message) in model.messages.iter().enumerate() {
                let is_due = message.must_be_readable() && message.fate == Fate::Untouched;
                if message.owner == person.id && is_due && !found.contains(&id) {
                    return Ok(Finding::Unsettled(lost(model.describe(id))));
                }
            }
        }
        Ok(Finding::Sound)
    }
}

fn settle(journal: &Journal, inspect: impl Fn() -> Result<Finding>) -> Result<()> {
    let mut last = String::new();
    let outcome = wait::until_every(POLL_INTERVAL, PATIENCE, || match inspect() {
        Ok(Finding::Sound) => Some(Ok(())),
        Ok(Finding::Unsettled(why)) => {
            if why != last {
                journal.note(format_args!("    waiting: {why}"));
            }
            last = why;
            None
        }
        Err(violation) => Some(Err(violation)),
    });
    outcome.unwrap_or_else(|| Err(anyhow!(last)))
}

/// The operator leaves kept accounts alone, so that they go through the rest of the run.
fn reports_only_kept_accounts(health: &Value) -> bool {
    let is_about_kept =
        |problem: &Value| problem["next_step"].as_str().is_some_and(|step| step.contains("account merge"));
    health["problems"].as_array().is_some_and(|problems| problems.iter().all(is_about_kept))
}

/// Does what the manual leaves to the operator after a rename, a restore, a copy of a home and an unmount, if the verdict names it.
fn follow_advice(site: &Site, health: &Value) -> Result<()> {
    let problems = health["problems"].as_array().into_iter().flatten();
    let steps: String = problems.filter_map(|problem| problem["next_step"].as_str()).collect();
    if steps.contains(RELOCATE) {
        site.note(&format!("roost {RELOCATE}"));
        site.attempt(RELOCATE)?;
    }
    if steps.contains(CLAIM) {
        site.claim_if_advised()?;
    }
    for mount in site.former_mounts.iter().map(|mount| mount.display()) {
        if health["problems"].to_string().contains(&format!("the volume {mount} is not mounted")) {
            site.try_roost(&format!("volume forget {mount}"))?;
        }
    }
    if health["problems"].to_string().contains(&format!(".{COPY_EXTENSION}")) {
        remove_copies(site)?;
    }
    Ok(())
}

/// Each node's view of the peer site. Empty if the site does not answer.
fn links_of(site: &Site) -> Vec<Value> {
    let status = site.query("replication status").unwrap_or_default();
    status.as_array().into_iter().flatten().map(|node| node["sites"][0].clone()).collect()
}

/// Saves the minute after which Roost would retry.
fn retry_parked(site: &Site) -> Result<()> {
    for link in links_of(site) {
        for account in link["behind"].as_array().into_iter().flatten() {
            if account["parked"] == true
                && let Some(user) = account["user"].as_str()
            {
                site.attempt(&format!("replication retry {user}"))?;
            }
        }
    }
    Ok(())
}

pub(super) fn list_accounts(site: &Site) -> Result<BTreeSet<String>> {
    let listed = site.query("account list")?;
    let users = listed.as_array().into_iter().flatten().filter_map(|account| account["user"].as_str());
    Ok(users.filter(|user| *user != IDLE_USER).map(str::to_owned).collect())
}

fn export(site: &Site, user: &str) -> Result<BTreeSet<MessageId>> {
    let dir = site.dir.join("export");
    create_empty(&dir)?;
    site.query(&format!("export --retained --to export {user} all"))?;

    let mut messages = BTreeSet::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "eml") {
            messages.insert(identify(&fs::read(path)?)?);
        }
    }
    Ok(messages)
}

fn check_privacy(model: &Model, site: SiteId, exports: &Exports) -> Result<()> {
    for person in model.people.iter().filter(|person| person.account == Account::Live) {
        for message in &exports.0[&person.address()] {
            model.check_access(person.id, site, *message)?;
        }
    }
    Ok(())
}

fn check_verdict(model: &Model, site: SiteId, exports: &[Exports]) -> Result<()> {
    for (id, message) in model.messages.iter().enumerate() {
        let is_due = message.must_be_readable() && message.fate != Fate::SurvivedLocally;
        if is_due && exports[other(site)].contains(id) {
            let name = SITE_NAMES[site];
            ensure!(
                exports[site].contains(id),
                "verdict: all is well, but {name} lacks {}",
                model.describe(id)
            );
        }
    }
    Ok(())
}

fn find_missing(model: &Model, site: SiteId, exports: &Exports) -> Option<String> {
    for (id, message) in model.messages.iter().enumerate() {
        let owner = &model.people[message.owner];
        let is_found = match message.fate {
            Fate::Untouched if owner.account == Account::Live => exports.0[&owner.address()].contains(&id),
            Fate::SurvivedLocally if message.site != site => true,
            Fate::Untouched | Fate::Deleted | Fate::Survived | Fate::SurvivedLocally => exports.contains(id),
        };

        let is_held = message.is_held || message.is_retained;
        if !is_found && (is_held || message.must_be_readable()) {
            let check = if is_held { "held" } else { "lost" };
            return Some(format!("{check}: {} does not export {}", SITE_NAMES[site], model.describe(id)));
        }
    }
    None
}

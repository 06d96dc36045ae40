//! Takes a batch of users through one node: a login, a look at the account, and a delivery.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use account::api::acl::OWNER_RESTRICTED;
use config::{Config, Driver};
use nfs_compat::{DiskFs, Fs as _};
use serde::{Deserialize, Serialize};
use store::paths::Home;

use super::compare::Views;
use super::dovecot::{Dovecot, DovecotUser};
use super::node::{Delivery, RehearsalNode, RoostUser};
use super::view::{self, AccountView};
use crate::admin::login::FailingPassdb;
use crate::admin::{AdminError, ErrorKind};
use crate::frontend::protocols;
use crate::server::rehearsal::Scratch;
use crate::server::{privileges, programs};
use crate::time;

/// How long the subscriptions of a user who has shared mailboxes may take to reach the others.
const SUBSCRIPTIONS_WAIT: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(50);
const TAKEN_OVER: &str = "logins and mail would be deferred until `roost adopt -A`, because Dovecot has served the \
                          store since Roost did";

pub(super) struct Stage {
    pub(super) config: Arc<Config>,
    config_file: PathBuf,
    scratch: Scratch,
    pub(super) dovecot: Dovecot,
    /// Where a node writes, whoever its users are.
    pub(super) common: Vec<PathBuf>,
    /// The differences for all users: a protocol without a listener, or a program that would not run.
    site_faults: Vec<String>,
    /// Dovecot's name for `sieve.default`.
    default_script: Option<String>,
    /// `None` until the first node has contacted the passdbs.
    failing_passdbs: Option<Vec<FailingPassdb>>,
    pub(super) warnings: BTreeSet<String>,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Verdict {
    /// With what the user would notice.
    Compared(Vec<String>),
    /// Roost serves the user already.
    Moved,
    /// Neither server knows the name.
    Unknown,
}

/// What is known of a user after the node has ended.
enum Trial {
    Decided(Verdict),
    Opened { faults: Vec<String>, user: RoostUser, view: Box<AccountView> },
}

impl Stage {
    pub(super) fn new(
        config: Config,
        config_file: &Path,
        dovecot: Dovecot,
        scratch: Scratch,
    ) -> Result<Self, AdminError> {
        let read =
            |path: &Path| auth::passdb::decode_text(&DiskFs::new().read(path, 1 << 20).unwrap_or_default());
        let common = crate::sandbox::writable_paths(&scratch.isolate(config.clone()), config_file, &read);
        let mut common = common.map_err(|error| AdminError::new(ErrorKind::Config, format!("{error:#}")))?;
        common.retain(|path| !path.starts_with(scratch.path()));

        let config_file = std::path::absolute(config_file)?;
        let mut site_faults = unserved_protocols(&config.listen, &dovecot.protocols()?);
        site_faults.extend(program_faults(&config)?);
        let default_script = config.sieve.default.is_some().then(|| dovecot.default_script()).transpose()?;
        let stage = Self {
            default_script,
            config: Arc::new(config),
            config_file,
            scratch,
            dovecot,
            common,
            site_faults,
            failing_passdbs: None,
            warnings: BTreeSet::new(),
        };
        stage.dovecot.check_overlays(&stage.common)?;
        Ok(stage)
    }

    fn start(&self, homes: &[PathBuf]) -> std::io::Result<Result<RehearsalNode, String>> {
        let site_files = crate::volume::directory(&self.config.mail.root);
        RehearsalNode::start(
            &self.config_file,
            &self.config,
            &self.scratch,
            [&self.common, homes].concat(),
            site_files,
        )
    }

    /// The first users whom either server lists.
    pub(super) fn users(&mut self, most: usize) -> Result<Vec<String>, AdminError> {
        let (mut users, is_complete) = self.dovecot.users()?;
        if !is_complete {
            self.warnings.insert("Dovecot cannot list all its users".to_owned());
        }
        if users.len() < most {
            users.extend(self.further_users(&users)?);
        }
        users.truncate(most);
        Ok(users)
    }

    /// The users whom Roost lists, and who are not among these under any spelling.
    fn further_users(&self, known: &[String]) -> Result<Vec<String>, AdminError> {
        let Ok(node) = self.start(&[])? else { return Ok(Vec::new()) };
        let mut further: BTreeSet<String> = node.users().into_iter().collect();
        let others: Vec<_> = known.iter().filter(|name| !further.remove(*name)).collect();

        for name in others {
            if !further.is_empty()
                && let Ok(Some(user)) = node.user(name)
            {
                further.remove(&user.name);
            }
        }
        Ok(further.into_iter().collect())
    }

    /// Leaves out the users of the operating system who have no mail, such as those of daemons.
    pub(super) fn without_unused(&self, names: &[String]) -> Result<Vec<String>, AdminError> {
        let mut used = Vec::new();
        for name in names {
            let is_unused = match nix::unistd::User::from_name(name) {
                Ok(Some(entry)) => match self.dovecot.user(name)? {
                    Some(user) if user.home.as_ref().is_some_and(|home| *home != entry.dir) => false,
                    Some(user) => !self.dovecot.account(&user, &self.common)?.has_mail(),
                    None => true,
                },
                Ok(None) | Err(_) => false,
            };
            if !is_unused {
                used.push(name.clone());
            }
        }
        Ok(used)
    }

    /// Returns a verdict for each name. A user who seems to differ gets a second look, because a file can move while an
    /// overlay reads its directory.
    pub(super) fn rehearse(&mut self, names: &[String]) -> Result<Vec<Verdict>, AdminError> {
        let differs = |verdict: &Verdict| matches!(verdict, Verdict::Compared(lines) if !lines.is_empty());
        let mut verdicts = self.rehearse_once(names)?;
        let doubtful = names.iter().zip(&verdicts).filter(|(_, verdict)| differs(verdict));
        let doubtful: Vec<String> = doubtful.map(|(name, _)| name.clone()).collect();

        for (first, second) in
            verdicts.iter_mut().filter(|verdict| differs(verdict)).zip(self.rehearse_once(&doubtful)?)
        {
            *first = second;
        }
        Ok(verdicts)
    }

    fn rehearse_once(&mut self, names: &[String]) -> Result<Vec<Verdict>, AdminError> {
        let began = time::unix_s();
        let users = self.dovecot.look_up(&Vec::from_iter(names.iter().map(String::as_str)))?;
        let mut views =
            self.dovecot.accounts(&Vec::from_iter(users.iter().flatten()), &self.common)?.into_iter();
        let known: Vec<_> =
            users.into_iter().map(|user| user.and_then(|user| Some((user, views.next()?)))).collect();

        // An overlay keeps what it has read, so each batch gets a new node.
        let homes: Vec<PathBuf> = known.iter().flatten().flat_map(|(user, _)| user.paths.clone()).collect();
        let mut trials = Vec::new();
        while trials.len() < names.len() {
            let node = match self.start(&homes)? {
                Ok(node) => node,
                Err(why) => {
                    let fault = format!("Roost would not start: {why}");
                    trials
                        .resize_with(names.len(), || Trial::Decided(Verdict::Compared(vec![fault.clone()])));
                    break;
                }
            };

            let mut first_views = BTreeMap::new();
            for (name, known) in names.iter().zip(&known).skip(trials.len()) {
                self.contact_passdbs(&node, name)?;
                trials.push(self.try_user(&node, name, known.as_ref(), &mut first_views)?);
                if node.is_full() {
                    break;
                }
            }
        }

        let batch: Vec<&DovecotUser> = known.iter().flatten().map(|(user, _)| user).collect();
        trials
            .into_iter()
            .zip(&known)
            .map(|(trial, known)| self.conclude(trial, known.as_ref(), &batch, began))
            .collect()
    }

    /// Does it once, because a passdb logs the attempt as a failed login.
    fn contact_passdbs(&mut self, node: &RehearsalNode, like: &str) -> Result<(), AdminError> {
        if self.failing_passdbs.is_none() {
            let failing = node.failing_passdbs(like)?;
            for FailingPassdb { why, .. } in &failing {
                self.warnings.insert(format!("a passdb fails on the login of a made-up user: {why}"));
            }
            self.failing_passdbs = Some(failing);
        }
        Ok(())
    }

    /// `first_views` has each account as it was before this node's delivery, for the account's further names.
    fn try_user(
        &self,
        node: &RehearsalNode,
        name: &str,
        known: Option<&(DovecotUser, AccountView)>,
        first_views: &mut BTreeMap<String, AccountView>,
    ) -> Result<Trial, AdminError> {
        let only = |difference: String| Ok(Trial::Decided(Verdict::Compared(vec![difference])));
        let found = node.user(name);
        if let Ok(Some(user)) = &found
            && DiskFs::new().exists(&Home::journal_in(&user.home)).unwrap_or(false)
        {
            match node.adoption_state(name).as_deref() {
                Ok("taken_over") => return only(TAKEN_OVER.to_owned()),
                Ok("shared" | "new") => {}
                Ok(_) | Err(_) => return Ok(Trial::Decided(Verdict::Moved)),
            }
        }

        let (user, before) = match (found, known) {
            (Ok(Some(user)), Some((_, before))) => (user, before),
            (Ok(None), None) => return Ok(Trial::Decided(Verdict::Unknown)),
            (Ok(Some(_)), None) => {
                return only("Dovecot does not know this user, and Roost would".to_owned());
            }
            (Ok(None), Some(_)) => {
                return only("Roost does not know this user, so logins fail and mail bounces".to_owned());
            }
            (Err(error), _) => return only(format!("logins and mail would be deferred: {}", error.message)),
        };

        let mut faults = self.site_faults.clone();
        faults.extend(self.login_fault(node, name)?);
        let mut view = match first_views.get(&user.name) {
            Some(view) => view.clone(),
            None => node.account(name)?,
        };
        first_views.insert(user.name.clone(), view.clone());
        if view.folders.is_none() {
            faults.extend(view.gaps.iter().map(|(_, why)| format!("the account would not open: {why}")));
        } else {
            self.await_shared_subscriptions(node, name, before, &mut view);
            faults.extend(self.script_fault(node, name, &view)?);
            faults.extend(adoption_faults(node, &user.name));
            faults.extend(self.delivery_fault(node, name)?);
        }
        Ok(Trial::Opened { faults, user, view: Box::new(view) })
    }

    fn login_fault(&self, node: &RehearsalNode, name: &str) -> Result<Option<String>, AdminError> {
        let for_users = self
            .config
            .auth
            .passdb
            .iter()
            .filter(|entry| entry.master != Some(true) && entry.deny != Some(true));
        let drivers: Vec<Driver> = for_users.map(|entry| entry.driver).collect();
        let is_common = |driver: &str| ["static", "oauth2"].contains(&driver);
        if drivers.iter().all(|driver| is_common(driver.name()))
            && let Some(lost) = self.dovecot.passdbs.iter().find(|driver| !is_common(driver))
        {
            return Ok(Some(format!("logins would be refused: no passdb replaces Dovecot's {lost}")));
        }

        Ok(match node.login(name) {
            Ok(prospect) if !prospect.has_password => None,
            Ok(prospect) if prospect.may_log_in => {
                let is_needed =
                    |one: &&FailingPassdb| one.passdb.is_some_and(|at| prospect.passdbs.contains(&at));
                let failing = self.failing_passdbs.iter().flatten().find(is_needed);
                failing.map(|failing| format!("logins would fail: {}", failing.why))
            }
            Ok(_) if self.dovecot.refuses_login(name)? => None,
            Ok(prospect) => Some(format!("logins would be refused: {}", prospect.reason.unwrap_or_default())),
            Err(error) => Some(format!("logins would fail: {}", error.message)),
        })
    }

    /// With `acl.adopt_owners_subscriptions`, they come with the adoption of the other user's account.
    fn await_shared_subscriptions(
        &self,
        node: &RehearsalNode,
        name: &str,
        before: &AccountView,
        view: &mut AccountView,
    ) {
        let separator = protocols::names(&self.config).separator;
        let prefix = format!("{}{separator}", self.config.acl.prefix);
        let all = before.subscriptions.iter().flatten();
        let shared: Vec<_> = all
            .filter(|name| self.config.acl.adopt_owners_subscriptions && name.starts_with(&prefix))
            .collect();

        for owner in shared.iter().filter_map(|name| name[prefix.len()..].split(separator).next()) {
            let _unknown = node.ask(["quota", "get"], owner, &[]);
        }
        let until = time::now() + SUBSCRIPTIONS_WAIT;
        while time::now() < until
            && view.subscriptions.as_ref().is_some_and(|own| shared.iter().any(|name| !own.contains(*name)))
        {
            std::thread::sleep(POLL);
            view.subscriptions =
                node.ask(["mailbox", "list"], name, &["-s"]).ok().as_deref().map(view::names);
        }
    }

    fn script_fault(
        &self,
        node: &RehearsalNode,
        name: &str,
        view: &AccountView,
    ) -> Result<Option<String>, AdminError> {
        let sieve = &self.config.sieve;
        let Some(script) = view.active_script.as_ref().filter(|_| sieve.run_personal) else {
            return Ok(None);
        };
        let checked = sieve::check_with(&node.script(name, script)?, &sieve.user_extensions);
        Ok(checked.err().map(|error| format!("the Sieve script {script:?} would not run: {error}")))
    }

    fn delivery_fault(&self, node: &RehearsalNode, name: &str) -> std::io::Result<Option<String>> {
        let (service, delivery) = if self.config.listen.lmtp.is_empty() {
            ("lda", node.deliver_by_command(name)?)
        } else {
            ("lmtp", node.deliver_by_lmtp(name)?)
        };
        let fault = match delivery {
            Delivery::Decided => return Ok(None),
            Delivery::UnknownUser => "mail would bounce, as for an unknown user".to_owned(),
            Delivery::Deferred(why) => format!("mail would be deferred: {why}"),
        };
        Ok(self.dovecot.takes_mail(name, service)?.then_some(fault))
    }

    fn conclude(
        &mut self,
        trial: Trial,
        known: Option<&(DovecotUser, AccountView)>,
        batch: &[&DovecotUser],
        began: i64,
    ) -> Result<Verdict, AdminError> {
        let (mut lines, served, mut roost, (user, before)) = match (trial, known) {
            (Trial::Opened { faults, user, view }, Some(known)) => (faults, user, view, known),
            (Trial::Opened { faults, .. }, None) => return Ok(Verdict::Compared(faults)),
            (Trial::Decided(verdict), _) => return Ok(verdict),
        };
        for (part, why) in &before.gaps {
            self.warnings.insert(format!("{part} were not compared: {why}"));
        }

        roost.active_script = roost.active_script.or_else(|| self.default_script.clone());
        let differences = |after| Views { before, roost: &roost, after, began }.differences(&self.config);
        if roost.folders.is_some() && !differences(before).is_empty() {
            if !before.has_mail()
                && (roost.has_mail() || served.name != user.name)
                && let Some(owner) = self.owner_of_alias(user, &served.name, batch)?
            {
                self.warnings
                    .insert(format!("{} has the home of {owner}, and would show that account", user.name));
                return Ok(Verdict::Compared(lines));
            }

            // No login reaches the store that Dovecot's userdb has for such a name.
            if !before.has_mail() && self.dovecot.logs_in_as(&user.name, &served.name)? {
                self.warnings
                    .insert(format!("{} logs in as {}, who would also get its mail", user.name, served.name));
                return Ok(Verdict::Compared(lines));
            }

            let after = self.second_view(user, &roost)?;
            lines.extend(differences(&after));
        }

        // Users cannot see their home, but it explains the rest.
        let home = served.home;
        if let Some(old) = user.home.as_ref().filter(|old| **old != home && !lines.is_empty()) {
            lines.insert(0, format!("the home is {}, and would be {}", old.display(), home.display()));
        }
        Ok(Verdict::Compared(lines))
    }

    /// The user whose home Dovecot gives to `alias` too, but with another store. docker-mailserver has such a line for
    /// each alias, so that the user's quota applies. `served` is Roost's name for the account.
    fn owner_of_alias(
        &self,
        alias: &DovecotUser,
        served: &str,
        batch: &[&DovecotUser],
    ) -> Result<Option<String>, AdminError> {
        let served = self.dovecot.user(served)?;
        let is_owner = |user: &&DovecotUser| {
            alias.home.is_some() && user.home == alias.home && user.paths != alias.paths
        };
        Ok(served.iter().chain(batch.iter().copied()).find(is_owner).map(|user| user.name.clone()))
    }

    /// Dovecot's view, without the names that Roost lacks and Dovecot cannot open either.
    fn second_view(&self, user: &DovecotUser, roost: &AccountView) -> std::io::Result<AccountView> {
        let mut view = self.dovecot.account(user, &self.common)?;
        for name in &view.listed - &roost.listed {
            let has_status = view.folders.as_ref().is_some_and(|folders| folders.contains_key(&name));
            if !has_status && !self.dovecot.opens(user, &self.common, &name)? {
                view.listed.remove(&name);
            }
        }
        Ok(view)
    }
}

/// What the node has logged about rights that it does not enforce.
fn adoption_faults(node: &RehearsalNode, user: &str) -> Vec<String> {
    node.log(OWNER_RESTRICTED)
        .into_iter()
        .filter(|line| line.fields["user"] == user && line.fields["fault"] == OWNER_RESTRICTED)
        .map(|line| format!("{}: {}", line.fields["mailbox"], line.message))
        .collect()
}

/// The rehearsing node has no programs, because it must not run them.
fn program_faults(config: &Config) -> std::io::Result<Vec<String>> {
    // A node with a wrong `node.run_as` does not start, and says why.
    let Ok(run_as) = privileges::run_as(config.node.run_as.as_deref()) else { return Ok(Vec::new()) };
    let unusable = privileges::as_node(run_as, || programs::unusable(config))?;
    Ok(unusable.iter().map(|program| format!("a program would not run: {program}")).collect())
}

fn unserved_protocols(listen: &config::Listen, dovecots: &[String]) -> Vec<String> {
    let protocols = [("imap", [&listen.imap, &listen.imaps]), ("pop3", [&listen.pop3, &listen.pop3s])];
    let unserved = protocols.into_iter().filter(|(name, listeners)| {
        listeners.iter().all(|list| list.is_empty()) && dovecots.iter().any(|on| on == name)
    });
    unserved.map(|(name, _)| format!("nothing would listen for {}", name.to_uppercase())).collect()
}

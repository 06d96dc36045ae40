//! `roost rehearse` finds what users would notice after a switch, while Dovecot still serves them.
//!
//! Invariant: no store changes. Dovecot's queries and Roost's node run on overlays.

mod compare;
mod dovecot;
mod node;
pub(crate) mod overlay;
mod peer;
mod replicas;
mod stage;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use model::count::counted;
use nfs_compat::{DiskFs, Fs as _};
use rpc::admin::Progress;
use serde::Serialize;

use crate::admin::{AdminError, ErrorKind};
use crate::cli::Globals;
use crate::cli::exit::{Exit, eprint_line, print_line};
use crate::cli::progress::ProgressDisplay;
use crate::server::load_config;
use crate::server::rehearsal::Scratch;
use crate::time;
use dovecot::Dovecot;
use peer::{Peer, Request};
use replicas::{Difference, Replica};
use stage::{Stage, Verdict};

/// How many users are compared if none is named.
const SAMPLE_USERS: usize = 20;
/// The most users of one node.
const BATCH_USERS: usize = 100;
/// How long Dovecot's replicator gets to remove a difference.
const REPLICATOR_WAIT: Duration = Duration::from_secs(2);

/// Compare what Dovecot serves with what Roost would, before a switch
///
/// Run it as root, with --config naming the imported configuration. It starts a node on overlays, so no store changes.
/// For each user it asks the passdbs, opens the account and delivers a message. It compares the folders with their
/// UIDVALIDITY and number of messages, the subscriptions, the quota limits and the active Sieve script. Without USER
/// or -A, it takes the first 20 users. Exits with 1 if a user would notice a difference.
///
/// With --peer, it rehearses on both servers of a replicator pair. It also lists each mailbox in which their mail
/// differs, with what the switch would do to it.
#[derive(Debug, Args)]
pub(crate) struct RehearseArgs {
    /// The configuration of the running Dovecot
    #[arg(value_name = "DOVECOT_CONF")]
    file: PathBuf,
    #[arg(value_name = "USER")]
    users: Vec<String>,
    /// Compare all users that either server can list
    #[arg(short = 'A', long, conflicts_with = "users")]
    all: bool,
    /// Dovecot's own doveadm
    #[arg(long, value_name = "PROGRAM", default_value = "doveadm")]
    doveadm: PathBuf,
    /// The other server of a pair, which ssh reaches as root. It needs the same paths
    #[arg(long, value_name = "HOST")]
    peer: Option<String>,
    /// Answer the rehearsal of the other server
    #[arg(long, hide = true, conflicts_with = "peer")]
    for_peer: bool,
}

#[derive(Serialize)]
struct UserReport {
    user: String,
    /// What the user would notice.
    differences: Vec<String>,
    /// How the two servers of a pair differ without harm.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    notes: Vec<String>,
    /// True if Roost serves the user already, so that nothing was compared.
    moved: bool,
}

pub(crate) fn run(args: &RehearseArgs, globals: &Globals) -> Result<Exit, AdminError> {
    let config_file = globals.config_file();
    let config =
        load_config(&config_file).map_err(|errors| AdminError::new(ErrorKind::Config, errors.join("\n")))?;

    let directory = tempfile::Builder::new().prefix("rehearsal-").tempdir()?;
    let scratch = Scratch(directory.path().canonicalize()?);
    DiskFs::new().create_dir(&scratch.memory()).map_err(std::io::Error::other)?;
    // The node's user needs to reach its own directories in there.
    crate::server::sockets::set_mode(scratch.path(), 0o711).map_err(std::io::Error::other)?;

    let dovecot = Dovecot::new(&args.doveadm, &args.file, scratch.clone())?;
    let mut stage = Stage::new(config, &config_file, dovecot, scratch)?;
    if args.for_peer {
        return peer::serve(&mut stage).map(|()| Exit::Ok);
    }

    let peer =
        args.peer.as_ref().map(|host| Peer::start(host, &peer_arguments(args, globals)?)).transpose()?;
    let mut rehearsal = Rehearsal { args, stage, peer };
    let users = rehearsal.select_users()?;
    let mut display = ProgressDisplay::default();
    let mut reports = Vec::new();
    for (number, batch) in users.chunks(BATCH_USERS).enumerate() {
        let done = (number * BATCH_USERS) as u64;
        let progress = Progress {
            done,
            total: Some(users.len() as u64),
            unit: "users".into(),
            label: "rehearse".into(),
        };
        display.show(&progress, time::now());

        for report in rehearsal.reports(batch)? {
            for line in report.differences.iter().chain(&report.notes).filter(|_| !globals.json) {
                display.clear();
                print_line(format!("{}: {line}", report.user).replace(char::is_control, " "));
            }
            reports.push(report);
        }
    }
    display.clear();

    let theirs = rehearsal.peer.as_mut().map(Peer::warnings).transpose()?;
    for warning in rehearsal.stage.warnings.iter().chain(theirs.iter().flatten()) {
        eprint_line(format!("warning: {warning}").replace(char::is_control, " "));
    }
    summarize(&reports, globals)
}

fn peer_arguments(args: &RehearseArgs, globals: &Globals) -> Result<Vec<String>, AdminError> {
    let mut words =
        vec!["rehearse".to_owned(), "--for-peer".to_owned(), format!("--doveadm={}", args.doveadm.display())];
    if let Some(config) = &globals.config {
        words.push(format!("--config={}", std::path::absolute(config)?.display()));
    }
    words.push(std::path::absolute(&args.file)?.display().to_string());
    Ok(words)
}

struct Rehearsal<'a> {
    args: &'a RehearseArgs,
    stage: Stage,
    peer: Option<Peer>,
}

impl Rehearsal<'_> {
    /// Has each name once.
    fn select_users(&mut self) -> Result<Vec<String>, AdminError> {
        let mut users = match &mut self.peer {
            _ if !self.args.users.is_empty() => self.args.users.clone(),
            _ if !self.args.all => self.stage.users(SAMPLE_USERS)?,
            None => self.stage.users(usize::MAX)?,
            Some(peer) => {
                <[_; 2]>::from(peer.beside(&Request::Users, || self.stage.users(usize::MAX))?).concat()
            }
        };
        let mut seen = BTreeSet::new();
        users.retain(|user| seen.insert(user.clone()));

        if users.is_empty() {
            return Err(AdminError::usage("neither server can list the users: name some"));
        }
        Ok(users)
    }

    /// Leaves out the names that are passed over.
    fn reports(&mut self, batch: &[String]) -> Result<Vec<UserReport>, AdminError> {
        let is_named = !self.args.users.is_empty();
        let users = if is_named { batch.to_vec() } else { self.stage.without_unused(batch)? };
        let verdicts = match &mut self.peer {
            None => self.stage.rehearse(&users)?,
            Some(peer) => {
                let (own, theirs): (_, Vec<Verdict>) =
                    peer.beside(&Request::Rehearse(users.clone()), || self.stage.rehearse(&users))?;
                own.into_iter().zip(theirs).map(|(own, theirs)| of_both(own, theirs, &peer.place)).collect()
            }
        };

        let mut reports = Vec::new();
        for (user, verdict) in users.into_iter().zip(verdicts) {
            let (differences, moved) = match verdict {
                Verdict::Compared(differences) => (differences, false),
                Verdict::Moved => (Vec::new(), true),
                Verdict::Unknown if is_named => return Err(AdminError::no_user(&user)),
                Verdict::Unknown => {
                    self.stage
                        .warnings
                        .insert(format!("{user} is listed, but neither server has such a user"));
                    continue;
                }
            };
            reports.push(UserReport { user, differences, notes: Vec::new(), moved });
        }

        self.compare_replicas(reports.iter_mut().filter(|report| !report.moved).collect())?;
        Ok(reports)
    }

    /// A mailbox counts only if it still differs after a while.
    fn compare_replicas(&mut self, reports: Vec<&mut UserReport>) -> Result<(), AdminError> {
        let first = self.differences(&reports)?;
        let (doubtful, first): (Vec<_>, Vec<_>) =
            reports.into_iter().zip(first).filter(|(_, found)| !found.is_empty()).unzip();
        if doubtful.is_empty() {
            return Ok(());
        }

        std::thread::sleep(REPLICATOR_WAIT);
        let second = self.differences(&doubtful)?;
        for ((report, first), second) in doubtful.into_iter().zip(first).zip(second) {
            for (_, Difference { text, is_harmful }) in
                second.into_iter().filter(|(name, _)| first.contains_key(name))
            {
                if is_harmful { report.differences.push(text) } else { report.notes.push(text) }
            }
        }
        Ok(())
    }

    /// By mailbox, for each user. There are none without a peer.
    fn differences(
        &mut self,
        reports: &[&mut UserReport],
    ) -> Result<Vec<BTreeMap<String, Difference>>, AdminError> {
        let Some(peer) = &mut self.peer else { return Ok(Vec::new()) };
        let users: Vec<String> = reports.iter().map(|report| report.user.clone()).collect();
        let (own, theirs): (_, Vec<Option<Replica>>) =
            peer.beside(&Request::Replicas(users.clone()), || Ok(replicas::read(&self.stage, &users)?))?;

        let mut differences = Vec::new();
        for (user, (own, theirs)) in users.iter().zip(own.iter().zip(&theirs)) {
            let both = own.as_ref().zip(theirs.as_ref());
            if both.is_none() {
                self.stage
                    .warnings
                    .insert(format!("the stores of {user} were not compared, because a Dovecot opens none"));
            }
            differences.push(
                both.map(|both| replicas::compare(both.into(), ["here", &peer.place])).unwrap_or_default(),
            );
        }
        Ok(differences)
    }
}

/// One verdict for a user at both servers.
fn of_both(own: Verdict, theirs: Verdict, place: &str) -> Verdict {
    let lines = |verdict: Verdict| match verdict {
        Verdict::Compared(lines) => lines,
        Verdict::Moved => vec!["Roost serves this user already, but only on one server".to_owned()],
        Verdict::Unknown => vec!["there is no such user, unlike on the other server".to_owned()],
    };
    match (own, theirs) {
        (Verdict::Moved, Verdict::Moved) => Verdict::Moved,
        (Verdict::Unknown, Verdict::Unknown) => Verdict::Unknown,
        (own, theirs) => {
            let theirs = lines(theirs).into_iter().map(|line| format!("{place}: {line}"));
            Verdict::Compared(lines(own).into_iter().chain(theirs).collect())
        }
    }
}

fn summarize(reports: &[UserReport], globals: &Globals) -> Result<Exit, AdminError> {
    let affected = reports.iter().filter(|report| !report.differences.is_empty()).count();
    let compared = reports.iter().filter(|report| !report.moved).count();
    if globals.json {
        let value = serde_json::json!({ "compared": compared, "affected": affected, "users": reports });
        print_line(format_args!("{value:#}"));
    } else {
        print_line(format_args!(
            "{affected} of {compared} would notice a difference",
            compared = counted(compared, "user")
        ));
    }

    if compared == 0 {
        let why = if reports.is_empty() {
            "no listed user has mail: name some"
        } else {
            "Roost serves these users already"
        };
        return Err(AdminError::new(ErrorKind::NoUser, format!("nobody was compared, because {why}")));
    }
    Ok(if affected == 0 { Exit::Ok } else { Exit::Error(ErrorKind::CheckFailed) })
}

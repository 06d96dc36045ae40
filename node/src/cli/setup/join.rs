//! `roost join` sets a machine up with a token from `roost invite`.
//!
//! Invariant: the token is redeemed only after all checks have passed, so it still works after a refusal.

use std::io::{BufRead as _, Read as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use clap::Args;
use config::{Config, NodeRole};
use nfs_compat::{DiskFs, Fs};
use nix::unistd::{getegid, geteuid};
use rpc::pki;
use serde::de::DeserializeOwned;
use serde_json::json;
use toml::Table;

use super::draft::{self, Draft};
use super::files::{NewFiles, Readers};
use super::imported::Imported;
use super::{MachineArgs, misconfigured};
use crate::admin::{AdminError, ErrorKind};
use crate::cli::exit::{Exit, eprint_line, print_line};
use crate::cli::{CONFIG_DEFAULT, Globals};
use crate::context::verdict::{SET_CLOCKS, SKEW_S_MAX};
use crate::frontend::listener::bind_tcp;
use crate::roster::messages::{self, Admission, Applicant, Offer, Request};
use crate::roster::token::Token;
use crate::roster::{InvitedRole, Member, store};
use crate::server::preflight;
use crate::server::privileges::RunAs;
use crate::server::reconfigure::follow_settings;
use crate::server::same_tree::marker_path;
use crate::settings::keys::{self, set};
use crate::settings::node_file::NodeFile;
use crate::{time, volume};

const EDGE_CONFIG_DEFAULT: &str = "/etc/roost-edge/roost.toml";
const TOKEN_BYTES_MAX: u64 = 64 << 10;

/// Join a site, or begin a second one, with a token from `roost invite`
///
/// Checks the clock, and for a node the mail volume and the user id. Then writes the file that --config names, and the
/// keys to the directory pki beside it. A file that has been edited is not replaced. A new site keeps the settings from
/// `roost config import`, and the mail. Start the node afterwards.
#[derive(Debug, Args)]
pub(crate) struct JoinArgs {
    /// The token, or - to read it from standard input
    token: String,
    /// The address at which other machines reach this one; an edge needs none
    #[arg(long, value_name = "HOST:PORT")]
    address: Option<String>,
    #[command(flatten)]
    machine: MachineArgs,
}

pub(crate) fn run(args: &JoinArgs, globals: &Globals) -> Result<Exit, AdminError> {
    let token = read_token(&args.token)?;
    let role = match token.role {
        InvitedRole::Node | InvitedRole::Site { .. } => NodeRole::Full,
        InvitedRole::Arbiter => NodeRole::Arbiter,
        InvitedRole::Edge => NodeRole::Edge,
    };
    let file = config_file(globals, role);
    let imported = match (&token.role, args.machine.from_dovecot.as_deref()) {
        (InvitedRole::Site { .. }, dovecot_conf) => Imported::find(&file, dovecot_conf)?,
        (_, None) => draft::check_unedited(&file).map(|()| None)?,
        (_, Some(_)) => {
            return Err(AdminError::usage(
                "only a new site has settings of its own: leave out --from-dovecot",
            ));
        }
    };
    let own = own_address(args, role)?;

    let (inviter, mut offer) = Inviter::find(token)?;
    check_clock(&offer)?;
    let mut draft = match imported {
        Some(imported) => own_draft(&file, imported, &mut offer, args)?,
        None => draft(&file, role, &offer, args, &inviter)?,
    };
    if let Some(own) = own {
        draft.set("listen.peer", own.to_string());
        if let Ok(theirs) = draft::resolve(&inviter.address) {
            draft.move_listeners(theirs.ip(), own.ip());
        }
    }

    let config = draft.load()?;
    let mut files = NewFiles::begin(&config, &draft.file)?;
    check_machine(&config, &offer, &inviter, &mut files)?;

    let address = args.address.clone().filter(|_| own.is_some()).unwrap_or_default();
    let admission = enrol(&inviter, address, &config, &draft.file, &mut files)?;
    draft.set("node.id", i64::from(admission.id));
    if role != NodeRole::Full {
        draft.set_members(&admission.site.members);
    }
    for (key, value) in crate::settings::peer_rules::restored(&admission.former_rules, &inviter.token.site) {
        draft.set(&key, value);
    }

    let config = draft.load()?;
    if let Some(scripts) = offer.scripts.clone() {
        let settings = draft.split_off_site(scripts);
        if let InvitedRole::Site { .. } = inviter.token.role {
            let ca_key = files.read(&draft.file.with_file_name("pki/ca.key")).unwrap_or_default();
            files.write_settings(&config, &ca_key, settings)?;
        }
    }
    files.write(&draft.file, &draft.text(), Readers::NodesGroup)?;
    let run_as = files.run_as;
    files.keep()?;

    report(&config, &draft, &Lacks::of(&draft.file, run_as), &offer, globals.json);
    Ok(Exit::Ok)
}

/// Reads no further than the token's end, because a `roost invite` that answers by itself still runs.
fn read_token(argument: &str) -> Result<Token, AdminError> {
    // A mail program or a terminal may have wrapped it.
    let parse = |bytes: &[u8]| {
        Token::parse(&encoding_rs::UTF_8.decode(bytes).0.split_whitespace().collect::<String>())
    };

    let mut token = parse(argument.as_bytes());
    let mut bytes = Vec::new();
    let mut input = std::io::stdin().lock().take(TOKEN_BYTES_MAX);
    while argument == "-" && token.is_none() && input.read_until(b'\n', &mut bytes)? > 0 {
        token = parse(&bytes);
    }
    token.ok_or_else(|| {
        AdminError::new(ErrorKind::NotPermitted, "this is not a whole token of `roost invite`; copy it again")
    })
}

fn config_file(globals: &Globals, role: NodeRole) -> PathBuf {
    let file = globals.config_file();
    let is_default = globals.config.is_none() && file == Path::new(CONFIG_DEFAULT);
    if is_default && role == NodeRole::Edge { EDGE_CONFIG_DEFAULT.into() } else { file }
}

/// The address for `listen.peer`, which must be free on this machine.
fn own_address(args: &JoinArgs, role: NodeRole) -> Result<Option<SocketAddr>, AdminError> {
    if role == NodeRole::Edge {
        return Ok(None);
    }
    let address =
        args.address.as_deref().ok_or_else(|| AdminError::usage("this role needs --address HOST:PORT"))?;
    let address = draft::resolve(address)?;
    bind_tcp(address).map_err(|error| misconfigured(format!("--address: {error:#}")))?;
    Ok(Some(address))
}

/// The node of the site that answers.
struct Inviter {
    token: Token,
    address: String,
}

impl Inviter {
    fn find(token: Token) -> Result<(Self, Offer), AdminError> {
        let mut failures = Vec::new();
        for address in &token.addresses {
            let inviter = Self { token: token.clone(), address: address.clone() };
            match inviter.examine(None) {
                Err(error) if error.kind == ErrorKind::TryAgain => failures.push(error.message),
                offer => return Ok((inviter, offer?)),
            }
        }
        Err(AdminError::try_again(format!(
            "no node of site {} can admit this machine\n{}",
            token.site,
            failures.join("\n")
        )))
    }

    fn examine(&self, marker: Option<u64>) -> Result<Offer, AdminError> {
        self.ask(&Request::Examine { token: self.token.to_string(), marker })
    }

    fn ask<T: DeserializeOwned>(&self, request: &Request) -> Result<T, AdminError> {
        let ca = self.token.ca().unwrap_or_default();
        let call = async {
            let stream = rpc::enrolment::connect_pinned(&self.address, &self.token.site, ca).await?;
            messages::exchange(stream, request).await
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(runtime
            .block_on(call)
            .map_err(|error| AdminError::try_again(format!("{}: {error}", self.address)))??)
    }
}

fn check_clock(offer: &Offer) -> Result<(), AdminError> {
    let skew_s = offer.unix_s.abs_diff(time::unix_s());
    if skew_s > SKEW_S_MAX {
        return Err(misconfigured(format!(
            "this machine's clock is {skew_s} s away from the site's. {SET_CLOCKS}"
        )));
    }
    Ok(())
}

/// Takes only the new site's name and place from the offer, and drops the rest of that.
fn own_draft(
    file: &Path,
    imported: Imported,
    offer: &mut Offer,
    args: &JoinArgs,
) -> Result<Draft, AdminError> {
    let offered = offered_settings(offer)?;
    let mut draft = Draft::of_import(file, imported, &args.machine)?;
    for (section, key) in [("cluster", "site"), ("replication", "slot"), ("replication", "standby")] {
        if let Some(value) = offered.get(section).and_then(|section| section.get(key)) {
            draft.set(&format!("{section}.{key}"), value.clone());
        }
    }

    offer.scripts = None;
    offer.withheld.clear();
    Ok(draft)
}

fn offered_settings(offer: &Offer) -> Result<Table, AdminError> {
    offer.settings.parse().map_err(|_| AdminError::internal("cannot read the site's settings"))
}

/// Until the site has answered, an edge or an arbiter has stand-ins for its id and for the members.
fn draft(
    file: &Path,
    role: NodeRole,
    offer: &Offer,
    args: &JoinArgs,
    inviter: &Inviter,
) -> Result<Draft, AdminError> {
    let mut settings = offered_settings(offer)?;
    match inviter.token.role {
        InvitedRole::Edge => set(&mut settings, "listen.imaps", vec!["0.0.0.0:993"]),
        InvitedRole::Site { .. } => set(&mut settings, "listen.admin_http", vec!["127.0.0.1:1080"]),
        InvitedRole::Node | InvitedRole::Arbiter => {}
    }

    let given = keys::select(&settings, |key| !keys::is_own(key));
    let mut draft = Draft::new(file, role, settings, &args.machine)?;
    let has_own_users = draft.get("auth.passdb") != given.get("auth").and_then(|auth| auth.get("passdb"));
    if inviter.token.role == InvitedRole::Node && offer.scripts.is_some() && has_own_users {
        return Err(misconfigured(
            "the site's settings name the passwd-file of all its nodes: leave out --users",
        ));
    }

    if role != NodeRole::Full {
        let member =
            |id, is_arbiter| Member { id, address: inviter.address.clone(), is_arbiter, is_joining: false };
        draft.set_members(&[member(1, role == NodeRole::Arbiter), member(2, false)]);
    }
    Ok(draft)
}

fn check_machine(
    config: &Config,
    offer: &Offer,
    inviter: &Inviter,
    files: &mut NewFiles,
) -> Result<(), AdminError> {
    let fs = DiskFs::new();
    let root = &config.mail.root;
    let state_dir = &config.node.state_dir;
    let tls = &config.cluster.tls;
    let has_anothers_certificate = tls
        .certificate
        .as_ref()
        .zip(tls.key.as_ref())
        .is_some_and(|(certificate, key)| certificate.exists() && !key.exists());
    if has_anothers_certificate || fs.exists(&state_dir.join("raft"))? {
        let why = format!(
            "{} has the state of a node: stop that node and empty it, or use --state-dir",
            state_dir.display()
        );
        return Err(AdminError::new(ErrorKind::CannotCreate, why));
    }

    match inviter.token.role {
        InvitedRole::Edge | InvitedRole::Arbiter => return Ok(()),
        InvitedRole::Node => {
            check_user(offer, files)?;
            check_same_tree(root, inviter, files)?;
        }
        InvitedRole::Site { .. } => {
            files.make_mail_root(root)?;
            let own_files = [::store::paths::superblock(root), store::directory(root)];
            if files.on_volume(|| Ok(own_files.iter().any(|path| fs.exists(path).unwrap_or(false))))? {
                let why = format!(
                    "{} belongs to a site already: a new site needs its own --mail-root",
                    root.display()
                );
                return Err(AdminError::new(ErrorKind::CannotCreate, why));
            }
        }
    }
    files.check_volume(root)?;

    // A missing file only defers mail.
    let mut passwd_files = config.auth.passdb.iter().filter_map(|passdb| passdb.path.as_ref()).peekable();
    let first = passwd_files.peek().copied();
    let are_empty = passwd_files.all(|file| fs.metadata(file).is_ok_and(|file| file.length == 0));
    match first.filter(|_| are_empty && offer.has_users) {
        Some(file) => Err(misconfigured(format!(
            "{} is empty, so this node would bounce the mail of the site's users: fill it first, or use --users",
            file.display()
        ))),
        None => Ok(()),
    }
}

fn check_user(offer: &Offer, files: &NewFiles) -> Result<(), AdminError> {
    let uid = files.run_as.map_or(geteuid().as_raw(), |run_as| run_as.uid());
    let gid = files.run_as.map_or(getegid().as_raw(), |run_as| run_as.gid());
    if uid == offer.uid {
        return Ok(());
    }
    Err(misconfigured(format!(
        "the site's mail belongs to uid {0}, and this node would run as uid {uid}:{gid}. Give the user the same id on \
         all nodes, or use --run-as {0}:{1}",
        offer.uid, offer.gid
    )))
}

/// Has the site look for a file that this machine makes.
fn check_same_tree(root: &Path, inviter: &Inviter, files: &NewFiles) -> Result<(), AdminError> {
    let fs = DiskFs::new();
    let other_tree = |why: &dyn std::fmt::Display| {
        misconfigured(format!(
            "{} is not the site's mail volume ({why}): mount that there, or use --mail-root",
            root.display()
        ))
    };

    let marker = rand::random();
    let path = marker_path(root, marker);
    files.on_volume(|| {
        volume::read(&fs, root, &inviter.token.site).map_err(|error| other_tree(&error))?;
        fs.create_unique(&path).map(drop).map_err(|error| other_tree(&error))
    })?;
    let offer = inviter.examine(Some(marker));
    files.on_volume(|| Ok(fs.unlink_auxiliary(&path)?))?;

    if offer?.sees_marker { Ok(()) } else { Err(other_tree(&"the site does not see a file made in it")) }
}

/// Redeems the token, and stores the keys.
fn enrol(
    inviter: &Inviter,
    address: String,
    config: &Config,
    file: &Path,
    files: &mut NewFiles,
) -> Result<Admission, AdminError> {
    let redeem = |applicant| {
        inviter.ask::<Admission>(&Request::Redeem { token: inviter.token.to_string(), applicant })
    };
    let incomplete = || AdminError::internal("the site's answer is incomplete");
    let applicant = Applicant { address: address.clone(), ..Applicant::default() };

    if let InvitedRole::Site { .. } = inviter.token.role {
        let ca = super::init::write_ca(files, file)?;
        let admission = redeem(Applicant { ca: ca.certificate.clone(), ..applicant })?;
        files.write_roster(config, ca, |roster| {
            roster.set_member(Member {
                id: admission.id,
                address: address.clone(),
                is_arbiter: false,
                is_joining: false,
            });
            admission.site.sites.iter().for_each(|site| roster.set_site(site.clone()));
            roster.former_keys.clone_from(&admission.former_keys);
        })?;
        return Ok(admission);
    }

    let admission = if let Some(path) = &config.cluster.tls.certificate {
        let key = pki::make_key().map_err(AdminError::internal)?;
        files.write(&file.with_file_name("pki/node.key"), &key.private, Readers::Starter)?;
        let admission = redeem(Applicant { public_key: key.public, ..applicant })?;
        files.write(path, admission.site.certificate.as_ref().ok_or_else(incomplete)?, Readers::Node)?;
        admission
    } else {
        let admission = redeem(applicant)?;
        let key = admission.ca_key.as_ref().ok_or_else(incomplete)?;
        files.write(&file.with_file_name("pki/ca.key"), key, Readers::Starter)?;
        admission
    };

    if !config.is_full_node() {
        files.write(
            &crate::roster::follower::members_file(config),
            &json!(admission.site.members).to_string(),
            Readers::Node,
        )?;
    }
    files.write(&file.with_file_name("pki/ca.pem"), &admission.ca, Readers::Everybody)?;
    Ok(admission)
}

/// What keeps the new node from serving.
#[derive(Default)]
struct Lacks {
    /// Files and environment variables.
    needs: Vec<String>,
    /// The other errors of `roost config check`.
    problems: Vec<String>,
}

impl Lacks {
    /// This drops root for good.
    fn of(path: &Path, run_as: Option<RunAs>) -> Self {
        let load = || {
            let file = NodeFile::read(path)?;
            follow_settings::take_before_start(&file, run_as).map_err(|error| vec![format!("{error:#}")])?;
            Ok((file.load()?, file))
        };
        let (config, file) = match load() {
            Ok(loaded) => loaded,
            Err(problems) => return Self { problems, ..Self::default() },
        };

        // Root may be unable to look into the mail volume, and the node's user into a directory of keys.
        let mut missing: Vec<&PathBuf> = config.named_files().into_iter().map(|named| named.path).collect();
        missing.retain(|path| !path.exists());
        let mut problems = preflight::examine(&file, &config).errors;
        missing.retain(|path| !path.exists());

        let mut needs: Vec<String> = missing.iter().map(|path| path.display().to_string()).collect();
        needs.extend(draft::variables(&config).iter().map(|name| format!("the environment variable {name}")));
        problems.retain(|problem| !needs.iter().any(|need| problem.contains(need)));
        Self { needs, problems }
    }
}

fn report(config: &Config, draft: &Draft, lacks: &Lacks, offer: &Offer, as_json: bool) {
    let file = &draft.file;
    let Lacks { needs, problems } = lacks;
    let withheld = &offer.withheld;
    let role = config.node.role;
    let id = config.node.id;
    let site = &config.cluster.site;

    if offer.is_returning {
        eprint_line(format_args!(
            "site {site} had settings of its own, such as [backup] and the modes for its peers. It makes no backups until \
             you set them again"
        ));
    }
    if as_json {
        return print_line(json!({
            "config": file, "site": site, "id": id, "role": role.name(), "needs": needs, "problems": problems,
            "not_copied": withheld,
        }));
    }

    if !withheld.is_empty() {
        eprint_line(format_args!("each site has its own, so these were not copied: {}", withheld.join(", ")));
    }
    needs.iter().for_each(|need| eprint_line(format_args!("it still needs {need}")));
    problems.iter().for_each(eprint_line);

    let word = if role == NodeRole::Full { "node" } else { role.name() };
    let when = if !needs.is_empty() || !problems.is_empty() {
        "once `roost config check` passes"
    } else if offer.awaits_start {
        "when you start the others"
    } else if draft.is_imported() {
        "in Dovecot's place"
    } else {
        "now"
    };
    print_line(format_args!("{} is {word} {id} of site {site}. Start it {when}.", file.display()));
}

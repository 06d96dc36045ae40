//! `roost init` sets up the first node of a new site.

use std::path::Path;
use std::sync::Arc;

use clap::Args;
use clap::builder::ArgPredicate;
use config::{Config, NodeRole};
use nfs_compat::{DiskFs, Fs as _};
use rpc::pki::{self, CertificateAndKey};
use serde_json::json;
use site_claim::SiteClaim;
use toml::Table;

use super::draft::{self, Draft};
use super::files::{NewFiles, Readers};
use super::from_backup::{self, BackupArgs};
use super::imported::Imported;
use super::{MachineArgs, misconfigured};
use crate::admin::{AdminError, ErrorKind};
use crate::cli::Globals;
use crate::cli::exit::{Exit, print_line};
use crate::roster::Member;
use crate::roster::store::RosterStore;
use crate::settings::keys::set;
use crate::settings::scripts::Scripts;
use crate::volume::{self, startup_check};

const FIRST_SITE: &str = "a";
/// As in the package's configuration, with the dashboard.
const LISTENERS: [(&str, &str); 4] = [
    ("listen.imap", "127.0.0.1:143"),
    ("listen.lmtp", "127.0.0.1:24"),
    ("listen.managesieve", "127.0.0.1:4190"),
    ("listen.admin_http", "127.0.0.1:1080"),
];

/// JMAP applications find these by their role, and do not create them.
const MAILBOXES: [&str; 5] = ["Archive", "Drafts", "Junk", "Sent", "Trash"];
/// These would change the names and the thread ids of existing mail.
const FOR_NEW_TREES: [(&str, &str); 2] =
    [("mail.name_escape", "\\"), ("mail.reply_markers_from", "1970-01-01")];

/// Set up the first node of a new site
///
/// Writes the file that --config names, and the site's CA to the directory pki beside it. A file that has been edited
/// is not replaced. One from `roost config import` keeps its settings. Start the node afterwards.
///
/// With --from-backup, the site gets the settings, the scripts and all mail of a lost one. The command first names each
/// secret that this machine lacks, and then exits with 78 without a change.
#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    /// The address at which other machines reach this node
    #[arg(long, value_name = "HOST:PORT")]
    pub(super) address: String,
    /// The name of the site; with --from-backup, the default is the name in the backup
    #[arg(
        long,
        value_name = "NAME",
        default_value = FIRST_SITE,
        default_value_if("from_backup", ArgPredicate::IsPresent, None)
    )]
    pub(super) site: Option<String>,
    #[command(flatten)]
    pub(super) machine: MachineArgs,
    #[command(flatten)]
    pub(super) backup: BackupArgs,
}

pub(crate) fn run(args: &InitArgs, globals: &Globals) -> Result<Exit, AdminError> {
    let file = globals.config_file();
    if let Some(location) = &args.backup.from_backup {
        draft::check_unedited(&file)?;
        return from_backup::run(location, args, globals);
    }

    let mut draft = match Imported::find(&file, args.machine.from_dovecot.as_deref())? {
        Some(imported) => Draft::of_import(&file, imported, &args.machine)?,
        None => new_site(&file, &args.machine)?,
    };
    let site = args.site.as_deref().unwrap_or(FIRST_SITE);
    if site != FIRST_SITE || draft.get("cluster.site").is_none() {
        draft.set("cluster.site", site);
    }
    draft.set("listen.peer", draft::resolve(&args.address)?.to_string());

    let config = draft.load()?;
    create(&mut draft, &config, &args.address, None)?;

    print_line(if globals.json {
        json!({ "config": draft.file, "site": config.cluster.site, "id": config.node.id }).to_string()
    } else {
        let start = if draft.is_imported() { " in Dovecot's place" } else { "" };
        format!(
            "{} is node {} of site {}. Start it{start}, and add machines with `roost invite`.",
            draft.file.display(),
            config.node.id,
            config.cluster.site
        )
    });
    Ok(Exit::Ok)
}

fn new_site(file: &Path, machine: &MachineArgs) -> Result<Draft, AdminError> {
    let mut settings = Table::new();
    set(&mut settings, "cluster.voters", draft::VOTERS);
    set(&mut settings, "node.sandbox", true);
    for (key, address) in LISTENERS {
        set(&mut settings, key, vec![address]);
    }

    let mut draft = Draft::new(file, NodeRole::Full, settings, machine)?;
    if machine.users.is_none() {
        draft.set_passwd_file("users".to_owned());
    }
    draft.set("mail.mailbox", MAILBOXES.map(special_mailbox).to_vec());
    if has_no_older_mail(
        &machine.mail_root.clone().map_or(Ok(config::Mail::default().root), std::path::absolute)?,
        file,
    ) {
        FOR_NEW_TREES.into_iter().for_each(|(key, value)| draft.set(key, value));
    }
    Ok(draft)
}

fn special_mailbox(name: &str) -> Table {
    let mut mailbox = Table::new();
    set(&mut mailbox, "name", name);
    set(&mut mailbox, "special_use", name.to_ascii_lowercase());
    set(&mut mailbox, "create", true);
    mailbox
}

/// Whether the tree is empty, or an earlier run has found it so.
fn has_no_older_mail(root: &Path, config_file: &Path) -> bool {
    let is_no_home = |name: &str| name.starts_with('.') || name == "lost+found";
    let is_empty = match DiskFs::new().read_dir(root) {
        Ok(entries) => entries.iter().all(|entry| is_no_home(&entry.name.to_string_lossy())),
        Err(error) => error.is_not_found(),
    };
    let earlier = crate::server::load_config(config_file);
    is_empty || earlier.is_ok_and(|earlier| earlier.mail.root == root && earlier.mail.name_escape.is_some())
}

/// Writes the first node's files. With `scripts`, the site begins with one copy of its settings.
pub(super) fn create(
    draft: &mut Draft,
    config: &Config,
    address: &str,
    scripts: Option<Scripts>,
) -> Result<(), AdminError> {
    let mut files = NewFiles::begin(config, &draft.file)?;
    files.make_mail_root(&config.mail.root)?;
    let ca = write_ca(&mut files, &draft.file)?;
    files.on_volume(|| check_no_other_node(config, &ca))?;
    files.check_volume(&config.mail.root)?;

    match scripts {
        Some(scripts) => {
            // The site whose backup this is may still be live.
            let claim = SiteClaim::new(Arc::new(DiskFs::new()), &config.mail.root);
            files.on_volume(|| Ok(claim.mark_as_copy()?))?;
            files.write_settings(config, &ca.key, draft.split_off_site(scripts))?;
        }
        None if draft.is_imported() => {}
        None => {
            let mut users = config.auth.passdb.iter().filter_map(|passdb| passdb.path.as_ref());
            users.try_for_each(|users| files.make_passwd_file(users, &config.mail.root))?;
        }
    }
    files.write(&draft.file, &draft.text(), Readers::NodesGroup)?;

    let own =
        Member { id: config.node.id, address: address.to_owned(), is_arbiter: false, is_joining: false };
    files.write_roster(config, ca, |roster| roster.set_member(own.clone()))?;
    files.keep()
}

/// Keeps the CA of an earlier run, which edges may know.
pub(super) fn write_ca(files: &mut NewFiles, config_file: &Path) -> Result<CertificateAndKey, AdminError> {
    let certificate = config_file.with_file_name("pki/ca.pem");
    let key = config_file.with_file_name("pki/ca.key");
    if let Some((certificate, key)) = files.read(&certificate).zip(files.read(&key)) {
        return Ok(CertificateAndKey { certificate, key });
    }

    let ca = pki::make_ca().map_err(AdminError::internal)?;
    files.write(&certificate, &ca.certificate, Readers::Everybody)?;
    files.write(&key, &ca.key, Readers::Starter)?;
    Ok(ca)
}

/// The tree must be new, or this node's alone.
fn check_no_other_node(config: &Config, ca: &CertificateAndKey) -> Result<(), AdminError> {
    let fs = DiskFs::new();
    let root = &config.mail.root;
    let is_served = volume::read(&fs, root, &config.cluster.site).map_err(misconfigured)?.is_some();
    let is_served_by_other = is_served && startup_check::served_tree_id(&fs, config).is_none();

    let ca = CertificateAndKey { certificate: ca.certificate.clone(), key: ca.key.clone() };
    let store = RosterStore::open(std::sync::Arc::new(fs), config.clone(), Some(ca)).ok();
    let is_alone = store.is_some_and(|store| {
        let roster = store.current_or_first();
        roster.sites.is_empty() && roster.members.iter().all(|member| member.id == config.node.id)
    });
    if is_alone && !is_served_by_other {
        return Ok(());
    }

    Err(AdminError::new(
        ErrorKind::CannotCreate,
        format!(
            "{} belongs to a site already. To add this machine, run `roost invite node` there and `roost join` here",
            root.display()
        ),
    ))
}

//! `roost demo`: runs two sites as real processes on loopback, with two domains and sample mail.
//!
//! Invariants:
//! - No node outlives the demo, however it exits. Each node reads a pipe from the demo and stops when it
//!   closes.
//! - A temporary directory is removed on exit unless `--keep` is given.
//! - With `--json`, standard output is the content of demo.json, printed once mail has been delivered and
//!   read back.

mod layout;
mod mail;
mod mta;
mod node;
mod ports;
mod tour;

use std::path::PathBuf;

use clap::Args;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use nfs_compat::{DiskFs, Fs};
use serde::Serialize;
use tokio::signal::unix::{SignalKind, signal};

use super::exit::{Exit, eprint_line, print_line};
use crate::admin::{AdminError, ErrorKind};
use layout::Layout;
use node::Node;

/// Run a demo cluster on loopback with two domains, deliver sample mail by LMTP, and read it by IMAP and POP3
///
/// Runs until Ctrl-C, which stops all nodes. DIR/demo.json lists the addresses, users and passwords.
#[derive(Debug, Args)]
pub(crate) struct DemoArgs {
    /// Store all files in this directory and keep it; it must be empty, missing, or from an earlier demo
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Keep the temporary directory on exit
    #[arg(long)]
    keep: bool,
}

/// This file is written last, so scripts can wait for it as a sign of readiness.
const DEMO_JSON: &str = "demo.json";
/// This marker is written first, so that the directory can be reused even if the demo is killed during setup.
const MARK: &str = ".roost-demo";

/// The content of demo.json.
#[derive(Clone, Debug, Serialize)]
struct Demo {
    sites: Vec<Site>,
    accounts: Vec<Account>,
    /// For the console and the API of every node.
    api_token: String,
}

#[derive(Clone, Debug, Serialize)]
struct Site {
    name: &'static str,
    nodes: Vec<node::Addresses>,
    edges: Vec<node::Addresses>,
}

#[derive(Clone, Debug, Serialize)]
struct Account {
    user: String,
    password: String,
}

pub(crate) fn run(args: &DemoArgs, json: bool) -> Result<Exit, AdminError> {
    let directory = Directory::prepare(args)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let outcome = runtime.block_on(demo(&directory, json));
    drop(runtime);
    outcome
}

async fn demo(directory: &Directory, json: bool) -> Result<Exit, AdminError> {
    let mut stop = StopSignals::listen()?;
    if !json {
        print_line(
            "Starting site a, an edge and three nodes over one mail tree, and site b, one node with a tree of its own.",
        );
    }

    let (layout, mut nodes) = tokio::select! {
        started = start(directory) => started?,
        () = stop.wait() => return Ok(Exit::Ok),
    };
    let ended = tokio::select! {
        failure = stay_up(&layout, &mut nodes, directory, json) => Err(failure),
        () = stop.wait() => Ok(Exit::Ok),
    };

    if !json {
        print_line("\nStopping.");
    }
    stop_all(nodes).await;
    ended
}

/// Starts the nodes and waits until they are ready.
async fn start(directory: &Directory) -> Result<(Layout, Vec<Node>), AdminError> {
    let layout = Layout::write(&directory.path)?;
    let lmtp = layout.nodes.iter().filter_map(|node| node.lmtp).collect();
    mta::start(layout.mta, lmtp)
        .map_err(|error| AdminError::new(ErrorKind::CannotCreate, format!("{error:#}")))?;

    let mut nodes = Vec::new();
    start_nodes(&layout, &mut nodes).await?;
    Ok((layout, nodes))
}

/// The nodes that are set up start first, because only a running site can invite the others.
async fn start_nodes(layout: &Layout, nodes: &mut Vec<Node>) -> Result<(), AdminError> {
    let (first, invited): (Vec<_>, Vec<_>) = layout.nodes.iter().partition(|node| layout.starts_first(node));
    for group in [first, invited] {
        for node in &group {
            layout.set_up(node).await?;
        }
        for node in group {
            nodes.push(Node::start(node)?);
        }
        futures::future::try_join_all(nodes.iter_mut().map(Node::wait_until_ready)).await?;
    }
    Ok(())
}

/// Stops the nodes one at a time, so that each hands over its buckets. The last node has no successor, and no
/// quorum for its write-back.
async fn stop_all(nodes: Vec<Node>) {
    for node in nodes {
        node.stop().await;
    }
}

/// Runs the demonstration and then watches the nodes. Returns only on failure.
async fn stay_up(layout: &Layout, nodes: &mut [Node], directory: &Directory, json: bool) -> AdminError {
    match show(layout, nodes, directory, json).await {
        Err(failure) => failure,
        Ok(()) => watch_nodes(nodes).await,
    }
}

/// Returns when a second node has exited. The first exit is tolerated, so that the user can try failover.
async fn watch_nodes(nodes: &mut [Node]) -> AdminError {
    let mut ended: FuturesUnordered<_> = nodes.iter_mut().map(Node::ended).collect();
    let first = ended.next().await;
    if let Some(first) = first {
        eprint_line(format_args!(
            "{first}\nThe other nodes keep running and take over its accounts within seconds. \
             Ctrl-C stops them."
        ));
    }
    match ended.next().await {
        Some(failure) => failure,
        None => AdminError::new(ErrorKind::Software, "all nodes have exited"),
    }
}

/// Delivers and reads back the sample mail, writes demo.json and prints the connection details.
async fn show(layout: &Layout, nodes: &[Node], directory: &Directory, json: bool) -> Result<(), AdminError> {
    let (edges, addresses): (Vec<_>, Vec<_>) =
        nodes.iter().map(|node| node.addresses.clone()).partition(|node| node.peer.is_empty());
    let lines = mail::show(&addresses, &layout.accounts).await?;

    let of = |site: &layout::Site| Site {
        name: site.name,
        edges: edges.iter().filter(|edge| edge.site == site.name).cloned().collect(),
        nodes: addresses.iter().filter(|node| node.site == site.name).cloned().collect(),
    };
    let demo = Demo {
        sites: layout::SITES.iter().map(of).collect(),
        accounts: layout.accounts.clone(),
        api_token: layout.api_token.clone(),
    };
    let text = serde_json::to_string_pretty(&demo);
    let text = text.map_err(|error| AdminError::new(ErrorKind::Software, error.to_string()))?;
    let published = nfs_compat::publish::publish(&DiskFs::new(), &directory.path, DEMO_JSON, text.as_bytes());
    published.map_err(cannot_create)?;

    if json {
        print_line(text);
    } else {
        for line in &lines {
            print_line(line);
        }
        print_line(connection_details(&demo, directory));
    }
    Ok(())
}

fn connection_details(demo: &Demo, directory: &Directory) -> String {
    let mut text = String::new();
    for (site, node) in demo.sites.iter().flat_map(|site| site.nodes.iter().map(move |node| (site, node))) {
        let node::Addresses { id, pid, imap, imaps, pop3, jmap, lmtp, admin_http, config, .. } = node;
        text.push_str(&format!(
            "\nSite {}, node {id}, process {pid}\n  IMAP   {imap} (STARTTLS), {imaps} (TLS)\n  POP3   {pop3} (STLS)\n  \
             JMAP   http://{jmap}/.well-known/jmap\n  LMTP   {lmtp}\n  HTTP   http://{admin_http}/ (dashboard, /metrics)\n  commands such as: roost --config \
             {config} who\n",
            site.name
        ));
    }
    for node::Addresses { site, pid, imap, imaps, pop3, jmap, .. } in
        demo.sites.iter().flat_map(|site| &site.edges)
    {
        text.push_str(&format!("\nSite {site}, edge, process {pid}\n  IMAP   {imap} (STARTTLS), {imaps} (TLS)\n  POP3   {pop3} (STLS)\n  \
             JMAP   http://{jmap}/.well-known/jmap\n"));
    }

    text.push_str("\nUsers\n");
    for Account { user, password } in &demo.accounts {
        text.push_str(&format!("  {user}  password {password}\n"));
    }

    if let Some(node) = demo.sites.iter().flat_map(|site| &site.nodes).next() {
        let token = &demo.api_token;
        text.push_str(&format!(
            "\nThe console\n  open http://{}/console and sign in with {token}\n",
            node.admin_http
        ));
        text.push_str(&format!(
            "\nA user's own page\n  open http://{}/account and sign in as a user; {} administers her domain\n",
            node.jmap,
            layout::DOMAIN_ADMIN
        ));
    }

    let program = std::env::current_exe().unwrap_or_else(|_| "roost".into());
    text.push_str(&tour::text(&tour::quoted(&program), &tour::quoted(&directory.path)));

    let path = directory.path.display();
    text.push_str(&format!(
        "\nThe TLS certificate is self-made: clients must be told to accept it.\n\
         Everything is in {path}; {path}/demo.json has these addresses.\nRunning until Ctrl-C."
    ));
    text
}

/// Ctrl-C, or a service manager's SIGTERM.
struct StopSignals {
    interrupt: tokio::signal::unix::Signal,
    terminate: tokio::signal::unix::Signal,
}

impl StopSignals {
    fn listen() -> Result<Self, AdminError> {
        Ok(Self { interrupt: signal(SignalKind::interrupt())?, terminate: signal(SignalKind::terminate())? })
    }

    async fn wait(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

/// The directory that holds all files of the demo.
struct Directory {
    path: PathBuf,
    /// True if the directory is removed on drop.
    temporary: bool,
}

impl Directory {
    fn prepare(args: &DemoArgs) -> Result<Self, AdminError> {
        let fs = DiskFs::new();
        let Some(directory) = &args.dir else {
            let name = format!("roost-demo-{}-{:04x}", std::process::id(), rand::random::<u16>());
            let path = std::env::temp_dir().join(name);
            fs.create_dir(&path).map_err(cannot_create)?;
            return Ok(Self { path, temporary: !args.keep });
        };

        fs.create_dir_all(directory).map_err(cannot_create)?;
        let path = std::path::absolute(directory)?;
        let empty = fs.read_dir(&path).map_err(cannot_create)?.is_empty();
        let mark = path.join(MARK);
        if empty {
            fs.create(&mark).map_err(cannot_create)?;
        } else if !fs.exists(&mark).map_err(cannot_create)? {
            let message =
                format!("{} is neither empty nor from an earlier demo: choose another --dir", path.display());
            return Err(AdminError::new(ErrorKind::CannotCreate, message));
        }

        // Remove an earlier run's demo.json, so that a waiting script does not take it as a sign of
        // readiness.
        match fs.unlink_auxiliary(&path.join(DEMO_JSON)) {
            Err(error) if !error.is_not_found() => Err(cannot_create(error)),
            Ok(()) | Err(_) => Ok(Self { path, temporary: false }),
        }
    }
}

impl Drop for Directory {
    #[expect(clippy::disallowed_methods, reason = "the demo has made this directory, and all mail in it")]
    fn drop(&mut self) {
        if self.temporary
            && let Err(error) = nfs_compat::probe::remove_all(&DiskFs::new(), &self.path)
        {
            eprint_line(format_args!("roost: cannot remove {}: {error}", self.path.display()));
        }
    }
}

fn cannot_create(error: nfs_compat::Error) -> AdminError {
    AdminError::new(ErrorKind::CannotCreate, error.to_string())
}

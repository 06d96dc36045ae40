//! `roost cluster`: shows and changes a site's membership, leadership and bucket ownership.

mod members;
mod move_account;
pub(crate) mod pki;
pub(crate) mod rebuild;
mod status;

use clap::{Args, Subcommand};

use crate::cli::exit::{Exit, Failure};
use crate::cli::output::Context;

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Show the nodes of this site, their roles and buckets, and the Raft and lease state
    ///
    /// Exits with 75 if there is no leader.
    Status,
    /// Add a node; it catches up with the log and then becomes a voter
    ///
    /// Start the node first, with all members of the site, including itself, in `[[cluster.member]]`. It
    /// waits until it is added.
    Add(AddArgs),
    /// Drain a node and remove it permanently
    ///
    /// To rejoin, it needs an empty node.state_dir and another `roost cluster add`.
    Remove(RemoveArgs),
    /// Move all accounts off a node and assign it none until it is undrained
    ///
    /// Use this before maintenance. When the command finishes, the node can be stopped without affecting
    /// clients.
    Drain(DrainArgs),
    /// Let a drained node own accounts again
    Undrain(NodeArgs),
    /// Make another node the leader
    TransferLeader(NodeArgs),
    /// Move a user's bucket, with all its accounts, to a node and report the time taken
    Move(MoveArgs),
    /// Declare a node's current and earlier processes dead, so that its accounts are taken over at once
    ///
    /// Do this only with proof: the hypervisor or power controller has fenced or switched off the machine,
    /// the container runtime reports that the container is gone, or the process was seen to exit. A
    /// connection reset, an unanswered ping or an unresponsive node is not proof, because the node may be
    /// partitioned or paused and then resume.
    ///
    /// A wrong declaration loses no acknowledged data, but clients of that node may see stale data until its
    /// lease expires. A restarted node declares its previous process dead automatically.
    DeclareDead(DeadArgs),
    /// Rebuild the site's Raft state from the mail tree after all nodes have lost node.state_dir
    ///
    /// Stop all nodes, then run this on one of them with its --config FILE. It reads every journal below
    /// mail.root and exits with 65 if any is unreadable. Afterwards start this node, and start the others
    /// with an empty node.state_dir.
    Rebuild,
    /// Create certificates for connections between nodes
    #[command(subcommand)]
    Pki(super::cluster::pki::PkiCommand),
}

#[derive(Debug, Args)]
pub(crate) struct NodeArgs {
    /// The node's node.id, or its name as printed by `roost cluster status`
    #[arg(value_name = "NODE")]
    name: String,
    /// Set by [`Self::resolve`].
    #[arg(skip)]
    node: u8,
}

impl NodeArgs {
    async fn resolve(&mut self, context: &Context) -> Result<(), Failure> {
        let running = &context.running;
        let name = self.name.as_str();
        let mut id = name.parse().ok().or((name == running.name).then_some(running.config.node.id));
        if id.is_none() {
            let parts =
                crate::cli::forward::query_other_nodes(context, &["cluster", "status", "--json"]).await;
            let named =
                parts.iter().find(|part| part.result.as_ref().is_ok_and(|output| output["node"] == name));
            // A node that is down cannot report its name, so try the default form: site name plus ID.
            let default = || name.strip_prefix(&running.config.cluster.site)?.parse().ok();
            id = named.map(|part| part.node).or_else(default);
        }
        let unknown =
            || Failure::usage(format!("no node is called {name:?}: write its node.id, from 1 to 255"));
        self.node = id.filter(|id| *id > 0).ok_or_else(unknown)?;
        Ok(())
    }
}

#[derive(Debug, Args)]
pub(crate) struct AddArgs {
    #[command(flatten)]
    of: NodeArgs,
    /// Address at which other nodes reach its listen.peer (by default taken from `[[cluster.member]]`)
    #[arg(long, value_name = "HOST:PORT")]
    address: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct RemoveArgs {
    #[command(flatten)]
    of: NodeArgs,
    /// Skip draining; the node's accounts are unavailable until its lease expires
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    #[command(flatten)]
    of: NodeArgs,
    /// Return without waiting for the drain to finish
    #[arg(long)]
    no_wait: bool,
}

#[derive(Debug, Args)]
pub(crate) struct MoveArgs {
    #[arg(value_name = "USER")]
    user: String,
    #[command(flatten)]
    of: NodeArgs,
}

#[derive(Debug, Args)]
pub(crate) struct DeadArgs {
    #[command(flatten)]
    of: NodeArgs,
    /// Confirm that you have proof that the node is dead
    #[arg(long, required = true)]
    yes_it_is_dead: bool,
}

pub(crate) async fn run(context: &Context, mut command: ClusterCommand) -> Result<Exit, Failure> {
    match &mut command {
        ClusterCommand::Add(AddArgs { of, .. })
        | ClusterCommand::Remove(RemoveArgs { of, .. })
        | ClusterCommand::Drain(DrainArgs { of, .. })
        | ClusterCommand::Move(MoveArgs { of, .. })
        | ClusterCommand::DeclareDead(DeadArgs { of, .. })
        | ClusterCommand::Undrain(of)
        | ClusterCommand::TransferLeader(of) => of.resolve(context).await?,
        ClusterCommand::Status | ClusterCommand::Rebuild | ClusterCommand::Pki(_) => {}
    }
    match command {
        ClusterCommand::Status => status::run(context).await,
        ClusterCommand::Add(args) => members::add(context, &args).await,
        ClusterCommand::Remove(args) => members::remove(context, &args).await,
        ClusterCommand::Drain(args) => members::drain(context, &args).await,
        ClusterCommand::Undrain(args) => members::undrain(context, args.node).await,
        ClusterCommand::TransferLeader(args) => members::transfer_leader(context, args.node).await,
        ClusterCommand::Move(args) => move_account::run(context, &args).await,
        ClusterCommand::DeclareDead(args) => members::declare_dead(context, args.of.node).await,
        ClusterCommand::Rebuild | ClusterCommand::Pki(_) => {
            Err(Failure::usage("this command does not run inside a node"))
        }
    }
}

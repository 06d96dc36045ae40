//! `roost cluster`: shows and changes a site's membership, leadership and bucket ownership.

mod move_account;
pub(crate) mod pki;
pub(crate) mod rebuild;
pub(crate) mod restart;
mod status;

use clap::{Args, Subcommand};
use model::count::counted;

use crate::admin::AdminError;
use crate::admin::cluster::members::{
    AddNode, DeadNode, DeclareNodeDead, DrainNode, FinishedDrain, MakeLeader, NodeAdded, NodeDraining,
    NodeRemoved, RemoveNode, UndrainNode, with_majority,
};
use crate::admin::cluster::status::find_node;
use crate::admin::cluster::step_aside::TestFitness;
use crate::cli::exit::Exit;
use crate::cli::output::Context;

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Show the nodes of this site, their roles and buckets, and the Raft and lease state
    ///
    /// Exits with 75 if there is no leader.
    Status,
    /// Add a node, or give a member a new address
    ///
    /// A new node that lists all members, including itself, in `[[cluster.member]]` is added without this command.
    /// The node must already listen at its address.
    Add(AddArgs),
    /// Drain a node and remove it permanently
    ///
    /// To rejoin, it needs an empty node.state_dir.
    Remove(RemoveArgs),
    /// Move all accounts off a node and assign it none until it is undrained
    ///
    /// Use this before maintenance. When the command finishes, the node owns no accounts and can be stopped.
    /// Clients that are connected to it must then reconnect.
    Drain(DrainArgs),
    /// Let a drained node own accounts again
    Undrain(NodeArgs),
    Restart(restart::RestartArgs),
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
    /// A wrong declaration loses no acknowledged data, but clients of that node may briefly see stale
    /// data. A process that has crashed on a running machine needs no declaration.
    DeclareDead(DeadArgs),
    /// Rebuild the site's Raft state from the mail tree after all nodes have lost node.state_dir
    ///
    /// Stop all nodes, then run this on one of them with its --config FILE. It reads every journal below
    /// mail.root and exits with 65 if any is unreadable. Afterwards start this node, and start the others
    /// without the directory `raft` in node.state_dir.
    Rebuild,
    /// Make this node the whole site, when the majority is gone for good
    ///
    /// Stop this node and any other that is left, then run this with its --config FILE. It reads every journal below
    /// mail.root and exits with 65 if any is unreadable. Afterwards start this node. Former members cannot serve again
    /// until they are added as new ones.
    Recover(RecoverArgs),
    /// Test what another node has trouble with
    #[command(hide = true)]
    Fitness {
        #[arg(long)]
        test: Vec<String>,
    },
    /// Create certificates for connections between nodes
    #[command(subcommand)]
    Pki(super::cluster::pki::PkiCommand),
}

#[derive(Debug, Args)]
pub(crate) struct RecoverArgs {
    /// Confirm that the other members are gone for good
    #[arg(long, required = true)]
    yes: bool,
}

#[derive(Debug, Args)]
pub(crate) struct NodeArgs {
    /// The node's node.id, or its name as printed by `roost cluster status`
    #[arg(value_name = "NODE")]
    name: String,
}

impl NodeArgs {
    async fn id(&self, context: &Context) -> Result<u8, AdminError> {
        find_node(context, &self.name).await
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

pub(crate) async fn run(context: &Context, command: ClusterCommand) -> Result<Exit, AdminError> {
    match command {
        ClusterCommand::Status => status::run(context).await,
        ClusterCommand::Fitness { test } => context.on_site(TestFitness { test }, |_| String::new()).await,
        ClusterCommand::Add(AddArgs { of, address }) => {
            context.on_site(AddNode { node: of.id(context).await?, address }, added_text).await
        }
        ClusterCommand::Remove(RemoveArgs { of, force }) => {
            context.on_site(RemoveNode { node: of.id(context).await?, force }, removed_text).await
        }
        ClusterCommand::Drain(DrainArgs { of, no_wait }) => {
            context.on_site(DrainNode { node: of.id(context).await?, no_wait }, draining_text).await
        }
        ClusterCommand::Undrain(of) => {
            let node = of.id(context).await?;
            context.on_site(UndrainNode { node }, |_| format!("node {node} may own accounts again\n")).await
        }
        ClusterCommand::Restart(args) => restart::run_step(context, &args).await,
        ClusterCommand::TransferLeader(of) => {
            let node = of.id(context).await?;
            context.on_site(MakeLeader { node }, |_| format!("node {node} leads\n")).await
        }
        ClusterCommand::Move(args) => {
            with_majority(&context.running.locking, move_account::run(context, &args)).await
        }
        ClusterCommand::DeclareDead(DeadArgs { of, .. }) => {
            context.on_site(DeclareNodeDead { node: of.id(context).await? }, dead_text).await
        }
        ClusterCommand::Rebuild | ClusterCommand::Recover(_) | ClusterCommand::Pki(_) => {
            Err(AdminError::usage("this command does not run inside a node"))
        }
    }
}

fn added_text(NodeAdded { node, address, voters, votes, .. }: &NodeAdded) -> String {
    if !votes {
        return format!("node {node} at {address} is a member of this site now; {voters} others vote\n");
    }

    let mut text = format!("node {node} at {address} is a voter of this site now; there are {voters}\n");
    if voters.is_multiple_of(2) {
        let fewer = voters - 1;
        let survives = fewer / 2;
        text += &format!(
            "{voters} voters survive the loss of {survives}, as {fewer} do: add another one, or remove one\n"
        );
    }
    text
}

fn removed_text(NodeRemoved { node, left, .. }: &NodeRemoved) -> String {
    let mut text = format!("node {node} is no member of this site any more; stop it\n");
    if *left > 0 {
        text += &format!(
            "it owned {left}, whose accounts pause until its lease is over\n",
            left = counted(left, "bucket")
        );
    }
    text
}

fn draining_text(NodeDraining { node, buckets, spare_vote, finished, .. }: &NodeDraining) -> String {
    let Some(FinishedDrain { moved, ms }) = finished else {
        return format!("node {node} is being emptied of {buckets}\n", buckets = counted(buckets, "bucket"));
    };
    let outlook = if *spare_vote { " and can be stopped" } else { ", but its vote is needed" };
    format!(
        "node {node} owns nothing any more{outlook}; {moved} went to others in {ms} ms\n",
        moved = counted(moved, "bucket")
    )
}

fn dead_text(DeadNode { node, buckets }: &DeadNode) -> String {
    format!(
        "node {node} counts as dead; what it owned, {buckets}, is taken over now\n",
        buckets = counted(buckets, "bucket")
    )
}

//! `roost top` lists the busiest and the stuck accounts.

use std::ffi::OsString;
use std::io::{IsTerminal as _, Write as _};
use std::time::Duration;

use clap::Args;

use super::stats::readable;
use crate::admin::AdminError;
use crate::admin::top::{BusiestAccounts, BusyAccount, ListBusiest};
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::table::{or_dash, table};
use crate::cli::{Command, Globals, client};

const REFRESH: Duration = Duration::from_secs(2);
/// Moves the cursor to the top left, and erases the screen.
const CLEAR_SCREEN: &str = "\x1b[H\x1b[J";

/// List the accounts that use the most time, file calls and memory, and those that are stuck
///
/// It covers all nodes of the site. Time and file calls are those of about the last minute. An account is stuck while a
/// call to its home has not returned for 10 seconds. On a terminal, the list is renewed every 2 seconds until Ctrl-C.
#[derive(Debug, Args)]
pub(crate) struct TopArgs {
    /// Print the list once, also on a terminal
    #[arg(long)]
    once: bool,
}

/// The client's side, which repeats the command.
pub(crate) fn watch(args: TopArgs, globals: &Globals, words: Vec<OsString>) -> Result<Exit, AdminError> {
    if args.once || globals.json || !std::io::stdout().is_terminal() {
        return client::run(&Command::Top(args), globals, words);
    }

    let socket = client::socket(globals)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        tokio::select! {
            biased;
            _ = tokio::signal::ctrl_c() => Ok(Exit::Ok),
            ended = renew(&socket) => ended,
        }
    })
}

/// Ends only if the command fails.
async fn renew(socket: &std::path::Path) -> Result<Exit, AdminError> {
    let mut stdout = std::io::stdout();
    loop {
        let mut screen = CLEAR_SCREEN.as_bytes().to_vec();
        let exit =
            client::call(socket, vec!["top".to_owned()], client::CommandInput::Empty, &mut screen).await?;
        if exit != Exit::Ok {
            return Ok(exit);
        }

        stdout.write_all(&screen)?;
        stdout.flush()?;
        tokio::time::sleep(REFRESH).await;
    }
}

pub(crate) async fn run(context: &Context) -> Result<Exit, AdminError> {
    context.on_site(ListBusiest, text).await
}

fn text(busiest: &BusiestAccounts) -> String {
    let rows: Vec<_> = busiest.accounts.iter().map(row).collect();
    let mut text =
        table(["USER", "NODE", "TIME", "FILE CALLS", "MEMORY", "RUNNING", "QUEUED", "STUCK"], &rows);
    for node in &busiest.unreachable {
        text += &format!("node {node} did not answer\n");
    }
    text
}

fn row(account: &BusyAccount) -> [String; 8] {
    let stuck =
        account.stuck.as_ref().map(|call| format!("{} s in {}, {}", call.seconds, call.operation, call.home));
    [
        account.user.clone(),
        account.node.to_string(),
        format!("{:.2} s", account.seconds),
        account.file_calls.to_string(),
        readable(account.memory_bytes as f64, "memory_bytes"),
        account.running.to_string(),
        account.queued.to_string(),
        or_dash(&stuck),
    ]
}

//! `nfs-mount A B`: mounts each directory as a client of one simulated NFS server, and reads fault injection
//! commands from standard input.

use std::io::{BufRead as _, Write as _};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use clap::Parser;
use nfs_compat::sim::{NfsOptions, ServerQuirk};
use nfs_mount::{Mounted, Server};

const HELP: &str = "\
later SECONDS      advance the clock of the server and its hosts
power-cut SEED     crash and restart the server, losing unsynced data
async on|off       acknowledge syncs without making data durable
replies lost|kept  lose the reply to one directory operation in eight, so that it runs twice
write-back HOST    flush the dirty pages of a host (0 is the first)
reboot HOST        discard a host's dirty pages and open files
end                unmount and exit, as at the end of input";

/// Mount directories as clients of one simulated NFS server, with Linux client caching
///
/// Control the server and the clients with commands on standard input, one per line. `help` lists the
/// commands.
#[derive(Debug, Parser)]
struct Arguments {
    /// Mount one client on each of these empty directories
    #[arg(required = true, value_name = "DIRECTORY")]
    hosts: Vec<PathBuf>,
    /// Set options for all mounts, in mount(8) syntax: vers, noac, sync, actimeo, ac(reg|dir)(min|max),
    /// lookupcache
    #[arg(short, long, default_value = "vers=4.2")]
    options: String,
    /// Simulate long-running clients, whose attribute cache timeouts may already be at their maximum
    #[arg(long)]
    up_for_long: bool,
    /// Seed the simulator's random choices
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let options = NfsOptions::parse(&arguments.options).map_err(anyhow::Error::msg)?;
    let options = NfsOptions { has_been_up_for_long: arguments.up_for_long, ..options };
    let server = Server::new(arguments.seed);
    let mount = |at: &PathBuf| {
        let mounted = server.mount(options, at);
        mounted.with_context(|| {
            format!("cannot mount at {}: mounting needs /dev/fuse, and root or fusermount3", at.display())
        })
    };
    let hosts = arguments.hosts.iter().map(mount).collect::<Result<Vec<_>>>()?;
    print_line("mounted; `help` lists the commands")?;
    for line in std::io::stdin().lock().lines() {
        let line = line?;
        let words: Vec<&str> = line.split_whitespace().collect();
        match words.as_slice() {
            [] => {}
            ["end"] => break,
            ["help"] => print_line(HELP)?,
            words => match run_command(&server, &hosts, words) {
                Ok(()) => print_line("done")?,
                Err(error) => print_line(&format!("{error:#}"))?,
            },
        }
    }
    Ok(())
}

fn print_line(line: &str) -> Result<()> {
    let mut output = std::io::stdout().lock();
    writeln!(output, "{line}")?;
    output.flush().context("cannot write to standard output")
}

fn run_command(server: &Server, hosts: &[Mounted], words: &[&str]) -> Result<()> {
    let host = |number: &str| -> Result<&Mounted> {
        hosts.get(number.parse::<usize>()?).with_context(|| format!("there is no host {number}"))
    };
    let volume = server.volume();
    match words {
        ["later", seconds] => server.advance_clock(Duration::from_secs(seconds.parse()?)),
        ["power-cut", seed] => volume.crash(seed.parse()?),
        ["async", "on"] => volume.enable_quirk(ServerQuirk::SyncsNothing),
        ["async", "off"] => volume.disable_quirk(ServerQuirk::SyncsNothing),
        ["replies", "lost"] => volume.enable_quirk(ServerQuirk::LosesSomeAnswers),
        ["replies", "kept"] => volume.disable_quirk(ServerQuirk::LosesSomeAnswers),
        ["write-back", number] => host(number)?.client().write_back()?,
        ["reboot", number] => host(number)?.client().reboot(),
        _ => bail!("unknown command `{}`; `help` lists the commands", words.join(" ")),
    }
    Ok(())
}

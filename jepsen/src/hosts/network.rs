//! Injects network faults between hosts, separately for each link and direction.
//!
//! Invariants:
//! - A cut drops packets silently. Neither new nor existing connections are notified of it.
//! - A host's firewall rules are derived from the state of its links. Concurrent changes are serialized and
//!   applied whole.

use std::io::Write as _;
use std::ops::RangeInclusive;
use std::process::{Command, Stdio};

use anyhow::{Context as _, bail};
use parking_lot::Mutex;

use super::{HostNumber, address, name, run_line};

/// One direction between two hosts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Link {
    pub cut: bool,
    /// Whether the receiver answers each packet with a reset.
    pub rejects: bool,
    /// Packet loss in percent.
    pub loss: u8,
}

/// What happens to the packets for one port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Firewall {
    Open,
    Drops,
    Rejects,
}

/// Where packets are dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Filter {
    /// In the input chain of the destination host.
    AtHosts,
    /// In the forward chain of the harness, which routes between guests.
    Forwarding,
}

/// Returns the name of the tap interface that leads to a guest.
pub(crate) fn tap_name(host: HostNumber) -> String {
    format!("tap{host}")
}

#[derive(Debug)]
pub struct Network {
    hosts: RangeInclusive<HostNumber>,
    filter: Filter,
    /// `links[to][from]`.
    links: Mutex<Vec<Vec<Link>>>,
    delays: bool,
}

impl Network {
    /// Creates the network of hosts that share a switch.
    pub(super) fn switched(hosts: HostNumber) -> anyhow::Result<Self> {
        // Probe for netem, which not all kernels have.
        let delays = run_line("tc qdisc add dev port1 root netem delay 1ms").is_ok();
        if delays {
            run_line("tc qdisc del dev port1 root")?;
        }
        Ok(Self { delays, ..Self::of(1..=hosts, Filter::AtHosts) })
    }

    /// Creates the network of guests that the harness routes between.
    pub(crate) fn forwarded(hosts: RangeInclusive<HostNumber>) -> Self {
        Self::of(hosts, Filter::Forwarding)
    }

    fn of(hosts: RangeInclusive<HostNumber>, filter: Filter) -> Self {
        let count = usize::from(*hosts.end()) + 1;
        let links = Mutex::new(vec![vec![Link::default(); count]; count]);
        Self { hosts, filter, links, delays: false }
    }

    pub fn hosts(&self) -> impl Iterator<Item = HostNumber> + use<> {
        self.hosts.clone()
    }

    /// Calls `change(from, to, link)` for every direction, then applies the resulting rules.
    pub fn change(&self, change: impl Fn(HostNumber, HostNumber, &mut Link)) -> anyhow::Result<()> {
        let mut links = self.links.lock();
        for to in self.hosts() {
            for from in self.hosts().filter(|from| *from != to) {
                let row = links.get_mut(usize::from(to)).context("no such host")?;
                change(from, to, row.get_mut(usize::from(from)).context("no such host")?);
            }
        }
        let rows = links.iter().skip(usize::from(*self.hosts.start()));
        match self.filter {
            Filter::AtHosts => self.hosts().zip(rows).try_for_each(|(to, row)| {
                let rules = self.rules(row, |from| format!("ip saddr {}", address(from)));
                filter(&mut nft_on(to), "input", &rules)
            }),
            Filter::Forwarding => {
                let rules: String = self
                    .hosts()
                    .zip(rows)
                    .map(|(to, row)| {
                        self.rules(row, |from| format!("iifname {} oifname {}", tap_name(from), tap_name(to)))
                    })
                    .collect();
                filter(&mut Command::new("nft"), "forward", &rules)
            }
        }
    }

    /// Returns the nftables rules that drop traffic to one host.
    fn rules(&self, links: &[Link], is_from: impl Fn(HostNumber) -> String) -> String {
        let each = self.hosts().map(|from| {
            let Link { cut, rejects, loss } = links.get(usize::from(from)).copied().unwrap_or_default();
            let which = is_from(from);
            match (cut, loss) {
                (true, _) => format!("add rule inet jepsen drops {which} drop\n"),
                // The other side's resets must pass.
                (false, _) if rejects => {
                    format!("add rule inet jepsen drops {which} tcp flags & rst == 0 reject with tcp reset\n")
                }
                (false, 0) => String::new(),
                (false, loss) => {
                    format!("add rule inet jepsen drops {which} numgen random mod 100 < {loss} drop\n")
                }
            }
        });
        each.collect()
    }

    /// Plugs in or unplugs a host's cable. An unplugged host is unreachable for clients too.
    pub fn cable(&self, host: HostNumber, plugged: bool) -> anyhow::Result<()> {
        run_line(&format!("ip link set port{host} {}", if plugged { "up" } else { "down" })).map(drop)
    }

    /// Opens or blocks the LMTP, POP3 and IMAP ports of these hosts. Traffic between nodes and sites is
    /// unaffected.
    pub fn set_client_ports(&self, hosts: &[HostNumber], open: bool) -> anyhow::Result<()> {
        let way = |hook: &str, port: &str| {
            let rule = format!("add rule inet jepsen closed_{hook} tcp {port} {{ 24, 110, 143 }} drop\n");
            format!(
                "add table inet jepsen\n\
                 add chain inet jepsen closed_{hook} {{ type filter hook {hook} priority 1; }}\n\
                 flush chain inet jepsen closed_{hook}\n{}",
                if open { "" } else { &rule }
            )
        };
        let rules = way("input", "dport") + &way("output", "sport");
        hosts.iter().try_for_each(|host| nft(&mut nft_on(*host), &rules))
    }

    /// Filters what arrives at one port. The connections that the host opens are unaffected.
    pub fn set_firewall(&self, host: HostNumber, port: u16, firewall: Firewall) -> anyhow::Result<()> {
        let action = match firewall {
            Firewall::Open => "accept",
            Firewall::Drops => "drop",
            Firewall::Rejects => "reject with tcp reset",
        };
        let rules = format!(
            "add table inet jepsen\n\
             add chain inet jepsen port {{ type filter hook input priority 2; }}\n\
             flush chain inet jepsen port\n\
             add rule inet jepsen port tcp dport {port} {action}\n"
        );
        nft(&mut nft_on(host), &rules)
    }

    /// Delays packets to a host. Without netem, limits the bandwidth so that packets queue. Returns the qdisc
    /// used.
    pub fn add_delay(&self, host: HostNumber, milliseconds: u64) -> anyhow::Result<String> {
        let how = if self.delays {
            format!("netem delay {milliseconds}ms {}ms", milliseconds / 3)
        } else {
            format!("tbf rate 256kbit burst 2kb latency {milliseconds}ms")
        };
        run_line(&format!("tc qdisc replace dev port{host} root {how}"))?;
        Ok(how)
    }

    pub fn remove_delay(&self, host: HostNumber) -> anyhow::Result<()> {
        run_line(&format!("tc qdisc del dev port{host} root")).map(drop)
    }
}

/// Builds an `nft` command that runs in a host's namespace.
fn nft_on(host: HostNumber) -> Command {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net=/run/netns/{}", name(host))).arg("nft");
    command
}

/// Atomically replaces all drop rules.
fn filter(command: &mut Command, hook: &str, rules: &str) -> anyhow::Result<()> {
    let rules = format!(
        "add table inet jepsen\nadd chain inet jepsen drops {{ type filter hook {hook} priority 0; }}\n\
         flush chain inet jepsen drops\n{rules}"
    );
    nft(command, &rules)
}

fn nft(command: &mut Command, rules: &str) -> anyhow::Result<()> {
    let mut child = command.args(["-f", "-"]).stdin(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    child.stdin.take().context("no stdin")?.write_all(rules.as_bytes())?;
    let output = child.wait_with_output()?;
    if !output.status.success() {
        bail!("nft refused\n{rules}{}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(())
}

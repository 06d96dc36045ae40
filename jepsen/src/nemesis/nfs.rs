//! Faults of the NFS server and its clients: power loss, pauses, partitions, and a full or read-only export.

use std::path::Path;
use std::time::Duration;

use super::Lane;
use crate::history::Phase::{Begins, Ends};
use crate::lab::{Export, MOUNT_POINT, SERVER};

/// Timeout for a command in a guest.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Fills the disk completely with files of decreasing size. The small ones are limited in number, because a node may
/// release its ballast meanwhile, and thousands of processes take a guest minutes.
const FILL: &str = "n=0; fill() { n=$((n+1)); fallocate -l $1 /srv/disk/filler.$n 2>/dev/null; }; \
                    while fill 64M; do :; done; \
                    for size in 8M 1M 64K 4K; do for _ in $(seq 16); do fill $size || break; done; done; \
                    cat /dev/zero > /srv/disk/filler.end 2>/dev/null || true; sync";
const FREE: &str = "rm -f /srv/disk/filler.*; sync";

impl Lane<'_> {
    /// Power-cycles the file server. Synced data survives.
    pub(super) fn server_restart(&mut self) -> anyhow::Result<()> {
        let lab = self.site.lab()?;
        self.site.fault("server-restart", &[SERVER], Begins);
        lab.server().power_off()?;
        self.sleep_between(0, 10_000);
        lab.boot(lab.server())?;
        self.site.fault("server-restart", &[SERVER], Ends);
        Ok(())
    }

    pub(super) fn server_pause(&mut self) -> anyhow::Result<()> {
        let lab = self.site.lab()?;
        self.site.fault("server-pause", &[SERVER], Begins);
        lab.server().pause()?;
        let (low, high) = self.rng.pick(&[(1, 5), (5, 20), (20, 60), (60, 90)]).copied().unwrap_or((1, 90));
        self.sleep_between(low * 1_000, high * 1_000);
        lab.server().resume()?;
        self.site.fault("server-pause", &[SERVER], Ends);
        Ok(())
    }

    /// Partitions one NFS client from the file server. The other nodes can still reach the client.
    pub(super) fn server_cut(&mut self) -> anyhow::Result<()> {
        let host = self.random_host();
        self.site.fault("server-cut", &[host], Begins);
        self.site
            .network
            .change(|from, to, link| link.cut = [(host, SERVER), (SERVER, host)].contains(&(from, to)))?;
        self.sleep_between(1_000, 40_000);
        self.site.network.change(|_, _, link| link.cut = false)?;
        self.site.fault("server-cut", &[host], Ends);
        Ok(())
    }

    /// Drops traffic in one direction between an NFS client and the file server.
    pub(super) fn server_one_way(&mut self) -> anyhow::Result<()> {
        let host = self.random_host();
        let (lost, kind) = if self.rng.once_in(2) {
            ((SERVER, host), "server-one-way: answers are lost")
        } else {
            ((host, SERVER), "server-one-way: requests are lost")
        };
        self.site.fault(kind, &[host], Begins);
        self.site.network.change(|from, to, link| link.cut = (from, to) == lost)?;
        self.sleep_between(1_000, 30_000);
        self.site.network.change(|_, _, link| link.cut = false)?;
        self.site.fault(kind, &[host], Ends);
        Ok(())
    }

    /// Power-cycles an NFS client, which loses the writes cached in its kernel.
    pub(super) fn power_off(&mut self) -> anyhow::Result<()> {
        let host = self.random_host();
        let lab = self.site.lab()?;
        let guest = lab.client(host)?;
        guest.power_off()?;
        self.site.mark_powered_off(host, "power-off")?;
        self.sleep_between(500, 10_000);
        lab.boot(guest)?;
        self.site.bring_up(host, "power-off")
    }

    /// Freezes an NFS client, as a hypervisor would. Its NFS locks and leases may expire meanwhile.
    pub(super) fn client_pause(&mut self) -> anyhow::Result<()> {
        let host = self.random_host();
        let guest = self.site.lab()?.client(host)?;
        self.site.fault("client-pause", &[host], Begins);
        guest.pause()?;
        let (low, high) = self.rng.pick(&[(5, 12), (12, 25), (12, 40)]).copied().unwrap_or((5, 40));
        self.sleep_between(low * 1_000, high * 1_000);
        guest.resume()?;
        self.site.fault("client-pause", &[host], Ends);
        Ok(())
    }

    pub(super) fn renames(&mut self) -> anyhow::Result<()> {
        let host = self.random_host();
        let mail = format!("{MOUNT_POINT}/mail/example.org");
        let words = [std::env::current_exe()?.display().to_string(), "rename".to_owned(), mail];
        self.site.fault("renames", &[host], Begins);
        let running = self.site.lab()?.client(host)?.start(&words, Path::new("/"), "renames.log")?;
        self.sleep_between(5_000, 20_000);
        drop(running);
        self.site.fault("renames", &[host], Ends);
        Ok(())
    }

    /// Fills the export. A user must be able to delete mail. No node may exit, and a node that starts meanwhile must serve reads or wait.
    pub(super) fn export_full(&mut self) -> anyhow::Result<()> {
        let lab = self.site.lab()?;
        let _without_network_faults = self.network.lock();
        lab.wait_writable()?;
        self.site.give_mail_to_delete()?;

        self.site.fault("export-full", &[SERVER], Begins);
        let filled = lab.server().shell(FILL, TIMEOUT).and_then(|_| self.site.delete_mail());
        self.sleep_between(2_000, 15_000);
        lab.server().shell(FREE, TIMEOUT)?;
        self.site.fault("export-full", &[SERVER], Ends);
        filled
    }

    /// Makes the export read-only. No node may exit, and a node that starts meanwhile must serve reads or
    /// wait.
    pub(super) fn export_read_only(&mut self) -> anyhow::Result<()> {
        let lab = self.site.lab()?;
        self.site.fault("export-read-only", &[SERVER], Begins);
        lab.export(Export::ReadOnly)?;
        self.sleep_between(2_000, 15_000);
        lab.export(Export::Normal)?;
        self.site.fault("export-read-only", &[SERVER], Ends);
        Ok(())
    }
}

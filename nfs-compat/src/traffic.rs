//! The NFS client's traffic counters, from `/proc/self/mountstats`. Reading them never contacts or waits for
//! the server.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::disk;
use crate::probe::mount::{Mount, unescaped};
use crate::probe::table;

/// Large enough for a host with thousands of mounts.
const COUNTS_BYTES_MAX: usize = 16 << 20;

/// An open `/proc/self/mountstats`. After dropping privileges, a process can still read the file but can no
/// longer open it.
#[derive(Debug)]
pub struct MountStats(File);

impl MountStats {
    #[expect(clippy::disallowed_methods, reason = "reads a kernel table")]
    pub fn open() -> Option<Self> {
        File::open("/proc/self/mountstats").ok().map(Self)
    }

    fn read(&self) -> Option<String> {
        let mut bytes = Vec::new();
        let mut piece = [0; 8 << 10];
        while bytes.len() < COUNTS_BYTES_MAX {
            match self.0.read_at(&mut piece, bytes.len() as u64).ok()? {
                0 => return String::from_utf8(bytes).ok(),
                length => bytes.extend_from_slice(&piece[..length]),
            }
        }
        None
    }
}

/// Reads the traffic counters of one NFS mount.
#[derive(Clone, Debug)]
pub struct NfsMount {
    point: PathBuf,
    stats: Arc<MountStats>,
}

/// Totals over all of a mount's connections since it was mounted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// The number of connections established. It rises after a server restart or failover.
    pub connections: u64,
    pub sent: u64,
    pub answered: u64,
}

impl NfsMount {
    /// The mount that contains `directory`, if it is NFS. Resolving the path contacts the server.
    pub fn containing(directory: &Path, counts: &Arc<MountStats>) -> Option<Self> {
        let directory = disk::real_path(directory).ok()?;
        let mount = Mount::containing(&table("/proc/self/mountinfo")?, &directory)?;
        mount.is_nfs().then(|| Self { point: mount.point, stats: Arc::clone(counts) })
    }

    pub fn point(&self) -> &Path {
        &self.point
    }

    /// Returns `None` if the kernel does not provide the counters.
    pub fn traffic(&self) -> Option<Traffic> {
        Traffic::read(&self.stats.read()?, &self.point)
    }
}

impl Traffic {
    /// Parses lines such as `xprt: tcp 0 1 2 0 0 571 571 0 ...`. The fields are port, binds, connections,
    /// seconds connecting, seconds idle, requests sent and replies.
    fn read(mountstats: &str, point: &Path) -> Option<Self> {
        let connections =
            section(mountstats, point).filter_map(|line| line.trim_start().strip_prefix("xprt:"));
        let each = connections.map(|line| {
            let numbers =
                line.trim_start().strip_prefix("tcp ").or_else(|| line.trim_start().strip_prefix("rdma "));
            let numbers: Vec<u64> =
                numbers?.split_whitespace().map_while(|number| number.parse().ok()).collect();
            Some(Self { connections: *numbers.get(2)?, sent: *numbers.get(5)?, answered: *numbers.get(6)? })
        });

        let each = each.collect::<Option<Vec<_>>>().filter(|each| !each.is_empty())?;
        Some(each.into_iter().fold(Self::default(), |all, one| Self {
            connections: all.connections + one.connections,
            sent: all.sent + one.sent,
            answered: all.answered + one.answered,
        }))
    }
}

/// The lines of `mountstats` for one mount.
pub(crate) fn section<'a>(mountstats: &'a str, point: &Path) -> impl Iterator<Item = &'a str> {
    let lines = mountstats.lines().skip_while(move |line| !is_header_for(line, point)).skip(1);
    lines.take_while(|line| !line.starts_with("device "))
}

/// True if `line` is the header for `point`, such as `device nas:/mail mounted on /srv/mail with fstype nfs4
/// statvers=1.1`.
fn is_header_for(line: &str, point: &Path) -> bool {
    let on = line.strip_prefix("device ").and_then(|rest| rest.split_once(" mounted on "));
    let found = on.and_then(|(_, rest)| rest.rsplit_once(" with fstype "));
    found.is_some_and(|(found, _)| unescaped(found) == point)
}

#[cfg(test)]
mod tests {
    use super::*;

    const STATS: &str = "\
device proc mounted on /proc with fstype proc
device nas:/mail mounted on /srv/ma\\040il with fstype nfs4 statvers=1.1
\topts:\trw,vers=4.2
\txprt:\ttcp 0 0 2 0 7 570 569 1 606 0 2 29 36
\txprt:\ttcp 0 0 1 0 11 30 30 0 34 0 2 0 0
\tper-op statistics
device nas:/mail mounted on /srv/udp with fstype nfs statvers=1.1
\txprt:\tudp 0 0 30 30 0 34 0 2 0 0
device nas:/mail mounted on /srv/short with fstype nfs statvers=1.1
\txprt:\ttcp 0 0 1
";

    #[test]
    fn all_connections_of_a_mount_are_counted_together() {
        let traffic = Traffic::read(STATS, Path::new("/srv/ma il"));
        assert_eq!(traffic, Some(Traffic { connections: 3, sent: 600, answered: 599 }));
    }

    #[test]
    fn missing_counters_yield_none() {
        for point in ["/srv/udp", "/srv/short", "/srv", "/proc"] {
            assert_eq!(Traffic::read(STATS, Path::new(point)), None, "{point}");
        }
    }

    #[test]
    fn a_local_directory_has_no_nfs_mount() {
        let counts = Arc::new(MountStats::open().unwrap());
        assert!(
            [(); 2].iter().all(|()| counts.read().unwrap().contains(" mounted on /proc ")),
            "it is read anew"
        );
        assert!(NfsMount::containing(Path::new("/proc"), &counts).is_none());
    }
}

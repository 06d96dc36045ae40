//! Checks that unmodified programs see NFS behaviour through the FUSE mount.
//!
//! The tests are skipped if `/dev/fuse` cannot be opened.
#![expect(clippy::unwrap_used, reason = "a panic shows where the test failed")]
#![expect(clippy::disallowed_methods, reason = "the tests access real files directly")]

use std::fs;
use std::io::Read as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nfs_compat::sim::{NfsOptions, ServerQuirk};
use nfs_compat::{DiskFs, Fs as _};
use nfs_mount::{Mounted, Server};
use nix::errno::Errno;
use tempfile::TempDir;

/// Two hosts of one server, whose volume has an empty directory `d`.
struct Lab {
    server: Server,
    hosts: Vec<Mounted>,
    mount_points: [TempDir; 2],
}

impl Lab {
    fn new(options: &str) -> Option<Self> {
        if !nfs_mount::is_available() {
            return None;
        }
        let server = Server::new(7);
        let mount_points = [0, 1].map(|_| tempfile::tempdir().unwrap());
        let options = NfsOptions::parse(options).unwrap();
        let hosts = mount_points.iter().map(|place| server.mount(options, place.path()).unwrap()).collect();
        let lab = Self { server, hosts, mount_points };
        fs::create_dir(lab.a("d")).unwrap();
        Some(lab)
    }

    fn a(&self, name: &str) -> PathBuf {
        self.mount_points[0].path().join(name)
    }

    fn b(&self, name: &str) -> PathBuf {
        self.mount_points[1].path().join(name)
    }

    /// Advances the clock by more than a server tick, so that consecutive changes get different timestamps.
    fn pause(&self) {
        self.server.advance_clock(Duration::from_millis(50));
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        // Unmount before the temporary directories are removed.
        self.hosts.clear();
    }
}

/// Runs a program, asserts that it succeeds, and returns its standard output.
#[track_caller]
fn run(directory: &Path, program: &str, words: &[&str]) -> String {
    let ran = Command::new(program).args(words).current_dir(directory).output().unwrap();
    let output = String::from_utf8_lossy(&ran.stdout).into_owned();
    assert!(ran.status.success(), "{words:?}: {output}{}", String::from_utf8_lossy(&ran.stderr));
    output
}

fn shell(directory: &Path, script: &str) -> String {
    run(directory, "sh", &["-ec", script])
}

fn is_installed(program: &str) -> bool {
    let found = Command::new(program).arg("--version").output().is_ok();
    if !found {
        testkit::skip(&format!("there is no {program}"));
    }
    found
}

#[test]
fn ordinary_shell_commands_work_on_a_mount() {
    for options in ["vers=3", "vers=4.2", "noac"] {
        let Some(lab) = Lab::new(options) else { return };
        let output = shell(
            &lab.a("d"),
            "mkdir -p deep/er; echo one > f; echo two >> f; ln f g; mv f deep/er/h; cat deep/er/h g; stat -c %h g
             cp g i; echo 1 > i; cat i; chmod 640 i; stat -c '%a %s' i; rm g; ls -R; rm -r deep i; ls -A",
        );
        let expected = "one\ntwo\none\ntwo\n2\n1\n640 2\n.:\ndeep\ni\n\n./deep:\ner\n\n./deep/er:\nh\n";
        assert_eq!(output, expected, "{options}");
        assert!(lab.a("d").join("..").canonicalize().unwrap().ends_with(lab.mount_points[0].path()));
    }
}

#[test]
fn a_host_serves_cached_state_after_another_host_changes_it() {
    let Some(lab) = Lab::new("vers=3") else { return };
    let is_there = |name: &str| Command::new("test").arg("-e").arg(lab.b(name)).status().unwrap().success();
    fs::write(lab.a("d/grows"), "x").unwrap();
    assert!(!is_there("d/new"));
    assert_eq!(fs::metadata(lab.b("d/grows")).unwrap().len(), 1);
    // List through a directory descriptor that stays open.
    let mut held =
        nix::dir::Dir::open(&lab.b("d"), nix::fcntl::OFlag::O_RDONLY, nix::sys::stat::Mode::empty()).unwrap();
    let mut list = || {
        let names = held.iter().map(|entry| entry.unwrap().file_name().to_string_lossy().into_owned());
        names.filter(|name| !name.starts_with('.')).collect::<Vec<_>>()
    };
    assert_eq!(list(), ["grows"]);

    lab.pause();
    shell(&lab.a("d"), "echo hello > new; echo longer > grows");
    assert_eq!(list(), ["grows"], "the old listing");
    assert!(!is_there("d/new"), "missing for half a minute");
    assert_eq!(fs::metadata(lab.b("d/grows")).unwrap().len(), 1, "old for three seconds");
    // Opening revalidates with the server, so the read returns current data.
    assert_eq!(shell(&lab.b("d"), "cat grows"), "longer\n");
    lab.server.advance_clock(Duration::from_secs(31));
    assert!(is_there("d/new"));
    assert_eq!(list(), ["grows", "new"]);
}

#[test]
fn a_listing_that_opens_its_directory_shows_a_new_name_at_once() {
    let Some(lab) = Lab::new("vers=4.2") else { return };
    assert_eq!(shell(&lab.b("d"), "ls; test ! -e new"), "");
    lab.pause();
    fs::write(lab.a("d/new"), "x").unwrap();
    assert_eq!(shell(&lab.b("d"), "test ! -e new; ls; test -e new"), "new\n");
}

#[test]
fn writes_stay_on_their_host_until_flushed() {
    let Some(lab) = Lab::new("vers=4.2") else { return };
    let file = fs::File::create(lab.a("d/f")).unwrap();
    file.write_all_at(b"first", 0).unwrap();
    assert_eq!(fs::read(lab.b("d/f")).unwrap(), b"");
    file.sync_all().unwrap();
    lab.pause();
    assert_eq!(fs::read(lab.b("d/f")).unwrap(), b"first");
    file.write_all_at(b"second", 0).unwrap();
    lab.hosts[0].client().write_back().unwrap();
    lab.pause();
    assert_eq!(fs::read(lab.b("d/f")).unwrap(), b"second", "the kernel sends it when it likes");
}

#[test]
fn a_removed_file_has_a_silly_name_on_its_own_host_and_is_stale_on_others() {
    let Some(lab) = Lab::new("vers=3") else { return };
    for name in ["d/own", "d/others"] {
        fs::write(lab.a(name), "bytes").unwrap();
    }
    let mut held = fs::File::open(lab.a("d/own")).unwrap();
    fs::remove_file(lab.a("d/own")).unwrap();
    let names = shell(&lab.b("d"), "ls -A");
    assert!(names.starts_with(".nfs0000"), "{names}");
    let mut bytes = String::new();
    held.read_to_string(&mut bytes).unwrap();
    assert_eq!(bytes, "bytes");
    drop(held);

    let held = fs::File::open(lab.b("d/others")).unwrap();
    fs::remove_file(lab.a("d/others")).unwrap();
    lab.server.advance_clock(Duration::from_secs(61));
    let error = held.read_at(&mut [0; 5], 0).unwrap_err();
    assert_eq!(error.raw_os_error(), Some(Errno::ESTALE as i32));
}

#[test]
fn revalidate_refreshes_a_hosts_caches() {
    for options in ["vers=3", "vers=4.2"] {
        let Some(lab) = Lab::new(options) else { return };
        let disk = DiskFs::new();
        let (deep, old) = (lab.b("d/e/f/new"), lab.b("d/old"));
        fs::write(lab.a("d/old"), "one").unwrap();
        assert!(!disk.exists(&deep).unwrap());
        assert_eq!(disk.read(&old, 10).unwrap(), b"one");
        lab.pause();
        shell(&lab.a("d"), "mkdir -p e/f; echo x > e/f/new; echo longer > old");
        assert!(!disk.exists(&deep).unwrap(), "an old belief");
        disk.revalidate(&deep).unwrap();
        disk.revalidate(&old).unwrap();
        assert_eq!(disk.read(&deep, 10).unwrap(), b"x\n");
        assert_eq!(disk.metadata(&old).unwrap().length, 7);
    }
}

#[test]
fn a_lock_excludes_other_hosts_and_makes_writes_visible() {
    let Some(lab) = Lab::new("vers=4.2") else { return };
    shell(&lab.a("d"), "echo 0 > n");
    // Each of two hosts increments a counter twenty times under a file lock.
    let add = "for i in $(seq 20); do flock l sh -c 'read n < n; echo $((n + 1)) > n'; done";
    let adding = ["d", "d"].iter().zip([lab.a("d"), lab.b("d")]);
    let adding: Vec<_> = adding
        .map(|(_, at)| Command::new("sh").args(["-ec", add]).current_dir(at).spawn().unwrap())
        .collect();
    for mut child in adding {
        assert!(child.wait().unwrap().success());
    }
    lab.pause();
    assert_eq!(shell(&lab.b("d"), "cat n"), "40\n");
}

#[test]
fn a_lost_reply_fails_a_plain_link_but_disk_fs_recovers() {
    let Some(lab) = Lab::new("vers=3") else { return };
    fs::write(lab.a("d/f"), "x").unwrap();
    lab.server.volume().enable_quirk(ServerQuirk::LosesAnswers);
    let error = fs::hard_link(lab.a("d/f"), lab.a("d/g")).unwrap_err();
    assert_eq!(error.raw_os_error(), Some(Errno::EEXIST as i32));
    assert_eq!(fs::metadata(lab.a("d/g")).unwrap().nlink(), 2, "though it was made");

    let disk = DiskFs::new();
    disk.link(&lab.a("d/f"), &lab.a("d/h")).unwrap();
    disk.rename(&lab.a("d/h"), &lab.a("d/i")).unwrap();
    disk.unlink(&lab.a("d/g")).unwrap();
    assert_eq!(shell(&lab.a("d"), "ls"), "f\ni\n");
}

#[test]
fn a_power_cut_loses_synced_data_only_on_an_async_export() {
    let Some(lab) = Lab::new("vers=4.2") else { return };
    let write = |name: &str| shell(&lab.a("d"), &format!("echo bytes > {name}; sync {name} ."));
    write("kept");
    (0..50).for_each(|seed| lab.server.volume().crash(seed));
    assert_eq!(shell(&lab.b("d"), "cat kept"), "bytes\n");
    lab.server.volume().enable_quirk(ServerQuirk::SyncsNothing);
    let is_lost = (0..100).any(|seed| {
        write("doubtful");
        lab.server.volume().crash(seed);
        lab.server.advance_clock(Duration::from_secs(61));
        fs::read(lab.b("d/doubtful")).map_or(true, |bytes| bytes != b"bytes\n")
    });
    assert!(is_lost, "an async export loses what it acknowledged");
}

#[test]
fn sqlite_and_git_data_are_intact_on_the_other_host() {
    for options in ["vers=3", "vers=4.2"] {
        let Some(lab) = Lab::new(options) else { return };
        if is_installed("sqlite3") {
            let sql = "create table t (a integer primary key, b text); begin;
                       with recursive n(i) as (select 1 union all select i + 1 from n where i < 2000)
                       insert into t select i, hex(randomblob(50)) from n; commit; vacuum; delete from t where a > 1500;";
            run(&lab.a("d"), "sqlite3", &["db", sql]);
            lab.pause();
            let output =
                run(&lab.b("d"), "sqlite3", &["db", "pragma integrity_check; select count(*) from t;"]);
            assert_eq!(output, "ok\n1500\n");
        }
        if is_installed("git") {
            shell(
                &lab.a("d"),
                "git init -q r; cd r; git config user.name t; git config user.email t@example.org
                 for i in 1 2 3 4; do seq $i 500 > f; git add f; git commit -qm $i; done; git gc -q",
            );
            lab.pause();
            let output = shell(
                &lab.b("d"),
                "export GIT_CONFIG_COUNT=1 GIT_CONFIG_KEY_0=safe.directory GIT_CONFIG_VALUE_0='*'
                 cd r; git fsck --strict; git rev-list --count HEAD; git status --porcelain",
            );
            assert_eq!(output, "4\n");
        }
    }
}

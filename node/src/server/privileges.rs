//! Drops root privileges, so that network-facing code never runs as root.

use std::ffi::CString;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, Result, bail};
use config::Config;
use nfs_compat::{DiskFs, Fs};
use nix::unistd::{
    Gid, Group, Uid, User, chown, getegid, geteuid, getgroups, initgroups, setegid, seteuid, setgid,
    setgroups, setuid,
};

use super::Misconfigured;
use crate::accounts::homes::owners;

/// The user and group that own the mail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RunAs {
    uid: Uid,
    gid: Gid,
}

pub fn is_root() -> bool {
    geteuid().is_root()
}

/// Resolves `node.run_as`, which is `user` or `user:group`. Returns `None` if the process is not root.
pub fn run_as(setting: Option<&str>) -> Result<Option<RunAs>> {
    if !is_root() {
        return Ok(None);
    }
    let Some(setting) = setting else {
        bail!(
            "started as root without node.run_as: set it to the user that owns the mail, such as \
             run_as = \"roost\""
        );
    };
    look_up(setting).map(Some)
}

/// Fails unless the user and the group of a `node.run_as` setting exist.
pub fn look_up(setting: &str) -> Result<RunAs> {
    let (user, group) = setting.split_once(':').map_or((setting, None), |(user, group)| (user, Some(group)));

    // A mail user often has a number but no entry in /etc/passwd.
    let number = user.parse().ok().map(Uid::from_raw);
    let entry = number.map_or_else(|| User::from_name(user), User::from_uid)?;
    let uid = number
        .or(entry.as_ref().map(|entry| entry.uid))
        .with_context(|| format!("node.run_as: there is no user {user}"))?;
    let gid = match group {
        None => entry.with_context(|| format!("node.run_as: name the group too, as in \"{uid}:{uid}\""))?.gid,
        Some(name) => Group::from_name(name)?
            .map(|group| group.gid)
            .or(name.parse().ok().map(Gid::from_raw))
            .with_context(|| format!("node.run_as: there is no group {name}"))?,
    };

    if uid.is_root() {
        bail!("node.run_as must not be root");
    }
    Ok(RunAs { uid, gid })
}

/// Drops root, except for what `mail.owner = "userdb"` needs. `start_helpers` runs as the node's user, before that
/// mode's restrictions. Call this before any lasting thread is started.
pub fn become_node(
    config: &Config,
    run_as: Option<RunAs>,
    start_helpers: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let Some(first_valid_uid) = owners::first_valid_uid(config) else {
        run_as.map(RunAs::drop_privileges).transpose()?;
        return start_helpers();
    };
    let Some(run_as) = run_as else {
        return Err(Misconfigured("mail.owner = \"userdb\" needs a start as root".to_owned()).into());
    };

    rustix::thread::set_keep_capabilities(true)?;
    run_as.drop_privileges()?;
    start_helpers()?;
    crate::sandbox::uids::allow_from(first_valid_uid)
        .context("mail.owner: cannot keep the right to change uids")
}

/// Starts the helper of `node.passwd_user`, if that is set. Call it before dropping root.
pub fn start_passwd_reader(config: &Config) -> Result<()> {
    let Some(user) = config.node.passwd_user.as_deref().filter(|_| is_root()) else { return Ok(()) };
    let user =
        look_up(user).map_err(|error| anyhow::anyhow!(error.to_string().replace("run_as", "passwd_user")))?;

    let databases = config.auth.passdb.iter().chain(config.auth.userdb.iter());
    let files = databases.filter(|entry| entry.driver == config::Driver::PasswdFile);
    let paths: Vec<_> = files
        .filter_map(|entry| {
            entry.path.as_deref().map(Path::to_owned).or_else(|| Some(entry.passwd_files()?.directory()))
        })
        .collect();
    pam::files::start(user.uid(), user.gid(), &paths).context("cannot start the helper for passwd-files")
}

/// Runs `work` as the node's user, if this process is root.
pub fn as_node<T>(run_as: Option<RunAs>, work: impl FnOnce() -> T) -> nix::Result<T> {
    match run_as {
        Some(run_as) => run_as.while_acting(work),
        None => Ok(work()),
    }
}

/// The owner of a directory as a value for `node.run_as`, unless that is root.
pub fn user_of(directory: &Path) -> Option<String> {
    let found = nix::sys::stat::stat(directory).ok().filter(|found| found.st_uid != 0)?;
    let user = User::from_uid(found.st_uid.into()).ok().flatten();
    Some(user.map_or_else(|| format!("{}:{}", found.st_uid, found.st_gid), |user| user.name))
}

impl RunAs {
    pub fn uid(self) -> u32 {
        self.uid.as_raw()
    }

    pub fn gid(self) -> u32 {
        self.gid.as_raw()
    }

    /// Runs `work` as this user and then returns to root, because a file server may not trust root.
    pub fn while_acting<T>(self, work: impl FnOnce() -> T) -> nix::Result<T> {
        let group = getegid();
        let groups = getgroups()?;
        self.join_groups()?;
        setegid(self.gid)?;
        seteuid(self.uid)?;
        let outcome = work();

        seteuid(Uid::from_raw(0))?;
        setegid(group)?;
        setgroups(&groups)?;
        Ok(outcome)
    }

    fn join_groups(self) -> nix::Result<()> {
        match User::from_uid(self.uid)?.and_then(|user| CString::new(user.name).ok()) {
            Some(name) => initgroups(&name, self.gid),
            None => setgroups(&[self.gid]),
        }
    }

    /// Makes this user the owner of a directory that is empty and owned by root, as a newly created one is.
    pub fn chown_if_new(self, directory: &Path) -> Result<()> {
        let fs = DiskFs::new();
        if fs.read_dir(directory)?.is_empty() && owner(directory)? == 0 {
            chown(directory, Some(self.uid), Some(self.gid)).with_context(|| {
                format!("cannot change the owner of {} to node.run_as", directory.display())
            })?;
        }
        Ok(())
    }

    /// Makes this user the owner of a file or directory that root has just created.
    pub fn chown(self, path: &Path) -> Result<()> {
        chown(path, Some(self.uid), Some(self.gid))
            .with_context(|| format!("cannot change the owner of {} to node.run_as", path.display()))
    }

    /// Permanently switches all threads to this user. The user's supplementary groups, such as `ssl-cert`,
    /// apply.
    pub fn drop_privileges(self) -> Result<()> {
        self.join_groups().context("cannot drop root's supplementary groups")?;
        setgid(self.gid).context("cannot drop root's group")?;
        setuid(self.uid).context("cannot drop root privileges")?;
        if setuid(Uid::from_raw(0)).is_ok() {
            bail!("root privileges could be regained after dropping them; refusing to start");
        }
        Ok(())
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "`Fs` does not expose file owners, because no mail store needs them"
)]
fn owner(path: &Path) -> Result<u32> {
    Ok(std::fs::metadata(path).with_context(|| format!("cannot stat {}", path.display()))?.uid())
}

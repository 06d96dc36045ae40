//! Startup steps that run before the node drops root: creating missing directories and binding sockets.

use std::net::TcpListener;
use std::os::unix::net::UnixListener;
use std::path::Path;

use anyhow::{Context, Result};
use config::{Config, Endpoint, Listener};
use nfs_compat::traffic::MountStats;
use nfs_compat::{DiskFs, Fs};
use nix::errno::Errno;
use nix::fcntl::AT_FDCWD;
use nix::sys::stat::{FchmodatFlags, Mode, fchmodat, stat};
use nix::unistd::{Gid, Group, Uid, User, chown};

use crate::frontend::key_files::KeyFiles;
use crate::frontend::listener::{BoundListener, bind_ipv6_only, bind_tcp, bind_unix};
use crate::server::privileges::RunAs;
use crate::settings::node_file::NodeFile;

/// The listening sockets, and other resources that must be opened before privileges are dropped.
pub struct Sockets {
    /// Protocol name as in the configuration, its socket, and whether it expects a PROXY header.
    pub protocols: Vec<(&'static str, StdListener, bool)>,

    pub http: Vec<TcpListener>,
    pub peer: Option<TcpListener>,
    /// Only a full node has one.
    pub admin: Option<UnixListener>,
    pub deliver: Option<UnixListener>,
    pub mount_stats: Option<MountStats>,
    /// [`Self::bind`] leaves these two empty.
    pub keys: KeyFiles,
    pub file: Option<NodeFile>,
}

/// A bound socket that is not yet registered with the async runtime.
pub enum StdListener {
    Tcp(TcpListener),
    Unix(UnixListener),
}

impl StdListener {
    /// Must be called inside the runtime.
    pub fn into_async(self) -> Result<BoundListener> {
        Ok(match self {
            Self::Tcp(listener) => BoundListener::Tcp(tokio::net::TcpListener::from_std(listener)?),
            Self::Unix(listener) => BoundListener::Unix(tokio::net::UnixListener::from_std(listener)?),
        })
    }
}

impl Sockets {
    pub fn bind(config: &Config, run_as: Option<RunAs>) -> Result<Self> {
        let listen = &config.listen;
        let mut protocols = Vec::new();
        for (name, listener) in listen.all() {
            let socket = bind(listen, name, listener, run_as).with_context(|| format!("listen.{name}"))?;
            protocols.push((name, socket, listener.proxy_protocol));
        }

        let mut http = Vec::new();
        for endpoint in &listen.admin_http {
            match endpoint {
                Endpoint::Tcp(address) => http.push(bind_tcp(*address).context("listen.admin_http")?),
                Endpoint::Unix(_) => anyhow::bail!("listen.admin_http takes addr:port only"),
            }
        }

        let peer = match &listen.peer {
            None => None,
            Some(Endpoint::Tcp(address)) => Some(bind_tcp(*address).context("listen.peer")?),
            Some(Endpoint::Unix(_)) => anyhow::bail!("listen.peer takes addr:port only"),
        };
        let admin = config.is_full_node().then(|| unix(&config.node.admin_socket, run_as));
        let admin = admin.transpose().context("node.admin_socket")?;

        let deliver = config.node.deliver_socket.as_deref().map(|path| {
            if let Some(directory) = path.parent()
                && create_directory(directory, run_as)?
            {
                set_mode(directory, 0o755)?;
            }
            unix(path, run_as)
        });

        Ok(Self {
            deliver: deliver.transpose().context("node.deliver_socket")?,
            protocols,
            http,
            peer,
            admin,
            mount_stats: MountStats::open(),
            keys: KeyFiles::default(),
            file: None,
        })
    }
}

fn bind(
    listen: &config::Listen,
    name: &str,
    listener: &Listener,
    run_as: Option<RunAs>,
) -> Result<StdListener> {
    let has_ipv4 = |port| {
        listen.all().any(|(_, other)| matches!(other.address, Endpoint::Tcp(address) if address.is_ipv4() && address.port() == port))
    };
    let path = match &listener.address {
        Endpoint::Tcp(address) if address.is_ipv6() && has_ipv4(address.port()) => {
            return bind_ipv6_only(*address).map(StdListener::Tcp);
        }
        Endpoint::Tcp(address) => return bind_tcp(*address).map(StdListener::Tcp),
        Endpoint::Unix(path) => path,
    };

    let (user, group) = owner(listener)?;
    if let Some(directory) =
        path.parent().filter(|directory| listener.create_directory && !directory.exists())
    {
        DiskFs::new().create_dir_all(directory)?;
        set_mode(directory, 0o755)?;
    }

    let socket = unix(path, run_as)?;
    if name == "sasl" && group.is_none() {
        give_to_group(path)?;
    }

    // The MTA runs as another user. By default, an LMTP socket is protected by its directory, and a SASL
    // socket is open to the directory's group.
    let default = match name {
        "lmtp" | "quota_policy" if !listener.has_permissions() => Some(0o666),
        _ if name == "sasl" || listener.has_permissions() => Some(0o660),
        _ => None,
    };
    if let Some(mode) = listener.mode.or(default) {
        set_mode(path, mode)?;
    }
    if user.is_some() || group.is_some() {
        chown(path, user, group)
            .with_context(|| format!("cannot set the owner of {}: start the node as root", path.display()))?;
    }
    Ok(StdListener::Unix(socket))
}

/// Looks up the user and the group that a listener names.
pub fn owner(listener: &Listener) -> Result<(Option<Uid>, Option<Gid>)> {
    let user = |name: &str| User::from_name(name)?.with_context(|| format!("there is no user {name}"));
    let group = |name: &str| Group::from_name(name)?.with_context(|| format!("there is no group {name}"));
    let user = listener.user.as_deref().map(user).transpose()?;
    let group = listener.group.as_deref().map(group).transpose()?;
    Ok((user.map(|user| user.uid), group.map(|group| group.gid)))
}

fn unix(path: &Path, run_as: Option<RunAs>) -> Result<UnixListener> {
    let listener = bind_unix(path)?;
    if let Some(run_as) = run_as {
        run_as.chown(path)?;
    }
    Ok(listener)
}

pub(crate) fn set_mode(path: &Path, mode: u32) -> Result<()> {
    let mode = Mode::from_bits_truncate(mode);
    fchmodat(AT_FDCWD, path, mode, FchmodatFlags::FollowSymlink)
        .with_context(|| format!("cannot set the mode of {}", path.display()))
}

/// Gives a socket the group of its directory.
fn give_to_group(path: &Path) -> Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let group = stat(parent).with_context(|| format!("cannot stat {}", parent.display()))?.st_gid;
    match chown(path, None, Some(Gid::from_raw(group))) {
        // EPERM means that the node is not in that group. The socket then keeps the node's own user and
        // group.
        Ok(()) | Err(Errno::EPERM) => Ok(()),
        Err(error) => Err(error).with_context(|| format!("cannot let MTAs use {}", path.display())),
    }
}

/// Creates missing directories and makes `run_as` their owner.
pub fn prepare_directories(config: &Config, run_as: Option<RunAs>) -> Result<()> {
    let sockets = config.node.admin_socket.parent().filter(|parent| !parent.as_os_str().is_empty());
    for directory in [config.node.state_dir.as_path(), &config.mail.root].into_iter().chain(sockets) {
        if create_directory(directory, run_as)? && Some(directory) == sockets {
            open_to_listeners(config, directory)?;
        }
    }

    for directory in [&config.node.state_dir, &config.mail.root] {
        if let Some(run_as) = run_as {
            run_as.chown_if_new(directory)?;
        }
    }
    Ok(())
}

/// Makes a new directory traversable for the users of the sockets in it.
fn open_to_listeners(config: &Config, directory: &Path) -> Result<()> {
    let is_inside = |listener: &&Listener| matches!(&listener.address, Endpoint::Unix(path) if path.parent() == Some(directory));
    let inside: Vec<&Listener> =
        config.listen.all().map(|(_, listener)| listener).filter(is_inside).collect();
    // A socket without permissions of its own relies on the directory's.
    let is_guarded = !inside.is_empty() && inside.iter().all(|listener| listener.has_permissions());
    set_mode(directory, if is_guarded { 0o755 } else { 0o750 })?;
    if let Some(listener) = inside.iter().find(|listener| listener.group.is_some() && !is_guarded) {
        chown(directory, None, owner(listener)?.1)
            .with_context(|| format!("cannot set the group of {}", directory.display()))?;
    }
    Ok(())
}

/// Creates a directory for `run_as`. Returns false if it exists already.
pub(crate) fn create_directory(directory: &Path, run_as: Option<RunAs>) -> Result<bool> {
    let fs = DiskFs::new();
    let missing = directory
        .ancestors()
        .take_while(|path| !path.as_os_str().is_empty() && !fs.exists(path).unwrap_or(true));
    let missing: Vec<&Path> = missing.collect();
    fs.create_dir_all(directory).with_context(|| {
        format!(
            "{} is missing and cannot be created: create it and make node.run_as its owner",
            directory.display()
        )
    })?;

    let Some((_, parents)) = missing.split_first() else { return Ok(false) };
    if let Some(run_as) = run_as {
        run_as.chown_if_new(directory)?;
        // The parents remain owned by root, but the node must be able to traverse them.
        for parent in parents {
            set_mode(parent, 0o755)?;
        }
    }
    Ok(true)
}

//! `cargo xtask package` builds a .deb, a tarball and, if `rpmbuild` is installed, an RPM from the release build and the files in `packaging/`.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::trixie::output;
use crate::{bench, cargo, licences};

/// Source, destination and mode.
const FILES: [(&str, &str, u32); 14] = [
    ("packaging/roost-edge.service", "usr/lib/systemd/system/roost-edge.service", 0o644),
    ("packaging/edge.toml", "etc/roost-edge/roost.toml", 0o644),
    ("packaging/prometheus-alerts.yml", "usr/share/roost/prometheus-alerts.yml", 0o644),
    ("packaging/grafana-dashboard.json", "usr/share/roost/grafana-dashboard.json", 0o644),
    ("SECURITY.md", "usr/share/doc/roost/SECURITY.md", 0o644),
    ("packaging/roost.service", "usr/lib/systemd/system/roost.service", 0o644),
    ("packaging/roost.toml", "etc/roost/roost.toml", 0o644),
    ("packaging/pam", "etc/pam.d/roost", 0o644),
    ("packaging/fail2ban-filter.conf", "etc/fail2ban/filter.d/roost.conf", 0o644),
    ("packaging/fail2ban-jail.conf", "etc/fail2ban/jail.d/roost.conf", 0o644),
    ("packaging/postinst", "DEBIAN/postinst", 0o755),
    ("packaging/prerm", "DEBIAN/prerm", 0o755),
    ("LICENSE-MIT", "usr/share/doc/roost/copyright", 0o644),
    ("LICENSE-APACHE", "usr/share/doc/roost/LICENSE-APACHE", 0o644),
];
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "bash-completion/completions/roost"),
    ("zsh", "zsh/vendor-completions/_roost"),
    ("fish", "fish/vendor_completions.d/roost.fish"),
];

pub(crate) fn run(root: &Path) -> Result<()> {
    let binary = bench::given_server().map_or_else(|| build(root), Ok)?;
    let dist = cargo::target_directory(root).join("dist");
    let name = format!("roost-{}-{}-linux", env!("CARGO_PKG_VERSION"), std::env::consts::ARCH);
    let tree = dist.join(&name);
    if tree.exists() {
        fs::remove_dir_all(&tree)?;
    }
    fill(root, &binary, &tree)?;
    let tarball = format!("{name}.tar.gz");
    output(Command::new("tar").current_dir(&dist).args([
        "--owner=0",
        "--group=0",
        "--exclude=DEBIAN",
        "-czf",
        &tarball,
        &name,
    ]))?;
    println!("{}", dist.join(tarball).display());
    rpm(root, &tree, &dist)?;

    write(&tree.join("DEBIAN/control"), control(&binary)?.as_bytes(), 0o644)?;
    let conffiles: String = FILES
        .iter()
        .filter(|(_, to, _)| to.starts_with("etc/"))
        .map(|(_, to, _)| format!("/{to}\n"))
        .collect();
    write(&tree.join("DEBIAN/conffiles"), conffiles.as_bytes(), 0o644)?;
    print!(
        "{}",
        output(
            Command::new("dpkg-deb")
                .args(["--root-owner-group", "-Zgzip", "-z6", "--build"])
                .args([&tree, &dist])
        )?
    );
    Ok(fs::remove_dir_all(tree)?)
}

fn fill(root: &Path, binary: &Path, tree: &Path) -> Result<()> {
    let share = tree.join("usr/share");
    write(&tree.join("usr/bin/roost"), &fs::read(binary)?, 0o755)?;
    for (from, to, mode) in FILES {
        write(&tree.join(to), &fs::read(root.join(from)).context(from)?, mode)?;
    }
    for (shell, to) in COMPLETIONS {
        write(&share.join(to), output(Command::new(binary).args(["completions", shell]))?.as_bytes(), 0o644)?;
    }
    write(&share.join("doc/roost/third-party-licences"), licences::notices(root)?.as_bytes(), 0o644)?;
    // These are outside /usr/bin, so that the package can be installed beside Dovecot.
    fs::create_dir_all(tree.join("usr/lib/roost"))?;
    ["doveadm", "doveconf", "dovecot", "dovecot-lda", "sievec"]
        .iter()
        .try_for_each(|name| symlink("../../bin/roost", tree.join("usr/lib/roost").join(name)))?;
    output(Command::new(binary).arg("man").arg(share.join("man/man1")))?;
    output(Command::new("gzip").arg("-rn9").arg(share.join("man")))?;
    output(Command::new("cp").arg("-r").args([root.join("docs"), share.join("doc/roost")]))?;
    output(Command::new("chmod").args(["-R", "u=rwX,go=rX"]).arg(tree)).map(drop)
}

fn rpm(root: &Path, tree: &Path, dist: &Path) -> Result<()> {
    if Command::new("rpmbuild").arg("--version").output().is_err() {
        println!("no RPM is built, because rpmbuild is not installed");
        return Ok(());
    }

    let work = dist.join("rpmbuild");
    let mut command = Command::new("rpmbuild");
    for definition in [
        format!("_topdir {}", work.display()),
        format!("_rpmdir {}", dist.display()),
        format!("roost_tree {}", tree.display()),
        format!("roost_version {}", package_version()),
    ] {
        command.arg("--define").arg(definition);
    }
    output(command.args(["--quiet", "-bb"]).arg(root.join("packaging/roost.spec")))?;

    println!("{}/roost-{}-1.{}.rpm", dist.display(), package_version(), std::env::consts::ARCH);
    Ok(fs::remove_dir_all(work)?)
}

/// Both formats sort a prerelease before its release if it has a tilde.
fn package_version() -> String {
    env!("CARGO_PKG_VERSION").replace('-', "~")
}

/// The package needs a C library that is at least as new as this machine's.
fn control(binary: &Path) -> Result<String> {
    let architecture = output(Command::new("dpkg").arg("--print-architecture"))?;
    let libc = output(Command::new("getconf").arg("GNU_LIBC_VERSION"))?;
    Ok(format!(
        "Package: roost\nVersion: {}\nArchitecture: {}\nMaintainer: The Roost project\nSection: mail\n\
         Priority: optional\nInstalled-Size: {}\nDepends: libc6 (>= {}), libgcc-s1, passwd\n\
         Description: replicated, clustered mail store\n \
         Roost serves IMAP, POP3, LMTP and Sieve over Maildir or mdbox.\n",
        package_version(),
        architecture.trim(),
        binary.metadata()?.len() / 1024,
        libc.trim_start_matches("glibc").trim()
    ))
}

fn write(path: &Path, content: &[u8], mode: u32) -> Result<()> {
    fs::create_dir_all(path.with_file_name(""))?;
    fs::write(path, content)?;
    Ok(fs::set_permissions(path, fs::Permissions::from_mode(mode))?)
}

/// A package has no feature that only tests need.
fn build(root: &Path) -> Result<PathBuf> {
    cargo::run(root, &["build", "--release", "--package", "roost"])?;
    Ok(cargo::target_directory(root).join("release/roost"))
}

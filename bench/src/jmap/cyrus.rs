//! Debian's Cyrus, with IMAP and JMAP. `cargo xtask bench` unpacks it, because its packages conflict with Dovecot's.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};
use tempfile::TempDir;
use testkit::client::imap::Imap;
use testkit::process::{ServerProcess, as_mail_user, chown_to_server, mail_user};

use super::TIMEOUT;

const DIRECTORY_VARIABLE: &str = "ROOST_CYRUS";
pub(super) const USER: &str = "ada";

pub(super) struct Cyrus {
    pub(super) process: ServerProcess,
    pub(super) imap: SocketAddr,
    pub(super) jmap: SocketAddr,
    _directory: TempDir,
}

impl Cyrus {
    /// It accepts any password, which is the cheapest check that it has.
    pub(super) fn start(place: &Path) -> Result<Self> {
        let unpacked = std::env::var(DIRECTORY_VARIABLE)
            .context("run this with `cargo xtask bench`, as root on Debian")?;
        let directory = tempfile::Builder::new().prefix("cyrus").tempdir_in(place)?;
        for part in [
            "",
            "config",
            "config/db",
            "config/socket",
            "config/proc",
            "config/lock",
            "spool",
            "sieve",
            "search",
        ] {
            fs::create_dir_all(directory.path().join(part))?;
            chown_to_server(&directory.path().join(part))?;
        }

        let at = directory.path().display();
        let settings = format!(
            "configdirectory: {at}/config\ndefaultpartition: default\npartition-default: {at}/spool\nsievedir: {at}/sieve\n\
             admins: admin\nallowplaintext: yes\nsasl_pwcheck_method: alwaystrue\nsasl_mech_list: PLAIN LOGIN\n\
             conversations: yes\nhttpmodules: jmap\nhttptimeout: 2h\n\
             search_engine: xapian\ndefaultsearchtier: t1\nt1searchpartition-default: {at}/search\n"
        );
        fs::write(directory.path().join("imapd.conf"), settings)?;

        let [imap, jmap] = [(); 2].map(|()| testkit::reserve_port());
        let program = |name: &str| format!("{unpacked}/usr/lib/cyrus/bin/{name} -C {at}/imapd.conf");
        let services = format!(
            "START {{\n recover cmd=\"{} -r\"\n}}\nSERVICES {{\n imap cmd=\"{}\" listen=\"{imap}\" proto=\"tcp4\"\n \
             http cmd=\"{}\" listen=\"{jmap}\" proto=\"tcp4\"\n}}\n",
            program("ctl_cyrusdb"),
            program("imapd"),
            program("httpd"),
        );
        fs::write(directory.path().join("cyrus.conf"), services)?;

        let triplet = format!("{}-linux-gnu", std::env::consts::ARCH);
        let mut master = Command::new(format!("{unpacked}/usr/lib/cyrus/bin/master"));
        master.args([
            "-D",
            "-C",
            &format!("{at}/imapd.conf"),
            "-M",
            &format!("{at}/cyrus.conf"),
            "-p",
            &format!("{at}/pid"),
        ]);
        master.env("LD_LIBRARY_PATH", format!("{unpacked}/usr/lib/{triplet}:{unpacked}/lib/{triplet}"));
        let mut process = ServerProcess::spawn(
            as_mail_user(master.env("CYRUS_USER", mail_user().name)),
            &directory.path().join("log"),
        )?;

        process.wait_until(|_| Imap::connect(imap, TIMEOUT).is_ok())?;
        Imap::login(imap, "admin", "any", TIMEOUT)?.command(&format!("CREATE user/{USER}"))?;
        Ok(Self { process, imap, jmap, _directory: directory })
    }
}

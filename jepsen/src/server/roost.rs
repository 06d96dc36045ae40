//! Finds the `roost` binary, and configures a single node.

use std::path::PathBuf;

use anyhow::Context as _;

use super::Server;

/// Returns `ROOST_BIN`, or else the `roost` binary in Cargo's target directory.
pub fn binary() -> anyhow::Result<PathBuf> {
    if let Some(named) = std::env::var_os("ROOST_BIN") {
        let path = PathBuf::from(named);
        return path.canonicalize().with_context(|| format!("ROOST_BIN names {}", path.display()));
    }
    let ours = std::env::current_exe()?;
    // target/debug/jepsen, or target/debug/deps/some_test-0123.
    let beside = ours.ancestors().skip(1).take(2).map(|dir| dir.join("roost"));
    let profiles = ours
        .ancestors()
        .skip(2)
        .take(2)
        .flat_map(|target| ["release", "debug"].map(|profile| target.join(profile).join("roost")));
    let mut found = beside.chain(profiles).filter(|path| path.is_file());
    found.next().context("no roost binary: build it (cargo build -p roost), or name it in ROOST_BIN")
}

pub(super) fn configure(server: &Server) -> anyhow::Result<()> {
    let users = server.write_users()?;
    let ports = server.ports();
    let run_as = testkit::roost::run_as();
    let dir = server.dir().display();
    let config = format!(
        "[node]\nid = 1\nname = \"a1\"\nstate_dir = \"{dir}/state\"\nadmin_socket = \"{dir}/admin.sock\"\n{run_as}\n\
         [mail]\nroot = \"{mail}\"\naccount_dir = \"{{domain}}/{{local}}\"\n{keys}\n\
         [listen]\nimap = [\"{imap}\"]\nimaps = [\"{imaps}\"]\npop3 = [\"{pop3}\"]\nlmtp = [\"{lmtp}\"]\n\
         managesieve = [\"{managesieve}\"]\nsasl = [\"unix:{dir}/sasl\"]\n\
         admin_http = [\"{http}\"]\npeer = \"{peer}\"\n{listen}\n\
         [auth]\n[[auth.passdb]]\ndriver = \"passwd-file\"\npath = \"{users}\"\n\n\
         [cluster]\nsite = \"a\"\n[[cluster.member]]\nid = 1\npeer = \"{peer}\"\n\n[limits]\n{limits}\n{sections}",
        mail = server.mail_root().display(),
        keys = server.setup().mail,
        imap = ports.imap,
        imaps = ports.imaps,
        pop3 = ports.pop3,
        lmtp = ports.lmtp,
        managesieve = ports.managesieve,
        http = ports.admin_http,
        peer = ports.peer,
        users = users.display(),
        limits = server.setup().limits,
        listen = server.setup().listen,
        sections = server.setup().sections,
    );
    server.write("roost.toml", &config)?;
    Ok(())
}

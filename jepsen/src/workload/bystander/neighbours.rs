//! Other programs that connect, or accept a connection, and then say nothing.

use std::net::TcpStream;

use anyhow::ensure;

use super::{Addresses, Scene, VICTIM, begin_delivery, command};
use crate::server::{Setup, raise_file_limit, user};

const FILES_MAX: usize = 800;

pub(super) fn use_silent_servers(setup: &mut Setup, addresses: &Addresses) {
    let Ok(silent) = addresses.silent.local_addr() else { return };
    setup.sections = format!(
        "[sieve]\nsubmission = \"{silent}\"\n[[events.webhook]]\nurl = \"http://{silent}/\"\nevents = [\"message_new\"]\n"
    );
}

/// The webhook gets every bystander's message, and the MTA gets what one user redirects.
pub(super) fn silent_servers(scene: &Scene) -> anyhow::Result<()> {
    let server = scene.server;
    let script = server.account_dir(VICTIM).join(".dovecot.sieve");
    std::fs::create_dir_all(server.account_dir(VICTIM))?;
    std::fs::write(&script, "redirect \"elsewhere@example.net\";")?;
    server.chown(&server.account_dir(VICTIM))?;
    server.chown(&script)?;

    let deliver =
        |number| begin_delivery(server.ports(), VICTIM, &format!("Subject: {number}\r\n\r\ntext\r\n"));
    let _deliveries = (0..scene.between(40, 60)).map(deliver).collect::<anyhow::Result<Vec<_>>>()?;

    scene.wait_for_bystanders()?;
    let scripts = command(server, &["sieve", "list", &user(VICTIM)])?;
    ensure!(!scripts.stdout.is_empty(), "the server has not found the script: {scripts:?}");
    Ok(())
}

pub(super) fn use_silent_search(setup: &mut Setup, addresses: &Addresses) {
    let Ok(silent) = addresses.silent.local_addr() else { return };
    setup.sections = format!("[search]\nengine = \"opensearch\"\nurl = \"http://{silent}\"\n");
}

/// Every search asks the silent server or does without it, and still finds its message.
pub(super) fn silent_search(scene: &Scene) -> anyhow::Result<()> {
    let search = |index| {
        scene.server.deliver(VICTIM + index, b"Subject: one\r\n\r\nneedle\r\n")?;
        let mut imap = scene.server.imap(VICTIM + index)?;
        imap.select("INBOX")?;
        imap.uid_search("BODY needle")
    };
    for found in testkit::client::in_parallel(scene.between(15, 20), search) {
        ensure!(found?.len() == 1, "a search lacks its message");
    }

    scene.addresses.silent.set_nonblocking(true)?;
    ensure!(scene.addresses.silent.accept().is_ok(), "the search server was never asked");
    scene.wait_for_bystanders()
}

pub(super) fn allow_few_files(setup: &mut Setup, _: &Addresses) {
    setup.wrapper = vec!["prlimit".to_owned(), format!("--nofile={FILES_MAX}")];
}

/// One address opens as many connections to `admin_http` as the server has descriptors.
pub(super) fn silent_monitors(scene: &Scene) -> anyhow::Result<()> {
    raise_file_limit()?;
    let address = scene.server.ports().admin_http;
    let silent = (0..FILES_MAX + scene.between(0, 100)).map(|_| TcpStream::connect(address));
    let _silent = silent.collect::<Result<Vec<_>, _>>()?;

    scene.wait_for_bystanders()?;
    ensure!(testkit::roost::is_ready(address), "a health check gets no answer");
    Ok(())
}

//! Configures Dovecot on loopback, as the reference server that validates the tests.

use std::fs;

use testkit::dovecot::{Place, Setup, Userdb, Version};

use super::Server;

pub(super) fn configure(server: &Server) -> anyhow::Result<()> {
    fs::create_dir_all(server.dir().join("mail"))?;
    let home = format!("{}/%d/%n", server.mail_root().display());
    let ports = server.ports();
    let setup = Setup {
        version: Version::V2_3,
        place: Place::Loopback,
        state: &server.dir().join("state"),
        users: &server.machine.paths.users,
        userdb: Userdb::Static,
        home: &home,
        ports: &[("imap", ports.imap.port()), ("pop3", ports.pop3.port()), ("lmtp", ports.lmtp.port())],
    };

    let config = format!(
        "{}mail_location = maildir:{home}\nmail_fsync = always\n\
         lmtp_save_to_detail_mailbox = no\nrecipient_delimiter = +\n\
         service imap-login {{\n  service_count = 0\n  client_limit = 2000\n}}\n{}",
        setup.config()?,
        server.setup().dovecot,
    );
    Ok(fs::write(server.config_path(), config)?)
}

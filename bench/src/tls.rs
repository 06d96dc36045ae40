//! Gives a server an RSA certificate, and connects to it without session resumption.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use jepsen::server::{Kind, Server, password, user};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, ClientConnection, RootCertStore};
use testkit::client::Wire;
use testkit::client::imap::Imap;

use crate::subject::run_command;

const CREATE: &str = "req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -keyout tls.key -out tls.pem \
    -addext subjectAltName=DNS:localhost -addext basicConstraints=CA:FALSE";

/// What a phone does when it checks for mail.
pub(crate) const POLL: [&str; 4] = ["LIST \"\" *", "SELECT INBOX", "UID FETCH 1:* FLAGS", "LOGOUT"];

pub(crate) struct TlsClient(Arc<ClientConfig>);

pub(crate) fn roost_section(server: &Server) -> String {
    format!("\n[tls]\ncertificate = '{0}/tls.pem'\nkey = '{0}/tls.key'\n", server.dir().display())
}

impl TlsClient {
    /// The first call configures and restarts the server.
    pub(crate) fn of(server: &mut Server) -> Result<Self> {
        let certificate = server.dir().join("tls.pem");
        if !certificate.exists() {
            ensure!(
                Command::new("openssl")
                    .args(CREATE.split(' '))
                    .current_dir(server.dir())
                    .output()?
                    .status
                    .success(),
                "openssl failed"
            );
            server.chown(&server.dir().join("tls.key"))?;
            let more = match server.kind() {
                Kind::Roost => roost_section(server),
                Kind::Dovecot => format!(
                    "ssl = yes\nssl_cert = <{0}/tls.pem\nssl_key = <{0}/tls.key\n\
                     service imap-login {{\ninet_listener imaps {{\nport = {1}\n}}\n}}\n",
                    server.dir().display(),
                    server.ports().imaps.port()
                ),
            };
            fs::write(server.config_path(), fs::read_to_string(server.config_path())? + &more)?;
            // A server that has only bound its ports does not stop cleanly.
            server.imap(0)?.logout()?;
            server.stop()?;
            server.restart()?;
        }
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(certificate)?)?;
        let mut config =
            tls_trust::with_default_versions(ClientConfig::builder_with_provider(tls_trust::provider()))
                .with_root_certificates(roots)
                .with_no_client_auth();
        config.resumption = rustls::client::Resumption::disabled();
        Ok(Self(Arc::new(config)))
    }

    pub(crate) fn login(&self, address: SocketAddr, number: usize) -> Result<Imap> {
        let tls = ClientConnection::new(Arc::clone(&self.0), "localhost".try_into()?)?;
        let mut imap = Imap::over(Wire::connect(address, Duration::from_secs(600))?.with_tls(tls))?;
        run_command(&mut imap, &format!("LOGIN {} {}", user(number), password(number))).map(|()| imap)
    }

    pub(crate) fn poll(&self, address: SocketAddr, number: usize) -> Result<()> {
        let mut imap = self.login(address, number)?;
        POLL.iter().try_for_each(|command| run_command(&mut imap, command))
    }
}

//! One SMTP connection to an MTA (RFC 5321), with TLS, a login and XCLIENT.

use std::io;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use codec::smtp::{MtaReply, address_literal, xtext};
use rpc::peer::PeerTransport;
use rustls::pki_types::ServerName;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::{Encryption, RelayLogin, RelayOptions, Submitter};

/// RFC 5321 §4.5.3.1.5 specifies 512.
const LINE_BYTES_MAX: u64 = 4096;
const LINES_MAX: usize = 200;
/// The extensions that clients may use through the node.
const PASSED_ON: [&str; 3] = ["8BITMIME", "DSN", "SMTPUTF8"];

/// What an MTA offers to the senders of mail.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Offers {
    pub message_bytes_max: Option<u64>,
    pub extensions: Vec<String>,
}

impl Offers {
    /// The lines for a reply to EHLO.
    pub(crate) fn keywords(self) -> Vec<String> {
        let size = self.message_bytes_max.map(|bytes| format!("SIZE {bytes}"));
        size.into_iter().chain(self.extensions).collect()
    }

    pub(crate) fn has(&self, extension: &str) -> bool {
        self.extensions.iter().any(|offered| offered == extension)
    }
}

pub(crate) struct MtaConnection {
    stream: BufReader<Box<dyn PeerTransport>>,
    /// The latest reply to EHLO.
    greeting: MtaReply,
}

impl MtaConnection {
    /// Takes the steps that are the same for every client.
    pub(super) async fn open(to: &str, options: &RelayOptions) -> io::Result<Self> {
        #[expect(clippy::disallowed_methods, reason = "the one socket to the MTA")]
        let socket = TcpStream::connect(to).await?;
        socket.set_nodelay(true)?;
        // The node's name means nothing outside the cluster.
        let own_name = address_literal(socket.local_addr()?.ip());

        let mut connection = Self { stream: BufReader::new(Box::new(socket)), greeting: MtaReply::default() };
        if let Encryption::Implicit(tls) = &options.encryption {
            connection = connection.encrypted(to, tls).await?;
        }
        require(connection.read_reply().await?, 220, "the connection")?;
        connection.greet(&own_name).await?;

        if let Encryption::Starttls(tls) = &options.encryption {
            connection.offered("STARTTLS")?;
            require(connection.command("STARTTLS").await?, 220, "STARTTLS")?;
            connection = connection.encrypted(to, tls).await?;
            connection.greet(&own_name).await?;
        }
        // XCLIENT comes last, because it replaces the login and may withdraw AUTH.
        if let Some(login) = &options.login {
            connection.log_in(login).await?;
        }
        if options.names_clients {
            connection.check_xclient()?;
        }
        Ok(connection)
    }

    /// Drops any buffered plain text, which anybody on the way could have added.
    async fn encrypted(self, to: &str, tls: &TlsConnector) -> io::Result<Self> {
        let host = to.rsplit_once(':').map_or(to, |(host, _)| host).trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let stream = Box::pin(tls.connect(name, self.stream.into_inner())).await?;
        Ok(Self { stream: BufReader::new(Box::new(stream)), greeting: MtaReply::default() })
    }

    async fn greet(&mut self, name: &str) -> io::Result<()> {
        self.greeting = require(self.command(format!("EHLO {name}")).await?, 250, "EHLO")?;
        Ok(())
    }

    fn offered(&self, extension: &str) -> io::Result<Vec<String>> {
        self.greeting
            .extension(extension)
            .ok_or_else(|| io::Error::other(format!("it does not offer {extension}")))
    }

    async fn log_in(&mut self, RelayLogin { user, password }: &RelayLogin) -> io::Result<()> {
        let reply = if self.offered("AUTH")?.iter().any(|mechanism| mechanism == "PLAIN") {
            self.command(format!("AUTH PLAIN {}", STANDARD.encode(format!("\0{user}\0{password}")))).await?
        } else {
            require(self.command("AUTH LOGIN").await?, 334, "AUTH LOGIN")?;
            require(self.command(STANDARD.encode(user)).await?, 334, "relay.user")?;
            self.command(STANDARD.encode(password)).await?
        };
        require(reply, 235, "the login of relay.user").map(drop)
    }

    fn check_xclient(&self) -> io::Result<()> {
        let attributes = self.offered("XCLIENT")?;
        let has_all = ["ADDR", "LOGIN"].iter().all(|name| attributes.iter().any(|offered| offered == name));
        if has_all { Ok(()) } else { Err(io::Error::other("its XCLIENT lacks ADDR or LOGIN")) }
    }

    /// Returns the reply for the client, if the MTA refuses it.
    pub(super) async fn name_client(&mut self, client: &Submitter) -> io::Result<Option<MtaReply>> {
        let prefix = if client.remote.is_ipv6() { "IPV6:" } else { "" };
        // Otherwise the client would have the node's host name, and any trust that goes with it.
        let has_name = self.offered("XCLIENT")?.iter().any(|attribute| attribute == "NAME");
        let name = if has_name { " NAME=[UNAVAILABLE]" } else { "" };
        let command =
            format!("XCLIENT ADDR={prefix}{} LOGIN={}{name}", client.remote, xtext::encode(&client.user));

        let mut reply = self.command(command).await?;
        if reply.code == 220 {
            let host_name = client.host_name.clone().unwrap_or_else(|| address_literal(client.remote));
            reply = self.command(format!("EHLO {host_name}")).await?;
        }

        match reply.code {
            // Like a rate limit, this concerns one client. 421 would tell it that its own connection closes.
            400..500 => Ok(Some(MtaReply { code: 450, ..reply })),
            500.. => Ok(Some(reply)),
            _ => {
                self.greeting = require(reply, 250, "XCLIENT")?;
                Ok(None)
            }
        }
    }

    pub(crate) fn offers(&self) -> Offers {
        let size = self.greeting.extension("SIZE").and_then(|words| words.first()?.parse().ok());
        let extensions = PASSED_ON.into_iter().filter(|name| self.greeting.extension(name).is_some());
        Offers {
            message_bytes_max: size.filter(|size| *size > 0),
            extensions: extensions.map(str::to_owned).collect(),
        }
    }

    pub(crate) async fn command(&mut self, command: impl AsRef<[u8]>) -> io::Result<MtaReply> {
        let line = [command.as_ref(), b"\r\n"].concat();
        self.write(&line).await?;
        self.read_reply().await
    }

    pub(crate) async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes).await?;
        self.stream.flush().await
    }

    pub(crate) async fn read_reply(&mut self) -> io::Result<MtaReply> {
        let mut lines = Vec::new();
        loop {
            let mut octets = Vec::new();
            (&mut self.stream).take(LINE_BYTES_MAX).read_until(b'\n', &mut octets).await?;
            if !octets.ends_with(b"\n") || lines.len() >= LINES_MAX {
                return Err(io::Error::other("the MTA hung up or sent an overlong reply"));
            }

            let text = String::from_utf8_lossy(&octets);
            let code =
                text.get(..3).and_then(|code| code.parse().ok()).filter(|code| (200..600).contains(code));
            let code = code.ok_or_else(|| io::Error::other("the reply is not SMTP"))?;
            lines.push(text.get(4..).unwrap_or_default().trim_end().replace(char::is_control, " "));
            if octets.get(3) != Some(&b'-') {
                return Ok(MtaReply { code, lines });
            }
        }
    }

    /// Waits for nothing, because the outcome does not matter.
    pub(crate) fn quit(mut self) {
        let _ = futures::FutureExt::now_or_never(self.write(b"QUIT\r\n"));
    }
}

fn require(reply: MtaReply, code: u16, what: &str) -> io::Result<MtaReply> {
    if reply.code == code { Ok(reply) } else { Err(io::Error::other(format!("it refuses {what}: {reply}"))) }
}

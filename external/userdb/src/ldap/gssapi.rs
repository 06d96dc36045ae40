//! Binds to an LDAP server with Kerberos (RFC 4752), and carries the connection's later messages.
//!
//! The LDAP library can do this only if Kerberos is linked into every build. So it gets one end of a socket pair, and a
//! task relays between the other end and the server.
//!
//! Invariant: a connection without TLS gets the strongest security layer that the server offers.

use std::io;
use std::sync::Arc;

use ldap3::asn1::{PL, StructureTag, parse_tag};
use pam::kerberos::{ContextStep, Protection, SecurityContext};
use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;
use url::Url;

use super::server::TlsOptions;

/// Tags and result codes of RFC 4511.
const SEQUENCE: u8 = 0x30;
const OCTETS: u8 = 0x04;
const BIND_REQUEST: u8 = 0x60;
const SASL_CREDENTIALS: u8 = 0xa3;
const SERVER_CREDENTIALS: u64 = 7;
const EXTENDED_REQUEST: u8 = 0x77;
const REQUEST_NAME: u8 = 0x80;
const STARTTLS: &[u8] = b"1.3.6.1.4.1.1466.20037";
const SUCCESS: u8 = 0;
const BIND_IN_PROGRESS: u8 = 14;

/// The security layers' bits (RFC 4752 §3.3).
const NO_LAYER: u8 = 1;
const INTEGRITY: u8 = 2;
const CONFIDENTIALITY: u8 = 4;

/// The largest buffer that the protocol can announce.
const MESSAGE_BYTES_MAX: usize = 0xff_ffff;
/// Far below the buffer of any server.
const SENT_BYTES_MAX: usize = 4096;

trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Transport for T {}

#[derive(Clone)]
struct Kerberos(Arc<Mutex<SecurityContext>>);

struct Server {
    stream: Box<dyn Transport>,
    has_tls: bool,
    requests: u8,
}

/// Returns a socket on which the server can be used without any further bind or layer.
pub(super) async fn connect(
    url: &str,
    tls: &TlsOptions,
    keytab: Option<String>,
) -> io::Result<std::os::unix::net::UnixStream> {
    let url = Url::parse(url).map_err(io::Error::other)?;
    let host = url.host_str().filter(|_| url.scheme() != "ldapi");
    let host = host.ok_or_else(|| io::Error::other("it needs the server's host name"))?;
    let mut server = Server::connect(&url, host.trim_matches(['[', ']']), tls).await?;

    let target = format!("ldap@{host}");
    let context = tokio::task::spawn_blocking(move || SecurityContext::initiator(&target, keytab.as_deref()));
    let kerberos = Kerberos(Arc::new(Mutex::new(context.await??)));
    let protection = server.bind(&kerberos).await?;

    let (near, mut far) = UnixStream::pair()?;
    // An error closes the socket, which fails the pending request.
    tokio::spawn(async move {
        match protection {
            Some(protection) => relay_protected(far, server.stream, kerberos, protection).await,
            None => tokio::io::copy_bidirectional(&mut far, &mut server.stream).await.map(drop),
        }
    });
    near.into_std()
}

impl Kerberos {
    async fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce(&mut SecurityContext) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let context = Arc::clone(&self.0);
        tokio::task::spawn_blocking(move || call(&mut context.lock())).await?
    }

    async fn open_wrapped(&self, token: Vec<u8>) -> io::Result<Vec<u8>> {
        let opened = self.call(move |context| context.open_wrapped(&token)).await?;
        opened.ok_or_else(|| io::Error::other("a message from the server is not authentic"))
    }
}

impl Server {
    #[expect(clippy::disallowed_methods, reason = "the LDAP library would open this connection itself")]
    async fn connect(url: &Url, host: &str, tls: &TlsOptions) -> io::Result<Self> {
        let is_implicit = url.scheme() == "ldaps";
        let socket =
            TcpStream::connect((host, url.port().unwrap_or(if is_implicit { 636 } else { 389 }))).await?;
        socket.set_nodelay(true)?;

        let mut server = Self { stream: Box::new(socket), has_tls: false, requests: 0 };
        if !is_implicit && !tls.requires_starttls {
            return Ok(server);
        }
        if !is_implicit {
            server.request(&element(EXTENDED_REQUEST, &element(REQUEST_NAME, STARTTLS)), SUCCESS).await?;
        }

        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let stream = TlsConnector::from(tls.client()).connect(name, server.stream).await?;
        Ok(Self { stream: Box::new(stream), has_tls: true, requests: server.requests })
    }

    /// Returns the security layer that now applies.
    async fn bind(&mut self, kerberos: &Kerberos) -> io::Result<Option<Protection>> {
        let mut challenge = Vec::new();
        let offer = loop {
            match kerberos.call(move |context| context.step(&challenge)).await? {
                ContextStep::Continue(token) => challenge = self.send_token(&token, BIND_IN_PROGRESS).await?,
                ContextStep::Established(token) => break self.send_token(&token, BIND_IN_PROGRESS).await?,
                ContextStep::Refused(why) => return Err(io::Error::other(why)),
            }
        };

        let offered = kerberos.open_wrapped(offer).await?.first().copied().unwrap_or(0);
        // Active Directory refuses a layer inside TLS.
        let order = if self.has_tls {
            [NO_LAYER, CONFIDENTIALITY, INTEGRITY]
        } else {
            [CONFIDENTIALITY, INTEGRITY, NO_LAYER]
        };
        let layer = order.into_iter().find(|layer| offered & layer != 0).ok_or(io::ErrorKind::InvalidData)?;

        let size = if layer == NO_LAYER { 0 } else { 0xff };
        let choice =
            kerberos.call(move |context| context.wrap(Protection::Integrity, &[layer, size, size, size]));
        self.send_token(&choice.await?, SUCCESS).await?;
        Ok(match layer {
            CONFIDENTIALITY => Some(Protection::Confidentiality),
            INTEGRITY => Some(Protection::Integrity),
            _ => None,
        })
    }

    /// Returns the server's token.
    async fn send_token(&mut self, token: &[u8], expected: u8) -> io::Result<Vec<u8>> {
        let credentials = [element(OCTETS, b"GSSAPI"), element(OCTETS, token)].concat();
        let fields = [integer(3), element(OCTETS, b""), element(SASL_CREDENTIALS, &credentials)].concat();

        let reply = self.request(&element(BIND_REQUEST, &fields), expected).await?;
        Ok(reply
            .iter()
            .find(|field| field.id == SERVER_CREDENTIALS)
            .map(octets_of)
            .unwrap_or_default()
            .to_vec())
    }

    /// Returns the fields of the reply. Fails unless it has the expected result code.
    async fn request(&mut self, operation: &[u8], expected: u8) -> io::Result<Vec<StructureTag>> {
        self.requests =
            self.requests.checked_add(1).filter(u8::is_ascii).ok_or(io::ErrorKind::InvalidData)?;
        self.stream.write_all(&element(SEQUENCE, &[&integer(self.requests), operation].concat())).await?;
        self.stream.flush().await?;

        // The server sends nothing more before the next request.
        let mut received = Vec::new();
        let message = loop {
            if self.stream.read_buf(&mut received).await? == 0 || received.len() > MESSAGE_BYTES_MAX {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            if let Ok((_, message)) = parse_tag(&received) {
                break message;
            }
        };

        let fields =
            message.expect_constructed().and_then(|parts| parts.into_iter().nth(1)?.expect_constructed());
        let fields = fields.unwrap_or_default();
        match &fields[..] {
            [code, ..] if octets_of(code) == [expected] => Ok(fields),
            [code, _, text, ..] => Err(io::Error::other(format!(
                "the server answers with result {:?}: {}",
                octets_of(code),
                String::from_utf8_lossy(octets_of(text))
            ))),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }
}

/// Each wrapped buffer follows its length (RFC 4422 §3.7).
async fn relay_protected(
    mut client: UnixStream,
    server: Box<dyn Transport>,
    kerberos: Kerberos,
    protection: Protection,
) -> io::Result<()> {
    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = tokio::io::split(server);

    let send = async {
        loop {
            let mut plain = Vec::with_capacity(SENT_BYTES_MAX);
            if from_client.read_buf(&mut plain).await? == 0 {
                return Ok(());
            }
            let token = kerberos.call(move |context| context.wrap(protection, &plain)).await?;
            to_server.write_all(&[&(token.len() as u32).to_be_bytes()[..], &token].concat()).await?;
            to_server.flush().await?;
        }
    };
    let receive = async {
        loop {
            let length = from_server.read_u32().await? as usize;
            if length > MESSAGE_BYTES_MAX {
                return Err(io::ErrorKind::InvalidData.into());
            }
            let mut token = vec![0; length];
            from_server.read_exact(&mut token).await?;
            to_client.write_all(&kerberos.open_wrapped(token).await?).await?;
        }
    };
    tokio::select! {
        ended = send => ended,
        ended = receive => ended,
    }
}

/// Encodes a value in BER. The long form of a length is always valid there.
fn element(tag: u8, content: &[u8]) -> Vec<u8> {
    [&[tag, 0x84], &(content.len() as u32).to_be_bytes()[..], content].concat()
}

/// For values below 128.
fn integer(value: u8) -> Vec<u8> {
    vec![0x02, 1, value]
}

fn octets_of(tag: &StructureTag) -> &[u8] {
    match &tag.payload {
        PL::P(octets) => octets,
        PL::C(_) => &[],
    }
}

//! Connections to MySQL and MariaDB. A session keeps the server's time zone and SQL mode.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use auth::Unavailable;
use auth::passdb::{UserFields, decode_text};
use mysql_async::prelude::Queryable as _;
use mysql_async::{ClientIdentity, Conn, DriverError, Error, OptsBuilder, Row, SslOpts, Value};
use tls_trust::Check;
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::address::Address;
use super::server::{Answer, QueryError, SessionOptions};
use super::tls::{TlsMode, TlsSettings};
use crate::SettingsError;
use crate::pool::{LOOKUP_TIMEOUT, unavailable};

/// mysql_async overlooks a wrong name only if the error's text contains this word. rustls no longer writes the word, but
/// quotes the expected name. It checks the issuer first.
const ANY_NAME: &str = "NotValidForName.invalid";

pub(super) struct MySqlServer {
    pub(super) name: String,
    options: OptsBuilder,
    tls: TlsSettings,
    /// Set while a server without TLS accepts connections. It would log each attempt with TLS as aborted.
    lacks_tls: AtomicBool,
    /// Held by the one connection that cancels a query.
    cancelling: Arc<Mutex<()>>,
}

pub(super) struct MySqlConnection {
    connection: Conn,
    cancelling: Arc<Mutex<()>>,
}

impl MySqlServer {
    pub(super) fn parse(url: &str, session: &SessionOptions) -> Result<Self, SettingsError> {
        let address = Address::parse(url, &["socket"])?;
        let host = address.get("host").unwrap_or("localhost");
        let port = address.port(3306)?;
        let socket = address.get("socket");

        let options = OptsBuilder::default()
            .ip_or_hostname(host)
            .tcp_port(port)
            .socket(socket)
            .prefer_socket(false)
            .user(address.get("user").or(Some("root")))
            .pass(address.get("password"))
            .db_name(address.get("dbname"))
            .client_found_rows(true)
            // Quoting depends on the character set, and a server may ignore the one in the handshake.
            .init(vec!["SET NAMES utf8mb4"]);
        let mut tls = TlsSettings::new(&address, session.system_cas)?;
        if socket.is_some() {
            tls.mode = TlsMode::Disabled;
        }

        let name = socket.map_or_else(|| format!("{host}:{port}"), str::to_owned);
        Ok(Self { name, options, tls, lacks_tls: AtomicBool::new(false), cancelling: Arc::default() })
    }

    pub(super) async fn connect(&self) -> Result<MySqlConnection, Unavailable> {
        let connection = match self.tls.mode {
            TlsMode::Disabled => Conn::new(self.options.clone()).await,
            TlsMode::Allowed | TlsMode::Preferred => self.connect_preferring(self.with_tls()?).await,
            TlsMode::Required(_) => Conn::new(self.with_tls()?).await,
        };
        Ok(MySqlConnection {
            connection: connection.map_err(unavailable)?,
            cancelling: Arc::clone(&self.cancelling),
        })
    }

    async fn connect_preferring(&self, with_tls: OptsBuilder) -> Result<Conn, Error> {
        if !self.lacks_tls.load(Ordering::Relaxed) {
            match Conn::new(with_tls).await {
                Err(Error::Driver(DriverError::NoClientSslFlagFromServer)) => {
                    self.lacks_tls.store(true, Ordering::Relaxed)
                }
                // The server may have a certificate or ciphers that rustls cannot use.
                Err(Error::Io(_)) => {}
                result => return result,
            }
        }
        Conn::new(self.options.clone()).await.inspect_err(|_| self.lacks_tls.store(false, Ordering::Relaxed))
    }

    fn with_tls(&self) -> Result<OptsBuilder, Unavailable> {
        let roots = self.tls.authorities()?.certificates().map(|root| root.to_vec().into()).collect();
        let identity =
            self.tls.identity()?.map(|own| ClientIdentity::new(own.chain_pem.into(), own.key_pem.into()));
        let check = self.tls.check();

        let tls = SslOpts::default()
            .with_root_certs(roots)
            // The library needs some CA even if it verifies nothing.
            .with_disable_built_in_roots(check != Check::Nothing)
            .with_danger_accept_invalid_certs(check == Check::Nothing)
            .with_danger_skip_domain_validation(check != Check::IssuerAndName)
            .with_danger_tls_hostname_override((check == Check::Issuer).then_some(ANY_NAME))
            .with_client_identity(identity);
        Ok(self.options.clone().ssl_opts(tls))
    }
}

impl MySqlConnection {
    pub(super) async fn run(&mut self, statement: &str) -> Result<Answer, QueryError> {
        let mut results = self.connection.query_iter(statement).await?;
        let mut answer = Answer { rows: Vec::new(), matched: results.affected_rows() };
        // A procedure returns several sets of rows.
        while !results.is_empty() {
            answer.rows.extend(results.collect::<Row>().await?.iter().map(fields));
        }
        Ok(answer)
    }

    pub(super) async fn close(self) {
        let _ = self.connection.disconnect().await;
    }

    /// The server would run the query to its end although the socket is closed.
    pub(super) async fn cancel(self) {
        let options = self.connection.opts().clone();
        let statement = format!("KILL QUERY {}", self.connection.id());
        let kill = async {
            let _turn = self.cancelling.lock().await;
            let mut other = Conn::new(options).await?;
            other.query_drop(statement).await?;
            other.disconnect().await
        };
        let _ = timeout(LOOKUP_TIMEOUT, kill).await;
    }
}

/// In the text protocol, a value is either bytes or NULL.
fn fields(row: &Row) -> UserFields {
    let mut fields = UserFields::new();
    for (index, column) in row.columns_ref().iter().enumerate() {
        if let Some(Value::Bytes(bytes)) = row.as_ref(index) {
            fields.insert(column.name_str().to_ascii_lowercase(), decode_text(bytes));
        }
    }
    fields
}

impl From<Error> for QueryError {
    fn from(error: Error) -> Self {
        let code = if let Error::Server(refusal) = &error { Some(refusal.state.clone()) } else { None };
        // "Illegal mix of collations". Only the text shows that one operand is a literal.
        let is_foreign_character = matches!(&error, Error::Server(refusal)
            if [1267, 1270].contains(&refusal.code) && refusal.message.contains("COERCIBLE"));
        Self { code, text: error.to_string(), is_foreign_character }
    }
}

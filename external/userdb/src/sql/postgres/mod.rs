//! Connections to PostgreSQL. A session keeps the server's defaults, so `now()` means what it means to other clients.

mod defaults;

use std::error::Error as _;
use std::net::IpAddr;

use auth::Unavailable;
use auth::passdb::UserFields;
use nix::unistd::{User, geteuid};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_postgres::config::{ChannelBinding, SslMode, TargetSessionAttrs};
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Config, SimpleQueryMessage};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::Dialect;
use super::address::Address;
use super::server::{Answer, QueryError, SessionOptions};
use super::tls::{TlsMode, TlsSettings};
use crate::SettingsError;
use crate::pool::{LOOKUP_TIMEOUT, unavailable};

const PARAMETERS: &str = "host hostaddr port dbname user password application_name options target_session_attrs \
    gssencmode channel_binding";
/// The pool has its own time limits, and tries its servers in order.
const IGNORED: &str = "keepalives keepalives_idle keepalives_interval keepalives_count tcp_user_timeout connect_timeout \
    client_encoding fallback_application_name load_balance_hosts sslcompression";

pub(super) struct PostgresServer {
    address: Address,
    /// A name, an address or the directory of a socket.
    host: String,
    ip: Option<IpAddr>,
    port: u16,
    target: TargetSessionAttrs,
    tls: TlsSettings,
    time_zone: Option<String>,
}

pub(super) struct PostgresConnection {
    client: Client,
    tls: MakeRustlsConnect,
    /// Drives the socket, which is closed when this is dropped.
    task: JoinSet<Result<(), tokio_postgres::Error>>,
}

impl PostgresServer {
    pub(super) fn parse(url: &str, options: &SessionOptions) -> Result<Self, SettingsError> {
        let known: Vec<&str> = PARAMETERS.split(' ').chain(IGNORED.split(' ')).collect();
        let mut address = Address::parse(url, &known)?;
        if let Some(key) =
            ["gssencmode", "channel_binding"].into_iter().find(|key| address.get(key) == Some("require"))
        {
            return Err(SettingsError::invalid(key, "Roost cannot require this; use sslmode=verify-full"));
        }

        let target = match address.get("target_session_attrs") {
            None | Some("any" | "prefer-standby") => TargetSessionAttrs::Any,
            Some("read-write" | "primary") => TargetSessionAttrs::ReadWrite,
            Some("read-only" | "standby") => TargetSessionAttrs::ReadOnly,
            Some(_) => return Err(SettingsError::invalid("target_session_attrs", "libpq has no such value")),
        };
        defaults::add_environment(&mut address);

        let port = address.port(5432)?;
        let ip = address.get("hostaddr");
        // An address takes the place of a socket.
        let host = address.get("host").filter(|host| ip.is_none() || !host.starts_with('/')).or(ip);
        Ok(Self {
            host: host.unwrap_or_else(|| defaults::local_host(port)).to_owned(),
            ip: ip.map(str::parse).transpose().map_err(|error| SettingsError::invalid("hostaddr", error))?,
            port,
            target,
            tls: TlsSettings::new(&address, options.system_cas)?,
            time_zone: options.time_zone.clone(),
            address,
        })
    }

    pub(super) fn name(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    pub(super) async fn connect(&self) -> Result<PostgresConnection, Unavailable> {
        let modes: &[SslMode] = match self.tls.mode {
            _ if self.host.starts_with('/') => &[SslMode::Disable],
            TlsMode::Disabled => &[SslMode::Disable],
            TlsMode::Allowed => &[SslMode::Disable, SslMode::Prefer],
            TlsMode::Preferred => &[SslMode::Prefer, SslMode::Disable],
            TlsMode::Required(_) => &[SslMode::Require],
        };
        let mut config = self.config();
        let tls = self.connector()?;

        let mut causes = Vec::new();
        for mode in modes {
            let error = match self.open(config.ssl_mode(*mode), tls.clone()).await {
                Ok(connection) => return Ok(connection),
                Err(error) => error,
            };
            causes.push(describe(&error));
            // Of the server's refusals, only that by pg_hba.conf depends on TLS.
            if error.code().is_some_and(|code| *code != SqlState::INVALID_AUTHORIZATION_SPECIFICATION) {
                break;
            }
        }
        causes.dedup();
        Err(Unavailable(causes.join("; ")))
    }

    async fn open(
        &self,
        config: &Config,
        tls: MakeRustlsConnect,
    ) -> Result<PostgresConnection, tokio_postgres::Error> {
        let (client, socket) = config.connect(tls.clone()).await?;
        let mut task = JoinSet::new();
        task.spawn(socket);

        if let Some(zone) = &self.time_zone {
            client.batch_execute(&format!("SET TIME ZONE{}", Dialect::Postgres.quote(zone))).await?;
        }
        Ok(PostgresConnection { client, tls, task })
    }

    /// The default user is the one that the process runs as now.
    fn config(&self) -> Config {
        let value = |key| self.address.get(key).map(str::to_owned);
        let user = value("user").or_else(|| Some(User::from_uid(geteuid()).ok()??.name)).unwrap_or_default();
        let database = self.address.get("dbname").unwrap_or(&user);
        let host = if self.host.starts_with('/') { "localhost" } else { &self.host };
        let saved = || defaults::saved_password([host, &self.port.to_string(), database, &user]);

        let mut config = Config::new();
        config
            .host(&self.host)
            .port(self.port)
            .user(&user)
            .dbname(database)
            .target_session_attrs(self.target);
        config.password(value("password").or_else(saved).unwrap_or_default());
        // Binding fails behind a proxy that ends TLS.
        config.channel_binding(ChannelBinding::Disable);
        if let Some(ip) = self.ip {
            config.hostaddr(ip);
        }
        if let Some(name) = value("application_name") {
            config.application_name(name);
        }
        if let Some(options) = value("options") {
            config.options(options);
        }
        config
    }

    fn connector(&self) -> Result<MakeRustlsConnect, Unavailable> {
        let builder = self.tls.authorities()?.client(self.tls.check());
        let Some(identity) = self.tls.identity()? else {
            return Ok(MakeRustlsConnect::new(builder.with_no_client_auth()));
        };

        let chain = CertificateDer::pem_slice_iter(&identity.chain_pem).flatten().collect();
        let key = PrivateKeyDer::from_pem_slice(&identity.key_pem)
            .map_err(|_| unavailable("sslkey has no PEM key"))?;
        builder.with_client_auth_cert(chain, key).map(MakeRustlsConnect::new).map_err(unavailable)
    }
}

impl PostgresConnection {
    pub(super) async fn run(&self, statement: &str) -> Result<Answer, QueryError> {
        let mut answer = Answer::default();
        for message in self.client.simple_query(statement).await? {
            if let SimpleQueryMessage::Row(row) = &message {
                let mut fields = UserFields::new();
                for (index, column) in row.columns().iter().enumerate() {
                    if let Some(value) = row.try_get(index)? {
                        fields.insert(column.name().to_ascii_lowercase(), value.to_owned());
                    }
                }
                answer.rows.push(fields);
            } else if let SimpleQueryMessage::CommandComplete(count) = message {
                answer.matched += count;
            }
        }
        Ok(answer)
    }

    /// Waits for the end of a running query.
    pub(super) async fn close(mut self) {
        drop(self.client);
        self.task.join_next().await;
    }

    /// The server would not notice a closed socket while the query waits for a lock.
    pub(super) async fn cancel(self) {
        if timeout(LOOKUP_TIMEOUT, self.client.cancel_token().cancel_query(self.tls.clone())).await.is_ok() {
            self.close().await;
        }
    }
}

impl From<tokio_postgres::Error> for QueryError {
    fn from(error: tokio_postgres::Error) -> Self {
        let is_foreign_character =
            error.code() == Some(&tokio_postgres::error::SqlState::UNTRANSLATABLE_CHARACTER);
        Self {
            is_foreign_character,
            code: error.code().map(|state| state.code().to_owned()),
            text: describe(&error),
        }
    }
}

fn describe(error: &tokio_postgres::Error) -> String {
    match (error.as_db_error(), error.source()) {
        (Some(refusal), _) => refusal.message().to_owned(),
        (None, Some(cause)) => format!("{error}: {cause}"),
        (None, None) => error.to_string(),
    }
}

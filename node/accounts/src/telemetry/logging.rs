//! Sets up logging to standard error, as text or JSON. Lines logged within a session include the session ID.

use std::io::IsTerminal as _;
use std::sync::OnceLock;

use config::{LogFormat, LogLevel};
use replication::AUDIT;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{Layer as _, Registry, reload};

/// Libraries whose `info` is of no use to an operator.
const CHATTY: [&str; 11] = [
    "object_store",
    "reqwest",
    "tantivy",
    "sqlx",
    "ldap3",
    "sled",
    "h2",
    "hyper",
    "hyper_util",
    "tonic",
    "tower",
];

const CONSENSUS: &str = "openraft";

static LEVEL: OnceLock<reload::Handle<Targets, Registry>> = OnceLock::new();

/// Starts logging. Only the first call in a process has an effect.
pub fn start(level: LogLevel, format: LogFormat) {
    let (filter, handle) = reload::Layer::new(targets(level));
    let stderr = std::io::stderr;
    let output = match format {
        LogFormat::Text => {
            tracing_subscriber::fmt::layer().with_writer(stderr).with_ansi(stderr().is_terminal()).boxed()
        }
        LogFormat::Json => {
            tracing_subscriber::fmt::layer().json().flatten_event(true).with_writer(stderr).boxed()
        }
    };

    let audit = tracing_subscriber::fmt::layer()
        .json()
        .flatten_event(true)
        .with_target(false)
        .log_internal_errors(true)
        .with_writer(|| super::audit::AuditWriter);

    if tracing_subscriber::registry()
        .with(filter)
        .with(output)
        .with(audit.with_filter(Targets::new().with_target(AUDIT, LevelFilter::INFO)))
        .try_init()
        .is_ok()
    {
        // Only the first call gets here, so the cell is empty.
        let _ = LEVEL.set(handle);
    }
}

/// Changes the log level. Returns `false` if logging has not been started.
pub fn set_level(level: LogLevel) -> bool {
    LEVEL.get().is_some_and(|handle| handle.reload(targets(level)).is_ok())
}

fn targets(level: LogLevel) -> Targets {
    let ours = match level {
        LogLevel::Error => LevelFilter::ERROR,
        LogLevel::Warn => LevelFilter::WARN,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Trace => LevelFilter::TRACE,
    };
    // OpenRaft stays quiet, because `cluster_log` reports the Raft events that matter to operators.
    let consensus = match level {
        LogLevel::Trace => LevelFilter::DEBUG,
        LogLevel::Debug => LevelFilter::WARN,
        LogLevel::Info | LogLevel::Warn | LogLevel::Error => LevelFilter::ERROR,
    };
    let theirs = match level {
        LogLevel::Trace => LevelFilter::DEBUG,
        LogLevel::Debug | LogLevel::Info | LogLevel::Warn => LevelFilter::WARN,
        LogLevel::Error => LevelFilter::ERROR,
    };
    let targets = Targets::new().with_default(ours).with_targets(CHATTY.map(|library| (library, theirs)));
    // These clients would log URLs, bodies and statements, which contain tokens and passwords.
    targets
        .with_target("ureq", LevelFilter::OFF)
        .with_target("tokio_postgres", LevelFilter::OFF)
        .with_target(CONSENSUS, consensus)
        .with_target(AUDIT, LevelFilter::INFO)
}

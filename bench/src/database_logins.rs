//! The processor time of an IMAP login when the users are in PostgreSQL or in OpenLDAP.
//!
//! Both servers read the same Dovecot file, for the passdb and the userdb, and have no cache. Passwords are
//! stored as plain text, so that no hash dominates. The database's own processor time is not counted.

use std::fs;
use std::path::Path;

use anyhow::Context as _;
use jepsen::server::{Kind, Server, Setup, password, processor_time, user};
use testkit::databases::{DB_PASSWORD, DatabaseProcess};

use crate::servers::{self, BOTH, Format};
use crate::subject::run_command;

pub(crate) const NAME: &str = "database-logins";
pub(crate) const ABOUT: &str = "logins of 500 out of 100,000 users in PostgreSQL and in LDAP";
const USERS: usize = 100_000;
const ACTIVE_USERS: usize = 500;

pub(crate) fn measure(place: &Path, rounds: usize) -> anyhow::Result<()> {
    println!("| Driver | Login | Dovecot, ms | Roost, ms | Ratio |\n|---|---|--:|--:|--:|");
    for driver in ["sql", "ldap"] {
        let (_database, settings) =
            if driver == "sql" { postgres() } else { slapd() }.context("the database is not installed")?;
        let mut both = BOTH
            .into_iter()
            .map(|kind| start(kind, place, driver, &settings))
            .collect::<anyhow::Result<Vec<_>>>()?;
        let (mut first, mut later) = ([Vec::new(), Vec::new()], [Vec::new(), Vec::new()]);
        for which in (0..rounds).flat_map(|round| [round % 2, 1 - round % 2]) {
            both[which].restart_with_wrapper(Vec::new())?;
            first[which].push(log_in(&both[which])?);
            later[which].push(log_in(&both[which])?);
        }
        for (name, times) in [("first after a start", first), ("later", later)] {
            let [dovecot, roost] = times.map(|mut times| {
                times.sort_by(f64::total_cmp);
                times[times.len() / 2]
            });
            println!("| {driver} | {name} | {dovecot:.2} | {roost:.2} | {:.2} |", roost / dovecot);
        }
    }
    Ok(())
}

fn postgres() -> Option<(DatabaseProcess, String)> {
    let database = DatabaseProcess::postgres()?;
    database.sql(&format!(
        "CREATE TABLE users (email text PRIMARY KEY, password text); INSERT INTO users \
         SELECT 'user' || n || '@example.org', 'secret-' || n FROM generate_series(0, {USERS} - 1) n; ANALYZE"
    ));
    let settings = format!(
        "driver = pgsql\nconnect = host=127.0.0.1 port={} dbname=postgres user=roost password={DB_PASSWORD}\n\
         password_query = SELECT password FROM users WHERE email = '%u'\n\
         user_query = SELECT 'ROOT/%d/%n' AS home FROM users WHERE email = '%u'\n\
         iterate_query = SELECT email AS user FROM users\n",
        database.port
    );
    Some((database, settings))
}

fn slapd() -> Option<(DatabaseProcess, String)> {
    let entry = |number| {
        format!(
            "dn: cn={number},o=mail\nobjectClass: inetOrgPerson\nsn: x\nmail: {}\nuserPassword: {}\n\n",
            user(number),
            password(number)
        )
    };
    let database = DatabaseProcess::slapd(&(0..USERS).map(entry).collect::<String>())?;
    let settings = format!(
        "hosts = 127.0.0.1:{}\ndn = cn=roost,o=mail\ndnpass = {DB_PASSWORD}\nbase = o=mail\n\
         pass_filter = (mail=%u)\npass_attrs = userPassword=password\n\
         user_filter = (mail=%u)\nuser_attrs = mail=user,=home=ROOT/%d/%n\n",
        database.port
    );
    Some((database, settings))
}

/// Starts a server, replaces its user databases, and creates the accounts.
fn start(kind: Kind, place: &Path, driver: &str, settings: &str) -> anyhow::Result<Server> {
    let mut server =
        Server::start(Setup { place: Some(place.to_owned()), ..servers::tuned(kind, Format::Maildir) })?;
    // A server that has only bound its ports does not stop cleanly.
    run_command(&mut server.imap(0)?, "LOGOUT")?;
    let (file, root) = (server.dir().join("users"), server.mail_root().display().to_string());
    fs::write(&file, settings.replace("ROOT", &root) + "default_pass_scheme = PLAIN\n")?;
    let config = fs::read_to_string(server.config_path())?
        .replace("passwd-file", driver)
        .replace("\npath = ", "\ndovecot_file = ");
    let config = config.replace(
        &format!("static\n  args = home={root}/%d/%n"),
        &format!("{driver}\n  args = {}", file.display()),
    );
    fs::write(server.config_path(), config)?;
    server.restart_with_wrapper(Vec::new())?;
    log_in(&server).with_context(|| server.log_tail())?;
    Ok(server)
}

/// Returns the milliseconds of processor time for one login and logout.
fn log_in(server: &Server) -> anyhow::Result<f64> {
    let group = server.pid().context("not started")?;
    let before = processor_time(group)?;
    for number in (0..USERS).step_by(USERS / ACTIVE_USERS) {
        run_command(&mut server.imap(number)?, "LOGOUT")?;
    }
    Ok(processor_time(group)?.saturating_sub(before).as_secs_f64() * 1000.0 / ACTIVE_USERS as f64)
}

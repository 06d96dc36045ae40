//! Several domains on one site: their administrators, quotas and certificates, and users who help themselves.

mod account_page;
mod certificates;
mod group_quota;
mod guide;
mod rights;
mod self_service;
mod usage;

use std::net::SocketAddr;

use serde_json::Value;
use testkit::client::jmap::{Jmap, Response, basic};
use testkit::databases::DatabaseProcess;

use crate::fixtures::node::{TIMEOUT, run};
use crate::joining::machine::Machine;

/// A user of the second domain.
const ALAN: &str = "alan@example.com";
const PASSWORD: &str = "secret";

const SCHEMA: &str = "CREATE USER customers PASSWORD 'secret' IN ROLE pg_read_all_data;
    CREATE TABLE mailbox (email TEXT, admin_of TEXT);
    CREATE TABLE alias (address TEXT, goto TEXT);
    CREATE TABLE domain (name TEXT, rule TEXT);
    INSERT INTO mailbox VALUES ('ada@example.org', '*@example.org'), ('grace@example.org', NULL), ('alan@example.com', NULL);
    INSERT INTO domain VALUES ('example.org', '*:storage=1M')";
const FIND_USER: &str = "FROM mailbox LEFT JOIN domain ON name = split_part(email, '@', 2) \
    WHERE email = COALESCE((SELECT goto FROM alias WHERE address = '%u'), '%u')";

/// A hosting panel's tables in PostgreSQL. Ada administers example.org, and each domain is a quota group.
struct Panel(DatabaseProcess);

impl Panel {
    fn start() -> Option<Self> {
        let server = DatabaseProcess::postgres()?;
        server.sql(SCHEMA);
        Some(Self(server))
    }

    fn sql(&self, statements: &str) {
        self.0.sql(statements);
    }

    /// The first node of a site with these users, self-service and backups. It is not started yet.
    fn first_node(&self) -> Machine {
        let machine = Machine::initialized(None);
        machine.lengthen_lease();
        machine.set(&format!(
            r#"
            api.self_service = true
            auth.failure_delay = "0s"
            backup.to = {backups:?}

            [[auth.passdb]]
            driver = "sql"
            url = "postgres://customers:{PASSWORD}@127.0.0.1:{port}/postgres"
            password_query = "SELECT email AS user, '{{PLAIN}}{PASSWORD}' AS password {FIND_USER}"
            user_query = "SELECT email AS user, admin_of, split_part(email, '@', 2) AS quota_group, rule AS quota_group_rule {FIND_USER}"
            iterate_query = "SELECT email AS user FROM mailbox"
            "#,
            backups = machine.path("backup"),
            port = self.0.port,
        ));
        machine
    }

    /// Renames the account and then the user.
    fn rename(&self, machine: &Machine, old: &str, new: &str) {
        machine.roost(&format!("account rename {old} {new}")).ok();
        self.sql(&format!("UPDATE mailbox SET email = '{new}' WHERE email = '{old}'"));
    }
}

/// `call` is a method and a path below `/api/v1`.
fn api(address: SocketAddr, authorization: &str, call: &str) -> Response {
    let (method, path) = call.split_once(' ').unwrap();
    let mut client = Jmap::connect(address, Some(authorization), TIMEOUT).unwrap();
    client.http(method, &format!("/api/v1{path}"), "", b"").unwrap()
}

fn as_user(machine: &Machine, user: &str, call: &str) -> Response {
    api(machine.jmap, &basic(user, PASSWORD), call)
}

/// One field of each item of a list.
#[track_caller]
fn listed(reply: &Response, field: &str) -> Vec<Value> {
    let list = reply.json();
    let items = list["items"].as_array().unwrap_or_else(|| panic!("{} {list}", reply.status));
    items.iter().map(|item| item[field].clone()).collect()
}

#[track_caller]
fn save(machine: &Machine, user: &str, mailbox: &str, subject: &str) {
    let config = machine.config();
    let message = format!("Subject: {subject}\r\n\r\ntext\r\n");
    run(&["--config", config.to_str().unwrap(), "save", user, "-m", mailbox], message.as_bytes()).ok();
}

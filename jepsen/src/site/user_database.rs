//! A copy of the site's passwd-file in SQLite for each node, so that one node's queries can fail.

use std::path::Path;

use anyhow::Result;
use testkit::process::chown_to_server;

use crate::hosts::tool;

pub(crate) const SQLITE: &str = "sqlite3";

/// Creates the database, and returns the keys of its `[[auth.passdb]]`.
pub(super) fn create(database: &Path, passwd_file: &Path) -> Result<String> {
    run(database, "CREATE TABLE users (name, password, uid, gid, gecos, home, shell, fields)")?;
    let import = format!(".import {} users", passwd_file.display());
    tool(SQLITE, [database.as_os_str(), ".separator :".as_ref(), import.as_ref()])?;
    chown_to_server(database)?;

    let query = "SELECT password, NULLIF(home, '') AS userdb_home FROM users WHERE name = '%{user}'";
    Ok(format!("driver = \"sql\"\nurl = \"sqlite:{}\"\npassword_query = \"{query}\"\n", database.display()))
}

pub(crate) fn run(database: &Path, statement: &str) -> Result<()> {
    tool(SQLITE, [database.as_os_str(), ".timeout 10000".as_ref(), statement.as_ref()]).map(drop)
}

//! Completes an address as libpq does: from the environment, the usual sockets and the password file.

use std::env;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use nfs_compat::{DiskFs, Fs as _};

use crate::sql::address::Address;

const VARIABLES: [(&str, &str); 12] = [
    ("host", "PGHOST"),
    ("hostaddr", "PGHOSTADDR"),
    ("port", "PGPORT"),
    ("dbname", "PGDATABASE"),
    ("user", "PGUSER"),
    ("password", "PGPASSWORD"),
    ("application_name", "PGAPPNAME"),
    ("options", "PGOPTIONS"),
    ("sslmode", "PGSSLMODE"),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("sslcert", "PGSSLCERT"),
    ("sslkey", "PGSSLKEY"),
];
const PASSWORD_FILE_BYTES_MAX: u64 = 1 << 20;

pub(super) fn add_environment(address: &mut Address) {
    for (key, variable) in VARIABLES {
        address.set_default(key, &env::var(variable).unwrap_or_default());
    }
}

pub(super) fn local_host(port: u16) -> &'static str {
    let has_socket = |directory: &&str| Path::new(directory).join(format!(".s.PGSQL.{port}")).exists();
    ["/var/run/postgresql", "/tmp"].into_iter().find(has_socket).unwrap_or("localhost")
}

/// Looks up a host, port, database and user. A file that others may read is ignored.
pub(super) fn saved_password(wanted: [&str; 4]) -> Option<String> {
    let file =
        env::var_os("PGPASSFILE").map(PathBuf::from).or_else(|| Some(env::home_dir()?.join(".pgpass")))?;
    if file.metadata().ok()?.mode() & 0o077 != 0 {
        return None;
    }

    let text = String::from_utf8(DiskFs::new().read(&file, PASSWORD_FILE_BYTES_MAX).ok()?).ok()?;
    text.lines().find_map(|line| {
        let mut letters = line.chars();
        let is_match = wanted.iter().all(|value| ["*", *value].contains(&next_field(&mut letters).as_str()));
        is_match.then(|| next_field(&mut letters))
    })
}

fn next_field(letters: &mut std::str::Chars<'_>) -> String {
    let mut field = String::new();
    loop {
        match letters.next() {
            None | Some(':') => return field,
            Some('\\') => field.extend(letters.next()),
            Some(letter) => field.push(letter),
        }
    }
}

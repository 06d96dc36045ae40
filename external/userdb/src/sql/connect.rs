//! Translates Dovecot's `driver` and `connect` settings into one URL for each server.

use std::collections::BTreeMap;
use std::path::PathBuf;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::{ReadFile, SettingsError};
use dovecot_conf::unquote;

/// The pool has its own limits, and always uses UTF-8.
const IGNORED: [&str; 9] = [
    "client_flags",
    "option_file",
    "option_group",
    "maxconns",
    "connect_timeout",
    "read_timeout",
    "write_timeout",
    "client_encoding",
    "charset",
];
/// MySQL clients treat `localhost` as the default socket, whose path depends on the distribution.
const MYSQL_SOCKETS: [&str; 2] = ["/run/mysqld/mysqld.sock", "/var/lib/mysql/mysql.sock"];

const OPTION_FILE_KEYS: [&str; 8] =
    ["host", "port", "user", "password", "dbname", "ssl_ca", "ssl_cert", "ssl_key"];

type Parameters<'a> = BTreeMap<&'a str, String>;

pub(super) fn urls(driver: &str, connect: &str) -> Result<Vec<String>, SettingsError> {
    match driver.to_ascii_lowercase().as_str() {
        "sqlite" => {
            let is_option = |word: &&str| word.starts_with("journal_mode=") || word.starts_with("readonly=");
            Ok(vec![format!(
                "sqlite:{}",
                connect.split(' ').filter(|word| !is_option(word)).collect::<Vec<_>>().join(" ")
            )])
        }
        "pgsql" if connect.starts_with("postgres") => Ok(vec![connect.to_owned()]),
        "pgsql" => {
            split(connect, "/var/run/postgresql").map(|(hosts, parameters)| postgres(&hosts, &parameters))
        }
        "mysql" => split(connect, "localhost").map(|(hosts, parameters)| mysql(&hosts, parameters)),
        _ => Err(SettingsError::invalid("driver", "the supported values are: pgsql, mysql, sqlite")),
    }
}

fn postgres(hosts: &[String], parameters: &Parameters<'_>) -> Vec<String> {
    let url = |(index, host): (usize, &String)| {
        let mut own = parameters.clone();
        // These have one value for all hosts, or one for each.
        for (_, list) in own.iter_mut().filter(|(key, _)| ["port", "hostaddr"].contains(key)) {
            *list = list.split(',').nth(index).unwrap_or(list).to_owned();
        }
        format!("postgres:///?host={}{}", encode(host), query(&own))
    };
    hosts.iter().enumerate().map(url).collect()
}

/// Turns libpq's `postgres://a:1,b:2/mail` into one URL for each server.
pub(super) fn for_each_host(url: &str) -> Vec<String> {
    let Some((scheme, rest)) = url.split_once("://").filter(|_| url.starts_with("postgres")) else {
        return vec![url.to_owned()];
    };
    let (authority, tail) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let (login, hosts) = authority.split_at(authority.rfind('@').map_or(0, |at| at + 1));
    hosts.split(',').map(|host| format!("{scheme}://{login}{host}{tail}")).collect()
}

/// Adds what MySQL's `option_file` has and `connect` lacks.
pub(crate) fn with_option_file(connect: &str, read: ReadFile<'_>) -> Result<String, SettingsError> {
    let value =
        |key: &str| connect.split_whitespace().find_map(|word| word.strip_prefix(key)?.strip_prefix('='));
    let Some(file) = value("option_file") else { return Ok(connect.to_owned()) };

    let mut group = String::new();
    let mut found = BTreeMap::new();
    let file = PathBuf::from(unquote(file));
    for (number, line) in (1..).zip(dovecot_conf::read_text(&file, read)?.lines().map(str::trim)) {
        if let Some(name) = line.strip_prefix('[') {
            group = name.trim_end_matches(']').trim().to_ascii_lowercase();
        } else if let Some((key, text)) = line.split_once('=')
            && (group == "client"
                || value("option_group").is_some_and(|own| own.eq_ignore_ascii_case(&group)))
        {
            if !line.starts_with(['#', ';']) {
                dovecot_conf::check_line(&file, number, line)?;
            }
            let key = match key.trim().to_ascii_lowercase().replace('-', "_") {
                key if key == "database" => "dbname".to_owned(),
                key if key == "socket" => "host".to_owned(),
                key => key,
            };
            found.insert(key, unquote(text.trim()));
        }
    }

    found.retain(|key, _| OPTION_FILE_KEYS.contains(&key.as_str()) && value(key).is_none());
    let quoted = |(key, text): (&String, &String)| {
        format!(" {key}='{}'", text.replace('\\', r"\\").replace('\'', r"\'"))
    };
    Ok(connect.to_owned() + &found.iter().map(quoted).collect::<String>())
}

fn mysql(hosts: &[String], mut parameters: Parameters<'_>) -> Vec<String> {
    let has_tls = parameters.keys().any(|key| key.starts_with("ssl_"));
    let mut take = |key| encode(&parameters.remove(key).unwrap_or_default());
    let [user, password, database, port, verify] =
        ["user", "password", "dbname", "port", "ssl_verify_server_cert"].map(&mut take);
    let mode = match has_tls {
        false => "preferred",
        true if verify == "no" => "required",
        true => "verify_identity",
    };

    let rest = query(&parameters).replace("&ssl_", "&ssl-");
    let url =
        |host: &str| format!("mysql://{user}:{password}@{host}:{port}/{database}?ssl-mode={mode}{rest}");
    let socket = |path: &str| format!("{}&socket={}", url("localhost"), encode(path));
    let of_host = |host: &String| match host.as_str() {
        "localhost" => {
            let installed = MYSQL_SOCKETS.into_iter().find(|path| std::path::Path::new(path).exists());
            installed.map(socket).into_iter().chain([url(host)]).collect()
        }
        path if path.starts_with('/') => vec![socket(path)],
        address if address.contains(':') => vec![url(&format!("[{address}]"))],
        name => vec![url(name)],
    };
    hosts.iter().flat_map(of_host).collect()
}

/// Splits `key=value` pairs into the hosts and the other parameters. A value can be in single quotes.
fn split<'a>(connect: &'a str, default_host: &str) -> Result<(Vec<String>, Parameters<'a>), SettingsError> {
    let mut hosts = Vec::new();
    let mut parameters = Parameters::new();
    let mut rest = connect.trim();
    while !rest.is_empty() {
        let pair = rest.split_once('=').filter(|(key, _)| !key.contains(char::is_whitespace));
        let (key, after) = pair.ok_or_else(|| {
            SettingsError::invalid("connect", "expected key=value pairs, separated by spaces")
        })?;
        let end = match after.strip_prefix('\'') {
            Some(quoted) => quoted.replace(r"\\", "__").replace(r"\'", "__").find('\'').map(|at| at + 2),
            None => after.find(char::is_whitespace),
        };
        let (value, after) = after.split_at(end.unwrap_or(after.len()));

        if key == "host" {
            hosts.extend(unquote(value).split(',').map(str::to_owned));
        } else if !IGNORED.contains(&key) {
            parameters.insert(key, unquote(value));
        }
        rest = after.trim_start();
    }

    if hosts.is_empty() {
        hosts.push(default_host.to_owned());
    }
    Ok((hosts, parameters))
}

fn query(parameters: &Parameters<'_>) -> String {
    parameters.iter().map(|(key, value)| format!("&{key}={}", encode(value))).collect()
}

fn encode(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_forms_for_failover_give_a_url_for_each_server() {
        assert_eq!(
            urls("pgsql", "host=a,b port=1,2").unwrap(),
            ["postgres:///?host=a&port=1", "postgres:///?host=b&port=2"]
        );
        assert_eq!(
            for_each_host("postgres://u:p,w@a:1,b/d?x=1,2"),
            ["postgres://u:p,w@a:1/d?x=1,2", "postgres://u:p,w@b/d?x=1,2"]
        );
    }

    #[test]
    fn an_option_file_supplies_what_is_missing() {
        let file = "\u{feff}[mysqld]\r\nuser = mysql\r\n[Client]\r\nuser = u\r\npassword = \"p w\"\r\nhost = other\r\n";
        let connect =
            with_option_file("host=db dbname=d client_flags=0 option_file=/f", &|_| Ok(file.into())).unwrap();
        assert_eq!(urls("mysql", &connect).unwrap(), ["mysql://u:p%20w@db:/d?ssl-mode=preferred"]);
    }

    #[test]
    fn each_host_becomes_a_url() {
        assert_eq!(
            urls("pgsql", r"host=a host=/s password='x \'y' maxconns=5").unwrap(),
            ["postgres:///?host=a&password=x%20%27y", "postgres:///?host=%2Fs&password=x%20%27y"]
        );
        assert_eq!(
            urls("mysql", "host=db port=3307 user=u password=p@ dbname=d ssl_ca=/ca").unwrap(),
            ["mysql://u:p%40@db:3307/d?ssl-mode=verify_identity&ssl-ca=%2Fca"]
        );
    }
}

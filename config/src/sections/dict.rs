//! `[[dict]]`: key-value tables shared with other programs, and the references to them.

use std::collections::BTreeMap;

use super::Config;
use crate::file::Reader;
use crate::named::SecretFile;
use crate::scripts::ScriptSource;
use crate::section::{Section as _, Tables, section};
use crate::user_path::UserPath;
use crate::value::{DatabaseUrl, DictDriver};

section! {
    /// `[[dict]]`
    Dict requires ["name", "driver"] {
        /// The name by which other keys refer to the dictionary.
        name: String = String::new(),
        /// "sql", "redis", "socket" (Dovecot's dict protocol), "file", or "directory" (a file for each key).
        driver: DictDriver = DictDriver::Sql,
        /// sql, redis: the servers, in order of preference.
        url: Option<Vec<DatabaseUrl>> = None,
        /// sql: a Dovecot 2.3 file with a connect line and map blocks.
        dovecot_file: Option<SecretFile> = None,
        /// sql: "mysql", "pgsql" or "sqlite", for the connect line of dovecot_file.
        sql_driver: Option<String> = None,
        /// redis: text in front of every key.
        prefix: Option<String> = None,
        /// socket, file, directory: the path. That of a file may contain ~, %u, %n and %d.
        path: Option<UserPath> = None,
        /// socket: the dictionary's name at the server. Defaults to name.
        remote_name: Option<String> = None,
        /// sql: where each key is stored.
        map: Tables<DictMap> = Tables::default(),
    }
}

section! {
    /// `[[dict.map]]`
    DictMap requires ["pattern", "table", "value_field"] {
        /// The key, such as "priv/quota/storage" or "shared/last-login/$user".
        pattern: String = String::new(),
        /// The table or view.
        table: String = String::new(),
        /// The column with the value.
        value_field: String = String::new(),
        /// The column with the user's name, for keys below "priv/".
        username_field: Option<String> = None,
        /// The column of each variable in the pattern, such as { username = "$user" }.
        fields: BTreeMap<String, String> = BTreeMap::new(),
    }
}

impl DictDriver {
    /// The keys that this driver uses, besides the required ones.
    pub(crate) fn keys(self) -> &'static [&'static str] {
        match self {
            Self::Sql => &["url", "dovecot_file", "sql_driver", "map"],
            Self::Redis => &["url", "prefix"],
            Self::Socket => &["path", "remote_name"],
            Self::File | Self::Directory => &["path"],
        }
    }
}

pub(super) fn check(config: &Config, reader: &mut Reader<'_>) {
    for (index, dict) in config.dict.iter().enumerate() {
        if config.dict[..index].iter().any(|other| other.name == dict.name) {
            reader.complain_at(&format!("dict[{index}].name"), "another dictionary has this name");
        }

        let used = dict.driver.keys();
        let unused = Dict::KEYS.iter().filter(|key| !used.contains(key) && !Dict::REQUIRED.contains(key));
        for key in unused.map(|key| format!("dict[{index}].{key}")) {
            if reader.has(&key) {
                reader.complain_at(
                    &key,
                    format!("driver {} does not use this key; remove it", dict.driver.name()),
                );
            }
        }
    }

    let of_scripts = config.sieve.sources().map(|(key, source)| {
        (key, if let ScriptSource::Dict { dict, .. } = source { Some(dict) } else { None })
    });
    let reports = [
        ("quota.report_to", config.quota.report_to.as_ref()),
        ("auth.last_login_to", config.auth.last_login_to.as_ref()),
    ];

    for (key, name) in of_scripts.chain(reports) {
        if let Some(name) = name.filter(|name| config.dict.iter().all(|dict| dict.name != **name)) {
            reader.complain_at(key, format!("there is no [[dict]] with name = {name:?}"));
        }
    }
}

//! Translates the dictionaries that quota, last login and Sieve use. Roost talks to their databases directly,
//! so an entry of Dovecot's own dict server is replaced by its definition.

use dovecot_conf::Block;
use toml::Table;

use crate::Importer;
use crate::output::{Put as _, table};

const OWN_SOCKETS: [&str; 3] = ["", "dict", "dict-async"];

impl Importer {
    /// Translates `PLUGIN_dict = URI` or `PLUGIN { dict ... }`, and returns the name of the `[[dict]]`.
    pub(crate) fn dict_of_plugin(&mut self, plugin: &str) -> Option<String> {
        if let Some(uri) = self.conf.take(&format!("{plugin}_dict")) {
            return self.dict_of_uri(plugin, &uri);
        }
        let block = self.conf.child(plugin, "").take_blocks("dict").pop()?;
        self.dict_of_block(plugin, block)
    }

    pub(crate) fn dict_of_uri(&mut self, name: &str, uri: &str) -> Option<String> {
        let defined = uri
            .strip_prefix("proxy:")
            .and_then(|rest| rest.rsplit_once(':'))
            .filter(|(socket, _)| self.is_own_socket(socket));
        let uri = defined
            .map_or(uri, |(_, name)| self.conf.child("dict", "").get(name).unwrap_or_default())
            .to_owned();

        let entry = match uri.split_once(':').unwrap_or_default() {
            (driver @ ("mysql" | "pgsql" | "sqlite"), file) => {
                Ok(table([("driver", "sql"), ("sql_driver", driver), ("dovecot_file", &self.absolute(file))]))
            }
            ("file", path) => Ok(table([("driver", "file"), ("path", path)])),
            ("fs", rest) if let Some(path) = rest.strip_prefix("posix:prefix=") => {
                Ok(table([("driver", "directory"), ("path", path)]))
            }
            ("redis", arguments) => redis(arguments.split(':').filter_map(|pair| pair.split_once('='))),
            ("proxy", rest) => {
                let mut parts = rest.rsplit(':');
                let remote = parts.next().unwrap_or_default();
                let socket = parts.next().unwrap_or_default();
                Ok(self.socket(socket, remote))
            }
            _ => Err("it is not defined, or Roost lacks its driver".to_owned()),
        };
        self.add_dict(name, entry)
    }

    pub(crate) fn dict_of_block(&mut self, name: &str, mut block: Block) -> Option<String> {
        let remote = block.take_any(&["name", "proxy_name"]).unwrap_or_default();
        let socket = block.take_any(&["socket_path", "proxy_socket_path"]).unwrap_or_default();
        if block.get("driver").unwrap_or(&block.name) == "proxy" && self.is_own_socket(&socket) {
            block = self.conf.child("dict_server", "").child("dict", &remote).clone();
        }

        let entry = match block.take("driver").unwrap_or_else(|| block.name.clone()).as_str() {
            "sql" => self.inline_sql_dict(&mut block),
            "file" => Ok(table([
                ("driver", "file".to_owned()),
                ("path", block.take_any(&["path", "file_path"]).unwrap_or_default()),
            ])),
            "proxy" => Ok(self.socket(&socket, &remote)),
            "redis" => {
                let own = std::mem::take(&mut block.settings);
                let global = self.conf.settings.iter().filter(|(key, _)| key.starts_with("redis_"));
                let settings =
                    global.chain(&own).map(|(key, value)| match key.trim_start_matches("redis_") {
                        "db_id" => ("db", value.as_str()),
                        "key_prefix" => ("prefix", value.as_str()),
                        "socket_path" => ("path", value.as_str()),
                        key => (key, value.as_str()),
                    });
                redis([("path", socket.as_str())].into_iter().chain(settings))
            }
            _ => Err("it is not defined, or Roost lacks its driver".to_owned()),
        };

        self.report_block(&block, "");
        self.add_dict(name, entry)
    }

    fn inline_sql_dict(&mut self, block: &mut Block) -> Result<Table, String> {
        let mut entry = table([("driver", "sql")]);
        entry.put("url", self.sql_urls(block)?);
        for map in block.blocks.iter_mut().filter(|map| map.kind == "map") {
            let mut row = table([("pattern", map.take("pattern").unwrap_or_else(|| map.name.clone()))]);
            row.put_some("table", map.take("sql_table"));
            row.put_some("username_field", map.take("username_field"));
            row.put_some("value_field", map.take_blocks("value_field").pop().map(|field| field.name));
            for mut field in map.take_blocks("key_field") {
                row.put_some(&format!("fields.{}", field.name), field.take_any(&["value", "pattern"]));
            }
            entry.push("map", row);
        }
        Ok(entry)
    }

    fn is_own_socket(&self, socket: &str) -> bool {
        OWN_SOCKETS.iter().any(|own| self.base_dir.join(own) == self.base_dir.join(socket))
    }

    fn socket(&self, path: &str, name: &str) -> Table {
        table([
            ("driver", "socket"),
            ("path", &self.base_dir.join(path).to_string_lossy()),
            ("remote_name", name),
        ])
    }

    fn add_dict(&mut self, name: &str, entry: Result<Table, String>) -> Option<String> {
        let mut entry =
            entry.map_err(|why| self.unsupported(name, format!("its dictionary is not used: {why}"))).ok()?;
        entry.put("name", name);
        self.out.push("dict", entry);
        Some(name.to_owned())
    }
}

fn redis<'a>(arguments: impl Iterator<Item = (&'a str, &'a str)>) -> Result<Table, String> {
    let (url, prefix) = userdb::dict::redis_url(arguments).map_err(|error| error.to_string())?;
    Ok(table([("driver", "redis"), ("url", &url), ("prefix", &prefix)]))
}

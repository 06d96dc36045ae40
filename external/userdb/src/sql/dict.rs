//! A dictionary in SQL tables. Each map says which table and column hold the keys that match its pattern.
//!
//! Table and column names come from the operator. Keys, values and user names are always string literals.

use std::collections::BTreeMap;

use auth::Unavailable;
use config::DictMap;
use dovecot_conf::Block;

use super::server::{SqlConnection, SqlServer};
use super::{Dialect, servers};
use crate::SettingsError;
use crate::dict::{Dict, DictUser};
use crate::pool::{LOOKUP_TIMEOUT, Pool, unavailable};
use crate::settings::Settings;

pub(crate) struct SqlDict {
    pool: Pool<SqlServer>,
    dialect: Dialect,
    maps: Vec<DictMap>,
}

/// Quoted values by column.
type Columns<'a> = BTreeMap<&'a str, String>;

impl SqlDict {
    pub(crate) fn new(settings: &mut Settings, options: &config::Dict) -> Result<Self, SettingsError> {
        let driver = options.sql_driver.clone().or(settings.take("driver"));
        let (servers, dialect) = servers(settings, driver)?;
        let from_file = settings.blocks.take_blocks("map").into_iter().map(read_map);
        let maps: Vec<DictMap> =
            options.map.iter().cloned().map(Ok).chain(from_file).collect::<Result<_, _>>()?;
        if maps.is_empty() {
            return Err(SettingsError::Missing("map"));
        }

        for map in &maps {
            let variables: Vec<&str> =
                map.pattern.split('/').filter(|level| level.starts_with('$')).collect();
            if variables.len() != map.fields.len()
                || !map.fields.values().all(|variable| variables.contains(&variable.as_str()))
            {
                return Err(SettingsError::invalid(
                    &map.pattern,
                    "each $variable in the pattern needs one column in fields",
                ));
            }
            // Without a condition, a write would change every user's row.
            if map.username_field.is_none() && (variables.is_empty() || map.pattern.starts_with("priv/")) {
                return Err(SettingsError::Missing("username_field"));
            }
        }

        Ok(Self { pool: Pool::new(servers.into_iter().map(SqlServer::writable)), dialect, maps })
    }

    /// Returns the first map that matches the key, and the columns that identify its row.
    fn locate(&self, user: &DictUser, key: &str) -> Result<(&DictMap, Columns<'_>), Unavailable> {
        let located = self.maps.iter().find_map(|map| {
            let mut levels = key.splitn(map.pattern.split('/').count(), '/');
            let mut row = Columns::new();
            for pattern in map.pattern.split('/') {
                let level = levels.next()?;
                match map.fields.iter().find(|(_, variable)| *variable == pattern) {
                    Some((column, _)) => _ = row.insert(column, self.dialect.quote(level)),
                    None if level == pattern => {}
                    None => return None,
                }
            }

            if let Some(column) = &map.username_field
                && (key.starts_with("priv/") || row.is_empty())
            {
                row.insert(column, self.dialect.quote(&user.name));
            }
            Some((map, row))
        });
        located.ok_or_else(|| Unavailable(format!("no map matches the key {key}")))
    }
}

impl Dict for SqlDict {
    fn ping(&self) -> Result<(), Unavailable> {
        self.pool.run(LOOKUP_TIMEOUT, SqlConnection::ping)
    }

    fn get(&self, user: &DictUser, key: &str) -> Result<Option<String>, Unavailable> {
        let (map, row) = self.locate(user, key)?;
        let select =
            format!("SELECT {} FROM {} WHERE {}", map.value_field, map.table, equations(&row, " AND "));
        let rows = self
            .pool
            .run(LOOKUP_TIMEOUT, async |connection| connection.rows(&select).await.map_err(unavailable))?;
        Ok(rows.into_iter().flat_map(BTreeMap::into_values).next())
    }

    fn set(&self, user: &DictUser, pairs: &[(String, String)]) -> Result<(), Unavailable> {
        let mut rows = BTreeMap::<_, Columns<'_>>::new();
        for (key, value) in pairs {
            let (map, row) = self.locate(user, key)?;
            rows.entry((&map.table, row)).or_default().insert(&map.value_field, self.dialect.quote(value));
        }

        for ((table, row), values) in rows {
            // An upsert would need a unique index. Some schemas also have a trigger that adds up inserted values.
            let update =
                format!("UPDATE {table} SET {} WHERE {}", equations(&values, ", "), equations(&row, " AND "));
            let (columns, values): (Vec<_>, Vec<_>) = row.into_iter().chain(values).unzip();
            let insert =
                format!("INSERT INTO {table} ({}) VALUES ({})", columns.join(", "), values.join(","));

            self.pool.run(LOOKUP_TIMEOUT, async |connection| {
                if connection.execute(&update).await.map_err(unavailable)? == 0 {
                    connection.execute(&insert).await.map_err(unavailable)?;
                }
                Ok(())
            })?;
        }
        Ok(())
    }
}

fn equations(columns: &Columns<'_>, separator: &str) -> String {
    columns.iter().map(|(column, value)| format!("{column} ={value}")).collect::<Vec<_>>().join(separator)
}

fn read_map(mut block: Block) -> Result<DictMap, SettingsError> {
    let mut required = |key| block.take(key).ok_or(SettingsError::Missing(key));
    let pattern = required("pattern")?;
    let table = required("table")?;
    let value_field = required("value_field")?;
    let username_field = block.take("username_field");
    let fields = block.take_pairs("fields").into_iter().collect();
    // The server converts a literal to the type of its column.
    match block.settings.into_iter().find(|(key, value)| key != "value_type" || value == "hexblob") {
        Some((key, _)) => Err(SettingsError::Unsupported(key)),
        None => Ok(DictMap { pattern, table, value_field, username_field, fields }),
    }
}

//! The functions that scripts can call: the `roost` and `dovecot` tables, and Lua's own library with changes.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use mlua::{ExternalResult, Function, Lua, LuaSerdeExt, MultiValue, Result, Table, Value, Variadic};

use crate::http;
use crate::script::{ScriptHost, time_left};

const LOG_LEVELS: [&str; 4] = ["debug", "info", "warning", "error"];

pub(crate) fn install(lua: &Lua, path: &Path, settings: &BTreeMap<String, String>) -> Result<()> {
    let globals = lua.globals();
    let log = lua.create_table()?;
    let dovecot = lua.create_table()?;
    for level in LOG_LEVELS {
        log.set(level, logger(lua, level, 0)?)?;
        dovecot.set(format!("i_{level}"), logger(lua, level, 0)?)?;
    }
    dovecot.set("auth", lua.create_table_from(crate::users::RESULTS)?)?;
    dovecot.set("event", lua.create_function(|lua, ()| with_log_methods(lua))?)?;
    dovecot.set("http", lua.create_table_from([("client", lua.create_function(http::client)?)])?)?;

    let json = json(lua)?;
    let http = lua.create_table_from([("request", lua.create_function(http::request)?)])?;
    for name in ["json", "cjson"] {
        lua.register_module(name, &json)?;
    }

    globals.set("roost", lua.create_table_from([("log", log), ("json", json), ("http", http)])?)?;
    globals.set("dovecot", dovecot)?;
    globals.set("print", logger(lua, "info", 0)?)?;
    globals.get::<Table>("package")?.set("path", path.with_file_name("?.lua").to_string_lossy())?;

    // The node's own environment can hold its secrets. The names of settings are in lower case.
    let settings = settings.clone();
    let getenv =
        lua.create_function(move |_, name: String| Ok(settings.get(&name.to_ascii_lowercase()).cloned()))?;
    globals.get::<Table>("os")?.set("getenv", getenv)?;

    // These would end the node, change all its threads or start programs.
    for (table, name) in [("os", "exit"), ("os", "setlocale"), ("os", "execute"), ("io", "popen")] {
        globals.get::<Table>(table)?.set(name, Value::Nil)?;
    }

    // A retry loop around `pcall` must not outlast the time limit.
    for name in ["pcall", "xpcall"] {
        let inner: Function = globals.get(name)?;
        globals.set(
            name,
            lua.create_function(move |lua, arguments: MultiValue| {
                let results: MultiValue = inner.call(arguments)?;
                time_left(lua).map(|_| results)
            })?,
        )?;
    }
    Ok(())
}

/// An object with the methods `log_debug` to `log_error`.
pub(crate) fn with_log_methods(lua: &Lua) -> Result<Table> {
    let object = lua.create_table()?;
    for level in LOG_LEVELS {
        object.set(format!("log_{level}"), logger(lua, level, 1)?)?;
    }
    Ok(object)
}

/// A function that logs its arguments after the first `skipped`.
fn logger(lua: &Lua, level: &'static str, skipped: usize) -> Result<Function> {
    lua.create_function(move |_, values: Variadic<Value>| {
        let word = |value: &Value| {
            value.as_string().map_or_else(|| value.to_string(), |text| Ok(text.to_string_lossy()))
        };
        let text = values.iter().skip(skipped).map(word).collect::<Result<Vec<_>>>()?.join(" ");
        match level {
            "debug" => tracing::debug!(text, "script"),
            "info" => tracing::info!(text, "script"),
            "warning" => tracing::warn!(text, "script"),
            _ => tracing::error!(text, "script"),
        }
        Ok(())
    })
}

/// JSON's null becomes nil.
pub(crate) fn from_json(lua: &Lua, value: &serde_json::Value) -> Result<Value> {
    lua.to_value_with(value, mlua::serde::SerializeOptions::new().serialize_unit_to_null(false))
}

fn json(lua: &Lua) -> Result<Table> {
    let encode = lua.create_function(|_, value: Value| serde_json::to_string(&value).into_lua_err())?;
    let decode = lua
        .create_function(|lua, text: String| from_json(lua, &serde_json::from_str(&text).into_lua_err()?))?;
    lua.create_table_from([("encode", encode), ("decode", decode)])
}

pub(crate) fn dict(lua: &Lua, host: &Arc<dyn ScriptHost>) -> Result<Table> {
    let reader = Arc::clone(host);
    let writer = Arc::clone(host);
    let get = lua.create_function(move |lua, (dict, key, user): (String, String, Option<String>)| {
        time_left(lua)?;
        reader.dict_get(&dict, &key, &user.unwrap_or_default()).into_lua_err()
    })?;
    let set = lua.create_function(
        move |lua, (dict, key, value, user): (String, String, String, Option<String>)| {
            time_left(lua)?;
            writer.dict_set(&dict, &key, &value, &user.unwrap_or_default()).into_lua_err()
        },
    )?;
    lua.create_table_from([("get", get), ("set", set)])
}

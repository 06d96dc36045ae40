//! The functions that scripts can call: the `roost` and `dovecot` tables, and Lua's own library with changes.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, LazyLock};

use http_client::{HttpEndpoint, HttpRequest, TlsConfig};
use mlua::{ExternalResult, Function, Lua, LuaSerdeExt, MultiValue, Result, Table, Value, Variadic};

use crate::script::{ScriptHost, time_left};

pub(crate) const LOG_LEVELS: [&str; 4] = ["debug", "info", "warning", "error"];

pub(crate) fn install(lua: &Lua, path: &Path) -> Result<()> {
    let globals = lua.globals();
    let log = lua.create_table()?;
    let dovecot = lua.create_table()?;
    for level in LOG_LEVELS {
        log.set(level, logger(lua, level, 0)?)?;
        dovecot.set(format!("i_{level}"), logger(lua, level, 0)?)?;
    }
    dovecot.set("auth", lua.create_table_from(crate::users::RESULTS)?)?;

    let json = json(lua)?;
    let http = lua.create_table_from([("request", lua.create_function(request)?)])?;
    for name in ["json", "cjson"] {
        lua.register_module(name, &json)?;
    }

    globals.set("roost", lua.create_table_from([("log", log), ("json", json), ("http", http)])?)?;
    globals.set("dovecot", dovecot)?;
    globals.set("print", logger(lua, "info", 0)?)?;
    globals.get::<Table>("package")?.set("path", path.with_file_name("?.lua").to_string_lossy())?;

    // These would end the node, change all its threads, reveal its secrets or start programs.
    for (table, name) in
        [("os", "exit"), ("os", "setlocale"), ("os", "getenv"), ("os", "execute"), ("io", "popen")]
    {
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

/// A function that logs its arguments after the first `skipped`.
pub(crate) fn logger(lua: &Lua, level: &'static str, skipped: usize) -> Result<Function> {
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

/// Returns the status and the body of the reply.
fn request(lua: &Lua, options: Table) -> Result<(u16, String)> {
    static TLS: LazyLock<TlsConfig> = LazyLock::new(|| http_client::tls_config(None));
    let endpoint = HttpEndpoint::new(&options.get::<String>("url")?, &TLS)
        .ok_or("url must be an http:// or https:// address")
        .into_lua_err()?;

    let method: Option<String> = options.get("method")?;
    let headers: Option<BTreeMap<String, String>> = options.get("headers")?;
    let (kinds, headers): (Vec<_>, Vec<_>) = headers
        .iter()
        .flatten()
        .map(|(name, value)| (&**name, &**value))
        .partition(|(name, _)| name.eq_ignore_ascii_case("content-type"));
    let body = options
        .get::<Option<String>>("body")?
        .map(|body| (kinds.first().map_or("application/json", |(_, kind)| *kind), body));

    endpoint
        .send(
            &HttpRequest { method: method.as_deref(), headers: &headers, body, ..HttpRequest::default() },
            time_left(lua)?,
        )
        .into_lua_err()
}

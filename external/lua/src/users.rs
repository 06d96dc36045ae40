//! A user database that calls the functions of a Dovecot authentication script.

use auth::passdb::{Lookup, LookupPurpose, UserFields, UserRow, UserSource};
use auth::scheme::StoredPassword;
use auth::variables::Template;
use auth::{Scheme, Unavailable};
use mlua::{ExternalResult, Function, Lua, ObjectLike, Result, Table, Value};

use crate::library::with_log_methods;
use crate::script::{Script, ScriptError};

const VERIFY: &str = "auth_password_verify";
const PASSDB: &str = "auth_passdb_lookup";
const USERDB: &str = "auth_userdb_lookup";
const ITERATE: &str = "auth_userdb_iterate";

const OK: i64 = 1;
const MISMATCH: i64 = 0;
const FAILURE: i64 = -1;
const NOT_IN_USERDB: i64 = -2;
const NOT_IN_PASSDB: i64 = -3;
const DISABLED: i64 = -4;
const EXPIRED: i64 = -5;
const NEXT: i64 = -6;

/// The table `dovecot.auth`.
pub(crate) const RESULTS: [(&str, i64); 11] = [
    ("PASSDB_RESULT_OK", OK),
    ("PASSDB_RESULT_PASSWORD_MISMATCH", MISMATCH),
    ("PASSDB_RESULT_INTERNAL_FAILURE", FAILURE),
    ("PASSDB_RESULT_SCHEME_NOT_AVAILABLE", NOT_IN_USERDB),
    ("PASSDB_RESULT_USER_UNKNOWN", NOT_IN_PASSDB),
    ("PASSDB_RESULT_USER_DISABLED", DISABLED),
    ("PASSDB_RESULT_PASS_EXPIRED", EXPIRED),
    ("PASSDB_RESULT_NEXT", NEXT),
    ("USERDB_RESULT_OK", OK),
    ("USERDB_RESULT_INTERNAL_FAILURE", FAILURE),
    ("USERDB_RESULT_USER_UNKNOWN", NOT_IN_USERDB),
];

pub struct LuaUsers {
    script: Script,
    scheme: Scheme,
    verifies: bool,
    can_list: bool,
}

impl LuaUsers {
    /// Fails unless the script has a function for each purpose.
    pub fn new(
        script: Script,
        scheme: Scheme,
        purposes: &[LookupPurpose],
    ) -> std::result::Result<Self, ScriptError> {
        script.run(|lua| {
            for purpose in purposes {
                function(lua, *purpose, true)?;
            }
            Ok(())
        })?;
        Ok(Self { verifies: script.defines(VERIFY)?, can_list: script.defines(ITERATE)?, script, scheme })
    }
}

impl UserSource for LuaUsers {
    fn fetch(&self, lookup: &Lookup) -> std::result::Result<Option<UserRow>, Unavailable> {
        Ok(self.script.run(|lua| fetch(lua, lookup))?)
    }

    fn needs_password(&self) -> bool {
        self.verifies
    }

    fn can_veto(&self) -> bool {
        self.verifies
    }

    fn list(&self) -> std::result::Result<Vec<UserFields>, Unavailable> {
        if !self.can_list {
            return Ok(Vec::new());
        }
        let names: Vec<String> = self.script.run(|lua| lua.globals().call_function(ITERATE, ()))?;
        Ok(names.into_iter().map(|name| [("user".to_owned(), name)].into()).collect())
    }

    fn ping(&self) -> std::result::Result<(), Unavailable> {
        Ok(self.script.run(|_| Ok(()))?)
    }

    fn default_scheme(&self) -> Scheme {
        self.scheme
    }
}

fn function(lua: &Lua, purpose: LookupPurpose, has_password: bool) -> Result<(&'static str, Function)> {
    let names: &[&str] = match purpose {
        LookupPurpose::Password if has_password => &[VERIFY, PASSDB],
        LookupPurpose::Password => &[PASSDB, VERIFY],
        LookupPurpose::User => &[USERDB, PASSDB],
    };
    let found = names.iter().find_map(|name| Some((*name, lua.globals().get(*name).ok()?)));
    found.ok_or_else(|| format!("it must define {}", names.join(" or "))).into_lua_err()
}

fn fetch(lua: &Lua, lookup: &Lookup) -> Result<Option<UserRow>> {
    let (name, function) = function(lua, lookup.purpose, !lookup.password().is_empty())?;
    if name == VERIFY && lookup.password().is_empty() {
        return Ok(None);
    }
    let (result, details): (Value, Value) =
        function.call((request(lua, lookup)?, (name == VERIFY).then(|| lookup.password())))?;
    match result.as_i64() {
        Some(OK) => {
            Ok(Some(UserRow { fields: fields(&details)?, is_verified: (name == VERIFY).then_some(true) }))
        }
        Some(DISABLED) if lookup.purpose == LookupPurpose::Password => Ok(Some(UserRow {
            fields: [("fail".to_owned(), "yes".to_owned())].into(),
            is_verified: Some(false),
        })),
        Some(MISMATCH | DISABLED | EXPIRED) => {
            Ok(Some(UserRow { fields: UserFields::new(), is_verified: Some(false) }))
        }
        Some(NEXT) if !fields(&details)?.is_empty() => {
            Err("Roost cannot pass fields to the next passdb").into_lua_err()
        }
        Some(NOT_IN_USERDB | NOT_IN_PASSDB | NEXT) => Ok(None),
        Some(FAILURE) => Err(format!("{name} failed: {}", details.to_string()?)).into_lua_err(),
        _ => Err(format!("{name} must return a constant of dovecot.auth")).into_lua_err(),
    }
}

/// Reads a table, or a text such as `home=/srv/ada nologin`.
fn fields(details: &Value) -> Result<UserFields> {
    if let Some(table) = details.as_table() {
        let text = |value: Value| {
            value
                .as_boolean()
                .map_or_else(|| value.to_string(), |is_on| Ok(if is_on { "yes" } else { "no" }.to_owned()))
        };
        return table
            .pairs::<String, Value>()
            .map(|pair| pair.and_then(|(name, value)| Ok((name.to_lowercase(), text(value)?))))
            .collect();
    }
    let text = details.as_string().map(mlua::LuaString::to_string_lossy).unwrap_or_default();
    Ok(text
        .split_whitespace()
        .map(|pair| pair.split_once('=').unwrap_or((pair, "yes")))
        .map(|(name, value)| (name.to_lowercase(), value.to_owned()))
        .collect())
}

/// The request's fields are Dovecot's variables. An unknown one is an error, because nil could skip a restriction.
fn request(lua: &Lua, lookup: &Lookup) -> Result<Table> {
    let request = with_log_methods(lua)?;
    let lookup = lookup.clone();
    let peer = lookup.peer.map(|peer| peer.to_string()).unwrap_or_default();
    for name in ["real_rip", "real_remote_ip"] {
        request.set(name, &*peer)?;
    }
    for name in ["mech", "mechanism"] {
        request.set(name, lookup.mechanism.name())?;
    }

    let expand =
        move |text: &str| Template::parse(text).map(|template| template.render(&lookup)).into_lua_err();
    let field = expand.clone();
    request.set("var_expand", lua.create_function(move |_, (_, text): (Value, String)| expand(&text))?)?;
    request.set(
        "password_verify",
        lua.create_function(|_, (_, hash, password): (Value, String, String)| {
            Ok(StoredPassword::parse(&hash, Scheme::Plain)
                .and_then(|stored| stored.verify(&password))
                .map_or(FAILURE, i64::from))
        })?,
    )?;

    let index = lua.create_function(move |_, (_, name): (Value, String)| field(&format!("%{{{name}}}")))?;
    request.set_metatable(Some(lua.create_table_from([("__index", index)])?))?;
    Ok(request)
}

//! A script file and its pool of interpreters.
//!
//! Invariants:
//! - Each call runs the file's current text. If that is unreadable, empty or invalid, the call fails.
//! - An interpreter is discarded after an error, so a failed call leaves no state behind.
#![expect(clippy::disallowed_methods, reason = "the time limit needs the clock while a script runs")]

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use auth::Unavailable;
use mlua::{Function, HookTriggers, Lua, LuaOptions, LuaSerdeExt, StdLib, Value, VmState};
use parking_lot::{Condvar, Mutex};

use crate::library;

const INTERPRETERS_MAX: usize = 8;
const INSTRUCTIONS_PER_CHECK: u32 = 10_000;

/// What scripts need from the node.
pub trait ScriptHost: Send + Sync {
    fn read(&self, path: &Path) -> std::io::Result<Vec<u8>>;
    fn dict_get(&self, dict: &str, key: &str, user: &str) -> Result<Option<String>, Unavailable>;
    fn dict_set(&self, dict: &str, key: &str, value: &str, user: &str) -> Result<(), Unavailable>;
}

#[derive(Clone)]
pub struct ScriptOptions {
    pub timeout: Duration,
    pub memory_bytes: usize,
    pub host: Arc<dyn ScriptHost>,
}

/// The message names the file, and the line if it is known.
#[derive(Debug, thiserror::Error)]
#[error("Lua script {}: {message}", path.display())]
pub struct ScriptError {
    path: PathBuf,
    message: String,
}

impl From<ScriptError> for Unavailable {
    fn from(error: ScriptError) -> Self {
        Self(error.to_string())
    }
}

pub struct Script {
    path: PathBuf,
    /// The argument of `script_init`, and what `os.getenv` returns.
    settings: BTreeMap<String, String>,
    options: ScriptOptions,
    /// The free slots. An empty slot gets an interpreter when it is used.
    free: Mutex<Vec<Option<Interpreter>>>,
    freed: Condvar,
}

struct Interpreter {
    lua: Lua,
    source: Vec<u8>,
}

/// The end of the current call.
struct Deadline(Instant);

/// Fails once the current call has used its time.
pub(crate) fn time_left(lua: &Lua) -> mlua::Result<Duration> {
    let left = lua.app_data_ref::<Deadline>().and_then(|end| end.0.checked_duration_since(Instant::now()));
    left.ok_or_else(|| mlua::Error::runtime("the script ran longer than lua.timeout"))
}

impl Script {
    /// Fails unless the script loads.
    pub fn open(
        path: PathBuf,
        settings: BTreeMap<String, String>,
        options: ScriptOptions,
    ) -> Result<Self, ScriptError> {
        let free = Mutex::new((0..INTERPRETERS_MAX).map(|_| None).collect());
        let script = Self { path, settings, options, free, freed: Condvar::new() };
        script.run(|_| Ok(())).map(|()| script)
    }

    pub fn defines(&self, function: &str) -> Result<bool, ScriptError> {
        self.run(|lua| lua.globals().contains_key(function))
    }

    /// Returns the function's first two results. Both are null if the script does not define it.
    pub fn call(
        &self,
        function: &str,
        argument: &serde_json::Value,
    ) -> Result<[serde_json::Value; 2], ScriptError> {
        self.run(|lua| {
            let Some(function) = lua.globals().get::<Option<Function>>(function)? else {
                return Ok(Default::default());
            };
            let (first, second): (Value, Value) = function.call(library::from_json(lua, argument)?)?;
            Ok([lua.from_value(first)?, lua.from_value(second)?])
        })
    }

    pub(crate) fn run<T>(&self, work: impl FnOnce(&Lua) -> mlua::Result<T>) -> Result<T, ScriptError> {
        let failed = |error: mlua::Error| ScriptError {
            path: self.path.clone(),
            message: error.to_string().split_whitespace().collect::<Vec<_>>().join(" "),
        };

        let mut free = self.free.lock();
        self.freed.wait_while_for(&mut free, |free| free.is_empty(), self.options.timeout);
        let slot = free.pop().ok_or_else(|| failed(mlua::Error::runtime("all interpreters are busy")))?;
        drop(free);

        let (result, slot) = match self.prepare(slot).and_then(|one| Ok((work(&one.lua)?, one))) {
            Ok((value, interpreter)) => (Ok(value), Some(interpreter)),
            Err(error) => (Err(failed(error)), None),
        };
        self.free.lock().push(slot);
        self.freed.notify_one();
        result
    }

    /// Returns an interpreter with the file's current text, and starts its time limit.
    fn prepare(&self, known: Option<Interpreter>) -> mlua::Result<Interpreter> {
        let source = self.options.host.read(&self.path)?;
        let deadline = Deadline(Instant::now() + self.options.timeout);
        if let Some(known) = known.filter(|known| known.source == source) {
            known.lua.set_app_data(deadline);
            return Ok(known);
        }

        // A file is empty for a moment while it is saved, and that must not skip a hook.
        if source.is_empty() {
            return Err(mlua::Error::runtime("the file is empty"));
        }

        // A coroutine would catch the error of the time limit.
        let lua = Lua::new_with(StdLib::ALL_SAFE ^ StdLib::COROUTINE, LuaOptions::default())?;
        lua.set_app_data(deadline);
        lua.set_memory_limit(self.options.memory_bytes)?;
        lua.set_global_hook(HookTriggers::new().every_nth_instruction(INSTRUCTIONS_PER_CHECK), |lua, _| {
            time_left(lua).map(|_| VmState::Continue)
        })?;
        library::install(&lua, &self.path, &self.settings)?;

        // `\?` is harmless in a comment, and a syntax error in code or in a quoted string.
        let (text, _, is_lossy) = encoding_rs::UTF_8.decode(&source);
        let text = text.replace(char::REPLACEMENT_CHARACTER, "\\?");
        let text = if text.starts_with("#!") { format!("--{text}") } else { text };

        let name = format!("@{}", self.path.file_name().unwrap_or_default().display());
        match lua.load(text).set_name(name).exec() {
            Err(error @ mlua::Error::SyntaxError { .. }) if is_lossy => {
                return Err(mlua::Error::runtime(format!("{error}; save the file as UTF-8")));
            }
            loaded => loaded?,
        }
        if let Some(init) = lua.globals().get::<Option<Function>>("script_init")?
            && init.call::<Option<i64>>(self.settings.clone())?.is_some_and(|status| status != 0)
        {
            return Err(mlua::Error::runtime("script_init did not return 0"));
        }

        // A script must load without its dictionaries, because a node can start before them.
        lua.globals().get::<mlua::Table>("roost")?.set("dict", library::dict(&lua, &self.options.host)?)?;
        Ok(Interpreter { lua, source })
    }
}

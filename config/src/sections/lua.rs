//! `[lua]`: the hook script, and the limits of all Lua scripts.

use std::time::Duration;

use crate::check::{check_duration, check_memory};
use crate::file::Reader;
use crate::named::LuaFile;
use crate::section::section;
use crate::value::Size;

section! {
    /// `[lua]`
    Lua requires [] {
        /// A script with any of the functions on_login, on_deliver and on_event. Changes apply at once.
        script: Option<LuaFile> = None,
        /// The time limit for one call of this script or of a Lua user database.
        timeout: Duration = Duration::from_secs(5),
        /// The memory limit for one interpreter. Each script has up to 8.
        memory: Size = Size::mebibytes(32),
    }
}

pub(super) fn check(lua: &Lua, reader: &mut Reader<'_>) {
    check_memory(lua.memory, "lua.memory", reader);
    check_duration(reader, "lua.timeout", lua.timeout, Duration::from_millis(10), Duration::from_secs(60));
}

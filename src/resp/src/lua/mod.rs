//! The Lua libraries available to scripts, as in Redis 7.0.

mod bits;
pub(crate) mod budget;
mod calls;
mod convert;
mod json;
mod msgpack;
mod patterns;
mod redis;
mod standard;
mod struct_pack;
#[cfg(test)]
mod tests;
pub(crate) mod vm;

use budget::LimitExceeded;
pub(crate) use calls::caught_value;
pub(crate) use json::format_significant;
use mlua::{Lua, Table};
use tokio::time::Instant;
use vm::ScriptDeadline;

/// Checks the script's time limit. Long-running Rust code must call this, because Lua's instruction hook does
/// not fire meanwhile.
///
/// # Errors
/// Fails if the script has taken too long.
pub(crate) fn check_deadline(lua: &Lua) -> mlua::Result<()> {
    match lua.app_data_ref::<ScriptDeadline>() {
        Some(deadline) if Instant::now() >= deadline.0 => Err(mlua::Error::runtime(LimitExceeded::Time)),
        _ => Ok(()),
    }
}

/// Resets the state that one script could leave behind for the next.
pub(crate) fn reset(lua: &Lua) {
    lua.remove_app_data::<json::JsonSettings>();
}

/// Returns the libraries by their names.
pub(crate) fn libraries(lua: &Lua) -> mlua::Result<Table> {
    let globals = lua.globals();
    let string: Table = globals.get("string")?;
    patterns::install(lua, &string)?;
    standard::install(lua)?;
    let libraries = lua.create_table()?;
    libraries.set("string", string)?;
    for name in ["math", "table"] {
        libraries.set(name, globals.get::<Table>(name)?)?;
    }
    libraries.set("bit", bits::table(lua)?)?;
    libraries.set("cjson", json::table(lua)?)?;
    libraries.set("cmsgpack", msgpack::table(lua)?)?;
    libraries.set("redis", redis::table(lua)?)?;
    libraries.set("struct", struct_pack::table(lua)?)?;
    Ok(libraries)
}

//! The libraries that scripts have, as in Redis 7.0.

mod bits;
mod calls;
mod json;
mod msgpack;
mod packed;
mod patterns;
mod redis;
mod standard;
#[cfg(test)]
mod tests;

use mlua::{Lua, Table};
use tokio::time::Instant;

use super::budget::LimitExceeded;
use super::vm::ScriptDeadline;

pub(super) use calls::raised;
pub(super) use json::significant;

/// Checks the time limit. Rust code calls this while it works, because Lua counts no instructions meanwhile.
///
/// # Errors
/// Fails if the script has taken too long.
pub(super) fn spend(lua: &Lua) -> mlua::Result<()> {
    match lua.app_data_ref::<ScriptDeadline>() {
        Some(deadline) if Instant::now() >= deadline.0 => Err(mlua::Error::runtime(LimitExceeded::Time)),
        _ => Ok(()),
    }
}

/// Restores what one script may change for the next.
pub(super) fn reset(lua: &Lua) {
    lua.remove_app_data::<json::JsonSettings>();
}

/// Returns the libraries by their names.
pub(super) fn libraries(lua: &Lua) -> mlua::Result<Table> {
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
    libraries.set("struct", packed::table(lua)?)?;
    Ok(libraries)
}

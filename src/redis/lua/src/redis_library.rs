//! The `redis` library, except for `redis.call` and `redis.pcall`, which the sandbox adds.

use mlua::{Lua, LuaString, MultiValue, Table, Value, Variadic};

use super::sha1_hex;
use super::vm::RunningScript;
use crate::limits::SCRIPT_LOG_BYTES_MAX;
use quorate_commands::REDIS_VERSION;
use quorate_commands::protocol::encode::RespVersion;

/// [`REDIS_VERSION`] as a number with one byte per component.
const REDIS_VERSION_NUMBER: i64 = 0x0007_0400;

const LEVELS: [&str; 4] = ["LOG_DEBUG", "LOG_VERBOSE", "LOG_NOTICE", "LOG_WARNING"];
/// The constants of `redis.set_repl`, which has no effect: a script's writes are always replicated.
const REPLICATION: [(&str, i64); 5] =
    [("REPL_NONE", 0), ("REPL_AOF", 1), ("REPL_SLAVE", 2), ("REPL_REPLICA", 2), ("REPL_ALL", 3)];

pub(super) fn table(lua: &Lua) -> mlua::Result<Table> {
    let redis = lua.create_table()?;
    redis.set("error_reply", lua.create_function(error_reply)?)?;
    redis.set("status_reply", lua.create_function(|lua, text: Value| reply(lua, "ok", text))?)?;
    redis.set("sha1hex", lua.create_function(sha1hex)?)?;
    redis.set("log", lua.create_function(log)?)?;
    redis.set("setresp", lua.create_function(set_protocol)?)?;
    redis.set("acl_check_cmd", lua.create_function(may_call)?)?;

    // These functions exist only so that scripts for Redis keep working. They have no effect.
    redis.set("replicate_commands", lua.create_function(|_, _: MultiValue| Ok(true))?)?;
    redis.set("breakpoint", lua.create_function(|_, _: MultiValue| Ok(false))?)?;
    for name in ["set_repl", "debug"] {
        redis.set(name, lua.create_function(|_, _: MultiValue| Ok(()))?)?;
    }
    for (level, name) in LEVELS.into_iter().enumerate() {
        redis.set(name, level)?;
    }
    for (name, number) in REPLICATION {
        redis.set(name, number)?;
    }
    redis.set("REDIS_VERSION", REDIS_VERSION)?;
    redis.set("REDIS_VERSION_NUM", REDIS_VERSION_NUMBER)?;
    Ok(redis)
}

fn reply(lua: &Lua, field: &str, text: Value) -> mlua::Result<Table> {
    let reply = lua.create_table()?;
    match text {
        Value::String(text) => reply.set(field, text)?,
        _ => reply.set("err", "ERR wrong number or type of arguments")?,
    }
    Ok(reply)
}

/// `redis.error_reply`. As in Redis, a message without a space gets the prefix `ERR`.
fn error_reply(lua: &Lua, text: Value) -> mlua::Result<Table> {
    let Value::String(text) = text else { return reply(lua, "err", text) };
    let bytes = text.as_bytes();
    let bytes = bytes.strip_prefix(b"-").unwrap_or(&bytes);
    let code: &[u8] = if bytes.contains(&b' ') { b"" } else { b"ERR " };
    reply(lua, "err", Value::String(lua.create_string([code, bytes].concat())?))
}

fn sha1hex(_: &Lua, text: Variadic<LuaString>) -> mlua::Result<String> {
    match &text[..] {
        [text] => Ok(sha1_hex(&text.as_bytes())),
        _ => Err(mlua::Error::runtime("wrong number of arguments")),
    }
}

/// `redis.log`. The line is logged at debug level, whatever level the script gives.
fn log(_: &Lua, (level, text): (i64, Variadic<LuaString>)) -> mlua::Result<()> {
    let name = usize::try_from(level).ok().and_then(|level| LEVELS.get(level));
    let level = name.ok_or_else(|| mlua::Error::runtime("Invalid log level."))?;
    let mut line = Vec::new();
    for part in text {
        line.extend(part.as_bytes().iter().chain(b" ").take(SCRIPT_LOG_BYTES_MAX - line.len()));
    }
    tracing::debug!(target: "script", level, "{}", String::from_utf8_lossy(&line).trim_end());
    Ok(())
}

fn set_protocol(lua: &Lua, version: i64) -> mlua::Result<()> {
    let protocol = match version {
        2 => RespVersion::Resp2,
        3 => RespVersion::Resp3,
        _ => return Err(mlua::Error::runtime("RESP version must be 2 or 3.")),
    };
    if let Some(mut running) = lua.app_data_mut::<RunningScript>() {
        running.protocol = protocol;
    }
    Ok(())
}

/// `redis.acl_check_cmd`: returns whether the script's client may run this command.
fn may_call(lua: &Lua, args: MultiValue) -> mlua::Result<bool> {
    let args = super::convert::command_args(args.into_iter().map(Ok))
        .map_err(|_| mlua::Error::runtime("wrong arguments"))?;
    let running = lua.app_data_ref::<RunningScript>();
    let is_allowed = running.and_then(|running| running.host.may_call(&args));
    is_allowed.ok_or_else(|| mlua::Error::runtime("Invalid command passed to redis.acl_check_cmd()"))
}

//! Function libraries: their shebang, and the validation of the functions that they register. Error texts are
//! those of Redis 7.0.

use std::collections::BTreeMap;
use std::fmt::Display;

use mlua::{Lua, LuaString, Table};
use quorate_api::functions::FunctionInfo;

use super::script::FLAGS;
use super::vm::{ScriptFailure, check_deadline};
use crate::limits::{LIBRARY_FUNCTIONS_MAX, SCRIPT_BYTES_MAX};
use quorate_commands::protocol::Value;

/// The longest part of a shebang that an error quotes, in characters.
const QUOTED_MAX: usize = 128;
const INVALID_NAME: &str = "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long";

/// Returns the name in a library's shebang, such as `#!lua name=mylib`.
///
/// # Errors
/// The error reply for a missing or invalid shebang.
pub fn library_name(text: &[u8]) -> Result<String, Value> {
    let rest = text.strip_prefix(b"#!").ok_or_else(|| Value::err("Missing library metadata"))?;
    let end = memchr::memchr(b'\n', rest).ok_or_else(|| Value::err("Invalid library metadata"))?;
    let line = String::from_utf8_lossy(&rest[..end]);
    let mut parts = line.split(|character: char| character.is_ascii_whitespace());
    let engine = parts.next().unwrap_or_default();
    let mut name = None;
    for part in parts.filter(|part| !part.is_empty()).map(unquoted) {
        let Some((_, value)) = part.split_once('=').filter(|(key, _)| key.eq_ignore_ascii_case("name"))
        else {
            return Err(Value::err(format_args!("Invalid metadata value given: {part:.QUOTED_MAX$}")));
        };
        if name.replace(unquoted(value)).is_some() {
            return Err(Value::err("Invalid metadata value, name argument was given multiple times"));
        }
    }
    let name = name.ok_or_else(|| Value::err("Library name was not given"))?;
    if !is_valid_name(name.as_bytes()) {
        return Err(Value::err(INVALID_NAME));
    }
    if !engine.eq_ignore_ascii_case("lua") {
        return Err(Value::err(format_args!("Engine '{engine:.QUOTED_MAX$}' not found")));
    }
    Ok(name.to_owned())
}

fn unquoted(text: &str) -> &str {
    ['"', '\''].into_iter().find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote)).unwrap_or(text)
}

fn is_valid_name(name: &[u8]) -> bool {
    !name.is_empty() && name.iter().all(|&byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

pub(super) fn registration_error(reason: impl Display) -> ScriptFailure {
    ScriptFailure::Error(Value::err(format_args!("Error registering functions: {reason}")))
}

/// Validates the arguments of a library's calls of `redis.register_function`, whose types the sandbox has
/// checked.
pub(super) fn functions(
    lua: &Lua,
    registered: &Table,
) -> Result<BTreeMap<String, FunctionInfo>, ScriptFailure> {
    let count = registered.raw_len();
    if count == 0 {
        return Err(ScriptFailure::Error(Value::err("No functions registered")));
    }
    if count > LIBRARY_FUNCTIONS_MAX {
        return Err(registration_error(format_args!(
            "ERR the library has {count} functions: the limit is {LIBRARY_FUNCTIONS_MAX}; split it"
        )));
    }

    let mut functions = BTreeMap::new();
    let mut text_bytes = 0;
    for at in 1..=count {
        let arguments: Table = registered.raw_get(at)?;
        let name: LuaString = arguments.raw_get("function_name")?;
        let description: Option<LuaString> = arguments.raw_get("description")?;

        // The library's code can compute names and descriptions that are far longer than the code
        // itself, so their total size has its own limit.
        text_bytes += name.as_bytes().len() + description.as_ref().map_or(0, |text| text.as_bytes().len());
        if text_bytes > SCRIPT_BYTES_MAX {
            return Err(registration_error(format_args!(
                "ERR names and descriptions exceed the limit of {SCRIPT_BYTES_MAX} bytes; shorten them"
            )));
        }
        if !is_valid_name(&name.as_bytes()) {
            // The message says "Library names" for a function too, as in Redis.
            return Err(registration_error(format_args!("ERR {INVALID_NAME}")));
        }

        let function = FunctionInfo {
            name: name.to_string_lossy(),
            description: description.map(|text| text.to_string_lossy()),
            flags: flags(lua, arguments.raw_get("flags")?)?,
        };
        if functions.insert(function.name.to_ascii_lowercase(), function).is_some() {
            return Err(registration_error("ERR Function already exists in the library"));
        }
    }

    Ok(functions)
}

/// Returns the distinct flags in a list, in the order in which Redis reports them.
fn flags(lua: &Lua, list: Option<Table>) -> Result<Vec<String>, ScriptFailure> {
    let Some(list) = list else { return Ok(Vec::new()) };
    let mut is_set = [false; FLAGS.len()];
    for flag in list.sequence_values::<mlua::Value>() {
        check_deadline(lua)?;
        let known = match flag? {
            mlua::Value::String(text) => {
                FLAGS.iter().position(|known| known.as_bytes().eq_ignore_ascii_case(&text.as_bytes()))
            }
            _ => None,
        };
        is_set[known.ok_or_else(|| registration_error("ERR unknown flag given"))?] = true;
    }
    Ok(FLAGS.into_iter().zip(is_set).filter(|(_, is_set)| *is_set).map(|(flag, _)| flag.to_owned()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shebang_names_the_library() {
        for text in ["#!lua name=a_1\n", "#!LUA  NAME=\"a_1\" \r\n", "#!lua 'name=a_1'\ncode"] {
            assert_eq!(library_name(text.as_bytes()), Ok("a_1".to_owned()), "{text}");
        }
        for (text, error) in [
            ("return 1", "Missing library metadata"),
            ("#!lua name=a", "Invalid library metadata"),
            ("#! name=a\n", "Engine '' not found"),
            ("#!lua name=a b=c\n", "Invalid metadata value given: b=c"),
            ("#!lua\n", "Library name was not given"),
            ("#!lua name=a-b\n", INVALID_NAME),
        ] {
            assert_eq!(library_name(text.as_bytes()), Err(Value::err(error)), "{text}");
        }
    }
}

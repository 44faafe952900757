//! Replacements for functions of Lua's standard library whose C versions can run for minutes in one call.
//!
//! The time limit cannot interrupt C code. `table.concat` may format millions of numbers, and the others may
//! parse one huge numeric string thousands of times. Results and errors are those of Lua 5.1.

use mlua::{Function, Lua, LuaString, Table, Value};

use super::library_helpers::{LuaCall, function, number, type_name};

/// Parsing a string of up to this many bytes as a number is quick.
const SHORT_STRING_BYTES: usize = 1000;

/// Calls the C version of `string.format`. The arguments come in a table: the stack of a Rust function has
/// 8,000 slots, so it cannot pass on more than half as many directly.
const CALL_FORMAT: &str = "
local pcall, format, unpack = pcall, string.format, unpack
return function(arguments, count) return pcall(format, unpack(arguments, 1, count)) end";

/// Replaces the functions in the global libraries.
///
/// # Errors
/// Fails if Lua is out of memory.
pub(super) fn install(lua: &Lua) -> mlua::Result<()> {
    let globals = lua.globals();
    let (math, string, table): (Table, Table, Table) =
        (globals.get("math")?, globals.get("string")?, globals.get("table")?);
    math.set("max", function(lua, |call| extreme(call, |next, best| next > best))?)?;
    math.set("min", function(lua, |call| extreme(call, |next, best| next < best))?)?;
    string.set("char", function(lua, from_codes)?)?;
    let original: Function = lua.load(CALL_FORMAT).set_name("=format").eval()?;
    string.set("format", function(lua, move |call| format(call, &original))?)?;
    table.set("concat", function(lua, concat)?)
}

/// `math.max` and `math.min`.
fn extreme(call: &LuaCall, is_better: fn(f64, f64) -> bool) -> mlua::Result<f64> {
    let mut best = call.number(1)?;
    for at in 2..=call.count() {
        let next = call.number(at)?;
        if is_better(next, best) {
            best = next;
        }
    }
    Ok(best)
}

/// `string.char`.
fn from_codes(call: &LuaCall) -> mlua::Result<LuaString> {
    let mut bytes = Vec::with_capacity(call.count());
    for at in 1..=call.count() {
        let code = call.integer(at)? as i32;
        bytes.push(u8::try_from(code).map_err(|_| call.argument_error(at, "invalid value"))?);
    }
    call.lua.create_string(bytes)
}

/// `string.format`: calls the C version once it is certain to be quick enough.
fn format(call: &LuaCall, original: &Function) -> mlua::Result<Value> {
    // Parse each long string as a number here, where the time limit is checked. If that finishes in time,
    // C's `format` will parse the same strings about as quickly.
    for argument in call.args.iter().skip(1) {
        if matches!(argument, Value::String(text) if text.as_bytes().len() > SHORT_STRING_BYTES) {
            number(call.lua, argument)?;
        }
    }
    let arguments = call.lua.create_sequence_from(call.args.iter().cloned())?;
    let (succeeded, result): (bool, Value) = original.call((arguments, call.count()))?;
    if succeeded {
        return Ok(result);
    }
    // Under `pcall`, errors of C's `format` lack the function name and the script's line.
    let message = result.to_string()?;
    Err(match bad_argument(&message) {
        Some((at, reason)) => call.argument_error(at, reason),
        None => call.error(message),
    })
}

/// Returns the position and the reason in an error such as `bad argument #2 to '?' (no value)`.
fn bad_argument(message: &str) -> Option<(usize, &str)> {
    let (at, reason) = message.strip_prefix("bad argument #")?.split_once(" to '?' (")?;
    Some((at.parse().ok()?, reason.strip_suffix(')')?))
}

/// `table.concat`.
fn concat(call: &LuaCall) -> mlua::Result<LuaString> {
    let separator = if call.value(2).is_nil() { None } else { Some(call.bytes(2)?) };
    let Value::Table(list) = call.value(1) else { return Err(call.type_error(1, "table")) };
    let first = call.integer_or(3, 1)? as i32;
    let last = call.integer_or(4, list.raw_len() as i64)? as i32;
    let mut output = call.output(0);
    for at in first..=last {
        let text = match list.raw_get(at)? {
            Value::String(text) => text,
            other => {
                let kind = type_name(&other);
                let invalid =
                    || call.error(format!("invalid value ({kind}) at index {at} in table for 'concat'"));
                call.lua.coerce_string(other)?.ok_or_else(invalid)?
            }
        };
        output.add(&text.as_bytes())?;
        if at < last
            && let Some(separator) = &separator
        {
            output.add(separator)?;
        }
    }
    output.finish()
}

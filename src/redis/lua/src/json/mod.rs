//! The `cjson` library for Lua scripts, with the same results and errors as in Redis (lua-cjson
//! 2.1, `lua_cjson.c`).
//!
//! This file has the library's settings and its encoder. The encoder keeps nested tables on an
//! explicit stack instead of using recursion, so that deep nesting cannot overflow the thread's
//! stack.

mod decode;

use std::ops::RangeInclusive;

use mlua::{Function, IntoLuaMulti, Lua, LuaString, Table, Value};

use self::decode::decode;
use super::library_helpers::{LuaCall, LuaOutput, function, type_name};

/// The hard limit on the nesting depth of JSON values, which applies even if a script sets a higher
/// one. In Redis, Lua's stack overflows at a depth of 4,000.
const DEPTH_MAX: usize = 3_000;

/// The `cjson` settings that scripts can change. They are stored as application data of the Lua
/// state, which has none until a script calls a settings function. The defaults apply until then.
///
/// The `usize` fields are enumerated options: 0 is `off`, 1 is `on` and 2 is `null`.
#[derive(Clone, Copy)]
pub(super) struct JsonSettings {
    /// Whether an excessively sparse array is encoded as an object instead of failing.
    sparse_convert: usize,
    /// An array is excessively sparse if its length exceeds its item count times this ratio. 0 disables the
    /// check.
    sparse_ratio: i32,
    /// An array up to this length is never excessively sparse.
    sparse_safe: i32,
    encode_depth: i32,
    decode_depth: i32,
    /// The number of significant digits with which `cjson.encode` writes numbers.
    precision: i32,
    /// How `nan` and `inf` are encoded: 0 fails, 1 writes them as they are, 2 writes `null`.
    encode_invalid: usize,
    /// Whether `cjson.decode` accepts `nan`, `inf`, `0x10`, `+1` and `01` as numbers.
    decode_invalid: usize,
    /// The `encode_keep_buffer` setting of `cjson`, which has no effect in Quorate.
    keep_buffer: usize,
}

impl Default for JsonSettings {
    fn default() -> Self {
        Self {
            sparse_convert: 0,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_depth: 1000,
            decode_depth: 1000,
            precision: 14,
            encode_invalid: 0,
            decode_invalid: 1,
            keep_buffer: 1,
        }
    }
}

impl JsonSettings {
    fn of(lua: &Lua) -> Self {
        lua.app_data_ref::<Self>().map_or_else(Self::default, |settings| *settings)
    }
}

/// Returns the library `cjson`.
///
/// # Errors
/// Fails if Lua is out of memory.
pub(super) fn table(lua: &Lua) -> mlua::Result<Table> {
    let library = lua.create_table()?;

    // These functions must not capture a Lua value. Rust code can keep only a limited number of
    // references to Lua values, and a script can create any number of libraries with `cjson.new`.
    library.set("encode", function(lua, encode)?)?;
    library.set("decode", function(lua, decode)?)?;
    library.set("new", lua.create_function(|lua, ()| table(lua))?)?;
    library.set("null", Value::NULL)?;
    library.set("_NAME", "cjson")?;
    library.set("_VERSION", "2.1.0")?;
    add_settings(lua, &library)?;

    Ok(library)
}

fn add_settings(lua: &Lua, library: &Table) -> mlua::Result<()> {
    type Field<T> = fn(&mut JsonSettings) -> &mut T;

    let limits: [(&str, i32, Field<i32>); 3] = [
        ("encode_max_depth", i32::MAX, |all| &mut all.encode_depth),
        ("decode_max_depth", i32::MAX, |all| &mut all.decode_depth),
        ("encode_number_precision", 14, |all| &mut all.precision),
    ];
    for (name, max, field) in limits {
        library.set(name, setting(lua, 1, move |call, all| limit(call, 1, 1..=max, field(all)))?)?;
    }

    let choices: [(&str, &[&str], Field<usize>); 3] = [
        ("encode_invalid_numbers", &["off", "on", "null"], |all| &mut all.encode_invalid),
        ("decode_invalid_numbers", &["off", "on"], |all| &mut all.decode_invalid),
        ("encode_keep_buffer", &["off", "on"], |all| &mut all.keep_buffer),
    ];
    for (name, names, field) in choices {
        library.set(name, setting(lua, 1, move |call, all| choice(call, names, field(all)))?)?;
    }

    let sparse = |call: &LuaCall, all: &mut JsonSettings| {
        let convert = choice(call, &["off", "on"], &mut all.sparse_convert)?;
        let ratio = limit(call, 2, 0..=i32::MAX, &mut all.sparse_ratio)?;
        Ok((convert, ratio, limit(call, 3, 0..=i32::MAX, &mut all.sparse_safe)?))
    };
    library.set("encode_sparse_array", setting(lua, 3, sparse)?)
}

/// Returns a Lua function that updates settings and returns their current values.
fn setting<R: IntoLuaMulti>(
    lua: &Lua,
    args_max: usize,
    change: impl Fn(&LuaCall, &mut JsonSettings) -> mlua::Result<R> + 'static,
) -> mlua::Result<Function> {
    function(lua, move |call| {
        if call.count() > args_max {
            return Err(call.argument_error(args_max + 1, "found too many arguments"));
        }

        let mut settings = JsonSettings::of(call.lua);
        let current = change(call, &mut settings)?;
        call.lua.set_app_data(settings);
        Ok(current)
    })
}

/// Sets an integer option to argument `at`, unless that is `nil`, and returns the option's current value.
/// As in lua-cjson, the error names argument 1, whatever `at` is.
fn limit(call: &LuaCall, at: usize, range: RangeInclusive<i32>, setting: &mut i32) -> mlua::Result<i32> {
    if !call.value(at).is_nil() {
        let value = call.integer(at)? as i32;
        if !range.contains(&value) {
            let reason = format!("expected integer between {} and {}", range.start(), range.end());
            return Err(call.argument_error(1, reason));
        }
        *setting = value;
    }
    Ok(*setting)
}

/// Sets an enumerated option to the first argument of `call`, unless that is `nil`, and returns the
/// option's current value. The argument is one of `names`, or `false` or `true` for the first two
/// of them.
fn choice(call: &LuaCall, names: &[&str], setting: &mut usize) -> mlua::Result<Value> {
    match call.value(1) {
        Value::Nil => {}
        Value::Boolean(is) => *setting = (*is).into(),
        _ => {
            let name = call.string(1)?;
            let known = names.iter().position(|known| name == *known);
            let reason = || call.argument_error(1, format_args!("invalid option '{}'", name.display()));
            *setting = known.ok_or_else(reason)?;
        }
    }
    match *setting {
        is @ 0..=1 => Ok(Value::Boolean(is == 1)),
        other => call.lua.create_string(names[other]).map(Value::String),
    }
}

fn encode(call: &LuaCall) -> mlua::Result<LuaString> {
    if call.count() != 1 {
        return Err(call.argument_error(1, "expected 1 argument"));
    }

    let settings = JsonSettings::of(call.lua);
    let next = &call.lua.globals().get("next")?;
    let mut encoder = Encoder { call, next, settings, output: call.output(0), open: Vec::new() };

    encoder.value(call.value(1))?;
    while let Some(open) = encoder.open.pop() {
        encoder.item(open)?;
    }
    encoder.output.finish()
}

struct Encoder<'a> {
    call: &'a LuaCall<'a>,
    /// Lua's `next` function, with which the encoder iterates over objects. A Rust iterator would
    /// borrow the table, so it could not be stored beside the table in `open`.
    next: &'a Function,
    settings: JsonSettings,
    output: LuaOutput<'a>,
    open: Vec<OpenTable>,
}

/// A table that is being encoded.
enum OpenTable {
    /// An array with the index of the last item that was written, and its length.
    Array(Table, i32, i32),
    /// An object with the last key that was written, or `nil`.
    Object(Table, Value),
}

impl Encoder<'_> {
    /// Writes a value as JSON. For a table, writes only the opening bracket and pushes the table
    /// onto `open`. [`Self::item`] then writes its items.
    fn value(&mut self, value: &Value) -> mlua::Result<()> {
        match value {
            Value::Nil => self.output.add(b"null"),
            Value::Boolean(is) => self.output.add(if *is { b"true" } else { b"false" }),
            Value::Integer(number) => self.number(*number as f64),
            Value::Number(number) => self.number(*number),
            Value::String(text) => self.string(&text.as_bytes()),
            Value::Table(table) => self.table(table.clone()),
            Value::LightUserData(data) if data.0.is_null() => self.output.add(b"null"),
            other => Err(self.serialise_error(type_name(other), "type not supported")),
        }
    }

    fn serialise_error(&self, kind: &str, reason: &str) -> mlua::Error {
        self.call.error(format_args!("Cannot serialise {kind}: {reason}"))
    }

    fn table(&mut self, table: Table) -> mlua::Result<()> {
        let depth = self.open.len() + 1;
        if depth > DEPTH_MAX.min(self.settings.encode_depth as usize) {
            return Err(self.call.error(format_args!("Cannot serialise, excessive nesting ({depth})")));
        }

        // Check the script's time limit for each table. Iterating over a table that once had
        // millions of items is slow even if it is now empty.
        self.output.steps.check_time()?;

        let length = self.array_length(&table)?;
        if length > 0 {
            self.open.push(OpenTable::Array(table, 0, length));
            self.output.add(b"[")
        } else {
            self.open.push(OpenTable::Object(table, Value::Nil));
            self.output.add(b"{")
        }
    }

    /// Returns the highest index of a Lua table that is encoded as an array. Returns 0 or a
    /// negative number for a table that is encoded as an object.
    fn array_length(&mut self, table: &Table) -> mlua::Result<i32> {
        let mut length = 0;

        // `i32::MIN` and the wrapping arithmetic below reproduce how lua-cjson's `int` variables overflow.
        let mut items = 0_i32;
        for pair in table.pairs::<Value, Value>() {
            self.output.steps.charge(1)?;
            match pair?.0 {
                Value::Integer(key) if key > 0 => {
                    length = i32::try_from(key).map_or(i32::MIN, |key| key.max(length))
                }
                Value::Number(key) if key >= i64::MAX as f64 => length = i32::MIN,
                _ => return Ok(0),
            }
            items = items.wrapping_add(1);
        }

        let JsonSettings { sparse_convert, sparse_ratio, sparse_safe, .. } = self.settings;
        if sparse_ratio == 0 || length <= sparse_safe || length <= items.wrapping_mul(sparse_ratio) {
            return Ok(length);
        }
        if sparse_convert == 1 {
            Ok(0)
        } else {
            Err(self.serialise_error("table", "excessively sparse array"))
        }
    }

    /// Writes the next item of a table and pushes the table back onto `open`. If no item is left,
    /// writes the closing bracket.
    fn item(&mut self, open: OpenTable) -> mlua::Result<()> {
        match open {
            OpenTable::Array(_, last, length) if last == length => self.output.add(b"]"),
            OpenTable::Array(table, last, length) => {
                self.separate(last == 0)?;
                let value: Value = table.raw_get(last + 1)?;
                self.open.push(OpenTable::Array(table, last + 1, length));
                self.value(&value)
            }
            OpenTable::Object(table, last) => {
                let is_first = last.is_nil();
                let (key, value): (Value, Value) = self.next.call((&table, last))?;
                if key.is_nil() {
                    return self.output.add(b"}");
                }

                self.separate(is_first)?;
                self.key(&key)?;
                self.open.push(OpenTable::Object(table, key));
                self.value(&value)
            }
        }
    }

    fn separate(&mut self, is_first: bool) -> mlua::Result<()> {
        if is_first { Ok(()) } else { self.output.add(b",") }
    }

    fn key(&mut self, key: &Value) -> mlua::Result<()> {
        match key {
            Value::String(text) => self.string(&text.as_bytes())?,
            Value::Integer(_) | Value::Number(_) => {
                self.output.add(b"\"")?;
                self.value(key)?;
                self.output.add(b"\"")?;
            }
            other => {
                return Err(self.serialise_error(type_name(other), "table key must be a number or string"));
            }
        }
        self.output.add(b":")
    }

    fn string(&mut self, text: &[u8]) -> mlua::Result<()> {
        let mut rest = text;
        self.output.add(b"\"")?;
        while let Some(at) = rest.iter().position(|byte| matches!(byte, 0..=31 | 127 | b'"' | b'\\' | b'/')) {
            self.output.add(&rest[..at])?;
            match rest[at] {
                8 => self.output.add(b"\\b")?,
                9 => self.output.add(b"\\t")?,
                10 => self.output.add(b"\\n")?,
                12 => self.output.add(b"\\f")?,
                13 => self.output.add(b"\\r")?,
                control @ (..=31 | 127) => self.output.add(format!("\\u{control:04x}").as_bytes())?,
                other => self.output.add(&[b'\\', other])?,
            }
            rest = &rest[at + 1..];
        }
        self.output.add(rest)?;
        self.output.add(b"\"")
    }

    fn number(&mut self, number: f64) -> mlua::Result<()> {
        match self.settings.encode_invalid {
            0 if !number.is_finite() => Err(self.serialise_error("number", "must not be NaN or Inf")),
            2 if !number.is_finite() => self.output.add(b"null"),
            _ if number.is_nan() => self.output.add(b"nan"),
            _ => self.output.add(format_significant(number, self.settings.precision as usize).as_bytes()),
        }
    }
}

/// Formats a number like C's `%.*g`, with `digits` significant digits.
pub(super) fn format_significant(number: f64, digits: usize) -> String {
    if !number.is_finite() {
        return number.to_string();
    }

    let scientific = format!("{number:.*e}", digits - 1);
    let (fraction, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    let without_zeros = |text: &str| {
        if text.contains('.') {
            text.trim_end_matches('0').trim_end_matches('.').to_owned()
        } else {
            text.to_owned()
        }
    };

    if (-4..digits as i32).contains(&exponent) {
        return without_zeros(&format!("{number:.*}", (digits as i32 - 1 - exponent) as usize));
    }
    let sign = if exponent < 0 { '-' } else { '+' };
    format!("{}e{sign}{:02}", without_zeros(fraction), exponent.abs())
}

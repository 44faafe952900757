//! The `cmsgpack` library: MessagePack, with the same results and errors as in Redis (`lua_cmsgpack.c`). The
//! format is specified at <https://github.com/msgpack/msgpack/blob/master/spec.md>.

use mlua::{Lua, LuaString, MultiValue, Table, Value};

use super::library_helpers::{LuaCall, LuaOutput, RESULTS_MAX, WorkCounter, function, to_integer};

/// The maximum nesting depth when packing. As in Redis, deeper tables become `nil`.
const PACK_DEPTH_MAX: usize = 16;
/// The maximum nesting depth when unpacking. In Redis, Lua's stack overflows at about 4,000.
const UNPACK_DEPTH_MAX: usize = 3_000;

/// Returns the library `cmsgpack`.
///
/// # Errors
/// Fails if Lua is out of memory.
pub(super) fn table(lua: &Lua) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    library.set("pack", function(lua, pack)?)?;
    library.set("unpack", function(lua, |call| unpack(call, 0, 0))?)?;
    library.set("unpack_one", function(lua, |call| unpack(call, 1, call.integer_or(2, 0)?))?)?;
    library
        .set("unpack_limit", function(lua, |call| unpack(call, call.integer(2)?, call.integer_or(3, 0)?))?)?;
    library.set("_NAME", "cmsgpack")?;
    library.set("_VERSION", "lua-cmsgpack 0.4.0")?;
    library.set("_COPYRIGHT", "Copyright (C) 2012, Salvatore Sanfilippo")?;
    library.set("_DESCRIPTION", "MessagePack C implementation for Lua")?;
    Ok(library)
}

fn pack(call: &LuaCall) -> mlua::Result<LuaString> {
    if call.count() == 0 {
        return Err(call.argument_error(0, "MessagePack pack needs input."));
    }
    let mut output = call.output(0);
    for value in &call.args {
        pack_value(&mut output, value, 0)?;
    }
    output.finish()
}

/// Writes one value. The type codes are `0xc2` and `0xc3` for booleans, `0xa0` and `0xd9` to `0xdb` for
/// strings of increasing length, and `0xc0` for `nil`, which also replaces what cannot be packed.
fn pack_value(output: &mut LuaOutput, value: &Value, depth: usize) -> mlua::Result<()> {
    match value {
        Value::Boolean(is) => output.add(&[if *is { 0xc3 } else { 0xc2 }]),
        Value::Integer(number) => pack_integer(output, *number),
        Value::Number(number) => pack_number(output, *number),
        Value::String(text) => {
            let text = text.as_bytes();
            match text.len() {
                length @ ..=31 => output.add(&[0xa0 | length as u8])?,
                length @ ..=0xff => pack_head(output, 0xd9, 1, length as i64)?,
                length @ ..=0xffff => pack_head(output, 0xda, 2, length as i64)?,
                length => pack_head(output, 0xdb, 4, length as i64)?,
            }
            output.add(&text)
        }
        Value::Table(table) if depth < PACK_DEPTH_MAX => pack_table(output, table, depth),
        _ => output.add(&[0xc0]),
    }
}

/// Writes a type code followed by `number` in `size` big-endian bytes.
fn pack_head(output: &mut LuaOutput, code: u8, size: usize, number: i64) -> mlua::Result<()> {
    output.add(&[code])?;
    output.add(&number.to_be_bytes()[8 - size..])
}

/// Writes an integer in its shortest form: as the type code itself, or after one of `0xcc` to `0xcf`
/// (unsigned) or `0xd0` to `0xd3` (signed).
fn pack_integer(output: &mut LuaOutput, number: i64) -> mlua::Result<()> {
    match number {
        -32..=127 => output.add(&[number as u8]),
        128..=0xff => pack_head(output, 0xcc, 1, number),
        0x100..=0xffff => pack_head(output, 0xcd, 2, number),
        0x1_0000..=0xffff_ffff => pack_head(output, 0xce, 4, number),
        0x1_0000_0000.. => pack_head(output, 0xcf, 8, number),
        -0x80..-32 => pack_head(output, 0xd0, 1, number),
        -0x8000..-0x80 => pack_head(output, 0xd1, 2, number),
        -0x8000_0000..-0x8000 => pack_head(output, 0xd2, 4, number),
        ..-0x8000_0000 => pack_head(output, 0xd3, 8, number),
    }
}

/// Writes a number in the shortest lossless encoding.
fn pack_number(output: &mut LuaOutput, number: f64) -> mlua::Result<()> {
    let integer = to_integer(number);
    let short = number as f32;
    if integer as f64 == number {
        pack_integer(output, integer)
    } else if f64::from(short) == number {
        pack_head(output, 0xca, 4, short.to_bits().into())
    } else {
        pack_head(output, 0xcb, 8, number.to_bits().cast_signed())
    }
}

/// Writes a table as an array if its keys are the numbers from 1 to its length, and as a map otherwise.
fn pack_table(output: &mut LuaOutput, table: &Table, depth: usize) -> mlua::Result<()> {
    // Iterating over a table that once had millions of items is slow even if it is now empty.
    output.steps.check_time()?;
    let mut count = 0;

    // The greatest key, or `None` once a key is not a positive 32-bit integer.
    let mut greatest = Some(0);
    for pair in table.pairs::<Value, Value>() {
        output.steps.charge(1)?;
        count += 1;
        greatest = match pair?.0 {
            Value::Integer(key @ 1..=0x7fff_ffff) => greatest.map(|greatest| key.max(greatest)),
            _ => None,
        };
    }
    if greatest == Some(count) {
        pack_length(output, count, 0x90, 0xdc)?;
        return (1..=count).try_for_each(|at| pack_value(output, &table.raw_get(at)?, depth + 1));
    }
    pack_length(output, count, 0x80, 0xde)?;
    for pair in table.pairs::<Value, Value>() {
        let (key, value) = pair?;
        pack_value(output, &key, depth + 1)?;
        pack_value(output, &value, depth + 1)?;
    }
    Ok(())
}

/// Writes the length of an array or map, inside the type code `short` if it fits. The code `long` announces
/// a 16-bit length, and the next code a 32-bit length.
fn pack_length(output: &mut LuaOutput, length: i64, short: u8, long: u8) -> mlua::Result<()> {
    match length {
        ..=15 => output.add(&[short | length as u8]),
        16..=0xffff => pack_head(output, long, 2, length),
        _ => pack_head(output, long + 1, 4, length),
    }
}

/// Returns the offset of the next value (-1 at the end), followed by up to `limit` values starting at
/// `offset`. If both are 0, returns all values and no offset.
fn unpack(call: &LuaCall, limit: i64, offset: i64) -> mlua::Result<MultiValue> {
    let text = call.bytes(1)?;
    let (Ok(start), Ok(count_max)) = (usize::try_from(offset), usize::try_from(limit)) else {
        // Redis prints the input length where its message says "limit".
        let offset = offset as i32;
        let length = text.len();
        let reason = format!("Invalid request to unpack with offset of {offset} and limit of {length}.");
        return Err(call.error(reason));
    };
    let Some(rest) = text.get(start..) else {
        let reason = format!("Start offset {} greater than input length {}.", offset as i32, text.len());
        return Err(call.error(reason));
    };

    let unpacks_all = offset == 0 && limit == 0;
    let mut input = PackedInput { call, rest, steps: call.steps() };
    let mut values = Vec::new();
    while !input.rest.is_empty() && (unpacks_all || values.len() < count_max) {
        if values.len() >= RESULTS_MAX {
            let advice = "too many return values at once; use unpack_one or unpack_limit instead.";
            return Err(call.error(format_args!("stack overflow ({advice})")));
        }
        values.push(input.value()?);
    }

    if !unpacks_all {
        let next = if input.rest.is_empty() { -1 } else { (text.len() - input.rest.len()) as i64 };
        values.insert(0, Value::Integer(next));
    }
    Ok(values.into())
}

/// The MessagePack input that has not been unpacked yet.
struct PackedInput<'a> {
    call: &'a LuaCall<'a>,
    rest: &'a [u8],
    /// Counts the work done, to check the script's time limit periodically. 16 bytes count as one step.
    steps: WorkCounter<'a>,
}

/// The header of a packed value.
enum Header {
    /// A complete scalar value.
    Value(Value),
    /// A table with this many values. For a map, the count includes the keys.
    Table { is_map: bool, values: u64 },
}

impl<'a> PackedInput<'a> {
    fn value(&mut self) -> mlua::Result<Value> {
        let mut open = Vec::new();
        loop {
            let value = match self.header()? {
                Header::Value(value) => value,
                Header::Table { values: 0, .. } => Value::Table(self.call.lua.create_table()?),
                Header::Table { is_map, values } if open.len() < UNPACK_DEPTH_MAX => {
                    let key = (!is_map).then_some(Value::Integer(1));
                    open.push(UnfinishedTable { table: self.call.lua.create_table()?, is_map, values, key });
                    continue;
                }
                Header::Table { .. } => {
                    return Err(self.call.error("stack overflow (in function mp_decode_to_lua_array)"));
                }
            };
            if let Some(complete) = add_and_close(&mut open, value)? {
                return Ok(complete);
            }
        }
    }

    fn header(&mut self) -> mlua::Result<Header> {
        let code = self.unsigned(1)? as u8;
        let table =
            |is_map, length| Ok(Header::Table { is_map, values: if is_map { 2 * length } else { length } });

        Ok(Header::Value(match code {
            ..=0x7f => Value::Integer(code.into()),
            0x80..=0x8f => return table(true, u64::from(code & 0xf)),
            0x90..=0x9f => return table(false, u64::from(code & 0xf)),
            0xa0..=0xbf => self.string(u64::from(code & 0x1f))?,
            0xc0 => Value::Nil,
            0xc2 => Value::Boolean(false),
            0xc3 => Value::Boolean(true),
            0xca => Value::Number(f32::from_bits(self.unsigned(4)? as u32).into()),
            0xcb => Value::Number(f64::from_bits(self.unsigned(8)?)),
            // As in Redis, numbers above `i64::MAX` become negative.
            0xcc..=0xcf => Value::Integer(self.unsigned(1 << (code - 0xcc))?.cast_signed()),
            0xd0..=0xd3 => self.signed(1 << (code - 0xd0))?,
            0xd9..=0xdb => {
                let length = self.unsigned(1 << (code - 0xd9))?;
                self.string(length)?
            }
            0xdc..=0xdd => return table(false, self.unsigned(2 << (code - 0xdc))?),
            0xde..=0xdf => return table(true, self.unsigned(2 << (code - 0xde))?),
            0xe0.. => Value::Integer(code.cast_signed().into()),
            _ => return Err(self.call.error("Bad data format in input.")),
        }))
    }

    fn bytes(&mut self, count: u64) -> mlua::Result<&'a [u8]> {
        let parts = usize::try_from(count).ok().and_then(|count| self.rest.split_at_checked(count));
        let (bytes, rest) = parts.ok_or_else(|| self.call.error("Missing bytes in input."))?;
        self.rest = rest;
        self.steps.charge(1 + bytes.len() / 16)?;
        Ok(bytes)
    }

    fn string(&mut self, length: u64) -> mlua::Result<Value> {
        let bytes = self.bytes(length)?;
        self.call.lua.create_string(bytes).map(Value::String)
    }

    fn unsigned(&mut self, size: u64) -> mlua::Result<u64> {
        Ok(self.bytes(size)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    fn signed(&mut self, size: u64) -> mlua::Result<Value> {
        let unused_bits = 64 - 8 * size;
        Ok(Value::Integer((self.unsigned(size)? << unused_bits).cast_signed() >> unused_bits))
    }
}

/// A table that is being unpacked.
struct UnfinishedTable {
    table: Table,
    is_map: bool,
    /// The number of values not yet unpacked.
    values: u64,
    /// The key of the next value. A map unpacks it first.
    key: Option<Value>,
}

impl UnfinishedTable {
    fn add(&mut self, value: Value) -> mlua::Result<()> {
        self.values -= 1;
        match self.key.take() {
            None => self.key = Some(value),
            Some(Value::Nil) => return Err(mlua::Error::runtime("table index is nil")),
            Some(Value::Number(key)) if key.is_nan() => {
                return Err(mlua::Error::runtime("table index is NaN"));
            }
            Some(Value::Integer(at)) if !self.is_map => {
                self.table.raw_set(at, value)?;
                self.key = Some(Value::Integer(at + 1));
            }
            Some(key) => self.table.raw_set(key, value)?,
        }
        Ok(())
    }
}

/// Adds a value to the innermost table, which may complete it and its parents. Returns the outermost value
/// once no table is open.
fn add_and_close(open: &mut Vec<UnfinishedTable>, mut value: Value) -> mlua::Result<Option<Value>> {
    while let Some(mut innermost) = open.pop() {
        innermost.add(value)?;
        if innermost.values > 0 {
            open.push(innermost);
            return Ok(None);
        }
        value = Value::Table(innermost.table);
    }
    Ok(Some(value))
}

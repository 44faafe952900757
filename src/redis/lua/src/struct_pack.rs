//! The `struct` library: packs numbers and strings in C layout, with the same results and errors as in Redis
//! (`lua_struct.c`).
//!
//! A format is a sequence of letters: `b h l i` for signed integers, `B H L T I` for unsigned ones, `f d` for
//! floats, `s` for a NUL-terminated string, `c4` for 4 bytes and `x` for padding. `<` and `>` select the byte
//! order, and `!` the alignment.

use mlua::{Lua, LuaString, MultiValue, Table, Value};

use super::library_helpers::{LuaCall, LuaOutput, RESULTS_MAX, function, number, to_integer, until_nul};

/// The largest size of an integer such as `i4`, as in Redis (`MAXINTSIZE`).
const INTEGER_BYTES_MAX: usize = 32;
/// The alignment selected by `!` without a number.
const ALIGNMENT: usize = 8;

/// Returns the library `struct`.
///
/// # Errors
/// Fails if Lua is out of memory.
pub(super) fn table(lua: &Lua) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    library.set("pack", lua.create_function(pack)?)?;
    library.set("unpack", function(lua, unpack)?)?;
    library.set("size", function(lua, size)?)?;
    Ok(library)
}

fn pack(lua: &Lua, args: MultiValue) -> mlua::Result<LuaString> {
    let mut call = LuaCall { lua, args, caller_level: 1 };
    let format = call.bytes(1)?;
    // Redis pushes a `nil` after the arguments, which affects the error for a missing one.
    call.args.push_back(Value::Nil);
    let mut layout = Layout::new(&call, &format);
    let mut output = call.output(0);
    let mut next = 2;
    while let Some(item) = layout.next(output.len())? {
        output.add(&[0; INTEGER_BYTES_MAX][..item.padding])?;
        if item.pack(&call, next, &mut output)? {
            next += 1;
        }
    }
    output.finish()
}

fn unpack(call: &LuaCall) -> mlua::Result<MultiValue> {
    let format = call.bytes(1)?;
    let data = call.bytes(2)?;
    let offset = call.integer_or(3, 1)?;
    if offset == 0 {
        return Err(call.argument_error(3, "offset must be 1 or greater"));
    }
    // As in C, a negative offset wraps around and is out of range.
    let mut at = offset.wrapping_sub(1) as usize;
    let mut layout = Layout::new(call, &format);
    let mut steps = call.steps();
    let mut values = Vec::new();
    while let Some(item) = layout.next(at)? {
        steps.charge(1)?;
        at = at.saturating_add(item.padding);
        let rest = data.get(at..).filter(|rest| item.size <= rest.len());
        let rest = rest.ok_or_else(|| call.argument_error(2, "data string too short"))?;
        if values.len() >= RESULTS_MAX {
            return Err(call.error("stack overflow (too many results)"));
        }
        at += item.unpack(call, rest, &mut values)?;
    }
    values.push(Value::Integer(at as i64 + 1));
    Ok(values.into())
}

fn size(call: &LuaCall) -> mlua::Result<i64> {
    let format = call.bytes(1)?;
    let mut layout = Layout::new(call, &format);
    let mut steps = call.steps();
    let mut at = 0_usize;
    while let Some(item) = layout.next(at)? {
        steps.charge(1)?;
        match item.letter {
            b's' => return Err(call.argument_error(1, "option 's' has no fixed size")),
            b'c' if item.size == 0 => return Err(call.argument_error(1, "option 'c0' has no fixed size")),
            _ => at = at.saturating_add(item.padding + item.size),
        }
    }
    Ok(at as i64)
}

/// The parser of a format string.
struct Layout<'a> {
    call: &'a LuaCall<'a>,
    rest: &'a [u8],
    alignment: usize,
    is_big_endian: bool,
}

impl<'a> Layout<'a> {
    fn new(call: &'a LuaCall<'a>, format: &'a [u8]) -> Self {
        Self { call, rest: until_nul(format), alignment: 1, is_big_endian: false }
    }

    /// Returns the next item, to be placed at offset `at`.
    fn next(&mut self, at: usize) -> mlua::Result<Option<FormatItem>> {
        let Some((letter, rest)) = self.rest.split_first() else { return Ok(None) };
        self.rest = rest;
        let size = match letter {
            b'b' | b'B' | b'x' => 1,
            b'h' | b'H' => 2,
            b'f' => 4,
            b'l' | b'L' | b'T' | b'd' => 8,
            b'i' | b'I' => self.integer_size()?,
            b'c' => self.number(1)?,
            _ => 0,
        };
        match letter {
            b'<' => self.is_big_endian = false,
            b'>' => self.is_big_endian = true,
            b'!' => self.alignment = self.new_alignment()?,
            // `pack` and `unpack` reject an unknown letter or digit later. `size` ignores it, as in Redis.
            b' ' | b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' => {}
            _ => return Err(invalid_option(self.call, *letter)),
        }
        let padding = if *letter == b'c' { 0 } else { self.padding(at, size) };
        Ok(Some(FormatItem { letter: *letter, size, padding, is_big_endian: self.is_big_endian }))
    }

    /// Returns the padding needed for alignment. Reproduces Redis's bug for sizes that are not a power of
    /// two.
    fn padding(&self, at: usize, size: usize) -> usize {
        match size.min(self.alignment) {
            0 => 0,
            unit => (unit - (at & (unit - 1))) & (unit - 1),
        }
    }

    fn integer_size(&mut self) -> mlua::Result<usize> {
        let size = self.number(4)?;
        if size > INTEGER_BYTES_MAX {
            let reason = format!("integral size {size} is larger than limit of {INTEGER_BYTES_MAX}");
            return Err(self.call.error(reason));
        }
        Ok(size)
    }

    fn new_alignment(&mut self) -> mlua::Result<usize> {
        let alignment = self.number(ALIGNMENT)?;
        let reason = || self.call.error(format_args!("alignment {alignment} is not a power of 2"));
        if alignment.is_power_of_two() { Ok(alignment) } else { Err(reason()) }
    }

    fn number(&mut self, default: usize) -> mlua::Result<usize> {
        let mut number: Option<i32> = None;
        while let Some((digit @ b'0'..=b'9', rest)) = self.rest.split_first() {
            let longer =
                number.unwrap_or(0).checked_mul(10).and_then(|tens| tens.checked_add((digit - b'0').into()));
            number = Some(longer.ok_or_else(|| self.call.error("integral size overflow"))?);
            self.rest = rest;
        }
        Ok(number.map_or(default, |number| number as usize))
    }
}

fn invalid_option(call: &LuaCall, letter: u8) -> mlua::Error {
    call.argument_error(1, format_args!("invalid format option '{}'", char::from(letter)))
}

/// One item of a format.
struct FormatItem {
    letter: u8,
    /// The size in bytes, or 0 if it depends on the value.
    size: usize,
    padding: usize,
    is_big_endian: bool,
}

impl FormatItem {
    /// Packs argument `at`. Returns whether the item consumed it.
    fn pack(&self, call: &LuaCall, at: usize, output: &mut LuaOutput) -> mlua::Result<bool> {
        match self.letter {
            b'b' | b'B' | b'h' | b'H' | b'l' | b'L' | b'T' | b'i' | b'I' => {
                let mut bytes = [0; INTEGER_BYTES_MAX];
                bytes[..8].copy_from_slice(&to_unsigned(call.number(at)?).to_le_bytes());
                self.put_ordered(&mut bytes[..self.size], output)?;
            }
            b'f' => self.put_ordered(&mut (call.number(at)? as f32).to_le_bytes(), output)?,
            b'd' => self.put_ordered(&mut call.number(at)?.to_le_bytes(), output)?,
            b's' => {
                output.add(&call.bytes(at)?)?;
                output.add(&[0])?;
            }
            b'c' => {
                let text = call.bytes(at)?;
                let size = if self.size == 0 { text.len() } else { self.size };
                // Like Redis, the "string too short" error names the next argument's index.
                output
                    .add(text.get(..size).ok_or_else(|| call.argument_error(at + 1, "string too short"))?)?;
            }
            b'x' => return output.add(&[0]).map(|()| false),
            b' ' | b'<' | b'>' | b'!' => return Ok(false),
            letter => return Err(invalid_option(call, letter)),
        }
        Ok(true)
    }

    fn put_ordered(&self, little_endian: &mut [u8], output: &mut LuaOutput) -> mlua::Result<()> {
        if self.is_big_endian {
            little_endian.reverse();
        }
        output.add(little_endian)
    }

    /// Unpacks a value from the start of `data`, which has at least `size` bytes. Returns the number of bytes
    /// consumed.
    fn unpack(&self, call: &LuaCall, data: &[u8], values: &mut Vec<Value>) -> mlua::Result<usize> {
        let string = |text: &[u8]| call.lua.create_string(text).map(Value::String);
        match self.letter {
            b'b' | b'h' | b'l' | b'i' => values.push(Value::Number(self.signed(data) as f64)),
            b'B' | b'H' | b'L' | b'T' | b'I' => values.push(Value::Number(self.unsigned(data) as f64)),
            b'f' => values.push(Value::Number(f32::from_bits(self.unsigned(data) as u32).into())),
            b'd' => values.push(Value::Number(f64::from_bits(self.unsigned(data)))),
            b's' => {
                let end = data.iter().position(|byte| *byte == 0);
                let end = end.ok_or_else(|| call.error("unfinished string in data"))?;
                values.push(string(&data[..end])?);
                return Ok(end + 1);
            }
            b'c' => {
                let size = if self.size == 0 { take_size(call, values)? } else { self.size };
                let text = data.get(..size).ok_or_else(|| call.argument_error(2, "data string too short"))?;
                values.push(string(text)?);
                return Ok(size);
            }
            b'x' | b' ' | b'<' | b'>' | b'!' => {}
            letter => return Err(invalid_option(call, letter)),
        }
        Ok(self.size)
    }

    /// Decodes an unsigned integer from `data`, keeping only its lowest 8 bytes.
    fn unsigned(&self, data: &[u8]) -> u64 {
        let append = |number: u64, byte: &u8| number << 8 | u64::from(*byte);
        let bytes = data.iter().take(self.size);
        if self.is_big_endian { bytes.fold(0, append) } else { bytes.rev().fold(0, append) }
    }

    fn signed(&self, data: &[u8]) -> i64 {
        let number = self.unsigned(data);
        // For more than 8 bytes the shift count wraps, as in C on x86-64.
        let sign = u64::MAX.wrapping_shl((8 * self.size as u32).wrapping_sub(1));
        (if number & sign == 0 { number } else { number | sign }).cast_signed()
    }
}

/// Pops the previous value, which is the size of a `c0` string.
fn take_size(call: &LuaCall, values: &mut Vec<Value>) -> mlua::Result<usize> {
    let size = values.pop().map(|value| number(call.lua, &value)).transpose()?.flatten();
    let size = size.ok_or_else(|| call.error("format 'c0' needs a previous size"))?;
    Ok(to_unsigned(size) as usize)
}

/// Converts a double to an unsigned 64-bit integer as C does on x86-64.
fn to_unsigned(number: f64) -> u64 {
    const HALF: f64 = (1_u64 << 63) as f64;
    if number >= HALF {
        to_integer(number - HALF).cast_unsigned() ^ (1 << 63)
    } else {
        to_integer(number).cast_unsigned()
    }
}

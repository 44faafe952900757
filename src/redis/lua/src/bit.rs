//! The `bit` library: bitwise operations on 32-bit integers.

use mlua::{Lua, Table};

use super::library_helpers::{LuaCall, function};

/// Returns the library `bit`.
///
/// # Errors
/// Fails if Lua is out of memory.
pub(super) fn table(lua: &Lua) -> mlua::Result<Table> {
    type Unary = fn(u32) -> u32;
    type Binary = fn(u32, u32) -> u32;

    let unary: [(&str, Unary); 3] =
        [("tobit", |bits| bits), ("bnot", |bits| !bits), ("bswap", u32::swap_bytes)];
    let folds: [(&str, Binary); 3] = [("band", |a, b| a & b), ("bor", |a, b| a | b), ("bxor", |a, b| a ^ b)];
    let shifts: [(&str, Binary); 5] = [
        ("lshift", |bits, by| bits << by),
        ("rshift", |bits, by| bits >> by),
        ("arshift", |bits, by| (bits.cast_signed() >> by).cast_unsigned()),
        ("rol", u32::rotate_left),
        ("ror", u32::rotate_right),
    ];

    let bit = lua.create_table()?;
    for (name, apply) in unary {
        bit.set(name, function(lua, move |call| Ok(apply(bits(call, 1)?).cast_signed()))?)?;
    }
    for (name, apply) in folds {
        bit.set(name, function(lua, move |call| fold(call, apply))?)?;
    }
    for (name, apply) in shifts {
        let shift = move |call: &LuaCall| Ok(apply(bits(call, 1)?, bits(call, 2)? & 31).cast_signed());
        bit.set(name, function(lua, shift)?)?;
    }
    bit.set("tohex", function(lua, tohex)?)?;

    Ok(bit)
}

/// Returns the lowest 32 bits of a number, which is rounded first.
fn bits(call: &LuaCall, at: usize) -> mlua::Result<u32> {
    // Adding 2^52 + 2^51 moves the integer into the low bits of the mantissa.
    const ALIGN: f64 = 6_755_399_441_055_744.0;
    Ok((call.number(at)? + ALIGN).to_bits() as u32)
}

/// Combines all arguments with `apply`, last to first. The order only affects error reporting.
fn fold(call: &LuaCall, apply: fn(u32, u32) -> u32) -> mlua::Result<i32> {
    let mut result = bits(call, 1)?;
    for at in (2..=call.count()).rev() {
        result = apply(result, bits(call, at)?);
    }
    Ok(result.cast_signed())
}

/// Formats the low digits of a number in hexadecimal. A negative digit count selects upper case.
fn tohex(call: &LuaCall) -> mlua::Result<String> {
    let number = bits(call, 1)?;
    let count = if call.count() < 2 { 8 } else { bits(call, 2)?.cast_signed() };
    let digits = if count < 0 { format!("{number:08X}") } else { format!("{number:08x}") };
    Ok(digits[8 - count.unsigned_abs().min(8) as usize..].to_owned())
}

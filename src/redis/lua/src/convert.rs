//! Conversion between RESP replies and Lua values, following Redis's rules.
//!
//! Lua shares strings and tables, so a small Lua value can expand to a huge reply. Every conversion therefore
//! charges each element to a byte budget before copying it, and checks the time limit.
//!
//! Rust can reference only about 8,000 Lua values at once, so elements are converted one at a time.

use bytes::Bytes;
use mlua::{Lua, Table, Value as LuaValue};
use quorate_state::reply_budget::{ReplyBudget, ReplyTooLarge};

use super::json::format_significant;
use super::vm::check_deadline;
use crate::limits::SCRIPT_DEPTH_MAX;
use quorate_commands::protocol::Value;
use quorate_commands::protocol::encode::{RespVersion, double};

/// The maximum length of a number in a reply, in bytes.
const NUMBER_BYTES_MAX: usize = 24;
/// The number of significant digits needed for a double to round-trip through text.
const EXACT_DIGITS: usize = 17;

/// Converts the arguments of `redis.call` into a command.
///
/// # Errors
/// The error reply for missing, invalid or oversized arguments.
pub(super) fn command_args(
    values: impl Iterator<Item = mlua::Result<LuaValue>>,
) -> Result<Vec<Bytes>, Value> {
    let mut budget = ReplyBudget::default();
    let mut charge = |bytes| {
        budget.charge(bytes).map_err(|too_large| {
            let limit = too_large.limit_bytes;
            Value::err(format_args!(
                "command arguments exceed the limit of {limit} bytes; pass fewer at a time"
            ))
        })
    };

    let mut arguments = Vec::new();
    for value in values {
        let number = match value.map_err(Value::err)? {
            LuaValue::String(text) => {
                let text = text.as_bytes();
                charge(text.len())?;
                arguments.push(Bytes::copy_from_slice(&text));
                continue;
            }
            LuaValue::Integer(number) if number.unsigned_abs() < 10_u64.pow(EXACT_DIGITS as u32) => {
                number.to_string()
            }
            LuaValue::Integer(number) => format_significant(number as f64, EXACT_DIGITS),
            LuaValue::Number(number) if number.is_nan() => {
                if number.is_sign_negative() { "-nan" } else { "nan" }.to_owned()
            }
            LuaValue::Number(number) => format_significant(number, EXACT_DIGITS),
            _ => return Err(Value::err("Lua redis lib command arguments must be strings or integers")),
        };

        charge(number.len())?;
        arguments.push(number.into());
    }

    if arguments.is_empty() {
        return Err(Value::err("Please specify at least one argument for this redis lib call"));
    }
    Ok(arguments)
}

/// Returns a list of strings, or `None` if there are none.
pub(super) fn strings_to_lua(lua: &Lua, strings: &[Bytes]) -> mlua::Result<Option<Table>> {
    if strings.is_empty() {
        return Ok(None);
    }
    let list = lua.create_table_with_capacity(strings.len(), 0)?;
    for (at, string) in strings.iter().enumerate() {
        check_deadline(lua)?;
        list.raw_set(at + 1, lua.create_string(string)?)?;
    }
    Ok(Some(list))
}

/// Converts a command's reply for the script, by the rules of the RESP version that the script has
/// selected.
pub(super) fn to_lua(lua: &Lua, value: &Value, protocol: RespVersion) -> mlua::Result<LuaValue> {
    ReplyToLua { lua, is_resp3: protocol == RespVersion::Resp3, budget: ReplyBudget::default() }.value(value)
}

/// Converts the reply of a command to a Lua value.
struct ReplyToLua<'a> {
    lua: &'a Lua,
    is_resp3: bool,
    budget: ReplyBudget,
}

impl ReplyToLua<'_> {
    fn value(&mut self, value: &Value) -> mlua::Result<LuaValue> {
        let lua = self.lua;
        let is_resp3 = self.is_resp3;
        check_deadline(lua)?;
        self.budget.charge(payload_bytes(value)).map_err(mlua::Error::external)?;

        let tagged = |name: &str, value: LuaValue| {
            let table = lua.create_table()?;
            table.set(name, value)?;
            Ok(LuaValue::Table(table))
        };
        let string = |bytes: &[u8]| lua.create_string(bytes).map(LuaValue::String);

        match value {
            Value::Simple(text) => tagged("ok", string(text.as_bytes())?),
            Value::Status(text) => tagged("ok", string(text.as_bytes())?),
            Value::Error(text) => tagged("err", string(text.as_bytes())?),
            Value::Int(number) => Ok(LuaValue::Number(*number as f64)),
            Value::Bulk(bytes) | Value::Encoded(bytes) => string(bytes),
            Value::Null | Value::NullArray if is_resp3 => Ok(LuaValue::Nil),
            Value::Null | Value::NullArray => Ok(LuaValue::Boolean(false)),
            Value::Bool(is) if is_resp3 => Ok(LuaValue::Boolean(*is)),
            Value::Bool(is) => Ok(LuaValue::Number(f64::from(u8::from(*is)))),
            Value::Double(number) if is_resp3 => tagged("double", LuaValue::Number(*number)),
            Value::Double(number) => string(double(*number).as_bytes()),
            Value::Verbatim(text) => string(text.as_bytes()),

            Value::Set(members) if is_resp3 => {
                let set = lua.create_table()?;
                for member in members {
                    set.set(self.value(member)?, true)?;
                }
                tagged("set", LuaValue::Table(set))
            }
            Value::Array(values) | Value::Set(values) | Value::Push(values) | Value::Several(values) => {
                self.list(values.iter())
            }
            Value::Map(pairs) | Value::Named(pairs) if is_resp3 => {
                let map = lua.create_table()?;
                for (key, value) in pairs {
                    map.set(self.value(key)?, self.value(value)?)?;
                }
                tagged("map", LuaValue::Table(map))
            }
            Value::Pairs(pairs) | Value::Named(pairs) if is_resp3 || matches!(value, Value::Named(_)) => {
                let list = lua.create_table_with_capacity(pairs.len(), 0)?;
                for (at, (first, second)) in pairs.iter().enumerate() {
                    list.raw_set(at + 1, self.list([first, second].into_iter())?)?;
                }
                Ok(LuaValue::Table(list))
            }
            Value::Map(pairs) | Value::Pairs(pairs) | Value::Named(pairs) => {
                self.list(pairs.iter().flat_map(|(key, value)| [key, value]))
            }
        }
    }

    fn list<'v>(&mut self, values: impl Iterator<Item = &'v Value>) -> mlua::Result<LuaValue> {
        let list = self.lua.create_table_with_capacity(values.size_hint().0, 0)?;
        for (at, value) in values.enumerate() {
            list.raw_set(at + 1, self.value(value)?)?;
        }
        Ok(LuaValue::Table(list))
    }
}

/// Converts a script's return value to a reply.
///
/// # Errors
/// If the time limit passes, or with an external `ReplyTooLarge` if the reply exceeds `budget`.
pub(super) fn from_lua(lua: &Lua, value: &LuaValue, budget: ReplyBudget) -> mlua::Result<Value> {
    ResultToReply { lua, budget }.value(value, 0)
}

/// Converts the result of a script to a reply.
struct ResultToReply<'a> {
    lua: &'a Lua,
    budget: ReplyBudget,
}

impl ResultToReply<'_> {
    fn charge(&mut self, bytes: usize) -> mlua::Result<()> {
        check_deadline(self.lua)?;
        self.budget.charge(bytes).map_err(mlua::Error::external)
    }

    fn value(&mut self, value: &LuaValue, depth: usize) -> mlua::Result<Value> {
        let small = match value {
            _ if depth > SCRIPT_DEPTH_MAX => Value::err("reached lua stack limit"),
            LuaValue::String(text) => {
                let text = text.as_bytes();
                self.charge(text.len())?;
                return Ok(Value::Bulk(Bytes::copy_from_slice(&text)));
            }
            LuaValue::Table(table) => return self.table(table, depth),
            LuaValue::Boolean(true) => Value::Int(1),
            LuaValue::Integer(number) => Value::Int(*number),
            // As in C, the fraction is truncated, and an out-of-range number becomes `i64::MIN`.
            LuaValue::Number(number) => match number.trunc() {
                integer if (-(2f64.powi(63))..2f64.powi(63)).contains(&integer) => Value::Int(integer as i64),
                _ => Value::Int(i64::MIN),
            },
            _ => Value::Null,
        };
        self.charge(payload_bytes(&small))?;
        Ok(small)
    }

    /// Converts a table. Unless one of its fields names another type, it is an array that ends before the
    /// first `nil`.
    fn table(&mut self, table: &Table, depth: usize) -> mlua::Result<Value> {
        if let Some(error) = self.text_field(table, "err")? {
            return Ok(Value::Error(error));
        }
        if let Some(status) = self.text_field(table, "ok")? {
            return Ok(Value::Status(status));
        }

        self.charge(0)?;
        match table.raw_get("double")? {
            LuaValue::Number(number) => return Ok(Value::Double(number)),
            LuaValue::Integer(number) => return Ok(Value::Double(number as f64)),
            _ => {}
        }

        if let LuaValue::Table(map) = table.raw_get("map")? {
            let mut pairs = Vec::new();
            for pair in map.pairs::<LuaValue, LuaValue>() {
                let (key, value) = pair?;
                pairs.push((self.value(&key, depth + 1)?, self.value(&value, depth + 1)?));
            }
            // Spare capacity in many small tables would take more memory than was charged.
            pairs.shrink_to_fit();
            return Ok(Value::Map(pairs));
        }

        let mut items = Vec::new();
        if let LuaValue::Table(set) = table.raw_get("set")? {
            for pair in set.pairs::<LuaValue, LuaValue>() {
                items.push(self.value(&pair?.0, depth + 1)?);
            }
            items.shrink_to_fit();
            return Ok(Value::Set(items));
        }

        while let Some(item) = table.raw_get::<Option<LuaValue>>(items.len() + 1)? {
            items.push(self.value(&item, depth + 1)?);
        }
        items.shrink_to_fit();
        Ok(Value::Array(items))
    }

    fn text_field(&mut self, table: &Table, name: &str) -> mlua::Result<Option<String>> {
        let LuaValue::String(text) = table.raw_get(name)? else { return Ok(None) };
        self.charge(text.as_bytes().len())?;
        Ok(Some(text.to_string_lossy()))
    }
}

/// Charges a reply with all its elements. Unlike [`Value::charge`], this also counts arrays and numbers: a
/// script can return millions of empty arrays or doubles.
///
/// # Errors
/// If the reply does not fit.
pub fn charge_reply(budget: &mut ReplyBudget, reply: &Value) -> Result<(), ReplyTooLarge> {
    budget.charge(payload_bytes(reply))?;
    match reply {
        Value::Array(values) | Value::Set(values) | Value::Push(values) | Value::Several(values) => {
            for value in values {
                charge_reply(budget, value)?;
            }
        }
        Value::Map(pairs) | Value::Pairs(pairs) | Value::Named(pairs) => {
            for (key, value) in pairs {
                charge_reply(budget, key)?;
                charge_reply(budget, value)?;
            }
        }
        _ => {}
    }
    Ok(())
}

/// Returns the bytes of a reply without those of its elements.
fn payload_bytes(reply: &Value) -> usize {
    match reply {
        Value::Simple(text) => text.len(),
        Value::Status(text) | Value::Error(text) | Value::Verbatim(text) => text.len(),
        Value::Bulk(bytes) | Value::Encoded(bytes) => bytes.len(),
        Value::Int(_) => size_of::<i64>(),
        Value::Double(_) => NUMBER_BYTES_MAX,
        _ => 0,
    }
}

//! `cjson.decode`: parses JSON like lua-cjson, including its lenient number syntax and its error messages.

use mlua::{Lua, Table, Value};

use super::{DEPTH_MAX, JsonSettings};
use crate::library_helpers::{LuaCall, WorkCounter};

pub(super) fn decode(call: &LuaCall) -> mlua::Result<Value> {
    if call.count() != 1 {
        return Err(call.argument_error(1, "expected 1 argument"));
    }
    let text = call.bytes(1)?;

    // In UTF-16 and UTF-32, one of the first two bytes of a JSON text is 0.
    if let [0, _, ..] | [_, 0, ..] = text[..] {
        return Err(call.error("JSON parser does not support UTF-16 or UTF-32"));
    }
    let settings = JsonSettings::of(call.lua);
    let mut decoder = JsonDecoder { call, text: &text, at: 0, token_at: 0, settings, steps: call.steps() };
    let value = decoder.value()?;
    match decoder.next()? {
        JsonToken::End => Ok(value),
        token => Err(decoder.unexpected("the end", &token)),
    }
}

struct JsonDecoder<'a> {
    call: &'a LuaCall<'a>,
    text: &'a [u8],
    /// The offset of the next unread byte.
    at: usize,
    /// The offset of the last token, or of the error within it.
    token_at: usize,
    settings: JsonSettings,
    /// Counts the work done, to check the script's time limit periodically.
    steps: WorkCounter<'a>,
}

enum JsonToken {
    Value(Value),
    /// One of `{}[]:,`.
    Punctuation(u8),
    End,
    Invalid(&'static str),
}

impl JsonToken {
    /// Returns the token's name in error messages.
    fn name(&self) -> &'static str {
        match self {
            Self::Value(Value::String(_)) => "T_STRING",
            Self::Value(Value::Number(_)) => "T_NUMBER",
            Self::Value(Value::Boolean(_)) => "T_BOOLEAN",
            Self::Value(_) => "T_NULL",
            Self::Punctuation(b'{') => "T_OBJ_BEGIN",
            Self::Punctuation(b'}') => "T_OBJ_END",
            Self::Punctuation(b'[') => "T_ARR_BEGIN",
            Self::Punctuation(b']') => "T_ARR_END",
            Self::Punctuation(b':') => "T_COLON",
            Self::Punctuation(_) => "T_COMMA",
            Self::End => "T_END",
            Self::Invalid(reason) => reason,
        }
    }
}

impl JsonDecoder<'_> {
    fn value(&mut self) -> mlua::Result<Value> {
        // The stack of unfinished tables, each with the key of the value being parsed.
        let mut open = Vec::new();
        let token = self.next()?;
        let mut value = self.innermost(&mut open, token)?;
        while let Some((table, key)) = open.pop() {
            table.raw_set(&key, value)?;
            value = match (self.next()?, key) {
                (JsonToken::Punctuation(b','), key) => {
                    let token = self.next()?;
                    let (key, token) = match key {
                        Value::Integer(at) => (Value::Integer(at + 1), token),
                        _ => (self.key(token)?, self.next()?),
                    };
                    open.push((table, key));
                    self.innermost(&mut open, token)?
                }
                (JsonToken::Punctuation(b']'), Value::Integer(_))
                | (JsonToken::Punctuation(b'}'), Value::String(_)) => Value::Table(table),
                (token, Value::Integer(_)) => return Err(self.unexpected("comma or array end", &token)),
                (token, _) => return Err(self.unexpected("comma or object end", &token)),
            };
        }
        Ok(value)
    }

    /// Opens nested tables until it reaches a complete value, and returns that value.
    fn innermost(&mut self, open: &mut Vec<(Table, Value)>, mut token: JsonToken) -> mlua::Result<Value> {
        loop {
            let mark = match token {
                JsonToken::Value(value) => return Ok(value),
                JsonToken::Punctuation(mark @ (b'{' | b'[')) => mark,
                token => return Err(self.unexpected("value", &token)),
            };

            let depth = open.len() + 1;
            if depth > DEPTH_MAX.min(self.settings.decode_depth as usize) {
                let reason =
                    format!("Found too many nested data structures ({depth}) at character {}", self.at);
                return Err(self.call.error(reason));
            }

            let table = self.call.lua.create_table()?;
            token = self.next()?;
            let key = match (mark, &token) {
                (b'{', JsonToken::Punctuation(b'}')) | (b'[', JsonToken::Punctuation(b']')) => {
                    return Ok(Value::Table(table));
                }
                (b'[', _) => Value::Integer(1),
                _ => {
                    let key = self.key(token)?;
                    token = self.next()?;
                    key
                }
            };
            open.push((table, key));
        }
    }

    /// Returns `token` as an object key, and consumes the following colon.
    fn key(&mut self, token: JsonToken) -> mlua::Result<Value> {
        let JsonToken::Value(key @ Value::String(_)) = token else {
            return Err(self.unexpected("object key string", &token));
        };
        match self.next()? {
            JsonToken::Punctuation(b':') => Ok(key),
            token => Err(self.unexpected("colon", &token)),
        }
    }

    fn unexpected(&self, expected: &str, token: &JsonToken) -> mlua::Error {
        let found = token.name();
        let at = self.token_at + 1;
        self.call.error(format_args!("Expected {expected} but found {found} at character {at}"))
    }

    fn next(&mut self) -> mlua::Result<JsonToken> {
        while let Some(b' ' | b'\t' | b'\n' | b'\r') = self.text.get(self.at) {
            self.at += 1;
            self.steps.charge(1)?;
        }
        self.token_at = self.at;
        let rest = &self.text[self.at..];
        let (token, length) = match rest {
            // As in C, a NUL byte ends the input.
            [] | [0, ..] => (JsonToken::End, 0),
            [mark @ (b'{' | b'}' | b'[' | b']' | b':' | b','), ..] => (JsonToken::Punctuation(*mark), 1),
            [b'"', ..] => return self.string(),
            [b't', b'r', b'u', b'e', ..] => (JsonToken::Value(Value::Boolean(true)), 4),
            [b'f', b'a', b'l', b's', b'e', ..] => (JsonToken::Value(Value::Boolean(false)), 5),
            [b'n', b'u', b'l', b'l', ..] => (JsonToken::Value(Value::NULL), 4),
            _ => self.number(rest)?,
        };
        self.at += length;
        self.steps.charge(1 + length)?;
        Ok(token)
    }

    /// Parses the number at the start of `rest`, and returns it with its length.
    fn number(&self, rest: &[u8]) -> mlua::Result<(JsonToken, usize)> {
        let is_number = matches!(rest, [b'-' | b'0'..=b'9', ..]);

        // The setting is 1 (`on`) if numbers that JSON does not allow are accepted.
        let is_read = if is_lenient(rest) { self.settings.decode_invalid == 1 } else { is_number };
        let number = if is_read { leading_number(self.call.lua, rest)? } else { None };
        Ok(match number {
            Some((number, length)) => (JsonToken::Value(Value::Number(number)), length),
            None if is_read || is_number => (JsonToken::Invalid("invalid number"), 0),
            None => (JsonToken::Invalid("invalid token"), 0),
        })
    }

    fn string(&mut self) -> mlua::Result<JsonToken> {
        let mut text = self.call.output(0);
        self.at += 1;
        loop {
            let rest = &self.text[self.at..];
            let plain = rest.iter().position(|byte| matches!(byte, b'"' | b'\\' | 0)).unwrap_or(rest.len());
            text.add(&rest[..plain])?;
            self.at += plain;
            let escaped = match rest.get(plain) {
                Some(b'"') => {
                    self.at += 1;
                    return text.finish().map(|text| JsonToken::Value(Value::String(text)));
                }
                Some(b'\\') => self.escaped(),
                _ => Err("unexpected end of string"),
            };
            match escaped {
                Ok(char) => text.add(char.encode_utf8(&mut [0; 4]).as_bytes())?,
                Err(reason) => {
                    self.token_at = self.at;
                    return Ok(JsonToken::Invalid(reason));
                }
            }
        }
    }

    fn escaped(&mut self) -> Result<char, &'static str> {
        let char = match self.text.get(self.at + 1) {
            Some(char @ (b'"' | b'\\' | b'/')) => char::from(*char),
            Some(b'b') => '\x08',
            Some(b'f') => '\x0c',
            Some(b'n') => '\n',
            Some(b'r') => '\r',
            Some(b't') => '\t',
            Some(b'u') => return self.unicode().ok_or("invalid unicode escape code"),
            _ => return Err("invalid escape code"),
        };
        self.at += 2;
        Ok(char)
    }

    /// Consumes `\uXXXX` (6 bytes), or two of them if they are a UTF-16 surrogate pair.
    fn unicode(&mut self) -> Option<char> {
        let append = |unit: u32, digit: &u8| Some(unit << 4 | char::from(*digit).to_digit(16)?);
        let unit = |at: usize| self.text.get(at..at + 4)?.iter().try_fold(0, append);
        let first = unit(self.at + 2)?;
        let (char, length) = match char::from_u32(first) {
            Some(char) => (char, 6),
            None => {
                let second = unit(self.at + 8)?;
                if !self.text[self.at + 6..].starts_with(b"\\u") {
                    return None;
                }
                (char::decode_utf16([first as u16, second as u16]).next()?.ok()?, 12)
            }
        };
        self.at += length;
        Some(char)
    }
}

/// Returns whether `text` starts with a number that `strtod` accepts but JSON does not.
fn is_lenient(text: &[u8]) -> bool {
    match text.strip_prefix(b"-").unwrap_or(text) {
        [b'+', ..] => text[0] == b'+',
        [b'0', b'x' | b'X' | b'0'..=b'9', ..] => true,
        digits => NON_FINITE.iter().any(|(word, _)| starts_with_ignore_case(digits, word)),
    }
}

/// The non-finite numbers that `strtod` accepts.
const NON_FINITE: [(&str, f64); 3] = [("infinity", f64::INFINITY), ("inf", f64::INFINITY), ("nan", f64::NAN)];

fn starts_with_ignore_case(text: &[u8], word: &str) -> bool {
    text.get(..word.len()).is_some_and(|front| front.eq_ignore_ascii_case(word.as_bytes()))
}

/// Parses the number at the start of `text` like C's `strtod`, and returns it with its length.
fn leading_number(lua: &Lua, text: &[u8]) -> mlua::Result<Option<(f64, usize)>> {
    let sign = usize::from(matches!(text, [b'+' | b'-', ..]));
    let digits = &text[sign..];
    if let Some((word, value)) = NON_FINITE.iter().find(|(word, _)| starts_with_ignore_case(digits, word)) {
        let value = if text[0] == b'-' { -value } else { *value };
        return Ok(Some((value, sign + word.len())));
    }
    if let [b'0', b'x' | b'X', hexadecimal @ ..] = digits {
        let length = length_of_number(hexadecimal, u8::is_ascii_hexdigit, b'p');
        if length > 0 {
            // Lua's number coercion calls `strtod`.
            let length = sign + 2 + length;
            let value = lua.coerce_number(Value::String(lua.create_string(&text[..length])?))?;
            return Ok(value.map(|value| (value, length)));
        }
    }
    let length = sign + length_of_number(digits, u8::is_ascii_digit, b'e');
    let value = std::str::from_utf8(&text[..length]).ok().and_then(|number| number.parse().ok());
    Ok(value.map(|value| (value, length)))
}

/// Returns the length of a number without its sign. It is 0 if there are no digits.
fn length_of_number(text: &[u8], is_digit: fn(&u8) -> bool, exponent: u8) -> usize {
    let digits =
        |at: usize, is_digit: fn(&u8) -> bool| text[at..].iter().take_while(|byte| is_digit(byte)).count();
    let integer_digits = digits(0, is_digit);
    let mut end = integer_digits;
    if text.get(integer_digits) == Some(&b'.') {
        end += 1 + digits(integer_digits + 1, is_digit);
    }
    if integer_digits == 0 && end <= 1 {
        return 0;
    }
    if text.get(end).is_some_and(|byte| byte.to_ascii_lowercase() == exponent) {
        let start = end + 1 + usize::from(matches!(text.get(end + 1), Some(b'+' | b'-')));
        let length = digits(start, u8::is_ascii_digit);
        if length > 0 {
            end = start + length;
        }
    }
    end
}

//! `string.find`, `match`, `gmatch` and `gsub`, with the results and the errors of Lua 5.1 (its `lstrlib.c`).
//!
//! Lua runs its own versions as one instruction, however long they take, so nothing could stop them. These
//! count their steps. A match keeps the places to which it may have to go back in a list, not on the stack of
//! the thread, which a long pattern could exhaust.

use std::cell::Cell;

use mlua::{Function, Lua, LuaString, MultiValue, Table, Value};

use super::calls::{LuaCall, LuaOutput, Steps, function, raise, type_name, until_nul};
use super::spend;

/// The most parts of a text that a pattern captures.
const CAPTURES_MAX: usize = 32;
/// The most places to which a match may have to go back. Lua 5.1 has no limit, and crashes at some 100,000.
const RETRIES_MAX: usize = 10_000;
/// The characters that make a pattern more than plain text.
const SPECIALS: &[u8] = b"^$*+?.([%-";

/// Makes the function `gmatch` out of one that finds the next match. The iterator is a Lua function because
/// Rust can hold few Lua values at once, and scripts leave many iterators to the garbage collector.
const GMATCH: &str = "
local step = ...
return function(text, pattern)
  local at = 0
  local function pass(after, ...)
    at = after
    return ...
  end
  return function() return pass(step(text, pattern, at)) end
end";

/// Returns one value of a function, because `pcall` has no room on the stack for many.
const CALL: &str = "return function(call, ...) return (call(...)) end";
/// Looks up a key in a table whose metamethods may run code of the script.
const INDEX: &str = "return function(table, key) return table[key] end";

/// Replaces the functions of the library `string` that take patterns.
///
/// # Errors
/// Fails if Lua is out of memory.
pub(super) fn install(lua: &Lua, string: &Table) -> mlua::Result<()> {
    string.set("find", function(lua, |call| search(call, true))?)?;
    string.set("match", function(lua, |call| search(call, false))?)?;
    let step = lua.create_function(|lua, args| next_match(&LuaCall { lua, args, caller: 2 }))?;
    let iterate: Function = lua.load(GMATCH).set_name("=gmatch").call(step)?;
    let gmatch = function(lua, move |call| iterate.call::<Function>((call.string(1)?, call.string(2)?)))?;
    string.set("gmatch", &gmatch)?;
    // Its name in Lua 5.0.
    string.set("gfind", gmatch)?;
    let call = lua.load(CALL).set_name("=gsub").eval()?;
    let index = lua.load(INDEX).set_name("=gsub").eval()?;
    let callbacks = Callbacks { pcall: lua.globals().get("pcall")?, call, index, held: Cell::new(0) };
    string.set("gsub", function(lua, move |call| gsub(call, &callbacks))?)
}

/// `string.find` and `string.match`.
fn search(call: &LuaCall, is_find: bool) -> mlua::Result<MultiValue> {
    let (text, pattern) = (call.bytes(1)?, call.bytes(2)?);
    let start = start(call.integer_or(3, 1)?, text.len());
    let (is_exact, mut steps) = (!matches!(call.value(4), Value::Nil | Value::Boolean(false)), call.steps());
    if is_find && (is_exact || is_plain(&mut steps, until_nul(&pattern))?) {
        let found = find_plain(&mut steps, &text, &pattern, start)?;
        return Ok(found.map_or_else(|| vec![Value::Nil], |at| positions(at, at + pattern.len())).into());
    }
    let (pattern, is_anchored) = anchored(&pattern);
    let mut matcher = Matcher::new(call, &text, pattern);
    for at in start..=text.len() {
        if let Some(end) = matcher.end_of_match(at)? {
            let mut values = if is_find { positions(at, end) } else { Vec::new() };
            values.extend(matcher.values((!is_find).then_some((at, end)))?);
            return Ok(values.into());
        }
        if is_anchored {
            break;
        }
    }
    Ok(vec![Value::Nil].into())
}

/// Returns where a search begins. Scripts count from 1, or from -1 at the end.
fn start(init: i64, length: usize) -> usize {
    match usize::try_from(init) {
        Ok(init) => init.saturating_sub(1).min(length),
        Err(_) => length.saturating_sub(init.unsigned_abs() as usize),
    }
}

/// Returns the two numbers that tell a script where a part of the text is.
fn positions(start: usize, end: usize) -> Vec<Value> {
    vec![Value::Integer(start as i64 + 1), Value::Integer(end as i64)]
}

/// Returns a pattern without the `^` in front, and whether that was there.
fn anchored(pattern: &[u8]) -> (&[u8], bool) {
    let pattern = until_nul(pattern);
    pattern.strip_prefix(b"^").map_or((pattern, false), |rest| (rest, true))
}

/// Returns whether a pattern stands for itself.
fn is_plain(steps: &mut Steps, pattern: &[u8]) -> mlua::Result<bool> {
    for part in pattern.chunks(1000) {
        steps.take(part.len())?;
        if part.iter().any(|byte| SPECIALS.contains(byte)) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn find_plain(steps: &mut Steps, text: &[u8], plain: &[u8], start: usize) -> mlua::Result<Option<usize>> {
    let Some(first) = plain.first() else { return Ok(Some(start)) };
    let mut at = start;
    while at + plain.len() <= text.len() {
        let ahead = text[at..].iter().take(1000).position(|byte| byte == first);
        let passed = ahead.unwrap_or(1000);
        at += passed;
        steps.take(1 + passed)?;
        if ahead.is_some() {
            steps.take(plain.len() / 16)?;
            if text[at..].starts_with(plain) {
                return Ok(Some(at));
            }
            at += 1;
        }
    }
    Ok(None)
}

/// Finds the next match for `gmatch`. Returns where the one after it may begin, and the captures.
fn next_match(call: &LuaCall) -> mlua::Result<MultiValue> {
    let (text, pattern, start) = (call.bytes(1)?, call.bytes(2)?, call.integer(3)?);
    let mut matcher = Matcher::new(call, &text, until_nul(&pattern));
    for at in start as usize..=text.len() {
        if let Some(end) = matcher.end_of_match(at)? {
            // An empty match must not be found again.
            let after = Value::Integer(end.max(at + 1) as i64);
            return Ok(std::iter::once(after).chain(matcher.values(Some((at, end)))?).collect());
        }
    }
    Ok(vec![Value::Integer(start)].into())
}

/// What `gsub` needs in order to call functions of the script.
struct Callbacks {
    /// Lua's `pcall`. It keeps the value that a function raises, which `mlua` turns into text.
    pcall: Function,
    call: Function,
    index: Function,
    /// The bytes in the unfinished results of the calls of `gsub` that are under way.
    held: Cell<usize>,
}

/// `string.gsub`. Returns the new text, and the number of matches that were replaced.
fn gsub(call: &LuaCall, callbacks: &Callbacks) -> mlua::Result<(LuaString, i32)> {
    let (text, pattern) = (call.bytes(1)?, call.bytes(2)?);
    let count_max = call.integer_or(4, text.len() as i64 + 1)? as i32;
    if !matches!(type_name(call.value(3)), "number" | "string" | "table" | "function") {
        return Err(call.refuse(3, "string/function/table expected"));
    }
    let (pattern, is_anchored) = anchored(&pattern);
    let mut matcher = Matcher::new(call, &text, pattern);
    let mut output = call.output(callbacks.held.get());
    let (mut at, mut copied, mut count) = (0, 0, 0);
    while count < count_max {
        let end = matcher.end_of_match(at)?;
        if let Some(end) = end {
            count += 1;
            output.add(&text[copied..at])?;
            matcher.replace((at, end), &mut output, callbacks)?;
            copied = end;
        }
        at = end.filter(|end| *end > at).unwrap_or(at + 1);
        if is_anchored || at > text.len() {
            break;
        }
    }
    output.add(&text[copied..])?;
    Ok((output.finish()?, count))
}

/// A part of the text that a pattern captures.
#[derive(Clone, Copy)]
struct Capture {
    start: usize,
    extent: Extent,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Extent {
    /// The match has not come to the closing parenthesis.
    Open,
    /// `()`, which captures where it is.
    Position,
    EndsAt(usize),
}

/// A place in the text and one in the pattern, from which a match goes on.
type Place = (usize, usize);

/// What to do when the rest of the pattern does not match.
enum Retry {
    /// Forget the last capture.
    Uncapture,
    /// Open a capture again.
    Reopen(usize),
    /// Go on from here.
    From(Place),
    /// Let the item before `rest` take one byte less, but not less than up to `least`.
    Shorter { least: usize, at: usize, rest: usize },
    /// Let an item take one byte more.
    Longer { at: usize, item: usize, end: usize },
}

/// Matches one pattern at places of one text.
struct Matcher<'a> {
    call: &'a LuaCall<'a>,
    text: &'a [u8],
    pattern: &'a [u8],
    captures: Vec<Capture>,
    retries: Vec<Retry>,
    steps: Steps<'a>,
}

impl<'a> Matcher<'a> {
    fn new(call: &'a LuaCall<'a>, text: &'a [u8], pattern: &'a [u8]) -> Self {
        Self { call, text, pattern, captures: Vec::new(), retries: Vec::new(), steps: call.steps() }
    }

    /// Returns where the match ends that begins at `start`, if there is one.
    fn end_of_match(&mut self, start: usize) -> mlua::Result<Option<usize>> {
        self.captures.clear();
        self.retries.clear();
        let mut place = Some((start, 0));
        while let Some((at, item)) = place {
            self.steps.take(1)?;
            place = match &self.pattern[item..] {
                [] => return Ok(Some(at)),
                [b'$'] if at == self.text.len() => return Ok(Some(at)),
                [b'$'] => None,
                [b'(', b')', ..] => self.capture(at, Extent::Position, item + 2)?,
                [b'(', ..] => self.capture(at, Extent::Open, item + 1)?,
                [b')', ..] => self.close(at, item + 1)?,
                [b'%', b'b', ends @ ..] => self.balanced(at, ends)?.map(|end| (end, item + 4)),
                [b'%', b'f', ..] => self.frontier(at, item + 2)?,
                [b'%', digit @ b'0'..=b'9', ..] => {
                    self.captured_again(at, *digit)?.map(|end| (end, item + 2))
                }
                _ => self.repeated(at, item)?,
            };
            if place.is_none() {
                place = self.retry()?;
            }
        }
        Ok(None)
    }

    /// Returns the place of the last choice, with the next possibility.
    fn retry(&mut self) -> mlua::Result<Option<Place>> {
        while let Some(retry) = self.retries.pop() {
            match retry {
                Retry::Uncapture => drop(self.captures.pop()),
                Retry::Reopen(level) => self.captures[level].extent = Extent::Open,
                Retry::From(place) => return Ok(Some(place)),
                Retry::Shorter { least, at, rest } => {
                    if at - 1 > least {
                        self.retries.push(Retry::Shorter { least, at: at - 1, rest });
                    }
                    return Ok(Some((at - 1, rest)));
                }
                Retry::Longer { at, item, end } if self.fits(at, item, end)? => {
                    self.retries.push(Retry::Longer { at: at + 1, item, end });
                    return Ok(Some((at + 1, end + 1)));
                }
                Retry::Longer { .. } => {}
            }
        }
        Ok(None)
    }

    fn remember(&mut self, retry: Retry) -> mlua::Result<()> {
        if self.retries.len() >= RETRIES_MAX {
            return Err(self.call.fail("pattern too complex"));
        }
        self.retries.push(retry);
        Ok(())
    }

    fn capture(&mut self, at: usize, extent: Extent, rest: usize) -> mlua::Result<Option<Place>> {
        if self.captures.len() >= CAPTURES_MAX {
            return Err(self.call.fail("too many captures"));
        }
        self.captures.push(Capture { start: at, extent });
        self.remember(Retry::Uncapture)?;
        Ok(Some((at, rest)))
    }

    fn close(&mut self, at: usize, rest: usize) -> mlua::Result<Option<Place>> {
        let level = self.captures.iter().rposition(|capture| capture.extent == Extent::Open);
        let level = level.ok_or_else(|| self.call.fail("invalid pattern capture"))?;
        self.captures[level].extent = Extent::EndsAt(at);
        self.remember(Retry::Reopen(level))?;
        Ok(Some((at, rest)))
    }

    /// `%bxy`: a text from `x` to the `y` that belongs to it.
    fn balanced(&mut self, at: usize, ends: &[u8]) -> mlua::Result<Option<usize>> {
        let [open, close, ..] = ends else { return Err(self.call.fail("unbalanced pattern")) };
        if self.text.get(at) != Some(open) {
            return Ok(None);
        }
        let mut depth = 1;
        for (end, byte) in self.text.iter().enumerate().skip(at + 1) {
            self.steps.take(1)?;
            if byte == close {
                depth -= 1;
                if depth == 0 {
                    return Ok(Some(end + 1));
                }
            } else if byte == open {
                depth += 1;
            }
        }
        Ok(None)
    }

    /// `%f[set]`: a place between a byte that is not in the set and one that is. A zero byte stands for both
    /// ends of the text.
    fn frontier(&mut self, at: usize, item: usize) -> mlua::Result<Option<Place>> {
        if self.pattern.get(item) != Some(&b'[') {
            return Err(self.call.fail("missing '[' after '%f' in pattern"));
        }
        let end = self.end_of_item(item)?;
        self.steps.take(end - item)?;
        let set = &self.pattern[item + 1..end - 1];
        let before = at.checked_sub(1).map_or(0, |before| self.text[before]);
        let after = self.text.get(at).copied().unwrap_or(0);
        Ok((!is_in_set(before, set) && is_in_set(after, set)).then_some((at, end)))
    }

    /// `%1`: the text of a capture once more.
    fn captured_again(&mut self, at: usize, digit: u8) -> mlua::Result<Option<usize>> {
        let capture = digit.checked_sub(b'1').and_then(|level| self.captures.get(usize::from(level)));
        match capture {
            None | Some(Capture { extent: Extent::Open, .. }) => Err(self.call.fail("invalid capture index")),
            Some(Capture { extent: Extent::Position, .. }) => Ok(None),
            Some(Capture { start, extent: Extent::EndsAt(end) }) => {
                let captured = &self.text[*start..*end];
                self.steps.take(captured.len() / 16)?;
                Ok(self.text[at..].starts_with(captured).then_some(at + captured.len()))
            }
        }
    }

    /// Matches an item that stands for one byte, and the sign behind it that says how often.
    fn repeated(&mut self, at: usize, item: usize) -> mlua::Result<Option<Place>> {
        let end = self.end_of_item(item)?;
        let fits = self.fits(at, item, end)?;
        match self.pattern.get(end) {
            Some(b'?') if fits => {
                self.remember(Retry::From((at, end + 1)))?;
                Ok(Some((at + 1, end + 1)))
            }
            Some(b'?') => Ok(Some((at, end + 1))),
            Some(b'+') if fits => self.longest(at + 1, item, end),
            Some(b'+') => Ok(None),
            Some(b'*') => self.longest(at, item, end),
            Some(b'-') => {
                self.remember(Retry::Longer { at, item, end })?;
                Ok(Some((at, end + 1)))
            }
            _ => Ok(fits.then_some((at + 1, end))),
        }
    }

    fn longest(&mut self, least: usize, item: usize, end: usize) -> mlua::Result<Option<Place>> {
        let mut at = least;
        while self.fits(at, item, end)? {
            at += 1;
        }
        if at > least {
            self.remember(Retry::Shorter { least, at, rest: end + 1 })?;
        }
        Ok(Some((at, end + 1)))
    }

    /// Returns whether the byte at `at` is one that the item stands for.
    fn fits(&mut self, at: usize, item: usize, end: usize) -> mlua::Result<bool> {
        self.steps.take(end - item)?;
        let Some(byte) = self.text.get(at) else { return Ok(false) };
        Ok(match &self.pattern[item..end] {
            [b'.'] => true,
            [b'%', class] => is_in_class(*byte, *class),
            [b'[', set @ .., b']'] => is_in_set(*byte, set),
            literal => literal == [*byte],
        })
    }

    /// Returns where an item that stands for one byte ends.
    fn end_of_item(&self, item: usize) -> mlua::Result<usize> {
        match self.pattern[item..] {
            [b'%'] => Err(self.call.fail("malformed pattern (ends with '%')")),
            [b'%', ..] => Ok(item + 2),
            [b'[', ..] => self.end_of_set(item + 1),
            _ => Ok(item + 1),
        }
    }

    fn end_of_set(&self, start: usize) -> mlua::Result<usize> {
        // A `]` in front belongs to the set.
        let mut at = start + usize::from(self.pattern.get(start) == Some(&b'^'));
        loop {
            at += match self.pattern.get(at) {
                None => return Err(self.call.fail("malformed pattern (missing ']')")),
                Some(b'%') => 2,
                Some(_) => 1,
            };
            if self.pattern.get(at) == Some(&b']') {
                return Ok(at + 1);
            }
        }
    }

    /// Returns the captures as values for the script. Without captures, `whole` is the only one.
    fn values(&self, whole: Option<Place>) -> mlua::Result<Vec<Value>> {
        let count = self.captures.len().max(whole.is_some().into());
        (0..count).map(|level| self.value(level, whole.unwrap_or_default())).collect()
    }

    fn value(&self, level: usize, whole: Place) -> mlua::Result<Value> {
        let (start, end) = match self.captures.get(level) {
            Some(Capture { start, extent: Extent::EndsAt(end) }) => (*start, *end),
            Some(Capture { start, extent: Extent::Position }) => {
                return Ok(Value::Integer(*start as i64 + 1));
            }
            Some(Capture { extent: Extent::Open, .. }) => return Err(self.call.fail("unfinished capture")),
            None if level == 0 => whole,
            None => return Err(self.call.fail("invalid capture index")),
        };
        self.call.lua.create_string(&self.text[start..end]).map(Value::String)
    }

    /// Writes what `gsub` puts in the place of a match.
    fn replace(&self, whole: Place, output: &mut LuaOutput, callbacks: &Callbacks) -> mlua::Result<()> {
        let value = match self.call.value(3) {
            Value::Table(table) if table.metatable().is_none() => table.raw_get(self.value(0, whole)?)?,
            table @ Value::Table(_) => {
                let args = vec![table.clone(), self.value(0, whole)?];
                callbacks.call(self.call.lua, &callbacks.index, args, output.len())?
            }
            Value::Function(function) => {
                callbacks.call(self.call.lua, function, self.values(Some(whole))?, output.len())?
            }
            _ => return self.expand(whole, output),
        };
        match value {
            Value::Nil | Value::Boolean(false) => output.add(&self.text[whole.0..whole.1]),
            value => self.write(&value, output),
        }
    }

    /// Writes the text that replaces a match, with its captures in the place of `%1` and so on.
    fn expand(&self, whole: Place, output: &mut LuaOutput) -> mlua::Result<()> {
        let template = self.call.bytes(3)?;
        let mut rest = &template[..];
        while let Some(at) = rest.iter().position(|byte| *byte == b'%') {
            output.add(&rest[..at])?;
            match rest.get(at + 1) {
                Some(b'0') => output.add(&self.text[whole.0..whole.1])?,
                Some(digit @ b'1'..=b'9') => {
                    let value = self.value(usize::from(digit - b'1'), whole)?;
                    self.write(&value, output)?;
                }
                // Lua takes the zero byte behind its string for the character behind a last `%`.
                other => output.add(&[other.copied().unwrap_or(0)])?,
            }
            rest = rest.get(at + 2..).unwrap_or_default();
        }
        output.add(rest)
    }

    /// Writes a string or a number.
    fn write(&self, value: &Value, output: &mut LuaOutput) -> mlua::Result<()> {
        match self.call.lua.coerce_string(value.clone())? {
            Some(text) => output.add(&text.as_bytes()),
            None => Err(self.call.fail(format_args!("invalid replacement value (a {})", type_name(value)))),
        }
    }
}

impl Callbacks {
    /// Calls a function of the script. `output_bytes` is what this call of `gsub` has built.
    fn call(
        &self,
        lua: &Lua,
        function: &Function,
        args: Vec<Value>,
        output_bytes: usize,
    ) -> mlua::Result<Value> {
        // The arguments may be long captures, and the function may be one that counts no instructions.
        spend(lua)?;
        let args =
            [&self.call, function].map(|function| Value::Function(function.clone())).into_iter().chain(args);
        let held = self.held.replace(self.held.get() + output_bytes);
        let result = self.pcall.call::<(bool, Value)>(args.collect::<MultiValue>());
        self.held.set(held);
        match result? {
            (true, value) => Ok(value),
            (false, value) => Err(raise(lua, value)),
        }
    }
}

fn is_in_set(byte: u8, set: &[u8]) -> bool {
    let (mut set, is_inverted) = set.strip_prefix(b"^").map_or((set, false), |rest| (rest, true));
    loop {
        let (fits, rest) = match set {
            [] => return is_inverted,
            [b'%', class, rest @ ..] => (is_in_class(byte, *class), rest),
            [first, b'-', last, rest @ ..] => ((*first..=*last).contains(&byte), rest),
            [literal, rest @ ..] => (*literal == byte, rest),
        };
        if fits {
            return !is_inverted;
        }
        set = rest;
    }
}

/// Returns whether a byte is in the class that a letter stands for. The letter in upper case stands for all
/// other bytes, and any other character for itself.
fn is_in_class(byte: u8, class: u8) -> bool {
    let is_in = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return byte == class,
    };
    is_in == class.is_ascii_lowercase()
}

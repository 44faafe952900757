//! `string.find`, `match`, `gmatch` and `gsub`, with the same results and errors as in Lua 5.1 (`lstrlib.c`).
//!
//! Lua's own versions run as one instruction, so the time limit could not interrupt them. These versions
//! count their steps. Backtracking points are kept on the heap, because a long pattern could overflow the
//! thread's stack.

use std::cell::Cell;

use mlua::{Function, Lua, LuaString, MultiValue, Table, Value};

use super::library_helpers::{LuaCall, LuaOutput, WorkCounter, function, raise, type_name, until_nul};
use super::vm::check_deadline;

/// The maximum number of captures in a pattern, as in Lua (`LUA_MAXCAPTURES`).
const CAPTURES_MAX: usize = 32;
/// The maximum number of backtracking points. Lua 5.1 has no limit, and crashes at about 100,000.
const BACKTRACK_POINTS_MAX: usize = 10_000;
/// A pattern without any of these bytes is a literal string.
const SPECIALS: &[u8] = b"^$*+?.([%-";

/// Builds `gmatch` from a function that finds the next match. The iterator is a Lua function because Rust can
/// reference only a few thousand Lua values at once, and scripts leave many iterators to the garbage
/// collector.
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

/// Truncates a function's results to one, because many would overflow the stack of `pcall`.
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

    // Level 2 skips the iterator in `GMATCH`, so that errors name the line of the script.
    let step = lua.create_function(|lua, args| next_match(&LuaCall { lua, args, caller_level: 2 }))?;
    let iterate: Function = lua.load(GMATCH).set_name("=gmatch").call(step)?;
    let gmatch = function(lua, move |call| iterate.call::<Function>((call.string(1)?, call.string(2)?)))?;
    string.set("gmatch", &gmatch)?;
    // `gfind` is the Lua 5.0 name of `gmatch`.
    string.set("gfind", gmatch)?;
    let call = lua.load(CALL).set_name("=gsub").eval()?;
    let index = lua.load(INDEX).set_name("=gsub").eval()?;
    let callbacks =
        Callbacks { pcall: lua.globals().get("pcall")?, call, index, pending_bytes: Cell::new(0) };
    string.set("gsub", function(lua, move |call| gsub(call, &callbacks))?)
}

/// `string.find` and `string.match`.
fn search(call: &LuaCall, is_find: bool) -> mlua::Result<MultiValue> {
    let text = call.bytes(1)?;
    let pattern = call.bytes(2)?;
    let start = start(call.integer_or(3, 1)?, text.len());
    let is_exact = !matches!(call.value(4), Value::Nil | Value::Boolean(false));
    let mut steps = call.steps();
    if is_find && (is_exact || is_literal(&mut steps, until_nul(&pattern))?) {
        let found = find_literal(&mut steps, &text, &pattern, start)?;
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

/// Converts a Lua start index (1-based, or negative from the end) to a byte offset.
fn start(init: i64, length: usize) -> usize {
    match usize::try_from(init) {
        Ok(init) => init.saturating_sub(1).min(length),
        Err(_) => length.saturating_sub(init.unsigned_abs() as usize),
    }
}

/// Converts a byte range to Lua's 1-based inclusive indexes.
fn positions(start: usize, end: usize) -> Vec<Value> {
    vec![Value::Integer(start as i64 + 1), Value::Integer(end as i64)]
}

/// Strips a leading `^` from a pattern, and returns whether it had one.
fn anchored(pattern: &[u8]) -> (&[u8], bool) {
    let pattern = until_nul(pattern);
    pattern.strip_prefix(b"^").map_or((pattern, false), |rest| (rest, true))
}

fn is_literal(steps: &mut WorkCounter, pattern: &[u8]) -> mlua::Result<bool> {
    for chunk in pattern.chunks(1000) {
        steps.charge(chunk.len())?;
        if chunk.iter().any(|byte| SPECIALS.contains(byte)) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn find_literal(
    steps: &mut WorkCounter,
    text: &[u8],
    needle: &[u8],
    start: usize,
) -> mlua::Result<Option<usize>> {
    let Some(first) = needle.first() else { return Ok(Some(start)) };
    let mut at = start;
    while at + needle.len() <= text.len() {
        // Search 1,000 bytes at a time, so that the time limit is checked in between.
        let ahead = text[at..].iter().take(1000).position(|byte| byte == first);
        let passed = ahead.unwrap_or(1000);
        at += passed;
        steps.charge(1 + passed)?;
        if ahead.is_some() {
            steps.charge(needle.len() / 16)?;
            if text[at..].starts_with(needle) {
                return Ok(Some(at));
            }
            at += 1;
        }
    }
    Ok(None)
}

/// Finds the next match for `gmatch`. Returns where the one after it may begin, and the captures. Without a
/// match there are no captures, which ends the script's loop.
fn next_match(call: &LuaCall) -> mlua::Result<MultiValue> {
    let text = call.bytes(1)?;
    let pattern = call.bytes(2)?;
    let start = call.integer(3)?;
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

/// The state that `gsub` needs to call the script's functions.
struct Callbacks {
    /// Lua's `pcall`. It preserves the value that a function raises, which `mlua` would convert to a string.
    pcall: Function,
    /// The compiled `CALL`.
    call: Function,
    /// The compiled `INDEX`.
    index: Function,
    /// The total size of the unfinished results of the enclosing `gsub` calls.
    pending_bytes: Cell<usize>,
}

/// `string.gsub`. Returns the new text, and the number of matches that were replaced.
fn gsub(call: &LuaCall, callbacks: &Callbacks) -> mlua::Result<(LuaString, i32)> {
    let text = call.bytes(1)?;
    let pattern = call.bytes(2)?;
    let count_max = call.integer_or(4, text.len() as i64 + 1)? as i32;
    if !matches!(type_name(call.value(3)), "number" | "string" | "table" | "function") {
        return Err(call.argument_error(3, "string/function/table expected"));
    }

    let (pattern, is_anchored) = anchored(&pattern);
    let mut matcher = Matcher::new(call, &text, pattern);
    let mut output = call.output(callbacks.pending_bytes.get());
    let mut at = 0;
    let mut copied = 0;
    let mut count = 0;

    while count < count_max {
        let end = matcher.end_of_match(at)?;
        if let Some(end) = end {
            count += 1;
            output.add(&text[copied..at])?;
            matcher.replace((at, end), &mut output, callbacks)?;
            copied = end;
        }

        // Advance by one byte if there was no match or an empty one, so that the loop ends.
        at = end.filter(|end| *end > at).unwrap_or(at + 1);
        if is_anchored || at > text.len() {
            break;
        }
    }

    output.add(&text[copied..])?;
    Ok((output.finish()?, count))
}

/// A pattern capture: a substring, a position (`()`), or a capture that is still open.
#[derive(Clone, Copy)]
struct Capture {
    start: usize,
    extent: Extent,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Extent {
    /// The capture's closing parenthesis has not been reached yet.
    Open,
    /// `()`, a position capture.
    Position,
    EndsAt(usize),
}

/// A pair of offsets: into the text and the pattern for a match state, or start and end for a complete match.
type Offsets = (usize, usize);

/// A backtracking point: what to do when the rest of the pattern fails to match.
enum Backtrack {
    // `Uncapture` removes the last capture, and `Reopen` marks the one with this index as open again.
    Uncapture,
    Reopen(usize),
    /// Resume matching at these offsets into the text and the pattern.
    From(Offsets),
    /// Make the greedy item before `rest` match one byte less, down to offset `least`.
    Shorter {
        least: usize,
        at: usize,
        rest: usize,
    },
    /// Make a lazy item match one more byte.
    Longer {
        at: usize,
        item: usize,
        end: usize,
    },
}

/// A backtracking matcher for one pattern and one text. In its methods, `at` is an offset into the text.
/// `item`, `end` and `rest`, as arguments, are offsets into the pattern: of the current item (such as `%a`
/// or `[a-z]`), of its end, and of what is matched next. `level` is the index of a capture.
struct Matcher<'a> {
    call: &'a LuaCall<'a>,
    text: &'a [u8],
    pattern: &'a [u8],
    captures: Vec<Capture>,
    backtrack_stack: Vec<Backtrack>,
    steps: WorkCounter<'a>,
}

impl<'a> Matcher<'a> {
    fn new(call: &'a LuaCall<'a>, text: &'a [u8], pattern: &'a [u8]) -> Self {
        Self { call, text, pattern, captures: Vec::new(), backtrack_stack: Vec::new(), steps: call.steps() }
    }

    /// Matches at offset `start`, and returns the end of the match.
    fn end_of_match(&mut self, start: usize) -> mlua::Result<Option<usize>> {
        self.captures.clear();
        self.backtrack_stack.clear();
        let mut state = Some((start, 0));
        while let Some((at, item)) = state {
            self.steps.charge(1)?;
            state = match &self.pattern[item..] {
                [] => return Ok(Some(at)),
                [b'$'] if at == self.text.len() => return Ok(Some(at)),
                [b'$'] => None,
                [b'(', b')', ..] => self.capture(at, Extent::Position, item + 2)?,
                [b'(', ..] => self.capture(at, Extent::Open, item + 1)?,
                [b')', ..] => self.close(at, item + 1)?,
                [b'%', b'b', ends @ ..] => self.balanced(at, ends)?.map(|end| (end, item + 4)),
                [b'%', b'f', ..] => self.frontier(at, item + 2)?,
                [b'%', digit @ b'0'..=b'9', ..] => {
                    self.back_reference(at, *digit)?.map(|end| (end, item + 2))
                }
                _ => self.repeated(at, item)?,
            };
            if state.is_none() {
                state = self.backtrack()?;
            }
        }
        Ok(None)
    }

    /// Backtracks to the most recent choice with an untried alternative, and returns its state.
    fn backtrack(&mut self) -> mlua::Result<Option<Offsets>> {
        while let Some(point) = self.backtrack_stack.pop() {
            match point {
                Backtrack::Uncapture => drop(self.captures.pop()),
                Backtrack::Reopen(level) => self.captures[level].extent = Extent::Open,
                Backtrack::From(state) => return Ok(Some(state)),
                Backtrack::Shorter { least, at, rest } => {
                    if at - 1 > least {
                        self.backtrack_stack.push(Backtrack::Shorter { least, at: at - 1, rest });
                    }
                    return Ok(Some((at - 1, rest)));
                }
                Backtrack::Longer { at, item, end } if self.item_matches(at, item, end)? => {
                    self.backtrack_stack.push(Backtrack::Longer { at: at + 1, item, end });
                    return Ok(Some((at + 1, end + 1)));
                }
                Backtrack::Longer { .. } => {}
            }
        }
        Ok(None)
    }

    fn push_backtrack(&mut self, point: Backtrack) -> mlua::Result<()> {
        if self.backtrack_stack.len() >= BACKTRACK_POINTS_MAX {
            return Err(self.call.error("pattern too complex"));
        }
        self.backtrack_stack.push(point);
        Ok(())
    }

    fn capture(&mut self, at: usize, extent: Extent, rest: usize) -> mlua::Result<Option<Offsets>> {
        if self.captures.len() >= CAPTURES_MAX {
            return Err(self.call.error("too many captures"));
        }
        self.captures.push(Capture { start: at, extent });
        self.push_backtrack(Backtrack::Uncapture)?;
        Ok(Some((at, rest)))
    }

    fn close(&mut self, at: usize, rest: usize) -> mlua::Result<Option<Offsets>> {
        let level = self.captures.iter().rposition(|capture| capture.extent == Extent::Open);
        let level = level.ok_or_else(|| self.call.error("invalid pattern capture"))?;
        self.captures[level].extent = Extent::EndsAt(at);
        self.push_backtrack(Backtrack::Reopen(level))?;
        Ok(Some((at, rest)))
    }

    /// `%bxy`: a balanced substring from `x` to the matching `y`.
    fn balanced(&mut self, at: usize, ends: &[u8]) -> mlua::Result<Option<usize>> {
        let [open, close, ..] = ends else { return Err(self.call.error("unbalanced pattern")) };
        if self.text.get(at) != Some(open) {
            return Ok(None);
        }
        let mut depth = 1;
        for (end, byte) in self.text.iter().enumerate().skip(at + 1) {
            self.steps.charge(1)?;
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

    /// `%f[set]`. Both ends of the text count as NUL.
    fn frontier(&mut self, at: usize, item: usize) -> mlua::Result<Option<Offsets>> {
        if self.pattern.get(item) != Some(&b'[') {
            return Err(self.call.error("missing '[' after '%f' in pattern"));
        }
        let end = self.end_of_item(item)?;
        self.steps.charge(end - item)?;
        let set = &self.pattern[item + 1..end - 1];
        let before = at.checked_sub(1).map_or(0, |before| self.text[before]);
        let after = self.text.get(at).copied().unwrap_or(0);
        Ok((!is_in_set(before, set) && is_in_set(after, set)).then_some((at, end)))
    }

    /// `%1`: a back-reference to a capture.
    fn back_reference(&mut self, at: usize, digit: u8) -> mlua::Result<Option<usize>> {
        let capture = digit.checked_sub(b'1').and_then(|level| self.captures.get(usize::from(level)));
        match capture {
            None | Some(Capture { extent: Extent::Open, .. }) => {
                Err(self.call.error("invalid capture index"))
            }
            Some(Capture { extent: Extent::Position, .. }) => Ok(None),
            Some(Capture { start, extent: Extent::EndsAt(end) }) => {
                let captured = &self.text[*start..*end];
                self.steps.charge(captured.len() / 16)?;
                Ok(self.text[at..].starts_with(captured).then_some(at + captured.len()))
            }
        }
    }

    /// Matches a single-byte item and its optional quantifier.
    fn repeated(&mut self, at: usize, item: usize) -> mlua::Result<Option<Offsets>> {
        let end = self.end_of_item(item)?;
        let fits = self.item_matches(at, item, end)?;
        match self.pattern.get(end) {
            Some(b'?') if fits => {
                self.push_backtrack(Backtrack::From((at, end + 1)))?;
                Ok(Some((at + 1, end + 1)))
            }
            Some(b'?') => Ok(Some((at, end + 1))),
            Some(b'+') if fits => self.longest(at + 1, item, end),
            Some(b'+') => Ok(None),
            Some(b'*') => self.longest(at, item, end),
            Some(b'-') => {
                self.push_backtrack(Backtrack::Longer { at, item, end })?;
                Ok(Some((at, end + 1)))
            }
            _ => Ok(fits.then_some((at + 1, end))),
        }
    }

    fn longest(&mut self, least: usize, item: usize, end: usize) -> mlua::Result<Option<Offsets>> {
        let mut at = least;
        while self.item_matches(at, item, end)? {
            at += 1;
        }
        if at > least {
            self.push_backtrack(Backtrack::Shorter { least, at, rest: end + 1 })?;
        }
        Ok(Some((at, end + 1)))
    }

    fn item_matches(&mut self, at: usize, item: usize, end: usize) -> mlua::Result<bool> {
        self.steps.charge(end - item)?;
        let Some(byte) = self.text.get(at) else { return Ok(false) };
        Ok(match &self.pattern[item..end] {
            [b'.'] => true,
            [b'%', class] => is_in_class(*byte, *class),
            [b'[', set @ .., b']'] => is_in_set(*byte, set),
            literal => literal == [*byte],
        })
    }

    fn end_of_item(&self, item: usize) -> mlua::Result<usize> {
        match self.pattern[item..] {
            [b'%'] => Err(self.call.error("malformed pattern (ends with '%')")),
            [b'%', ..] => Ok(item + 2),
            [b'[', ..] => self.end_of_set(item + 1),
            _ => Ok(item + 1),
        }
    }

    fn end_of_set(&self, start: usize) -> mlua::Result<usize> {
        // A leading `]` is a member of the set.
        let mut at = start + usize::from(self.pattern.get(start) == Some(&b'^'));
        loop {
            at += match self.pattern.get(at) {
                None => return Err(self.call.error("malformed pattern (missing ']')")),
                Some(b'%') => 2,
                Some(_) => 1,
            };
            if self.pattern.get(at) == Some(&b']') {
                return Ok(at + 1);
            }
        }
    }

    /// Returns the captures as Lua values. Without captures, returns `full_match` if given.
    fn values(&self, full_match: Option<Offsets>) -> mlua::Result<Vec<Value>> {
        let count = self.captures.len().max(full_match.is_some().into());
        (0..count).map(|level| self.value(level, full_match.unwrap_or_default())).collect()
    }

    fn value(&self, level: usize, full_match: Offsets) -> mlua::Result<Value> {
        let (start, end) = match self.captures.get(level) {
            Some(Capture { start, extent: Extent::EndsAt(end) }) => (*start, *end),
            Some(Capture { start, extent: Extent::Position }) => {
                return Ok(Value::Integer(*start as i64 + 1));
            }
            Some(Capture { extent: Extent::Open, .. }) => return Err(self.call.error("unfinished capture")),
            None if level == 0 => full_match,
            None => return Err(self.call.error("invalid capture index")),
        };
        self.call.lua.create_string(&self.text[start..end]).map(Value::String)
    }

    fn replace(
        &self,
        full_match: Offsets,
        output: &mut LuaOutput,
        callbacks: &Callbacks,
    ) -> mlua::Result<()> {
        let value = match self.call.value(3) {
            Value::Table(table) if table.metatable().is_none() => {
                table.raw_get(self.value(0, full_match)?)?
            }
            table @ Value::Table(_) => {
                let args = vec![table.clone(), self.value(0, full_match)?];
                callbacks.call(self.call.lua, &callbacks.index, args, output.len())?
            }
            Value::Function(function) => {
                callbacks.call(self.call.lua, function, self.values(Some(full_match))?, output.len())?
            }
            _ => return self.expand(full_match, output),
        };
        match value {
            Value::Nil | Value::Boolean(false) => output.add(&self.text[full_match.0..full_match.1]),
            value => self.write(&value, output),
        }
    }

    fn expand(&self, full_match: Offsets, output: &mut LuaOutput) -> mlua::Result<()> {
        let template = self.call.bytes(3)?;
        let mut rest = &template[..];
        while let Some(at) = rest.iter().position(|byte| *byte == b'%') {
            output.add(&rest[..at])?;
            match rest.get(at + 1) {
                Some(b'0') => output.add(&self.text[full_match.0..full_match.1])?,
                Some(digit @ b'1'..=b'9') => {
                    let value = self.value(usize::from(digit - b'1'), full_match)?;
                    self.write(&value, output)?;
                }
                // After a trailing `%`, Lua reads the string's NUL terminator.
                other => output.add(&[other.copied().unwrap_or(0)])?,
            }
            rest = rest.get(at + 2..).unwrap_or_default();
        }
        output.add(rest)
    }

    fn write(&self, value: &Value, output: &mut LuaOutput) -> mlua::Result<()> {
        match self.call.lua.coerce_string(value.clone())? {
            Some(text) => output.add(&text.as_bytes()),
            None => Err(self.call.error(format_args!("invalid replacement value (a {})", type_name(value)))),
        }
    }
}

impl Callbacks {
    /// Calls a script's function for `gsub`. `output_bytes` is the size of the output so far.
    fn call(
        &self,
        lua: &Lua,
        function: &Function,
        args: Vec<Value>,
        output_bytes: usize,
    ) -> mlua::Result<Value> {
        // Captures may be long, and a C function does not trigger the instruction hook.
        check_deadline(lua)?;
        let args =
            [&self.call, function].map(|function| Value::Function(function.clone())).into_iter().chain(args);
        let pending_bytes = self.pending_bytes.replace(self.pending_bytes.get() + output_bytes);
        let result = self.pcall.call::<(bool, Value)>(args.collect::<MultiValue>());
        self.pending_bytes.set(pending_bytes);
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

/// Returns whether `byte` is in a Lua pattern class such as `%a`. An upper-case class is the complement, and
/// any other character matches itself.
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

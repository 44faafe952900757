//! What the libraries share: how a function takes its arguments, how it fails, and what bounds its work and its
//! output.
//!
//! Arguments are converted, and refused in the same words, as by the functions `luaL_check…` of Lua 5.1.

use std::ffi::CStr;
use std::fmt::{self, Display};

use mlua::{BorrowedBytes, Error, Function, IntoLuaMulti, Lua, LuaString, MultiValue, Value};

use super::spend;

/// The steps that a function takes between two calls of [`spend`].
const STEPS_MAX: u64 = 1000;
/// The longest text that a function builds outside of Lua, where the memory limit of Lua does not count.
const OUTPUT_BYTES_MAX: usize = 64 << 20;
/// The most bytes of caught errors that may wait for the garbage collector.
const CAUGHT_ERROR_BYTES_MAX: usize = 16 << 20;

/// The most values that a function returns. Lua has room for 8,000 on its stack.
pub(super) const RESULTS_MAX: usize = 7_000;

/// Returns a function for scripts.
///
/// # Errors
/// Fails if Lua is out of memory.
pub(super) fn function<R: IntoLuaMulti>(
    lua: &Lua,
    body: impl Fn(&LuaCall) -> mlua::Result<R> + 'static,
) -> mlua::Result<Function> {
    lua.create_function(move |lua, args| body(&LuaCall { lua, args, caller: 1 }))
}

/// A call of a function by a script.
pub(super) struct LuaCall<'a> {
    pub(super) lua: &'a Lua,
    pub(super) args: MultiValue,
    /// How far up the stack the function is that errors name as their place.
    pub(super) caller: usize,
}

impl<'a> LuaCall<'a> {
    /// Returns the number of arguments.
    pub(super) fn count(&self) -> usize {
        self.args.len()
    }

    /// Returns an argument, or `nil` if it is not there. The first one has the number 1.
    pub(super) fn value(&self, at: usize) -> &Value {
        self.args.get(at - 1).unwrap_or(&Value::Nil)
    }

    /// Returns a string, or the text of a number.
    ///
    /// # Errors
    /// Fails if the argument is neither.
    pub(super) fn string(&self, at: usize) -> mlua::Result<LuaString> {
        match self.value(at) {
            Value::String(text) => Ok(text.clone()),
            number @ (Value::Integer(_) | Value::Number(_)) => {
                self.lua.coerce_string(number.clone())?.ok_or_else(|| self.refuse_type(at, "string"))
            }
            _ => Err(self.refuse_type(at, "string")),
        }
    }

    /// Returns the bytes of what [`LuaCall::string`] returns.
    ///
    /// # Errors
    /// Fails as that does.
    pub(super) fn bytes(&self, at: usize) -> mlua::Result<BorrowedBytes> {
        match self.value(at) {
            // The usual case, without another reference to the string.
            Value::String(text) => Ok(text.as_bytes()),
            _ => Ok(self.string(at)?.as_bytes()),
        }
    }

    /// Returns a number, or the number that a string stands for.
    ///
    /// # Errors
    /// Fails if the argument is neither.
    pub(super) fn number(&self, at: usize) -> mlua::Result<f64> {
        number(self.lua, self.value(at))?.ok_or_else(|| self.refuse_type(at, "number"))
    }

    /// Returns a number without its fraction.
    ///
    /// # Errors
    /// Fails if the argument is not a number.
    pub(super) fn integer(&self, at: usize) -> mlua::Result<i64> {
        self.number(at).map(to_integer)
    }

    /// Returns the same as [`LuaCall::integer`], or `default` if there is no argument or `nil`.
    ///
    /// # Errors
    /// Fails if the argument is something else.
    pub(super) fn integer_or(&self, at: usize, default: i64) -> mlua::Result<i64> {
        if self.value(at).is_nil() { Ok(default) } else { self.integer(at) }
    }

    /// Returns the error of a function, with the place in the script that called it.
    pub(super) fn fail(&self, why: impl Display) -> Error {
        let place = self.lua.inspect_stack(self.caller, |frame| {
            let (source, line) = (frame.source().short_src?, frame.current_line()?);
            Some(format!("{source}:{line}: "))
        });
        Error::RuntimeError(format!("{}{why}", place.flatten().unwrap_or_default()))
    }

    /// Returns the error for an argument of the wrong kind.
    pub(super) fn refuse(&self, at: usize, why: impl Display) -> Error {
        let names = self.lua.inspect_stack(0, |frame| {
            let names = frame.names();
            (names.name.map(|name| name.into_owned()), names.name_what == Some("method"))
        });
        let (name, is_method) = names.unwrap_or_default();
        let name = name.as_deref().unwrap_or("?");
        // In `text:find(…)`, the first argument is `text`.
        match at.saturating_sub(is_method.into()) {
            0 if is_method => self.fail(format_args!("calling '{name}' on bad self ({why})")),
            at => self.fail(format_args!("bad argument #{at} to '{name}' ({why})")),
        }
    }

    /// Returns the error for an argument that is not of the `expected` type.
    pub(super) fn refuse_type(&self, at: usize, expected: &str) -> Error {
        let given = if at > self.count() { "no value" } else { type_name(self.value(at)) };
        self.refuse(at, format_args!("{expected} expected, got {given}"))
    }

    /// Returns a counter for the work of this call.
    pub(super) fn steps(&self) -> Steps<'a> {
        Steps { lua: self.lua, taken: 0 }
    }

    /// Returns an empty text. `held` is how many bytes the callers of this function have built already.
    pub(super) fn output(&self, held: usize) -> LuaOutput<'_> {
        let bytes_max = OUTPUT_BYTES_MAX.saturating_sub(held);
        LuaOutput { call: self, bytes: Vec::new(), bytes_max, steps: self.steps() }
    }
}

/// Returns the number that a value is or stands for, if any.
pub(super) fn number(lua: &Lua, value: &Value) -> mlua::Result<Option<f64>> {
    match value {
        Value::Integer(number) => Ok(Some(*number as f64)),
        Value::Number(number) => Ok(Some(*number)),
        Value::String(_) => {
            // The string may have millions of digits.
            spend(lua)?;
            lua.coerce_number(value.clone())
        }
        _ => Ok(None),
    }
}

/// Returns a text up to its first zero byte, where a string ends for C.
pub(super) fn until_nul(text: &[u8]) -> &[u8] {
    CStr::from_bytes_until_nul(text).map_or(text, CStr::to_bytes)
}

/// Converts a number as C does on x86-64: a number that does not fit becomes the smallest integer.
pub(super) fn to_integer(number: f64) -> i64 {
    if number < -(i64::MIN as f64) { number as i64 } else { i64::MIN }
}

/// Returns Lua's name for the type of a value.
pub(super) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::LightUserData(_) | Value::Error(_) => "userdata",
        value => value.type_name(),
    }
}

/// The work of a function that Lua does not see, in steps of about a byte.
pub(super) struct Steps<'a> {
    lua: &'a Lua,
    taken: u64,
}

impl Steps<'_> {
    /// Counts work.
    ///
    /// # Errors
    /// Fails if the time of the script is over.
    pub(super) fn take(&mut self, steps: usize) -> mlua::Result<()> {
        self.taken += steps as u64;
        if self.taken < STEPS_MAX { Ok(()) } else { self.check_time() }
    }

    /// Checks the time limit now, after work of unknown size.
    ///
    /// # Errors
    /// Fails if the time of the script is over.
    pub(super) fn check_time(&mut self) -> mlua::Result<()> {
        self.taken = 0;
        spend(self.lua)
    }
}

/// A text that a function builds.
pub(super) struct LuaOutput<'a> {
    call: &'a LuaCall<'a>,
    bytes: Vec<u8>,
    bytes_max: usize,
    /// Counts the bytes, and other work for the text.
    pub(super) steps: Steps<'a>,
}

impl LuaOutput<'_> {
    /// Appends bytes.
    ///
    /// # Errors
    /// Fails if the text gets too long, or if the time of the script is over.
    pub(super) fn add(&mut self, bytes: &[u8]) -> mlua::Result<()> {
        if bytes.len() > self.bytes_max - self.bytes.len() {
            return Err(self.call.fail(format_args!("result is longer than {OUTPUT_BYTES_MAX} bytes")));
        }
        self.bytes.extend_from_slice(bytes);
        // Copying is quick.
        self.steps.take(1 + bytes.len() / 16)
    }

    /// Returns the number of bytes.
    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the text as a Lua string.
    ///
    /// # Errors
    /// Fails if Lua is out of memory.
    pub(super) fn finish(self) -> mlua::Result<LuaString> {
        self.call.lua.create_string(&self.bytes)
    }
}

/// The value that a script raised in a function that Rust called for it. Lua has it as application data while
/// the error goes through Rust: Lua frees errors late, and Rust can hold few Lua values.
struct Raised(Value);

/// The error that stands for [`Raised`].
#[derive(Debug)]
struct RaisedByScript;

impl Display for RaisedByScript {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("a function of the script failed")
    }
}

impl std::error::Error for RaisedByScript {}

/// Returns the error by which a function raises again what a script raised.
pub(super) fn raise(lua: &Lua, value: Value) -> Error {
    match value {
        Value::Error(error) => *error,
        value => {
            lua.set_app_data(Raised(value));
            Error::external(RaisedByScript)
        }
    }
}

/// Returns what a script has to see of a value that it caught. Errors of Rust functions are objects of
/// `mlua`, but scripts expect text, or the value that they raised themselves.
///
/// # Errors
/// Fails if Lua is out of memory.
pub(crate) fn raised(lua: &Lua, value: Value) -> mlua::Result<Value> {
    let Value::Error(error) = value else { return Ok(value) };
    let (mut cause, mut traceback_bytes) = (&*error, 0);
    while let Error::CallbackError { cause: inner, traceback } = cause {
        cause = inner;
        traceback_bytes += traceback.len();
    }
    let text = match cause {
        Error::RuntimeError(text) => text.clone(),
        other => other.to_string(),
    };
    collect_caught_errors(lua, traceback_bytes + text.len())?;
    if error.downcast_ref::<RaisedByScript>().is_some() {
        return Ok(lua.remove_app_data::<Raised>().map_or(Value::Nil, |raised| raised.0));
    }
    lua.create_string(text).map(Value::String)
}

/// The bytes of the errors that scripts caught since the last forced garbage collection.
struct CaughtErrorBytes(usize);

/// Counts a caught error, and frees the earlier ones if they are large. Their texts are outside of Lua's allocator, so
/// they neither count towards its limit nor trigger its garbage collector.
fn collect_caught_errors(lua: &Lua, bytes: usize) -> mlua::Result<()> {
    let mut total = bytes + lua.app_data_ref::<CaughtErrorBytes>().map_or(0, |caught| caught.0);
    if total > CAUGHT_ERROR_BYTES_MAX {
        lua.gc_collect()?;
        total = 0;
    }
    lua.set_app_data(CaughtErrorBytes(total));
    Ok(())
}

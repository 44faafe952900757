//! Helpers shared by the Lua libraries: argument conversion, errors, and limits on time and output size.
//!
//! Arguments are converted like Lua 5.1's `luaL_check…` functions do, with the same error messages.

use std::ffi::CStr;
use std::fmt::{self, Display};

use mlua::{BorrowedBytes, Error, Function, IntoLuaMulti, Lua, LuaString, MultiValue, Value};

use super::vm::check_deadline;

/// The number of work steps between two calls of [`check_deadline`].
const STEPS_MAX: u64 = 1000;
/// The longest string that a function may build outside Lua, where Lua's memory limit does not apply.
const OUTPUT_BYTES_MAX: usize = 64 << 20;
/// The maximum total size of caught errors that await garbage collection.
const CAUGHT_ERROR_BYTES_MAX: usize = 16 << 20;

/// The maximum number of values that a function returns. Lua's stack has 8,000 slots.
pub(super) const RESULTS_MAX: usize = 7_000;

/// Wraps `body` as a Lua function.
///
/// # Errors
/// Fails if Lua is out of memory.
pub(super) fn function<R: IntoLuaMulti>(
    lua: &Lua,
    body: impl Fn(&LuaCall) -> mlua::Result<R> + 'static,
) -> mlua::Result<Function> {
    lua.create_function(move |lua, args| body(&LuaCall { lua, args, caller_level: 1 }))
}

/// A script's call of a library function.
pub(super) struct LuaCall<'a> {
    pub(super) lua: &'a Lua,
    pub(super) args: MultiValue,
    /// The Lua stack level whose source location appears in error messages.
    pub(super) caller_level: usize,
}

impl<'a> LuaCall<'a> {
    pub(super) fn count(&self) -> usize {
        self.args.len()
    }

    /// Returns the argument at the 1-based index `at`, or `nil` if it is missing.
    pub(super) fn value(&self, at: usize) -> &Value {
        self.args.get(at - 1).unwrap_or(&Value::Nil)
    }

    /// Returns argument `at` as a string, converting a number to text.
    ///
    /// # Errors
    /// Fails if the argument is neither a string nor a number.
    pub(super) fn string(&self, at: usize) -> mlua::Result<LuaString> {
        match self.value(at) {
            Value::String(text) => Ok(text.clone()),
            number @ (Value::Integer(_) | Value::Number(_)) => {
                self.lua.coerce_string(number.clone())?.ok_or_else(|| self.type_error(at, "string"))
            }
            _ => Err(self.type_error(at, "string")),
        }
    }

    /// Like [`LuaCall::string`], but returns the bytes.
    ///
    /// # Errors
    /// Fails if the argument is neither a string nor a number.
    pub(super) fn bytes(&self, at: usize) -> mlua::Result<BorrowedBytes> {
        match self.value(at) {
            // Fast path: a string argument needs no additional Lua reference.
            Value::String(text) => Ok(text.as_bytes()),
            _ => Ok(self.string(at)?.as_bytes()),
        }
    }

    /// Returns a number argument, converting a numeric string.
    ///
    /// # Errors
    /// Fails if the argument is neither.
    pub(super) fn number(&self, at: usize) -> mlua::Result<f64> {
        number(self.lua, self.value(at))?.ok_or_else(|| self.type_error(at, "number"))
    }

    /// Returns argument `at` as an integer, truncating any fraction.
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

    /// Returns an error prefixed with the source location of the call.
    pub(super) fn error(&self, reason: impl Display) -> Error {
        let location = self.lua.inspect_stack(self.caller_level, |frame| {
            let source = frame.source().short_src?;
            let line = frame.current_line()?;
            Some(format!("{source}:{line}: "))
        });
        Error::RuntimeError(format!("{}{reason}", location.flatten().unwrap_or_default()))
    }

    pub(super) fn argument_error(&self, at: usize, reason: impl Display) -> Error {
        let names = self.lua.inspect_stack(0, |frame| {
            let names = frame.names();
            (names.name.map(|name| name.into_owned()), names.name_what == Some("method"))
        });
        let (name, is_method) = names.unwrap_or_default();
        let name = name.as_deref().unwrap_or("?");
        // In `text:find(…)`, the first argument is `text`.
        match at.saturating_sub(is_method.into()) {
            0 if is_method => self.error(format_args!("calling '{name}' on bad self ({reason})")),
            at => self.error(format_args!("bad argument #{at} to '{name}' ({reason})")),
        }
    }

    pub(super) fn type_error(&self, at: usize, expected: &str) -> Error {
        let given = if at > self.count() { "no value" } else { type_name(self.value(at)) };
        self.argument_error(at, format_args!("{expected} expected, got {given}"))
    }

    pub(super) fn steps(&self) -> WorkCounter<'a> {
        WorkCounter { lua: self.lua, taken: 0 }
    }

    /// Returns an empty output buffer. `used_bytes` is what enclosing calls have already built, and counts
    /// towards the limit.
    pub(super) fn output(&self, used_bytes: usize) -> LuaOutput<'_> {
        let bytes_max = OUTPUT_BYTES_MAX.saturating_sub(used_bytes);
        LuaOutput { call: self, bytes: Vec::new(), bytes_max, steps: self.steps() }
    }
}

/// Returns a number, or the numeric value of a string, if any.
pub(super) fn number(lua: &Lua, value: &Value) -> mlua::Result<Option<f64>> {
    match value {
        Value::Integer(number) => Ok(Some(*number as f64)),
        Value::Number(number) => Ok(Some(*number)),
        Value::String(_) => {
            // Check the time limit first: parsing a string with millions of digits is slow.
            check_deadline(lua)?;
            lua.coerce_number(value.clone())
        }
        _ => Ok(None),
    }
}

/// Truncates at the first NUL byte, like a C string.
pub(super) fn until_nul(text: &[u8]) -> &[u8] {
    CStr::from_bytes_until_nul(text).map_or(text, CStr::to_bytes)
}

/// Converts a number as C does on x86-64: a number that does not fit becomes the smallest integer.
pub(super) fn to_integer(number: f64) -> i64 {
    if number < -(i64::MIN as f64) { number as i64 } else { i64::MIN }
}

pub(super) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::LightUserData(_) | Value::Error(_) => "userdata",
        value => value.type_name(),
    }
}

/// Counts work that Lua's instruction hook does not see, in steps of about one byte, and checks the time
/// limit periodically.
pub(super) struct WorkCounter<'a> {
    lua: &'a Lua,
    taken: u64,
}

impl WorkCounter<'_> {
    /// Counts `steps` of work, and periodically checks the time limit.
    ///
    /// # Errors
    /// Fails if the script has exceeded its time limit.
    pub(super) fn charge(&mut self, steps: usize) -> mlua::Result<()> {
        self.taken += steps as u64;
        if self.taken < STEPS_MAX { Ok(()) } else { self.check_time() }
    }

    /// Checks the time limit now, after work of unknown size.
    ///
    /// # Errors
    /// Fails if the script has exceeded its time limit.
    pub(super) fn check_time(&mut self) -> mlua::Result<()> {
        self.taken = 0;
        check_deadline(self.lua)
    }
}

/// A size-limited buffer for the string that a function builds.
pub(super) struct LuaOutput<'a> {
    call: &'a LuaCall<'a>,
    bytes: Vec<u8>,
    bytes_max: usize,
    pub(super) steps: WorkCounter<'a>,
}

impl LuaOutput<'_> {
    /// Appends bytes.
    ///
    /// # Errors
    /// Fails if the string gets too long, or if the script has exceeded its time limit.
    pub(super) fn add(&mut self, bytes: &[u8]) -> mlua::Result<()> {
        if bytes.len() > self.bytes_max - self.bytes.len() {
            return Err(self.call.error(format_args!("result is longer than {OUTPUT_BYTES_MAX} bytes")));
        }
        self.bytes.extend_from_slice(bytes);
        // Copying is cheap, so 16 bytes count as one step.
        self.steps.charge(1 + bytes.len() / 16)
    }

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

/// The value raised by a Lua callback that Rust invoked. It is stored as Lua application data while the error
/// unwinds through Rust, because Lua frees errors late and Rust can reference few Lua values.
struct Raised(Value);

/// The marker error for a [`Raised`] value.
#[derive(Debug)]
struct RaisedByScript;

impl Display for RaisedByScript {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("a function of the script failed")
    }
}

impl std::error::Error for RaisedByScript {}

/// Returns an error that re-raises a value raised by the script.
pub(super) fn raise(lua: &Lua, value: Value) -> Error {
    match value {
        Value::Error(error) => *error,
        value => {
            lua.set_app_data(Raised(value));
            Error::external(RaisedByScript)
        }
    }
}

/// Converts a caught error to the value that the script should see. Errors from Rust functions are `mlua`
/// objects, but scripts expect a string or the value that they raised.
///
/// # Errors
/// Fails if Lua is out of memory.
pub(super) fn caught_value(lua: &Lua, value: Value) -> mlua::Result<Value> {
    let Value::Error(error) = value else { return Ok(value) };
    let mut cause = &*error;
    let mut traceback_bytes = 0;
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

/// Counts a caught error, and frees the earlier ones if they are large. Their texts are outside of Lua's
/// allocator, so they neither count towards its limit nor trigger its garbage collector.
fn collect_caught_errors(lua: &Lua, bytes: usize) -> mlua::Result<()> {
    let mut total = bytes + lua.app_data_ref::<CaughtErrorBytes>().map_or(0, |caught| caught.0);
    if total > CAUGHT_ERROR_BYTES_MAX {
        lua.gc_collect()?;
        total = 0;
    }
    lua.set_app_data(CaughtErrorBytes(total));
    Ok(())
}

//! The sandboxed Lua VM that runs scripts. Each worker thread has one, with the libraries that Redis
//! provides.
//!
//! A script that exceeds its time, memory or stack limit always ends with an error. It can reach the cluster
//! only through `redis.call`, and leaves no state behind for the next script.

use std::cell::Cell;
use std::collections::BTreeMap;

use mlua::{Function, HookTriggers, Lua, LuaOptions, LuaString, RegistryKey, StdLib, Table, VmState};
use quorate_redis::protocol::Value;
use quorate_state::budget::{ReplyBudget, ReplyTooLarge};
use tokio::time::Instant;

use super::budget::LimitExceeded;
use super::convert;
use crate::limits::{SCRIPT_MEMORY_BYTES_MAX, SCRIPT_SPARE_BYTES_MAX, SCRIPT_TIME_MAX, SCRIPTS_COMPILED_MAX};
use crate::lua;
use crate::scripting::overlay::Overlay;
use crate::scripting::{Script, ScriptCall};

/// The part of the sandbox that is written in Lua.
const SANDBOX: &str = include_str!("sandbox.lua");
/// The chunk name of a script in error messages, as in Redis.
const SCRIPT_NAME: &str = "@user_script";
/// The number of Lua instructions between checks of the time limit. It is small because one instruction may
/// process all of a script's memory.
const INSTRUCTIONS_PER_TIME_CHECK: u32 = 50;
/// The maximum number of values that `unpack` returns, as in Redis.
const UNPACKED_MAX: i64 = 8_000;
/// The maximum number of elements that `table.insert` may shift.
const LIST_MAX: i64 = 10_000_000;

/// The deadline of the running script, stored as Lua application data.
pub(crate) struct ScriptDeadline(pub(super) Instant);

/// A sandboxed Lua VM with its cache of compiled scripts.
struct Vm {
    lua: Lua,
    /// Compiles a text in pieces, so that the time limit can interrupt the compiler.
    compile: Function,
    /// Calls a script in a fresh environment.
    run: Function,
    /// The scripts that were compiled here, by their SHA-1. They are in Lua's registry, because Rust can reference only
    /// about 8,000 Lua values directly.
    compiled: BTreeMap<String, RegistryKey>,
}

thread_local! {
    static VM: Cell<Option<Vm>> = const { Cell::new(None) };
}

/// The reason why a script did not return. Its writes and messages must be rolled back.
pub(crate) enum ScriptFailure {
    /// The script raised this error, or does not compile.
    Error(Value),
    /// The script exceeded a limit.
    Limit(LimitExceeded),
}

impl From<mlua::Error> for ScriptFailure {
    fn from(error: mlua::Error) -> Self {
        match error.downcast_ref::<ReplyTooLarge>() {
            Some(too_large) => Self::Limit(LimitExceeded::Reply(*too_large)),
            None => Self::Error(Value::err(error)),
        }
    }
}

/// Runs a script on this thread, within the overlay's time limit. Its reply must fit in `budget`.
pub(crate) fn run(
    call: &ScriptCall,
    overlay: Overlay,
    budget: ReplyBudget,
) -> (Overlay, Result<Value, ScriptFailure>) {
    let mut vm = match Vm::take(overlay.time_limit()) {
        Ok(vm) => vm,
        Err(error) => return (overlay, Err(ScriptFailure::Error(error))),
    };
    vm.lua.set_app_data(overlay);
    let result = vm.compiled(&call.script).and_then(|function| vm.call(function, call, budget));
    let overlay = vm.lua.remove_app_data::<Overlay>().expect("the overlay was set above");
    (overlay, vm.finish(result))
}

/// Checks that a script compiles.
///
/// # Errors
/// The error reply with the compiler's message.
pub(crate) fn check(script: &Script) -> Result<(), Value> {
    let mut vm = Vm::take(Instant::now() + SCRIPT_TIME_MAX)?;
    let result = vm.compiled(script).map(drop);
    vm.finish(result).map_err(|failure| match failure {
        ScriptFailure::Error(error) => error,
        ScriptFailure::Limit(limit) => compile_error(limit),
    })
}

fn compile_error(reason: impl std::fmt::Display) -> Value {
    Value::err(format_args!("Error compiling script (new function): {reason}"))
}

impl Vm {
    fn new() -> mlua::Result<Self> {
        let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::default())?;
        lua.set_memory_limit(SCRIPT_MEMORY_BYTES_MAX)?;
        let triggers = HookTriggers::new().every_nth_instruction(INSTRUCTIONS_PER_TIME_CHECK);
        lua.set_global_hook(triggers, |lua, _| {
            lua::check_deadline(lua)?;
            Ok(VmState::Continue)
        })?;
        let (compile, run) = lua.load(SANDBOX).set_name("@sandbox").call(host(&lua)?)?;
        Ok(Self { lua, compile, run, compiled: BTreeMap::new() })
    }

    /// Takes this thread's VM for one script. Only [`Self::finish`] puts it back, so a panic discards it.
    fn take(time_limit: Instant) -> Result<Self, Value> {
        let vm = VM.take().map_or_else(Self::new, Ok);
        let vm = vm.map_err(|error| Value::err(format_args!("failed to create the Lua VM: {error}")))?;
        vm.lua.set_app_data(ScriptDeadline(time_limit));
        lua::reset(&vm.lua);
        Ok(vm)
    }

    /// Returns a script's result, unless its time limit has passed. Keeps the VM for the next script.
    fn finish<T>(self, result: Result<T, ScriptFailure>) -> Result<T, ScriptFailure> {
        if lua::check_deadline(&self.lua).is_err() {
            return Err(ScriptFailure::Limit(LimitExceeded::Time));
        }
        // Dropping the VM releases the memory of a large script.
        if self.lua.used_memory() <= SCRIPT_SPARE_BYTES_MAX {
            VM.set(Some(self));
        }
        result
    }

    fn compiled(&mut self, script: &Script) -> Result<Function, ScriptFailure> {
        if let Some(key) = self.compiled.get(&script.sha) {
            return Ok(self.lua.registry_value(key)?);
        }
        let code = self.lua.create_string(&script.code)?;
        let (function, reason): (Option<Function>, Option<LuaString>) =
            self.compile.call((code, SCRIPT_NAME))?;
        let Some(function) = function else {
            let reason = reason.map(|reason| reason.to_string_lossy()).unwrap_or_default();
            return Err(ScriptFailure::Error(compile_error(reason)));
        };
        if self.compiled.len() >= SCRIPTS_COMPILED_MAX {
            self.compiled.clear();
            self.lua.expire_registry_values();
        }
        self.compiled.insert(script.sha.clone(), self.lua.create_registry_value(&function)?);
        Ok(function)
    }

    /// Calls a script and converts its result.
    fn call(
        &self,
        function: Function,
        call: &ScriptCall,
        budget: ReplyBudget,
    ) -> Result<Value, ScriptFailure> {
        let keys = convert::strings_to_lua(&self.lua, &call.keys)?;
        let arguments = convert::strings_to_lua(&self.lua, &call.arguments)?;
        let (succeeded, result): (bool, mlua::Value) = self.run.call((function, keys, arguments))?;
        if succeeded {
            return Ok(convert::from_lua(&self.lua, &result, budget)?);
        }
        let mlua::Value::Table(failure) = result else {
            // Lua ran out of memory before it could build the error table.
            return Err(ScriptFailure::Error(Value::err(result.to_string()?)));
        };
        let (text, line): (LuaString, Option<i64>) = (failure.get("err")?, failure.get("line")?);
        let text = text.to_string_lossy();
        let location = line.map_or(String::new(), |line| format!(", on {SCRIPT_NAME}:{line}."));
        Err(ScriptFailure::Error(Value::Error(format!("{text} script: {}{location}", call.script.sha))))
    }
}

/// Returns the functions and libraries that the sandbox gets from Rust.
fn host(lua: &Lua) -> mlua::Result<Table> {
    let host = lua.create_table()?;
    host.set("call", lua.create_function(call)?)?;
    host.set("failed", lua.create_function(error_handler)?)?;
    host.set("raised", lua.create_function(lua::caught_value)?)?;
    host.set("check_time", lua.create_function(|lua, ()| lua::check_deadline(lua))?)?;
    host.set("list_max", LIST_MAX)?;
    host.set("results_max", UNPACKED_MAX)?;
    host.set("libraries", lua::libraries(lua)?)?;
    Ok(host)
}

/// Executes a command of a script, given as an array of `count` arguments. Returns the reply, and whether it is an
/// error.
fn call(lua: &Lua, (arguments, count): (Table, usize)) -> mlua::Result<(mlua::Value, bool)> {
    let Some(mut overlay) = lua.app_data_mut::<Overlay>() else {
        return Err(mlua::Error::runtime("no script is running"));
    };
    let reply = match convert::command_args((1..=count).map(|at| arguments.raw_get(at))) {
        Ok(args) => overlay.call(&args),
        Err(error) => error,
    };
    let protocol = overlay.protocol;
    drop(overlay);
    let is_error = matches!(reply, Value::Error(_));
    Ok((convert::to_lua(lua, &reply, protocol)?, is_error))
}

/// The error handler: builds a table with the message and line number of the error that ended a script.
fn error_handler(lua: &Lua, error: mlua::Value) -> mlua::Result<Table> {
    let line = (1..20).find_map(|level| lua.inspect_stack(level, script_line).flatten());
    let text = match &lua::caught_value(lua, error)? {
        mlua::Value::Table(table) => {
            table.raw_get::<Option<LuaString>>("err")?.map(|text| text.to_string_lossy())
        }
        mlua::Value::String(text) => Some(format!("ERR {}", text.to_string_lossy())),
        _ => None,
    };
    let failure = lua.create_table()?;
    failure.set("err", text.unwrap_or_else(|| "ERR unknown error".to_owned()))?;
    failure.set("line", line)?;
    Ok(failure)
}

/// Returns the current line of a function, if that belongs to the script.
fn script_line(frame: &mlua::debug::Debug) -> Option<usize> {
    let is_script = frame.source().source.is_some_and(|source| source == SCRIPT_NAME);
    frame.current_line().filter(|_| is_script)
}

#[cfg(test)]
mod tests;

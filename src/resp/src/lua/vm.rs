//! The Lua machine that runs scripts. Each thread has one, with the libraries that Redis gives to scripts.
//!
//! Guarantees: a script that takes too long, too much memory or too much stack ends with an error, whatever it
//! does. It reaches the cluster by `redis.call` alone, and leaves nothing behind for the next script.

use std::cell::Cell;
use std::collections::BTreeMap;

use mlua::{Function, HookTriggers, Lua, LuaOptions, LuaString, RegistryKey, StdLib, Table, VmState};
use quorate_state::budget::{ReplyBudget, ReplyTooLarge};
use tokio::time::Instant;

use super::budget::LimitExceeded;
use crate::scripting::overlay::Workspace;
use crate::scripting::{Script, ScriptCall};
use super::convert;
use crate::lua;
use quorate_common::limits::{SCRIPT_MEMORY_BYTES_MAX, SCRIPT_SPARE_BYTES_MAX, SCRIPT_TIME_MAX, SCRIPTS_COMPILED_MAX};
use quorate_redis::protocol::Value;

/// The part of the environment that is written in Lua.
const SANDBOX: &str = include_str!("sandbox.lua");
/// The name of a script in the messages of its errors, as in Redis.
const SCRIPT_NAME: &str = "@user_script";
/// The instructions between two looks at the clock. One of them may work on all memory that a script has.
const LOOK_EVERY: u32 = 50;
/// The most values that `unpack` returns, as in Redis.
const UNPACKED_MAX: i64 = 8_000;
/// The longest way that `table.insert` moves the values of a list.
const LIST_MAX: i64 = 10_000_000;

/// The time at which the running script must stop. Lua has it as application data.
pub(crate) struct ScriptDeadline(pub(super) Instant);

/// A Lua machine.
struct Machine {
    lua: Lua,
    /// Compiles a text in pieces, so that the time limit can interrupt the compiler.
    compile: Function,
    /// Calls a script in an environment of its own.
    run: Function,
    /// The scripts that were compiled here, by their SHA-1. They are in Lua's registry, because Rust can reference only
    /// about 8,000 Lua values directly.
    compiled: BTreeMap<String, RegistryKey>,
}

thread_local! {
    static MACHINE: Cell<Option<Machine>> = const { Cell::new(None) };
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

/// Runs a script on this thread, within the time limit of the workspace. Its reply must fit into `budget`.
pub(crate) fn run(
    call: &ScriptCall,
    workspace: Workspace,
    budget: ReplyBudget,
) -> (Workspace, Result<Value, ScriptFailure>) {
    let mut machine = match Machine::take(workspace.time_limit()) {
        Ok(machine) => machine,
        Err(error) => return (workspace, Err(ScriptFailure::Error(error))),
    };
    machine.lua.set_app_data(workspace);
    let result = machine.compiled(&call.script).and_then(|function| machine.call(function, call, budget));
    let workspace = machine.lua.remove_app_data::<Workspace>().expect("the workspace was set above");
    (workspace, machine.finish(result))
}

/// Checks that a script can be compiled.
///
/// # Errors
/// The answer that says why not.
pub(crate) fn check(script: &Script) -> Result<(), Value> {
    let mut machine = Machine::take(Instant::now() + SCRIPT_TIME_MAX)?;
    let result = machine.compiled(script).map(drop);
    machine.finish(result).map_err(|failure| match failure {
        ScriptFailure::Error(error) => error,
        ScriptFailure::Limit(limit) => compile_error(limit),
    })
}

fn compile_error(why: impl std::fmt::Display) -> Value {
    Value::err(format_args!("Error compiling script (new function): {why}"))
}

impl Machine {
    fn new() -> mlua::Result<Self> {
        let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::default())?;
        lua.set_memory_limit(SCRIPT_MEMORY_BYTES_MAX)?;
        let triggers = HookTriggers::new().every_nth_instruction(LOOK_EVERY);
        lua.set_global_hook(triggers, |lua, _| {
            lua::spend(lua)?;
            Ok(VmState::Continue)
        })?;
        let (compile, run) = lua.load(SANDBOX).set_name("@sandbox").call(host(&lua)?)?;
        Ok(Self { lua, compile, run, compiled: BTreeMap::new() })
    }

    /// Takes the machine of this thread for one script. Only [`Self::finish`] puts it back, so a panic discards it.
    fn take(time_limit: Instant) -> Result<Self, Value> {
        let machine = MACHINE.take().map_or_else(Self::new, Ok);
        let machine = machine.map_err(|error| Value::err(format_args!("no script can run: {error}")))?;
        machine.lua.set_app_data(ScriptDeadline(time_limit));
        lua::reset(&machine.lua);
        Ok(machine)
    }

    /// Returns the result of a script, unless its time limit has passed. Keeps the machine for the next script.
    fn finish<T>(self, result: Result<T, ScriptFailure>) -> Result<T, ScriptFailure> {
        if lua::spend(&self.lua).is_err() {
            return Err(ScriptFailure::Limit(LimitExceeded::Time));
        }
        // Dropping the machine releases the memory of a large script.
        if self.lua.used_memory() <= SCRIPT_SPARE_BYTES_MAX {
            MACHINE.set(Some(self));
        }
        result
    }

    fn compiled(&mut self, script: &Script) -> Result<Function, ScriptFailure> {
        if let Some(key) = self.compiled.get(&script.sha) {
            return Ok(self.lua.registry_value(key)?);
        }
        let code = self.lua.create_string(&script.code)?;
        let (function, why): (Option<Function>, Option<LuaString>) =
            self.compile.call((code, SCRIPT_NAME))?;
        let Some(function) = function else {
            let why = why.map(|why| why.to_string_lossy()).unwrap_or_default();
            return Err(ScriptFailure::Error(compile_error(why)));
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
            // Lua has no memory left to say more.
            return Err(ScriptFailure::Error(Value::err(result.to_string()?)));
        };
        let (text, line): (LuaString, Option<i64>) = (failure.get("err")?, failure.get("line")?);
        let text = text.to_string_lossy();
        let place = line.map_or(String::new(), |line| format!(", on {SCRIPT_NAME}:{line}."));
        Err(ScriptFailure::Error(Value::Error(format!("{text} script: {}{place}", call.script.sha))))
    }
}

/// Returns the functions and libraries that the sandbox gets from Rust.
fn host(lua: &Lua) -> mlua::Result<Table> {
    let host = lua.create_table()?;
    host.set("call", lua.create_function(call)?)?;
    host.set("failed", lua.create_function(failed)?)?;
    host.set("raised", lua.create_function(lua::raised)?)?;
    host.set("check_time", lua.create_function(|lua, ()| lua::spend(lua))?)?;
    host.set("list_max", LIST_MAX)?;
    host.set("results_max", UNPACKED_MAX)?;
    host.set("libraries", lua::libraries(lua)?)?;
    Ok(host)
}

/// Executes a command of a script, given as an array of `count` arguments. Returns the reply, and whether it is an
/// error.
fn call(lua: &Lua, (arguments, count): (Table, usize)) -> mlua::Result<(mlua::Value, bool)> {
    let Some(mut workspace) = lua.app_data_mut::<Workspace>() else {
        return Err(mlua::Error::runtime("no script is running"));
    };
    let answer = match convert::words((1..=count).map(|at| arguments.raw_get(at))) {
        Ok(words) => workspace.call(&words),
        Err(refused) => refused,
    };
    let protocol = workspace.protocol;
    drop(workspace);
    let is_error = matches!(answer, Value::Error(_));
    Ok((convert::to_lua(lua, &answer, protocol)?, is_error))
}

/// Makes a table of the error that ended a script: its text, and the line where it happened.
fn failed(lua: &Lua, error: mlua::Value) -> mlua::Result<Table> {
    let line = (1..20).find_map(|level| lua.inspect_stack(level, script_line).flatten());
    let text = match &lua::raised(lua, error)? {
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

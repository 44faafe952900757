//! The sandboxed Lua VM that runs scripts. Each worker thread has one, with the libraries that Redis
//! provides.
//!
//! A script that exceeds its time, memory or stack limit always ends with an error. It can reach the cluster
//! only through `redis.call`, and leaves no state behind for the next script.

use quorate_config::resource_plan::MemoryPlan;
use std::any::Any;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use mlua::{Function, HookTriggers, Lua, LuaOptions, LuaString, RegistryKey, StdLib, Table, VmState};
use quorate_api::functions::{FunctionInfo, Library};
use quorate_state::reply_budget::{ReplyBudget, ReplyTooLarge};
use tokio::time::Instant;

use super::{
    Script, ScriptCall, bit, convert, function_library, json, library_helpers, library_state, msgpack,
    patterns, redis_library, stdlib, struct_pack,
};
use crate::limits::{
    LIBRARY_LOAD_TIME_MAX, SCRIPT_COLLECTED_BYTES_MAX, SCRIPT_SPARE_BYTES_MAX, SCRIPT_TIME_MAX,
    SCRIPTS_COMPILED_MAX,
};
use quorate_commands::protocol::Value;
use quorate_commands::protocol::encode::RespVersion;

/// The Lua half of the sandbox. It receives `sandbox_imports`, and returns the three functions of `Vm`.
const SANDBOX: &str = include_str!("sandbox.lua");
/// The chunk name of a script in error messages, as in Redis.
const SCRIPT_NAME: &str = "@user_script";
/// The chunk name of a function library.
const LIBRARY_NAME: &str = "@user_function";
/// The number of Lua instructions between two checks of the time limit. It is low, because a single
/// instruction may process all of a script's memory.
const INSTRUCTIONS_PER_TIME_CHECK: u32 = 50;
/// An upper bound on the memory that a string in a list takes besides its bytes.
const STRING_OVERHEAD_BYTES: usize = 64;
/// The maximum number of values that `unpack` returns, as in Redis.
const UNPACKED_MAX: i64 = 8_000;
/// The maximum number of elements that `table.insert` may shift.
const LIST_MAX: i64 = 10_000_000;

/// The environment in which a script's commands are executed. `args` is a command's name and arguments, and
/// is never empty.
pub trait ScriptHost: Any {
    /// Executes a command for `redis.call` or `redis.pcall`, and returns its reply or error.
    fn call(&mut self, args: &[Bytes]) -> Value;

    /// Returns whether the script's client may call a command, or `None` if there is no such command.
    fn may_call(&self, args: &[Bytes]) -> Option<bool>;
}

/// The state of the running script, stored as Lua application data.
pub(super) struct RunningScript {
    pub(super) host: Box<dyn ScriptHost>,
    /// The RESP version whose conversion rules apply to the replies that the script sees.
    pub(super) protocol: RespVersion,
}

/// The deadline of the running script, stored as Lua application data.
struct ScriptDeadline(Instant);

/// A sandboxed Lua VM with its cache of compiled scripts.
struct Vm {
    lua: Lua,
    /// The Lua function that compiles a script in pieces, so that the time limit can interrupt it.
    compile: Function,
    /// The Lua function that calls a script in a fresh environment.
    run: Function,
    /// The Lua function that executes the top-level code of a library, and returns the functions that it
    /// registers.
    register: Function,
    /// The compiled scripts by SHA-1. They are stored in Lua's registry, because Rust can reference only
    /// about 8,000 Lua values.
    compiled: BTreeMap<String, Compiled<RegistryKey>>,
}

/// A compiled script.
struct Compiled<F = Function> {
    chunk: F,
    /// Whether it is a library whose top-level code need not run again for each call.
    is_stateless: bool,
}

/// The memory limit of each VM, in bytes. It is global, because the VMs are thread-local and belong to no
/// particular node.
static MEMORY_LIMIT: LazyLock<AtomicUsize> =
    LazyLock::new(|| AtomicUsize::new(MemoryPlan::default().script_bytes as usize));

/// Sets the memory that one script may use, in bytes.
pub fn set_memory_limit(bytes: u64) {
    MEMORY_LIMIT.store(bytes as usize, Ordering::Relaxed);
}

thread_local! {
    static VM: Cell<Option<Vm>> = const { Cell::new(None) };
}

/// A limit that ends a script and, within `MULTI`, the whole transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LimitExceeded {
    /// The time limit has passed.
    #[error(
        "execution exceeded the time limit of {} seconds; split the work into smaller requests",
        SCRIPT_TIME_MAX.as_secs()
    )]
    Time,
    /// The replies of the script or transaction exceed their size limit.
    #[error(transparent)]
    Reply(#[from] ReplyTooLarge),
}

/// The reason why a script did not return. Its writes and messages must be rolled back.
pub enum ScriptFailure {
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

/// Runs a script on this thread until `time_limit`. Its reply must fit in `budget`. Lua's application data
/// must own the host, so it is passed by value and returned.
pub fn run<H: ScriptHost>(
    call: &ScriptCall,
    host: Box<H>,
    time_limit: Instant,
    budget: ReplyBudget,
) -> (Box<H>, Result<Value, ScriptFailure>) {
    let mut vm = match Vm::take(time_limit) {
        Ok(vm) => vm,
        Err(error) => return (host, Err(ScriptFailure::Error(error))),
    };
    vm.lua.set_app_data(RunningScript { host, protocol: RespVersion::default() });
    let result = vm.compiled(&call.script).and_then(|compiled| vm.call(compiled, call, budget));
    let host: Box<dyn Any> = vm.lua.remove_app_data::<RunningScript>().expect("it was set above").host;
    let host = host.downcast::<H>().expect("the host keeps its type");
    (host, vm.finish(result))
}

/// Checks that a script compiles.
///
/// # Errors
/// The error reply with the compiler's message.
pub fn check(script: &Script) -> Result<(), Value> {
    let mut vm = Vm::take(Instant::now() + SCRIPT_TIME_MAX)?;
    let result = vm.compiled(script).map(drop);
    vm.finish(result).map_err(|failure| match failure {
        ScriptFailure::Error(error) => error,
        ScriptFailure::Limit(limit) => compile_error(limit),
    })
}

/// Compiles a function library and executes its top-level code, to find its functions. That code can reach no
/// data.
///
/// # Errors
/// The error reply if the library is invalid, or exceeds a limit.
pub fn load_library(text: &[u8]) -> Result<Library, Value> {
    let script = Script::parse_library(text)?;
    let name = function_library::library_name(text)?;
    let mut vm = Vm::take(Instant::now() + SCRIPT_TIME_MAX)?;
    let result = vm.compiled(&script).and_then(|compiled| vm.registered_functions(compiled.chunk));
    match vm.finish(result) {
        Ok(functions) => Ok(Library { name, script_id: script.sha, code: script.text, functions }),
        Err(ScriptFailure::Error(error)) => Err(error),
        Err(ScriptFailure::Limit(_)) => Err(Value::err(format_args!(
            "FUNCTION LOAD timeout: a library may compile for {} s, and its top-level code may run for {} ms; \
             move the work into its functions",
            SCRIPT_TIME_MAX.as_secs(),
            LIBRARY_LOAD_TIME_MAX.as_millis()
        ))),
    }
}

/// Checks the script's time limit. Long-running Rust code must call this, because Lua's instruction hook does
/// not fire meanwhile.
///
/// # Errors
/// Fails if the script has taken too long.
pub(super) fn check_deadline(lua: &Lua) -> mlua::Result<()> {
    match lua.app_data_ref::<ScriptDeadline>() {
        Some(deadline) if Instant::now() >= deadline.0 => Err(mlua::Error::runtime(LimitExceeded::Time)),
        _ => Ok(()),
    }
}

fn compile_error(reason: impl std::fmt::Display) -> Value {
    Value::err(format_args!("Error compiling script (new function): {reason}"))
}

impl Vm {
    fn new() -> mlua::Result<Self> {
        let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::default())?;
        lua.set_memory_limit(MEMORY_LIMIT.load(Ordering::Relaxed))?;
        let triggers = HookTriggers::new().every_nth_instruction(INSTRUCTIONS_PER_TIME_CHECK);
        lua.set_global_hook(triggers, |lua, _| {
            check_deadline(lua)?;
            Ok(VmState::Continue)
        })?;
        let (compile, run, register) = lua.load(SANDBOX).set_name("@sandbox").call(sandbox_imports(&lua)?)?;
        Ok(Self { lua, compile, run, register, compiled: BTreeMap::new() })
    }

    /// Takes this thread's VM for one script. Only [`Self::finish`] puts it back, so a panic discards it.
    fn take(time_limit: Instant) -> Result<Self, Value> {
        let vm = VM.take().map_or_else(Self::new, Ok);
        let vm = vm.map_err(|error| Value::err(format_args!("failed to create the Lua VM: {error}")))?;
        vm.lua.set_app_data(ScriptDeadline(time_limit));
        // The previous script may have changed the `cjson` settings.
        vm.lua.remove_app_data::<json::JsonSettings>();
        Ok(vm)
    }

    /// Returns a script's result, unless its time limit has passed. Keeps the VM for the next script,
    /// unless the limit has passed or the VM has grown too large.
    fn finish<T>(self, result: Result<T, ScriptFailure>) -> Result<T, ScriptFailure> {
        if check_deadline(&self.lua).is_err() {
            return Err(ScriptFailure::Limit(LimitExceeded::Time));
        }
        // Dropping the VM releases the memory of a large script.
        if self.shrink_to_spare() {
            VM.set(Some(self));
        }
        result
    }

    /// Returns whether the VM is small enough to keep. Garbage is collected first: Lua lets it grow as large
    /// as the live data, so a large library would otherwise be compiled again and again.
    fn shrink_to_spare(&self) -> bool {
        let is_small = || self.lua.used_memory() <= SCRIPT_SPARE_BYTES_MAX;
        is_small()
            || (self.lua.used_memory() <= SCRIPT_COLLECTED_BYTES_MAX
                && self.lua.gc_collect().is_ok()
                && is_small())
    }

    fn compiled(&mut self, script: &Script) -> Result<Compiled, ScriptFailure> {
        if let Some(Compiled { chunk, is_stateless }) = self.compiled.get(&script.sha) {
            return Ok(Compiled { chunk: self.lua.registry_value(chunk)?, is_stateless: *is_stateless });
        }
        let code = self.lua.create_string(&script.code)?;
        let (function, reason): (Option<Function>, Option<LuaString>) =
            self.compile.call((code, chunk_name(script)))?;
        let Some(function) = function else {
            let reason = reason.map(|reason| reason.to_string_lossy()).unwrap_or_default();
            return Err(ScriptFailure::Error(if script.is_library() {
                Value::err(format_args!("Error compiling function: {reason}"))
            } else {
                compile_error(reason)
            }));
        };
        if self.compiled.len() >= SCRIPTS_COMPILED_MAX {
            self.compiled.clear();
            self.lua.expire_registry_values();
        }
        let is_stateless = script.is_library() && library_state::is_stateless(&function.dump(true));
        let chunk = self.lua.create_registry_value(&function)?;
        self.compiled.insert(script.sha.clone(), Compiled { chunk, is_stateless });
        Ok(Compiled { chunk: function, is_stateless })
    }

    fn registered_functions(&self, chunk: Function) -> Result<BTreeMap<String, FunctionInfo>, ScriptFailure> {
        self.lua.set_app_data(ScriptDeadline(Instant::now() + LIBRARY_LOAD_TIME_MAX));
        let (succeeded, result): (bool, mlua::Value) = self.register.call(chunk)?;
        let reason = match result {
            mlua::Value::Table(registered) if succeeded => {
                return function_library::functions(&self.lua, &registered);
            }
            mlua::Value::Table(failure) => failure.get::<LuaString>("err")?.to_string_lossy(),
            // Lua ran out of memory before it could build the error table.
            other => other.to_string()?,
        };
        Err(function_library::registration_error(reason))
    }

    /// Builds the tables `KEYS` and `ARGV`. Under a memory limit, mlua makes each allocation a protected
    /// call, which costs several times as much. The limit is therefore lifted meanwhile if the strings are
    /// too small to reach it.
    fn keys_and_arguments(&self, call: &ScriptCall) -> mlua::Result<(Option<Table>, Option<Table>)> {
        let strings = call.keys.iter().chain(&call.arguments);
        if strings.map(|string| STRING_OVERHEAD_BYTES + string.len()).sum::<usize>() <= SCRIPT_SPARE_BYTES_MAX
        {
            // For mlua, 0 means no limit.
            self.lua.set_memory_limit(0)?;
        }
        let keys = convert::strings_to_lua(&self.lua, &call.keys);
        let arguments = convert::strings_to_lua(&self.lua, &call.arguments);
        self.lua.set_memory_limit(MEMORY_LIMIT.load(Ordering::Relaxed))?;
        Ok((keys?, arguments?))
    }

    fn call(
        &self,
        compiled: Compiled,
        call: &ScriptCall,
        budget: ReplyBudget,
    ) -> Result<Value, ScriptFailure> {
        let (keys, arguments) = self.keys_and_arguments(call)?;
        let name = call.function.as_ref().map(|function| function.name.as_str());
        let (succeeded, result): (bool, mlua::Value) =
            self.run.call((compiled.chunk, keys, arguments, name, compiled.is_stateless))?;
        if succeeded {
            return Ok(convert::from_lua(&self.lua, &result, budget)?);
        }
        let mlua::Value::Table(failure) = result else {
            // Lua ran out of memory before it could build the error table.
            return Err(ScriptFailure::Error(Value::err(result.to_string()?)));
        };
        let (text, line): (LuaString, Option<i64>) = (failure.get("err")?, failure.get("line")?);
        let text = text.to_string_lossy();
        let location =
            line.map_or(String::new(), |line| format!(", on {}:{line}.", chunk_name(&call.script)));
        let name = name.unwrap_or(&call.script.sha);
        Err(ScriptFailure::Error(Value::Error(format!("{text} script: {name}{location}"))))
    }
}

fn chunk_name(script: &Script) -> &'static str {
    if script.is_library() { LIBRARY_NAME } else { SCRIPT_NAME }
}

fn sandbox_imports(lua: &Lua) -> mlua::Result<Table> {
    let imports = lua.create_table()?;
    imports.set("call", lua.create_function(call)?)?;
    imports.set("failed", lua.create_function(error_handler)?)?;
    imports.set("raised", lua.create_function(library_helpers::caught_value)?)?;
    imports.set("check_time", lua.create_function(|lua, ()| check_deadline(lua))?)?;
    imports.set("list_max", LIST_MAX)?;
    imports.set("results_max", UNPACKED_MAX)?;
    imports.set("libraries", libraries(lua)?)?;
    Ok(imports)
}

fn libraries(lua: &Lua) -> mlua::Result<Table> {
    let globals = lua.globals();
    let string: Table = globals.get("string")?;
    patterns::install(lua, &string)?;
    stdlib::install(lua)?;
    let libraries = lua.create_table()?;
    libraries.set("string", string)?;
    for name in ["math", "table"] {
        libraries.set(name, globals.get::<Table>(name)?)?;
    }
    libraries.set("bit", bit::table(lua)?)?;
    libraries.set("cjson", json::table(lua)?)?;
    libraries.set("cmsgpack", msgpack::table(lua)?)?;
    libraries.set("os", os_library(lua)?)?;
    libraries.set("redis", redis_library::table(lua)?)?;
    libraries.set("struct", struct_pack::table(lua)?)?;
    Ok(libraries)
}

/// Returns the `os` library, which has only `os.clock`, as in Redis 7.4. Replicas receive a script's writes
/// and do not run it, so a clock cannot make them diverge. The top-level code of a function library does not
/// see it.
fn os_library(lua: &Lua) -> mlua::Result<Table> {
    let created = Instant::now();
    let os = lua.create_table()?;
    os.set("clock", lua.create_function(move |_, ()| Ok(created.elapsed().as_secs_f64()))?)?;
    Ok(os)
}

/// Executes a command of a script, given as an array of `count` arguments. Returns the reply, and whether it
/// is an error.
fn call(lua: &Lua, (arguments, count): (Table, usize)) -> mlua::Result<(mlua::Value, bool)> {
    let Some(mut running) = lua.app_data_mut::<RunningScript>() else {
        return Err(mlua::Error::runtime("no script is running"));
    };
    let reply = match convert::command_args((1..=count).map(|at| arguments.raw_get(at))) {
        Ok(args) => running.host.call(&args),
        Err(error) => error,
    };
    let protocol = running.protocol;
    drop(running);
    let is_error = matches!(reply, Value::Error(_));
    Ok((convert::to_lua(lua, &reply, protocol)?, is_error))
}

/// The error handler: builds a table with the message and line number of the error that ended a script.
fn error_handler(lua: &Lua, error: mlua::Value) -> mlua::Result<Table> {
    // The error may come from a library function, so search the innermost frames for one of the script.
    let line = (1..20).find_map(|level| lua.inspect_stack(level, script_line).flatten());
    let text = match &library_helpers::caught_value(lua, error)? {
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

/// Returns the current line of a stack frame, or `None` if the frame is not in the script.
fn script_line(frame: &mlua::debug::Debug) -> Option<usize> {
    let is_script =
        frame.source().source.is_some_and(|source| source == SCRIPT_NAME || source == LIBRARY_NAME);
    if is_script { frame.current_line() } else { None }
}

#[cfg(test)]
mod tests;

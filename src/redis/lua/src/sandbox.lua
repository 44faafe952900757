-- Builds the environment in which scripts run, and calls them in it.
--
-- The tables that scripts share are read-only, so that no script can leave state behind for the next one. Nothing here
-- gives access to files or other scripts. `host` has the functions that Rust provides.
local host = ...

local error, getmetatable, ipairs, next, pairs, rawequal = error, getmetatable, ipairs, next, pairs, rawequal
local rawget, rawset, select, setfenv, setmetatable = rawget, rawset, select, setfenv, setmetatable
local tonumber, tostring, type, unpack = tonumber, tostring, type, unpack
local pcall, xpcall, load, collectgarbage = pcall, xpcall, load, collectgarbage
local create, resume = coroutine.create, coroutine.resume
local byte, match, sub, modf = string.byte, string.match, string.sub, math.modf
local check_time = host.check_time

-- A script that has exceeded its time limit must not be able to continue by catching the error.
local function check_deadline(...)
  check_time()
  return ...
end

-- Errors from Rust functions are objects, but scripts expect strings, as in Redis.
local function caught(succeeded, ...)
  if succeeded then return succeeded, ... end
  local raised = host.raised((...))
  return false, type(raised) == "table" and rawget(raised, "err") or raised
end

local function assert_that(condition, ...)
  if not condition then error((...) == nil and "assertion failed!" or (...), 0) end
  return condition, ...
end

-- The arguments are passed in a table, because Rust cannot reference thousands of Lua values at once.
local function call(...)
  local reply, failed = host.call({ ... }, select("#", ...))
  if failed then error(reply, 0) end
  return reply
end

local function try(...)
  return (host.call({ ... }, select("#", ...)))
end

local function memory(what)
  return what == "count" and collectgarbage("count") or 0
end

local libraries = host.libraries
libraries.redis.call, libraries.redis.pcall = call, try
libraries.coroutine = {}
for name, value in pairs(coroutine) do libraries.coroutine[name] = value end

-- Each coroutine counts its own instructions, so many short ones would never check the time.
local function checked_resume(...)
  check_time()
  return check_deadline(resume(...))
end

local function results_or_error(succeeded, ...)
  if not succeeded then error((...), 3) end
  return ...
end

function libraries.coroutine.resume(...)
  return caught(checked_resume(...))
end

function libraries.coroutine.wrap(body)
  local thread = create(body)
  return function(...) return results_or_error(checked_resume(thread, ...)) end
end

-- The metatable that scripts see for a read-only table.
local readonly = {}
local READONLY_ERROR = "Attempt to modify a readonly table"

local function reject_write()
  error(READONLY_ERROR, 2)
end

-- Returns a metatable that exposes `hidden` read-only.
local function sealed(hidden)
  return { __index = hidden, __newindex = reject_write, __metatable = readonly }
end

setmetatable(readonly, sealed({}))
getmetatable("").__metatable = readonly

-- With crafted arguments, some Lua library functions run for hours or crash the process. The instruction hook does not run inside
-- them, so these wrappers reject such arguments.
local insert, remove, rep, sort = table.insert, table.remove, string.rep, table.sort
local foreach, foreachi = table.foreach, table.foreachi

function libraries.string.rep(text, count)
  if text == "" then return "" end
  return rep(text, count)
end

-- Moves each element from `first` to `last` one position against the direction `step`. A table with 30 elements can
-- have a length of 2^29, and each move may rehash it.
local function shift(list, first, last, step)
  if getmetatable(list) == nil then
    for at = first, last, step do list[at - step] = list[at] end
  else
    for at = first, last, step do rawset(list, at - step, rawget(list, at)) end
  end
end

function libraries.table.insert(list, ...)
  if getmetatable(list) == readonly then error(READONLY_ERROR, 2) end
  local position, value = ...
  position = select("#", ...) == 2 and type(list) == "table" and tonumber(position)
  if not position then return insert(list, ...) end
  if not (position > #list - host.list_max and position <= host.list_max) then
    error("position out of bounds", 2)
  end
  position = modf(position)
  shift(list, #list, position, -1)
  rawset(list, position, value)
end

function libraries.table.remove(list, index)
  if type(list) ~= "table" then
    error("bad argument #1 to 'remove' (table expected, got " .. type(list) .. ")", 2)
  end
  local position, length = tonumber(index), #list
  if not position then return remove(list, index) end
  position = modf(position)
  if not (position >= 1 and position <= length) then return end
  local removed = rawget(list, position)
  shift(list, position + 1, length, 1)
  rawset(list, length, nil)
  return removed
end

local function less(one, other)
  return one < other
end

-- A C function that calls another C function in a loop executes no instructions. This adds some to each call.
local function counted(callback)
  if type(callback) ~= "function" then return callback end
  return function(first, second) return callback(first, second) end
end

function libraries.table.sort(list, comes_first)
  return sort(list, counted(comes_first) or less)
end

function libraries.table.foreach(list, visit)
  return foreach(list, counted(visit))
end

function libraries.table.foreachi(list, visit)
  return foreachi(list, counted(visit))
end

-- Lua's own check of the range overflows (CVE-2025-46817).
local function bounded_unpack(list, first, last)
  local from, to = tonumber(first or 1), tonumber(last or type(list) == "table" and #list)
  if from and to then
    if from > to then return end
    if not (to - from < host.results_max) then error("too many results to unpack", 2) end
  end
  -- Each argument uses a stack slot that a result could otherwise use.
  if not first and not last then return unpack(list) end
  return unpack(list, first, last)
end

local shared = {
  _VERSION = _VERSION, assert = assert_that, collectgarbage = memory, error = error,
  gcinfo = function() return memory("count") end, getmetatable = getmetatable, ipairs = ipairs, next = next,
  pairs = pairs, pcall = function(...) return check_deadline(caught(pcall(...))) end, rawequal = rawequal, rawget = rawget,
  select = select, tonumber = tonumber, tostring = tostring, type = type, unpack = bounded_unpack,
}

local function handled(handle, succeeded, ...)
  if succeeded then return true, ... end
  local is_handled, result = check_deadline(pcall(handle, host.raised((...))))
  if not is_handled then result = "error in error handling" end
  return false, result
end

-- Lua's `xpcall` runs the handler with hooks disabled if the time limit raised the error, so nothing could stop the
-- handler. Here it runs after the stack is unwound. Without the `debug` library a script sees no difference.
function shared.xpcall(run, handle)
  return handled(handle, check_deadline(pcall(run)))
end

function shared.setmetatable(target, metatable)
  if getmetatable(target) == readonly then error(READONLY_ERROR, 2) end
  local changed = setmetatable(target, metatable)
  return changed
end

function shared.rawset(target, key, value)
  if getmetatable(target) == readonly then error(READONLY_ERROR, 2) end
  return rawset(target, key, value)
end

for name, library in pairs(libraries) do shared[name] = setmetatable({}, sealed(library)) end
-- Valkey's name for the same table.
shared.server = shared.redis
local strict = {
  __index = function(_, name)
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
  end,
}
setmetatable(shared, strict)
local globals = { __index = shared }

-- The environment of the running script.
local env

-- The bytes that the compiler gets at a time. Compiling can take quadratic time, and the time limit is checked only
-- while the function that reads the next piece runs.
local PIECE_BYTES = 256

-- Only text is loaded: Lua does not check compiled code. The memory limit keeps the text far below the 2 GiB at which
-- the lexer's count of `=` in a long bracket overflows (CVE-2025-46819).
local function compile(text, name)
  if type(text) ~= "string" or byte(text, 1) == 27 then return nil, "only text can be loaded" end
  local done = 0
  local function next_piece()
    done = done + PIECE_BYTES
    return sub(text, done - PIECE_BYTES + 1, done)
  end
  -- Lua frees the name while reading the text, unless the name up to its first NUL stays referenced (CVE-2025-49844).
  return check_deadline(load(next_piece, (match(name, "^%Z*"))))
end

function shared.loadstring(text, name)
  local chunk, message = compile(text, name or text)
  return chunk and setfenv(chunk, env), message
end

function shared.load(next_part, name)
  local parts = {}
  for part in next_part do
    if part == "" then break end
    parts[#parts + 1] = part
  end
  return shared.loadstring(table.concat(parts), name)
end

-- The named arguments of `redis.register_function`, with their types.
local ARGUMENT_TYPES = { function_name = "string", description = "string", callback = "function", flags = "table" }

local function named_arguments(given)
  if type(given) ~= "table" then
    error("calling redis.register_function with a single argument is only applicable to Lua table " ..
      "(representing named arguments).", 0)
  end
  local arguments = {}
  for key, value in next, given do
    local expected = ARGUMENT_TYPES[key]
    if not expected then error("unknown argument given to redis.register_function", 0) end
    if type(value) ~= expected then
      if key == "flags" then
        error("flags argument to redis.register_function must be a table representing function flags", 0)
      end
      error(key .. " argument given to redis.register_function must be a " .. expected, 0)
    end
    arguments[key] = value
  end
  if not arguments.function_name then error("redis.register_function must get a function name argument", 0) end
  if not arguments.callback then error("redis.register_function must get a callback argument", 0) end
  return arguments
end

-- The functions that a library has registered so far, or nil once its top-level code has ended.
local registered

-- This runs for each function of a stateful library in every call, so the other checks are left to `FUNCTION LOAD`.
local function register_function(...)
  if not registered then error("redis.register_function can only be called on FUNCTION LOAD command", 0) end
  local count, name, callback = select("#", ...), ...
  if count == 1 then
    registered[#registered + 1] = named_arguments(name)
    return
  end
  if count ~= 2 then error("wrong number of arguments to redis.register_function", 0) end
  if type(name) ~= "string" then error("first argument to redis.register_function must be a string", 0) end
  if type(callback) ~= "function" then error("second argument to redis.register_function must be a function", 0) end
  registered[#registered + 1] = { function_name = name, callback = callback }
end

-- As in Redis, the top-level code of a library sees only this part of `redis`. It has no input, so it registers the same
-- functions on every node.
local loading_redis = { register_function = register_function }
for name, value in pairs(libraries.redis) do
  if name == "log" or match(name, "^LOG_") or match(name, "^REDIS_VERSION") then loading_redis[name] = value end
end
loading_redis = setmetatable({}, sealed(setmetatable(loading_redis, strict)))
local loading_globals = setmetatable({ redis = loading_redis, server = loading_redis }, strict)

-- Executes the top-level code of a library in a fresh environment, and returns the functions that it registers.
local function load_library(library)
  local functions, metatable = {}, sealed(setmetatable({}, { __index = loading_globals }))
  env, registered = setmetatable({}, metatable), functions
  metatable.__index._G = env
  setfenv(library, env)()
  registered = nil
  setmetatable(metatable.__index, globals)
  return functions
end

-- The environment and the callbacks of each stateless library that has been called, while it stays compiled.
local reusable = setmetatable({}, { __mode = "k" })

local function call_function(library, is_stateless, name, keys, arguments)
  local loaded = reusable[library]
  if not loaded then
    local callbacks = {}
    for _, added in ipairs(load_library(library)) do callbacks[added.function_name] = added.callback end
    loaded = { env = env, callbacks = callbacks }
    if is_stateless then reusable[library] = loaded end
  end
  -- A library that failed to load has left `registered` set.
  env, registered = loaded.env, nil
  local callback = loaded.callbacks[name] or error("Function not found", 0)
  return callback(keys, arguments)
end

-- The environment of all scripts. Only `KEYS` and `ARGV` are mutable, and each run replaces them.
local script_globals = setmetatable({}, globals)
local script_env = setmetatable({}, sealed(script_globals))
script_globals._G = script_env

-- An empty list is passed as nil, because a table is cheaper to create here than in Rust.
local function run(script, keys, arguments, function_name, is_stateless)
  keys, arguments = keys or {}, arguments or {}
  if function_name then
    return xpcall(function() return call_function(script, is_stateless, function_name, keys, arguments) end, host.failed)
  end
  env, script_globals.KEYS, script_globals.ARGV = script_env, keys, arguments
  return xpcall(setfenv(script, env), host.failed)
end

return compile, run, function(library)
  return xpcall(function() return load_library(library) end, host.failed)
end

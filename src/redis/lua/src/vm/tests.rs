//! Tests of the sandbox without a node: time limit, large collections and known Lua 5.1 vulnerabilities.

use std::sync::Arc;
use std::time::Duration;

use super::*;

/// A limit that no test reaches, even on a busy machine.
const LONG: Duration = Duration::from_secs(120);

fn execute(code: &str, limit: Duration) -> Result<Value, ScriptFailure> {
    let script = Arc::new(Script::parse(code.as_bytes()).unwrap());
    let call =
        ScriptCall { script, keys: Vec::new(), arguments: Vec::new(), is_read_only: false, function: None };
    let mut vm = Vm::take(Instant::now() + limit).unwrap();
    let function = vm.compiled(&call.script);
    let result = function.and_then(|function| vm.call(function, &call, ReplyBudget::default()));
    vm.finish(result)
}

/// Returns the reply of a script, or the error that ended it.
fn reply(code: &str) -> Value {
    match execute(code, LONG) {
        Ok(reply) | Err(ScriptFailure::Error(reply)) => reply,
        Err(ScriptFailure::Limit(limit)) => Value::err(limit),
    }
}

#[track_caller]
fn assert_error(code: &str, expected: &str) {
    let reply = reply(code);
    assert!(matches!(&reply, Value::Error(text) if text.contains(expected)), "{code}: {reply:?}");
}

/// Without a check of the time limit, each of these scripts runs for minutes or forever.
#[test]
fn time_limit_interrupts_compiler_libraries_and_conversion() {
    let slow_to_compile = format!("local a return {}a", "a or ".repeat(120_000));

    // Thousands of references to a string of four million digits, which is slow to convert to a number.
    let digits = "local s, t = ('1'):rep(4e6), {} for i = 1, 7000 do t[i] = s end";

    // A table with only the keys 1, 2, 4, …, 2^29, whose length Lua nevertheless reports as 2^29.
    let sparse = "local t = loadstring('return {' .. (function() \
                  local s = '' for i = 0, 29 do s = s .. '[' .. 2 ^ i .. ']=1,' end return s end)() .. '}')()";
    let scripts = [
        slow_to_compile,
        "loadstring('local a return ' .. ('a or '):rep(120000) .. 'a', 'name')".to_owned(),
        "local n = 0 load(function() n = n + 1 \
         return n == 1 and 'local a return ' .. ('a or '):rep(120000) .. 'a' or nil end)"
            .to_owned(),
        "local t = {} t[1] = t t[2] = t return t".to_owned(),
        "local function spin() while true do end end xpcall(spin, spin)".to_owned(),
        "local function f(n) if n > 0 then coroutine.wrap(f)(n - 1) coroutine.wrap(f)(n - 1) end end f(60)"
            .to_owned(),
        format!("{digits} while true do math.max(unpack(t)) end"),
        format!("{digits} while true do bit.bor(unpack(t)) end"),
        format!("{digits} while true do string.format(('%g'):rep(7000), unpack(t)) end"),
        format!("{sparse} table.remove(t, 1)"),
        format!("{sparse} for i = 1, 100 do table.foreachi(t, math.randomseed) end"),
        "local t = {} for i = 1, 2e5 do t[i] = i / 3 end while true do table.concat(t) end".to_owned(),
        "local t = {} for i = 1, 1024 do t['k' .. i] = 1 end table.insert(t, -9e6, 1)".to_owned(),
        "return ('a'):rep(1e6):find('%f[' .. ('b'):rep(1e6) .. ']')".to_owned(),
        "local t = {} for i = 1, 40 do t = {t, t} end return cjson.encode(t)".to_owned(),
    ];
    for script in scripts {
        let result = execute(&script, Duration::from_millis(100));
        assert!(matches!(result, Err(ScriptFailure::Limit(LimitExceeded::Time))), "{script:.200}");
    }
    assert_eq!(reply("return 1"), Value::Int(1));
}

#[test]
#[ignore = "slow: over a second of CPU time"]
fn libraries_handle_large_collections() {
    for count in [10_000, 100_000] {
        let list = format!("local n, t = {count}, {{}} for i = 1, n do t[i] = 'v' .. i end");
        let map = format!("local n, t = {count}, {{}} for i = 1, n do t['k' .. i] = 'v' end");
        let size = "local size = 0 for _ in pairs(t) do size = size + 1 end return size";
        for script in [
            format!("{list} return #cjson.decode(cjson.encode(t))"),
            format!("{list} return #cmsgpack.unpack(cmsgpack.pack(t))"),
            format!("{map} t = cjson.decode(cjson.encode(t)) {size}"),
            format!("{map} t = cmsgpack.unpack(cmsgpack.pack(t)) {size}"),
            format!("{list} return select(2, table.concat(t):gsub('v', {{v = 'w'}}))"),
        ] {
            assert_eq!(reply(&script), Value::Int(count), "{script}");
        }
        assert!(
            matches!(reply(&format!("{list} return t")), Value::Array(all) if all.len() == count as usize)
        );
    }
    assert_eq!(reply("local t = {} for i = 1, 1e4 do t[i] = cjson.new() end return #t"), Value::Int(10_000));
}

#[test]
fn libraries_accept_thousands_of_arguments() {
    // `bytes` is the output for each argument. The count of 7900 is just below Lua's limit of 8000 values
    // for one call.
    for (call, bytes) in [
        ("cmsgpack.pack(unpack(t))", 2),
        ("struct.pack(('s'):rep(#t), unpack(t))", 2),
        ("string.format(('%s'):rep(#t), unpack(t))", 1),
        ("string.char(unpack(t))", 1),
    ] {
        let script = format!("local t = {{}} for i = 1, 7900 do t[i] = '1' end return #{call}");
        assert_eq!(reply(&script), Value::Int(7900 * bytes), "{call}");
    }
}

#[test]
fn large_replies_convert_to_lua() {
    let vm = Vm::take(Instant::now() + LONG).unwrap();
    let values = vec![Value::Bulk(Bytes::from_static(b"v")); 100_000];
    let pairs = vec![(Value::text("k"), Value::text("v")); 10_000];
    for (reply, protocol, length) in [
        (Value::Array(values), RespVersion::Resp2, 100_000),
        (Value::Map(pairs.clone()), RespVersion::Resp2, 20_000),
        (Value::Pairs(pairs.clone()), RespVersion::Resp3, 10_000),
        (Value::Named(pairs), RespVersion::Resp2, 10_000),
    ] {
        let converted = convert::to_lua(&vm.lua, &reply, protocol).unwrap();
        assert_eq!(converted.as_table().unwrap().raw_len(), length);
    }

    // The elements share one buffer of 1 MiB, but Lua would need 100 copies.
    let shared = Value::Array(vec![Value::Bulk(vec![b'x'; 1 << 20].into()); 100]);
    let error = convert::to_lua(&vm.lua, &shared, RespVersion::Resp2).unwrap_err();
    assert!(error.downcast_ref::<ReplyTooLarge>().is_some(), "{error}");
}

/// The expected values are those of Redis 7.0.15.
#[test]
fn replaced_standard_functions_match_redis() {
    for (expression, expected) in [
        ("table.concat({1, 'a', 2.5}, ', ')", "1, a, 2.5"),
        ("table.concat({1, 2, 3}, '-', 2) .. table.concat({}, 'x')", "2-3"),
        ("table.concat({1, {}})", "user_script:1: invalid value (table) at index 2 in table for 'concat'"),
        ("table.concat()", "user_script:1: bad argument #1 to 'concat' (table expected, got no value)"),
        ("math.max(1, '7', 3) .. math.min(2, -1.5)", "7-1.5"),
        ("math.max()", "user_script:1: bad argument #1 to 'max' (number expected, got no value)"),
        ("string.char(104, '105')", "hi"),
        ("string.char(256)", "user_script:1: bad argument #1 to 'char' (invalid value)"),
        ("string.format('%5.2f %s', 1, 'a')", " 1.00 a"),
        (
            "string.format('%d', 'x')",
            "user_script:1: bad argument #2 to 'format' (number expected, got string)",
        ),
        ("('%d'):format({})", "user_script:1: bad argument #1 to 'format' (number expected, got table)"),
        ("string.format('%y', 1)", "user_script:1: invalid option '%y' to 'format'"),
        ("table.insert(t, 1, 'x') or table.insert(t, 5, 'y') or table.concat(t)", "xabcy"),
        (
            "table.remove(t, 1) .. table.remove(t) .. table.concat(t) .. select('#', table.remove(t, 5))",
            "acb0",
        ),
        ("table.sort(t, function(a, b) return a > b end) or table.concat(t)", "cba"),
        ("table.foreachi(t, function(i, v) if i == 2 then return v end end)", "b"),
        ("select(2, xpcall(function() error('e', 0) end, function(e) return e .. '!' end))", "e!"),
        ("coroutine.wrap(function(a) coroutine.yield(a .. 'b') end)('a')", "ab"),
        ("coroutine.wrap(function() error('e', 0) end)()", "user_script:1: e"),
        ("('ab'):gsub('.', setmetatable({}, {__index = function(_, k) return k .. k end}))", "aabb"),
        ("loadstring('return \"' .. ('x'):rep(1000) .. '\"')():len() .. ''", "1000"),
    ] {
        let script = format!(
            "local t = {{'a', 'b', 'c'}} return (select(2, pcall(function() return ({expression}) end)))"
        );
        assert_eq!(reply(&script), Value::text(expected), "{expression}");
    }
}

/// Nested calls of `gsub` share one limit, also when a metamethod makes them.
#[test]
fn nested_gsub_output_is_limited() {
    let script = "local big, t = ('x'):rep(2e7), {} \
                  setmetatable(t, {__index = function(_, k) return k == 'a' and big or ('ab'):gsub('.', t) end}) \
                  return ('ab'):gsub('.', t)";
    assert_error(script, "result is longer than");
}

/// The parser does not anchor the name of a chunk, so a collection during parsing frees it.
#[test]
fn cve_2025_49844_chunk_name_survives_garbage_collection() {
    let script = r"
        local names = {}
        for i = 1, 2000 do names[i] = 'n' .. i .. ' = 1 ' end
        local code = table.concat(names) .. ' ('
        for i = 1, 200 do
          local _, why = loadstring(code, '=chunk' .. i .. '\0hidden')
          if why:sub(1, #('chunk' .. i) + 1) ~= 'chunk' .. i .. ':' then return why end
        end
        return 'intact'";
    assert_eq!(reply(script), Value::text("intact"));
    // A name with metamethods must not bypass the truncation at the NUL byte.
    let disguised = r"local name = setmetatable({}, {__tostring = function()
          return {match = function() return '=a\0b' end} end})
        return loadstring('return 1', name)";
    assert_error(disguised, "string expected, got table");
    // The published exploit needs finalizers and control of the collector.
    assert_error("return newproxy(true)", "nonexistent global variable 'newproxy'");
    assert_eq!(reply("return collectgarbage('step')"), Value::Int(0));
}

/// `unpack` computes the number of results with a signed overflow.
#[test]
fn cve_2025_46817_unpack_rejects_overflowing_ranges() {
    for range in [
        "-2, 2147483647",
        "0, 2147483647",
        "-2147483648, -2",
        "-2147483648, 2147483647",
        "'-1', '2147483647'",
    ] {
        assert_error(&format!("return {{unpack({{1, 2, 3}}, {range})}}"), "too many results to unpack");
    }
    assert_eq!(reply("return select('#', unpack({}, 2147483647, 2147483647))"), Value::Int(1));
    assert_eq!(reply("return select('#', unpack({1}, -1, -2))"), Value::Int(0));
}

/// The lexer counts the `=` of a long bracket in an `int`. No text of 2^30 bytes may reach it.
#[test]
fn cve_2025_46819_oversized_long_bracket_never_reaches_the_lexer() {
    assert_error(
        "return loadstring('return [' .. ('='):rep(2 ^ 20):rep(2 ^ 10) .. '[')",
        "not enough memory",
    );
    let streamed = "local piece, n = ('='):rep(2 ^ 20), 0 \
                    return load(function() n = n + 1 return n == 1 and 'return [' or n < 2050 and piece or nil end)";
    assert_error(streamed, "result is longer than");
    assert_eq!(
        reply("local s = ('='):rep(1e5) return loadstring('return [' .. s .. '[a]' .. s .. ']')()"),
        Value::text("a")
    );
}

#[test]
fn library_loading_is_validated_and_limited() {
    let register = "redis.register_function";
    for (code, expected) in [
        ("return {".to_owned(), "Error compiling function: user_function:2:"),
        ("return 1".to_owned(), "No functions registered"),
        ("redis.call('ping')".to_owned(), "nonexistent global variable 'call'"),
        ("while true do end".to_owned(), "FUNCTION LOAD timeout"),
        (format!("{register}('a-b', function() end)"), "names can only contain"),
        (format!("for i = 1, 2 do {register}('f', function() end) end"), "already exists in the library"),
        (
            format!("{register}{{function_name = 'f', callback = function() end, flags = {{'x'}}}}"),
            "unknown flag",
        ),
    ] {
        let error = load_library(format!("#!lua name=lib\n{code}").as_bytes()).unwrap_err();
        assert!(matches!(&error, Value::Error(text) if text.contains(expected)), "{code}: {error:?}");
    }
}

#[test]
fn functions_keep_no_state_between_calls() {
    let code =
        b"#!lua name=lib\nlocal n = 0 redis.register_function('Next', function() n = n + 1 return n end)";
    let library = load_library(code).unwrap();
    let function = Some(crate::CalledFunction::of(&library.functions["next"]));
    let script = Arc::new(Script::parse_library(code).unwrap());
    let call = ScriptCall { script, keys: Vec::new(), arguments: Vec::new(), is_read_only: false, function };
    let mut vm = Vm::take(Instant::now() + LONG).unwrap();
    for _ in 0..2 {
        let result =
            vm.compiled(&call.script).and_then(|chunk| vm.call(chunk, &call, ReplyBudget::default()));
        assert!(matches!(result, Ok(Value::Int(1))));
    }
}

/// Returns the replies of two calls of the function `f`, and whether the second call reused the loaded
/// library.
fn call_twice(code: &str) -> ([Value; 2], bool) {
    // The top-level code creates a new closure each time that it runs. The collector must not reuse its
    // address.
    let probe =
        "local function probe() end redis.register_function('id', function() return tostring(probe) end)";
    let script =
        Arc::new(Script::parse_library(format!("#!lua name=lib\n{probe} {code}").as_bytes()).unwrap());
    let mut vm = Vm::take(Instant::now() + LONG).unwrap();
    vm.lua.gc_stop();
    let [first_id, first, second_id, second] = ["id", "f", "id", "f"].map(|name| {
        let function = Some(crate::CalledFunction { name: name.to_owned(), allows_oom: false });
        let script = script.clone();
        let call =
            ScriptCall { script, keys: Vec::new(), arguments: Vec::new(), is_read_only: false, function };
        match vm.compiled(&call.script).and_then(|compiled| vm.call(compiled, &call, ReplyBudget::default()))
        {
            Ok(reply) | Err(ScriptFailure::Error(reply)) => reply,
            Err(ScriptFailure::Limit(limit)) => Value::err(limit),
        }
    });
    ([first, second], first_id == second_id)
}

#[test]
fn stateless_libraries_are_loaded_once() {
    for code in [
        "redis.register_function('f', function() return 1 end)",
        "redis.register_function{function_name = 'f', callback = function() return 1 end, flags = {'no-writes'}} \
         local function later() end redis.register_function('g', function() later() end)",
        "local ONE, name, unset, yes = 3 - 2, 'f' .. '', nil, true local function one() return yes and ONE end \
         server.register_function(name, function() return unset or one() end)",
        "local one local function get() return one() end one = function() return 1.5 end \
         redis.register_function('f', get)",
        "for i = 1, 100 do redis.register_function('f' .. i, function() return i end) end \
         redis.register_function('f', function() return 1 end)",
        // The variables and tables of a call end with it.
        "redis.register_function('f', function() local n, t = 0, {} \
         local function add() n = n + 1 t[n] = n end add() return #t end)",
        "redis.register_function('f', function() return loadstring('return _G')() == _G end)",
    ] {
        assert_eq!(call_twice(code), ([Value::Int(1), Value::Int(1)], true), "{code}");
    }
}

#[test]
fn libraries_that_could_keep_state_are_loaded_for_each_call() {
    let counter = "function() t[#t + 1] = 1 return #t end";
    let register = format!("redis.register_function('f', {counter})");
    for code in [
        "local n = 0 local function add() return (function() n = n + 1 return n end)() end \
         redis.register_function('f', function() return add() end)"
            .to_owned(),
        "for n = 0, 0 do redis.register_function('f', function() n = n + 1 return n end) end".to_owned(),
        format!("local t = {{}} {register}"),
        format!("local t {register} t = {{}}"),
        format!("local t = {{}} for i = 1, 0 do t = 1 end {register}"),
        format!("local t = {{}} redis.log(0, 'x') {register}"),
        format!("local t = redis and {{}} or 1 {register}"),
        format!("local t = ({{{{}}}})[1] {register}"),
        format!("local t = {{function_name = 'g', callback = probe}} redis.register_function(t) {register}"),
        format!("local function new() return {{}} end local t = new() {register}"),
        format!("local function add(t) {register} end add({{}})"),
        format!("local function add(...) local t = arg {register} end add()"),
        format!(
            "local function new() local t = {{}} return {counter} end redis.register_function('f', new())"
        ),
        format!("local s = 'x' s.gsub(s, '.', function() local t = {{}} {register} end)"),
        format!("redis.REDIS_VERSION.gsub('x', '.', function() local t = {{}} {register} end)"),
        format!("local function add() local t = {{}} {register} end (add or redis.log)()"),
        "local digits = ('12'):gmatch('.') redis.register_function('f', function() return digits() + 0 end)"
            .to_owned(),
    ] {
        assert_eq!(call_twice(&code), ([Value::Int(1), Value::Int(1)], false), "{code}");
    }
}

#[test]
fn scripts_keep_no_state_in_their_environment() {
    for write in [
        "KEYS.x = 1 ARGV.x = 1 setmetatable(ARGV, {__index = {y = 1}})",
        "x = 1",
        "rawset(_G, 'x', 1)",
        "table.insert(_G, 1)",
        "setmetatable(_G, {})",
        "getmetatable(_G).__index.x = 1",
    ] {
        // The write may fail. Both scripts run on this thread's VM, so the second would see what the first
        // left behind.
        reply(write);
        let is_clean =
            "return not (KEYS.x or ARGV.x or ARGV.y or next(_G) or pcall(function() return x end))";
        assert_eq!(reply(is_clean), Value::Int(1), "{write}");
    }
}

#[test]
fn server_is_an_alias_of_redis() {
    assert_eq!(reply("return server == redis"), Value::Int(1));
    let library = load_library(b"#!lua name=lib\nserver.register_function('f', function() end)").unwrap();
    assert!(library.functions.contains_key("f"));
}

#[test]
fn os_has_only_a_clock_and_libraries_cannot_read_it_while_loading() {
    assert_eq!(reply("local start = os.clock() while os.clock() == start do end return 1"), Value::Int(1));
    assert_eq!(
        reply("return not (os.execute or os.exit or os.getenv or os.remove or os.time)"),
        Value::Int(1)
    );
    let error = load_library(b"#!lua name=lib\nlocal start = os.clock()").unwrap_err();
    assert!(matches!(&error, Value::Error(text) if text.contains("global variable 'os'")), "{error:?}");
}

#[test]
fn garbage_does_not_discard_compiled_scripts() {
    // The script's strings exceed the memory that a VM may keep between scripts. They are garbage once it
    // ends, so the VM and its compiled scripts must be kept.
    let count = SCRIPT_SPARE_BYTES_MAX / 1024;
    let code =
        format!("local s, t = ('x'):rep(1024), {{}} for i = 1, {count} do t[i] = i .. s end return #t");
    assert_eq!(reply(&code), Value::count(count));
    assert!(!Vm::take(Instant::now() + LONG).unwrap().compiled.is_empty());
}

//! Every expression in the transcripts gives here what it gave in Redis 7.0.15.
//!
//! To record one, `SCRIPT FLUSH` and then `EVAL` the script that [`answer`] puts together.

use mlua::{Function, Lua, LuaString, Table};

use super::{bits, calls, json, msgpack, struct_pack, patterns};

/// Shows the result of an expression.
const SHOW: &str = include_str!("tests/transcripts/show.lua");

/// Returns a machine with the libraries, whose `pcall` gives errors to scripts as text.
fn machine() -> mlua::Result<Lua> {
    let lua = Lua::new();
    let globals = lua.globals();
    patterns::install(&lua, &globals.get::<Table>("string")?)?;
    globals.set("bit", bits::table(&lua)?)?;
    globals.set("cjson", json::table(&lua)?)?;
    globals.set("cmsgpack", msgpack::table(&lua)?)?;
    globals.set("struct", struct_pack::table(&lua)?)?;
    let pcall = "local pcall, raised = ...
        local function pass(succeeded, ...)
          if succeeded then return true, ... end
          return false, raised((...))
        end
        return function(...) return pass(pcall(...)) end";
    let pcall: Function =
        lua.load(pcall).call((globals.get::<Function>("pcall")?, lua.create_function(calls::raised)?))?;
    globals.set("pcall", pcall)?;
    Ok(lua)
}

/// Returns what an expression gives, as the transcripts show it.
fn answer(expression: &str) -> mlua::Result<String> {
    let script = format!("local function run() return {expression} end\n{SHOW}");
    let lua = machine()?;
    let shown: LuaString = lua.load(script).set_name("=user_script").eval()?;
    Ok(shown.to_string_lossy())
}

/// Plays a transcript: lines that begin with `> ` are expressions, the lines behind them the results.
fn play(transcript: &str) {
    let lines = transcript.lines().filter(|line| !line.starts_with('#')).collect::<Vec<_>>();
    let mut wrong = Vec::new();
    for exchange in lines.chunks(2) {
        let [expression, expected] = exchange else { panic!("no result: {exchange:?}") };
        let expression = expression.strip_prefix("> ").expect("an expression begins with `> `");
        let answer = answer(expression).unwrap_or_else(|error| format!("failed: {error}"));
        if answer != *expected {
            wrong.push(format!("{expression}\nRedis: {expected}\nhere:  {answer}"));
        }
    }
    assert!(lines.len() > 100, "only {} lines", lines.len());
    assert!(wrong.is_empty(), "{} of {} differ:\n{}", wrong.len(), lines.len() / 2, wrong.join("\n"));
}

#[test]
fn patterns_answer_as_redis() {
    play(include_str!("tests/transcripts/patterns.txt"));
}

#[test]
fn random_patterns_answer_as_redis() {
    play(include_str!("tests/transcripts/random_patterns.txt"));
}

#[test]
fn bit_answers_as_redis() {
    play(include_str!("tests/transcripts/bit.txt"));
}

#[test]
fn cjson_answers_as_redis() {
    play(include_str!("tests/transcripts/cjson.txt"));
}

#[test]
fn cmsgpack_answers_as_redis() {
    play(include_str!("tests/transcripts/cmsgpack.txt"));
}

#[test]
fn struct_answers_as_redis() {
    play(include_str!("tests/transcripts/struct.txt"));
}

/// Lua's memory limit does not see what Rust builds.
#[test]
fn results_have_a_limit() -> mlua::Result<()> {
    let lua = machine()?;
    lua.globals().set("text", lua.create_string(vec![b'a'; 40_000_000])?)?;
    for expression in [
        "string.gsub('ab', '.', function() return text end)",
        // The inner call builds the second half while the outer one has the first.
        "string.gsub('ab', '.', function() return (text:gsub('^a', 'b')) end)",
        "cmsgpack.pack(text, text)",
        "struct.pack('ss', text, text)",
    ] {
        let script = format!("return select(2, pcall(function() return {expression} end))");
        let answer: LuaString = lua.load(script).eval()?;
        assert!(answer.to_string_lossy().contains("result is longer than"), "{expression}");
    }
    Ok(())
}

#[test]
fn settings_end_with_their_application_data() -> mlua::Result<()> {
    let lua = machine()?;
    let depth = || lua.load("return cjson.encode_max_depth()").eval::<i64>();
    lua.load("cjson.encode_max_depth(5)").exec()?;
    assert_eq!(depth()?, 5);
    lua.remove_app_data::<json::JsonSettings>();
    assert_eq!(depth()?, 1000);
    Ok(())
}

/// Rust can hold only some thousand Lua values at once.
#[test]
fn nothing_in_rust_waits_for_the_garbage_collector() -> mlua::Result<()> {
    let lua = machine()?;
    lua.gc_stop();
    lua.load("for _ = 1, 10000 do string.gmatch('a', 'a')() end").exec()?;
    lua.load("for _ = 1, 10000 do pcall(string.gsub, 'a', 'a', function() error({}) end) end").exec()
}

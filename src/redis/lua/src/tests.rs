//! Replays Lua expressions recorded with Redis 7.0.15 and checks that the results match.
//!
//! To record one, run `SCRIPT FLUSH` and then `EVAL` the script that [`evaluate`] builds.

use mlua::{Function, Lua, LuaString, Table};

use super::{bit, json, library_helpers, msgpack, patterns, struct_pack};

/// Lua code that formats the result of an expression.
const SHOW: &str = include_str!("tests/transcripts/show.lua");

/// Returns a Lua VM with the libraries, whose `pcall` returns errors as strings.
fn new_vm() -> mlua::Result<Lua> {
    let lua = Lua::new();
    let globals = lua.globals();
    patterns::install(&lua, &globals.get::<Table>("string")?)?;
    globals.set("bit", bit::table(&lua)?)?;
    globals.set("cjson", json::table(&lua)?)?;
    globals.set("cmsgpack", msgpack::table(&lua)?)?;
    globals.set("struct", struct_pack::table(&lua)?)?;
    let pcall = "local pcall, raised = ...
        local function pass(succeeded, ...)
          if succeeded then return true, ... end
          return false, raised((...))
        end
        return function(...) return pass(pcall(...)) end";
    let pcall: Function = lua
        .load(pcall)
        .call((globals.get::<Function>("pcall")?, lua.create_function(library_helpers::caught_value)?))?;
    globals.set("pcall", pcall)?;
    Ok(lua)
}

/// Evaluates an expression and formats the result as in the transcripts.
fn evaluate(expression: &str) -> mlua::Result<String> {
    let script = format!("local function run() return {expression} end\n{SHOW}");
    let lua = new_vm()?;
    let shown: LuaString = lua.load(script).set_name("=user_script").eval()?;
    Ok(shown.to_string_lossy())
}

/// Replays a transcript. A line that starts with `> ` is an expression, and the next line is its result.
fn replay(transcript: &str) {
    let lines = transcript.lines().filter(|line| !line.starts_with('#')).collect::<Vec<_>>();
    let mut mismatches = Vec::new();
    for exchange in lines.chunks(2) {
        let [expression, expected] = exchange else { panic!("no result: {exchange:?}") };
        let expression = expression.strip_prefix("> ").expect("an expression begins with `> `");
        let actual = evaluate(expression).unwrap_or_else(|error| format!("failed: {error}"));
        if actual != *expected {
            mismatches.push(format!("{expression}\nRedis: {expected}\nhere:  {actual}"));
        }
    }
    assert!(lines.len() > 100, "only {} lines", lines.len());
    assert!(
        mismatches.is_empty(),
        "{} of {} differ:\n{}",
        mismatches.len(),
        lines.len() / 2,
        mismatches.join("\n")
    );
}

#[test]
fn patterns_match_redis() {
    replay(include_str!("tests/transcripts/patterns.txt"));
}

#[test]
fn random_patterns_match_redis() {
    replay(include_str!("tests/transcripts/random_patterns.txt"));
}

#[test]
fn bit_matches_redis() {
    replay(include_str!("tests/transcripts/bit.txt"));
}

#[test]
fn cjson_matches_redis() {
    replay(include_str!("tests/transcripts/cjson.txt"));
}

#[test]
fn cmsgpack_matches_redis() {
    replay(include_str!("tests/transcripts/cmsgpack.txt"));
}

#[test]
fn struct_matches_redis() {
    replay(include_str!("tests/transcripts/struct.txt"));
}

/// Lua's memory limit does not cover strings built in Rust.
#[test]
fn result_size_is_limited() -> mlua::Result<()> {
    let lua = new_vm()?;

    // One copy of this text fits in a result, but two do not.
    lua.globals().set("text", lua.create_string(vec![b'a'; 40_000_000])?)?;
    for expression in [
        "string.gsub('ab', '.', function() return text end)",
        // The inner call builds the second half while the outer one has the first.
        "string.gsub('ab', '.', function() return (text:gsub('^a', 'b')) end)",
        "cmsgpack.pack(text, text)",
        "struct.pack('ss', text, text)",
    ] {
        let script = format!("return select(2, pcall(function() return {expression} end))");
        let actual: LuaString = lua.load(script).eval()?;
        assert!(actual.to_string_lossy().contains("result is longer than"), "{expression}");
    }
    Ok(())
}

#[test]
fn removing_app_data_resets_cjson_settings() -> mlua::Result<()> {
    let lua = new_vm()?;
    let depth = || lua.load("return cjson.encode_max_depth()").eval::<i64>();
    lua.load("cjson.encode_max_depth(5)").exec()?;
    assert_eq!(depth()?, 5);
    lua.remove_app_data::<json::JsonSettings>();

    // The default of cjson.
    assert_eq!(depth()?, 1000);
    Ok(())
}

/// Rust can reference only a few thousand Lua values at once.
#[test]
fn garbage_holds_no_rust_references() -> mlua::Result<()> {
    let lua = new_vm()?;
    lua.gc_stop();
    lua.load("for _ = 1, 10000 do string.gmatch('a', 'a')() end").exec()?;
    lua.load("for _ = 1, 10000 do pcall(string.gsub, 'a', 'a', function() error({}) end) end").exec()
}

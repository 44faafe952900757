//! The Lua sandbox that runs scripts, with the libraries of Redis 7.0.
//!
//! [`Script::parse`] reads a script and [`run`] executes it. The script reaches data only through the
//! caller's [`ScriptHost`].
//!
//! A function library (`FUNCTION LOAD`) is a script too: its top-level code registers the functions that
//! `FCALL` executes. That code runs again for each call, so that no call can leave state for the next. It
//! is skipped only if the bytecode shows that the library cannot keep state (`library_state.rs`).

#![forbid(unsafe_code)]

mod bit;
mod convert;
mod function_library;
mod json;
mod library_helpers;
mod library_state;
pub mod limits;
mod msgpack;
mod patterns;
mod redis_library;
mod script;
mod stdlib;
mod struct_pack;
#[cfg(test)]
mod tests;
mod vm;

pub use convert::charge_reply;
pub use function_library::library_name;
pub use script::{CalledFunction, MemoryPolicy, Script, ScriptCall, only_reads, sha1_hex};
pub use vm::{LimitExceeded, ScriptFailure, ScriptHost, check, load_library, run, set_memory_limit};

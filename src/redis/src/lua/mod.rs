//! The Lua sandbox that runs scripts, with the libraries of Redis 7.0.
//!
//! [`Script::parse`] reads a script and [`run`] executes it. The script reaches data only through the caller's
//! [`ScriptHost`].

mod bit;
mod convert;
mod json;
mod library_helpers;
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
pub use script::{MemoryPolicy, Script, ScriptCall, sha1_hex};
pub use vm::{LimitExceeded, ScriptFailure, ScriptHost, check, run};

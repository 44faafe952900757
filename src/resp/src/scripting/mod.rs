//! Scripts: `EVAL`, `EVALSHA`, `SCRIPT`, and transactions that hold them.
//!
//! A script runs at the node that leads its first key, on copies of the entries it names or asks for (`workspace`).
//! Then everything takes effect as one transaction, on the condition that nobody has changed what the script read.
//! Otherwise the script runs again. Scripts with the same first key run one after the other and take effect together
//! (`jobs`), so that many clients may use one key.
//!
//! Guarantees: a script takes effect as a whole, once, or not at all. One that ends with an error changes nothing,
//! unless it returns the error as its answer.
//!
//! | Part | Files |
//! |---|---|
//! | Commands | `commands` |
//! | Other nodes | `remote` |
//! | Queues, attempts, threads | `jobs`, `threads` |
//! | Limits on time and reply size | `execute`, `budget` |
//! | What a script reads and writes | `workspace` |
//! | Lua | `vm`, `sandbox.lua`, `convert`, `lua` |

pub(crate) mod commands;
mod execute;
mod scheduler;
mod forward;
mod thread_pool;
pub(crate) mod overlay;

use std::sync::Arc;

use bytes::Bytes;
use sha1::{Digest, Sha1};

use quorate_redis::protocol::Value;
use quorate_common::limits::SCRIPT_BYTES_MAX;

pub(crate) use scheduler::Scripts;
pub(crate) use forward::serve;

/// The flag of a script that only reads.
const NO_WRITES: &str = "no-writes";
/// Other flags that Redis knows. They ask for nothing that is not so here anyway.
const FLAGS: [&str; 4] = ["allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

/// A script that a client sent.
#[derive(Debug)]
pub(crate) struct Script {
    /// The SHA-1 of the text, in lower-case hex digits.
    pub(crate) sha: String,
    /// The text as the client sent it.
    text: Bytes,
    /// The Lua code in it.
    pub(crate) code: Bytes,
    /// Whether the script says of itself that it only reads.
    is_read_only: bool,
}

/// A call of a script.
#[derive(Debug, Clone)]
pub(crate) struct ScriptCall {
    pub(crate) script: Arc<Script>,
    pub(crate) keys: Vec<Bytes>,
    pub(crate) arguments: Vec<Bytes>,
    /// Whether the script may only read.
    pub(crate) is_read_only: bool,
}

impl Script {
    /// Reads a script, which may begin with a line such as `#!lua flags=no-writes`.
    ///
    /// # Errors
    /// The answer to a script that Redis would refuse too.
    pub(crate) fn parse(text: &[u8]) -> Result<Self, Value> {
        if text.len() > SCRIPT_BYTES_MAX {
            return Err(Value::err(format_args!("scripts are at most {SCRIPT_BYTES_MAX} bytes long")));
        }
        let (sha, mut is_read_only) = (sha1_hex(text), false);
        // Copied, because the argument shares the buffer it was read into.
        let text = Bytes::copy_from_slice(text);
        let mut code = text.clone();
        if text.starts_with(b"#!") {
            let end = text.iter().position(|&byte| byte == b'\n');
            let end = end.ok_or_else(|| Value::err("Invalid script shebang"))?;
            // The line end stays, so that errors name the right line.
            code = text.slice(end..);
            is_read_only =
                flags(&String::from_utf8_lossy(&text[2..end]))?.iter().any(|flag| flag == NO_WRITES);
        }
        Ok(Self { sha, text, code, is_read_only })
    }
}

/// Returns the flags in the first line of a script.
fn flags(line: &str) -> Result<Vec<String>, Value> {
    let mut words = line.split_ascii_whitespace();
    let engine = words.next().unwrap_or_default();
    if engine != "lua" {
        return Err(Value::err(format_args!("Unexpected engine in script shebang: {engine}")));
    }
    let mut all = Vec::new();
    for word in words {
        let Some(flags) = word.strip_prefix("flags=") else {
            return Err(Value::err(format_args!("Unknown lua shebang option: {word}")));
        };
        for flag in flags.split(',').filter(|flag| !flag.is_empty()) {
            if flag != NO_WRITES && !FLAGS.contains(&flag) {
                return Err(Value::err(format_args!("Unexpected flag in script shebang: {flag}")));
            }
            all.push(flag.to_owned());
        }
    }
    Ok(all)
}

/// Returns the SHA-1 of a text in lower-case hex digits.
pub(crate) fn sha1_hex(text: &[u8]) -> String {
    let digits =
        |byte: &u8| [byte >> 4, byte & 0xf].map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)]));
    Sha1::digest(text).iter().flat_map(digits).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_line_may_say_what_a_script_does() {
        let is_read_only = |text: &str| Script::parse(text.as_bytes()).map(|script| script.is_read_only);
        assert_eq!(is_read_only("return 1"), Ok(false));
        assert_eq!(is_read_only("#!lua\nreturn 1"), Ok(false));
        assert_eq!(is_read_only("#!lua flags=allow-oom,no-writes\nreturn 1"), Ok(true));
        for refused in ["#!lua", "#!python\n", "#!lua name=x\n", "#!lua flags=quick\n"] {
            assert!(is_read_only(refused).is_err(), "{refused}");
        }
        assert_eq!(Script::parse(b"#!lua\nreturn 1").unwrap().code, "\nreturn 1");
    }

    #[test]
    fn scripts_have_the_names_that_redis_gives_them() {
        assert_eq!(sha1_hex(b"return 1"), "e0e1f9fabfc9d4800c877a703b823ac0578ff8db");
    }
}

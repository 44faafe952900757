//! The source of a script, with its SHA-1 and shebang flags.

use std::sync::Arc;

use bytes::Bytes;
use quorate_api::functions::FunctionInfo;
use sha1::{Digest, Sha1};

use crate::limits::SCRIPT_BYTES_MAX;
use quorate_commands::protocol::Value;

/// The flag of a script that only reads.
const NO_WRITES: &str = "no-writes";
/// The flag of a script that may run when memory is full.
const ALLOW_OOM: &str = "allow-oom";
/// The flags of scripts and functions. The last four request behaviour that Quorate has anyway, so they are
/// ignored. `allow-key-locking` is Upstash's: it lets scripts on different keys run concurrently.
pub(super) const FLAGS: [&str; 6] =
    [NO_WRITES, ALLOW_OOM, "allow-stale", "no-cluster", "allow-cross-slot-keys", "allow-key-locking"];
/// Precedes the SHA-1 of a library, so that `EVALSHA` cannot name one.
const LIBRARY_PREFIX: &str = "library:";

/// What a script may do when memory is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemoryPolicy {
    /// Without a shebang: commands that may need memory are refused until the script's first write.
    UntilFirstWrite,
    /// With the flag `allow-oom` or `no-writes`: the script runs.
    Allow,
    /// With any other shebang: the script does not start.
    Deny,
}

/// A script or function library that a client sent.
#[derive(Debug)]
pub struct Script {
    /// The SHA-1 of the text, in lower-case hex digits. That of a library has a prefix.
    pub sha: String,
    /// The text as the client sent it.
    pub text: Bytes,
    /// The Lua code, without the shebang.
    pub code: Bytes,
    /// Whether the script declares the `no-writes` flag.
    pub is_read_only: bool,
    /// What the script may do when memory is full.
    pub memory_policy: MemoryPolicy,
}

/// A call of a script.
#[derive(Debug, Clone)]
pub struct ScriptCall {
    /// The script to run.
    pub script: Arc<Script>,
    /// The declared keys (`KEYS`).
    pub keys: Vec<Bytes>,
    /// The other arguments (`ARGV`).
    pub arguments: Vec<Bytes>,
    /// Whether the script may only read.
    pub is_read_only: bool,
    /// The function to call, if the script is a library.
    pub function: Option<CalledFunction>,
}

/// The function of a library that `FCALL` calls.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CalledFunction {
    /// The name under which the library registers the function.
    pub name: String,
    /// Whether the function may run when memory is full.
    pub allows_oom: bool,
}

impl CalledFunction {
    /// Describes a call of a registered function.
    pub fn of(function: &FunctionInfo) -> Self {
        let allows_oom = only_reads(function) || function.flags.iter().any(|flag| flag == ALLOW_OOM);
        Self { name: function.name.clone(), allows_oom }
    }
}

/// Returns whether a function has the `no-writes` flag.
pub fn only_reads(function: &FunctionInfo) -> bool {
    function.flags.iter().any(|flag| flag == NO_WRITES)
}

impl ScriptCall {
    /// Returns what the call may do when memory is full.
    pub fn memory_policy(&self) -> MemoryPolicy {
        match &self.function {
            Some(function) if function.allows_oom => MemoryPolicy::Allow,
            _ => self.script.memory_policy,
        }
    }
}

impl Script {
    /// Parses a function library, and skips its shebang. Flags belong to its functions.
    ///
    /// # Errors
    /// The error reply for an oversized library.
    pub fn parse_library(text: &[u8]) -> Result<Self, Value> {
        check_size(text)?;
        let sha = format!("{LIBRARY_PREFIX}{}", sha1_hex(text));
        let text = Bytes::copy_from_slice(text);
        let code = text.slice(memchr::memchr(b'\n', &text).unwrap_or(text.len())..);
        Ok(Self { sha, text, code, is_read_only: false, memory_policy: MemoryPolicy::Deny })
    }

    /// Returns whether this is a function library.
    pub fn is_library(&self) -> bool {
        self.sha.starts_with(LIBRARY_PREFIX)
    }

    /// Parses a script, which may start with a shebang such as `#!lua flags=no-writes`.
    ///
    /// # Errors
    /// The error reply for an oversized script or an invalid shebang.
    pub fn parse(text: &[u8]) -> Result<Self, Value> {
        check_size(text)?;
        let sha = sha1_hex(text);
        let mut is_read_only = false;
        let mut memory_policy = MemoryPolicy::UntilFirstWrite;
        // Copy the text, so that the script does not retain the whole buffer that the argument was
        // read into.
        let text = Bytes::copy_from_slice(text);
        let mut code = text.clone();
        if text.starts_with(b"#!") {
            let end = text.iter().position(|&byte| byte == b'\n');
            let end = end.ok_or_else(|| Value::err("Invalid script shebang"))?;
            // Keeps the newline, so that errors report correct line numbers.
            code = text.slice(end..);
            let flags = flags(&String::from_utf8_lossy(&text[2..end]))?;
            is_read_only = flags.iter().any(|flag| flag == NO_WRITES);
            let allows_oom = is_read_only || flags.iter().any(|flag| flag == ALLOW_OOM);
            memory_policy = if allows_oom { MemoryPolicy::Allow } else { MemoryPolicy::Deny };
        }
        Ok(Self { sha, text, code, is_read_only, memory_policy })
    }
}

fn check_size(text: &[u8]) -> Result<(), Value> {
    if text.len() > SCRIPT_BYTES_MAX {
        return Err(Value::err(format_args!("script exceeds the size limit of {SCRIPT_BYTES_MAX} bytes")));
    }
    Ok(())
}

fn flags(line: &str) -> Result<Vec<String>, Value> {
    let mut tokens = line.split_ascii_whitespace();
    let engine = tokens.next().unwrap_or_default();
    if engine != "lua" {
        return Err(Value::err(format_args!("Unexpected engine in script shebang: {engine}")));
    }
    let mut all = Vec::new();
    for option in tokens {
        let Some(flags) = option.strip_prefix("flags=") else {
            return Err(Value::err(format_args!("Unknown lua shebang option: {option}")));
        };
        for flag in flags.split(',').filter(|flag| !flag.is_empty()) {
            if !FLAGS.contains(&flag) {
                return Err(Value::err(format_args!("Unexpected flag in script shebang: {flag}")));
            }
            all.push(flag.to_owned());
        }
    }
    Ok(all)
}

/// Returns the SHA-1 of a text in lower-case hex digits.
pub fn sha1_hex(text: &[u8]) -> String {
    let digits =
        |byte: &u8| [byte >> 4, byte & 0xf].map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)]));
    Sha1::digest(text).iter().flat_map(digits).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shebang_flags_are_parsed() {
        let is_read_only = |text: &str| Script::parse(text.as_bytes()).map(|script| script.is_read_only);
        assert_eq!(is_read_only("return 1"), Ok(false));
        assert_eq!(is_read_only("#!lua\nreturn 1"), Ok(false));
        assert_eq!(is_read_only("#!lua flags=allow-oom,no-writes\nreturn 1"), Ok(true));
        for invalid in ["#!lua", "#!python\n", "#!lua name=x\n", "#!lua flags=quick\n"] {
            assert!(is_read_only(invalid).is_err(), "{invalid}");
        }
        assert_eq!(Script::parse(b"#!lua\nreturn 1").unwrap().code, "\nreturn 1");
    }

    #[test]
    fn script_sha1_matches_redis() {
        assert_eq!(sha1_hex(b"return 1"), "e0e1f9fabfc9d4800c877a703b823ac0578ff8db");
    }
}

//! The name under which the binary was invoked. As `redis-server` or `valkey-server`, it accepts the
//! arguments of a Redis server.

use std::path::Path;

/// Returns whether the name is `redis-server` or `valkey-server`.
pub(crate) fn is_redis_server() -> bool {
    is("redis-server") || is_valkey_server()
}

pub(crate) fn is_valkey_server() -> bool {
    is("valkey-server")
}

pub(crate) fn is(name: &str) -> bool {
    let program = std::env::args_os().next().unwrap_or_default();
    Path::new(&program).file_name().is_some_and(|own| own == name)
}

//! `CACHE.INVALIDATE`. Unlike the other `CACHE.*` commands it has no key, and is sent to every group.

use quorate_commands::errors;
use quorate_commands::planners::args::{is_keyword, syntax_error};
use quorate_commands::protocol::Value;
use quorate_primitives::limits::KEY_BYTES_MAX;
use quorate_state::command::Invalidation;

use super::Call;

/// `CACHE.INVALIDATE TAG tag …` or `CACHE.INVALIDATE PREFIX prefix`: invalidates all keys with one of the
/// tags or with the prefix.
pub(super) async fn invalidate(call: &mut Call<'_>) -> Value {
    let namespace = call.context.namespace;
    let all = match call.arguments {
        [arg, tags @ ..] if is_keyword(arg, "tag") && !tags.is_empty() => {
            match Invalidation::of_tags(namespace, tags) {
                Ok(all) => all,
                Err(error) => return Value::err(error),
            }
        }
        [arg, prefix] if is_keyword(arg, "prefix") && prefix.len() <= KEY_BYTES_MAX => {
            vec![Invalidation::Prefix(namespace, prefix.clone())]
        }
        _ => return syntax_error(),
    };
    match call.node.invalidate(all, call.session.request(call.node)).await {
        Ok(()) => Value::OK,
        Err(error) => errors::to_reply(&error),
    }
}

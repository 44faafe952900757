//! `ACL`: the connection's user and the command categories. Users and permissions are defined by tokens,
//! which `quorate token` manages.

use bytes::Bytes;
use quorate_redis::protocol::Value;

use super::{Call, command, help, subcommand_arity_error, unknown_subcommand};
use crate::command_info;

const HELP: &[&str] = &[
    "CAT [<category>]",
    "    List the command categories, or the commands in one.",
    "WHOAMI",
    "    Return the user of this connection's token.",
];

/// `ACL CAT|WHOAMI|HELP`.
pub(super) fn run(call: &Call<'_>) -> Value {
    let Some((subcommand, arguments)) = call.arguments.split_first() else {
        return Value::err("syntax error");
    };
    match (subcommand.to_ascii_lowercase().as_slice(), arguments) {
        (b"whoami", []) => Value::Bulk(Bytes::from(call.session.user().to_owned())),
        (b"cat", []) => Value::Array(command_info::CATEGORIES.map(Value::text).to_vec()),
        (b"cat", [category]) => match command::in_category(category) {
            Some(names) => Value::Array(names.into_iter().map(Value::text).collect()),
            None => {
                let category = crate::reply::quoted(category);
                Value::err(format_args!("Unknown category '{category}'"))
            }
        },
        (b"help", []) => help("ACL", HELP),
        (b"whoami" | b"cat" | b"help", _) => subcommand_arity_error("acl", subcommand),
        _ => unknown_subcommand("ACL", subcommand),
    }
}

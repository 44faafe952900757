//! `ACL`: the user of this connection, and the categories of commands. Users and their rights come from
//! tokens, which `quorate token` changes.

use bytes::Bytes;

use super::{Call, command, help, no_subcommand, wrong_number};
use crate::command_info;
use quorate_redis::protocol::Value;

const HELP: &[&str] = &[
    "CAT [<category>]",
    "    The categories of commands, or the commands of one.",
    "WHOAMI",
    "    The user of the token this connection showed.",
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
        (b"whoami" | b"cat" | b"help", _) => wrong_number("acl", subcommand),
        _ => no_subcommand("ACL", subcommand),
    }
}

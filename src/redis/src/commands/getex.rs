//! `GETEX` and `GETDEL`: read a value and change its expiry or delete it.

use bytes::Bytes;
use quorate_base::key::Key;
use quorate_state::command::{Command, Condition, Delete, Expire, ExpireCondition, Persist};

use super::args::{PlanResult, at_least, exactly, is_keyword, key, read_value, syntax_error};
use super::spec::{DataCommand, KeyPositions, Spec, WRITE_FAST};
use super::time::ExpiryOption;
use super::txn::read_string_then;
use crate::plan::{Context, Plan};
use crate::protocol::Value;

/// The commands of this file.
pub(super) const COMMANDS: &[DataCommand] = &[
    Spec::new("string", "getdel", 2, WRITE_FAST, KeyPositions::ONE)
        .docs("6.2.0", "O(1)", "Get the value of a key and delete the key.")
        .planned_by(getdel),
    Spec::new("string", "getex", -2, WRITE_FAST, KeyPositions::ONE)
        .docs("6.2.0", "O(1)", "Get the value of a key and optionally change its expiry.")
        .differs("PERSIST on a key that never expires counts as a change for WATCH.")
        .planned_by(getex),
];

fn getdel(context: &Context, args: &[Bytes]) -> PlanResult {
    let [name] = exactly(args)?;
    let key = key(context, name)?;
    Ok(get_then(key.clone(), Command::Delete(Delete { key, condition: Condition::None })))
}

fn getex(context: &Context, args: &[Bytes]) -> PlanResult {
    let ([name], mut rest) = at_least(args)?;
    let key = key(context, name)?;
    let (mut persist, mut time) = (false, None);
    while let Some(arg) = rest.first() {
        rest = match arg {
            arg if is_keyword(arg, "persist") && time.is_none() => {
                persist = true;
                &rest[1..]
            }
            _ if persist => return Err(syntax_error()),
            _ => ExpiryOption::parse_into(&mut time, rest)?,
        };
    }
    Ok(match time {
        Some(time) => expiring(context, key, &time),
        None if persist => {
            get_then(key.clone(), Command::Persist(Persist { key, condition: Condition::None }))
        }
        None => read_value(key, Value::Null, Value::Bulk),
    })
}

fn expiring(context: &Context, key: Key, time: &ExpiryOption) -> Plan {
    match time.format.positive_ttl_ms(context, &time.amount, "getex") {
        Ok(ttl_ms) => {
            let only = ExpireCondition::Always;
            get_then(key.clone(), Command::Expire(Expire { key, ttl_ms, only }))
        }
        // Redis looks up the key before it validates the time.
        Err(error) => read_value(key, Value::Null, |_| error),
    }
}

/// Plans `command` and replies with the key's previous value, ignoring the command's own reply for a missing
/// key.
fn get_then(key: Key, command: Command) -> Plan {
    read_string_then(key, command, |before, _| Value::bulk_or_null(before.map(|entry| entry.value)))
}

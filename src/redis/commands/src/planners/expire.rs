//! `EXPIRE`, `PEXPIRE`, `EXPIREAT` and `PEXPIREAT`. A time in the past deletes the key.

use bytes::Bytes;
use quorate_state::command::{ExpireCondition, Rejection, Reply};

use super::args::{PlanResult, at_least, fallback_reply, is_keyword, key, write_one};
use super::expiry_time::ExpiryFormat;
use super::spec::{DataCommand, KeyPositions, Spec, WRITE_FAST};
use crate::plan::Context;
use crate::protocol::Value;

pub(super) const COMMANDS: &[DataCommand] = &[
    Spec::new("generic", "expire", -3, WRITE_FAST, KeyPositions::ONE)
        .docs("1.0.0", "O(1)", "Set a key's time to live in seconds.")
        .planned_by(|context, args| expire_in(context, args, ExpiryFormat::Ex, "expire")),
    Spec::new("generic", "pexpire", -3, WRITE_FAST, KeyPositions::ONE)
        .docs("2.6.0", "O(1)", "Set a key's time to live in milliseconds.")
        .planned_by(|context, args| expire_in(context, args, ExpiryFormat::Px, "pexpire")),
    Spec::new("generic", "expireat", -3, WRITE_FAST, KeyPositions::ONE)
        .docs("1.2.0", "O(1)", "Set a key's expiry as a Unix timestamp in seconds.")
        .planned_by(|context, args| expire_in(context, args, ExpiryFormat::ExAt, "expireat")),
    Spec::new("generic", "pexpireat", -3, WRITE_FAST, KeyPositions::ONE)
        .docs("2.6.0", "O(1)", "Set a key's expiry as a Unix timestamp in milliseconds.")
        .planned_by(|context, args| expire_in(context, args, ExpiryFormat::PxAt, "pexpireat")),
];

fn expire_in(context: &Context, args: &[Bytes], form: ExpiryFormat, command: &str) -> PlanResult {
    let ([name, amount], options) = at_least(args)?;
    let only = parse_condition(options)?;
    let command = form.parse(context, amount, command)?.command(key(context, name)?, only);
    Ok(write_one(command, |reply| match reply {
        Reply::Written(_) | Reply::Deleted { .. } => Value::Int(1),
        Reply::Rejected(Rejection::Missing | Rejection::ConditionNotMet) => Value::Int(0),
        reply => fallback_reply(reply),
    }))
}

fn parse_condition(options: &[Bytes]) -> Result<ExpireCondition, Value> {
    const OPTIONS: [&str; 4] = ["nx", "xx", "gt", "lt"];
    let known = |option: &[u8]| OPTIONS.iter().any(|keyword| is_keyword(option, keyword));
    if let Some(other) = options.iter().find(|option| !known(option)) {
        let other = String::from_utf8_lossy(other);
        return Err(Value::err(format_args!("Unsupported option {other}")));
    }
    let [nx, xx, gt, lt] = OPTIONS.map(|keyword| options.iter().any(|option| is_keyword(option, keyword)));
    match (nx, xx, gt, lt) {
        (true, true, _, _) | (true, _, true, _) | (true, _, _, true) => {
            Err(Value::err("NX and XX, GT or LT options at the same time are not compatible"))
        }
        (_, _, true, true) => Err(Value::err("GT and LT options at the same time are not compatible")),
        (true, ..) => Ok(ExpireCondition::WithoutExpiryTime),
        // A key without an expiry time counts as expiring last, so `GT` never matches it, with or
        // without `XX`.
        (_, _, true, _) => Ok(ExpireCondition::Later),
        (_, true, _, true) => Ok(ExpireCondition::SoonerThanExisting),
        (_, _, _, true) => Ok(ExpireCondition::Sooner),
        (_, true, ..) => Ok(ExpireCondition::WithExpiryTime),
        _ => Ok(ExpireCondition::Always),
    }
}

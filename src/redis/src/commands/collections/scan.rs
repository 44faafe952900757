//! `HSCAN`, `SSCAN` and `ZSCAN`: walk through a collection that may change meanwhile.

use bytes::Bytes;

use crate::protocol::encode::double;
use crate::plan::Context;
use crate::protocol::Value;
use super::super::args::{Planned, at_least, is, key, read_head, syntax};
use super::super::glob::Glob;
use super::super::keys::type_of;
use super::super::keyspace::{SCAN_COUNT_DEFAULT, read_count, read_cursor};
use super::super::spec::{DataCommand, KeyPositions, READ, Spec};
use super::{ask, call, to_value, wrong_type};

const COMPLEXITY: &str = "O(1) a call, O(N) for all N parts";

/// The commands of this file.
pub(super) const COMMANDS: &[DataCommand] = &[
    Spec::new("hash", "hscan", -3, READ, KeyPositions::ONE)
        .docs("2.8.0", COMPLEXITY, "Some fields with their values, and where to go on.")
        .planned_by(hscan),
    Spec::new("set", "sscan", -3, READ, KeyPositions::ONE)
        .docs("2.8.0", COMPLEXITY, "Some members, and where to go on.")
        .planned_by(sscan),
    Spec::new("sorted-set", "zscan", -3, READ, KeyPositions::ONE)
        .docs("2.8.0", COMPLEXITY, "Some members with their scores, and where to go on.")
        .planned_by(zscan),
];

fn hscan(context: &Context, args: &[Bytes]) -> Planned {
    scan("hscan", 2, context, args)
}

fn sscan(context: &Context, args: &[Bytes]) -> Planned {
    scan("sscan", 1, context, args)
}

fn zscan(context: &Context, args: &[Bytes]) -> Planned {
    scan("zscan", 2, context, args)
}

/// Plans a scan. Each part comes as `step` values, the first of which the pattern is for.
fn scan(name: &str, step: usize, context: &Context, args: &[Bytes]) -> Planned {
    let ([name_of_key, cursor], options) = at_least(args)?;
    let (cursor, key) = (read_cursor(cursor)?, key(context, name_of_key)?);
    let (count, pattern) = match read_options(options) {
        Ok(options) => options,
        // Redis looks up the key before it parses the options.
        Err(error) => {
            let kind = call(name, vec!["0".into(), "1".into()])?.command.kind().name();
            return Ok(read_head(key, move |_, entry, _| match type_of(entry.as_ref()) {
                "none" => Value::Array(vec![Value::text("0"), Value::Array(Vec::new())]),
                found if found == kind => error,
                _ => wrong_type(),
            }));
        }
    };
    let call = call(name, vec![cursor.to_string().into(), count.to_string().into()])?;
    Ok(ask(key, call, move |reply| as_text(matching(to_value(reply), step, pattern.as_ref()))))
}

/// Parses `[MATCH pattern] [COUNT count]`.
fn read_options(options: &[Bytes]) -> Result<(usize, Option<Glob>), Value> {
    let (mut count, mut pattern) = (SCAN_COUNT_DEFAULT, None);
    for option in options.chunks(2) {
        match option {
            [word, value] if is(word, "count") => count = read_count(value)?,
            [word, value] if is(word, "match") => pattern = Some(Glob::checked(value)?),
            _ => return Err(syntax()),
        }
    }
    Ok((count, pattern))
}

/// Returns a page with its scores as text, which they are here in RESP3, too.
fn as_text(mut page: Value) -> Value {
    if let Value::Array(page) = &mut page
        && let Some(Value::Array(parts)) = page.get_mut(1)
    {
        for part in parts {
            if let Value::Double(score) = part {
                *part = Value::Bulk(double(*score).into());
            }
        }
    }
    page
}

/// Leaves out what does not match.
fn matching(mut page: Value, step: usize, pattern: Option<&Glob>) -> Value {
    if let (Some(pattern), Value::Array(page)) = (pattern, &mut page)
        && let Some(Value::Array(parts)) = page.get_mut(1)
    {
        let matches =
            |part: &[Value]| matches!(part.first(), Some(Value::Bulk(name)) if pattern.matches(name));
        *parts = parts.chunks(step).filter(|part| matches(part)).flatten().cloned().collect();
    }
    page
}

//! `HSCAN`, `SSCAN` and `ZSCAN`: cursor-based iteration over a collection that may change between calls.

use bytes::Bytes;

use super::super::args::{PlanResult, at_least, is_keyword, key, read_metadata, syntax_error};
use super::super::glob::Glob;
use super::super::keys::type_of;
use super::super::keyspace::{SCAN_COUNT_DEFAULT, parse_count, parse_cursor};
use super::super::spec::DataCommand;
use super::row::Cost::Slow;
use super::row::Output::Varying;
use super::row::{ACCESS, Row};
use super::{call, plan_read, to_value, wrong_type};
use crate::plan::Context;
use crate::protocol::Value;
use crate::protocol::encode::double;

const COMPLEXITY: &str = "O(1) per call, O(N) for all N elements";

pub(super) const COMMANDS: &[DataCommand] = &[
    Row::new("hash", "hscan", -3, Slow, &[ACCESS], Varying)
        .docs("2.8.0", COMPLEXITY, "Iterate over the fields and values of a hash.")
        .planned_by(|context, args| scan("hscan", 2, context, args)),
    Row::new("set", "sscan", -3, Slow, &[ACCESS], Varying)
        .docs("2.8.0", COMPLEXITY, "Iterate over the members of a set.")
        .planned_by(|context, args| scan("sscan", 1, context, args)),
    Row::new("sorted-set", "zscan", -3, Slow, &[ACCESS], Varying)
        .docs("2.8.0", COMPLEXITY, "Iterate over the members and scores of a sorted set.")
        .planned_by(|context, args| scan("zscan", 2, context, args)),
];

/// Plans a collection scan. Each element is `step` reply values; `MATCH` tests the first of them.
fn scan(name: &str, step: usize, context: &Context, args: &[Bytes]) -> PlanResult {
    let ([name_of_key, cursor], options) = at_least(args)?;
    let cursor = parse_cursor(cursor)?;
    let key = key(context, name_of_key)?;
    let options = match parse_options(name, options) {
        Ok(options) => options,
        // Redis looks up the key before it parses the options.
        Err(error) => {
            // This call, with a dummy cursor and count, is never executed. It only states the expected type.
            let kind = call(name, vec!["0".into(), "1".into()])?.command.kind().name();
            return Ok(read_metadata(key, move |_, entry, _| match type_of(entry.as_ref()) {
                "none" => Value::Array(vec![Value::text("0"), Value::Array(Vec::new())]),
                found if found == kind => error,
                _ => wrong_type(),
            }));
        }
    };
    let call = call(name, vec![cursor.to_string().into(), options.count.to_string().into()])?;
    Ok(plan_read(key, call, move |reply| page_reply(to_value(reply), step, &options)))
}

struct ScanOptions {
    count: usize,
    pattern: Option<Glob>,
    no_values: bool,
}

fn parse_options(name: &str, mut rest: &[Bytes]) -> Result<ScanOptions, Value> {
    let mut options = ScanOptions { count: SCAN_COUNT_DEFAULT, pattern: None, no_values: false };
    loop {
        rest = match rest {
            [] => return Ok(options),
            [arg, value, after @ ..] if is_keyword(arg, "count") => {
                options.count = parse_count(value)?;
                after
            }
            [arg, value, after @ ..] if is_keyword(arg, "match") => {
                options.pattern = Some(Glob::try_new(value)?);
                after
            }
            [arg, after @ ..] if is_keyword(arg, "novalues") => {
                if name != "hscan" {
                    return Err(Value::err("NOVALUES option can only be used in HSCAN"));
                }
                options.no_values = true;
                after
            }
            _ => return Err(syntax_error()),
        };
    }
}

/// Keeps the elements of a page that match, and formats scores as strings, as `ZSCAN` does even in RESP3.
fn page_reply(mut page: Value, step: usize, options: &ScanOptions) -> Value {
    if let Value::Array(page) = &mut page
        && let Some(Value::Array(elements)) = page.get_mut(1)
    {
        if let Some(pattern) = &options.pattern {
            let matches = |element: &[Value]| matches!(element.first(), Some(Value::Bulk(name)) if pattern.matches(name));
            *elements = elements.chunks(step).filter(|element| matches(element)).flatten().cloned().collect();
        }
        if options.no_values {
            *elements = std::mem::take(elements).into_iter().step_by(step).collect();
        }
        for element in elements {
            if let Value::Double(score) = element {
                *element = Value::Bulk(double(*score).into());
            }
        }
    }
    page
}

//! `SORT` and `SORT_RO`: sort the elements of a collection by their own values or by those of other keys.

use std::cmp::Ordering;

use bytes::Bytes;
use quorate_primitives::limits::KEY_BYTES_MAX;
use quorate_state::collection::parse_double;
use quorate_state::reply_budget::ReplyBudget;

use super::super::args::{PlanResult, at_least, integer, is_keyword, syntax_error};
use super::super::spec::{DataCommand, GROW, KeyPositions, READ, Spec};
use super::{strings, wrong_type};
use crate::plan::{StepCall, StepsPlan};
use crate::protocol::Value;

pub(super) const COMMANDS: &[DataCommand] = &[
    Spec::new("generic", "sort", -2, GROW, KeyPositions::ONE)
        .docs(
            "1.0.0",
            "O(N log N) for N elements",
            "Sort the elements of a list, set or sorted set, optionally storing the result.",
        )
        .planned_by(|_, args| sort(args, true)),
    Spec::new("generic", "sort_ro", -2, READ, KeyPositions::ONE)
        .docs(
            "7.0.0",
            "O(N log N) for N elements",
            "Sort the elements of a list, set or sorted set (read-only).",
        )
        .planned_by(|_, args| sort(args, false)),
];

/// The options of `SORT`.
#[derive(Debug, Default)]
struct SortOptions {
    by: Option<Bytes>,
    /// Whether the elements are not sorted, because a `BY` pattern has no `*` and so gives all of them the
    /// same weight.
    keeps_order: bool,
    get: Vec<Bytes>,
    limit: Option<(i64, i64)>,
    is_descending: bool,
    is_alpha: bool,
    target: Option<Bytes>,
}

impl SortOptions {
    fn parse(mut rest: &[Bytes], may_store: bool) -> Result<Self, Value> {
        let mut options = Self::default();
        while let [arg, after @ ..] = rest {
            rest = after;
            match after {
                _ if is_keyword(arg, "asc") => options.is_descending = false,
                _ if is_keyword(arg, "desc") => options.is_descending = true,
                _ if is_keyword(arg, "alpha") => options.is_alpha = true,
                [start, count, after @ ..] if is_keyword(arg, "limit") => {
                    options.limit = Some((integer(start)?, integer(count)?));
                    rest = after;
                }
                [pattern, after @ ..] if is_keyword(arg, "by") => {
                    options.by = Some(pattern.clone());
                    options.keeps_order |= !pattern.contains(&b'*');
                    rest = after;
                }
                [pattern, after @ ..] if is_keyword(arg, "get") => {
                    options.get.push(pattern.clone());
                    rest = after;
                }
                [target, after @ ..] if may_store && is_keyword(arg, "store") => {
                    options.target = Some(target.clone());
                    rest = after;
                }
                _ => return Err(syntax_error()),
            }
        }
        Ok(options)
    }

    /// Returns the first and the last index that the `LIMIT` selects from unsorted elements, or `None` if it
    /// selects none. With `DESC`, they count from the end.
    fn limit_indexes(&self) -> Option<[i64; 2]> {
        let (start, count) = self.limit.unwrap_or((0, -1));
        let first = start.max(0);
        let last = match count {
            0 => return None,
            ..0 => i64::MAX,
            _ => first.saturating_add(count - 1),
        };
        Some(if self.is_descending { [-1 - last, -1 - first] } else { [first, last] })
    }

    fn apply_limit<T>(&self, elements: Vec<T>) -> Vec<T> {
        let Some((start, count)) = self.limit else { return elements };
        let start = usize::try_from(start).unwrap_or(0);
        elements.into_iter().skip(start).take(usize::try_from(count).unwrap_or(usize::MAX)).collect()
    }
}

/// Plans `SORT` as a sequence of other commands, because the keys that `BY` and `GET` name depend on the
/// elements. `call` executes one such command, and their effects are applied atomically.
fn sort(args: &[Bytes], may_store: bool) -> PlanResult {
    let ([key], rest) = at_least(args)?;
    let key = key.clone();
    let options = SortOptions::parse(rest, may_store)?;

    Ok(StepsPlan::plan(move |call| {
        let elements = select_elements(call, key, &options)?;

        let mut columns = Vec::new();
        let mut budget = ReplyBudget::default();
        for pattern in &options.get {
            let column = lookup_pattern(call, pattern, &elements)?;
            for value in &column {
                budget.charge(value.as_ref().map_or(0, Bytes::len)).map_err(Value::err)?;
            }
            columns.push(column);
        }

        let results: Vec<Option<Bytes>> = if columns.is_empty() {
            elements.into_iter().map(Some).collect()
        } else {
            (0..elements.len()).flat_map(|at| columns.iter().map(move |column| column[at].clone())).collect()
        };

        let Some(target) = options.target else {
            return Ok(Value::Array(results.into_iter().map(Value::bulk_or_null).collect()));
        };

        call("del", vec![target.clone()])?;
        if results.is_empty() {
            return Ok(Value::Int(0));
        }
        call(
            "rpush",
            [target].into_iter().chain(results.into_iter().map(Option::unwrap_or_default)).collect(),
        )
    }))
}

/// Returns the elements within the `LIMIT`, in the requested order.
fn select_elements(call: &mut StepCall<'_>, key: Bytes, options: &SortOptions) -> Result<Vec<Bytes>, Value> {
    let range_command = match call("type", vec![key.clone()])? {
        Value::Simple("list") => Some("lrange"),
        Value::Simple("zset") => Some("zrange"),
        Value::Simple("set") => None,
        Value::Simple("none") => return Ok(Vec::new()),
        _ => return Err(wrong_type()),
    };
    let mut read_range = |name, ends: [i64; 2]| {
        let [first, last] = ends.map(|index| Bytes::from(index.to_string()));
        call(name, vec![key.clone(), first, last]).map(strings)
    };

    let mut elements = match range_command {
        // These types have an order of their own, so only the range is read.
        Some(name) if options.keeps_order => {
            let Some(ends) = options.limit_indexes() else { return Ok(Vec::new()) };
            let mut elements = read_range(name, ends)?;
            if options.is_descending {
                elements.reverse();
            }
            return Ok(elements);
        }
        Some(name) => read_range(name, [0, -1])?,
        None => {
            // A set has no order. Redis sorts it lexicographically for `STORE` and in scripts.
            let mut members = strings(call("smembers", vec![key])?);
            members.sort_unstable();
            members
        }
    };

    if !options.keeps_order {
        elements = sort_elements(call, elements, options)?;
    } else if options.is_descending {
        elements.reverse();
    }
    Ok(options.apply_limit(elements))
}

/// Parses a `SORT` weight like `strtod`: skips leading blanks, stops at NUL, reads "" as 0.
fn parse_weight(text: &[u8]) -> Option<f64> {
    match text.split(|byte| *byte == 0).next().unwrap_or_default() {
        b"" => Some(0.0),
        text => parse_double(text.trim_ascii_start()).filter(|number| !number.is_subnormal()),
    }
}

fn sort_elements(
    call: &mut StepCall<'_>,
    elements: Vec<Bytes>,
    options: &SortOptions,
) -> Result<Vec<Bytes>, Value> {
    let weights = match &options.by {
        Some(pattern) => lookup_pattern(call, pattern, &elements)?,
        None => elements.iter().cloned().map(Some).collect(),
    };
    let mut numbers = Vec::new();
    if !options.is_alpha {
        for weight in &weights {
            let number = weight.as_deref().map_or(Some(0.0), parse_weight);
            numbers
                .push(number.ok_or_else(|| Value::err("One or more scores can't be converted into double"))?);
        }
    }
    let compare = |&one: &usize, &other: &usize| {
        let order = if options.is_alpha {
            weights[one].cmp(&weights[other])
        } else {
            let by_weight = numbers[one].partial_cmp(&numbers[other]).unwrap_or(Ordering::Equal);
            by_weight.then_with(|| elements[one].cmp(&elements[other]))
        };
        if options.is_descending { order.reverse() } else { order }
    };
    let mut indexes: Vec<usize> = (0..elements.len()).collect();
    indexes.sort_by(compare);
    Ok(indexes.into_iter().map(|index| elements[index].clone()).collect())
}

/// Resolves a `BY` or `GET` pattern for each element: `#` is the element itself, `*` is replaced by the
/// element, and `->` selects a hash field.
fn lookup_pattern(
    call: &mut StepCall<'_>,
    pattern: &Bytes,
    elements: &[Bytes],
) -> Result<Vec<Option<Bytes>>, Value> {
    if pattern == "#" {
        return Ok(elements.iter().cloned().map(Some).collect());
    }
    let Some(star) = pattern.iter().position(|byte| *byte == b'*') else {
        return Ok(vec![None; elements.len()]);
    };

    let prefix = &pattern[..star];
    let suffix = &pattern[star + 1..];
    let arrow = suffix.windows(2).position(|bytes| bytes == b"->").filter(|at| at + 2 < suffix.len());
    let (suffix, field) = arrow.map_or((suffix, None), |at| (&suffix[..at], Some(&suffix[at + 2..])));

    let mut keys = Vec::new();
    let mut budget = ReplyBudget::default();
    for element in elements {
        budget.charge(prefix.len() + element.len() + suffix.len()).map_err(Value::err)?;
        keys.push(Bytes::from([prefix, element, suffix].concat()));
    }

    // A key above the length limit does not exist, which is not an error here.
    let is_valid = |key: &Bytes| key.len() <= KEY_BYTES_MAX;
    let valid: Vec<Bytes> = keys.iter().filter(|key| is_valid(key)).cloned().collect();
    if valid.is_empty() {
        return Ok(vec![None; elements.len()]);
    }

    // Fetch all keys in one read. With a hash field, the values are not used, and `HGET` reads each key.
    let Value::Array(values) = call("mget", valid)? else { return Err(syntax_error()) };
    let mut values = values.into_iter();
    let field = field.map(Bytes::copy_from_slice);

    let mut found = Vec::with_capacity(keys.len());
    for key in keys {
        let value = match &field {
            _ if !is_valid(&key) => None,
            None => values.next(),
            Some(field) => match call("hget", vec![key, field.clone()]) {
                Err(error) if error == wrong_type() => None,
                reply => Some(reply?),
            },
        };
        found.push(value.and_then(|value| strings(value).pop()));
    }
    Ok(found)
}

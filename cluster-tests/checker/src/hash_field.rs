//! Hash fields in histories. A field is checked like a key: it is a register with an expiry time, but
//! without versions.
//!
//! The history key `field-HASH.FIELD` names the field `FIELD` of the hash `field-HASH`. The fields of one
//! hash are checked independently, so an expiry time that removes or affects another field is a violation.
//! This module translates operations on fields to Redis commands, and the replies back to results, so that
//! the simulator and the harness do both in the same way.

use crate::history::{Expect, Input, Output, Seen};

/// The prefix of the history keys that name hash fields.
pub const PREFIX: &str = "field";

/// The reply to a [`command`]. For an array, it is the only element.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FieldReply {
    /// A null.
    Null,
    /// A bulk string.
    Text(String),
    /// An integer.
    Integer(i64),
}

/// Returns the hash and the field that a history key names, or `None` for an ordinary key.
pub fn split(key: &str) -> Option<(&str, &str)> {
    key.rsplit_once('.').filter(|_| key.starts_with(PREFIX))
}

/// Returns the Redis command for an operation on a field, or `None` if there is none.
pub fn command(key: &str, input: &Input) -> Option<Vec<String>> {
    let (hash, field) = split(key)?;
    let ttl = input.ttl_ms().map(|ttl_ms| ttl_ms.to_string()).unwrap_or_default();
    let ttl = ttl.as_str();
    let args = match input {
        Input::Get(_) => vec!["HGET", hash, field],
        Input::Set { value, ttl_ms: None } => vec!["HSET", hash, field, value.as_str()],
        Input::Set { value, .. } => vec!["HSETEX", hash, "PX", ttl, "FIELDS", "1", field, value.as_str()],
        Input::Cas { expect, value, ttl_ms: Some(_) } => {
            let condition = match expect {
                Expect::Absent => "FNX",
                Expect::Present => "FXX",
                Expect::Version(_) | Expect::AbsentSince(_) | Expect::Value(_) => return None,
            };
            vec!["HSETEX", hash, condition, "PX", ttl, "FIELDS", "1", field, value.as_str()]
        }
        Input::Delete => vec!["HDEL", hash, field],
        Input::Touch { .. } => vec!["HPEXPIRE", hash, ttl, "FIELDS", "1", field],
        Input::Persist => vec!["HPERSIST", hash, "FIELDS", "1", field],
        Input::Cas { .. } | Input::Incr { .. } | Input::Append { .. } => return None,
    };
    Some(args.into_iter().map(str::to_owned).collect())
}

/// Returns the output of an operation, or `None` if its [`command`] never has this reply.
pub fn output(input: &Input, reply: FieldReply) -> Option<Output> {
    let written = |created| Output::Written { version: None, created, value: None };

    // `HPERSIST` replies -1 for a field that has no expiry time, which counts as success. `HPERSIST` and
    // `HPEXPIRE` reply -2 for a missing field.
    Some(match (input, reply) {
        (Input::Get(_), FieldReply::Null) => Output::Read(None),
        (Input::Get(_), FieldReply::Text(value)) => Output::Read(Some(Seen { value, version: None })),
        (Input::Set { ttl_ms: None, .. }, FieldReply::Integer(added @ (0 | 1))) => written(Some(added == 1)),
        (Input::Set { .. } | Input::Cas { .. } | Input::Touch { .. }, FieldReply::Integer(1))
        | (Input::Persist, FieldReply::Integer(1 | -1)) => written(None),
        (Input::Cas { .. }, FieldReply::Integer(0)) => Output::Mismatch { current: None },
        (Input::Delete, FieldReply::Integer(count @ (0 | 1))) => {
            Output::Deleted { deleted: count == 1, version: None }
        }
        (Input::Touch { .. } | Input::Persist, FieldReply::Integer(-2)) => Output::Missing,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock_bounds::Tolerances;
    use crate::history::{Operation, Outcome};
    use crate::history_builder::{at_time, op};
    use crate::{Kind, check, check_with_tolerances};

    /// Returns an operation that was called `ms` into the run, and returned 1 ms later.
    fn done(ms: u64, input: Input, reply: FieldReply) -> Operation {
        let output = output(&input, reply);
        let operation = op(0, 1, input, output, Outcome::Ok);
        Operation { call_ns: ms * 1_000_000, return_ns: (ms + 1) * 1_000_000, ..operation }
    }

    fn set() -> Operation {
        done(0, Input::Set { value: "a".into(), ttl_ms: Some(1000) }, FieldReply::Integer(1))
    }

    fn present(ms: u64) -> Operation {
        done(ms, Input::default(), FieldReply::Text("a".into()))
    }

    fn absent(ms: u64) -> Operation {
        done(ms, Input::default(), FieldReply::Null)
    }

    #[test]
    fn only_field_keys_have_commands() {
        let input = Input::Cas { expect: Expect::Absent, value: "v".into(), ttl_ms: Some(5) };
        let args = command("field-0.3.17", &input).unwrap();
        assert_eq!(args.join(" "), "HSETEX field-0.3 FNX PX 5 FIELDS 1 17 v");
        assert_eq!(command("ttl-0.3.17", &input), None);
    }

    #[test]
    fn field_expires_at_its_expiry_time_in_group_time() {
        let is_valid = |read, time_ms| check(&[at_time(set(), 5000), at_time(read, time_ms)]).is_ok();
        assert!(is_valid(present(10), 5999) && is_valid(absent(10), 6000));
        assert!(!is_valid(present(10), 6000) && !is_valid(absent(10), 5999));
    }

    /// The TTL is 1,000 ms. The documented tolerances allow an expiry between about 700 and 1,500 ms.
    #[test]
    fn field_expires_neither_early_nor_late_in_real_time() {
        let kinds = |history: &[Operation]| -> Vec<Kind> {
            let verdict = check_with_tolerances(history, &Tolerances::DOCUMENTED);
            verdict.violations.iter().map(|violation| violation.kind).collect()
        };
        assert_eq!(kinds(&[set(), absent(600)]), [Kind::ExpiredEarly]);
        assert_eq!(kinds(&[set(), present(1600)]), [Kind::ExpiredLate]);
        assert_eq!(kinds(&[set(), present(1400), absent(1600)]), []);
        let persist = done(10, Input::Persist, FieldReply::Integer(1));
        assert_eq!(kinds(&[set(), persist, present(1600)]), []);
    }
}

//! The model against which the linearizability search checks one key: a register with a version and an expiry
//! time. The expiry time is in group time.
//!
//! An operation first finds the key present or expired, as its time and the expiry time allow; from there
//! its effect is deterministic. The effect of an operation with unknown outcome is only partly known: its
//! version is learned from the first result that reports it, and its expiry time is tracked as a range.
//! Reported versions only increase, even across deletes, and so does group time. A history without versions
//! or times, such as one from another system, is checked by values only.

use std::fmt;
use std::sync::Arc;

use crate::expiry_time::{EffectTime, ExpiryTime};
use crate::history::{Expect, Expires, Input, Operation, Outcome, Output, Seen};
use crate::model::Model;
use crate::observed_values::Observed;

/// The register model, parameterised by its initial value.
#[derive(Debug, Clone, Default)]
pub struct Register {
    /// The value before the first operation; `None` if the key starts absent.
    initial: Option<String>,
    /// The values that the history observes, so that all others can be merged. `None` until `narrowed` is
    /// called.
    observed: Option<Observed>,
}

impl Register {
    /// A register that holds `value` before the first operation.
    pub fn with_initial(value: &str) -> Self {
        Self { initial: Some(value.to_owned()), observed: None }
    }

    /// Replaces a value on which no result depends by `Unseen`, so that the search has fewer states.
    fn abstract_value(&self, value: String) -> Value {
        let matters = self.observed.as_ref().is_none_or(|observed| observed.matters(&value));
        if matters { Value::Known(value.into()) } else { Value::Unseen }
    }
}

/// The state of the key between operations.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct State {
    entry: Option<Entry>,
    /// The largest version reported so far.
    floor: u64,
    /// The lower bound on group time, in ms.
    now: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Entry {
    value: Value,
    /// `None` until a result reports the version.
    version: Option<u64>,
    expiry_time: ExpiryTime,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Value {
    Known(Arc<str>),
    /// A non-numeric value that is never observed, not even as a prefix.
    Unseen,
}

impl Value {
    fn is(&self, text: &str) -> bool {
        matches!(self, Self::Known(value) if **value == *text)
    }

    /// Parses the value as an integer in the canonical form of Quorate and Redis.
    fn number(&self) -> Option<i64> {
        let Self::Known(text) = self else { return None };
        text.parse::<i64>().ok().filter(|number| *number.to_string() == **text)
    }
}

impl Model for Register {
    type Op = Operation;
    type State = State;

    fn narrowed(&self, operations: &[&Operation]) -> Self {
        Self { initial: self.initial.clone(), observed: Some(Observed::in_operations(operations)) }
    }

    fn initial(&self) -> State {
        let value = |text: &String| Value::Known(text.as_str().into());
        let entry = |text| Entry { value: value(text), version: None, expiry_time: ExpiryTime::Never };
        State { entry: self.initial.as_ref().map(entry), floor: 0, now: 0 }
    }

    fn step(&self, state: &State, op: &Operation) -> [Option<State>; 2] {
        let [present, absent] = state.possible_states(EffectTime::of(op));
        if present.is_some() && !depends_on_presence(op) {
            // This operation does not depend on whether the key had expired. Expiry would only raise the
            // lower bound on group time, so the state in which the key is present covers both cases.
            return [present.and_then(|state| state.after(self, op)), None];
        }
        [present, absent].map(|state| state?.after(self, op))
    }

    fn equivalent(&self, one: &Operation, other: &Operation) -> bool {
        (&one.input, &one.output, one.time_ms) == (&other.input, &other.output, other.time_ms)
    }
}

/// Whether the operation's effect or result depends on the key's presence.
fn depends_on_presence(op: &Operation) -> bool {
    match (&op.input, &op.output) {
        (Input::Set { .. }, Some(Output::Written { created, .. })) => created.is_some(),
        (Input::Set { .. } | Input::Delete, None) => false,
        _ => true,
    }
}

impl State {
    /// The states an operation can find at `when`: key present and key absent, each if possible.
    fn possible_states(&self, when: EffectTime) -> [Option<Self>; 2] {
        let Some(now) = when.advance(self.now) else { return [None, None] };
        let Some(entry) = &self.entry else { return [None, Some(Self { now, ..self.clone() })] };
        let expiry_time = entry.expiry_time.capped(when.latest());
        let alive = expiry_time.not_passed(when, now).map(|expiry_time| Self {
            entry: Some(Entry { expiry_time, ..entry.clone() }),
            floor: self.floor,
            now: now.max(expiry_time.earliest_write_ms()),
        });
        let gone = expiry_time.passed(when, now).map(|now| Self { entry: None, floor: self.floor, now });
        [alive, gone]
    }

    /// The state after an operation on a key that is certainly present or absent.
    fn after(mut self, register: &Register, op: &Operation) -> Option<Self> {
        let output = op.output.as_ref().filter(|_| op.outcome == Outcome::Ok);
        match (&op.input, output) {
            (Input::Get(_), Some(Output::Read(seen))) => self.check_read(seen.as_ref(), op),
            (Input::Get(_), _) => None,
            (Input::Cas { expect, .. }, Some(Output::Mismatch { current })) => {
                self.check_mismatch(expect, *current)
            }
            (Input::Touch { .. } | Input::Persist | Input::Incr { .. }, Some(Output::Missing)) => {
                self.entry.is_none().then_some(self)
            }
            (Input::Incr { .. }, Some(Output::NotANumber)) => {
                let number = self.entry.as_ref()?.value.number();
                number.is_none().then_some(self)
            }
            (Input::Delete, output) => self.delete(output),
            (_, output) => {
                let (value, expiry_time) = self.new_entry(register, op)?;
                self.write(value, expiry_time, op, output)
            }
        }
    }

    /// Checks a read result against the state.
    fn check_read(mut self, seen: Option<&Seen>, op: &Operation) -> Option<Self> {
        let Some(seen) = seen else { return self.entry.is_none().then_some(self) };
        let entry = self.entry.as_mut()?;
        entry.expiry_time = entry.expiry_time.narrow_to_reported(op.expires, op.time_ms)?;
        self.now = self.now.max(entry.expiry_time.earliest_write_ms());
        let same_value = entry.value.is(&seen.value);
        let same_version = seen.version.is_none_or(|version| self.has_version(version));
        (same_value && same_version).then_some(self)
    }

    /// Checks a failed compare-and-set against the state.
    fn check_mismatch(mut self, expect: &Expect, current: Option<u64>) -> Option<Self> {
        let entry = self.entry.as_ref();
        let holds = match expect {
            Expect::Absent => entry.is_none(),
            Expect::Present => entry.is_some(),
            Expect::Value(value) => entry.is_some_and(|e| e.value.is(value)),
            Expect::Version(version) => entry.is_some_and(|e| e.version == Some(*version)),
            // Removals of other keys can make this condition fail, so a failure is always accepted. The
            // checks in `order/versions.rs` verify the writes for which it succeeded.
            Expect::AbsentSince(_) => false,
        };
        let version_matches =
            current.is_none_or(|version| *expect != Expect::Version(version) && self.has_version(version));
        (!holds && version_matches).then_some(self)
    }

    /// The value and expiry time after a write, or `None` if it has no effect in this state.
    fn new_entry(&mut self, register: &Register, op: &Operation) -> Option<(Value, ExpiryTime)> {
        let old = self.entry.as_ref();
        let old_expiry_time = old.map_or(ExpiryTime::Never, |entry| entry.expiry_time);
        // If the write depends on the key's presence, it happened before the old expiry time.
        let before = if depends_on_presence(op) { old_expiry_time } else { ExpiryTime::Never };
        let fresh = ExpiryTime::set(op.input.ttl_ms(), EffectTime::of(op), self.now, before);

        Some(match &op.input {
            Input::Get(_) | Input::Delete => return None,
            Input::Set { value, .. } => (register.abstract_value(value.clone()), fresh),
            Input::Cas { expect, value, .. } => {
                let holds = match expect {
                    Expect::Absent | Expect::AbsentSince(_) => old.is_none(),
                    Expect::Present => old.is_some(),
                    Expect::Value(value) => old.is_some_and(|e| e.value.is(value)),
                    Expect::Version(version) => self.has_version(*version),
                };
                holds.then(|| (register.abstract_value(value.clone()), fresh))?
            }
            Input::Incr { by } => {
                let number = old.map_or(Some(0), |entry| entry.value.number())?;
                (register.abstract_value(number.checked_add(*by)?.to_string()), old_expiry_time)
            }
            Input::Append { value } => match old.map(|entry| &entry.value) {
                None => (register.abstract_value(value.clone()), old_expiry_time),
                Some(Value::Known(old)) => {
                    (register.abstract_value(format!("{old}{value}")), old_expiry_time)
                }
                Some(Value::Unseen) => (Value::Unseen, old_expiry_time),
            },
            Input::Touch { .. } | Input::Persist => (old?.value.clone(), fresh),
        })
    }

    fn write(
        mut self,
        value: Value,
        expiry_time: ExpiryTime,
        op: &Operation,
        output: Option<&Output>,
    ) -> Option<Self> {
        let (version, created, returned) = match output {
            None => (None, None, None),
            Some(Output::Written { version, created, value }) => (*version, *created, value.as_deref()),
            Some(_) => return None,
        };
        let fits = created.is_none_or(|created| created == self.entry.is_none())
            && returned.is_none_or(|returned| value.is(returned))
            && version.is_none_or(|version| version > self.floor);
        if !fits {
            return None;
        }
        let expires = if output.is_some() { op.expires } else { Expires::Unreported };
        let expiry_time = expiry_time.narrow_to_reported(expires, op.time_ms)?;
        self.now = self.now.max(expiry_time.earliest_write_ms());
        self.floor = version.unwrap_or(self.floor);
        self.entry = Some(Entry { value, version, expiry_time });
        Some(self)
    }

    fn delete(mut self, output: Option<&Output>) -> Option<Self> {
        match output {
            None => {}
            Some(Output::Deleted { deleted, version }) => {
                let grown = version.is_none_or(|v| v >= self.floor + u64::from(*deleted));
                if *deleted != self.entry.is_some() || !grown {
                    return None;
                }
                self.floor = version.unwrap_or(self.floor);
            }
            Some(_) => return None,
        }
        self.entry = None;
        Some(self)
    }

    /// Whether the key is present with this version. If the entry's version is not known yet, because its
    /// write reported none, the entry adopts this version, provided that it exceeds all earlier ones.
    fn has_version(&mut self, version: u64) -> bool {
        let floor = self.floor;
        let Some(entry) = self.entry.as_mut() else { return false };
        let known = *entry.version.get_or_insert_with(|| version.max(floor + 1));
        self.floor = floor.max(known);
        known == version
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(Entry { value, version, expiry_time }) = &self.entry else { return write!(f, "absent") };
        match value {
            Value::Known(text) => write!(f, "{text:?}")?,
            Value::Unseen => write!(f, "an unobserved value")?,
        }
        if let Some(version) = version {
            write!(f, " of version {version}")?;
        }
        write!(f, "{expiry_time}")
    }
}

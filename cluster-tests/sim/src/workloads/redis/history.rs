//! The history of one test round, in which a few connections send a few pipelines on keys that no other
//! round uses. The history is valid if a single Redis server could have given the same replies, so this
//! file searches for an order of the commands that explains them.
//!
//! The search is that of Wing and Gong, with Lowe's memoisation, over all keys of the round at once. The
//! order must respect real time, and the order in which each connection sent its commands.

use std::collections::HashMap;
use std::fmt;

use anyhow::{anyhow, bail};
use quorate_test_resp::Value;

use super::command::{Command, STRINGS};
use super::model::{Rules, Store, elements};
use crate::outcome::Violation;

/// The number of states after which the search is aborted. An aborted search counts as a violation, so that
/// no round goes unchecked.
const STATES_MAX: usize = 2_000_000;
/// The codes of the errors that faults may cause. After `UNKNOWN` the command may have taken effect.
const FAULT_ERRORS: [&str; 6] = ["LOADING", "TRYAGAIN", "CLUSTERDOWN", "BUSY", "UNKNOWN", "OOM"];

/// A command with its reply. The times are positions in the order of all calls and replies.
#[derive(Debug, Clone)]
pub(super) struct Call {
    pub(super) command: Command,
    pub(super) called: u64,
    /// `u64::MAX` if there is no reply.
    pub(super) returned: u64,
    pub(super) reply: Option<Value>,
}

impl Call {
    pub(super) fn pending(command: Command, called: u64) -> Self {
        Self { command, called, returned: u64::MAX, reply: None }
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.reply {
            Some(reply) => write!(f, "{}..{} {:?} → {reply}", self.called, self.returned, self.command),
            None => write!(f, "{}.. {:?} → no reply", self.called, self.command),
        }
    }
}

/// The calls of each connection of a round, in the order in which they were sent.
#[derive(Debug, Default)]
pub(super) struct History {
    pub(super) rules: Rules,
    pub(super) connections: Vec<Vec<Call>>,
    /// Each backup, as a transaction that reads all keys.
    pub(super) backups: Vec<Call>,
}

impl History {
    /// Checks the errors, the other replies and the backups.
    pub(super) fn check(&self) -> Result<(), Violation> {
        let violation = |kind, detail| Violation::new(kind, format!("round {}: {detail}", self.rules.round));
        for call in self.connections.iter().flatten() {
            if !call.reply.as_ref().map_or(self.rules.has_faults, |reply| self.allows(reply, false)) {
                return Err(violation("redis-error", call.to_string()));
            }
        }
        let mut sequences = self.sequences();
        search(&sequences, self.rules).map_err(|error| violation("redis-history", error.to_string()))?;
        sequences.extend(self.backups.iter().map(|backup| vec![backup.clone()]));
        search(&sequences, self.rules).map_err(|error| violation("backup", error.to_string()))
    }

    /// Returns whether every error in a reply has a cause. A fault may fail a transaction only as a whole.
    fn allows(&self, reply: &Value, is_nested: bool) -> bool {
        let Value::Error(error) = reply else {
            return elements(reply).iter().all(|element| self.allows(element, true));
        };
        self.rules.is_full && error.contains("OOM ")
            || self.rules.has_faults && !is_nested && FAULT_ERRORS.iter().any(|code| error.starts_with(code))
    }

    /// Returns the calls that may have taken effect, as sequences that must each keep their order. An
    /// invalidation is not atomic across keys, so it becomes one call for each key. A call that failed but
    /// may have taken effect gets a sequence of its own, because it may do so at any later time.
    fn sequences(&self) -> Vec<Vec<Call>> {
        let mut sequences = Vec::new();
        for calls in &self.connections {
            let mut ordered = Vec::new();
            for call in calls {
                let unknown = || Call::pending(call.command.clone(), call.called);
                match (&call.command, &call.reply) {
                    (Command::Invalidate(_), reply) => {
                        let call =
                            if matches!(reply, Some(Value::Error(_))) { unknown() } else { call.clone() };
                        let part = |key| vec![Call { command: Command::Invalidate(key), ..call.clone() }];
                        sequences.extend(STRINGS.map(part));
                    }
                    (command, None) if command.changes_nothing() => {}
                    // A read that fails may have acquired its lease.
                    (Command::Lease(_), Some(Value::Error(_)) | None) => sequences.push(vec![unknown()]),
                    (_, Some(Value::Error(error))) if error.starts_with("UNKNOWN") => {
                        sequences.push(vec![unknown()])
                    }
                    (_, Some(Value::Error(_))) => {}
                    // As documented, a blocking command times out as usual while its group is unavailable.
                    (
                        Command::Pop { blocks: true, .. } | Command::Move { blocks: true, .. },
                        Some(Value::Null),
                    ) if self.rules.has_faults => {}
                    _ => ordered.push(call.clone()),
                }
            }

            sequences.push(ordered);
        }
        sequences
    }
}

/// A point of the search.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct State {
    /// How many calls of each sequence have been ordered.
    done: Vec<usize>,
    store: Store,
}

/// A call that can be ordered next.
struct Candidate<'a> {
    sequence: usize,
    position: usize,
    call: &'a Call,
}

impl State {
    /// Returns the next call of each sequence. Calls without a reply may not have happened, so any of them
    /// can be next.
    fn candidates<'a>(&self, sequences: &'a [Vec<Call>]) -> Vec<Candidate<'a>> {
        let mut candidates = Vec::new();
        for (sequence, calls) in sequences.iter().enumerate() {
            for (position, call) in calls.iter().enumerate().skip(self.done[sequence]) {
                candidates.push(Candidate { sequence, position, call });
                if call.reply.is_some() {
                    break;
                }
            }
        }
        candidates
    }

    /// Returns the states that can follow, with the most likely one last. The caller must have removed from
    /// `candidates` every call that began after another candidate had returned.
    fn successors(&self, candidates: &[Candidate], rules: Rules) -> Vec<Self> {
        let removals = self.store.after_a_removal(rules).into_iter();
        let mut states: Vec<Self> = removals.map(|store| Self { done: self.done.clone(), store }).collect();
        for &Candidate { sequence, position, call } in candidates {
            if let Some(store) = self.store.step(sequence, &call.command, call.reply.as_ref(), rules) {
                let mut done = self.done.clone();
                done[sequence] = position + 1;
                // A read changes nothing, so ordering it as early as it fits rules out no other order.
                if call.command.changes_nothing() {
                    return vec![Self { done, store }];
                }
                states.push(Self { done, store });
            }
        }
        states
    }
}

/// The states that the search has reached.
///
/// Suppose that two states differ only in that the second has consumed more calls without a reply. The
/// first then allows every continuation that the second allows. The search must skip the second state, or
/// it would try every subset of those calls.
struct Visited {
    /// The number of calls with a reply in each sequence. They precede the others.
    replied: Vec<usize>,
    /// The values of `done`, by the state that they have in common when only calls with a reply are counted.
    states: HashMap<State, Vec<Vec<usize>>>,
    count: usize,
}

impl Visited {
    fn new(sequences: &[Vec<Call>]) -> Self {
        let replied = |calls: &Vec<Call>| calls.iter().filter(|call| call.reply.is_some()).count();
        Self { replied: sequences.iter().map(replied).collect(), states: HashMap::new(), count: 0 }
    }

    /// Adds a state, and returns whether it allows anything new.
    fn insert(&mut self, state: &State) -> bool {
        let done = state.done.iter().zip(&self.replied).map(|(&done, &replied)| done.min(replied));
        let common = State { done: done.collect(), store: state.store.clone() };
        let known = self.states.entry(common).or_default();
        if known.iter().any(|known| known.iter().zip(&state.done).all(|(known, done)| known <= done)) {
            return false;
        }
        known.push(state.done.clone());
        self.count += 1;
        true
    }
}

/// Searches for an order of all calls with a reply and of any of the others. If there is none, describes the
/// furthest point.
fn search(sequences: &[Vec<Call>], rules: Rules) -> anyhow::Result<()> {
    let start = State { done: vec![0; sequences.len()], store: Store::default() };
    let mut furthest = start.clone();
    let mut furthest_return = 0;
    let mut pending = vec![start];
    let mut visited = Visited::new(sequences);

    while let Some(state) = pending.pop() {
        if !visited.insert(&state) {
            continue;
        }
        if visited.count > STATES_MAX {
            bail!("undecided after {STATES_MAX} states");
        }

        let mut candidates = state.candidates(sequences);
        let first_return = candidates.iter().map(|next| next.call.returned).min().unwrap_or(u64::MAX);
        if first_return == u64::MAX {
            return Ok(());
        }

        // A call can be next only if it began before the first of the remaining calls returned.
        candidates.retain(|next| next.call.called < first_return);
        candidates.sort_by_key(|next| std::cmp::Reverse((next.call.returned, next.call.called)));
        pending.extend(state.successors(&candidates, rules));

        if first_return > furthest_return {
            furthest = state;
            furthest_return = first_return;
        }
    }

    let mut candidates = furthest.candidates(sequences);
    candidates.retain(|next| next.call.called < furthest_return);
    candidates.sort_by_key(|next| next.call.returned);
    let calls: Vec<String> = candidates.iter().map(|next| next.call.to_string()).collect();
    Err(anyhow!("no order explains {}", calls.join(", beside ")))
}

#[cfg(test)]
mod tests {
    use super::super::model::bulk;
    use super::*;

    fn set(key: usize) -> Command {
        Command::Set { key, value: "new".to_owned(), ttl_ms: None }
    }

    fn call(command: Command, called: u64, returned: u64, reply: Value) -> Call {
        Call { command, called, returned, reply: Some(reply) }
    }

    fn ok() -> Value {
        Value::Simple("OK".to_owned())
    }

    /// Returns which of the four results of reading two keys from time 5 to 6 are valid: neither, the first,
    /// the second, both.
    fn valid_reads(writes: &[Call], rules: Rules) -> [bool; 4] {
        [[false, false], [true, false], [false, true], [true, true]].map(|found| {
            let values = found.map(|is_found| if is_found { bulk("new") } else { Value::Null });
            let read = call(Command::MGet(vec![0, 1]), 5, 6, Value::Array(values.to_vec()));
            History { rules, connections: vec![writes.to_vec(), vec![read]], backups: Vec::new() }
                .check()
                .is_ok()
        })
    }

    #[test]
    fn order_respects_pipelines_and_real_time() {
        let pipeline = |returned| [call(set(0), 1, returned, ok()), call(set(1), 2, 9, ok())];
        assert_eq!(valid_reads(&pipeline(8), Rules::default()), [true, true, false, true]);
        assert_eq!(valid_reads(&pipeline(3), Rules::default()), [false, true, false, true]);
    }

    #[test]
    fn transaction_without_a_reply_is_atomic_and_needs_a_fault() {
        let lost = [Call::pending(Command::Exec(vec![set(0), set(1)]), 1)];
        assert_eq!(
            valid_reads(&lost, Rules { has_faults: true, ..Rules::default() }),
            [true, false, false, true]
        );
        assert_eq!(valid_reads(&lost, Rules::default()), [false; 4]);
    }

    #[test]
    fn many_unknown_outcomes_still_get_a_verdict() {
        // An invalidation that ends with an error has an unknown outcome, because it is not atomic.
        let refusal = Value::Error("LOADING".to_owned());
        let mut calls = vec![call(Command::Invalidate(0), 1, 2, refusal); 40];
        calls.push(call(Command::Get(0), 3, 4, bulk("never written")));
        let rules = Rules { has_faults: true, ..Rules::default() };
        let history = History { rules, connections: vec![calls], backups: Vec::new() };
        assert!(
            search(&history.sequences(), rules).unwrap_err().to_string().starts_with("no order explains")
        );
    }

    #[test]
    fn error_inside_exec_needs_a_full_cache_and_has_no_effect() {
        let replies = Value::Array(vec![Value::Error("OOM no memory".to_owned()), ok()]);
        let exec = [call(Command::Exec(vec![set(0), set(1)]), 1, 2, replies)];
        assert_eq!(
            valid_reads(&exec, Rules { is_full: true, ..Rules::default() }),
            [false, false, true, false]
        );
        assert_eq!(valid_reads(&exec, Rules { has_faults: true, ..Rules::default() }), [false; 4]);
    }
}

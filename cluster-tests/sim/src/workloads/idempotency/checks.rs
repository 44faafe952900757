//! The checks of the idempotency workload. It sends several copies of each request, all with the same
//! idempotency key, and the cluster stores one result for that key. The checks compare the results of the
//! copies with each other and with the final state:
//! - A request takes effect at most once, and a transaction takes effect as a whole.
//! - All stored results of a request are equal. A result may be unstored only if it refuses just that one
//!   copy.
//! - A request whose stored result is a refusal is never applied. One whose stored result is a success is
//!   applied, with the versions that the result names.
//! - No write is applied after a read of its key whose result was not stored.
//! - An operation fails only if the comparisons of its branch hold at that moment.
//! - Writes under a lock keep the order of their fencing tokens.
//! - A request owns a lock only with the fencing token in its stored result.
//!
//! [`super::batch`] has the checks of batches.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_node::ReadOk;
use quorate_primitives::key::Key;
use quorate_primitives::limits::IDEMPOTENCY_TTL_MS;
use quorate_state::command::{Command, LockValue, Rejection, Reply};
use quorate_state::map::Entry;

use super::flush::Retention;
use super::generator::{fenced_log, pair};
use super::request::{Kind, Request, Write, is_refusal_of_copy};

/// The keys of the workload in the healed cluster.
#[derive(Debug, Default)]
pub(super) struct FinalState {
    entries: BTreeMap<Key, Entry>,
    /// The latest group time that any read has shown, in ms.
    latest_ms: u64,
}

/// What the final state shows of one command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Effect {
    /// The command leaves no lasting trace, or another one may have overwritten it.
    Hidden,
    /// The command was not applied.
    Absent,
    /// The command was applied exactly once.
    Once {
        /// The length of the value after the command, in bytes.
        len: u64,
        /// The version that the command gave its key, unless a later one has changed it.
        version: Option<u64>,
    },
    /// The command was applied more than once.
    Repeated,
}

impl FinalState {
    pub(super) fn add(&mut self, key: Key, found: ReadOk) {
        self.latest_ms = self.latest_ms.max(found.time_ms.as_ms());
        if let Some(entry) = found.entry {
            self.entries.insert(key, entry.decompressed().expect("a stored value is intact"));
        }
    }

    /// Returns the value of a key, which is empty if the key is missing.
    pub(super) fn value(&self, key: &Key) -> &[u8] {
        self.entries.get(key).map_or(&[], |entry| &entry.value)
    }

    /// Returns whether a record that was stored at one of these group times may have lasted its ten minutes.
    ///
    /// A group that resumes from an outage with a wall clock that is ahead loses its idempotency records
    /// early. If a request does not state until when it is valid, the group then cannot distinguish its
    /// retry from a new request. That is a documented limitation, so such requests are not checked.
    pub(super) fn has_time_leapt(&self, stored_ms: impl Iterator<Item = u64>) -> bool {
        self.latest_ms - stored_ms.fold(self.latest_ms, u64::min) >= IDEMPOTENCY_TTL_MS
    }

    fn effect_of(&self, command: &Command) -> Effect {
        let entry = command.key().and_then(|key| self.entries.get(key));
        let ending_at = |entry: &Entry, len: usize| Effect::Once {
            len: len as u64,
            version: (len == entry.value.len()).then_some(entry.version),
        };

        // Each increment has a counter of its own, and each append or set has a unique text.
        match (command, entry) {
            (Command::Incr(_) | Command::Append(_), None) => Effect::Absent,
            (Command::Incr(_), Some(counter)) if counter.value == "1" => ending_at(counter, 1),
            (Command::Incr(_), Some(_)) => Effect::Repeated,
            (Command::Append(append), Some(log)) => {
                let marks = log.value.windows(append.suffix.len()).enumerate();
                let mut starts = marks.filter(|(_, mark)| *mark == append.suffix).map(|(start, _)| start);
                match (starts.next(), starts.next()) {
                    (None, _) => Effect::Absent,
                    (Some(start), None) => ending_at(log, start + append.suffix.len()),
                    (Some(_), Some(_)) => Effect::Repeated,
                }
            }
            (Command::Set(set), Some(flag)) if flag.value == set.value => ending_at(flag, set.value.len()),
            _ => Effect::Hidden,
        }
    }

    /// Returns where the unique text of an append ends in its key's value, if that text is there exactly
    /// once.
    fn position_of(&self, command: &Command) -> Option<u64> {
        let Effect::Once { len, .. } = self.effect_of(command) else { return None };
        Some(len)
    }
}

/// Checks all requests. A flush may have deleted the effects of the first `flushed` ones. Returns a
/// description of the first violation.
pub(super) fn check(requests: &[Arc<Request>], flushed: usize, state: &FinalState) -> Result<(), String> {
    let stored = requests.iter().flat_map(|request| request.write.results.lock().stored.clone());
    let has_time_leapt = state.has_time_leapt(stored.map(|written| written.time_ms.as_ms()));
    let is_protected = |request: &&Request| request.validity_ms.is_some() || !has_time_leapt;
    let protected: Vec<&Request> = requests.iter().map(Arc::as_ref).filter(is_protected).collect();

    for request in &protected {
        let retention = Retention::of(request.number, flushed);

        // The read of a batch may be executed again, unless the write after it was applied.
        let is_applied = |next: &Arc<Request>| state.position_of(&next.write.command).is_some();
        if request.kind == Kind::BatchRead && !requests.get(request.number + 1).is_some_and(is_applied) {
            continue;
        }

        let checked =
            check_results(&request.write).and_then(|()| check_effects(&request.write, retention, state));
        checked.map_err(|problem| format!("{problem}: {request:?}"))?;
    }

    // A flush visits the groups at different times, so it can separate the pair.
    if flushed == 0 {
        check_pair(&protected)?;
    }
    check_fences(&protected, state)?;
    check_lock_owners(&protected)
}

/// Describes what the requests have covered, for the trace.
pub(super) fn summary(requests: &[Arc<Request>]) -> String {
    let (mut writes, mut stored, mut refused, mut replays, mut late) = (0, 0, 0, 0, 0);
    for write in requests.iter().map(|request| &request.write) {
        let results = write.results.lock();
        let first = results.stored.first().map(|written| &written.reply);

        writes += 1;
        stored += usize::from(first.is_some());
        refused += usize::from(matches!(first, Some(Reply::Rejected(_) | Reply::Found(_))));
        replays += results.stored.len().saturating_sub(1);
        late += usize::from(
            results
                .unstored
                .iter()
                .any(|reply| matches!(reply, Reply::Rejected(Rejection::RequestExpired { .. }))),
        );
    }

    format!(
        "of {writes} idempotent writes, {stored} have a stored result, including {refused} refusals; \
         {replays} copies were replayed, and a group refused a late copy of {late} writes"
    )
}

fn check_results(write: &Write) -> Result<(), String> {
    let results = write.results.lock();
    if results.stored.iter().any(|written| *written != results.stored[0]) {
        return Err("two copies got different stored results".to_owned());
    }

    match results.unstored.iter().find(|reply| !is_refusal_of_copy(reply)) {
        Some(reply) => Err(format!("the final result {reply:?} was not stored")),
        None => Ok(()),
    }
}

/// Checks that the final state shows at most one execution of a write, and the one that its results describe.
fn check_effects(write: &Write, retention: Retention, state: &FinalState) -> Result<(), String> {
    let results = write.results.lock();
    let [then, otherwise] = branches(&write.command);
    let is_applied = |command: &Command| state.position_of(command).is_some();
    let effect_of = |command: &Command| match state.effect_of(command) {
        Effect::Absent if retention == Retention::MayBeFlushed => Effect::Hidden,
        effect => effect,
    };

    for command in then.iter().chain(otherwise) {
        if effect_of(command) == Effect::Repeated {
            return Err(format!("{command:?} was applied more than once"));
        }
        if is_applied(command) && results.possible_executions == 0 {
            return Err(format!("{command:?} was applied, although every copy was refused"));
        }
    }

    for (branch, other) in [(then, otherwise), (otherwise, then)] {
        let has_gap = branch.iter().any(|command| effect_of(command) == Effect::Absent);
        if branch.iter().any(is_applied) && (has_gap || other.iter().any(is_applied)) {
            return Err("the effects of a transaction are not those of one whole branch".to_owned());
        }
    }

    let Some(stored) = results.stored.first() else { return Ok(()) };
    let (executed, replies) = match &stored.reply {
        Reply::Rejected(_) if then.iter().chain(otherwise).any(is_applied) => {
            return Err("a request was applied, although its refusal was stored".to_owned());
        }
        Reply::Rejected(_) => return Ok(()),
        Reply::Many(replies) | Reply::Branched { succeeded: true, replies } => (then, &replies[..]),
        Reply::Branched { succeeded: false, replies } => (otherwise, &replies[..]),
        single => (then, std::slice::from_ref(single)),
    };
    if executed.len() != replies.len() {
        return Err("the stored result does not have one reply for each command".to_owned());
    }

    for (command, reply) in executed.iter().zip(replies) {
        match (effect_of(command), reply) {
            (Effect::Hidden, _) => {}
            (Effect::Once { len, version }, Reply::Written(written))
                if written.len == len && version.is_none_or(|version| version == written.version) => {}
            (effect, _) => return Err(format!("{command:?} got {reply:?}, but its effect is {effect:?}")),
        }
    }
    Ok(())
}

/// Returns the commands that run if the conditions of `command` are met, and those that run otherwise.
fn branches(command: &Command) -> [&[Command]; 2] {
    match command {
        Command::Txn(txn) => [&txn.commands, &[]],
        Command::Branch(branch) => [&branch.then, &branch.otherwise],
        single => [std::slice::from_ref(single), &[]],
    }
}

/// Checks that no transaction on the pair has failed, as it would if it had seen only one of the keys.
fn check_pair(requests: &[&Request]) -> Result<(), String> {
    let [first, _] = pair();
    for request in requests.iter().filter(|request| request.write.command.key() == Some(&first)) {
        let stored = request.write.results.lock().stored.first().map(|written| written.reply.clone());
        if let Some(Reply::Rejected(Rejection::OperationFailed(_))) = stored {
            return Err(format!(
                "an operation has failed in a branch whose comparison was false: {request:?}"
            ));
        }
    }
    Ok(())
}

/// Checks that the fencing tokens of the writes under the lock never decrease, in the order in which their
/// appends took effect.
fn check_fences(requests: &[&Request], state: &FinalState) -> Result<(), String> {
    let log = fenced_log();
    let mut tokens = BTreeMap::new();
    for request in requests {
        let [commands, _] = branches(&request.write.command);
        if let Some(fence) = &request.fence
            && let Some(mark) = commands.iter().find(|command| command.key() == Some(&log))
            && let Some(position) = state.position_of(mark)
        {
            tokens.insert(position, fence.number);
        }
    }

    if tokens.values().is_sorted() {
        return Ok(());
    }
    Err(format!("a write with a stale fencing token was applied: {:?}", tokens.values()))
}

/// Checks the lock owners that refused acquisitions have reported. If a late copy of a request had taken
/// the lock again, they would show a token that its owner never received.
fn check_lock_owners(requests: &[&Request]) -> Result<(), String> {
    for request in requests.iter().filter(|request| matches!(request.write.command, Command::AcquireLock(_)))
    {
        let first = request.write.results.lock().stored.first().cloned();
        let Some(Reply::Found(Some(entry))) = first.map(|written| written.reply) else { continue };
        let seen = LockValue::parse(&entry.value).map_err(|rejection| rejection.to_string())?;

        let Some(owner) = requests.iter().find(|owner| owner.number.to_string() == seen.owner) else {
            continue;
        };
        let has_result = !owner.write.results.lock().stored.is_empty();
        if has_result && owner.granted_lock().as_ref() != Some(&seen) {
            return Err(format!("the lock was held as {seen:?}, which its owner was not told: {owner:?}"));
        }
    }
    Ok(())
}

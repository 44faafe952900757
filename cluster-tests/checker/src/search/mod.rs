//! The linearizability search: it looks for an order of one key's operations that respects real time and
//! explains every result. This is Wing and Gong's algorithm with Lowe's memoisation.
//!
//! As in Porcupine (`checker.go`; Lowe, "Testing for linearizability", 2017), calls and returns are kept in
//! time order in a doubly linked list. The search walks from the head and tries each call as the next to
//! take effect. On success it lifts the call and its return out of the list. It backtracks when it reaches
//! the return of an operation that has not taken effect. A configuration (a set of linearized operations
//! and the resulting state) that was already visited is skipped.
//!
//! Operations with unknown outcome ("unknown" in the code, as opposed to "known") have a call but no
//! return, and need not take effect at all. Each one doubles the number of orders, so they are kept in a
//! separate list and are tried:
//! - last, only when no operation that certainly took effect can be next;
//! - latest call first, since most take effect soon or never, but in call order among those with the same
//!   effect (*twins*);
//! - at first only a few in a row (`attempts`), and finally without a limit;
//! - not at all if they leave the state unchanged, make no difference to the next operation, or lead to a
//!   configuration already reached with fewer of them (`memo`).
//!
//! This pruning never loses a linearization: any continuation is also possible without the skipped
//! operations.

mod event_list;
mod memo;
mod restart_strategy;
mod unknown_outcomes;

use self::event_list::{HEAD, TimeLine, known_list};
use self::memo::{Member, Memo};
use self::unknown_outcomes::UnknownOps;
use crate::model::{Interval, Model};

/// The result of a linearizability search.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SearchResult {
    /// There is a linearization.
    Linearizable,
    /// No linearization exists.
    NotLinearizable(Stuck),
    /// The step limit was reached first.
    Undecided,
}

/// The longest partial linearization found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stuck {
    /// The linearized operations, in order, as indices into the intervals.
    pub placed: Vec<usize>,
    /// The index of the operation that had returned but could not be linearized.
    pub blocked: usize,
    /// The model state at that point, in human-readable form.
    pub state: String,
}

/// Searches for a linearization, trying at most `steps_max` model steps.
pub fn search<M: Model>(model: &M, intervals: &[Interval<'_, M::Op>], steps_max: u64) -> SearchResult {
    let operations: Vec<_> = intervals.iter().map(|interval| interval.op).collect();
    let model = model.narrowed(&operations);
    let mut search = Search::new(&model, intervals, steps_max);
    match search.attempts() {
        AttemptResult::Found => SearchResult::Linearizable,
        AttemptResult::OutOfSteps => SearchResult::Undecided,
        AttemptResult::Exhausted => search.best.map_or(SearchResult::Linearizable, |best| {
            let Best { placed, blocked, state } = best;
            SearchResult::NotLinearizable(Stuck { placed, blocked, state: state.to_string() })
        }),
    }
}

enum AttemptResult {
    Found,
    Exhausted,
    OutOfSteps,
}

/// Where the search looks for the next operation.
#[derive(Debug, Clone, Copy)]
struct Cursor {
    /// Whether the cursor is in the list of operations with unknown outcome.
    unknown: bool,
    /// A node index in the known list, or a call number in the unknown list. Calls are numbered from 1 and
    /// visited backwards, so 0 means that none is left.
    at: usize,
}

/// A linearized operation, with what is needed to undo it.
struct Frame<S> {
    cursor: Cursor,
    interval: usize,
    /// The model state before the operation.
    before: S,
    /// The alternative successor state, not yet tried.
    other: Option<S>,
    /// The value of `Search::run` before the operation.
    run: usize,
}

/// The longest partial linearization so far, which becomes `Stuck` if the search fails.
struct Best<S> {
    placed: Vec<usize>,
    blocked: usize,
    state: S,
}

struct Search<'a, M: Model> {
    model: &'a M,
    intervals: &'a [Interval<'a, M::Op>],
    known: TimeLine,
    unknown: UnknownOps,
    /// Whether each interval is linearized on the current path.
    is_placed: Vec<bool>,
    memo: Memo,
    state: M::State,
    /// The current path: the linearized operations, in order.
    frames: Vec<Frame<M::State>>,
    /// The number of consecutive unknown operations just linearized; `run_max` is its limit.
    run: usize,
    run_max: usize,
    /// Whether `run_max` pruned any branch.
    pruned: bool,
    steps_left: u64,
    best: Option<Best<M::State>>,
}

impl<'a, M: Model> Search<'a, M> {
    fn new(model: &'a M, intervals: &'a [Interval<'a, M::Op>], steps_max: u64) -> Self {
        let unknown = UnknownOps::of(model, intervals);
        let memo = Memo::new(unknown.count());
        Self {
            model,
            intervals,
            known: known_list(intervals),
            unknown,
            is_placed: vec![false; intervals.len()],
            memo,
            state: model.initial(),
            frames: Vec::new(),
            run: 0,
            run_max: 0,
            pruned: false,
            steps_left: steps_max,
            best: None,
        }
    }

    /// Tries every order with at most `run_max` consecutive unknown operations, using at most `steps_max` of
    /// the remaining steps.
    fn attempt(&mut self, run_max: usize, steps_max: u64) -> AttemptResult {
        while self.undo().is_some() {}
        self.memo.clear();
        (self.run_max, self.pruned) = (run_max, false);
        let stop = self.steps_left - steps_max;
        let mut cursor = self.first();
        while self.known.returns_left > 0 {
            let Some(candidate) = self.candidate(cursor) else {
                self.record_stuck();
                match self.backtrack() {
                    Some(next) => cursor = next,
                    None => return AttemptResult::Exhausted,
                }
                continue;
            };
            if self.steps_left == stop {
                return AttemptResult::OutOfSteps;
            }
            self.steps_left -= 1;
            cursor = if self.try_linearize(candidate) { self.first() } else { self.next(candidate) };
        }
        AttemptResult::Found
    }

    fn first(&self) -> Cursor {
        Cursor { unknown: false, at: self.known.list.next(HEAD) }
    }

    fn next(&self, Cursor { unknown, at }: Cursor) -> Cursor {
        let at = if unknown { at - 1 } else { self.known.list.next(at) };
        Cursor { unknown, at }
    }

    /// The first call at or after the cursor that can be linearized next.
    fn candidate(&mut self, mut cursor: Cursor) -> Option<Cursor> {
        if !cursor.unknown {
            let node = self.known.nodes[cursor.at];
            if node.is_call {
                return Some(cursor);
            }

            // The cursor has reached a return. Only unknown operations called by then can still come first.
            cursor = Cursor { unknown: true, at: self.unknown.called_until(node.at_ns) };
        }
        while cursor.at > 0 && self.is_placed[self.unknown.interval(cursor.at)] {
            cursor.at -= 1;
        }
        if cursor.at > 0 && self.run >= self.run_max {
            self.pruned = true;
            return None;
        }
        (cursor.at > 0).then_some(cursor)
    }

    /// Linearizes the call at the cursor. Returns `false` if that is impossible or was already explored.
    fn try_linearize(&mut self, cursor: Cursor) -> bool {
        let interval = self.interval_at(cursor);

        // Twins take effect in call order, so the previous twin must be linearized first.
        if self.unknown.twin(interval).is_some_and(|twin| !self.is_placed[twin]) {
            return false;
        }
        let [first, second] = self.model.step(&self.state, self.intervals[interval].op);
        if let Some(first) = first
            && self.enter(cursor, first, second.as_ref())
        {
            return true;
        }
        second.is_some_and(|second| self.enter(cursor, second, None))
    }

    fn interval_at(&self, Cursor { unknown, at, .. }: Cursor) -> usize {
        if unknown { self.unknown.interval(at) } else { self.known.nodes[at].interval }
    }

    /// Descends with the call at the cursor linearized and `state` as its result. Returns `false` if the
    /// branch is pruned.
    fn enter(&mut self, cursor: Cursor, state: M::State, other: Option<&M::State>) -> bool {
        let interval = self.interval_at(cursor);
        if cursor.unknown && state == self.state || self.last_was_redundant(interval, &state) {
            return false;
        }
        let run = if cursor.unknown { self.run + 1 } else { 0 };

        // Without a limit the run does not matter, and ignoring it lets the memo prune more.
        let counted = if self.run_max == usize::MAX { 0 } else { run };
        if !self.memo.add(member(cursor, interval), &state, counted) {
            return false;
        }
        let before = std::mem::replace(&mut self.state, state);
        self.frames.push(Frame { cursor, interval, before, other: other.cloned(), run: self.run });
        self.run = run;
        self.is_placed[interval] = true;
        if !cursor.unknown {
            self.known.lift(cursor.at);
        }
        true
    }

    /// Whether the last linearized call has an unknown outcome, and `interval` leads to the same state
    /// without it.
    fn last_was_redundant(&self, interval: usize, state: &M::State) -> bool {
        let Some(last) = self.frames.last().filter(|last| last.cursor.unknown) else { return false };

        // `interval` may not be linearized without its previous twin, so the shorter path is never tried.
        if self.unknown.twin(interval) == Some(last.interval) {
            return false;
        }
        let without = self.model.step(&last.before, self.intervals[interval].op);
        without.iter().flatten().any(|other| other == state)
    }

    /// Undoes the last linearized call and returns the cursor to continue from, or `None` if there is nothing
    /// to undo.
    fn backtrack(&mut self) -> Option<Cursor> {
        let Frame { cursor, other, .. } = self.undo()?;
        let entered = other.is_some_and(|other| self.enter(cursor, other, None));
        Some(if entered { self.first() } else { self.next(cursor) })
    }

    fn undo(&mut self) -> Option<Frame<M::State>> {
        let mut frame = self.frames.pop()?;
        let Frame { cursor, interval, run, .. } = frame;
        std::mem::swap(&mut self.state, &mut frame.before);
        self.run = run;
        self.is_placed[interval] = false;
        self.memo.remove(member(cursor, interval));
        if !cursor.unknown {
            self.known.unlift(cursor.at);
        }
        Some(frame)
    }

    fn record_stuck(&mut self) {
        let count = self.frames.len();
        if self.best.as_ref().is_none_or(|best| count > best.placed.len()) {
            let placed = self.frames.iter().map(|frame| frame.interval).collect();
            let blocked = self.known.first_return();
            self.best = Some(Best { placed, blocked, state: self.state.clone() });
        }
    }
}

/// The memo's identifier for the call at the cursor.
fn member(cursor: Cursor, interval: usize) -> Member {
    if cursor.unknown { Member::Unknown(cursor.at - 1) } else { Member::Known(interval) }
}

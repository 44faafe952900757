//! Gives the memory of invalidated entries back, and then forgets the invalidations.
//!
//! Nobody sees these entries any more, so there is no hurry. The leader looks at one part of the map after the other, and has what it finds
//! evicted. An invalidation is forgotten once a search through the whole map has found nothing, but not before the longest turn to
//! fetch a key is over: a value that was fetched before must not be written after it.

use parking_lot::Mutex;
use quorate_state::command::{Command, Evict, ForgetInvalidated};
use quorate_state::map::{Position, TtlMap};
use tokio::time::Instant;

use quorate_common::limits::{INVALIDATED_AT_ONCE, INVALIDATED_KEPT};

/// The search for invalidated entries in one group.
#[derive(Debug, Default)]
pub(super) struct Sweep(Mutex<SweepState>);

#[derive(Debug, Default)]
struct SweepState {
    pass: Option<SweepPass>,
    /// A search that has found nothing. What was invalidated before it can be forgotten.
    clean: Option<SweepBegin>,
    /// The version of the last invalidation before such a search.
    swept: u64,
}

/// One search through the whole map.
#[derive(Debug)]
struct SweepPass {
    begin: SweepBegin,
    /// The version of the last invalidation then. One that came from another group is above the map's own version until its slots
    /// have come too, and they may never come.
    last_invalidated: u64,
    from: Position,
    has_found: bool,
}

/// The map when a search began, and the time.
#[derive(Debug, Clone, Copy)]
struct SweepBegin {
    version: u64,
    epoch: u64,
    at: Instant,
}

/// What to do next.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SweepStep {
    /// Let the group carry this out, and go on.
    Apply(Command),
    /// Go on.
    Next,
    /// Nothing, for now.
    Rest,
}

impl Sweep {
    /// Begins anew, as a replica does that does not lead.
    pub(super) fn reset(&self) {
        *self.0.lock() = SweepState::default();
    }

    /// Looks at the next entries.
    pub(super) fn step(&self, map: &TtlMap, now: Instant) -> SweepStep {
        let mut state = self.0.lock();
        if !map.has_invalidated() {
            *state = SweepState::default();
            return SweepStep::Rest;
        }
        if let Some(SweepBegin { version, epoch, .. }) =
            state.clean.take_if(|clean| now.duration_since(clean.at) >= INVALIDATED_KEPT)
        {
            // If the group keeps them, because slots have moved, another search follows.
            state.swept = 0;
            return SweepStep::Apply(Command::ForgetInvalidated(ForgetInvalidated { version, epoch }));
        }
        if state.pass.is_none() && map.last_invalidated() <= state.swept {
            return SweepStep::Rest;
        }
        let begin = SweepBegin { version: map.version(), epoch: map.owned().0, at: now };
        let pass = state.pass.get_or_insert_with(|| SweepPass {
            begin,
            last_invalidated: map.last_invalidated(),
            from: Position::default(),
            has_found: false,
        });
        let (victims, next) = map.invalidated_keys(pass.from, INVALIDATED_AT_ONCE);
        pass.has_found |= !victims.is_empty();
        match next {
            Some(next) => pass.from = next,
            None => state.end(),
        }
        if victims.is_empty() { SweepStep::Next } else { SweepStep::Apply(Command::Evict(Evict { victims })) }
    }
}

impl SweepState {
    fn end(&mut self) {
        if let Some(SweepPass { begin, last_invalidated, .. }) =
            self.pass.take().filter(|pass| !pass.has_found)
        {
            self.swept = begin.version.max(last_invalidated);
            self.clean.get_or_insert(begin);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use quorate_state::command::{Condition, Content, Expiry, Invalidate, Invalidation, KeepInvalidated, PackedEntry, Packer, Set};
    use quorate_base::key::Key;
    use quorate_state::map::SlotSet;

    use super::*;

    fn packed(commands: &[Command]) -> PackedEntry {
        let mut packer = Packer::new();
        commands.iter().for_each(|command| packer.push(command));
        packer.finish(1, 1)
    }

    #[test]
    fn memory_comes_back_and_the_invalidation_is_forgotten_last() {
        let mut map = TtlMap::owning_all();
        let set = |number: usize| {
            let key = Key::new(0, format!("k{number}").as_bytes()).unwrap();
            let (value, content) = (Bytes::from_static(b"v"), Content::Octets);
            Command::Set(Set { key, value, content, expiry: Expiry::Never, condition: Condition::None })
        };
        let all = vec![Invalidation::Prefix(0, Bytes::from_static(b"k1"))];
        let invalidate = Command::Invalidate(Invalidate { slots: SlotSet::all(), all });
        map.apply(&packed(&(0..3_000).map(set).chain([invalidate]).collect::<Vec<_>>())).unwrap();
        let (sweep, began) = (Sweep::default(), Instant::now());
        let mut run = |now| {
            loop {
                match sweep.step(&map, now) {
                    SweepStep::Apply(command) => drop(map.apply(&packed(&[command])).unwrap()),
                    SweepStep::Next => {}
                    SweepStep::Rest => return (map.items(), map.has_invalidated()),
                }
            }
        };
        assert_eq!(run(began), (3_000 - 1_111, true));
        assert_eq!(run(began + INVALIDATED_KEPT - Duration::from_millis(1)), (3_000 - 1_111, true));
        assert_eq!(run(began + INVALIDATED_KEPT), (3_000 - 1_111, false));
    }

    #[test]
    fn an_invalidation_whose_slots_have_not_come_is_searched_for_once() {
        let mut map = TtlMap::owning_all();
        let all = vec![(Invalidation::Tag(0, Bytes::from_static(b"red")), map.version() + 1_000)];
        map.apply(&packed(&[Command::KeepInvalidated(KeepInvalidated { slots: SlotSet::all(), all })]))
            .unwrap();
        let (sweep, now) = (Sweep::default(), Instant::now());
        assert_eq!([sweep.step(&map, now), sweep.step(&map, now)], [SweepStep::Next, SweepStep::Rest]);
    }
}

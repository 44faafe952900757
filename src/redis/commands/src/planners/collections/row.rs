//! `Row`, a builder for the command table's entry of a Redis command on one collection.
//!
//! Such a command is implemented by a `CollectionCommand` of the store (the replicated state machine).
//! Whether it writes, and whether it needs memory, is taken from there at compile time, so a row states
//! only the remaining properties. The reply to `COMMAND INFO` is derived from the finished entry.

use quorate_state::collection::CollectionCommand;
use quorate_state::command::Growth;

use super::super::spec::{
    DataCommand, GROW, GROW_FAST, KeyPositions, Property, READ, READ_FAST, Spec, WRITE, WRITE_FAST,
};

/// Redis's key flags: the command returns, adds, overwrites or removes data of its key.
pub(super) const ACCESS: &str = "access";
pub(super) const INSERT: &str = "insert";
pub(super) const UPDATE: &str = "update";
pub(super) const DELETE: &str = "delete";

/// How long a command takes.
pub(super) enum Cost {
    /// Redis flags the command as `fast`.
    Fast,
    /// A read whose cost is proportional to its reply. See [`Property::RangeRead`].
    Range,
    Slow,
}

/// Whether the same data always gives the same reply, according to Redis's command tips.
pub(super) enum Output {
    /// The reply is always the same.
    Stable,
    /// The reply has the same elements, in any order.
    Unordered,
    /// The reply may differ, for example because it is random or depends on the time.
    Varying,
}

/// An incomplete row. Only [`Self::docs`] turns it into an entry of the command table.
pub(super) struct Row {
    spec: Spec,
    cost: Cost,
    stored_name: &'static str,
}

impl Row {
    pub(super) const fn new(
        group: &'static str,
        name: &'static str,
        arity: i32,
        cost: Cost,
        key_flags: &'static [&'static str],
        output: Output,
    ) -> Self {
        let mut spec = Spec::new(group, name, arity, &[], KeyPositions::ONE);
        spec.key_flags = Some(key_flags);
        spec.tips = match output {
            Output::Stable => &[],
            Output::Unordered => &["nondeterministic_output_order"],
            Output::Varying => &["nondeterministic_output"],
        };
        Self { spec, cost, stored_name: name }
    }

    /// Names the store's command, if it differs from the Redis command.
    pub(super) const fn stored_as(self, stored_name: &'static str) -> Self {
        Self { stored_name, ..self }
    }

    pub(super) const fn with(self, properties: &'static [Property]) -> Self {
        Self { spec: self.spec.with(properties), ..self }
    }

    /// Completes the row, as [`Spec::docs`] does. The arguments go to the store unchanged, unless a planner
    /// is added.
    pub(super) const fn docs(
        self,
        since: &'static str,
        complexity: &'static str,
        summary: &'static str,
    ) -> DataCommand {
        let stored =
            CollectionCommand::find(self.stored_name.as_bytes()).expect("the store has this command");
        let (slow, fast) = match stored.growth() {
            Growth::Data => (GROW, GROW_FAST),
            _ if stored.is_write() => (WRITE, WRITE_FAST),
            _ => (READ, READ_FAST),
        };
        let spec = match self.cost {
            Cost::Fast => Spec { flags: fast, ..self.spec },
            Cost::Range => Spec { flags: slow, properties: &[Property::RangeRead], ..self.spec },
            Cost::Slow => Spec { flags: slow, ..self.spec },
        };
        spec.docs(since, complexity, summary).on_collection(stored)
    }
}

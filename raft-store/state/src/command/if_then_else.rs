//! `branch`: an atomic if-then-else. It compares keys and applies one of two command lists, like etcd's
//! `Txn`.

use quorate_primitives::codec::{DecodeError, Decoder, put_value};
use quorate_primitives::key::Key;

use super::idempotency_record::RecordAdmission;
use super::work::TxnWork;
use super::{
    Command, CommandCodec, Condition, IdempotentRequest, Rejection, ReplicatedCommand, Reply, ReplyShape,
    Requirements,
};
use crate::map::{KeyLocation, TtlMap};

/// Apply one of two command lists within a group. The reply is [`Reply::Branched`]: which branch was taken,
/// and one reply for each of its commands.
///
/// Nothing is changed if the group does not own the slot of some key, in either branch
/// ([`Rejection::NotOwner`]), if the chosen commands could do too much work ([`Rejection::TooCostly`]), or if
/// they would not meet their [`Requirements`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Branch {
    /// The keys to compare, and the condition for each of them. The first branch is taken if all conditions
    /// hold.
    pub compared: Vec<(Key, Condition)>,
    /// The commands to apply if all conditions hold. They may only access keys, so a branch cannot contain a
    /// transaction.
    pub then: Vec<Command>,
    /// The commands to apply if some condition does not hold.
    pub otherwise: Vec<Command>,
}

impl Branch {
    /// Returns every key: first the compared ones, then those of both branches. A key that is named twice
    /// appears twice.
    fn all_keys(&self) -> impl Iterator<Item = &Key> {
        let commands =
            self.then.iter().chain(&self.otherwise).flat_map(Command::own_keys).map(|(key, _)| key);
        self.compared.iter().map(|(key, _)| key).chain(commands)
    }

    pub(super) fn max_branch_len(&self) -> usize {
        self.then.len().max(self.otherwise.len())
    }

    /// Applies the branch in place of a command of this shape. With `record`, the caller stores the result.
    pub(super) fn execute(
        &self,
        shape: ReplyShape,
        record: Option<(&IdempotentRequest, RecordAdmission)>,
        map: &mut TtlMap,
    ) -> Result<Reply, Rejection> {
        self.all_keys().try_for_each(|key| map.admit(KeyLocation::of(key), Condition::None).map(drop))?;
        let succeeded =
            self.compared.iter().all(|(key, condition)| map.admit(KeyLocation::of(key), *condition).is_ok());
        let chosen = if succeeded { &self.then } else { &self.otherwise };

        // Work is the number of stored bytes that commands process. It is checked first, because there is
        // no rollback.
        TxnWork::of(chosen.iter(), |key| map.scan_bytes(key)).check()?;

        let required =
            Requirements::of(chosen, shape, record.map(|(request, _)| request), map.cluster_version());
        if required.needs_dry_run(chosen) {
            map.check_dry_run(chosen, |replies, map| {
                required.check_success(chosen, &replies, !succeeded)?;
                if let Some((request, admission)) = record.filter(|_| required.stored_result) {
                    let result = Reply::Branched { succeeded, replies };
                    request.fitting_record(admission, map.time_ms(), &result, map)?;
                }
                Ok(())
            })?;
        }
        Ok(Reply::Branched { succeeded, replies: map.apply_nested(chosen) })
    }
}

impl ReplicatedCommand for Branch {
    const TAG: u8 = 17;
    const NAME: &str = "branch";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        self.execute(ReplyShape::Branch, None, map)
    }
}

impl CommandCodec for Branch {
    fn put(&self, out: &mut Vec<u8>) {
        put_value(out, &self.compared);
        Command::put_nested(out, &self.then);
        Command::put_nested(out, &self.otherwise);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self {
            compared: input.value()?,
            then: Command::read_nested(input)?,
            otherwise: Command::read_nested(input)?,
        })
    }
}

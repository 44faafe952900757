//! `store`: replaces a key with a set or sorted set that is computed from other keys, like `SUNIONSTORE`.

use bytes::Bytes;
use quorate_primitives::key::Key;
use quorate_primitives::limits::MEMBER_WORK_BYTES;
use serde::{Deserialize, Serialize};

use super::{Access, Condition, Content, Expiry, Growth, Rejection, ReplicatedCommand, Reply};
use crate::collection::{
    Collection, CollectionKind, CollectionReply, Combination, Members, SetOperation, zrange_ranks,
};
use crate::map::{Change, KeyLocation, RecordValue, TtlMap};
use crate::reply_budget::ReplyBudget;

/// Replace a key of any type, and its expiry time, with the result of a query. An empty result deletes the
/// key. The reply is the number of members ([`Reply::Collection`]).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Store {
    /// The key to write. It may also be a source.
    pub to: Key,
    /// The keys to read. A missing key counts as an empty set.
    pub sources: Vec<Key>,
    /// How the result is computed from the sources.
    pub query: StoreQuery,
}

/// How a [`Store`] computes its result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StoreQuery {
    /// An operation on sets.
    Sets(SetOperation),
    /// An operation on sets and sorted sets, whose result is a sorted set.
    SortedSets(Combination),
    /// A range of one sorted set. Contains the arguments of `ZRANGE` after the key.
    Range(Vec<Vec<u8>>),
}

impl StoreQuery {
    /// Returns the type of the result.
    pub(crate) fn kind(&self) -> CollectionKind {
        match self {
            Self::Sets(_) => CollectionKind::Set,
            Self::SortedSets(_) | Self::Range(_) => CollectionKind::SortedSet,
        }
    }

    /// Returns Redis's name for the command and its keyspace event.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Sets(SetOperation::Intersection) => "sinterstore",
            Self::Sets(SetOperation::Union) => "sunionstore",
            Self::Sets(SetOperation::Difference) => "sdiffstore",
            Self::SortedSets(combination) => match combination.operation {
                SetOperation::Intersection => "zinterstore",
                SetOperation::Union => "zunionstore",
                SetOperation::Difference => "zdiffstore",
            },
            Self::Range(_) => "zrangestore",
        }
    }

    /// Computes the result. The work, which is the bytes to process plus a fixed cost per member, is
    /// charged to the budget in advance, so a query that is too costly fails before it has taken any time.
    pub(crate) fn evaluate(
        &self,
        sources: &[Collection],
        budget: &mut ReplyBudget,
    ) -> Result<Collection, Rejection> {
        if !sources.iter().all(|source| self.kind().accepts_operand(source)) {
            return Err(Rejection::WrongType);
        }
        let members = match self {
            Self::Sets(operation) => combine(&Combination::new(*operation), sources, budget)?,
            Self::SortedSets(combination) => combine(combination, sources, budget)?,
            Self::Range(arguments) => range(arguments, sources, budget)?,
        };
        let mut result = self.kind().empty();
        if let Collection::SortedSet(set) = &mut result {
            set.insert_all(&members.collect::<Vec<_>>());
        } else if let Collection::Set(set) = &mut result {
            set.insert_names(&members.map(|(member, _)| member).collect::<Vec<_>>());
        }
        Ok(result)
    }
}

fn combine<'a>(
    combination: &Combination,
    sources: &'a [Collection],
    budget: &mut ReplyBudget,
) -> Result<Members<'a>, Rejection> {
    for set in combination.visited(sources) {
        budget.charge_work(set.len().saturating_mul(MEMBER_WORK_BYTES).saturating_add(set.encoded_len()))?;
    }
    Ok(combination.members(sources))
}

fn range<'a>(
    arguments: &[Vec<u8>],
    sources: &'a [Collection],
    budget: &mut ReplyBudget,
) -> Result<Members<'a>, Rejection> {
    let [Collection::SortedSet(set)] = sources else { return Err(Rejection::WrongType) };
    let arguments: Vec<Bytes> = arguments.iter().map(|argument| Bytes::copy_from_slice(argument)).collect();
    let ranks = zrange_ranks(set, &arguments)?;
    budget.charge_work(ranks.len().saturating_mul(MEMBER_WORK_BYTES))?;
    for (_, member) in set.iter_from(ranks.start).take(ranks.len()) {
        budget.charge_work(member.len())?;
    }
    Ok(Box::new(set.iter_from(ranks.start).take(ranks.len()).map(|(score, member)| (member, score))))
}

impl Store {
    /// Returns copy-on-write clones of the sources.
    fn read_sources(&self, map: &TtlMap) -> Result<Vec<Collection>, Rejection> {
        // Check the ownership of all sources before their types. A command that was sent to the wrong group
        // must get `NotOwner` and be retried, instead of failing with a type error.
        let admit = |key| map.admit(KeyLocation::of(key), Condition::None);
        let found = self.sources.iter().map(admit).collect::<Result<Vec<_>, Rejection>>()?;
        let mut sources = Vec::with_capacity(found.len());
        for found in &found {
            sources.push(match found {
                Some(found) => found.collection().ok_or(Rejection::WrongType)?.into_owned(),
                None => self.query.kind().empty(),
            });
        }
        Ok(sources)
    }
}

impl ReplicatedCommand for Store {
    const TAG: u8 = 67;
    const NAME: &str = "store";

    fn growth(&self) -> Growth {
        Growth::Data
    }

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.to, Access::Writes)), None]
    }

    fn sources(&self) -> &[Key] {
        &self.sources
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let at = KeyLocation::of(&self.to);
        let replaced = map.admit(at, Condition::None)?.map(|found| found.record.stamp);
        map.budget.charge_work(self.sources.len().saturating_mul(MEMBER_WORK_BYTES))?;
        let sources = self.read_sources(map)?;
        let result = self.query.evaluate(&sources, &mut map.budget)?;
        let reply = CollectionReply::count(result.len());
        if !result.is_empty() {
            let content = Content::Collection(result);
            let expiry_time = map.keyspace.expiry_time(at, Expiry::Default, None);
            let change = Change::new(&content, RecordValue::NONE, replaced, expiry_time, map.time_ms());
            map.write(at, change)?;
        } else if replaced.is_some() {
            map.keyspace.delete(at);
        } else {
            // Deleting an absent key still has an effect: a client that is fetching the key from the
            // cache's origin may no longer store it.
            map.keyspace.delete_absent(at);
        }
        Ok(Reply::Collection(reply.encode()))
    }
}

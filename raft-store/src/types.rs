//! openraft's type configuration: the types that Quorate uses for node, term, entry and reply.

use openraft::impls::leader_id_adv;
use quorate_primitives::NodeId;
use quorate_state::command::{CommandBatch, Replies};

use crate::Runtime;

/// The openraft type configuration of Quorate's Raft groups.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TypeConfig;

impl openraft::RaftTypeConfig for TypeConfig {
    type D = CommandBatch;
    type R = Replies;
    type NodeId = NodeId;
    type Node = openraft::EmptyNode;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = Vote;
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<NodeId, openraft::EmptyNode>;
    type Payload = Payload;
    type Entry = RaftEntry;
    type AsyncRuntime = Runtime;
    type Responder<T>
        = Callback<T>
    where
        T: Send + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: Send + 'static;
    type ErrorSource = openraft::AnyError;
}

/// Receives the result of a proposal in the task that has produced it, so that no task has to wait for an
/// entry. It is dropped without a call if the replica stops first.
pub struct Callback<T>(Box<dyn FnOnce(T) + Send + Sync>);

impl<T> Callback<T> {
    /// Wraps a function, which must be quick and must not block.
    pub fn new(on_complete: impl FnOnce(T) + Send + Sync + 'static) -> Self {
        Self(Box::new(on_complete))
    }
}

impl<T: Send + 'static> openraft::raft::responder::Responder<TypeConfig, T> for Callback<T> {
    fn on_complete(self, result: T) {
        (self.0)(result);
    }
}

/// The term and the node of a leader. Ids are ordered by term and then by node. Unlike in standard Raft, a
/// voter may therefore switch to a higher candidate of the same term, so that two candidates do not block
/// each other.
pub type LeaderId = leader_id_adv::LeaderId<u64, NodeId>;
/// A Raft vote. A committed vote means that a quorum has elected the candidate as leader.
pub type Vote = openraft::impls::Vote<LeaderId>;
/// The position of an entry in a group's log.
pub type LogId = openraft::LogId<LeaderId>;
/// The payload of an entry.
pub type Payload = openraft::EntryPayload<CommandBatch, Membership>;
/// An entry of a group's log.
pub type RaftEntry = openraft::impls::Entry<LeaderId, Payload>;
/// The voters and learners of a group.
pub type Membership = openraft::Membership<NodeId, openraft::EmptyNode>;
/// A membership with the log id that set it.
pub type StoredMembership = openraft::StoredMembership<LeaderId, Membership>;
/// openraft's snapshot metadata.
pub type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;

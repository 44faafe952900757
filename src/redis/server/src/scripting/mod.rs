//! Lua scripting: `EVAL`, `EVALSHA`, `SCRIPT`, `FCALL`, `FUNCTION`, and transactions that contain scripts.
//!
//! Scripts use optimistic concurrency control. A script runs on the node that leads the group of its first
//! key, against an *overlay* with private copies of the keys that it declares or accesses. Its writes are
//! then committed as one transaction, on the condition that nothing it read has changed. On a conflict, the
//! script runs again. Scripts with the same first key are queued and committed in batches, so that a hot
//! key does not cause repeated conflicts. Concurrent scripts on different keys of one group share a batch
//! too.
//!
//! A script takes effect atomically, and at most once even if the leader fails. A script that raises an
//! error changes nothing. One that returns an error as its reply keeps its writes.
//!
//! `commands` converts a client's commands into a job, and `forward` may send that to the leader. The
//! `scheduler` queues and retries jobs, and `execute` runs them on the `thread_pool` against an `overlay`.

pub(crate) mod commands;
mod execute;
pub(crate) mod forward;
pub(crate) mod functions;
mod overlay;
mod queues;
mod scheduler;
mod thread_pool;

pub(crate) use forward::serve;
pub(crate) use scheduler::ScriptScheduler;

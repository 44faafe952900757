//! Extensions to openraft: the behaviour that Quorate needs and openraft lacks. This is an overview for the
//! whole crate, and each item names its tests in parentheses. The submodules contain the replication
//! between replicas: `network` sends openraft's messages, and `inbound` receives them.
//!
//! - openraft handles appends sequentially, so an append that waits for the disk delays the next. Quorate
//!   runs appends concurrently, and starts them in order (`calls_start_in_order_despite_task_yields`).
//! - openraft retries an unreachable node after a fixed delay, which is too short for a node that stays
//!   down and too long for one that is back. Quorate uses an exponential backoff that ends when the node is
//!   back (`backoff_ends_when_the_node_is_back`).
//! - openraft sends every new commit index in its own request, so two thirds of follower wake-ups carry no
//!   entries. Quorate piggybacks the index on the next entries or the next heartbeat
//!   (`commit_index_without_entries_is_delayed`).
//! - openraft confirms a read in its core task, with a heartbeat to every voter. Quorate queries the
//!   current votes of a majority, which each replica's log publishes without involving openraft (the
//!   group's read tests).
//! - openraft sends the commit index only in appends, so a follower read would wait for the next append.
//!   Quorate passes the read index to the follower's Raft as a heartbeat
//!   (`follower_applies_a_read_index_without_another_append`).
//! - openraft waits for a lease and an election timeout when a leader dies. Quorate's fast failover starts
//!   as soon as a majority sees that the leader is down (the group's failover tests).
//! - openraft always grants leases, forgets them at a restart, and measures them by one clock. Lease reads
//!   could be stale, and elections would wait for unused leases. In Quorate, a restarted voter does not
//!   vote for one lease (the vote hold-off), and leases are promised only on demand (the group's vote
//!   hold-off and lease tests).
//! - openraft takes any silence of the leader for a failure, and heartbeats for progress. One slow command
//!   would cause elections, and a leader with a stuck disk would stay. Quorate suppresses pre-votes while
//!   the leader's event loop is blocked, and a leader that makes no progress steps down
//!   (`blocked_event_loop_causes_no_election`, `leader_with_a_stuck_disk_steps_down`).
//! - openraft votes by the log that it has, so a node that cleared its log could elect a leader that lacks
//!   committed entries. Quorate's log floor records where the log ended (the group's replica removal
//!   tests).
//! - openraft treats every acknowledged entry as durable, but with `semi-sync`, a voter that lost power may
//!   have lost entries. Quorate excludes that voter from elections until it has recovered
//!   (`sim --profile semi-sync`, `blackout`).

pub(crate) mod append_pipeline;
pub(crate) mod backoff;
pub(crate) mod commit_piggyback;
pub(crate) mod inbound;
pub(crate) mod network;

//! Extensions to openraft: the behaviour that Quorate needs and openraft lacks.
//!
//! | openraft | Problem | Solution | Test |
//! |---|---|---|---|
//! | handles appends sequentially | An append that waits for the disk delays the next | Run appends concurrently, started in order | `calls_start_in_order_despite_task_yields` |
//! | retries an unreachable node after a fixed delay | Too short for a node that stays down, too long for one that is back | Exponential backoff that ends when the node is back | `backoff_ends_when_the_node_is_back` |
//! | sends every new commit index in its own request | Two thirds of follower wake-ups carry no entries | Piggyback it on the next entries | `commit_index_without_entries_is_delayed` |
//! | sends the commit index only in appends | A follower read would wait for the next append | Pass the read index to the follower's Raft as a heartbeat | `follower_applies_a_read_index_without_another_append` |
//! | waits for a lease and an election timeout when a leader dies | Failover could start as soon as a majority sees that the leader is down | Fast failover | the group's failover tests |
//! | always grants leases, forgets them at a restart, and measures them by one clock | Lease reads could be stale, and elections wait for unused leases | Vote hold-off and on-demand leases | the group's vote hold-off and lease tests |
//! | takes any silence of the leader for a failure, and heartbeats for progress | One slow command causes elections, and a leader with a stuck disk stays | Suppress pre-votes during a stall; step down without progress | `blocked_event_loop_causes_no_election`, `leader_with_a_stuck_disk_steps_down` |
//! | votes by the log it has | A node that cleared its log could elect a leader that lacks committed entries | The log floor records where the log ended | the group's replica removal tests |
//! | treats every acknowledged entry as durable | With `semi-sync`, a voter that lost power may have lost entries | Exclude it from elections until it has recovered | `sim --profile semi-sync`, `blackout` |

pub(crate) mod append_pipeline;
pub(crate) mod backoff;
pub(crate) mod commit_piggyback;
pub(crate) mod inbound;
pub(crate) mod network;

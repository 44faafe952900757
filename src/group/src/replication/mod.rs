//! What openraft leaves open, and what Quorate does about it. Each file can be read alone.
//!
//! | openraft | What is missing | What is done | Fails without it |
//! |---|---|---|---|
//! | counts a leader's lease from the newest request that an acknowledged entry covers | An old answer proves nothing of a newer request | [`acknowledgements`] passes an answer on only if it belongs to the newest request of its entry | `an_acknowledgement_waits_for_the_last_request_that_ends_at_its_entry` |
//! | handles one append after the other | Appends that wait for the disk should not delay the next | [`append_order`] lets them run side by side, begun in order | `calls_begin_in_order_however_long_the_task_runs` |
//! | waits for a fixed time before it tries a node again that was down | The pause is too short for a node that stays down, and too long for one that is back | [`backoff`] waits until the node is back | `a_pause_ends_when_the_node_is_back` |
//! | sends every new commit index in a request of its own | Two thirds of the wake-ups of followers carry no entries | [`commit_index`] lets it travel with the next entries | `a_commit_index_alone_waits_a_moment` |
//! | waits for a lease and an election timeout when a leader dies | A new leader could come as soon as a majority sees that the old one is gone | [`crate::election`] | `group::tests::succession` |
//! | forgets its promises at a restart, measures leases by one clock, promises them always | Reads by lease could be stale, and elections wait for leases that nobody uses | [`crate::read::lease`] | `group::tests::embargo`, `leases` |
//! | votes by the log it has | A node that gave its log back could help to elect a leader without committed entries | [`crate::election::log_floor`] remembers where the log ended | `group::tests::leaving` |
//! | takes every acknowledged entry for durable | With `semi-sync`, a voter that lost power may have forgotten some | [`crate::election::power_loss`] keeps it out of elections until it has recovered | `sim --focus semi-sync`, `blackout` |
//! | sends heartbeats for each group | A thousand idle groups are 40,000 messages a second | [`crate::quiesce`] stops them, [`crate::quiesce::policy`] decides when, [`crate::quiesce::keepalive`] replaces them | `group::tests::rest` |

pub(crate) mod inbound;
pub(crate) mod network;
pub mod wire;
pub(crate) mod acknowledgements;
pub(crate) mod append_order;
pub(crate) mod backoff;
pub(crate) mod commit_index;

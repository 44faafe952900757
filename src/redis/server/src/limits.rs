//! Limits, timeouts and intervals of the Redis protocol server.
//!
//! A connection executes consecutive pipelined commands as one request to the node, which is called a
//! *batch* or a *run* here. Scripts have batches of their own, in which several scripts share one commit.

use std::time::Duration;

use quorate_transport::limits::FRAME_BYTES_MAX;

/// Shortest time between two warnings that a client spoke another protocol on a port of the Redis protocol.
pub const RESP_WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of one connection's commands that are executed as a batch: as many as fit into one Raft log
/// entry.
pub const RESP_BATCH_COMMANDS_MAX: usize = quorate_primitives::limits::BATCH_COMMANDS_MAX;
/// Maximum number of one connection's writes in a batch that may each need a cross-group transaction of their
/// own, such as `RENAME`. They may wait for each other, and share a deadline.
pub const RESP_BATCH_TXNS_MAX: usize = 16;
/// Maximum number of one connection's commands in a batch whose keys are in several slots. They share a
/// deadline.
pub const RESP_RUN_CROSS_SLOT_MAX: usize = 256;
/// Maximum number of commands of a `MULTI`, of arguments of each of them, and of arguments of a read or a
/// `DEL`, that share a batch with writes.
pub const RESP_RUN_TXN_COMMANDS_MAX: usize = 1024;
/// Maximum number of keys that a `DEL` removes atomically. A transaction delays the other writes of its
/// groups, so a larger `DEL` is executed in parts.
pub const ATOMIC_DELETE_KEYS_MAX: usize = 100_000;
/// Maximum total length of the keys that a `DEL` removes atomically, in bytes. It leaves space for their
/// encoding in one proposal.
pub const ATOMIC_DELETE_BYTES_MAX: usize = quorate_primitives::limits::VALUE_BYTES_CEILING / 2;
/// The number of conflicts after which a pop from several keys of one group latches them, which makes other
/// writes to them wait.
pub const POP_CONFLICTS_MAX: usize = 2;
/// Maximum number of identical pops that share a transaction.
pub const POP_BATCH_MAX: usize = 256;
/// Maximum estimated size of the replies to pops from several keys that share a transaction. A larger pop has
/// a transaction of its own.
pub const POP_BATCH_BYTES_MAX: usize = 1 << 20;
/// The bytes that each element adds to that estimate, beyond its stored size.
pub const POP_ELEMENT_EXTRA_BYTES: usize = 64;
/// How long a blocking pop that waits for no other may take to read its keys. After that, it checks that its
/// client is still connected before it pops.
pub const POP_UNCHECKED_TIME: Duration = Duration::from_millis(100);
/// A batch of pipelined writes ends at this many bytes of values. `RESTORE` can make them far larger than the
/// requests.
pub const RESP_RUN_WRITE_BYTES_MAX: usize = 8 << 20;
/// Largest value that a read may return if it shares a batch with writes. Such a read goes through the Raft
/// log, so every replica stores its reply.
pub const RESP_LOGGED_VALUE_BYTES_MAX: usize = 16 << 10;
/// Maximum estimated size of all values that a batch with writes reads. All connections of a node share the
/// space for stored replies.
pub const RESP_RUN_READ_BYTES_MAX: usize = 128 << 10;
/// Maximum size of one connection's command batch, in bytes. A larger command is executed alone.
pub const RESP_BATCH_BYTES_MAX: usize = 4 << 20;
/// How long the Pub/Sub messages of a transaction wait for the outcome of another transaction that writes
/// the same key, as a percentage of their sender's request timeout. That keeps messages in commit order.
/// They can wait twice, so it must be below 50.
pub const MESSAGE_DELAY_PERCENT: u32 = 40;
/// How often delayed Pub/Sub messages check whether the sender of the transaction that they wait for has
/// failed.
pub const MESSAGE_SENDER_CHECK_INTERVAL: Duration = Duration::from_millis(25);
/// How long a node expects the Pub/Sub messages of a transaction whose keys were announced to it before the
/// commit, if no other transaction is waiting for them.
pub const ANNOUNCEMENT_TTL: Duration = Duration::from_secs(30);
/// Maximum bytes of the announced keys and delayed messages on a node. Further messages are dropped.
pub const REORDER_BUFFER_BYTES_MAX: usize = 128 << 20;
/// Client libraries send a long pipeline in writes of at least this many bytes.
pub const RESP_PIPELINE_CHUNK_BYTES_MIN: usize = 4 << 10;
/// While a group is down, a long pipeline counts as complete once nothing has arrived for this time.
pub const RESP_PIPELINE_GAP_MAX: Duration = Duration::from_millis(20);
/// While a group is down, the longest wait for the rest of a long pipeline. Some clients never pause.
pub const RESP_PIPELINE_WAIT_MAX: Duration = Duration::from_millis(100);
/// After an interruption, the most input that a connection receives to learn whether its client has closed
/// it, in bytes. It exceeds Linux's largest default send and receive buffers, which are 4 MiB and 6 MiB.
pub const RESP_BACKLOG_BYTES_MAX: usize = 12 << 20;
/// That backlog has ended once less than `RESP_READ_BYTES` arrive in this time.
pub const RESP_BACKLOG_INTERVAL: Duration = Duration::from_millis(50);
/// The longest time for which that backlog is received. Some clients never pause.
pub const RESP_BACKLOG_WAIT_MAX: Duration = Duration::from_millis(500);
/// Bytes read from a connection at once.
pub const RESP_READ_BYTES: usize = 16 << 10;
/// Maximum read-ahead on a connection before its commands are executed, in bytes. Slightly less than one Raft
/// log entry.
pub const RESP_READ_AHEAD_BYTES_MAX: usize = quorate_primitives::limits::BATCH_BYTES_TARGET - RESP_READ_BYTES;
/// Maximum number of unused buffers that a thread keeps, for its connections to share.
pub const RESP_POOLED_BUFFERS_MAX: usize = 128;
/// Largest unused buffer that a thread keeps, in bytes.
pub const RESP_POOLED_BUFFER_BYTES_MAX: usize = 32 << 10;
/// The initial capacity of a connection's buffer, in bytes.
pub const RESP_NEW_BUFFER_BYTES: usize = 1 << 10;
/// Planning a command with more arguments than this may be slow, so the executor first checks whether it
/// should yield its thread.
pub const RESP_FEW_ARGUMENTS_MAX: usize = 16;
/// A batch reserves the memory for its execution if it has more arguments than this, in addition to
/// [`UNRESERVED_COMMAND_ARGUMENTS_MAX`] for each command.
pub const UNRESERVED_ARGUMENTS_MAX: usize = 256;
/// The arguments of a command with one key and a few options, such as `SET key value EX 60`.
pub const UNRESERVED_COMMAND_ARGUMENTS_MAX: usize = 5;
/// A batch also reserves that memory if the connection's transaction and other state have this many bytes.
pub const RESERVING_STATE_BYTES_MIN: usize = 16 << 10;
/// The estimated peak memory for executing a command, without its arguments, in bytes.
pub const EXECUTION_COMMAND_BYTES: usize = 512;
/// The same for each key of a command.
pub const EXECUTION_KEY_BYTES: usize = 640;
/// The same for each argument that is not a key. Its contents are not included.
pub const EXECUTION_ARGUMENT_BYTES: usize = 160;
/// The most memory that several commands of a connection reserve together, in bytes.
pub const EXECUTION_SECTION_BYTES_MAX: usize = 8 << 20;
/// The reservations of all connections share `client-memory-max` divided by this number. One larger
/// reservation may exist beside them.
pub const EXECUTION_MEMORY_DIVISOR: usize = 4;
/// That larger reservation may use the free heap divided by this number, unless `client-memory-max` is set.
pub const EXECUTION_FREE_HEAP_DIVISOR: u64 = 2;
/// Maximum number of bytes that a client may still send after the last reply on its connection. They are
/// discarded.
pub const RESP_LINGER_BYTES_MAX: usize = 16 << 20;
/// How long a client may still send after the last reply on its connection.
pub const RESP_LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a closing connection checks whether the client has received its replies.
pub const RESP_DELIVERY_POLL: Duration = Duration::from_millis(10);
/// How long a connection that seems idle waits, after it has sent its FIN, for a command that was already in
/// transit.
pub const RESP_IDLE_LINGER_TIMEOUT: Duration = Duration::from_millis(50);
/// How long commands in flight may take to finish when a RESP listener stops.
pub const RESP_STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long one attempt of a blocking pop waits to read its keys. Without a quorum, the command must still
/// time out before its client does, or a later attempt could pop an element for a client that has left.
pub const BLOCKED_READ_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of a node's clients that wait at the leader with the same pop on the same keys. The others
/// queue on their own node, where they cost nothing.
pub const BLOCKED_CLIENTS_ACTIVE_MAX: usize = 32;
/// Maximum bytes of matching keys that `KEYS` returns. With more, it is refused.
pub const RESP_KEYS_BYTES_MAX: usize = 64 << 20;
/// Longest `DEBUG SLEEP`.
pub const RESP_DEBUG_SLEEP_MAX: Duration = Duration::from_secs(60);
/// The number of TCP keepalive probes without a response after which a connection is closed.
pub const RESP_KEEPALIVE_PROBES: u32 = 3;
/// Maximum bytes of the commands of one transaction that wait for `EXEC`. It fits one value of the largest
/// size.
pub const RESP_QUEUED_BYTES_MAX: usize = quorate_transport::limits::PROPOSAL_BYTES_MAX;
/// An argument of at least this many bytes fills most of its read buffer, so it is kept without being copied.
pub const RESP_SHARED_ARGUMENT_BYTES_MIN: usize = 2 * RESP_READ_AHEAD_BYTES_MAX;
/// Maximum number of arguments of a server command whose cost for each argument is high, such as `COMMAND
/// DOCS` or `CONFIG GET`.
pub const RESP_SERVER_ARGUMENTS_MAX: usize = 1024;
/// Longest name of a connection or of its library, in bytes.
pub const RESP_NAME_BYTES_MAX: usize = 256;
/// Maximum memory of the keys that one connection watches, in bytes.
pub const RESP_WATCHED_BYTES_MAX: usize = 64 << 20;
/// Longest time for which a listener reuses what it knows about slots and leaders.
pub const RESP_TOPOLOGY_TTL: Duration = Duration::from_millis(20);
/// Longest time between two checks of which nodes are primaries for the clients of Redis Cluster.
pub const SLOT_MAP_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of pairs of a client address and a set of primaries for which a node counts the slot maps.
pub const SLOT_MAP_KINDS_MAX: usize = 4096;
/// Maximum of each such count. It limits the refusals that are caused by clients which have exited.
pub const SLOT_MAP_COPIES_MAX: u8 = 8;
/// Time within which the next listing from an address is attributed to a client that has just loaded a map.
pub const SLOT_MAP_FRESH_FOR: Duration = Duration::from_secs(1);

// The replies of a forwarded batch of scripts must fit into one frame between nodes, even if the last
// script has a reply of the largest size.
const _: () =
    assert!(SCRIPT_BATCH_REPLY_BYTES_MAX + quorate_primitives::limits::REPLY_BYTES_MAX < FRAME_BYTES_MAX);
/// The table of the keys under `CLIENT TRACKING` uses at most `client-memory-max` divided by this number.
pub const TRACKING_MEMORY_DIVISOR: usize = 4;
/// With this many bytes of unsent replies, a connection reads no more commands.
pub const RESP_OUTPUT_BYTES_MAX: usize = 64 << 20;
/// How long a client with unsent replies may read nothing before it is disconnected.
pub const RESP_STALL_MAX: Duration = Duration::from_secs(30);
/// With this many bytes of unsent replies, a pipeline pauses until the client has read some of them.
pub const RESP_OUTPUT_PAUSE_BYTES: usize = 1 << 20;
/// How long a pipeline pauses for a client that reads nothing. Many clients send a whole pipeline before they
/// read the first reply, so a pause without a timeout would deadlock.
pub const RESP_OUTPUT_PAUSE_TIMEOUT: Duration = Duration::from_millis(200);
/// With this many unsent bytes, further messages stay in a subscriber's queue, where all subscribers share
/// one copy.
pub const SUBSCRIBER_OUTPUT_BYTES_MAX: usize = 64 << 10;
/// Maximum number of channels and patterns to which one connection subscribes.
pub const SUBSCRIPTIONS_MAX: usize = 1 << 20;
/// Maximum number of `MONITOR` connections on one node. Each has the queue of a subscriber.
pub const MONITORS_MAX: usize = 16;
/// The length, in bytes, after which the rest of a command is omitted from a `MONITOR` line.
pub const MONITOR_LINE_BYTES_MAX: usize = 2 << 10;
/// Maximum number of messages queued for one subscriber. With more, it is disconnected.
pub const SUBSCRIBER_MESSAGES_MAX: usize = 1 << 17;
/// Maximum bytes of messages queued for one subscriber: the default of Redis.
pub const SUBSCRIBER_BYTES_MAX: usize = 32 << 20;
/// The most that one message counts towards [`SUBSCRIBER_BYTES_MAX`], so that a message of the largest size
/// does not disconnect its subscribers. The client memory limit counts all of it.
pub const SUBSCRIBER_MESSAGE_BYTES_MAX: usize = SUBSCRIBER_BYTES_MAX / 4;
/// With this many bytes queued for one of their subscribers, keyspace notifications pause so that it can
/// catch up.
pub const SUBSCRIBER_BACKLOG_BYTES: usize = 1 << 20;
/// Keyspace notifications do not pause for a subscriber whose socket has been full for this long. Linux
/// reports a socket as writable only when a third of its send buffer is free, so the client may have to read
/// over 1 MiB in this time.
pub const SUBSCRIBER_STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the change feed (the stream of all groups' writes) confirms to client tracking that all
/// changes so far have been delivered. This delay counts towards the tracking timeout.
pub const TRACKING_CONFIRMED_EVERY: Duration = Duration::from_millis(50);
/// How often a node checks for tracking clients whose invalidations are overdue.
pub const TRACKING_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Default maximum number of keys in a node's tracking table (see `CONFIG SET`). Beyond it, keys are
/// invalidated to free entries.
pub const TRACKED_KEYS_MAX: usize = 250_000;
/// Maximum configurable size of the tracking table, in keys.
pub const TRACKED_KEYS_CEILING: usize = 1_000_000;
/// Maximum number of scripts that wait for the same key on one node.
pub const SCRIPTS_WAITING_MAX: usize = 10_000;
/// The number of script worker threads for each CPU. For each CPU, one user may occupy one thread with
/// scripts and another with commands on large values.
pub const SCRIPT_THREADS_PER_CORE: usize = 3;
/// The bytes of writes that a user's scripts may have waiting for their commit. Its commands on large
/// values have the same limit separately. Further scripts keep their threads until there is capacity. A
/// script that writes more than the limit commits alone.
pub const SCRIPT_RESULTS_BYTES_MAX: usize = 16 << 20;
/// A script's writes of up to this many bytes do not count towards `SCRIPT_RESULTS_BYTES_MAX`.
pub const SCRIPT_SMALL_RESULT_BYTES_MAX: usize = 16 << 10;
/// How long a connection may stay open without authenticating, if authentication is enabled.
pub const RESP_AUTH_TIMEOUT: Duration = Duration::from_secs(10);
/// How many times a read-only script runs without latches, before it keeps its keys latched (which makes
/// writes to them wait) while it runs. It must run again whenever it has read keys that it did not declare
/// and they have changed.
pub const READ_ONLY_RUNS_MAX: usize = 3;
/// The most reads of large collections that one user may have in progress on a node: half of those of all
/// clients.
pub const HEAVY_READS_PER_USER_MAX: usize = quorate_primitives::limits::SLICED_JOBS_MAX / 2;
/// Maximum number of scripts that commit as one batch.
pub const SCRIPT_BATCH_MAX: usize = 64;
/// Maximum number of pipelined `PUBLISH` or `CACHE.GET` commands that share their round trips.
pub const SERIES_COMMANDS_MAX: usize = 256;
/// How long a *shared batch* (concurrent scripts on different keys, with one commit) may run on its thread
/// before it is abandoned and its scripts run separately. It leaves time for the operating system to
/// preempt the thread.
pub const SHARED_BATCH_RUN_MAX: Duration = Duration::from_millis(10);
/// How long a shared batch may take until its commit, including the wait for its keys and for a thread.
pub const SHARED_BATCH_TIME_MAX: Duration = Duration::from_millis(100);
/// Maximum bytes of keys and values that a shared batch may copy.
pub const SHARED_BATCH_BYTES_MAX: u64 = 1 << 20;
/// After a shared batch was abandoned, the scripts of the same user, namespace and group join no shared
/// batch for this multiple of the time that it took.
pub const SHARING_PAUSE_FACTOR: u32 = 8;
/// The longest pause that `SHARING_PAUSE_FACTOR` can cause.
pub const SHARING_PAUSE_MAX: Duration = Duration::from_millis(200);
/// A script whose keys span groups joins the queue of a running script if they have a key in common. Only
/// this many of its first keys are compared.
pub const SCRIPT_SHARED_KEYS_MAX: usize = 16;
/// Maximum number of keys that a batch of scripts may read or write, besides those that a transaction's
/// commands name.
pub const SCRIPT_KEYS_MAX: usize = 65_536;
/// Number of keys that `FLUSHDB` in a script or transaction reads at once.
pub const SCRIPT_FLUSH_READ_KEYS: usize = 512;
/// Maximum bytes of keys and values that a batch of scripts may read or write, not counting large
/// collections.
pub const SCRIPT_DATA_BYTES_MAX: u64 = 64 << 20;
/// Maximum number of large collections on other nodes that a batch of scripts uses without copying them to
/// this node. Further ones are fetched.
pub const SCRIPT_REMOTE_KEYS_MAX: usize = 16;
/// Maximum number of commands that a batch of scripts sends to other nodes as dry runs (which return the
/// reply and change nothing) on their large collections. After that, the collections are fetched.
pub const SCRIPT_REMOTE_CALLS_MAX: usize = 256;
/// Maximum bytes that a command such as `BITOP` processes for source keys that it names more than once. A
/// worker thread cannot be interrupted within a command, and [`SCRIPT_DATA_BYTES_MAX`] counts each key only
/// once.
pub const SCRIPT_REPEATED_SOURCE_BYTES_MAX: usize = 2 * quorate_primitives::limits::REPLY_BYTES_MAX;
/// A `DUMP` or `RESTORE` of more bytes than this runs on a worker thread, like a script.
pub const RESP_INLINE_DUMP_BYTES_MAX: usize = 256 << 10;
/// Maximum bytes of writes and messages that a script or a transaction buffers until its commit. It fits one
/// value of the largest size.
pub const SCRIPT_WRITE_BYTES_MAX: usize = quorate_primitives::limits::REPLY_BYTES_MAX;
/// Bytes of replies after which no further script joins a batch.
pub const SCRIPT_BATCH_REPLY_BYTES_MAX: usize = 8 << 20;
/// The period over which `INFO` computes its `instantaneous_` rates.
pub const RESP_RATE_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of error codes that `INFO errorstats` lists. Scripts can invent codes; further ones are
/// counted as `ERR`.
pub const RESP_ERROR_CODES_MAX: usize = 128;
/// Longest error code that `INFO errorstats` lists, in bytes. Longer ones are counted as `ERR`.
pub const RESP_ERROR_CODE_BYTES_MAX: usize = 32;
/// The most steps for matching the channel of one message against the patterns on a node. A step takes about
/// 1.5 ns.
pub const PATTERN_STEPS_MAX: usize = 32 << 20;
/// The executor checks whether it should yield its thread each time that it has built this many bytes of
/// replies.
pub(crate) const RESP_YIELD_CHECK_BYTES: usize = 8 << 10;

/// The number of latency spikes that `LATENCY HISTORY` keeps, as in Redis.
pub const LATENCY_SPIKES_MAX: usize = 160;

/// The number of buckets of `LATENCY HISTOGRAM`. Their bounds double from 1 µs to over two minutes.
pub const LATENCY_BUCKETS: usize = 28;

/// The height of `LATENCY GRAPH`, in lines.
pub const LATENCY_GRAPH_LINES: u64 = 4;

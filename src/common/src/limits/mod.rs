//! Every bound of the server, by name. A request that exceeds one is refused with a clear error.

mod backup;
mod clients;
mod placement;
mod replication;
mod scripts;
mod watching;

use std::time::Duration;

pub use backup::*;
pub use clients::*;
pub use placement::*;
pub use replication::*;
pub use scripts::*;
pub use watching::*;

/// How long a request may take unless the client says otherwise.
pub const REQUEST_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
/// Longest timeout that a client may ask for.
pub const REQUEST_TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// Returns the largest HTTP body, in bytes. It holds a value of the largest size as a JSON string in which
/// every byte is escaped (`\\u0001`), and the JSON around it.
pub const fn body_bytes_max(value_bytes_max: usize) -> usize {
    value_bytes_max * 6 + (64 << 10)
}
/// Most operations in one `POST /v1/batch`.
pub const BATCH_OPERATIONS_MAX: usize = 1000;
/// Largest table that `LCS` makes, in cells of 4 bytes. Filling it takes about 10 ms.
pub const LCS_CELLS_MAX: usize = 4 << 20;
/// Most commands that wait for a group's batcher. Further ones get `queue-full`.
pub const PROPOSALS_QUEUED_MAX: usize = 16_384;
/// Most bytes of commands that wait for a group's batcher. Further ones get `queue-full`.
pub const PROPOSAL_BYTES_QUEUED_MAX: usize = 256 << 20;
/// Most packed entries of one group that go through Raft at once.
pub const PROPOSALS_IN_FLIGHT_MAX: usize = 2;
/// How long a change of settings waits until the node that made it goes by it.
pub const DOC_SEEN_TIMEOUT: Duration = Duration::from_secs(1);
/// Most named namespaces that are made in the life of a cluster.
pub const NAMESPACES_MAX: usize = 10_000;
/// Longest name of a namespace, in bytes.
pub const NAMESPACE_NAME_BYTES_MAX: usize = 64;
/// Most keys that one entry evicts. Removing them takes some milliseconds.
pub const EVICTED_PER_ENTRY_MAX: usize = 2048;
/// Least number of keys among which those are chosen that go.
pub const EVICTION_SAMPLE: usize = 64;
/// How many more are looked at for each key that has to go.
pub const EVICTION_SAMPLE_PER_KEY: usize = 8;
/// How many neighbours are looked at together.
pub const EVICTION_RUN: usize = 16;
/// Number of changes after which the eviction of a key that is still there counts as failed. Those on their way are
/// in at most [`PROPOSALS_IN_FLIGHT_MAX`] entries.
pub const EVICTION_FORGOTTEN_AFTER: u64 =
    (PROPOSALS_IN_FLIGHT_MAX * quorate_base::limits::PACKED_COMMANDS_MAX) as u64;
/// A group that is above its bound by this part of it lets writes wait until keys have gone.
pub const EVICTION_FAR_PARTS: u64 = 64;
/// Most keys that are looked at in one step of the search for what was invalidated. Others wait for one such step at most.
pub const INVALIDATED_AT_ONCE: usize = 512;
/// How long an invalidation is remembered after everything that it covers is gone. It is longer than the longest turn to fetch a key,
/// by more than clocks can differ.
pub const INVALIDATED_KEPT: Duration = Duration::from_secs(2 * REQUEST_TIMEOUT_MAX.as_secs());
/// How long readers fetch a key concurrently after its origin has forbidden caching it, in ms.
pub const UNCACHEABLE_MS: u64 = 1000;
/// Longest address of a loader, in bytes.
pub const LOADER_URL_BYTES_MAX: usize = 1024;
/// How long a loader may take for a key unless its settings say otherwise.
pub const LOAD_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
/// The longest time that a loader may have for a key.
pub const LOAD_TIMEOUT_MAX: Duration = Duration::from_secs(30);
/// How long a fetched value may take to be written.
pub const LOAD_WRITE_WITHIN: Duration = Duration::from_secs(5);
/// How long it is remembered that an origin has no such key unless the settings say otherwise, ms.
pub const ABSENT_MS_DEFAULT: u64 = 1000;
/// Most keys that a node fetches at once for a namespace. Others wait.
pub const LOADS_AT_ONCE_MAX: usize = 64;
/// An origin that failed so often in a row is left alone.
pub const ORIGIN_FAILURES_MAX: u32 = 5;
/// How long it is left alone at first. That doubles with each further failure.
pub const ORIGIN_REST_MIN: Duration = Duration::from_millis(500);
/// How long it is left alone at most.
pub const ORIGIN_REST_MAX: Duration = Duration::from_secs(30);
/// Longest name of a request that may be repeated, in bytes.
pub const REQUEST_NAME_BYTES_MAX: usize = 255;
/// Least number of keys among which a group looks at once for those that nobody uses.
pub const IDLE_KEYS_AT_ONCE: usize = 2048;
/// A group looks at one in this many of its keys at once, every [`RECONCILE_INTERVAL`].
pub const IDLE_SEARCH_PARTS: usize = 256;
/// Most keys of which a replica tells its group's leader at once that they were read. If there are more, all keys count as
/// read.
pub const IDLE_NEWS_MAX: usize = 65_536;
/// Most events about keys that wait on a node to be told to subscribers. Later ones are lost.
pub const KEY_EVENTS_WAITING_MAX: usize = 100_000;
/// How long a node waits for others to take a message for their subscribers.
pub const BROADCAST_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a client that was told of a part may take to fetch it, before the next client is told.
pub const HINT_USED_WITHIN: Duration = Duration::from_secs(1);
/// How long another node keeps a client that waits for parts, before its own node asks again.
pub const AWAITED_ELSEWHERE_MAX: Duration = Duration::from_secs(5);
/// A table of how keys are used stays as it is while it has room for at most so many keys, however few there are.
pub const HEAT_KEYS_MIN: usize = 4096;
/// A group remembers which keys are read while less than this part of its bound is free.
pub const HEAT_KEPT_PARTS: u64 = 4;
/// With S3-FIFO, new keys go before others while they are more than this part of all keys.
pub const NEW_KEYS_PARTS: usize = 10;
/// Keys that are probably locks go last, as long as they take at most this part of the bytes.
pub const LOCKS_SPARED_PARTS: u64 = 10;
/// Most turns of the scheduler for which an entry waits while further commands keep arriving for it.
pub const GATHERING_TURNS_MAX: usize = 4;
/// With so many proposals under way on a node, new ones wait for the next wave.
pub const WAVE_PROPOSALS_MIN: usize = 8;
/// The longest time for which a wave holds up the next one.
pub const WAVE_WAIT_MAX: Duration = Duration::from_millis(5);
/// The share of a wave's clients that the next one waits for, in percent.
pub const WAVE_RETURNING_PERCENT: usize = 80;
/// How long it waits for them. Timers add up to a millisecond.
pub const WAVE_LINGER_MAX: Duration = Duration::from_micros(500);
/// A group with so many waiting bytes waits for no wave: they are worth an entry by themselves.
pub const WAVE_BYTES_MAX: usize = 256 << 10;
/// Most reads that wait for the next read-index round of a group. Further ones get `queue-full`.
pub const READS_QUEUED_MAX: usize = 65_536;
/// Largest frame between peers, in bytes.
pub const FRAME_BYTES_MAX: usize = 80 << 20;
/// Most bytes queued for one peer on one lane. Further messages are refused and not sent.
pub const PEER_QUEUE_BYTES_MAX: usize = 128 << 20;
/// Most messages queued for one peer on one lane.
pub const PEER_QUEUE_MESSAGES_MAX: usize = 65_536;
/// Most HTTP connections that one node serves at once.
pub const HTTP_CONNECTIONS_MAX: usize = 16_384;
/// How long an HTTP client may take to send the head of a request, or stay idle between two requests.
pub const HTTP_HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest head of an HTTP request, in bytes.
pub const HTTP_HEAD_BYTES_MAX: usize = 64 << 10;
/// How long requests under way may take to finish when the HTTP listener stops.
pub const HTTP_STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Most bytes of a refused body that are read and discarded, so that the client receives the reason for the
/// refusal.
pub const HTTP_LINGER_BYTES_MAX: usize = 64 << 20;
/// How long it may take to read and discard a refused body.
pub const HTTP_LINGER_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest request id that is accepted from a client, in bytes.
pub const REQUEST_ID_BYTES_MAX: usize = 128;
/// Number of slow operations that a node keeps for inspection, unless `CONFIG SET slowlog-max-len` changes
/// it.
pub const SLOW_KEPT_DEFAULT: usize = 128;
/// Largest number that `CONFIG SET slowlog-max-len` may set.
pub const SLOW_KEPT_MAX: usize = 10_000;
/// Most slow operations that are logged in one second. The others are counted.
pub const SLOW_LINES_PER_SECOND_MAX: usize = 10;
/// Most bytes of a slow operation's key that are logged, if keys may be logged.
pub const SLOW_KEY_BYTES_MAX: usize = 128;
/// How long a collector of spans may take to answer, and how long a stop waits for the last spans to be sent.
pub const OTLP_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest answer of a collector of spans that is read, in bytes.
pub const OTLP_ANSWER_BYTES_MAX: usize = 64 << 10;
/// Longest filter of the log, in bytes.
pub const LOG_FILTER_BYTES_MAX: usize = 4 << 10;
/// Longest body of `PUT /v1/log`, in bytes: the longest filter as a JSON string in which every byte is
/// escaped.
pub const LOG_FILTER_BODY_BYTES_MAX: usize = LOG_FILTER_BYTES_MAX * 6 + 1024;
/// Part of the time for a stop that is reserved for the node itself, after its clients are served. In it the
/// node hands over its leaderships, stops its groups and closes its log. It is at most half of the time for a
/// stop.
pub const NODE_STOP_RESERVE: Duration = Duration::from_secs(4);
/// How long a process that ends still waits for blocked work, for example on a disk that hangs.
pub const BLOCKED_WORK_TIMEOUT: Duration = Duration::from_millis(500);
/// Shortest time for a stop that may be configured.
pub const DRAIN_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// Longest time for a stop that may be configured.
pub const DRAIN_TIMEOUT_MAX: Duration = Duration::from_secs(3600);
/// Most connections of the Redis protocol that are served at once on one address, unless configured
/// otherwise.
pub const RESP_CONNECTIONS_DEFAULT: usize = 10_000;
/// Most arguments of one command of the Redis protocol.
pub const RESP_ARGUMENTS_MAX: usize = 1 << 20;
/// Longest line of the Redis protocol: an inline command, or a length, in bytes.
pub const RESP_LINE_BYTES_MAX: usize = 64 << 10;
/// Most arguments of a command from a client that has not shown the required token yet.
pub const RESP_STRANGER_ARGUMENTS_MAX: usize = 10;
/// Longest argument of a command from a client that has not shown the required token yet, in bytes.
pub const RESP_STRANGER_BULK_BYTES_MAX: usize = 16 << 10;
/// Most arguments that a client of the Redis protocol may announce, as in Redis. If there are more than
/// `RESP_ARGUMENTS_MAX`, they are discarded as they arrive, and the command is refused.
pub const RESP_ANNOUNCED_ARGUMENTS_MAX: usize = i32::MAX as usize;
/// Longest argument that a client of the Redis protocol may announce, in bytes, as in Redis
/// (`proto-max-bulk-len`). An argument longer than a value may be is discarded as it arrives, and the command
/// is refused.
pub const RESP_ANNOUNCED_BULK_BYTES_MAX: usize = 512 << 20;
/// Returns the most bytes of one command of the Redis protocol, if values have up to `value_bytes_max`.
pub const fn resp_command_bytes_max(value_bytes_max: usize) -> usize {
    2 * value_bytes_max + (64 << 20)
}
/// Shortest time between two warnings that a client spoke another protocol on a port of the Redis protocol.
pub const RESP_WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// Most commands of one connection that are carried out together: as many as one entry holds. Later ones
/// wait.
pub const RESP_BATCH_COMMANDS_MAX: usize = quorate_base::limits::PACKED_COMMANDS_MAX;
/// Most writes of several keys of one connection that are carried out together. They may have to wait for each
/// other, and share a deadline.
pub const RESP_TXNS_TOGETHER_MAX: usize = 16;
/// A batch of pipelined writes ends at this many bytes of values. `RESTORE` can make them far larger than the requests.
pub const RESP_RUN_WRITE_BYTES_MAX: usize = 8 << 20;
/// Most bytes of commands of one connection that are carried out together. A single larger command is carried
/// out alone.
pub const RESP_BATCH_BYTES_MAX: usize = 4 << 20;
/// Bytes read from a connection at once.
pub const RESP_READ_BYTES: usize = 16 << 10;
/// Most bytes of commands that are read from a connection, as long as more arrive, before any of them is
/// carried out. It is slightly less than one entry holds.
pub const RESP_AHEAD_BYTES_MAX: usize = quorate_base::limits::PACKED_BYTES_TARGET - RESP_READ_BYTES;
/// How long a task with much work runs before other tasks get a turn on its thread. A thread runs 61 tasks
/// between two checks of its sockets and timers. If each of them takes this long, a heartbeat is 30 ms late.
pub const TURN_MAX: Duration = Duration::from_micros(500);
/// Bytes of values after which a batch of `GET`s releases the lock of the map, so that writes get a turn.
pub const RESP_IN_PLACE_BYTES_MAX: usize = 256 << 10;
/// Most unused buffers that a thread keeps, for its connections to share.
pub const RESP_SPARE_BUFFERS_MAX: usize = 128;
/// Largest unused buffer that a thread keeps, in bytes.
pub const RESP_SPARE_BUFFER_BYTES_MAX: usize = 32 << 10;
/// Most unused argument lists that a thread keeps, for its connections to share.
pub const RESP_SPARE_FRAMES_MAX: usize = 1024;
/// Largest capacity, in arguments, of an unused argument list that a thread keeps.
pub const RESP_SPARE_ARGUMENTS_MAX: usize = 16;
/// Most bytes that a client may still send after the last answer on its connection. They are discarded.
pub const RESP_LINGER_BYTES_MAX: usize = 16 << 20;
/// How long a client may still send after the last answer on its connection.
pub const RESP_LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long commands under way may take to finish when a listener of the Redis protocol stops.
pub const RESP_STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Most bytes of intermediate results of a composite command such as `SORT` or `ZRANGESTORE`, which may read a
/// collection twice.
pub const RESP_STEP_REPLIES_BYTES_MAX: usize = 2 * quorate_base::limits::REPLY_BYTES_MAX;
/// Most bytes of matching keys that `KEYS` returns. With more, it is refused.
pub const RESP_KEYS_BYTES_MAX: usize = 64 << 20;
/// Longest `DEBUG SLEEP`.
pub const RESP_DEBUG_SLEEP_MAX: Duration = Duration::from_secs(60);
/// Time without data on a connection after which the system checks whether the client is still there.
pub const RESP_KEEPALIVE: Duration = Duration::from_secs(300);
/// Most commands of one transaction that wait for `EXEC`.
pub const RESP_QUEUED_COMMANDS_MAX: usize = 10_000;
/// Most bytes of the commands of one transaction that wait for `EXEC`.
pub const RESP_QUEUED_BYTES_MAX: usize = 64 << 20;
/// Most arguments of a server command whose cost for each argument is high, such as `COMMAND DOCS` or `CONFIG GET`.
pub const RESP_SERVER_WORDS_MAX: usize = 1024;
/// Longest name of a connection or of its library, in bytes.
pub const RESP_NAME_BYTES_MAX: usize = 256;
/// Most keys that one connection may watch.
pub const RESP_WATCHED_MAX: usize = 10_000;
/// Most wildcards (`*`, `?` and `[…]`) in a glob pattern. No pattern that can match a key has more.
pub const GLOB_WILDCARDS_MAX: usize = 4 * quorate_base::limits::KEY_BYTES_MAX;
/// Most bytes that the piece of a glob pattern between two `*` may match if it has `?` or `[…]`. Searching for such a piece
/// takes up to this many steps for each byte of the string.
pub const GLOB_SEARCHED_BYTES_MAX: usize = quorate_base::limits::KEY_BYTES_MAX;
/// Longest time for which a listener reuses what it knows about slots and leaders.
pub const RESP_TOPOLOGY_KEPT: Duration = Duration::from_millis(20);
/// How long a client may take to complete a TLS handshake.
pub const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Largest file of certificates or keys, in bytes.
pub const TLS_FILE_BYTES_MAX: u64 = 1 << 20;
/// How often the files of certificates and keys are checked for changes.
pub const TLS_FILES_INTERVAL: Duration = Duration::from_secs(5);
/// Most bytes that a client which speaks plain text to a TLS port may still send after the refusal. They are
/// discarded.
pub const TLS_LINGER_BYTES_MAX: usize = 1 << 20;
/// How long a client which speaks plain text to a TLS port may still send after the refusal.
pub const TLS_LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// Most operations that the cluster remembers.
pub const OPERATIONS_KEPT_MAX: usize = 64;
/// Most nodes of one cluster.
pub const NODES_MAX: usize = 64;
/// Most append requests of one group that are under way to one peer.
pub const APPENDS_IN_FLIGHT_MAX: usize = 32;
/// Most bytes of entries that a node has under way to one follower, of all groups together. A larger request goes alone.
pub const APPEND_BYTES_IN_FLIGHT_MAX: usize = 8 << 20;
/// Longest time after an append request for which a new commit index waits, to be sent together with further
/// entries.
pub const COMMIT_HELD_MAX: Duration = Duration::from_millis(5);
/// Most bytes of entries in one append request for which the commit index may wait. A follower applies this
/// much in about a tenth of a millisecond.
pub const COMMIT_HELD_BYTES_MAX: usize = 16 << 10;
/// Most forwarded writes that wait to be sent to one other node. Each waits for one turn of the scheduler, so
/// that several can be sent together.
pub const FORWARDED_QUEUED_MAX: usize = 4096;
/// Largest difference between the deadlines of forwarded writes that share one message. The message ends at
/// the earliest of these deadlines.
pub const FORWARDED_DEADLINES_WITHIN: Duration = Duration::from_millis(20);
/// Returns the interval at which a node sends something to every other node. It is half of the heartbeat
/// interval, which is given in ms.
pub const fn pulse(heartbeat_ms: u64) -> Duration {
    let pulse_ms = heartbeat_ms / 2;
    Duration::from_millis(if pulse_ms == 0 { 1 } else { pulse_ms })
}
/// Returns the interval at which a node checks which of its groups may rest, and confirms to the other nodes
/// that it still leads those that do. It is less than half of the lease, which is given in ms.
pub const fn keepalive_interval(lease_ms: u64) -> Duration {
    Duration::from_millis((lease_ms * 2).div_ceil(5))
}
/// Most checks in a row without such a confirmation, after which a follower at rest wakes up and may miss its
/// leader. Checks are counted and not time, so that a pause of the process counts as one. The number can be
/// large, because other signs show that a node has died. Groups that wake up because a machine is busy would
/// make it busier.
pub const KEEPALIVES_MISSED_MAX: u32 = 10;
/// How long an append may take, including the follower's fsync. After that the connection is no longer
/// trusted.
pub const APPEND_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before a group tries to reach an unreachable peer again. While the peer is down, the pause doubles
/// up to [`RECONNECT_BACKOFF_MAX`].
pub const RECONNECT_BACKOFF: Duration = Duration::from_millis(50);
/// Longest pause before a group tries to reach an unreachable peer again. The pause ends early if the peer is
/// back.
pub const RECONNECT_BACKOFF_MAX: Duration = Duration::from_secs(1);
/// Most snapshot chunks that are under way to one follower.
pub const SNAPSHOT_CHUNKS_IN_FLIGHT_MAX: usize = 4;
/// Most bytes of snapshot chunks that a node has under way to all followers of all groups. A larger chunk is sent alone.
pub const SNAPSHOT_BYTES_IN_FLIGHT_MAX: usize = 4 << 20;
/// How long one chunk of a snapshot may take.
pub const SNAPSHOT_CHUNK_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a receiver keeps an unfinished snapshot after its last chunk, and the sender keeps the snapshot
/// itself.
pub const SNAPSHOT_RESUME_WITHIN: Duration = Duration::from_secs(60);
/// Pause before a snapshot is offered again after an attempt in which no chunk arrived.
pub const SNAPSHOT_RETRY_PAUSE: Duration = Duration::from_millis(500);
/// How long a follower may take to install a snapshot it has received.
pub const SNAPSHOT_INSTALL_TIMEOUT: Duration = Duration::from_secs(120);
/// Most append requests that wait to enter the Raft instance of one group.
pub const APPENDS_QUEUED_MAX: usize = 1024;
/// How often a new leader checks whether it still leads, while it waits for its first entry to be applied.
pub const LEADERSHIP_POLL: Duration = Duration::from_millis(50);
/// Longest pause between two ticks of a group that holds deadlines. An expiry is noticed at most this late.
pub const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// Shortest pause between two ticks of a group. It applies while expired keys are left to remove.
pub const TICK_PAUSE_MIN: Duration = Duration::from_millis(1);
/// Pause after a tick that could not be proposed.
pub const TICK_RETRY: Duration = Duration::from_millis(50);
/// Most snapshot messages of one group that wait to be written.
pub const SNAPSHOT_MESSAGES_QUEUED_MAX: usize = 2 * SNAPSHOT_CHUNKS_IN_FLIGHT_MAX;
/// A leader counts as alive if something was received from it within this time. If this node leads, its
/// quorum must have answered within this time.
pub const HEALTHY_WITHIN: Duration = Duration::from_secs(2);
/// A voter counts as healthy if it acknowledged a heartbeat within this time.
pub const VOTER_ACKED_WITHIN: Duration = Duration::from_millis(500);
/// How often a leader checks whether the voter it hands over to has taken over.
pub const TRANSFER_POLL: Duration = Duration::from_millis(5);
/// Most voters of the meta group. Further nodes are its learners.
pub const META_VOTERS_MAX: usize = 5;
/// How often a node asks the others which groups they lead, while there are clients that use this to route
/// their requests.
pub const LEADERS_INTERVAL: Duration = Duration::from_millis(500);
/// Pause before a request looks for its group's leader again.
pub const ROUTE_PAUSE: Duration = Duration::from_millis(10);
/// Time after which the leader of a group ends a transaction over several groups that has not ended. So keys
/// are held little longer than this if the node that coordinates a transaction dies.
pub const TXN_OVERDUE: Duration = Duration::from_millis(750);
/// How often the leader of a group looks for such transactions.
pub const TXN_OVERDUE_INTERVAL: Duration = Duration::from_millis(250);
/// Most decisions about transactions over several groups that wait to be sent to the groups. Further ones are
/// left to the leaders of the groups.
pub const TXNS_ENDED_QUEUED_MAX: usize = 4096;
/// Most transactions over several groups of one request that are carried out side by side. Their keys differ.
pub const TXNS_AT_ONCE_MAX: usize = 64;
/// How often keys of several groups are read again because a transaction changed one of them meanwhile. After
/// that they are read by a transaction.
pub const LOOKS_TOGETHER_MAX: usize = 3;
/// Longest single attempt of a read. The read is tried again until its own deadline.
pub const READ_ATTEMPT_MAX: Duration = Duration::from_secs(1);
/// Keys in one page of `GET /v1/kv/{ns}` unless the client says otherwise.
pub const SCAN_LIMIT_DEFAULT: usize = 100;
/// Most keys a client may ask for in one page.
pub const SCAN_LIMIT_MAX: usize = 1000;
/// Most rounds of questions to groups for one page of a scan. The keys may be anywhere, and few may have the
/// prefix.
pub const SCAN_ROUNDS_MAX: usize = 32;
/// Factor by which the number of slots searched for a page of a scan grows, if the previous ones did not fill
/// it.
pub const SCAN_WIDENING: usize = 4;
/// Most groups that one page of a scan asks in parallel. If there are more, the page covers only a part of
/// the slots.
pub const SCAN_GROUPS_MAX: usize = 64;
/// Number of keys after a random position from which a random key is drawn.
pub const RANDOM_SAMPLE: usize = 16;
/// Staleness bound above which a local read starts to renew the bound in the background.
pub const STALE_REFRESH: Duration = Duration::from_millis(100);
/// Time after which a client should try again after `no-leader` or `queue-full`, in ms.
pub const NO_LEADER_RETRY_AFTER_MS: u64 = 150;
/// How long reading or writing the cluster's own state may take.
pub const META_TIMEOUT: Duration = Duration::from_secs(5);
/// How many times a change of the cluster's own state is tried again after conflicts with other changes.
pub const META_CONFLICTS_MAX: usize = 20;
/// First pause before a node asks the others again for the addresses of members that it cannot reach.
pub const MOVED_INTERVAL: Duration = Duration::from_millis(500);
/// Longest pause before a node asks the others again for the addresses of members that it cannot reach.
pub const MOVED_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// How often a fresh node asks its seeds whether there is a cluster to join or to form.
pub const PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// How long a seed may take to admit a node to the cluster.
pub const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a seed may take to answer.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a fresh node that promised to form a cluster with one node refuses to form one with others.
pub const FOUNDING_PROMISE: Duration = Duration::from_secs(5);
/// Timeout of rare questions between nodes.
pub const ASK_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a new replica may take to catch up.
pub const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a leader waits for another voter to take over.
pub const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(1);
/// How often the record of a running operation is refreshed.
pub const OPERATION_BEAT: Duration = Duration::from_secs(10);
/// Time without a refresh after which a running operation counts as abandoned.
pub const OPERATION_ABANDONED: Duration = Duration::from_secs(60);
/// How long a node may be silent before the operations that it carries out count as abandoned.
pub const OPERATOR_SILENT_MAX: Duration = Duration::from_secs(5);
/// The length of a period in the history that nodes keep for charts.
pub const HISTORY_PERIOD: Duration = Duration::from_secs(10);
/// The number of these periods that a node remembers: an hour.
pub const HISTORY_PERIODS: usize = 360;
/// How often a node compares the actual state of the cluster with the intended one.
pub const RECONCILE_INTERVAL: Duration = Duration::from_millis(500);
/// How long a replica without a leader waits before it asks whether it is still wanted.
pub const LONELY_FOR: Duration = Duration::from_secs(10);
/// Number of voters that the meta group gets if it has fewer and there are enough nodes.
pub const META_VOTERS_WANTED: usize = 3;
/// Most memory for the newest entries of all groups' logs, in bytes. [`LOG_MEMORY_PARTS`] may lower it.
pub const LOG_MEMORY_BYTES_MAX: u64 = 64 << 20;
/// The newest entries of all groups' logs take at most `memory-max` divided by this number.
pub const LOG_MEMORY_PARTS: u64 = 16;
/// Returns the most bytes that the newest entries of all groups' logs take on a node with this `memory-max`.
pub fn log_memory_max(memory_max: u64) -> u64 {
    LOG_MEMORY_BYTES_MAX.min(memory_max / LOG_MEMORY_PARTS)
}
/// Least freed memory, in bytes, that a node returns to the system. It counts what the process takes beside its maps and
/// log, as far as that has grown.
pub const GIVEN_BACK_BYTES_MIN: u64 = 8 << 20;
/// A node returns freed memory to the system once it is as much as the memory still in use, divided by this
/// number. The two neighbouring constants bound that amount.
pub const GIVEN_BACK_PARTS: u64 = 8;
/// Freed memory, in bytes, that a node returns to the system in any case. Allocations wait meanwhile, for
/// some milliseconds with this amount.
pub const GIVEN_BACK_BYTES_MAX: u64 = 64 << 20;
/// Most log that a group with a large snapshot collects before the next one, as a multiple of `snapshot-log`.
pub const SNAPSHOT_LOG_TIMES_MAX: u64 = 4;
/// Most groups of a node that may each have a whole `snapshot-log`. If there are more, they share what this
/// many would have.
pub const SNAPSHOT_GROUPS_FULL: usize = 32;
/// Number of changes after which a group takes a snapshot, however little log they take.
/// [`SNAPSHOT_CHANGES_PARTS`] raises it for large groups.
pub const SNAPSHOT_CHANGES: u64 = 500_000;
/// A group may have as many changes before a snapshot as it holds entries, divided by this number, if that is
/// more than [`SNAPSHOT_CHANGES`].
pub const SNAPSHOT_CHANGES_PARTS: u64 = 4;
/// Most log that is kept for a follower while it receives a snapshot, as a multiple of the log that makes the
/// next snapshot due.
pub const SNAPSHOT_HELD_TIMES_MAX: u64 = 4;
/// A node is being filled while its maps grow by this many bytes in a [`SNAPSHOT_CHECK_INTERVAL`].
pub const FILLING_BYTES_MIN: u64 = 8 << 20;
/// A snapshot is not replaced for its age alone while the new log is smaller than the snapshot divided by
/// this number.
pub const SNAPSHOT_WORTH_PARTS: u64 = 64;
/// How often a snapshot is requested again while a caller waits for it.
pub const SNAPSHOT_ASKED_AGAIN: Duration = Duration::from_secs(1);
/// Longest pause before a failed snapshot is tried again.
pub const SNAPSHOT_RETRY_MAX: Duration = Duration::from_secs(60);
/// Number of parts of `snapshot-interval` over which the groups of a starting node are spread, so that their
/// snapshots are not due together.
pub const SNAPSHOT_SPREAD_PARTS: u32 = 16;
/// Pause before a node that needs a snapshot from a peer asks again.
pub const REPAIR_RETRY: Duration = Duration::from_millis(500);
/// Longest time a peer may take to send a snapshot for a repair. It gives up much earlier if no chunk arrives.
pub const REPAIR_TIMEOUT: Duration = Duration::from_secs(3600);
/// How often a starting node logs its progress.
pub const START_REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// How often a node checks its disk: whether the log still works, and how much space is free.
pub const DISK_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How often a leader asks the other voters whether their disks are full, and how long it waits for an answer.
pub const PEER_DISKS_INTERVAL: Duration = Duration::from_millis(500);
/// Free space, in segments of the log, below which writes of clients are refused. Raft's own entries,
/// snapshots and purges still need this space.
pub const DISK_RESERVE_SEGMENTS: u64 = 2;
/// Free space, in segments of the log, from which a full disk no longer counts as full.
pub const DISK_RESUME_SEGMENTS: u64 = 3;
/// Most attempts in a row to hand over one group from a node with a full disk.
pub const DISK_HAND_OVERS_MAX: u32 = 5;
/// How often a node checks for which groups a snapshot is due.
pub const SNAPSHOT_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Most committed entries that a replica may still have to apply, or a learner to receive, and count as
/// caught up.
pub const CAUGHT_UP_LAG: u64 = 100;
/// How long a node waits for the answers of others when it builds a view of the cluster.
pub const VIEW_TIMEOUT: Duration = Duration::from_millis(500);
/// How often an operation is checked while a client waits for it.
pub const OPERATION_POLL: Duration = Duration::from_millis(50);
/// Measured suspends shorter than this, in ms, are ignored: they may be the time between two clock readings.
/// The value is far below the margin of the lease.
pub const SUSPEND_TOLERANCE_MS: u64 = 20;
/// How long after the last lease read a leader still asks for leases. While it does, a new leader must wait
/// for the lease to end.
pub const LEASE_WANTED_FOR: Duration = Duration::from_secs(2);
/// Voters that lose their leader ask the others for support one after another, with this pause in between.
pub const SUCCESSION_STAGGER: Duration = Duration::from_millis(2);
/// Pause before a voter asks the others for support again. It doubles up to [`SUCCESSION_RETRY_MAX`].
pub const SUCCESSION_RETRY_MIN: Duration = Duration::from_millis(3);
/// Longest pause before a voter asks the others for support again.
pub const SUCCESSION_RETRY_MAX: Duration = Duration::from_millis(100);
/// Returns how long the first candidate after a lost leader has to win its election, before voters ask each
/// other for support again. It depends on the shortest election timeout, which is given in ms. Each further
/// term has twice as long.
pub const fn candidacy_patience(election_min_ms: u64) -> Duration {
    Duration::from_millis(election_min_ms.div_ceil(4))
}
/// Most terms without a leader in which voters ask each other for support. After that only openraft's timers
/// start elections. Otherwise a cluster that is too slow for an election would hold more and more of them.
pub const SUCCESSION_TERMS_MAX: u64 = 3;
/// Most bytes of values in one answer between nodes, because each answer is encoded and decoded without a
/// break. The rest is requested again.
pub const READ_ANSWER_BYTES_MAX: usize = 2 << 20;
/// Most bytes of values that one batch of reads returns. Its further reads get `too-large`.
pub const READ_BATCH_BYTES_MAX: usize = 64 << 20;
/// When the replies to a batch of writes contain this many bytes, its remaining writes are not proposed. They get
/// `too-large`; a Redis connection sends the replies so far and then resumes.
pub const WRITE_BATCH_REPLY_BYTES_MAX: usize = 32 << 20;
/// A full node accepts commands that only add metadata, such as `XREADGROUP`, until it exceeds its memory limit by one
/// part in this many.
pub const MEMORY_RESERVE_PARTS: u64 = 16;
/// A leader measures the node's memory again as soon as one of its groups has grown by this many bytes.
pub const MEMORY_REMEASURE_BYTES: u64 = 1 << 20;
/// Most bytes of commands in one proposal: a value of the largest size, and the data around it.
pub const PROPOSAL_BYTES_MAX: usize = quorate_base::limits::VALUE_BYTES_CEILING + (1 << 20);
/// Longest time for which a local read waits for the first confirmation of its replica.
pub const FIRST_REFRESH_MAX: Duration = Duration::from_millis(200);

// A proposal may share its entry with other proposals, and its message with other entries. All that must
// still fit into one frame.
const _: () = assert!(PROPOSAL_BYTES_MAX + 4 * quorate_base::limits::PACKED_BYTES_TARGET <= FRAME_BYTES_MAX);
// The replies to one entry must fit into one frame too.
const _: () =
    assert!(quorate_base::limits::ENTRY_BUDGET_BYTES + quorate_base::limits::REPLY_BYTES_MAX < FRAME_BYTES_MAX);
const _: () = assert!(SCRIPT_BATCH_REPLY_BYTES_MAX + quorate_base::limits::REPLY_BYTES_MAX < FRAME_BYTES_MAX);
const _: () = assert!(quorate_base::limits::SNAPSHOT_CHUNK_BYTES_MAX + (1 << 20) <= FRAME_BYTES_MAX);
const _: () = assert!(READ_ANSWER_BYTES_MAX <= FRAME_BYTES_MAX);
/// How often the progress of a new learner is checked.
pub const LEARNER_POLL: Duration = Duration::from_millis(20);
/// How long a new learner may stay silent before adding it is given up.
pub const LEARNER_SILENT_MAX: Duration = Duration::from_secs(15);
/// How often a node that holds no replica of the meta group yet checks for one.
pub const META_POLL: Duration = Duration::from_millis(20);
/// How long the removal of a node waits until the leader of the meta group has removed it from that group.
pub const META_REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);
/// Most tokens of one cluster.
pub const TOKENS_MAX: usize = 1024;
/// Most bytes that all stored tokens may take together.
pub const TOKENS_BYTES_MAX: usize = 1 << 20;
/// Most rules of one token.
pub const TOKEN_RULES_MAX: usize = 32;
/// Longest name of a token or of its user, in bytes.
pub const TOKEN_NAME_BYTES_MAX: usize = 64;
/// Longest text of a rule, in bytes. Its prefix is no longer than a key.
pub const TOKEN_RULE_BYTES_MAX: usize = quorate_base::limits::KEY_BYTES_MAX + 256;
/// Number of random bytes in the secret of a token.
pub const TOKEN_SECRET_BYTES: usize = 32;
/// Shortest root token, in bytes. In hexadecimal digits it has 128 bits.
pub const ROOT_TOKEN_BYTES_MIN: usize = 32;
/// Longest token that is checked, in bytes.
pub const TOKEN_BYTES_MAX: usize = 512;
/// How often a node asks the meta group whether it knows the newest tokens. While the meta group answers, a
/// deleted token is accepted at most this long.
pub const TOKENS_CONFIRM_INTERVAL: Duration = Duration::from_secs(1);
/// Pause before a node that knows no tokens yet asks for them again.
pub const TOKENS_RETRY: Duration = Duration::from_millis(100);
/// How long a node that cannot ask the meta group still accepts the tokens it knows. Whatever fails, a
/// deleted token is accepted at most this long.
pub const TOKENS_UNCONFIRMED_MAX: Duration = Duration::from_secs(60);
/// Most wrong tokens that one address may send at once before it must wait.
pub const AUTH_FAILURES_MAX: u64 = 20;
/// Time after which one wrong token is forgotten.
pub const AUTH_FAILURE_KEPT: Duration = Duration::from_secs(1);
/// Most addresses whose wrong tokens are remembered.
pub const AUTH_ADDRESSES_MAX: usize = 4096;
/// The longest name of a lock's owner, in bytes.
pub const LOCK_OWNER_BYTES_MAX: usize = 256;
/// How long it is remembered that another cluster deleted a key.
pub const MIRROR_TRACE: Duration = Duration::from_secs(24 * 3600);
/// How often states of keys are read or taken again that somebody changes meanwhile.
pub const MIRROR_TRIES_MAX: usize = 20;

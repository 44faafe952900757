//! The table that says what Quorate does with each configuration directive of Redis 7.0 to 8.8 and Valkey
//! 7.2 to 9.1: map it to a setting, log it as unnecessary, ignore it with a warning, or refuse to start.
//!
//! A directive that restricts access is always mapped or refused, so that no restriction is dropped. An
//! unknown directive is refused, because it might restrict access.

use anyhow::anyhow;

/// What becomes of a directive.
#[derive(Clone, Copy)]
pub(super) enum Outcome {
    /// It becomes a setting.
    Mapped(Mapping),
    /// It has no effect, for this reason, and the node logs that.
    Unnecessary(&'static str),
    /// It has no effect, although the user may rely on its effect in Redis, so the node warns.
    Ignored {
        /// The values that request nothing beyond what Quorate does. With one of them, the directive is
        /// only unnecessary.
        unless: &'static [&'static str],
        /// What does not happen, and what to do instead.
        warning: &'static str,
    },
    /// The node refuses to start.
    Refused {
        /// The values that Quorate satisfies anyway. With one of them, the directive is unnecessary.
        unless: &'static [&'static str],
        /// What to do instead.
        alternative: &'static str,
    },
}

/// How a directive becomes a setting.
#[derive(Clone, Copy)]
pub(super) enum Mapping {
    /// Its one argument is converted to the text of this setting. `None` leaves the setting at its default.
    Value(&'static str, fn(&str) -> anyhow::Result<Option<String>>),
    /// The directive contributes to settings that also depend on other directives, so its rule is in
    /// `translation.rs`. The text names those settings for the reference page.
    Combined(
        #[cfg_attr(not(test), expect(dead_code, reason = "only the reference shows them"))] &'static str,
    ),
}

/// Directives with the same outcome.
pub(super) struct Row {
    /// The names, separated by spaces.
    names: &'static str,
    pub(super) outcome: Outcome,
}

impl Row {
    pub(super) fn names(&self) -> impl Iterator<Item = &'static str> + use<> {
        self.names.split_whitespace()
    }
}

pub(super) fn outcome_of(name: &str) -> Option<Outcome> {
    DIRECTIVES.iter().find(|row| row.names().any(|known| known == name)).map(|row| row.outcome)
}

const fn mapped(
    names: &'static str,
    setting: &'static str,
    convert: fn(&str) -> anyhow::Result<Option<String>>,
) -> Row {
    Row { names, outcome: Outcome::Mapped(Mapping::Value(setting, convert)) }
}

const fn combined(names: &'static str, settings: &'static str) -> Row {
    Row { names, outcome: Outcome::Mapped(Mapping::Combined(settings)) }
}

const fn unnecessary(names: &'static str, reason: &'static str) -> Row {
    Row { names, outcome: Outcome::Unnecessary(reason) }
}

const fn ignored(names: &'static str, unless: &'static [&'static str], warning: &'static str) -> Row {
    Row { names, outcome: Outcome::Ignored { unless, warning } }
}

const fn refused(names: &'static str, unless: &'static [&'static str], alternative: &'static str) -> Row {
    Row { names, outcome: Outcome::Refused { unless, alternative } }
}

const NEEDS_CONFIG_SET: &str = "a node starts with its default; send CONFIG SET after each start";

pub(super) const DIRECTIVES: &[Row] = &[
    combined("bind port tls-port", "`resp`, the address of the one Redis port"),
    combined("unixsocket", "`unixsocket`"),
    mapped("unixsocketperm", "unixsocketperm", unless_zero),
    mapped("timeout", "timeout", seconds),
    mapped("tcp-keepalive", "tcp-keepalive", seconds),
    mapped("maxclients", "resp-connections", keyword),
    mapped("protected-mode", "protected-mode", keyword),
    mapped("requirepass", "requirepass", text),
    combined("user", "`acl-users`"),
    combined(
        "rename-command",
        "`disabled-commands`, if the new name is empty. Any other name stops the start",
    ),
    combined("aclfile", "`acl-file`"),
    mapped("acl-pubsub-default", "acl-pubsub-default", keyword),
    mapped("acllog-max-len", "acllog-max-len", keyword),
    mapped("enable-debug-command", "resp-debug", debug_command),
    combined(
        "tls-cert-file tls-key-file tls-ca-cert-file tls-auth-clients",
        "`tls-cert`, `tls-key`, `tls-ca` and `tls-client-auth`, if there is a `tls-port`",
    ),
    combined("dir", "`data-dir`, and the directory of relative paths"),
    combined("dbfilename appendonly appenddirname appendfilename", "`import-files` and `dbfilename`"),
    combined("save", "`save`"),
    combined(
        "shutdown-on-sigint shutdown-on-sigterm",
        "The setting of the same name. Only the options `save` and `nosave` have an effect",
    ),
    combined("include", "The directives in the included files"),
    mapped("maxmemory", "memory-max", unless_zero),
    mapped("maxmemory-policy", "maxmemory-policy", keyword),
    mapped("maxmemory-clients", "client-memory-max", unless_zero),
    mapped("proto-max-bulk-len", "value-max", value_max),
    mapped("notify-keyspace-events", "notify-keyspace-events", text),
    mapped("slowlog-log-slower-than commandlog-execution-slower-than", "slow-log", slow_log),
    mapped("loglevel", "log", log_level),
    mapped("availability-zone", "zone", text),
    unnecessary(
        "appendfsync stop-writes-on-bgsave-error no-appendfsync-on-rewrite \
         auto-aof-rewrite-min-size auto-aof-rewrite-percentage aof-disable-auto-gc aof-load-truncated \
         aof-load-corrupt-tail-max-size aof-rewrite-incremental-fsync aof-timestamp-enabled aof-use-rdb-preamble \
         rdbchecksum rdbcompression rdb-del-sync-files rdb-save-incremental-fsync rdb-version-check",
        "every write is in the write-ahead log before it is acknowledged, and snapshots are automatic",
    ),
    unnecessary(
        "masterauth masteruser primaryauth primaryuser min-replicas-max-lag min-slaves-max-lag \
         dual-channel-replication-enabled propagation-error-behavior repl-backlog-size \
         repl-backlog-ttl repl-disable-tcp-nodelay repl-diskless-load repl-diskless-sync repl-diskless-sync-delay \
         repl-diskless-sync-max-replicas repl-mptcp repl-ping-replica-period repl-ping-slave-period repl-rdb-channel \
         repl-timeout replica-announce-ip replica-announce-port replica-announced replica-full-sync-buffer-limit \
         replica-ignore-disk-write-errors replica-ignore-maxmemory replica-lazy-flush replica-priority \
         replica-read-only replica-serve-stale-data slave-announce-ip slave-announce-port slave-ignore-maxmemory \
         slave-lazy-flush slave-priority slave-read-only slave-serve-stale-data tls-replication \
         tls-client-cert-file tls-client-key-file tls-client-key-file-pass",
        "nodes replicate with Raft, and a write waits for a majority of its replicas",
    ),
    unnecessary(
        "cluster-allow-pubsubshard-when-down cluster-allow-reads-when-down cluster-allow-replica-migration \
         cluster-announce-bus-port cluster-announce-client-ipv4 cluster-announce-client-ipv6 \
         cluster-announce-client-port cluster-announce-client-tls-port cluster-announce-hostname \
         cluster-announce-human-nodename cluster-announce-ip cluster-announce-port cluster-announce-tls-port \
         cluster-blacklist-ttl cluster-compatibility-sample-ratio cluster-config-file cluster-config-save-behavior \
         cluster-databases cluster-link-sendbuf-limit cluster-manual-failover-timeout cluster-message-gossip-perc \
         cluster-migration-barrier cluster-node-timeout cluster-ping-interval cluster-port \
         cluster-preferred-endpoint-type cluster-replica-no-failover cluster-replica-validity-factor \
         cluster-require-full-coverage cluster-slave-no-failover cluster-slave-validity-factor \
         cluster-slot-migration-handoff-max-lag-bytes cluster-slot-migration-log-max-len \
         cluster-slot-migration-max-archived-tasks cluster-slot-migration-sync-buffer-drain-timeout \
         cluster-slot-migration-write-pause-timeout cluster-slot-stats-enabled \
         slot-migration-max-failover-repl-bytes tls-cluster",
        "it has no effect without cluster-enabled",
    ),
    unnecessary(
        "array-slice-size array-sparse-kmax array-sparse-kmin hash-max-listpack-entries hash-max-listpack-value \
         hash-max-ziplist-entries hash-max-ziplist-value hll-sparse-max-bytes list-compress-depth \
         list-max-listpack-size list-max-ziplist-entries list-max-ziplist-size list-max-ziplist-value \
         set-max-intset-entries set-max-listpack-entries set-max-listpack-value stream-node-max-bytes \
         stream-node-max-entries zset-max-listpack-entries zset-max-listpack-value zset-max-ziplist-entries \
         zset-max-ziplist-value",
        "Quorate has its own encodings",
    ),
    unnecessary(
        "activedefrag active-defrag-cycle-max active-defrag-cycle-min active-defrag-cycle-us \
         active-defrag-ignore-bytes active-defrag-max-scan-fields active-defrag-threshold-lower \
         active-defrag-threshold-upper active-expire-effort activerehashing disable-thp dynamic-hz hash-seed hz \
         jemalloc-bg-thread lazyexpire-nested-arbitrary-keys lazyfree-lazy-eviction lazyfree-lazy-expire \
         lazyfree-lazy-server-del lazyfree-lazy-user-del lazyfree-lazy-user-flush lfu-decay-time lfu-log-factor \
         loading-process-events-interval-bytes locale-collate lookahead lua-replicate-commands \
         maxmemory-eviction-tenacity maxmemory-samples max-new-connections-per-cycle \
         max-new-tls-connections-per-cycle min-io-threads-avoid-copy-reply min-string-size-avoid-copy-reply \
         min-string-size-avoid-copy-reply-threaded mptcp prefetch-batch-max-size tcp-backlog",
        "it tunes an internal mechanism of Redis",
    ),
    unnecessary(
        "io-threads io-threads-always-active io-threads-do-reads events-per-io-thread aof-rewrite-cpulist \
         aof_rewrite_cpulist bgsave-cpulist bgsave_cpulist bio-cpulist bio_cpulist server-cpulist server_cpulist",
        "the number of threads follows the number of CPUs, or the setting threads",
    ),
    unnecessary(
        "set-proc-title proc-title-template oom-score-adj-values shutdown-timeout",
        "the node keeps its title, and stops gracefully at SIGTERM",
    ),
    unnecessary(
        "log-format log-timestamp-format syslog-facility syslog-ident always-show-logo \
         crash-log-enabled crash-memcheck-enabled hide-user-data-from-log ignore-warnings",
        "the node logs to stderr, without values or keys",
    ),
    unnecessary("databases", "there are always 1024 databases"),
    unnecessary(
        "client-output-buffer-limit client-query-buffer-limit",
        "the buffers of all clients share the limit client-memory-max",
    ),
    unnecessary(
        "latency-tracking latency-tracking-info-percentiles commandlog-large-reply-max-len \
         commandlog-large-request-max-len commandlog-reply-larger-than commandlog-request-larger-than \
         key-memory-histograms slowlog-entry-max-argc slowlog-entry-max-string-len",
        "Quorate has its own metrics and slow log",
    ),
    unnecessary(
        "enable-module-command enable-protected-configs sanitize-dump-payload",
        "no client can load a module or change a path, and RESTORE validates every payload",
    ),
    unnecessary(
        "tls-dh-params-file tls-prefer-server-ciphers tls-session-cache-size tls-session-cache-timeout \
         tls-session-caching tls-auto-reload-interval",
        "it tunes OpenSSL, which Quorate does not use; changed certificates are always reloaded",
    ),
    unnecessary(
        "stream-idmp-duration stream-idmp-maxsize vset-force-single-threaded-execution extended-redis-compatibility \
         rdma-bind rdma-completion-vector rdma-rx-size debug-context enable-debug-assert key-load-delay \
         rdb-key-save-delay req-res-logfile use-exit-on-panic watchdog-period",
        "it configures a feature or a debugging aid that Quorate does not have",
    ),
    ignored(
        "min-replicas-to-write min-slaves-to-write",
        &["0"],
        "a write needs a majority of its replicas, which for a single node is the node itself; add two nodes",
    ),
    ignored("pidfile", &[""], "no such file is written; let the service manager track the process"),
    ignored(
        "supervised",
        &["no", "auto", "systemd"],
        "only systemd is notified, whenever its unit has Type=notify",
    ),
    ignored("logfile syslog-enabled", &["", "no"], "the node logs to stderr; redirect that"),
    ignored("oom-score-adj", &["no"], "the score is not changed; set it in the service manager"),
    ignored(
        "busy-reply-threshold lua-time-limit",
        &["5000"],
        "scripts have a fixed limit of 3 s; split a longer one",
    ),
    ignored("slowlog-max-len commandlog-slow-execution-max-len", &["128"], NEEDS_CONFIG_SET),
    ignored("latency-monitor-threshold", &["0"], NEEDS_CONFIG_SET),
    ignored("tracking-table-max-keys", &["1000000"], NEEDS_CONFIG_SET),
    refused(
        "daemonize",
        &["no"],
        "a node stays in the foreground. Add --daemonize no, and start it with a service manager or with `&`",
    ),
    refused(
        "replicaof slaveof",
        &["no one"],
        "to add a replica, start a node with QUORATE_ID and QUORATE_SEEDS; to copy a running Redis, use `quorate import \
         redis://HOST --follow`",
    ),
    refused(
        "sentinel",
        &[],
        "every node serves Sentinel clients on its Redis port, so remove this service and set QUORATE_SENTINEL_MASTER_NAME \
         on the nodes",
    ),
    refused(
        "cluster-enabled",
        &["no"],
        "form the cluster with QUORATE_ID and QUORATE_SEEDS, and serve Redis Cluster clients with QUORATE_RESP_CLUSTER",
    ),
    refused("loadmodule", &[], "Quorate has no modules; keep the data that needs one in Redis"),
    refused(
        "unixsocketgroup",
        &[""],
        "give the directory of the socket that group and the setgid bit, so that the socket inherits the group",
    ),
    refused("bind-source-addr", &[""], "select the source address with a route"),
    refused("socket-mark-id", &["0"], "match the port in the firewall rule"),
    refused(
        "tls-protocols",
        &["", "TLSv1.2 TLSv1.3", "TLSv1.3 TLSv1.2"],
        "Quorate always accepts TLS 1.2 and 1.3; remove the directive to accept that, or terminate TLS in a proxy",
    ),
    refused(
        "tls-ciphers tls-ciphersuites",
        &[""],
        "Quorate always accepts the cipher suites of rustls; remove the directive to accept that, or terminate TLS in a proxy",
    ),
    refused("tls-ca-cert-dir", &[""], "concatenate the certificates into one tls-ca-cert-file"),
    refused(
        "tls-key-file-pass",
        &[""],
        "decrypt the key with `openssl pkey`, and protect it with its file mode",
    ),
    refused("tls-auth-clients-user", &["off"], "a certificate selects no user, so clients must send AUTH"),
    refused("rdma-port", &["0"], "use TCP"),
    refused("client-default-resp", &["2"], "clients select RESP3 with HELLO 3"),
    refused("import-mode", &["no"], "copy the data with `quorate import`"),
    refused(
        "lua-enable-insecure-api lua-enable-deprecated-api",
        &["no"],
        "change the scripts that need these functions",
    ),
];

fn text(value: &str) -> anyhow::Result<Option<String>> {
    Ok((!value.is_empty()).then(|| value.to_owned()))
}

fn keyword(value: &str) -> anyhow::Result<Option<String>> {
    Ok(Some(value.to_ascii_lowercase()))
}

/// Redis's 0 stands for no limit or no value, and so for the default.
fn unless_zero(value: &str) -> anyhow::Result<Option<String>> {
    let is_zero = value.trim_end_matches(char::is_alphabetic).parse::<u64>() == Ok(0);
    Ok((!is_zero).then(|| value.to_owned()))
}

fn seconds(value: &str) -> anyhow::Result<Option<String>> {
    let seconds: u64 = value.parse().map_err(|_| anyhow!("`{value}` is not a number of seconds"))?;
    Ok(Some(format!("{seconds}s")))
}

/// `local` becomes `no`, because Quorate cannot limit the command to local clients.
fn debug_command(value: &str) -> anyhow::Result<Option<String>> {
    keyword(if value.eq_ignore_ascii_case("local") { "no" } else { value })
}

/// Converts `proto-max-bulk-len`. A limit at or above the largest value that Quorate stores, such as
/// Redis's default, leaves the setting at its default.
fn value_max(value: &str) -> anyhow::Result<Option<String>> {
    let bytes = quorate_config::units::size(value)?;
    Ok((bytes < quorate_primitives::limits::VALUE_BYTES_CEILING as u64).then(|| value.to_owned()))
}

/// Redis counts microseconds, and disables the log with a negative number. Quorate disables it with 0, so
/// any other threshold is rounded up to at least 1 ms.
fn slow_log(value: &str) -> anyhow::Result<Option<String>> {
    let micros: i64 = value.parse().map_err(|_| anyhow!("`{value}` is not a number of microseconds"))?;
    let ms = u64::try_from(micros).map_or(0, |micros| micros.div_ceil(1000).max(1));
    Ok(Some(format!("{ms}ms")))
}

fn log_level(value: &str) -> anyhow::Result<Option<String>> {
    match value.to_ascii_lowercase().as_str() {
        "debug" => keyword("debug"),
        "verbose" | "notice" => Ok(None),
        "warning" => keyword("warn"),
        "nothing" => keyword("off"),
        _ => Err(anyhow!("`{value}` is not debug, verbose, notice, warning or nothing")),
    }
}

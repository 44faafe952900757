# The Redis deployment for `run`. A node is a server and a Sentinel, which fail at the same time, as they would on one machine.

# The default is 30 s, and the example in Redis's documentation uses 5 s.
readonly DOWN_AFTER_MS=1000
# After a split vote, the Sentinels wait twice this long. The default is 3 minutes.
readonly FAILOVER_TIMEOUT_MS=3000
# Ports that the Sentinels report, indexed by node. The Sentinels themselves listen on `resp`.
declare -A data_port=()

deploy() {
    local node
    master=1
    for node in "${NODES[@]}"; do
        find_ports "$node"
        data_port[$node]=${peer[$node]}
        mkdir "$work/redis-$node"
        printf 'sentinel %s\n' "monitor quorate 127.0.0.1 ${data_port[1]} 2" "down-after-milliseconds quorate $DOWN_AFTER_MS" \
            "failover-timeout quorate $FAILOVER_TIMEOUT_MS" >"$work/redis-$node/sentinel.conf"
        start_server "$node"
    done
    # A Sentinel looks for replicas when it starts, and then only every 10 s.
    poll are_replicas_online || fail "the replicas do not synchronise"
    for node in "${NODES[@]}"; do start_sentinel "$node"; done
    echo "Redis $(redis-server --version | grep -o '[0-9.]*' | head -n 1) with appendfsync everysec," \
        "down-after-milliseconds $DOWN_AFTER_MS and failover-timeout $FAILOVER_TIMEOUT_MS."
}

# A former primary starts as a replica, instead of accepting writes until a Sentinel demotes it.
start_server() {
    local node=$1 role=()
    ((node == master)) || role=(--replicaof 127.0.0.1 "${data_port[$master]}")
    redis-server --bind 127.0.0.1 --port "${data_port[$node]}" --dir "$work/redis-$node" --save '' --appendonly yes \
        --repl-diskless-sync-delay 0 "${role[@]}" >>"$work/redis-$node.log" 2>&1 </dev/null &
    pids[$node]=$!
}

start_sentinel() {
    redis-server "$work/redis-$1/sentinel.conf" --sentinel --bind 127.0.0.1 --port "${resp[$1]}" \
        >>"$work/redis-$1-sentinel.log" 2>&1 </dev/null &
    pids[sentinel-$1]=$!
}

crash() {
    kill_node "$1"
    kill_node "sentinel-$1"
}

# The same plain SIGTERM as for Quorate. A careful operator would run SENTINEL FAILOVER first.
terminate() {
    stop "$1"
    stop "sentinel-$1"
}

revive() {
    local node
    poll find_master || fail "the Sentinels do not agree on a master"
    for node; do
        start_server "$node"
        start_sentinel "$node"
    done
}

are_replicas_online() { (($(redis-cli -p "${data_port[$master]}" info replication 2>&1 | grep -c state=online) == 2)); }

# Whether another failover is possible: each Sentinel is connected to both replicas and to both other Sentinels.
is_replicated() {
    local node flags
    are_replicas_online || return
    for node in "${NODES[@]}"; do
        flags=$(printf 'sentinel %s quorate\n' replicas sentinels | redis-cli -p "${resp[$node]}" | sed -n '/^flags$/{n;p}')
        [[ ${flags//$'\n'/ } == "slave slave sentinel sentinel" ]] || return
    done
}

lead_from() { true; }

# The Quorate deployment for `run`: three nodes.

# The server's default, which the documented health check relies on. nodes.sh would otherwise disable the delay.
export QUORATE_SHUTDOWN_DELAY=3s
# Ports that the Sentinels report, indexed by node.
declare -n data_port=resp
# Redis has no counterpart to these: its replicas reject writes, and it has no /readyz.
clients+=(node-1 node-2 node-3 haproxy cluster)

deploy() {
    start_cluster "${NODES[*]}"
    # Job queues require eviction to be disabled.
    request_until_ok 1 PUT /v1/namespaces/default '{"eviction":"none"}'
    echo "Quorate with $DATA_GROUPS groups. Before each fault, its node becomes the leader of all groups."
}

crash() { kill_node "$1"; }

terminate() { stop "$1"; }

revive() {
    local node
    for node; do start "$node"; done
    for node; do await_ready "$node"; done
}

# `revive` has waited for /readyz.
is_replicated() { true; }

# The worst case: the fault interrupts every group, including the meta group, which chooses the next master.
lead_from() {
    local group
    for ((group = 0; group <= DATA_GROUPS; group++)); do make_leader "$1" "$group"; done
}

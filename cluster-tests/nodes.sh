# Starts real nodes for test scripts, and kills them when the script exits for any reason. Source it from bash.
#
#   start_cluster NODES [FLAG…]  bootstraps a cluster of these nodes, such as "1 2 3", and waits until all are ready
#   join NODE                    starts another node, which joins the cluster, and waits until it is ready
#   kill_node NODE               sends SIGKILL
#   stop NODE                    sends SIGTERM and waits for the node to exit
#   restart_node NODE            restarts a killed or stopped node and waits until it is ready
#   make_leader NODE GROUP       transfers the leadership of a group to a node
#   find_redis                   installs redis-server unless REDIS_SERVER is set, or skips the test
#   start_redis [FLAG…]          starts a Redis on `free_port` and waits until it listens
#   skip REASON                  exits with status 77: a prerequisite is missing
#   fetch_packages PACKAGE…      installs Debian packages, or fails if that is impossible
#
# Sets `work` (a temporary directory) and `http`, `resp`, `resp_cluster` (ports on 127.0.0.1, indexed by node).
# QUORATE_BIN is the server binary (default: build it).
# REDIS_SERVER is the binary that `start_redis` starts, of Redis or Valkey (default: redis-server).
# DATA_GROUPS is the number of data groups, unless the script passes --groups (default: 3).

# The exit status of a skipped test, as in Automake.
readonly EXIT_SKIPPED=77
# How long a node may take to become ready, and a leadership to move, in tenths of a second.
readonly READY_TENTHS_MAX=300
# Ports are chosen below the kernel's ephemeral range.
readonly PORT_FIRST=12000 PORT_COUNT=18000
readonly DATA_GROUPS=${DATA_GROUPS:-3}

nodes_root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
work=$(mktemp -d)
declare -A http=() peer=() resp=() resp_cluster=() flags=() pids=()

clean_up() {
    local status=$?
    # A closed pipe ends only the subshell, so the nodes are still killed.
    ((status == 0 || status == EXIT_SKIPPED)) || (show_logs) || true
    local node
    for node in "${!pids[@]}"; do kill_node "$node"; done
    rm -rf "$work"
}
trap clean_up EXIT
trap 'exit 130' INT
trap 'exit 143' TERM

show_logs() {
    local log
    for log in "$work"/{node,redis}-[0-9]*.log; do
        [[ ! -e $log ]] || { echo "=== end of $log"; tail -n 5 "$log"; } >&2
    done
}

skip() {
    echo "LEFT OUT: $*"
    exit "$EXIT_SKIPPED"
}

fetch_packages() {
    local as_root=()
    command -v apt-get >/dev/null || return 1
    ((EUID == 0)) || as_root=(sudo -n)
    "${as_root[@]}" apt-get update -qq &&
        "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@"
} >&2

# Sets QUORATE_BIN, building the server if it is unset.
find_quorate() {
    [[ -n ${QUORATE_BIN:-} ]] && return
    (cd "$nodes_root" && cargo build --quiet --workspace --bin quorate)
    QUORATE_BIN=${CARGO_TARGET_DIR:-$nodes_root/target}/debug/quorate
}

is_listening() { (: <"/dev/tcp/127.0.0.1/$1") 2>/dev/null; }

# Sets `free_port` to an unused port that was not returned before.
next_port=$((PORT_FIRST + RANDOM % PORT_COUNT))
find_port() {
    while :; do
        next_port=$((PORT_FIRST + (next_port + 1 - PORT_FIRST) % PORT_COUNT))
        is_listening "$next_port" || { free_port=$next_port; return; }
    done
}

find_ports() {
    find_port && http[$1]=$free_port
    find_port && peer[$1]=$free_port
    find_port && resp[$1]=$free_port
    find_port && resp_cluster[$1]=$free_port
}

start_cluster() {
    local nodes=($1) node
    seeds=""
    shift
    find_quorate
    for node in "${nodes[@]}"; do
        find_ports "$node"
        seeds+=${seeds:+,}127.0.0.1:${peer[$node]}
    done
    for node in "${nodes[@]}"; do
        flags[$node]="--seeds $seeds --bootstrap-expect ${#nodes[@]} $*"
        [[ $* == *--groups* ]] || flags[$node]+=" --groups $DATA_GROUPS"
        # Disable rebalancing unless the caller sets it, so that leaders stay where the script puts them.
        [[ $* == *--rebalance* ]] || flags[$node]+=" --rebalance no"
        start "$node"
    done
    for node in "${nodes[@]}"; do await_ready "$node"; done
}

join() {
    find_ports "$1"
    flags[$1]="--seeds $seeds"
    start "$1"
    await_ready "$1"
}

start() {
    local node=$1
    QUORATE_SHUTDOWN_DELAY=${QUORATE_SHUTDOWN_DELAY:-0} \
        "$QUORATE_BIN" serve --id "$node" --data-dir "$work/node-$node" --http "127.0.0.1:${http[$node]}" \
        --peer "127.0.0.1:${peer[$node]}" --resp "127.0.0.1:${resp[$node]}" \
        --resp-cluster "127.0.0.1:${resp_cluster[$node]}" ${flags[$node]} \
        >>"$work/node-$node.log" 2>&1 </dev/null 3>&- 4>&- & # The node must not keep the script's pipes open.
    pids[$node]=$!
}

# Sends an HTTP request to a node and prints the status line of the response.
http_request() {
    local node=$1 method=$2 path=$3 body=${4:-} line
    {
        exec 3<>"/dev/tcp/127.0.0.1/${http[$node]}" &&
            printf '%s %s HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: %d\r\nConnection: close\r\n\r\n%s' \
                "$method" "$path" "${#body}" "$body" >&3 &&
            IFS= read -r -t 5 line <&3
    } 2>/dev/null || return 1
    exec 3>&-
    echo "$line"
}

# Repeats a request until the status is 2xx.
request_until_ok() {
    local tenths
    for ((tenths = 0; tenths < READY_TENTHS_MAX; tenths++)); do
        [[ $(http_request "$@") == *" 2"[0-9][0-9]* ]] && return
        sleep 0.1
    done
    echo "timed out: $*" >&2
    return 1
}

await_ready() { request_until_ok "$1" GET /readyz; }

kill_node() {
    kill -9 "${pids[$1]}" 2>/dev/null || true
    # Suppresses the shell's "Killed" message.
    wait "${pids[$1]}" 2>/dev/null || true
    unset "pids[$1]"
}

stop() {
    kill "${pids[$1]}" && wait "${pids[$1]}"
    unset "pids[$1]"
}

restart_node() {
    start "$1"
    await_ready "$1"
}

make_leader() { request_until_ok "$1" PUT "/v1/cluster/groups/$2/leader" "{\"node\":$1}"; }

find_redis() {
    [[ -n ${REDIS_SERVER:-} ]] || command -v redis-server >/dev/null || fetch_packages redis-server ||
        skip "redis-server cannot be installed"
}

start_redis() {
    find_port
    local name=redis-$free_port tenths
    mkdir "$work/$name"
    "${REDIS_SERVER:-redis-server}" --port "$free_port" --save '' --dir "$work/$name" "$@" >"$work/$name.log" 2>&1 </dev/null &
    pids[$name]=$!
    for ((tenths = 0; tenths < READY_TENTHS_MAX; tenths++)); do
        is_listening "$free_port" && return
        sleep 0.1
    done
    echo "not listening in time: $name" >&2
    return 1
}

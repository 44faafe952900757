# shellcheck shell=bash
# Starts servers for benchmark scripts, on loopback with dedicated ports and a real disk, and stops them when the script exits for
# any reason. Source it from bash in the repository root.
#
#   start NAME PROGRAM …    in the background; output goes to NAME.log
#   await NAME COMMAND …    until the command succeeds
#   start_node I N [FLAG…]  node I of a cluster of N, not awaited
#   start_quorate N [FLAG…] a cluster of N nodes, ready: http 17071…, resp 17271…, cluster 17371…
#   start_redis [FLAG…]     a Redis on port 16379, listening
#   stop                    everything, and its data
#
# Sets `data` (a temporary directory) and `pids`. QUORATE and BENCH are the binaries; by default they are taken from
# target/$PROFILE, and PROFILE defaults to dist.

built=${CARGO_TARGET_DIR:-target}/${PROFILE:=dist}
quorate=${QUORATE:-$built/quorate} bench=${BENCH:-$built/quorate-bench}
for binary in "$quorate" "$bench"; do
    [[ -x $binary ]] || { echo "$binary is not there: cargo build --profile $PROFILE --workspace" >&2; exit 1; }
done
# On a real disk: /tmp may be in memory, and then fsync costs nothing.
data=$(mktemp -d /var/tmp/quorate-bench-XXXXXX)
host=127.0.0.1
pids=()

# Stops all started processes, waits for them and deletes their data.
stop() {
    local pid
    for pid in "${pids[@]}"; do kill "$pid" 2>/dev/null || true; done
    for pid in "${pids[@]}"; do wait "$pid" 2>/dev/null || true; done
    pids=()
    rm -rf "${data:?}"/*
}
trap 'stop; rm -rf "$data"' EXIT
trap 'exit 130' INT TERM

start() {
    local name=$1
    shift
    "$@" >"$data/$name.log" 2>&1 &
    pids+=($!)
}

# A server that is not ready after 60 s fails the session.
await() {
    local name=$1 tries
    shift
    for ((tries = 0; tries < 600; tries++)); do
        if "$@" >/dev/null 2>&1; then return 0; fi
        sleep 0.1
    done
    echo "$name is not ready after 60 s:" >&2
    tail -n 5 "$data"/*.log >&2
    return 1
}

# Prints the total CPU time of all started processes and their exited children, in hundredths of a second.
cpu_ticks() { for pid in "${pids[@]}"; do cat "/proc/$pid/stat"; done | awk '{ all += $14 + $15 + $16 + $17 } END { print all + 0 }'; }

# Whether a port takes connections.
listens() { (exec 3<>"/dev/tcp/$host/$1"); }

# Whether a Quorate node is ready. Runs in a subshell, because an `exec` that fails to connect exits its shell.
ready() (
    exec 3<>"/dev/tcp/$host/$1"
    printf 'GET /readyz HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n' >&3
    read -r reply <&3
    [[ $reply == *" 200 "* ]]
)

start_node() {
    local id=$1 nodes=$2 seeds
    seeds=$(printf "$host:1717%d," $(seq "$nodes"))
    shift 2
    start "quorate-$id" "$quorate" serve --id "$id" --data-dir "$data/quorate-$id" --http "$host:1707$id" \
        --peer "$host:1717$id" --seeds "${seeds%,}" --bootstrap-expect "$nodes" --resp "$host:1727$id" \
        --resp-cluster "$host:1737$id" "$@"
}

start_quorate() {
    local nodes=$1 id
    shift
    for id in $(seq "$nodes"); do start_node "$id" "$nodes" "$@"; done
    for id in $(seq "$nodes"); do await "node $id" ready "1707$id"; done
}

start_redis() {
    mkdir -p "$data/redis"
    start redis redis-server --bind "$host" --port 16379 --dir "$data/redis" --save '' "$@"
    await redis listens 16379
}

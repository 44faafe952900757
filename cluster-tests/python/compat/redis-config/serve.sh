#!/usr/bin/env bash
# Starts a server in a new network namespace, where port 6379 is free, and prints its reply to a command.
#
# Usage: unshare --map-root-user --net serve.sh PROGRAM FILE DIR COMMAND…
set -eu
program=$1 file=$2 dir=$3
shift 3
ip link set lo up
mkdir "$dir"
"$program" "$file" --dir "$dir" --pidfile "" >"$dir/output" 2>&1 &
server=$!
trap 'kill "$server" 2>/dev/null; wait' EXIT
until [[ $(redis-cli set greeting hello 2>/dev/null) == OK ]]; do
    if ! kill -0 "$server" 2>/dev/null || ((SECONDS >= 60)); then
        cat "$dir/output" >&2
        exit 1
    fi
    sleep 0.1
done
redis-cli "$@"

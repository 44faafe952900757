#!/usr/bin/env bash
# Runs Redis's own test suite on the standalone port and on the cluster port. Starts a single node with a value limit large enough
# for the tests, downloads what is needed, and cleans up afterwards.
#
#   both.sh
#
# QUORATE_BIN is the server binary (default: build it). run.sh describes REDIS_UNITS, REDIS_SOURCE and REDIS_8_SOURCE.
# Exits with 77 if a prerequisite is missing.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
# These tests only check replies, so the data can live in memory.
[[ -n ${TMPDIR:-} || ! -w /dev/shm ]] || export TMPDIR=/dev/shm
source "$here/../../nodes.sh"
source "$here/sources.sh"

command -v tclsh >/dev/null || fetch_packages tcl || skip "no tclsh here"
[[ -n ${REDIS_SOURCE:-} ]] || command -v dpkg-source >/dev/null || fetch_packages dpkg-dev || skip "no dpkg-source here"
fetch_sources "$work" >"$work/fetch.log" 2>&1 || {
    tail -n 3 "$work/fetch.log"
    skip "Debian's source packages of redis cannot be downloaded"
}

start_cluster 1 --value-max 8MiB
status=0
"$here/run.sh" 127.0.0.1 "${resp[1]}" plain 2>"$work/plain.log" || status=1
"$here/run.sh" 127.0.0.1 "${resp_cluster[1]}" cluster 2>"$work/cluster.log" || status=1
((status == 0)) || grep -ahE -A 5 '^\[(err|exception)\]' "$work"/{plain,cluster}.log >&2 || true
exit $status

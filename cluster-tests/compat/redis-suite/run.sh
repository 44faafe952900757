#!/usr/bin/env bash
# Runs Redis's own tests (7.0, BSD licence) against a server that is running, and prints a summary.
#
#   run.sh HOST PORT [plain|cluster]
#
# The tests speak to one address and know of no redirection, so on the cluster port that node must lead every slot.
# Values of 4 MB must be allowed.
#
# REDIS_SOURCE is an unpacked Redis 7.0 source tree; without it Debian's source package is fetched. Needs tclsh 8.5
# or newer. both.sh starts a node and runs this on both of its ports. REDIS_UNITS selects some test files, such as
# "type/string expire".
#
# Skipped tests:
#   --ignore-encoding          each type has one representation; OBJECT ENCODING reports what Redis would choose
#   -needs:debug, -needs:pfdebug  DEBUG is refused but for SLEEP, and PFDEBUG
#   -needs:repl                the tests read Redis's replication stream; Raft replicates here
#   -needs:config-maxmemory    they expect writes to fail when memory is full; Quorate evicts keys
#   functions                  the tests of scripts run twice, as EVAL and as functions, which are refused here
#   CONFIG SET of encodings    these set Redis's compact encodings; such lines are removed from the tests
#   skip.tsv                   single tests, each with its reason
set -euo pipefail

host=${1:?host} port=${2:?port} mode=${3:-plain}
here=$(cd "$(dirname "$0")" && pwd)
units=(type/{string,incr,hash,list,set,zset,stream,stream-cgroups} bitops bitfield hyperloglog geo dump sort pubsub expire keyspace scan protocol multi scripting tracking)
[[ -z ${REDIS_UNITS:-} ]] || read -ra units <<<"$REDIS_UNITS"
tags="-needs:debug -needs:repl -needs:config-maxmemory -needs:pfdebug"
# Timeout for a test that prints nothing, in seconds. Redis's own limit is 20 minutes.
readonly QUIET_MAX=120

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

if [[ -z ${REDIS_SOURCE:-} ]]; then
    "$here/fetch.sh" "$work/source" >&2
    REDIS_SOURCE=$work/source/redis
fi

options=(--host "$host" --port "$port" --timeout "$QUIET_MAX" --ignore-encoding --ignore-digest --durable --tags "$tags")
[[ $mode == cluster ]] && options+=(--cluster-mode)
for unit in "${units[@]}"; do options+=(--single "unit/$unit"); done
grep -v '^#' "$here/skip.tsv" | cut -f1 >"$work/skip"

# A copy, because the tests write where they are.
cp -r "$REDIS_SOURCE" "$work/suite"
sed -i -E 's/(r|\$master|\$rd) config set [a-z-]*(ziplist|listpack|intset|compress|stream-node)[a-z-]* [^];]*//' \
    "$work"/suite/tests/unit/{sort.tcl,type/*.tcl,type/list/*.tcl} 2>/dev/null || true
sed -i 's/^        r config set \$param \$val/        catch {r config set $param $val}/' "$work/suite/tests/support/server.tcl"
sed -i 's/^foreach is_eval {0 1}/foreach is_eval {1}/' "$work/suite/tests/unit/scripting.tcl"
(cd "$work/suite" && ./runtest "${options[@]}" --skipfile "$work/skip") | sed 's/\x1b\[[0-9;]*m//g' | tee "$work/log" >&2 || true

count() { grep -c "^\[$1\]" "$work/log" || true; }
echo "$mode: $(count ok) ok, $(count err) failed, $(count exception) aborted, $(count skip) skipped, $(count ignore) not applicable"

status=0
grep -q 'All tests passed without errors' "$work/log" || status=1
grep -q '^\[ok\]' "$work/log" || status=1
# Report entries of the skip file that no longer match a test.
while read -r name; do
    grep -qF "[skip]: $name" "$work/log" || [[ $mode == cluster || -n ${REDIS_UNITS:-} ]] || { echo "no such test: $name"; status=1; }
done <"$work/skip"
exit $status

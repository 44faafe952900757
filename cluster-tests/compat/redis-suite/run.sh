#!/usr/bin/env bash
# Runs Redis's own tests against a server that is running, and prints a summary. The tests are those of Redis 7.0, and those of
# Redis 8.0 for hash field expiry. They are downloaded, and are not part of this repository.
#
#   run.sh HOST PORT [plain|cluster]
#
# The tests speak to one address and know of no redirection, so on the cluster port that node must lead every slot.
# Values of 4 MB must be allowed.
#
# REDIS_SOURCE and REDIS_8_SOURCE are unpacked source trees of the two versions; without them Debian's source packages are
# fetched. Needs tclsh 8.5 or newer. both.sh starts a node and runs this on both of its ports. REDIS_UNITS selects some test
# files, such as "functions scripting type/hash-field-expire".
#
# Skipped tests:
#   --ignore-encoding          each type has one representation; OBJECT ENCODING reports what Redis would choose
#   -needs:debug, -needs:pfdebug  DEBUG is refused but for SLEEP, and PFDEBUG
#   -needs:repl                the tests read Redis's replication stream; Raft replicates here
#   -needs:config-maxmemory    they depend on Redis's memory accounting
#   CONFIG SET of encodings    these set Redis's compact encodings; such lines are removed from the tests
#   hash field expiry          runs for one encoding, without the sections on encodings and replication, and without the
#                              lines that pause active expiry or count lazily expired fields
#   skip.tsv                   single tests, each with its reason
set -euo pipefail

host=${1:?host} port=${2:?port} mode=${3:-plain}
here=$(cd "$(dirname "$0")" && pwd)
source "$here/sources.sh"
tags="-needs:debug -needs:repl -needs:config-maxmemory -needs:pfdebug"
# Timeout for a test that prints nothing, in seconds. Redis's own limit is 20 minutes.
readonly QUIET_MAX=120

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
fetch_sources "$work" >&2

options=(--host "$host" --port "$port" --timeout "$QUIET_MAX" --ignore-encoding --ignore-digest --durable --tags "$tags")
[[ $mode == cluster ]] && options+=(--cluster-mode)
awk -F '\t' -v mode="$mode" '!/^#/ && (NF < 3 || $3 == mode) { print $1 }' "$here/skip.tsv" >"$work/skip"
status=0

# run_units DIR UNIT…: runs tests of a copy of the sources. A copy is needed because the tests write where they are.
run_units() {
    local dir=$1 unit singles=()
    shift
    for unit; do singles+=(--single "unit/$unit"); done
    sed -i 's/^        r config set \$param \$val/        catch {r config set $param $val}/' "$dir/tests/support/server.tcl"
    (cd "$dir" && ./runtest "${options[@]}" "${singles[@]}" --skipfile "$work/skip") | sed 's/\x1b\[[0-9;]*m//g' | tee "$dir/log" >&2 || true
    grep -q 'All tests passed without errors' "$dir/log" && grep -q '^\[ok\]' "$dir/log" || status=1
    cat "$dir/log" >>"$work/log"
}

if ((${#units_7[@]})); then
    cp -r "$REDIS_SOURCE" "$work/suite-7"
    sed -i -E 's/(r|\$master|\$rd) config set [a-z-]*(ziplist|listpack|intset|compress|stream-node)[a-z-]* [^];]*//' \
        "$work"/suite-7/tests/unit/{sort.tcl,type/*.tcl,type/list/*.tcl} 2>/dev/null || true
    # These tests publish on a second connection before the first one has unsubscribed. Make them wait for the reply.
    sed -i -E 's/^ +p?unsubscribe (\$rd[0-9])$/&; \1 read/' "$work/suite-7/tests/unit/pubsub.tcl"
    run_units "$work/suite-7" "${units_7[@]}"
fi
if ((${#units_8[@]})); then
    cp -r "$REDIS_8_SOURCE" "$work/suite-8"
    # Only the first section loses the tags that skip it.
    sed -i -E -e '0,/^start_server .*/s//start_server {} {/' -e 's/foreach type \{listpackex hashtable\}/foreach type {hashtable}/' \
        -e '/r (config set|debug set-active-expire) |\[s expired_subkeys\]/d' "$work/suite-8/tests/unit/type/hash-field-expire.tcl"
    run_units "$work/suite-8" "${units_8[@]}"
fi

count() { grep -c "^\[$1\]" "$work/log" || true; }
echo "$mode: $(count ok) ok, $(count err) failed, $(count exception) aborted, $(count skip) skipped, $(count ignore) not applicable"

# Report entries of the skip file that no longer match a test.
while read -r name; do
    grep -qF "[skip]: $name" "$work/log" || [[ $mode == cluster || -n ${REDIS_UNITS:-} ]] || { echo "no such test: $name"; status=1; }
done <"$work/skip"
exit $status

#!/usr/bin/env bash
# Runs Redis 7.0's tests of ACLs and AUTH, and prints a summary. Unlike the other tests, they start servers of their own from a
# redis.conf, so the binary takes the place of redis-server.
#
#   acl.sh
#
# QUORATE_BIN is the server binary (default: build it). run.sh describes REDIS_SOURCE. skip-acl.tsv lists the skipped tests.
# Exits with 77 if a prerequisite is missing.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
[[ -n ${TMPDIR:-} || ! -w /dev/shm ]] || export TMPDIR=/dev/shm
source "$here/../../nodes.sh"
REDIS_UNITS="acl acl-v2 auth" source "$here/sources.sh"

command -v tclsh >/dev/null || fetch_packages tcl || skip "no tclsh here"
[[ -n ${REDIS_SOURCE:-} ]] || command -v dpkg-source >/dev/null || fetch_packages dpkg-dev || skip "no dpkg-source here"
fetch_sources "$work" >"$work/fetch.log" 2>&1 || skip "Debian's source package of redis cannot be downloaded"

find_quorate
suite=$work/suite
cp -r "$REDIS_SOURCE" "$suite"
ln -sf "$(realpath "$QUORATE_BIN")" "$suite/src/redis-server"
# The default file enables DEBUG and modules, which these tests do not need.
printf 'bind 127.0.0.1\n' >"$suite/tests/assets/default.conf"
# The harness waits for two lines of Redis's log. Make it wait for the port instead.
sed -i -e 's/^proc wait_server_started .*/&\n    return 0/' \
    -e 's/\[count_message_lines $stdout "Ready to accept"\] > $previous_ready_count/1/' "$suite/tests/support/server.tcl"
# Since Redis 7.2, which is the behaviour here, ACL LOAD closes only the connections of users that it removes.
sed -i '/catch {r ACL LIST} e/,+1d' "$suite/tests/unit/acl.tcl"
# Two tests use MEMORY DOCTOR as an example of a subcommand.
sed -i 's/MEMORY DOCTOR/MEMORY HELP/; s/memory|doctor/memory|help/g' "$suite/tests/unit/acl.tcl"
awk -F '\t' '!/^#/ { print $1 }' "$here/skip-acl.tsv" >"$work/skip"

singles=()
for unit in "${units_7[@]}"; do singles+=(--single "unit/$unit"); done
# Several servers run at once, so all other ports are left to the system.
(cd "$suite" && QUORATE_HTTP=127.0.0.1:0 QUORATE_PEER=127.0.0.1:0 QUORATE_RESP_CLUSTER=none \
    ./runtest --clients 1 --timeout 120 --durable --baseport $((20000 + RANDOM % 9000)) --portcount 500 \
    --skipfile "$work/skip" "${singles[@]}") 2>&1 | sed 's/\x1b\[[0-9;]*m//g' >"$work/log" || true

count() { grep -c "^\[$1\]" "$work/log" || true; }
echo "acl: $(count ok) ok, $(count err) failed, $(count exception) aborted, $(count skip) skipped"
status=0
if ! grep -q 'All tests passed without errors' "$work/log" || ! grep -q '^\[ok\]' "$work/log"; then
    grep -aE -A 5 '^\[(err|exception|TIMEOUT)\]' "$work/log" >&2 || tail -n 20 "$work/log" >&2
    status=1
fi
while read -r name; do
    grep -qF "[skip]: $name" "$work/log" || { echo "no such test: $name"; status=1; }
done <"$work/skip"
exit $status

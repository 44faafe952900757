#!/usr/bin/env bash
# redis-cli against Quorate: `redis-cli.sh plain|cluster PORT`. test_clients.py describes the test protocol.
#
# A single redis-cli process does all the writes. Its output does not say which command a reply belongs to, and a command that got
# no reply prints nothing. So each write follows an ECHO of its number, and counts as acknowledged if an OK follows that number.
set -euo pipefail

mode=$1 port=$2
readonly BATCH_SIZE=20 LAST_WRITES=100
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cli=(redis-cli -p "$port")
[[ $mode == plain ]] || cli+=(-c)

# Runs a command and checks its reply.
expect() {
    local expected=$1 got
    shift
    got=$("${cli[@]}" "$@" | grep -v '^-> Redirected')
    [[ $got == "$expected" ]] || { echo "$*: '$got' instead of '$expected'"; exit 1; }
}

smoke_test() {
    expect PONG PING
    expect OK SET '{cli}a' 1 PX 60000
    expect 2 INCR '{cli}a'
    expect 2 -3 GET '{cli}a'
    # The GET finds the node: within a transaction redis-cli follows no redirection.
    expect $'2\nOK\nQUEUED\n3' <<<$'GET {cli}a\nMULTI\nINCR {cli}a\nEXEC'
    expect 1 DEL '{cli}a'
    # Mass insertion, which does not follow redirections.
    [[ $mode == cluster ]] || printf 'SET {cli}%d v\r\n' {1..1000} | "${cli[@]}" --pipe | grep 'errors: 0, replies: 1000' >/dev/null
}

# Prints the commands for $2 writes, numbered from $1.
writes() {
    local number
    for ((number = $1; number < $1 + $2; number++)); do
        printf 'ECHO %d\nSET cli-%s-%d value-%d\n' "$number" "$mode" "$number" "$number"
    done
}

# The numbers of acknowledged writes.
acknowledged() { awk '/^-> / { next } $0 == "OK" && last ~ /^[0-9]+$/ { print last } { last = $0 }' "$work/replies"; }

# Waits until the replies include an echo of $1.
await_echo() {
    echo "ECHO $1" >&3
    until grep -q "^$1\$" "$work/replies"; do sleep 0.05; echo "ECHO $1" >&3; done
}

smoke_test
mkfifo "$work/commands"
touch "$work/replies"
"${cli[@]}" <"$work/commands" >"$work/replies" 2>"$work/errors" &
exec 3>"$work/commands"
next=1
# Loop until end of input. A status above 128 only means that `read` timed out.
while read -r -t 0.01 || (($? > 128)); do
    writes $next $BATCH_SIZE >&3
    next=$((next + BATCH_SIZE))
    await_echo "done-$next"
    echo "sent $next, acknowledged $(acknowledged | wc -l)"
done
before=$(acknowledged | wc -l)
writes $next $LAST_WRITES >&3
exec 3>&-
wait $!
acknowledged >"$work/numbers"
count=$(wc -l <"$work/numbers")
lost=$(sed "s/.*/GET cli-$mode-&/" "$work/numbers" | "${cli[@]}" | grep -v '^-> ' | paste -d ' ' - "$work/numbers" |
    awk '$1 != "value-" $2' | wc -l)
echo "$count acknowledged, $(wc -l <"$work/errors") errors, $lost lost"
((lost == 0 && count == before + LAST_WRITES))

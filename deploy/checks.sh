# shellcheck shell=bash
# Helpers for deploy/release-check and deploy/image-check, which run a node in a scratch root file system, as a
# container engine would. Source this from bash. It restarts the script in a network namespace, where all ports are free.

set -euo pipefail
# How long a node may take to become ready, in tenths of a second.
readonly READY_TENTHS_MAX=600

fail() {
    echo "FAILED: $*" >&2
    exit 1
}

if [[ -z ${CHECK_HAS_NAMESPACE:-} ]]; then
    for program in unshare ip pgrep curl jq objdump dpkg; do
        command -v $program >/dev/null || { echo "SKIPPED: $program is not installed"; exit 77; }
    done
    if ((EUID != 0)) || ! unshare --net --mount --pid --fork --mount-proc true 2>/dev/null; then
        echo "SKIPPED: this check needs root, and the permission to create namespaces"
        exit 77
    fi
    CHECK_HAS_NAMESPACE=1 exec unshare --net "$0" "$@"
fi
ip link set lo up

any_build=
if [[ ${1:-} == --any-build ]]; then
    any_build=1
    shift
fi
# shellcheck disable=SC2034 # The scripts that source this file use it.
deploy="$(realpath "$(dirname "${BASH_SOURCE[0]}")")"
work="$(mktemp -d)"
root=$work/root
node=
trap '[[ -z $node ]] || kill -KILL "$node" 2>/dev/null; rm -rf "$work"' EXIT

# The caller sets these: UID:GID, the environment, and the directories that are not read-only.
user=
environment=()
writable=()

# exec_in_root COMMAND…: replaces this shell with the command, as process 1 of new mount and process namespaces.
exec_in_root() {
    # shellcheck disable=SC2016
    exec unshare --mount --pid --fork --kill-child bash -euc '
        root=$1 user=$2 writable=$3 environment=$4
        shift 4
        mount --bind "$root" "$root"
        for directory in $writable; do mount --bind "$root$directory" "$root$directory"; done
        mount -t proc proc "$root/proc"
        mount -t tmpfs tmpfs "$root/dev"
        for device in null urandom; do touch "$root/dev/$device" && mount --bind /dev/$device "$root/dev/$device"; done
        mount -o remount,bind,ro "$root"
        exec env -i $environment "$(command -v unshare)" --root "$root" --setuid "${user%:*}" --setgid "${user#*:}" "$@"
    ' - "$root" "$user" "${writable[*]}" "${environment[*]}" "$@"
}

in_root() { (exec_in_root "$@"); }
quorate() { in_root /usr/bin/quorate "$@"; }

# Checks that the binary in the root file system is the build that is shipped and measured.
check_build() {
    quorate version
    # Only the allocator for glibc calls mallopt.
    objdump -T "$root/usr/bin/quorate" | grep -w mallopt >/dev/null || fail "the binary lacks the tuned allocator"
    if [[ -n $any_build ]]; then
        echo "SKIPPED: the check of the profile and the features"
    else
        quorate version --output json | jq -e '.profile == "dist" and .features == ["s3"]' >/dev/null ||
            fail "the binary must have the profile dist, and only the feature s3"
    fi
}

# start_node COMMAND…: starts a node, and waits until it is ready on the default port.
start_node() {
    exec_in_root "$@" >"$work/log" 2>&1 &
    node=$!
    local tenths
    for ((tenths = 0; tenths < READY_TENTHS_MAX; tenths++)); do
        ! curl --silent --fail --noproxy '*' --output /dev/null http://127.0.0.1:7070/readyz || return 0
        kill -0 "$node" 2>/dev/null || break
        sleep 0.1
    done
    cat "$work/log"
    fail "the node did not become ready"
}

# Stops the node with SIGTERM, which process 1 receives only if it has a handler.
stop_node() {
    local process
    process="$(pgrep --parent "$node")"
    [[ $(stat -c %u:%g "/proc/$process") == "$user" ]] || fail "the node does not run as $user"
    kill -TERM "$process"
    timeout 30 tail --pid "$node" -s 0.1 -f /dev/null || fail "the node ignored SIGTERM"
    wait "$node" || { cat "$work/log"; fail "the node did not exit cleanly"; }
    node=
}

# Helpers for .ci/run and .ci/full. Source this from bash.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
export CARGO_TERM_COLOR="${CARGO_TERM_COLOR:-never}"
readonly TARGET="${CARGO_TARGET_DIR:-$PWD/target}"

# Prints the CPU time of all child processes that have exited, in seconds.
cpu_seconds() {
    local fields
    read -ra fields <"/proc/$$/stat"
    echo $(((fields[15] + fields[16]) / $(getconf CLK_TCK)))
}

# step NAME COMMAND…: runs the command and reports its duration. Exits if it fails.
# If STEPS is set, only the steps whose names match that regular expression run.
step() {
    local name="$1" start=$SECONDS cpu_start
    [[ $name =~ ^(${STEPS:-.*})$ ]] || return 0
    cpu_start=$(cpu_seconds)
    shift
    printf '\n== %s: %s\n' "$name" "$*"
    if ! "$@"; then
        printf '== %s: FAILED after %d s\n' "$name" $((SECONDS - start))
        exit 1
    fi
    printf '== %s: ok, %d s, %d s of CPU time\n' "$name" $((SECONDS - start)) $(($(cpu_seconds) - cpu_start))
}

# install_missing "PROGRAM PACKAGE…"…: installs the Debian packages of each program that is not on the PATH.
# An absolute path in place of the program names a file that must exist. Does nothing on a system without apt-get.
install_missing() {
    local as_root=() missing=() row
    for row in "$@"; do
        command -v "${row%% *}" >/dev/null || [[ $row == /* && -e ${row%% *} ]] || missing+=(${row#* })
    done
    ((${#missing[@]})) && command -v apt-get >/dev/null || return 0
    ((EUID == 0)) || as_root=(sudo)
    "${as_root[@]}" apt-get update -qq
    "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${missing[@]}"
}

# Runs a command with Debian's Python, Ruby and PHP first on the PATH. Only they can load the client libraries that
# install_missing installs, and a version manager such as pyenv puts its own interpreter before them.
with_debian_interpreters() {
    local directory=$TARGET/debian-interpreters name
    mkdir -p "$directory"
    for name in python3 ruby php; do
        if command -v apt-get >/dev/null && [[ -x /usr/bin/$name ]]; then
            ln -sf "/usr/bin/$name" "$directory/$name"
        fi
    done
    PATH=$directory:$PATH "$@"
}

# Runs a suite that needs third-party software. Status 77 means that the suite skipped itself and printed why.
skippable() {
    "$@" || (($? == 77))
}

# Runs a command with its temporary files in memory, if 4 GiB are free. The disk of a shared CI machine can stall
# for longer than a request timeout. Tests of crashes and disk faults use simulated disks, so they lose nothing.
in_memory() {
    local free_kib
    free_kib=$(df --output=avail /dev/shm 2>/dev/null | tail -n 1) || true
    if ((${free_kib:-0} > 4 << 20)); then
        TMPDIR=/dev/shm "$@"
    else
        "$@"
    fi
}

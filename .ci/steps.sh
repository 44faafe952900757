# shellcheck shell=bash
# Helpers for .ci/run, .ci/full and .ci/suite. Source this from bash.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
PATH+=:/usr/sbin:/sbin
export CARGO_TERM_COLOR="${CARGO_TERM_COLOR:-never}"
# shellcheck disable=SC2034 # The scripts that source this file use it.
readonly TARGET="${CARGO_TARGET_DIR:-$PWD/target}"
# shellcheck disable=SC2034 # Likewise.
readonly FEATURES=quorate/kafka,quorate/otlp,quorate/s3,cluster-tests/mutants
failed_steps=()
steps_run=0

# Prints the CPU time of all child processes that have exited, in seconds.
cpu_seconds() {
    local fields
    read -ra fields <"/proc/$$/stat"
    echo $(((fields[15] + fields[16]) / $(getconf CLK_TCK)))
}

# run_step NAME COMMAND…: runs the command, and reports its result and its duration. A failure is remembered.
run_step() {
    local name="$1" start=$SECONDS cpu_start
    steps_run=$((steps_run + 1))
    cpu_start=$(cpu_seconds)
    shift
    printf '\n== %s: %s\n' "$name" "$*"
    if "$@"; then
        printf '== %s: ok, %d s, %d s of CPU time\n' "$name" $((SECONDS - start)) $(($(cpu_seconds) - cpu_start))
    else
        printf '== %s: FAILED after %d s\n' "$name" $((SECONDS - start))
        failed_steps+=("$name")
    fi
}

# step NAME COMMAND…: like run_step. If STEPS is set, only the steps whose names match that regular expression run.
step() {
    [[ $1 =~ ^(${STEPS:-.*})$ ]] || return 0
    run_step "$@"
}

# Prints the verdict, and fails unless every step has passed.
report_steps() {
    if ((${#failed_steps[@]})); then
        printf '\n== FAILED: %s\n' "${failed_steps[*]}"
        return 1
    elif ((steps_run == 0)); then
        printf '\n== no step of %s matches STEPS=%s\n' "$0" "${STEPS:-}"
        return 1
    fi
    printf '\n== all %d steps passed in %d s\n' "$steps_run" "$SECONDS"
}

# Prints the names of the tests outside the default tier that .ci/run runs: those of the guarantees, and the slow ones of the
# product's crates. Those of the server, the simulator and the test tools do not fit into its time, so .ci/full runs them.
merge_gate_tests() {
    local name names
    git grep -h -A3 '#\[ignore = "slow' -- 'src/*.rs' 'raft-store/*.rs' 'cluster-tests/tests/cluster/*.rs' ':!src/quorate/tests' |
        grep -oP '\bfn \K\w+'
    names=$(grep '^|' docs/concepts/guarantees.md | grep -oP '\x60\K[a-z]+(_[a-z0-9]+){3,}(?=\x60)')
    for name in $names; do
        git grep --quiet "fn $name(" -- '*.rs' || { echo "guarantees.md names $name, which is not a test" >&2; return 1; }
        echo "$name"
    done
}

# require_packages "PROGRAM PACKAGE…"…: fails if a program is not on the PATH, and names its Debian packages. If CI or
# INSTALL_PACKAGES is set, it installs them instead. "- PACKAGE…" stands for libraries, which only dpkg can find. On
# other systems, the suite that needs a missing library fails.
require_packages() {
    local as_root=() missing=() words row package
    for row in "$@"; do
        read -ra words <<<"$row"
        if [[ ${words[0]} != - ]]; then
            command -v "${words[0]}" >/dev/null || missing+=("${words[@]:1}")
        elif command -v dpkg-query >/dev/null; then
            for package in "${words[@]:1}"; do
                [[ $(dpkg-query --show --showformat "\${db:Status-Status}" "$package" 2>&1) == installed ]] || missing+=("$package")
            done
        fi
    done
    ((${#missing[@]})) || return 0
    if [[ -z ${CI:-}${INSTALL_PACKAGES:-} ]] || ! command -v apt-get >/dev/null; then
        echo "These Debian packages, or their equivalents, are missing: ${missing[*]}" >&2
        echo "Install them, or set INSTALL_PACKAGES=1 to let this script run apt-get." >&2
        return 1
    fi
    ((EUID == 0)) || as_root=(sudo)
    "${as_root[@]}" apt-get update -qq
    "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${missing[@]}"
}

# Fails unless the PATH has npm and a Node.js that the client package accepts. Debian's is too old, so nothing is installed.
require_node() {
    local major_min found
    major_min=$(grep -oP '"node": ">=\K\d+' src/clients/node/package.json) || return
    found=$(node --version 2>/dev/null) || found=none
    if [[ ! $found =~ ^v([0-9]+) ]] || ((BASH_REMATCH[1] < major_min)); then
        echo "Node.js $major_min or newer must be first on the PATH (found: $found). Debian's is older: see https://nodejs.org." >&2
        return 1
    fi
    command -v npm >/dev/null || { echo "npm is not on the PATH. Install the one that comes with Node.js." >&2; return 1; }
}

# python_suite ARGUMENT…: runs Python suites, and shows the counts and measurements that they print.
python_suite() {
    cluster-tests/pytest --quiet --capture no "$@"
}

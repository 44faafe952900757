# shellcheck shell=bash
# Helpers for .ci/run and .ci/full. Source this from bash.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
PATH+=:/usr/sbin:/sbin
export CARGO_TERM_COLOR="${CARGO_TERM_COLOR:-never}"
# shellcheck disable=SC2034 # The scripts that source this file use it.
readonly TARGET="${CARGO_TARGET_DIR:-$PWD/target}"
failed_steps=()

# Prints the CPU time of all child processes that have exited, in seconds.
cpu_seconds() {
    local fields
    read -ra fields <"/proc/$$/stat"
    echo $(((fields[15] + fields[16]) / $(getconf CLK_TCK)))
}

# Makes this script and its children record each step in docs/validation.md, and resume from that record.
record_steps() {
    local names
    [[ -z ${LIST_STEPS:-} ]] || return 0
    # The record lists every step from the start, so that an interrupted run shows what it has skipped.
    names=$(LIST_STEPS=1 ".ci/${0##*/}")
    # shellcheck disable=SC2086 # Each name is one word.
    RECORDED_COMMIT=$(.ci/validation begin $names)
    export RECORDED_COMMIT
}

# If STEPS is set, only the steps whose names match that regular expression run. LIST_STEPS prints the names instead.
is_selected() {
    [[ -z ${LIST_STEPS:-} ]] || { echo "$1"; return 1; }
    [[ $1 =~ ^(${STEPS:-.*})$ ]]
}

# run_step NAME COMMAND…: runs the command, and reports its result and its duration.
run_step() {
    local name="$1" start=$SECONDS cpu_start result=passed
    steps_run=$((${steps_run:-0} + 1))
    cpu_start=$(cpu_seconds)
    shift
    printf '\n== %s: %s\n' "$name" "$*"
    if "$@"; then
        printf '== %s: ok, %d s, %d s of CPU time\n' "$name" $((SECONDS - start)) $(($(cpu_seconds) - cpu_start))
    else
        printf '== %s: FAILED after %d s\n' "$name" $((SECONDS - start))
        result=failed
    fi
    [[ -z ${RECORDED_COMMIT:-} ]] || .ci/validation add "$RECORDED_COMMIT" "$name" $result $((SECONDS - start)) || exit
    [[ $result == passed ]]
}

# step NAME COMMAND…: runs a check. A failure ends the script, unless the steps are recorded.
step() {
    is_selected "$1" || return 0
    if [[ -z ${RECORDED_COMMIT:-} ]]; then
        run_step "$@" || exit
    elif .ci/validation passed "$1"; then
        printf '\n== %s: passed earlier\n' "$1"
        steps_run=$((${steps_run:-0} + 1))
    else
        run_step "$@" || failed_steps+=("$1")
    fi
}

# prerequisite NAME COMMAND…: builds or installs something for later steps, so it runs even if it has passed earlier.
prerequisite() {
    is_selected "$1" || return 0
    run_step "$@" || exit
}

# Prints the verdict. A selection may match nothing in one script, because .ci/full passes it on to .ci/run.
report_steps() {
    [[ -z ${LIST_STEPS:-} ]] || return 0
    [[ -z ${RECORDED_COMMIT:-} ]] || printf '\n== %s\n' "$(.ci/validation summary)"
    if ((${#failed_steps[@]})); then
        printf '\n== FAILED: %s\n' "${failed_steps[*]}"
        return 1
    elif [[ -z ${steps_run:-} ]]; then
        printf '\n== no step of %s matches STEPS=%s\n' "$0" "$STEPS"
    else
        printf '\n== all%s passed in %d s\n' "${STEPS:+ $steps_run selected steps}" "$SECONDS"
    fi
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

# suite ARGUMENT…: runs Python suites, and shows the counts and measurements that they print.
suite() {
    cluster-tests/pytest --quiet --capture no "$@"
}

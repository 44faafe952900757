# shellcheck shell=bash
# Helpers for .ci/run and .ci/full. Source this from bash.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
PATH+=:/usr/sbin:/sbin
export CARGO_TERM_COLOR="${CARGO_TERM_COLOR:-never}"
# shellcheck disable=SC2034 # The scripts that source this file use it.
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
    steps_run=$((${steps_run:-0} + 1))
    cpu_start=$(cpu_seconds)
    shift
    printf '\n== %s: %s\n' "$name" "$*"
    if ! "$@"; then
        printf '== %s: FAILED after %d s\n' "$name" $((SECONDS - start))
        exit 1
    fi
    printf '== %s: ok, %d s, %d s of CPU time\n' "$name" $((SECONDS - start)) $(($(cpu_seconds) - cpu_start))
}

# Prints the verdict. A selection may match nothing in one script, because .ci/full passes it on to .ci/run.
report_steps() {
    if [[ -z ${steps_run:-} ]]; then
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

#!/bin/sh
# The image's entry point. It has the name and the conventions of the one in the images of Redis and Valkey.
set -eu

case ${1:-} in
-* | *.conf | '') set -- redis-server "$@" ;;
esac
case $1 in
# Valkey's image appends these flags, which may contain a password.
redis-server | valkey-server)
    set -f
    # shellcheck disable=SC2086
    set -- "$@" ${VALKEY_EXTRA_FLAGS:-}
    ;;
esac
exec "$@"

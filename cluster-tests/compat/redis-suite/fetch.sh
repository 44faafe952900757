#!/usr/bin/env bash
# Puts the source of Redis 7.0 (BSD licence), as Debian 12 has it, into DIR/redis. Needs dpkg-source.
#
#   fetch.sh DIR
set -euo pipefail

dir=${1:?dir}
keyring=/usr/share/keyrings/debian-archive-keyring.gpg
mkdir -p "$dir/lists/partial" "$dir/cache/archives/partial"
printf 'deb-src [signed-by=%s] http://deb.debian.org/debian bookworm main\n' "$keyring" >"$dir/sources.list"
# Use private package lists: the system's may lack source entries, and must not be modified.
options=(-o "Dir::Etc::SourceList=$dir/sources.list" -o Dir::Etc::SourceParts=/dev/null
    -o "Dir::State::Lists=$dir/lists" -o "Dir::Cache=$dir/cache")
apt-get "${options[@]}" -qq update
cd "$dir"
apt-get "${options[@]}" -qq source redis
mv redis-7.*/ redis

#!/usr/bin/env bash
# Downloads a Debian source package, and unpacks it as the new directory DIR.
#
#   debian-source.sh RELEASE PACKAGE DIR [--upstream]
#
# --upstream omits Debian's patches, which need dpkg-source.
set -euo pipefail

release=${1:?release} package=${2:?package} dir=$(realpath -m "${3:?dir}")
keyring=/usr/share/keyrings/debian-archive-keyring.gpg
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
mkdir -p lists/partial cache/archives/partial
printf 'deb-src [signed-by=%s] http://deb.debian.org/debian %s main\n' "$keyring" "$release" >sources.list
# Use private package lists: the system's may lack source entries, and must not be modified.
options=(-qq -o "Dir::Etc::SourceList=$work/sources.list" -o Dir::Etc::SourceParts=/dev/null
    -o "Dir::State::Lists=$work/lists" -o "Dir::Cache=$work/cache" -o Acquire::Retries=3)
apt-get "${options[@]}" update
if [[ ${4:-} == --upstream ]]; then
    apt-get "${options[@]}" source --tar-only "$package"
    tar -xf "$package"_*.orig.tar.*
else
    apt-get "${options[@]}" source "$package"
fi
mv "$package"-*/ "$dir"

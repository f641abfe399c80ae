#!/bin/sh
# Checks that a tag names the version of the sources, and that the changelog is ready for it.
# Usage, in the repository's root: check_tag.sh TAG
set -eu

fail() {
    echo "$1" >&2
    exit 1
}

tag=${1:-}
for file in Cargo.toml pyproject.toml; do
    version=$(sed -n 's/^version = "\(.*\)"/\1/p' "$file")
    [ "$tag" = "v$version" ] || fail "the tag is '$tag', but $file has version $version; raise the version, or use TAG=v$version"
done

heading=$(grep -m 1 '^## ' CHANGELOG.md)
case $heading in
"## $version - "????-??-??) ;;
*) fail "CHANGELOG.md starts with '$heading'; change that to '## $version - YYYY-MM-DD'" ;;
esac

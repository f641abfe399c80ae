#!/bin/sh
# Installs the header, libraries, build files, manual and examples in the standard locations for other languages.
# Usage: lay_out.sh PLACE SHARED_LIBRARY [STATIC_LIBRARY]
#
# PLACE is a prefix such as /usr/local. The build files use relative paths, so PLACE can be moved.
set -eu

place=$1 shared=$2 static=${3:-}
top=$(cd "$(dirname "$0")/.." && pwd)
abi=$(sed -n 's/^#define RAFTIFY_ABI_VERSION //p' "$top/include/raftify.h")
version=$(sed -n 's/^version = "\(.*\)"/\1/p' "$top/Cargo.toml")
manual=$place/share/doc/raftify

mkdir -p "$place/include" "$place/lib/pkgconfig" "$place/lib/cmake/raftify" "$manual"
install -m 644 "$top/include/raftify.h" "$top/include/raftify.hpp" "$place/include"

# The manual and examples keep their relative layout from the source tree, so that their links work. Files that were
# built or written next to them are left in place. Earlier releases installed the pages in other folders.
rm -rf "$manual"/*.md "$manual/raftify.proto" "$manual/docs"
kinds='md|proto|png|svg|c|cpp|go|mod|sum|java|js|json|npmrc|py|sh|html|toml'
(cd "$top" && find README.md CHANGELOG.md LICENSE-* docs examples -name node_modules -prune -o -type f -print) |
    grep -E "^LICENSE-|/Makefile$|\.($kinds)$" | while read -r file; do
    mkdir -p "$manual/$(dirname "$file")"
    install -m 644 "$top/$file" "$manual/$file"
done
ln -sfn ../../../include "$manual/include"

# A program finds the library by its ABI number, whichever versions are installed later. Programs linked against the
# first release look for number 0, which is the same ABI.
case $shared in
*.dylib) name=libraftify_capi.dylib by_abi=libraftify_capi.$abi.dylib first=libraftify_capi.0.dylib ;;
*) name=libraftify_capi.so by_abi=libraftify_capi.so.$abi first=libraftify_capi.so.0 ;;
esac
install -m 755 "$shared" "$place/lib/$by_abi"
ln -sf "$by_abi" "$place/lib/$name"
ln -sf "$by_abi" "$place/lib/$first"
rm -f "$place/lib/libraftify_capi.a" "$place/lib/pkgconfig/raftify-static.pc"
if [ -n "$static" ]; then
    install -m 644 "$static" "$place/lib/libraftify_capi.a"
fi

# The library's own dependencies. The compiler adds its own libraries, including the right ones for -static.
private='-pthread -ldl -lm'
describe() { # name, linker flags, extra lines
    cat <<END
prefix=\${pcfiledir}/../..
libdir=\${prefix}/lib

Name: $1
Description: An embeddable Raft cluster
Version: $version
Cflags: -I\${prefix}/include
Libs: $2
END
}
{
    describe raftify "-L\${libdir} -lraftify_capi"
    echo "Libs.private: $private"
} >"$place/lib/pkgconfig/raftify.pc"
[ -z "$static" ] || describe raftify-static "-L\${libdir} -l:libraftify_capi.a $private" >"$place/lib/pkgconfig/raftify-static.pc"

sed -e "s/@LIBRARY@/$by_abi/g" "$top/packaging/raftify-config.cmake" >"$place/lib/cmake/raftify/raftify-config.cmake"
sed -e "s/@VERSION@/$version/g" "$top/packaging/raftify-config-version.cmake" >"$place/lib/cmake/raftify/raftify-config-version.cmake"

# Builds ./kv against the library installed by `make install`:
#   make
# For a non-standard install prefix, set PKG_CONFIG_PATH=PREFIX/lib/pkgconfig. OUT is the output directory.

GO ?= go
PKG_CONFIG ?= pkg-config
OUT ?= .

.PHONY: all clean

all:
	eval "libdir=$$($(PKG_CONFIG) --variable=libdir raftify)"; \
	CGO_LDFLAGS="'-Wl,-rpath,$$libdir' $(CGO_LDFLAGS)" $(GO) build -o $(OUT)/kv .

clean:
	rm -f $(OUT)/kv

# Builds the example against the library installed by `make install`:
#   make              kv
#   make kv-static    kv-static, with the library linked statically
# For a non-standard install prefix, set PKG_CONFIG_PATH=PREFIX/lib/pkgconfig. OUT is the output directory.

CC ?= cc
PKG_CONFIG ?= pkg-config
OUT ?= .

CFLAGS ?= -O2 -g
ALL_CFLAGS = -std=c23 -Wall -Wextra -Wpedantic -Werror -pthread $(CFLAGS)

.PHONY: all kv kv-static clean

all: kv

# `eval "set -- ..."` parses the escapes in pkg-config's output, so that paths may contain spaces.
kv:
	eval "set -- $$($(PKG_CONFIG) --cflags --libs raftify) -Wl,-rpath,$$($(PKG_CONFIG) --variable=libdir raftify)"; \
	$(CC) $(ALL_CFLAGS) -o $(OUT)/kv kv.c "$$@" $(LDFLAGS)

kv-static:
	eval "set -- $$($(PKG_CONFIG) --cflags --libs raftify-static)"; \
	$(CC) $(ALL_CFLAGS) -o $(OUT)/kv-static kv.c "$$@" $(LDFLAGS)

clean:
	rm -f $(OUT)/kv $(OUT)/kv-static

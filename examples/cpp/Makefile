# Builds the example against the library installed by `make install`:
#   make              kv
# For a non-standard install prefix, set PKG_CONFIG_PATH=PREFIX/lib/pkgconfig. OUT is the output directory.

PKG_CONFIG ?= pkg-config
OUT ?= .

CXXFLAGS ?= -O2 -g
ALL_CXXFLAGS = -std=c++23 -Wall -Wextra -Wpedantic -Werror -pthread $(CXXFLAGS)

.PHONY: all kv clean

all: kv

# `eval "set -- ..."` parses the escapes in pkg-config's output, so that paths may contain spaces.
kv:
	eval "set -- $$($(PKG_CONFIG) --cflags --libs raftify) -Wl,-rpath,$$($(PKG_CONFIG) --variable=libdir raftify)"; \
	$(CXX) $(ALL_CXXFLAGS) -o $(OUT)/kv kv.cpp "$$@" $(LDFLAGS)

clean:
	rm -f $(OUT)/kv

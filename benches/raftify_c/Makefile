# Builds the C bench programs with the library inside. TARGET says where cargo builds.

CC ?= cc
CARGO ?= cargo
TARGET ?= $(if $(CARGO_TARGET_DIR),$(CARGO_TARGET_DIR),../../target)

CFLAGS = -std=c23 -Wall -Wextra -Wpedantic -Werror -pthread -I../../include -O2 -g
OUT = $(TARGET)/release

# For `c-tls`: a CA, and one certificate for all nodes.
TLS = ../out/tls
KEY = -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes

.PHONY: all library certificates

all: $(OUT)/bench_c_node $(OUT)/bench_c_many $(OUT)/bench_c_bridge

library:
	@mkdir -p $(OUT)
	@echo "building the library (a minute or two the first time)" >&2
	@$(CARGO) rustc --manifest-path ../../capi/Cargo.toml --lib --release --locked --target-dir $(TARGET) \
	    --crate-type staticlib -- --print native-static-libs >$(OUT)/bench_c_build.log 2>&1 || { cat $(OUT)/bench_c_build.log >&2; exit 1; }
	@sed -n 's/^note: native-static-libs: //p' $(OUT)/bench_c_build.log > $(OUT)/bench_c_libs
	@test -s $(OUT)/bench_c_libs

$(OUT)/bench_c_node: node.c load.c load.h map.c map.h common.c common.h ../../include/raftify.h library
	$(CC) $(CFLAGS) -o $@ node.c load.c map.c common.c $(OUT)/libraftify_capi.a $$(cat $(OUT)/bench_c_libs)

$(OUT)/bench_c_many: many.c common.c common.h ../../include/raftify.h library
	$(CC) $(CFLAGS) -o $@ many.c common.c $(OUT)/libraftify_capi.a $$(cat $(OUT)/bench_c_libs)

$(OUT)/bench_c_bridge: bridge.c common.c common.h ../../include/raftify.h library
	$(CC) $(CFLAGS) -o $@ bridge.c common.c $(OUT)/libraftify_capi.a $$(cat $(OUT)/bench_c_libs)

certificates: $(TLS)/node.pem

$(TLS)/node.pem:
	@mkdir -p $(TLS)
	@openssl req -x509 $(KEY) -days 3650 -subj /CN=bench -keyout $(TLS)/ca-key.pem -out $(TLS)/ca.pem 2>$(TLS)/log
	@openssl req -new $(KEY) -subj /CN=node -addext subjectAltName=IP:127.0.0.1 -keyout $(TLS)/node-key.pem -out $(TLS)/node.csr 2>>$(TLS)/log
	@openssl x509 -req -in $(TLS)/node.csr -CA $(TLS)/ca.pem -CAkey $(TLS)/ca-key.pem -days 3650 -copy_extensions copyall -out $@ 2>>$(TLS)/log

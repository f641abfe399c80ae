# The Rust steps of `make lint` and `make test-rust`. All use the same flags (RUST), because their dependencies would
# otherwise have different features and be recompiled.

.PHONY: rust-fmt rust-lint rust-build rust-unit rust-test sim

# $(call if_installed,COMMAND,COMPONENT) skips the rest of the recipe's line if rustup's component is missing, except in CI.
if_installed = $(if $(filter true,$(CI)),,cargo $(1) --version >/dev/null 2>&1 || { echo "$@: skipped; it needs: rustup component add $(2)"; exit; };)

rust-fmt: $(TOOLS) ## step: check the formatting of the Rust code
	@$(call if_installed,fmt,rustfmt) cargo fmt --all --check

# Clippy versions differ in their warnings, so warnings are errors only with this version. Other targets must not start
# rustc for this: `make sanitize` runs `make install` with the sanitizer preloaded, which makes rustc hang.
CLIPPY := 1.100.1
DENY = $(if $(findstring $(CLIPPY),$(shell rustc --version 2>/dev/null)),-D warnings)

rust-lint: $(TOOLS) ## step: run clippy with warnings as errors
	@$(call if_installed,clippy,clippy) cargo clippy $(RUST) --all-targets -- $(DENY)

# The known bugs are compiled in but disabled by default, so one build serves all tests.
RUST := --workspace --locked --features raftify-sim/known-bugs
# Only the simulator runs long enough to be worth optimising.
RUST_SIM := $(RUST) --config profile.dev.opt-level=1 --test sim

# The seed of the simulator, the property tests and the model checker. Only `deep-seeds` and `soak` change it.
SEED ?= 1
export PROPTEST_RNG_SEED = $(SEED)
export SCHEDULES_SEED = $(SEED)
# The modules whose unit tests open sockets or start nodes.
WITH_NODES := node:: client transport::
# As in the Python tests, the gate crashes only the default log engine. `deep-slow` runs these.
LMDB_CRASHES := log::crash_tests::lmdb
# The tests of the log mostly wait for the disk, so there are more threads than the two cores of CI.
UNIT_THREADS ?= 4
# The integration tests, apart from the simulator.
RUST_TESTS := $(addprefix --test ,abi cluster fork header signals upstream)
# `sim` and `known-bugs` run these two tests.
SEARCHES := --skip seeds_keep_every_promise --skip every_known_bug_is_found

rust-build: $(TOOLS) ## step: compile all Rust tests without running them
	cargo test $(RUST) --no-run --lib $(RUST_TESTS)
	cargo test $(RUST_SIM) --no-run

rust-unit: $(TOOLS) ## step: run the unit tests, the model checker and the simulator's scenarios
	cargo test $(RUST) --no-fail-fast --lib -- --quiet --test-threads $(UNIT_THREADS) $(WITH_NODES:%=--skip %) --skip $(LMDB_CRASHES)
	cargo test $(RUST_SIM) --no-fail-fast -- --quiet $(SEARCHES)

rust-test: $(TOOLS) ## step: run the Rust tests of real nodes and of the C ABI, and check that the header is current
	cargo test $(RUST) --no-fail-fast --lib -- --quiet $(WITH_NODES)
	cargo test $(RUST) --no-fail-fast $(RUST_TESTS) -- --quiet

SIM := cargo test $(RUST_SIM) -- seeds_keep_every_promise --nocapture

# `deep-slow` and `deep-seeds` run more.
SIM_SEEDS ?= 100
LONG_SEEDS ?= 8

sim: $(TOOLS) ## step: run the simulator from SEED: SIM_SEEDS runs of a few seconds in any cluster, LONG_SEEDS of a minute with 3 to 5 nodes
	RAFTIFY_SIM_BASE=$(SEED) RAFTIFY_SIM_SEEDS=$(SIM_SEEDS) $(SIM)
	RAFTIFY_SIM_BASE=$(SEED) RAFTIFY_SIM_SEEDS=$(LONG_SEEDS) RAFTIFY_SIM_SECONDS=60 $(SIM)

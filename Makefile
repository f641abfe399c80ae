# A fresh clone needs two commands: `make setup`, `make test`. They need Rust, a C compiler, make and Python 3.10 or newer.
#
# Everything is compiled in one target directory: once in the dev profile (cargo test), once in the release profile, by the wheel; the
# tests of the C example and of the package build on what that left in target/release. All Rust tests are built alike (RUST), or their
# dependencies would have other features and be compiled again.
#
# The gate takes minutes, not hours: what is looked for at random, and what is the same for many commits, goes by turns (RAFTIFY_TURN).

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

PYTHON ?= python3
VENV ?= .venv
BIN := $(abspath $(VENV))/bin
export CARGO_TARGET_DIR ?= $(CURDIR)/target
# The raft crate generates its messages with protoc; setup installs one. One of your own in the environment wins.
export PROTOC ?= $(BIN)/protoc

TOOLS := $(VENV)/.tools
INSTALLED := $(VENV)/.installed
RELEASE_LIB := $(CARGO_TARGET_DIR)/release
SOURCES := $(shell find engine capi interop include raftify_ffi -type f \
	-not -name '*.pyc' -not -name '*.so' -not -name '_native.py' 2>/dev/null) \
	$(wildcard Cargo.toml Cargo.lock pyproject.toml setup.py MANIFEST.in)

.PHONY: help setup tools lock install demo test test-deep bench bench-stress bench-scale bench-kit bench-parts plots clean rust-fmt rust-lint rust-test sim known-bugs soak fuzz memcheck header wheel symbols py-lint py-types py-test

help: ## this list
	@grep -hE '^[a-z-]+:.*## ' Makefile | sed -E 's/^([a-z-]+):.*## /\1\t/' | expand -t 12

setup: $(INSTALLED) ## create .venv, build the package and install it with everything the tests use
	@echo "ready: make demo, make test, or . $(VENV)/bin/activate"

PREFIX ?= /usr/local
SHARED_LIB ?= "$$($(BIN)/python -I -c 'import raftify_ffi._ffi.library as it; print(it.library_path())')"
# The static library, for systems with the linker of GNU. Without it: make install STATIC=no
STATIC ?= $(if $(filter Linux,$(shell uname)),yes,no)
STATIC_LIB ?= $(CARGO_TARGET_DIR)/static/libraftify_capi.a
PROFILE ?= release

.PHONY: static
static: $(STATIC_LIB) ## the library for programs that are to have it inside (some minutes)

$(STATIC_LIB): $(TOOLS) $(SOURCES)
	cargo rustc --package raftify-capi --locked --lib $(if $(filter release,$(PROFILE)),--release) --crate-type staticlib -- $(RUSTCFLAGS)
	@mkdir -p $(@D)
	packaging/own_symbols.sh $(CARGO_TARGET_DIR)/$(PROFILE)/libraftify_capi.a $@

install: $(INSTALLED) $(if $(filter yes,$(STATIC)),$(STATIC_LIB)) ## libraries, headers and manual for other languages, under PREFIX (or /usr/local)
	packaging/lay_out.sh "$(DESTDIR)$(PREFIX)" $(SHARED_LIB) $(if $(filter yes,$(STATIC)),$(STATIC_LIB))
	@: 'the system keeps a list of the libraries in its own directories'; \
	if [ -z "$(DESTDIR)" ] && [ "$$(id -u)" = 0 ] && ldconfig -NXv 2>/dev/null | grep "^$(PREFIX)/lib:" >/dev/null; then ldconfig; fi

# The systems for which packages are made, by their names in Rust.
DIST ?= $(foreach libc,gnu musl,$(shell uname -m)-unknown-linux-$(libc))

.PHONY: dist
dist: $(INSTALLED) ## wheels for a package index, and archives for other languages, in dist/release: for older systems than this one, and for musl
	@$(BIN)/pip install --quiet --disable-pip-version-check --require-hashes --requirement packaging/requirements.txt
	packaging/dist.sh $(BIN)/python dist/raftify_ffi-*.whl dist/release $(DIST)

demo: $(INSTALLED) ## three processes on a web page, with buttons that kill them; Ctrl-C ends it
	@$(BIN)/raftify_cli demo

test: ## everything CI runs; says how long each part took, and writes the commit that passed to target/gate-passed
	@MAKE=$(MAKE) .ci/gate

test-deep: export RAFTIFY_TURN = all
test-deep: ## the same without turns, and what seldom changes: every known bug and mistake, all under valgrind, long simulations, upstream's crate (some hours)
	@$(MAKE) --no-print-directory test LONG_SEEDS=2000
	@$(MAKE) --no-print-directory test-upstream
	@$(MAKE) --no-print-directory test-older
	@$(MAKE) --no-print-directory test-raftify-py
	@$(MAKE) --no-print-directory sanitize
	@$(MAKE) --no-print-directory test-dist
	cargo check --manifest-path fuzz/Cargo.toml --locked

bench: $(INSTALLED) ## proposals per second beside other libraries, which it builds, in windows that take turns
	@BENCH_PYTHON="$${BENCH_PYTHON:-$(BIN)/python}" $(BIN)/python benches/run.py $(BENCH)

bench-stress: $(INSTALLED) ## latency, failover, catching up, starting, idling under stress, beside their goals (BENCH="--full": the long forms)
	@PYTHONPATH=benches BENCH_PYTHON="$${BENCH_PYTHON:-$(BIN)/python}" $(BIN)/python -m stress $(BENCH)

bench-scale: $(INSTALLED) ## speed by nodes, by size of a command, by how many are in flight
	@BENCH_PYTHON="$${BENCH_PYTHON:-$(BIN)/python}" $(BIN)/python benches/scale.py $(BENCH)

bench-kit: $(INSTALLED) ## locks, queues, dicts and rows that programs share, beside etcd and Redis
	@PYTHONPATH=benches BENCH_PYTHON="$${BENCH_PYTHON:-$(BIN)/python}" $(BIN)/python -m kit $(BENCH)

bench-parts: $(INSTALLED) ## the core alone, without disk and network; the log engines alone; the bridge alone, in C and in Python
	@cargo build --quiet --release --locked --package raftify-engine --example bench_core --example bench_log
	@mkdir -p benches/out
	@$(RELEASE_LIB)/examples/bench_core | tee benches/out/core.jsonl
	@$(RELEASE_LIB)/examples/bench_log --dir benches/out $(BENCH)
	@BENCH_PYTHON="$${BENCH_PYTHON:-$(BIN)/python}" $(BIN)/python benches/bridge.py $(BENCH)

plots: $(TOOLS) ## curves of what bench-scale and bench-stress measured, in docs/reference/plots
	@$(BIN)/pip install --quiet --disable-pip-version-check --requirement benches/requirements.txt
	@$(BIN)/python benches/plots.py $(BENCH)

clean: ## remove what the other commands made
	rm -rf $(VENV) target build dist benches/out *.egg-info .mypy_cache .ruff_cache .pytest_cache .hypothesis
	find raftify_ffi tests examples benches -name __pycache__ -type d -prune -exec rm -rf {} +

tools: $(TOOLS)

OLDEST_PYTHON := 3.10
NEWEST_PYTHON := 3.14
UV ?= $(BIN)/uv
UPGRADE ?= --upgrade
COMPILE = $(UV) pip compile --quiet --python-version $(OLDEST_PYTHON) --no-annotate --custom-compile-command "make lock"
RESOLVE = $(COMPILE) --extra example --extra testing --extra tls --extra toml pyproject.toml

# The lowest versions apply to what pyproject.toml declares. The test tools are the newest that work with those.
lock: $(TOOLS) ## lock the dependencies of the tests and of the documentation site, with hashes (UPGRADE= keeps the current versions)
	@command -v $(UV) >/dev/null || $(BIN)/pip install --quiet --disable-pip-version-check uv
	$(RESOLVE) tests/requirements.in $(UPGRADE) --universal --generate-hashes --output-file tests/requirements.txt
	$(RESOLVE) --resolution lowest-direct --no-deps | $(RESOLVE) tests/requirements.in --constraints - \
		$(UPGRADE) --generate-hashes --output-file tests/requirements-lowest.txt
	$(COMPILE) packaging/site/requirements.in $(UPGRADE) --universal --generate-hashes --output-file packaging/site/requirements.txt

# $(call install_locked,BIN,FILE). pip is upgraded first: the one bundled with Python 3.10 or 3.11 takes three times as long.
install_locked = sed -n '/^pip==/,/[^\\]$$/p' $(2) >$(1)/../pip.txt; \
	for file in $(1)/../pip.txt $(2); do $(1)/pip install --quiet --disable-pip-version-check --require-hashes --requirement $$file; done

$(TOOLS): tests/requirements.txt
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 10) and "Python 3.10 or newer is needed; name one: make setup PYTHON=python3.12")'
	@command -v cargo >/dev/null || { echo "Rust is needed: install it from https://rustup.rs"; exit 1; }
	@command -v cc >/dev/null || { echo "a C compiler is needed: apt-get install build-essential"; exit 1; }
	@echo "creating $(VENV)"
	@$(PYTHON) -m venv $(VENV)
	@$(call install_locked,$(BIN),tests/requirements.txt)
	@touch $@

$(INSTALLED): $(TOOLS) $(SOURCES)
	@echo "building the library and the wheel (some minutes the first time)"
	@rm -rf dist
	@$(BIN)/pip wheel --quiet --disable-pip-version-check --no-build-isolation --no-deps --wheel-dir dist .
	@echo "installing dist/$$(cd dist && ls *.whl) in $(VENV)"
	@$(BIN)/pip install --quiet --disable-pip-version-check --force-reinstall --no-deps dist/raftify_ffi-*.whl
	@touch $@

# ---- the parts of `make test`; each may be run alone

rust-fmt: $(TOOLS) ## formatting of the Rust code
	cargo fmt --all --check

# Another clippy finds other things: only this one's are errors.
CLIPPY := 1.95.0
DENY := $(if $(findstring $(CLIPPY),$(shell rustc --version 2>/dev/null)),-D warnings)

# With one world of the border's checker, since all are the same sources.
rust-lint: $(TOOLS) ## clippy, warnings are errors
	RAFTIFY_TURN=0/100 cargo clippy $(RUST) --all-targets -- $(DENY)

# With the known bugs in, none of which is on by itself: so there is one build for all tests.
RUST := --workspace --locked --features raftify-engine/known-bugs
# The engine's unit tests are quick, and take minutes to optimise; the simulator is not, and is worth it.
PLAIN := --config 'profile.dev.package.raftify-engine.opt-level=0' --config 'profile.dev.package.raftify-core.opt-level=0'

.PHONY: rust-build
rust-build: $(TOOLS) ## compile all Rust tests without running them
	cargo test $(RUST) --no-run --test '*'
	cargo test $(RUST) --no-run --lib $(PLAIN)

rust-test: $(TOOLS) ## unit tests, simulation, the border's threads, C ABI, freshness of the header (dev profile)
	cargo test $(RUST) --no-fail-fast --lib $(PLAIN)
	cargo test $(RUST) --no-fail-fast --test '*' -- --skip seeds_keep_every_promise --skip every_known_bug_is_found

# Seeds that nobody ran before, for every commit, and the same ones whenever that commit is tested again; and whose turn it is.
COMMIT := $(shell printf %d 0x$$(git rev-parse HEAD 2>/dev/null | cut -c 1-7))
SIM_BASE ?= $(COMMIT)
LONG_SEEDS ?= 60
export RAFTIFY_TURN ?= $(shell echo $$(($(COMMIT) % 4)))/4
# This turn's word from a list of four, or the whole list with RAFTIFY_TURN=all.
this_turn = $(if $(findstring /,$(RAFTIFY_TURN)),$(word $(shell echo $$(($(subst /,%,$(RAFTIFY_TURN)) + 1))),$(1)),$(1))

SIM := cargo test $(RUST) --test sim -- seeds_keep_every_promise --nocapture

sim: $(TOOLS) ## the simulator, seeds by the commit (or SIM_BASE=time): 1,000 of a few seconds in any cluster, LONG_SEEDS of a minute in 3 to 5 nodes
	RAFTIFY_SIM_BASE=$(SIM_BASE) RAFTIFY_SIM_SEEDS=1000 $(SIM)
	RAFTIFY_SIM_BASE=$(SIM_BASE) RAFTIFY_SIM_SEEDS=$(LONG_SEEDS) RAFTIFY_SIM_SECONDS=60 $(SIM)

known-bugs: $(TOOLS) ## known bugs are put back, and the simulator finds each of them (RAFTIFY_TURN=all: not only those whose turn it is)
	cargo test $(RUST) --test known_bugs -- every_known_bug_is_found --nocapture

soak: $(TOOLS) ## the simulator, for HOURS (or 1) on all cores, or until a seed fails; leaves its shrunk script
	RAFTIFY_SIM_BASE=time RAFTIFY_SIM_HOURS=$(or $(HOURS),1) $(SIM)

TARGETS ?= $(patsubst fuzz/fuzz_targets/%.rs,%,$(wildcard fuzz/fuzz_targets/*.rs))
fuzz: $(TOOLS) ## strange input at every decoder, or at those of TARGETS, for MINUTES (or 1) each (fuzz/README.md)
	@cargo fuzz --version >/dev/null 2>&1 || { echo "cargo-fuzz is needed: cargo install cargo-fuzz --locked"; exit 1; }
	cargo fuzz build -s none
	@: 'logs and snapshots are written for each input: in memory, where there is a place for that'; \
	if [ -d /dev/shm ]; then export TMPDIR=/dev/shm; fi; \
	broken=; \
	for target in $(TARGETS); do \
		echo "fuzz: $$target"; mkdir -p fuzz/corpus/$$target fuzz/artifacts/$$target; \
		$(CARGO_TARGET_DIR)/$$(rustc -vV | sed -n 's/^host: //p')/release/$$target -max_total_time=$$((60 * $(or $(MINUTES),1))) \
			-timeout=30 -print_final_stats=1 -artifact_prefix=fuzz/artifacts/$$target/ fuzz/corpus/$$target || broken="$$broken $$target"; \
	done; \
	[ -z "$$broken" ] || { echo "fuzz: broken promises:$$broken; what broke them lies in fuzz/artifacts"; exit 1; }

# The C ABI's test programs, one each turn.
CAPI_TESTS := arguments client node fork
MEMCHECKED = $(call this_turn,$(CAPI_TESTS))
# Cargo runs test programs by the runner that this variable of their platform names.
RUNNER = CARGO_TARGET_$(shell rustc -vV | sed -n 's/^host: //p' | tr 'a-z-' 'A-Z_')_RUNNER

memcheck: export RAFTIFY_TEST_TICK = 0.2
memcheck: $(TOOLS) ## the C ABI's tests under valgrind (left out where there is none; RAFTIFY_TURN=all: not only those whose turn it is)
	@if command -v valgrind >/dev/null; then \
		export $(RUNNER)=$(CURDIR)/capi/tests/memcheck.sh; \
		$(if $(filter arguments,$(MEMCHECKED)),cargo test $(RUST) --lib $(PLAIN);) \
		cargo test $(RUST) $(MEMCHECKED:%=--test %); \
	elif [ "$(CI)" = true ]; then echo "memcheck: valgrind is not installed, and CI=true does not allow skipping it" >&2; exit 1; \
	else echo "memcheck: skipped, valgrind is not installed"; fi

.PHONY: sanitize
sanitize: $(INSTALLED) ## the library, and programs in C, C++ and Python that use it, under AddressSanitizer
	capi/tests/sanitize.sh $(BIN)/python

.PHONY: test-dist
test-dist: dist ## what `make dist` makes, used as its users do
	$(BIN)/pytest tests/release/test_dist.py

# What upstream brings along is compiled for this alone, in a target directory of its own.
.PHONY: test-upstream
test-upstream: UPSTREAM := $(CARGO_TARGET_DIR)/upstream
test-upstream: $(TOOLS) ## the crate raftify 0.1.x itself writes tests/data/upstream anew; interop's tests read that, and run beside its nodes
	cargo fmt --manifest-path interop/upstream/Cargo.toml --check
	cargo clippy --manifest-path interop/upstream/Cargo.toml --locked --target-dir $(UPSTREAM) -- $(DENY)
	cargo build --manifest-path interop/upstream/Cargo.toml --locked --target-dir $(UPSTREAM)
	$(UPSTREAM)/debug/raftify-upstream write tests/data/upstream
	RAFTIFY_UPSTREAM=$(UPSTREAM)/debug/raftify-upstream cargo test $(RUST) --test upstream -- --include-ignored

# The releases whose nodes and clients work together with today's. Each is built once, and they share compiled dependencies:
# cargo takes them for the same crates, and rebuilds those only because tar -m dates their sources now.
OLDER := 6caa62d 5ebaf16
$(CARGO_TARGET_DIR)/older/%/.built: | $(TOOLS)
	rm -rf $(@D)
	mkdir -p $(@D)
	git archive $* | tar -xm -C $(@D)
	cargo build --manifest-path $(@D)/Cargo.toml --locked --package raftify-capi --target-dir $(dir $(@D))target
	cp $(dir $(@D))target/debug/libraftify_capi.[sd][oy]* $(@D)/raftify_ffi
	$(BIN)/python $(@D)/raftify_ffi/_build_ffi.py
	@touch $@

.PHONY: test-older
test-older: $(INSTALLED) $(OLDER:%=$(CARGO_TARGET_DIR)/older/%/.built) ## rolling upgrades from earlier releases, which are built from the history
	RAFTIFY_OLDER=$(CARGO_TARGET_DIR)/older $(BIN)/pytest tests/compat/test_older_release.py

.PHONY: test-raftify-py
test-raftify-py: $(INSTALLED) ## client programs of raftify-py 0.1.67, which is compiled for this, with today's nodes
	BENCH_PYTHON=$(BIN)/python $(MAKE) -C benches/peers raftify-py
	$(BIN)/pytest tests/compat/test_raftify_py_clients.py

header: $(TOOLS) ## write include/raftify.h anew after a change to the C ABI (rust-test fails while it is stale)
	RAFTIFY_WRITE_HEADER=1 cargo test --package raftify-capi --locked --test header

wheel: $(INSTALLED) ## build and install the wheel; import it from elsewhere than the source tree
	cd / && $(BIN)/python -c 'import raftify_ffi; print("wheel: imports", raftify_ffi.__file__)'
	$(BIN)/raftify_cli version

symbols: $(INSTALLED) ## nothing of the code in Cargo.lock that must not ship is in the library
	interop/check_symbols.sh "$$($(BIN)/python -I -c 'import raftify_ffi._ffi.library as it; print(it.library_path())')" \
		$(wildcard $(RELEASE_LIB)/libraftify_capi.so)

py-lint: $(TOOLS) ## ruff
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .

py-types: $(INSTALLED) ## mypy --strict: the source, the wheel as a user sees it, and the examples against the wheel
	$(BIN)/mypy --strict
	cd $(VENV) && $(BIN)/mypy --strict -p raftify_ffi
	cd examples/python && $(BIN)/mypy --strict main.py
	cd examples/programs && $(BIN)/mypy --strict *.py

DOCS_ENV := $(VENV)/docs

$(DOCS_ENV)/.tools: packaging/site/requirements.txt
	@echo "creating $(@D)"
	@$(PYTHON) -m venv --clear $(@D)
	@$(call install_locked,$(@D)/bin,$<)
	@touch $@

# The CLI reference is generated from the installed package.
.PHONY: docs
docs: $(DOCS_ENV)/.tools $(INSTALLED) ## build the searchable documentation site in target/site; a broken link fails the build
	RAFTIFY_PYTHON=$(BIN)/python NO_MKDOCS_2_WARNING=1 $(DOCS_ENV)/bin/mkdocs build --strict
	@echo "to read it, run: $(PYTHON) -m http.server --bind 127.0.0.1 --directory target/site"

# The environments of the Python suite, one per turn:
#   default  .venv
#   newest   the newest supported Python
#   oldest   the oldest supported Python
#   lowest   the oldest supported Python, with the lowest dependency versions that pyproject.toml allows
TEST_ENVS := default newest oldest lowest
ENVS ?= $(VENV)/envs
env_dir = $(if $(filter default,$(1)),$(VENV),$(ENVS)/$(1))
env_python = $(if $(filter newest,$(1)),$(NEWEST_PYTHON),$(OLDEST_PYTHON))
# Outside CI, a turn whose Python is not installed uses the default environment.
or_default = $(if $(or $(filter default,$(1)),$(filter true,$(CI)),$(shell .ci/python $(call env_python,$(1)))),$(1),\
	$(info Using the default environment instead of $(1).)default)
TEST_ENV ?= $(sort $(foreach env,$(call this_turn,$(TEST_ENVS)),$(call or_default,$(env))))
# $(call each_env,TARGET) makes TARGET-ENV for each chosen environment.
each_env = for env in $(TEST_ENV); do \
	[[ " $(TEST_ENVS) " = *" $$env "* ]] || { echo "TEST_ENV=$$env is unknown; choose from: $(TEST_ENVS)" >&2; exit 1; }; \
	$(MAKE) --no-print-directory $(1)-$$env; done
PYTEST_ARGS ?= tests -n 6 --durations=30

$(ENVS)/%/.tools: tests/requirements.txt tests/requirements-lowest.txt
	@echo "creating $(@D)"
	@python=$$(.ci/python $(call env_python,$*)); "$$python" -m venv --clear $(@D)
	@$(call install_locked,$(@D)/bin,tests/requirements$(if $(filter lowest,$*),-lowest).txt)
	@touch $@

$(ENVS)/%/.installed: $(ENVS)/%/.tools $(INSTALLED)
	@$(@D)/bin/pip install --quiet --disable-pip-version-check --force-reinstall --no-deps dist/raftify_ffi-*.whl
	@touch $@

.PRECIOUS: $(ENVS)/%/.tools
.PHONY: py-env $(TEST_ENVS:%=py-env-%) $(TEST_ENVS:%=py-test-%)

py-env: ## create the environment for py-test, and collect the tests in it
	+@$(call each_env,py-env)

py-test: ## pytest against the installed wheel, in this turn's environment or in TEST_ENV (default, newest, oldest, lowest)
	+@$(call each_env,py-test)

.SECONDEXPANSION:
# Collecting caches the bytecode of the tests, which every pytest worker would otherwise compile for itself.
$(TEST_ENVS:%=py-env-%): py-env-%: $$(call env_dir,$$*)/.installed
	PYTHONDONTWRITEBYTECODE= $(<D)/bin/pytest tests --collect-only --quiet | tail -n 5

$(TEST_ENVS:%=py-test-%): py-test-%: $$(call env_dir,$$*)/.installed
	RAFTIFY_TEST_PROFILE=release $(<D)/bin/pytest $(PYTEST_ARGS)

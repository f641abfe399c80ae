# In a fresh clone, run `make setup` and then `make test`. They need Rust, a C compiler, make and Python 3.10 or
# newer.
#
# Everything is compiled in one target directory: in the dev profile (cargo test), and in the release
# profile (the wheel). The tests of the C example and of the package reuse the output in target/release. All Rust
# tests are built with the same flags (RUST). Otherwise their dependencies would have different features and be
# recompiled.
#
# The checks form three tiers: `check`, `test` and `test-deep`. A tier runs the same parts for every commit, and
# .ci/gate schedules them.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

PYTHON ?= python3
VENV ?= .venv
BIN := $(abspath $(VENV))/bin
export CARGO_TARGET_DIR ?= $(CURDIR)/target
# The raft crate generates its messages with protoc, which `make setup` installs. A protoc set in the environment
# takes precedence.
export PROTOC ?= $(BIN)/protoc

TOOLS := $(VENV)/.tools
INSTALLED := $(VENV)/.installed
RELEASE_LIB := $(CARGO_TARGET_DIR)/release
SOURCES := $(shell find engine capi interop sqlite include raftify_ffi -type f \
	-not -name '*.pyc' -not -name '*.so' -not -name '_native.py' 2>/dev/null) \
	$(wildcard .cargo/config.toml Cargo.toml Cargo.lock pyproject.toml setup.py MANIFEST.in)

.PHONY: help setup tools lock install demo check test test-deep bench bench-stress bench-scale bench-kit bench-parts plots clean rust-fmt rust-lint rust-unit rust-test sim known-bugs soak fuzz memcheck header wheel symbols py-lint py-types py-test

# A target is listed with the comment `## GROUP: what it does`.
# $(call list,GROUP,TITLE)
list = echo; echo "$(2)"; sed -nE 's/^([a-z-]+):.*\#\# $(1): /  \1\t/p' Makefile | expand -t 22

help:
	@$(call list,start,Start here)
	@$(call list,step,Steps of check and test)
	@$(call list,deep,Slow tests)
	@$(call list,bench,Benchmarks)
	@$(call list,package,Packaging)
	@$(call list,maintain,Maintenance)

setup: $(INSTALLED) ## start: create .venv, then build the package and install it with the test dependencies
	@echo "ready: make demo, make test, or . $(VENV)/bin/activate"

PREFIX ?= /usr/local
SHARED_LIB ?= "$$($(BIN)/python -I -c 'import raftify_ffi._ffi.library as it; print(it.library_path())')"
# The static library needs the GNU linker. To skip it: make install STATIC=no
STATIC ?= $(if $(filter Linux,$(shell uname)),yes,no)
STATIC_LIB ?= $(CARGO_TARGET_DIR)/static/libraftify_capi.a
PROFILE ?= release

.PHONY: static
static: $(STATIC_LIB) ## package: build the library for static linking (takes a few minutes)

$(STATIC_LIB): $(TOOLS) $(SOURCES)
	cargo rustc --package raftify-capi --locked --lib $(if $(filter release,$(PROFILE)),--release) --crate-type staticlib -- $(RUSTCFLAGS)
	@mkdir -p $(@D)
	packaging/own_symbols.sh $(CARGO_TARGET_DIR)/$(PROFILE)/libraftify_capi.a $@

install: $(INSTALLED) $(if $(filter yes,$(STATIC)),$(STATIC_LIB)) ## package: install the libraries, headers and manual for other languages under PREFIX (default /usr/local)
	packaging/lay_out.sh "$(DESTDIR)$(PREFIX)" $(SHARED_LIB) $(if $(filter yes,$(STATIC)),$(STATIC_LIB))
	@: 'the system keeps a list of the libraries in its own directories'; \
	if [ -z "$(DESTDIR)" ] && [ "$$(id -u)" = 0 ] && ldconfig -NXv 2>/dev/null | grep "^$(PREFIX)/lib:" >/dev/null; then ldconfig; fi

# The platforms to build packages for, as Rust target names.
DIST ?= $(foreach libc,gnu musl,$(shell uname -m)-unknown-linux-$(libc))

.PHONY: dist
dist: $(INSTALLED) ## package: build wheels, and archives for other languages, in dist/release; they support older systems and musl
	@$(BIN)/pip install --quiet --disable-pip-version-check --require-hashes --requirement packaging/requirements.txt
	packaging/dist.sh $(BIN)/python dist/raftify_ffi-*.whl dist/release $(DIST)

demo: $(INSTALLED) ## start: run three nodes with a web page whose buttons kill them; Ctrl-C stops it
	@$(BIN)/raftify_cli demo

check: ## start: run the linters, the type checks and the tests that need no real node
	@MAKE=$(MAKE) .ci/gate check

test: ## start: run everything CI runs, and write the passing commit to target/gate-passed
	@MAKE=$(MAKE) .ci/gate test

DEEP_PARTS := deep-newest deep-oldest deep-slow deep-seeds deep-known-bugs deep-memory deep-packaging deep-languages \
	deep-upgrades deep-integrations
test-deep: ## deep: run all deep-* parts, which `test` leaves out
	@MAKE=$(MAKE) .ci/gate deep $(DEEP_PARTS)

bench: $(INSTALLED) ## bench: compare proposals per second with other libraries, which it builds, in alternating windows
	@BENCH_PYTHON="$${BENCH_PYTHON:-$(BIN)/python}" $(BIN)/python benches/run.py $(BENCH)

bench-stress: $(INSTALLED) ## bench: measure latency, failover, catch-up, startup and idle cost under stress against their goals (BENCH="--full" for long runs)
	@cd benches && BENCH_PYTHON="$${BENCH_PYTHON:-$(BIN)/python}" $(BIN)/python -m stress $(BENCH)

bench-scale: $(INSTALLED) ## bench: measure speed by node count, command size and commands in flight
	@BENCH_PYTHON="$${BENCH_PYTHON:-$(BIN)/python}" $(BIN)/python benches/scale.py $(BENCH)

bench-kit: $(INSTALLED) ## bench: compare the kit's locks, queues, dicts and rows with etcd and Redis
	@cd benches && BENCH_PYTHON="$${BENCH_PYTHON:-$(BIN)/python}" $(BIN)/python -m kit $(BENCH)

.PHONY: bench-startup
bench-startup: $(INSTALLED) ## bench: measure the CPU time of imports and of short CLI commands
	@$(BIN)/python benches/startup.py $(BENCH)

bench-parts: $(INSTALLED) ## bench: benchmark components alone: the core without disk or network, the log engines, and the bridge in C and Python
	@cargo build --quiet --release --locked --package raftify-engine --example bench_core --example bench_log
	@mkdir -p benches/out
	@$(RELEASE_LIB)/examples/bench_core | tee benches/out/core.jsonl
	@$(RELEASE_LIB)/examples/bench_log --dir benches/out $(BENCH)
	@BENCH_PYTHON="$${BENCH_PYTHON:-$(BIN)/python}" $(BIN)/python benches/bridge.py $(BENCH)

plots: $(TOOLS) ## bench: plot the results of bench-scale and bench-stress in docs/reference/plots
	@$(BIN)/pip install --quiet --disable-pip-version-check --requirement benches/requirements.txt
	@$(BIN)/python benches/plots.py $(BENCH)

clean: ## maintain: remove everything that the other targets created
	rm -rf $(VENV) target build dist benches/out *.egg-info .mypy_cache .ruff_cache .pytest_cache .hypothesis
	find raftify_ffi tests examples benches -name __pycache__ -type d -prune -exec rm -rf {} +

tools: $(TOOLS)

OLDEST_PYTHON := 3.10
NEWEST_PYTHON := 3.14
UV ?= $(BIN)/uv
UPGRADE ?= --upgrade
COMPILE = $(UV) pip compile --quiet --python-version $(OLDEST_PYTHON) --no-annotate --custom-compile-command "make lock"
RESOLVE = $(COMPILE) $(foreach extra,apscheduler celery django example limits s3 sqlalchemy testing tls toml,--extra $(extra)) pyproject.toml

# The lowest versions apply to what pyproject.toml declares. The test tools are the newest that work with those.
lock: $(TOOLS) ## maintain: lock the dependencies of the tests and of the documentation site, with hashes (UPGRADE= keeps the current versions)
	@command -v $(UV) >/dev/null || $(BIN)/pip install --quiet --disable-pip-version-check uv
	$(RESOLVE) tests/requirements.in $(UPGRADE) --universal --generate-hashes --output-file tests/requirements.txt
	$(RESOLVE) --resolution lowest-direct --no-deps | $(RESOLVE) tests/requirements.in --constraints - \
		$(UPGRADE) --generate-hashes --output-file tests/requirements-lowest.txt
	$(COMPILE) packaging/site/requirements.in $(UPGRADE) --universal --generate-hashes --output-file packaging/site/requirements.txt
	$(COMPILE) tests/integrations/build-constraints.in $(UPGRADE) --universal --generate-hashes \
		--output-file tests/integrations/build-constraints.txt
	$(COMPILE) tests/integrations/applications.in $(UPGRADE) --universal --generate-hashes \
		--output-file tests/integrations/applications.txt
	$(COMPILE) tests/integrations/wagtail.in $(UPGRADE) --universal --generate-hashes --output-file tests/integrations/wagtail.txt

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
	@: 'setuptools would package the modules that an earlier build left in build/, even if they have since been moved'
	@rm -rf dist build
	@$(BIN)/pip wheel --quiet --disable-pip-version-check --no-build-isolation --no-deps --wheel-dir dist .
	@echo "installing dist/$$(cd dist && ls *.whl) in $(VENV)"
	@$(BIN)/pip install --quiet --disable-pip-version-check --force-reinstall --no-deps dist/raftify_ffi-*.whl
	@touch $@

# ---- the steps of the tiers; each can be run alone

# $(call if_installed,COMMAND,COMPONENT) skips the rest of the recipe's line if rustup's component is missing, except in CI.
if_installed = $(if $(filter true,$(CI)),,cargo $(1) --version >/dev/null 2>&1 || { echo "$@: skipped; it needs: rustup component add $(2)"; exit; };)

rust-fmt: $(TOOLS) ## step: check the formatting of the Rust code
	@$(call if_installed,fmt,rustfmt) cargo fmt --all --check

# Clippy versions differ in their warnings, so warnings are errors only with this version.
CLIPPY := 1.95.0
DENY := $(if $(findstring $(CLIPPY),$(shell rustc --version 2>/dev/null)),-D warnings)

rust-lint: $(TOOLS) ## step: run clippy with warnings as errors
	@$(call if_installed,clippy,clippy) cargo clippy $(RUST) --all-targets -- $(DENY)

# The known bugs are compiled in but disabled by default, so one build serves all tests.
RUST := --workspace --locked --features raftify-sim/known-bugs
# Only the simulator needs an optimised core. The core's unit tests run quickly, but take minutes to optimise.
PLAIN := --config 'profile.dev.package.raftify-core.opt-level=0'

# The seed of the simulator, the property tests and the model checker. Only `deep-seeds` and `soak` change it.
SEED ?= 1
export PROPTEST_RNG_SEED = $(SEED)
export SCHEDULES_SEED = $(SEED)
# The modules whose unit tests open sockets or start nodes.
WITH_NODES := node:: client transport::
# As in the Python tests, the gate crashes only the default log engine. `deep-slow` runs these.
LMDB_CRASHES := log::crash_tests::lmdb
# The integration tests, apart from the simulator.
RUST_TESTS := $(addprefix --test ,abi cluster fork header signals upstream)
# `sim` and `known-bugs` run these two tests.
SEARCHES := --skip seeds_keep_every_promise --skip every_known_bug_is_found

.PHONY: rust-build
rust-build: $(TOOLS) ## step: compile all Rust tests without running them
	cargo test $(RUST) --no-run --lib $(RUST_TESTS) $(PLAIN)
	cargo test $(RUST) --no-run --test sim

rust-unit: $(TOOLS) ## step: run the unit tests, the model checker and the simulator's scenarios
	cargo test $(RUST) --no-fail-fast --lib $(PLAIN) -- --quiet $(WITH_NODES:%=--skip %) --skip $(LMDB_CRASHES)
	cargo test $(RUST) --no-fail-fast --test sim -- --quiet $(SEARCHES)

rust-test: $(TOOLS) ## step: run the Rust tests of real nodes and of the C ABI, and check that the header is current
	cargo test $(RUST) --no-fail-fast --lib $(PLAIN) -- --quiet $(WITH_NODES)
	cargo test $(RUST) --no-fail-fast $(RUST_TESTS) $(PLAIN) -- --quiet

SIM := cargo test $(RUST) --test sim -- seeds_keep_every_promise --nocapture

SIM_SEEDS ?= 500
LONG_SEEDS ?= 20

sim: $(TOOLS) ## step: run the simulator from SEED: SIM_SEEDS runs of a few seconds in any cluster, LONG_SEEDS of a minute with 3 to 5 nodes
	RAFTIFY_SIM_BASE=$(SEED) RAFTIFY_SIM_SEEDS=$(SIM_SEEDS) $(SIM)
	RAFTIFY_SIM_BASE=$(SEED) RAFTIFY_SIM_SEEDS=$(LONG_SEEDS) RAFTIFY_SIM_SECONDS=60 $(SIM)

known-bugs: $(TOOLS) ## deep: reintroduce each known bug of the engine, and check that the simulator finds it
	cargo test $(RUST) --test sim -- every_known_bug_is_found --nocapture

soak: $(TOOLS) ## deep: run the simulator on all cores for HOURS (default 1) or until a seed fails, and save the shrunk script
	RAFTIFY_SIM_BASE=time RAFTIFY_SIM_HOURS=$(or $(HOURS),1) $(SIM)

TARGETS ?= $(patsubst fuzz/fuzz_targets/%.rs,%,$(wildcard fuzz/fuzz_targets/*.rs))
fuzz: $(TOOLS) ## deep: fuzz every decoder, or only TARGETS, for MINUTES (default 1) each (see fuzz/README.md)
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

# Cargo runs test programs through the runner that this platform-specific variable names.
RUNNER = CARGO_TARGET_$(shell rustc -vV | sed -n 's/^host: //p' | tr 'a-z-' 'A-Z_')_RUNNER

memcheck: export RAFTIFY_TEST_TICK = 0.2
memcheck: $(TOOLS) ## deep: run the C ABI tests under valgrind, if it is installed
	@if command -v valgrind >/dev/null; then \
		export $(RUNNER)=$(CURDIR)/capi/tests/memcheck.sh; \
		cargo test $(RUST) --lib --test fork $(PLAIN); \
		cargo test $(RUST) --test abi $(PLAIN) -- arguments:: client:: node::; \
	elif [ "$(CI)" = true ]; then echo "memcheck: valgrind is not installed, and CI=true does not allow skipping it" >&2; exit 1; \
	else echo "memcheck: skipped, valgrind is not installed"; fi

.PHONY: sanitize
sanitize: $(INSTALLED) ## deep: run the library, and C, C++ and Python programs that use it, under AddressSanitizer
	capi/tests/sanitize.sh $(BIN)/python

.PHONY: test-dist
test-dist: dist ## deep: test the output of `make dist` as a user would use it
	$(BIN)/pytest tests/release/test_dist.py

# The upstream crate's dependencies are compiled only for this target, in a separate target directory.
.PHONY: test-upstream
test-upstream: UPSTREAM := $(CARGO_TARGET_DIR)/upstream
test-upstream: $(TOOLS) ## deep: regenerate tests/data/upstream with the raftify 0.1.x crate, then run interop's tests on that data and alongside its nodes
	cargo fmt --manifest-path interop/upstream/Cargo.toml --check
	cargo clippy --manifest-path interop/upstream/Cargo.toml --locked --target-dir $(UPSTREAM) -- $(DENY)
	cargo build --manifest-path interop/upstream/Cargo.toml --locked --target-dir $(UPSTREAM)
	$(UPSTREAM)/debug/raftify-upstream write tests/data/upstream
	RAFTIFY_UPSTREAM=$(UPSTREAM)/debug/raftify-upstream cargo test $(RUST) --test upstream $(PLAIN) -- --include-ignored

# The releases whose nodes and clients interoperate with the current code. Each is built once, and they share
# compiled dependencies. Cargo treats them as the same crates, and rebuilds those only because tar -m gives their
# sources the current time.
OLDER := 6caa62d 5ebaf16 f1f01b3 57dec56
$(CARGO_TARGET_DIR)/older/%/.built: | $(TOOLS)
	rm -rf $(@D)
	mkdir -p $(@D)
	git archive $* | tar -xm -C $(@D)
	cargo build --manifest-path $(@D)/Cargo.toml --locked --package raftify-capi $(PLAIN) $(subst core,engine,$(PLAIN)) --target-dir $(dir $(@D))target
	cp $(dir $(@D))target/debug/libraftify_capi.[sd][oy]* $(@D)/raftify_ffi
	$(BIN)/python $(@D)/raftify_ffi/_build_ffi.py
	@touch $@

.PHONY: test-older
test-older: $(INSTALLED) $(OLDER:%=$(CARGO_TARGET_DIR)/older/%/.built) ## deep: test rolling upgrades from earlier releases, which are built from the git history
	RAFTIFY_OLDER=$(CARGO_TARGET_DIR)/older $(BIN)/pytest -n 3 tests/compat/test_older_release*.py

.PHONY: test-integrations
test-integrations: $(INSTALLED) ## deep: run the integrated frameworks' own test suites, from their source distributions, against our nodes
	$(BIN)/python tests/integrations/run.py $(CARGO_TARGET_DIR)/integrations
	$(BIN)/python tests/integrations/run.py $(CARGO_TARGET_DIR)/integrations --asyncio
	$(BIN)/python tests/integrations/celery_suites.py $(CARGO_TARGET_DIR)/integrations kombu
	$(BIN)/python tests/integrations/celery_suites.py $(CARGO_TARGET_DIR)/integrations celery
	$(BIN)/python tests/integrations/web_suites.py $(CARGO_TARGET_DIR)/integrations
	$(BIN)/python tests/integrations/wagtail_suite.py $(CARGO_TARGET_DIR)/integrations
	$(BIN)/pytest -q tests/integrations/test_applications.py

.PHONY: test-raftify-py
test-raftify-py: $(INSTALLED) ## deep: build raftify-py 0.1.67 and run its client programs against current nodes
	BENCH_PYTHON=$(BIN)/python $(MAKE) -C benches/peers raftify-py
	$(BIN)/pytest tests/compat/test_raftify_py_clients.py

header: $(TOOLS) ## maintain: regenerate include/raftify.h after a change to the C ABI (rust-test fails while it is stale)
	RAFTIFY_WRITE_HEADER=1 cargo test $(RUST) --test header $(PLAIN)

.PHONY: blocking
blocking: $(TOOLS) ## maintain: regenerate the blocking methods that only forward to an async one (a test fails while they are stale)
	$(BIN)/python tools/generate_blocking.py

.PHONY: lines
lines: ## maintain: print the product's lines of code by area, without tests, comments and blanks
	@$(PYTHON) tools/count_lines.py

wheel: $(INSTALLED) ## step: build and install the wheel, and import it from outside the source tree
	cd / && $(BIN)/python -c 'import raftify_ffi; print("wheel: imports", raftify_ffi.__file__)'
	$(BIN)/raftify_cli version

symbols: $(INSTALLED) ## step: check that the library contains none of the code in Cargo.lock that must not ship
	interop/check_symbols.sh "$$($(BIN)/python -I -c 'import raftify_ffi._ffi.library as it; print(it.library_path())')" \
		$(wildcard $(RELEASE_LIB)/libraftify_capi.so)

py-lint: $(TOOLS) ## step: ruff
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .

py-types: $(TOOLS) ## step: mypy --strict on the source and the Python examples
	$(BIN)/mypy

DOCS_ENV := $(VENV)/docs

$(DOCS_ENV)/.tools: packaging/site/requirements.txt
	@echo "creating $(@D)"
	@$(PYTHON) -m venv --clear $(@D)
	@$(call install_locked,$(@D)/bin,$<)
	@touch $@

# The CLI reference is generated from the installed package.
.PHONY: docs
docs: $(DOCS_ENV)/.tools $(INSTALLED) ## start: build the searchable documentation site in target/site; a broken link fails the build
	RAFTIFY_PYTHON=$(BIN)/python NO_MKDOCS_2_WARNING=1 $(DOCS_ENV)/bin/mkdocs build --strict
	@echo "to read it, run: $(PYTHON) -m http.server --bind 127.0.0.1 --directory target/site"

# The environments of the Python tests:
#   default  .venv
#   newest   the newest supported Python
#   oldest   the oldest supported Python
#   lowest   the oldest supported Python, with the lowest dependency versions that pyproject.toml allows
TEST_ENV ?= default
ENVS ?= $(VENV)/envs
env_dir = $(if $(filter default,$(1)),$(VENV),$(ENVS)/$(1))
env_python = $(if $(filter newest,$(1)),$(NEWEST_PYTHON),$(OLDEST_PYTHON))
ifeq ($(filter $(TEST_ENV),default newest oldest lowest),)
$(error TEST_ENV=$(TEST_ENV) is unknown; choose default, newest, oldest or lowest)
endif

$(ENVS)/%/.tools: tests/requirements.txt tests/requirements-lowest.txt
	@echo "creating $(@D)"
	@python=$$(.ci/python $(call env_python,$*)); "$$python" -m venv --clear $(@D)
	@$(call install_locked,$(@D)/bin,tests/requirements$(if $(filter lowest,$*),-lowest).txt)
	@touch $@

$(ENVS)/%/.installed: $(ENVS)/%/.tools $(INSTALLED)
	@$(@D)/bin/pip install --quiet --disable-pip-version-check --force-reinstall --no-deps dist/raftify_ffi-*.whl
	@touch $@

.PRECIOUS: $(ENVS)/%/.tools

# Tests with real nodes mostly wait, so six processes help even on two cores.
# The workers and the programs that they start share their compiled bytecode.
PYTEST = PYTHONDONTWRITEBYTECODE= RAFTIFY_TEST_PROFILE=release $(MEASURE) $(<D)/bin/pytest -q -n 6 --durations=10
PYTEST_ARGS ?= -m 'not deep'
SMOKE_ENVS := oldest newest
SMOKE_FILES = $(shell grep -rl --include='test_*.py' mark.smoke tests)

.PHONY: py-collect py-unit py-smoke

# Collecting caches the bytecode of the tests, which every pytest worker would otherwise compile for itself.
py-collect: $(INSTALLED)
	PYTHONDONTWRITEBYTECODE= $(BIN)/pytest --collect-only --quiet | tail -n 5

py-unit: $(INSTALLED) ## step: run the Python tests that need no real node
	$(PYTEST) -n 2 -m 'unit and not deep'

py-test: $(call env_dir,$(TEST_ENV))/.installed ## step: run the main Python suite against the installed wheel, in TEST_ENV (default, newest, oldest, lowest)
	$(PYTEST) $(PYTEST_ARGS)

py-smoke: ## step: run the smoke tests on the oldest and the newest Python
	@for env in $(SMOKE_ENVS); do \
		python=$(OLDEST_PYTHON); [ $$env = oldest ] || python=$(NEWEST_PYTHON); \
		if [ "$(CI)" != true ] && ! .ci/python $$python >/dev/null; then echo "py-smoke: skipped Python $$python"; continue; fi; \
		$(MAKE) --no-print-directory py-test TEST_ENV=$$env PYTEST_ARGS="-n 3 -m 'smoke and not deep' $(SMOKE_FILES)"; \
	done

# The newest Python measures coverage with the least overhead. The tool imports sqlite3, which test_lazy_imports.py would notice.
.PHONY: coverage
coverage: MEASURE = $(<D)/bin/coverage run
coverage: $(ENVS)/newest/.installed ## maintain: run the main Python suite, and list the lines of the package that it never ran
	rm -rf target/coverage
	$(PYTEST) $(PYTEST_ARGS) --ignore=tests/release/test_lazy_imports.py
	$(<D)/bin/coverage combine --quiet
	$(<D)/bin/coverage report

# ---- the parts of `make test-deep`; each can be run alone

.PHONY: $(DEEP_PARTS)

deep-newest: ## deep: the main Python suite on the newest Python
	@$(MAKE) --no-print-directory py-test TEST_ENV=newest

deep-oldest: ## deep: the main Python suite on the oldest Python, with the lowest dependency versions
	@$(MAKE) --no-print-directory py-test TEST_ENV=lowest

# The deep tests in these paths belong to other parts. `deep-slow` runs all the rest.
KIT_SIMULATOR := tests/kit/test_kit_simulator.py
LANGUAGES := tests/examples/test_examples.py
PACKAGING := tests/release
UPGRADES := $(wildcard tests/compat/test_older_release*.py) tests/compat/test_raftify_py_clients.py

# The tests of deploy/ and of archives in S3 use these programs. Without micromamba, put them on the PATH yourself.
DEPLOY_TOOLS := $(CARGO_TARGET_DIR)/deploy-tools-1.34
$(DEPLOY_TOOLS):
	! command -v micromamba >/dev/null || micromamba create --quiet --yes --prefix $@ --override-channels --channel conda-forge \
		docker-compose etcd kubernetes-client=1.34 kubernetes-server=1.34 minio-server

deep-slow: export PATH := $(BIN):$(PATH):$(DEPLOY_TOOLS)/bin
deep-slow: $(INSTALLED) $(DEPLOY_TOOLS) ## deep: the tests that take too long for `make test`
	cargo test $(RUST) --lib $(PLAIN) -- --ignored storage::
	cargo test $(RUST) --lib $(PLAIN) -- $(LMDB_CRASHES)
	@: 'compile the Go benchmark nodes first, so that the build does not count towards the timeout of a test'
	! command -v go >/dev/null || $(MAKE) --no-print-directory -C benches/peers hashicorp etcd
	$(PYTEST) -m 'deep and not statements' $(addprefix --ignore=,$(KIT_SIMULATOR) $(LANGUAGES) $(PACKAGING) $(UPGRADES) tests/integrations)

# Each seeded Python test runs this many seeds, or fewer if they take longer than this many seconds. A worker counts
# only its own time, so it gets whole files.
PY_SEEDS ?= 200
PY_SEED_SECONDS ?= 30

deep-seeds: SEED := $(shell date +%s)
deep-seeds: $(INSTALLED) ## deep: both simulators, the property tests and the model checker with fresh seeds (SEED=n repeats a run)
	@echo "to repeat this run: make deep-seeds SEED=$(SEED)"
	@$(MAKE) --no-print-directory sim SEED=$(SEED) SIM_SEEDS=1500 LONG_SEEDS=40
	cargo test $(RUST) --no-fail-fast --lib $(PLAIN) -- --quiet
	TEST_SEED=$(SEED) TEST_SEEDS=$(PY_SEEDS) TEST_SEED_SECONDS=$(PY_SEED_SECONDS) $(PYTEST) -n 3 --dist=loadfile -m seeded
	KIT_SIM_BASE=$(SEED) KIT_SIM_SEEDS=340 $(PYTEST) -n 2 $(KIT_SIMULATOR) -k keeps_its_promises

deep-known-bugs: known-bugs $(INSTALLED) ## deep: check that both simulators and the model checker find their known bugs
	cargo test $(RUST),raftify-concurrency-tests/mistakes --lib $(PLAIN) found::
	$(BIN)/pytest -q -n 2 -m deep $(KIT_SIMULATOR)

deep-memory: memcheck sanitize ## deep: the C ABI under valgrind and AddressSanitizer

deep-packaging: $(INSTALLED) test-dist ## deep: the source distribution, the wheels on every Python, `make install`, and the fuzz targets' build
	$(PYTEST) -m deep $(PACKAGING)
	cd $(VENV) && $(BIN)/mypy --strict -p raftify_ffi
	cargo check --manifest-path fuzz/Cargo.toml --locked

deep-languages: $(INSTALLED) ## deep: the examples in C, C++, Go, Java and JavaScript
	$(PYTEST) $(LANGUAGES)

deep-upgrades: $(INSTALLED) test-older test-upstream test-raftify-py ## deep: rolling upgrades from every release, the SQL engine of 0.2.0, and interoperation with raftify and raftify-py
	$(PYTEST) -m statements

deep-integrations: test-integrations ## deep: the test suites of SQLAlchemy, Celery, kombu, APScheduler, Django, Wagtail and limits

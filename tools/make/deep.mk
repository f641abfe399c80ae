# The tests that are too slow for the gate. Those in Python run on the optimised wheel.

.PHONY: test-deep deep-slow deep-seeds deep-known-bugs deep-memory deep-packaging
.PHONY: deep-languages deep-upgrades deep-previous deep-integrations known-bugs soak fuzz memcheck sanitize test-dist test-upstream
.PHONY: test-older test-raftify-py check-macos check-workflows

DEEP_PARTS := deep-slow deep-seeds deep-known-bugs deep-memory deep-packaging deep-languages \
	deep-upgrades deep-previous deep-integrations
test-deep: ## deep: run all deep-* parts, which the gate leaves out
	@MAKE=$(MAKE) .ci/gate $(DEEP_PARTS)

PYTEST = RAFTIFY_TEST_PROFILE=release $(OPTIMISED_BIN)/pytest -n $(SYSTEM_WORKERS) -m '' -o testpaths=tests $(PYTEST_OPTIONS)

# The release whose nodes, clients and programs work with the current code.
PREVIOUS := afa13a8

# ---- the parts; each can be run alone

# The deep tests in these paths belong to other parts. `deep-slow` runs all the rest.
KIT_SIMULATOR := tests/cluster/kit/test_kit_simulator.py
LANGUAGES := $(addprefix tests/system/examples/,test_examples.py test_go_client.py test_node_client.py)
PACKAGING := tests/system/release
UPGRADES := $(wildcard tests/system/compat/test_older_release*.py) tests/system/compat/test_raftify_py_clients.py

# The tests of deploy/ and of archives in S3 use these programs. Without micromamba, put them on the PATH yourself.
DEPLOY_TOOLS := $(CARGO_TARGET_DIR)/deploy-tools-1.34-mc
$(DEPLOY_TOOLS):
	! command -v micromamba >/dev/null || micromamba create --quiet --yes --prefix $@ --override-channels --channel conda-forge \
		docker-compose etcd kubernetes-client=1.34 kubernetes-server=1.34 minio-client minio-server

deep-slow: export PATH := $(OPTIMISED_BIN):$(PATH):$(DEPLOY_TOOLS)/bin
deep-slow: $(OPTIMISED) $(DEPLOY_TOOLS) ## deep: the tests that take too long for the gate
	cargo test $(RUST) --lib -- --ignored storage::
	cargo test $(RUST) --lib -- $(LMDB_CRASHES)
	cargo test $(RUST_SIM) -- --ignored healthy::
	@$(MAKE) sim SIM_SEEDS=250 LONG_SEEDS=20
	@: 'compile the Go benchmark nodes first, so that the build does not count towards the timeout of a test'
	! command -v go >/dev/null || $(MAKE) -C benches/peers hashicorp etcd
	$(PYTEST) -m 'deep and not statements' $(addprefix --ignore=,$(KIT_SIMULATOR) $(LANGUAGES) $(PACKAGING) $(UPGRADES) tests/integrations)

# Each seeded Python test runs this many seeds, or fewer if they take longer than this many seconds. A worker counts
# only its own time, so it gets whole files.
PY_SEEDS ?= 200
PY_SEED_SECONDS ?= 30

deep-seeds: SEED := $(shell date +%s)
deep-seeds: $(OPTIMISED) ## deep: both simulators, the property tests and the model checker with fresh seeds (SEED=n repeats a run)
	@echo "to repeat this run: make deep-seeds SEED=$(SEED)"
	@$(MAKE) sim SEED=$(SEED) SIM_SEEDS=1500 LONG_SEEDS=40
	RAFTIFY_SIM_BASE=$(SEED) RAFTIFY_SIM_SEEDS=1000 cargo test $(RUST_SIM) -- departures:: copies::
	cargo test $(RUST) --no-fail-fast --lib -- --quiet
	TEST_SEED=$(SEED) TEST_SEEDS=$(PY_SEEDS) TEST_SEED_SECONDS=$(PY_SEED_SECONDS) $(PYTEST) -n 3 --dist=loadfile -m seeded
	PROPERTY_EXAMPLES=1000 $(PYTEST) -n 3 tests/cluster/values/test_objects_properties.py
	KIT_SIM_BASE=$(SEED) KIT_SIM_SEEDS=340 $(PYTEST) -n 2 $(KIT_SIMULATOR) -k keeps_its_promises

deep-known-bugs: known-bugs $(OPTIMISED) ## deep: check that both simulators and the model checker find their known bugs
	cargo test $(RUST),raftify-concurrency-tests/mistakes --lib found::
	$(PYTEST) -n 2 -m deep $(KIT_SIMULATOR)

deep-memory: memcheck sanitize ## deep: the C ABI under valgrind and AddressSanitizer

deep-packaging: check-workflows check-macos dist ## deep: the workflows, the source distribution, the wheels, PyInstaller, `make install`, and the fuzz targets' build
	$(PYTEST) -m deep $(PACKAGING)
	cd $(VENV) && $(OPTIMISED_BIN)/mypy --strict -p raftify_ffi
	cargo check --manifest-path fuzz/Cargo.toml --locked

deep-languages: $(OPTIMISED) ## deep: the examples in C, C++, Go, Java and JavaScript
	$(PYTEST) $(LANGUAGES)

deep-upgrades: $(OPTIMISED) test-older test-upstream test-raftify-py ## deep: rolling upgrades from the previous release, the SQL engine of 0.2.0, and interoperation with raftify and raftify-py
	$(PYTEST) -m statements

deep-previous: $(OPTIMISED) ## deep: the previous release's README, guides and examples, on the new wheel
	$(OPTIMISED_BIN)/python tests/integrations/previous_release.py $(PREVIOUS) -n $(SYSTEM_WORKERS) $(PYTEST_OPTIONS)

deep-integrations: $(OPTIMISED) ## deep: the test suites of SQLAlchemy, Celery, kombu, APScheduler, Django, Wagtail and limits
	$(OPTIMISED_BIN)/python tests/integrations/run.py $(CARGO_TARGET_DIR)/integrations
	$(OPTIMISED_BIN)/python tests/integrations/run.py $(CARGO_TARGET_DIR)/integrations --asyncio
	$(OPTIMISED_BIN)/python tests/integrations/celery_suites.py $(CARGO_TARGET_DIR)/integrations kombu
	$(OPTIMISED_BIN)/python tests/integrations/celery_suites.py $(CARGO_TARGET_DIR)/integrations celery
	$(OPTIMISED_BIN)/python tests/integrations/web_suites.py $(CARGO_TARGET_DIR)/integrations
	$(OPTIMISED_BIN)/python tests/integrations/wagtail_suite.py $(CARGO_TARGET_DIR)/integrations
	$(PYTEST) -n 0 tests/integrations/test_applications.py

# ---- their steps, and longer searches

known-bugs: $(TOOLS) ## deep: reintroduce each known bug of the engine, and check that the simulator finds it
	cargo test $(RUST_SIM) -- every_known_bug_is_found --nocapture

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
		cargo test $(RUST) --lib --test fork; \
		cargo test $(RUST) --test abi -- arguments:: client:: node::; \
	elif [ "$(CI)" = true ]; then echo "memcheck: valgrind is not installed, and CI=true does not allow skipping it" >&2; exit 1; \
	else echo "memcheck: skipped, valgrind is not installed"; fi

sanitize: $(OPTIMISED) ## deep: run the library, and C, C++ and Python programs that use it, under AddressSanitizer
	capi/tests/sanitize.sh $(OPTIMISED_BIN)/python

check-macos: $(CROSS_TOOLS) $(LINTERS) ## deep: type-check the Rust and the Python code for macOS
	rustc=$$(packaging/find_rustc.sh $(APPLE_SILICON)); RUSTC=$$rustc PATH="$(OPTIMISED_BIN):$$PATH" \
		cargo-zigbuild check --locked --package raftify-capi --target $(APPLE_SILICON)
	$(LINT_BIN)/mypy --platform darwin --cache-dir .mypy_cache/darwin

check-workflows: ## deep: check the GitHub workflows with actionlint
	tools/run_tool.sh actionlint=1.7.12 .github/workflows/*.yml

test-dist: dist ## deep: test the output of `make dist` as a user would use it
	$(PYTEST) -n 0 tests/system/release/test_dist.py

# The upstream crate's dependencies are compiled only for this target, in a separate target directory.
test-upstream: UPSTREAM := $(CARGO_TARGET_DIR)/upstream
test-upstream: $(TOOLS) ## deep: regenerate tests/data/upstream with the raftify 0.1.x crate, then run interop's tests on that data and alongside its nodes
	cargo fmt --manifest-path interop/upstream/Cargo.toml --check
	cargo clippy --manifest-path interop/upstream/Cargo.toml --locked --target-dir $(UPSTREAM) -- $(DENY)
	cargo build --manifest-path interop/upstream/Cargo.toml --locked --target-dir $(UPSTREAM)
	$(UPSTREAM)/debug/raftify-upstream write tests/data/upstream
	RAFTIFY_UPSTREAM=$(UPSTREAM)/debug/raftify-upstream cargo test $(RUST) --test upstream -- --include-ignored

# The previous release is built once, in its own directory.
$(CARGO_TARGET_DIR)/older/%/.built: | $(TOOLS)
	rm -rf $(@D)
	mkdir -p $(@D)
	git archive $* | tar -x -C $(@D)
	cd $(@D) && cargo build --locked --package raftify-capi --config profile.dev.debug=0 --target-dir target
	cp $(@D)/target/debug/$(CARGO_LIBRARY) $(@D)/raftify_ffi/$(LIBRARY)
	$(BIN)/python $(@D)/raftify_ffi/_build_ffi.py
	@touch $@

test-older: $(OPTIMISED) $(CARGO_TARGET_DIR)/older/$(PREVIOUS)/.built ## deep: test rolling upgrades from the previous release, which is built from the git history
	RAFTIFY_OLDER=$(CARGO_TARGET_DIR)/older $(PYTEST) -n 3 tests/system/compat/test_older_release*.py

test-raftify-py: $(OPTIMISED) ## deep: build raftify-py 0.1.67 and run its client programs against current nodes
	BENCH_PYTHON=$(OPTIMISED_BIN)/python $(MAKE) -C benches/peers raftify-py
	$(PYTEST) -n 0 tests/system/compat/test_raftify_py_clients.py

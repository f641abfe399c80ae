# `make demo` and `make test` each work in a fresh clone. They need Rust, a C compiler, make and Python 3.10 or newer.
# `make help` lists all targets, including those in tools/make/.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
.DELETE_ON_ERROR:
MAKEFLAGS += --no-print-directory

PYTHON ?= python3
VENV ?= .venv
BIN := $(abspath $(VENV))/bin
export CARGO_TARGET_DIR ?= $(CURDIR)/target
# The raft crate generates its messages with protoc, which is installed in .venv.
export PROTOC ?= $(BIN)/protoc
# The tests start many processes, which should share their bytecode.
unexport PYTHONDONTWRITEBYTECODE

# Each step of the build touches its file when it has finished, so an interrupted build resumes at that step.
TOOLS := $(VENV)/.build-packages
DEVELOP := $(VENV)/.develop
SETUP := $(DEVELOP) $(VENV)/.test-packages

LIBRARY := libraftify_capi.$(if $(filter Darwin,$(shell uname)),dylib,so)
RUST_SOURCES := Cargo.toml Cargo.lock .cargo/config.toml \
	$(shell find engine capi interop sqlite -name '*.rs' -o -name '*.[ch]' -o -name Cargo.toml)
LOCK := tests/requirements.txt
UV_INSTALL = $(BIN)/uv pip install --quiet --system-certs $$(cat $(VENV)/.uv-options)
PYTEST_OPTIONS = -q --durations=5 $(PYTEST_ARGS)

include $(addprefix tools/make/,package.mk rust.mk deep.mk bench.mk maintain.mk)

.PHONY: help setup demo test lint test-rust test-cluster test-system docs clean py-lint py-types repo-checks

# A target is listed with the comment `## GROUP: what it does`.
list = echo; echo "$(2)"; sed -nE 's/^([a-z-]+):.*\#\# $(1): /  \1\t/p' $(MAKEFILE_LIST) | expand -t 22

help:
	@$(call list,start,Start here)
	@$(call list,gate,The other checks that CI runs)
	@$(call list,step,Steps of those checks)
	@$(call list,deep,Slow tests)
	@$(call list,bench,Benchmarks)
	@$(call list,package,Packaging)
	@$(call list,maintain,Maintenance)

# ---- start here

setup: $(SETUP) ## start: install a development build in .venv, with pytest
	@echo "==> Ready. Run make demo or make test, or activate the environment: . $(VENV)/bin/activate"

demo: $(DEVELOP) ## start: run three nodes with a web page whose buttons kill them; Ctrl-C stops it
	@$(BIN)/raftify_cli demo

test: $(SETUP) ## start: run the quick Python tests, and the main flows on three real nodes
	@echo "==> Running the quick tests (about 4 minutes on two cores)"
	$(BIN)/pytest -n 4 $(PYTEST_OPTIONS)

docs: $(VENV)/docs/.packages ## start: build the documentation site in target/site; a broken link fails the build
	NO_MKDOCS_2_WARNING=1 $(VENV)/docs/bin/mkdocs build --strict
	@echo "to read it, run: $(PYTHON) -m http.server --bind 127.0.0.1 --directory target/site"

clean: ## start: remove everything that the other targets created
	rm -rf $(VENV) target build dist benches/out *.egg-info .mypy_cache .ruff_cache .pytest_cache .hypothesis
	rm -f raftify_ffi/$(LIBRARY) raftify_ffi/_native.py
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

# ---- the other checks that .ci/run calls

lint: rust-fmt py-lint repo-checks py-types docs rust-lint ## gate: run the linters, mypy, the docs build and the checks of the repository

test-rust: rust-build rust-unit rust-test sim ## gate: run the Rust tests, the simulator and the model checker

# Tests with several nodes mostly wait, so they get more workers than there are cores.
test-cluster: $(SETUP) ## gate: run the Python tests with several nodes, and the slow model tests
	$(BIN)/pytest -n 6 tests/cluster $(PYTEST_OPTIONS)

test-system: $(OPTIMISED) symbols ## gate: test the optimised wheel with processes, frameworks, the guides and other Pythons
	$(OPTIMISED_BIN)/pytest -n 6 tests/system $(PYTEST_OPTIONS)
	@$(MAKE) py-smoke

py-lint: $(VENV)/.lint-packages ## step: run ruff
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .

py-types: $(VENV)/.lint-packages ## step: run mypy --strict on the source and the Python examples
	$(BIN)/mypy

repo-checks: $(SETUP) $(VENV)/.lint-packages ## step: check the layers, the declarations, the generated code and the links
	$(BIN)/pytest tests/repo $(PYTEST_OPTIONS)

# ---- the development build

$(VENV)/.uv-options: $(LOCK)
	@echo "==> Creating $(VENV) with uv in it (about 10 seconds)"
	@tools/create_venv.sh $(PYTHON) $(VENV) $(LOCK)

# Installs one of the dependency groups in pyproject.toml, with the versions and hashes of the lock file.
$(VENV)/.lint-packages: EXTRAS := --all-extras
$(VENV)/.test-packages: EXTRAS := --extra testing --extra tls --extra toml
$(addprefix $(VENV)/.,build-packages test-packages lint-packages): $(VENV)/.%-packages: $(VENV)/.uv-options pyproject.toml
	@echo "==> Installing the Python packages of the group '$*' (about 10 seconds)"
	@$(UV_INSTALL) --python $(VENV) --compile-bytecode --constraints $(LOCK) --requirements pyproject.toml --group $* $(EXTRAS)
	@touch $@

$(VENV)/docs/.packages: packaging/site/requirements.txt | $(VENV)/.uv-options
	@$(call create_env,$(BIN)/python,$<)

# The Rust tests enable the same feature, so they reuse these dependencies. The file is replaced by a rename, because a
# running node may have the old one loaded.
raftify_ffi/$(LIBRARY): $(RUST_SOURCES) | $(TOOLS)
	@echo "==> Compiling the library without optimisation (about 3 minutes on two cores, the first time)"
	cargo rustc --locked --package raftify-capi --lib --crate-type cdylib --features raftify-engine/paused-time
	@cp $(CARGO_TARGET_DIR)/debug/$(LIBRARY) $(VENV)/$(LIBRARY)
	@mv $(VENV)/$(LIBRARY) $@

raftify_ffi/_native.py: raftify_ffi/_build_ffi.py include/raftify.h capi/raftify_sql.h | $(TOOLS)
	@$(BIN)/python $< >/dev/null
	@touch $@

$(DEVELOP): $(TOOLS) setup.py | raftify_ffi/$(LIBRARY) raftify_ffi/_native.py
	@echo "==> Installing the package in place (a few seconds)"
	@RAFTIFY_LIBRARY_IS_BUILT=1 $(UV_INSTALL) --python $(VENV) --no-build-isolation --no-deps --reinstall --editable .
	@$(BIN)/python -m compileall -q raftify_ffi
	@touch $@

# `make demo` and `make test` each work in a fresh clone. They need Rust, a C compiler, make and Python 3.15 or newer.
# `make help` lists the everyday targets, and `make help-all` also the others, which are in tools/make/.

# macOS has make 3.81, which ignores .SHELLFLAGS.
SHELL := /bin/bash -euo pipefail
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
LINTERS := $(VENV)/lint/.packages
LINT_BIN := $(abspath $(VENV))/lint/bin

IS_MACOS := $(filter Darwin,$(shell uname))
# The library's name in cargo's output, and in the package, where it has the ABI version.
CARGO_LIBRARY := libraftify_capi.$(if $(IS_MACOS),dylib,so)
LIBRARY := libraftify_capi.$(if $(IS_MACOS),1.dylib,so.1)
RUST_SOURCES := Cargo.toml Cargo.lock .cargo/config.toml \
	$(shell find engine capi interop sqlite -name '*.rs' -o -name '*.[ch]' -o -name Cargo.toml)
LOCK := tests/requirements.txt
# $(call pip_install,ENVIRONMENT). Only pip downloads packages, so all its settings for a mirror apply. uv reads none of them.
pip_install = $(BIN)/python -m pip --python $(1) install --quiet --disable-pip-version-check --no-warn-script-location
# setuptools prints a general notice for every editable installation.
install_in_place = RAFTIFY_LIBRARY_IS_BUILT=1 PYTHONWARNINGS="ignore:Editable installation" \
	$(call pip_install,$(@D)) --no-build-isolation --no-deps --editable .
PYTEST_OPTIONS = -q --durations=5 $(PYTEST_ARGS)

# The numbers of pytest workers. Tests with nodes mostly wait, so there are more workers than the two cores of CI.
TEST_WORKERS ?= 4
CLUSTER_WORKERS ?= 6
SYSTEM_WORKERS ?= 4

include $(addprefix tools/make/,package.mk rust.mk deep.mk bench.mk maintain.mk)

.PHONY: help help-all setup demo test lint test-rust test-cluster test-system docs clean quick-lint py-lint py-types repo-checks

# A target is listed with the comment `## GROUP: what it does`.
list = echo; echo "$(2)"; sed -nE 's/^([a-z-]+):.*\#\# $(1): /\1 /p' $(MAKEFILE_LIST) | \
	while read -r target text; do printf '  %-19s %s\n' "$$target" "$$text"; done

help:
	@$(call list,start,Start here)
	@$(call list,gate,The other checks that CI runs)
	@echo; echo "make help-all also lists the single steps, the slow tests, the benchmarks, packaging and maintenance."

help-all:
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
	@echo "==> Running the quick tests (a few minutes)"
	$(BIN)/pytest -n $(TEST_WORKERS) $(PYTEST_OPTIONS)

docs: $(VENV)/docs/.packages ## start: build the documentation site in target/site; a broken link fails the build
	NO_MKDOCS_2_WARNING=1 $(VENV)/docs/bin/mkdocs build --strict
	@echo "to read it, run: $(PYTHON) -m http.server --bind 127.0.0.1 --directory target/site"

clean: ## start: remove everything that the other targets created
	rm -rf $(VENV) target build dist benches/out *.egg-info .mypy_cache .ruff_cache .pytest_cache .hypothesis
	rm -f raftify_ffi/libraftify_capi.* raftify_ffi/_native.py
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

# ---- the other checks that .ci/run calls

lint: quick-lint docs rust-lint ## gate: run the linters, mypy, the docs build and the checks of the repository

test-rust: rust-build rust-unit rust-test sim ## gate: run the Rust tests, the simulator and the model checker

test-cluster: $(OPTIMISED) ## gate: run the Python tests with several nodes, and the slow model tests, on the optimised wheel
	$(OPTIMISED_BIN)/pytest -n $(CLUSTER_WORKERS) tests/cluster $(PYTEST_OPTIONS)

test-system: $(OPTIMISED) symbols ## gate: test the optimised wheel with processes, frameworks and the guides
	$(OPTIMISED_BIN)/pytest -n $(SYSTEM_WORKERS) tests/system $(PYTEST_OPTIONS)

quick-lint: rust-fmt py-lint py-types repo-checks ## step: run the checks that CI starts with: rustfmt, ruff, mypy and tests/repo

py-lint: $(LINTERS) ## step: run ruff
	$(LINT_BIN)/ruff check .
	$(LINT_BIN)/ruff format --check .

py-types: $(LINTERS) ## step: run mypy --strict on the source and the Python examples
	$(LINT_BIN)/mypy

repo-checks: $(LINTERS) ## step: check the layers, the declarations, the generated code and the links
	$(LINT_BIN)/pytest tests/repo $(PYTEST_OPTIONS)

# ---- the development build

$(VENV)/.pip: $(LOCK)
	@echo "==> Creating $(VENV) (about 10 seconds)"
	@tools/create_venv.sh $(PYTHON) $(VENV) $(LOCK)
	@touch $@

# $(call install_groups,GROUPS,EXTRAS,PIP_OPTIONS) installs the package's dependencies and these groups of pyproject.toml
# in the target's directory, with the versions and hashes of the lock file. If the list of an earlier run is still
# there, pip was interrupted, and may take a partly installed package for a complete one.
define install_groups
@echo "==> Installing the Python packages for: $(1) (about 20 seconds)"
@$(BIN)/python tools/list_dependencies.py $(2) >$@.txt
@$(call pip_install,$(@D)) --constraint $(LOCK) --requirement $@.txt $(1:%=--group %) $(3) \
	$(if $(wildcard $@.txt),--force-reinstall)
@rm $@.txt
endef

$(TOOLS): $(VENV)/.pip pyproject.toml
	$(call install_groups,build)
	@touch $@

$(VENV)/.test-packages: $(TOOLS)
	$(call install_groups,test,testing tls)
	@touch $@

# The linters need the frameworks' types. They get their own environment, so that `make test` never has more than the
# packages of `make setup`.
$(LINTERS): $(DEVELOP)
	@$(BIN)/python -m venv --without-pip $(@D)
	$(call install_groups,lint test,--all-extras,--no-compile)
	@$(install_in_place)
	@touch $@

$(VENV)/docs/.packages: packaging/site/requirements.txt | $(VENV)/.pip
	@$(call create_env,$<)

# The Rust tests enable the same feature, so they reuse these dependencies. The file is replaced by a rename, because a
# running node may have the old one loaded.
raftify_ffi/$(LIBRARY): $(RUST_SOURCES) | $(TOOLS)
	@echo "==> Compiling the library without optimisation (a few minutes, the first time)"
	cargo rustc --locked --package raftify-capi --lib --crate-type cdylib --features raftify-engine/paused-time
	@cp $(CARGO_TARGET_DIR)/debug/$(CARGO_LIBRARY) $(VENV)/$(LIBRARY)
	@mv $(VENV)/$(LIBRARY) $@

raftify_ffi/_native.py: raftify_ffi/_build_ffi.py include/raftify.h capi/raftify_sql.h | $(TOOLS)
	@$(BIN)/python $< >/dev/null
	@touch $@

$(DEVELOP): $(TOOLS) setup.py | raftify_ffi/$(LIBRARY) raftify_ffi/_native.py
	@echo "==> Installing the package in place (a few seconds)"
	@$(install_in_place)
	@$(BIN)/python -m compileall -q raftify_ffi
	@touch $@

# The optimised build: the wheel, the environment that has it installed, and the packages for other languages.

.PHONY: wheel symbols py-test static install dist sdist release

# The wheel is in dist/, and is unpacked beside this file.
WHEEL := $(CARGO_TARGET_DIR)/wheel/.built
SHARED_LIB ?= $(dir $(WHEEL))raftify_ffi/$(LIBRARY)
PYTHON_SOURCES := pyproject.toml setup.py MANIFEST.in _raftify_pytest.py packaging/description.md $(wildcard LICENSE-*) \
	$(shell find include raftify_ffi -type f -not -name '*.pyc' -not -name $(LIBRARY) -not -name _native.py)

wheel: $(WHEEL) ## package: build the optimised wheel in dist/

# setuptools would package the modules that an earlier build left in build/, even if they have since been moved.
$(WHEEL): $(RUST_SOURCES) $(PYTHON_SOURCES) | $(TOOLS)
	@echo "==> Building the optimised wheel (several minutes, the first time)"
	@rm -rf dist build $(@D)
	@$(BIN)/uv build --wheel --python $(VENV) --no-build-isolation --config-setting=--global-option=--quiet
	@$(BIN)/python -m zipfile --extract dist/raftify_ffi-*.whl $(@D)
	@touch $@

symbols: $(WHEEL) ## step: check that the library contains none of the code in Cargo.lock that must not ship
	interop/check_symbols.sh $(SHARED_LIB) $(wildcard $(CARGO_TARGET_DIR)/release/$(CARGO_LIBRARY))

# ---- the environment with the wheel and all locked packages

WHEEL_ENV := $(VENV)/wheel
OPTIMISED := $(WHEEL_ENV)/.installed
OPTIMISED_BIN := $(abspath $(WHEEL_ENV))/bin

# $(call create_env,LOCK_FILE) creates an environment in the target's directory.
create_env = echo "==> Creating $(@D) (about 30 seconds)"; $(BIN)/python -m venv --clear --without-pip $(@D); \
	$(call pip_install,$(@D)) --no-compile --no-deps --require-hashes --requirement $(1); touch $@

$(WHEEL_ENV)/.packages: $(LOCK) | $(VENV)/.pip
	@$(call create_env,$<)

$(OPTIMISED): $(WHEEL_ENV)/.packages $(WHEEL)
	@$(call pip_install,$(@D)) --force-reinstall --no-deps dist/raftify_ffi-*.whl
	@$(@D)/bin/raftify_cli version
	@touch $@

py-test: $(OPTIMISED) ## step: run the gate's Python tests, or PYTEST_ARGS, on the wheel
	$(OPTIMISED_BIN)/pytest -n $(SYSTEM_WORKERS) -o testpaths=tests $(PYTEST_OPTIONS)

# ---- packages for other languages and machines

PREFIX ?= /usr/local
# The static library needs the GNU linker. To skip it: make install STATIC=no
STATIC ?= $(if $(filter Linux,$(shell uname)),yes,no)
STATIC_LIB ?= $(CARGO_TARGET_DIR)/static/libraftify_capi.a
PROFILE ?= release

static: $(STATIC_LIB) ## package: build the library for static linking (a second optimised build)

$(STATIC_LIB): $(RUST_SOURCES) | $(TOOLS)
	cargo rustc --package raftify-capi --locked --lib $(if $(filter release,$(PROFILE)),--release) --crate-type staticlib -- $(RUSTCFLAGS)
	@mkdir -p $(@D)
	packaging/own_symbols.sh $(CARGO_TARGET_DIR)/$(PROFILE)/libraftify_capi.a $@

install: $(WHEEL) $(if $(filter yes,$(STATIC)),$(STATIC_LIB)) ## package: install the libraries, headers and manual for other languages under PREFIX (default /usr/local)
	packaging/lay_out.sh "$(DESTDIR)$(PREFIX)" $(SHARED_LIB) $(if $(filter yes,$(STATIC)),$(STATIC_LIB))
	@: 'the system keeps a list of the libraries in its own directories'; \
	if [ -z "$(DESTDIR)" ] && [ "$$(id -u)" = 0 ] && ldconfig -NXv 2>/dev/null | grep "^$(PREFIX)/lib:" >/dev/null; then ldconfig; fi

# The platforms to build packages for, as Rust target names.
APPLE_SILICON := aarch64-apple-darwin
DIST ?= $(addprefix $(shell uname -m)-unknown-linux-,gnu musl) $(APPLE_SILICON)
RELEASE_DIST ?= $(shell cat packaging/targets.txt)

CROSS_TOOLS := $(WHEEL_ENV)/.cross-tools
$(CROSS_TOOLS): $(WHEEL_ENV)/.packages packaging/requirements.txt
	@$(call pip_install,$(@D)) --require-hashes --requirement packaging/requirements.txt
	@touch $@

dist: $(OPTIMISED) $(CROSS_TOOLS) ## package: build wheels, and archives for other languages, in dist/release: for older Linux systems, musl and Apple silicon
	packaging/dist.sh $(OPTIMISED_BIN)/python dist/raftify_ffi-*.whl dist/release $(DIST)

sdist: $(TOOLS) ## package: build the source distribution in dist/release
	@$(BIN)/uv build --sdist --out-dir dist/release --python $(VENV) --no-build-isolation --config-setting=--global-option=--quiet

# Only releases are pinned. A rust-toolchain.toml would make rustup download this version for every build.
RELEASE_RUST := 1.100.1

# The other tests of these packages need an emulator and musl's loader.
release: export CONDA_RUST := $(RELEASE_RUST)
release: ## package: check TAG and Rust's version, then build and test the sdist, the wheels and the C archives for every platform in dist/release; it uploads nothing
	@packaging/check_tag.sh "$${TAG:-}"
	@packaging/check_rust.sh $(RELEASE_RUST)
	@for target in $(RELEASE_DIST); do packaging/find_rustc.sh $$target >/dev/null; done
	rm -rf dist/release
	@$(MAKE) test-dist DIST="$(RELEASE_DIST)" PYTEST_ARGS="-k 'wheel or library'"
	@$(MAKE) sdist

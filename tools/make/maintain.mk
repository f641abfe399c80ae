# Generated files, and reports on the code.

.PHONY: lock audit notices header blocking reference coverage

UPGRADE ?= --upgrade
COMPILE = $(BIN)/uv pip compile --system-certs --quiet --no-annotate --custom-compile-command "make lock"
RESOLVE = $(COMPILE) $(foreach extra,apscheduler celery django example fastapi limits pydantic s3 sqlalchemy testing tls,--extra $(extra)) pyproject.toml

lock: | $(VENV)/.pip ## maintain: lock the dependencies of the tests and the tools, with hashes (UPGRADE= keeps the current versions)
	@$(call pip_install,$(VENV)) --constraint $(LOCK) uv
	$(RESOLVE) --group all $(UPGRADE) --universal --generate-hashes --output-file tests/requirements.txt
	$(COMPILE) packaging/requirements.in $(UPGRADE) --universal --generate-hashes --output-file packaging/requirements.txt
	$(COMPILE) packaging/audit/requirements.in $(UPGRADE) --universal --generate-hashes --output-file packaging/audit/requirements.txt
	$(COMPILE) packaging/site/requirements.in $(UPGRADE) --universal --generate-hashes --output-file packaging/site/requirements.txt
	$(COMPILE) tests/integrations/build-constraints.in $(UPGRADE) --universal --generate-hashes \
		--output-file tests/integrations/build-constraints.txt
	$(COMPILE) tests/integrations/applications.in $(UPGRADE) --universal --generate-hashes \
		--output-file tests/integrations/applications.txt
	$(COMPILE) tests/integrations/wagtail.in $(UPGRADE) --universal --generate-hashes --output-file tests/integrations/wagtail.txt
	@: 'the images pin the tested versions'; \
	for file in deploy/requirements.txt deploy/django/requirements.txt; do \
		awk -F '==| ' 'NR == FNR { locked[$$1] = $$2; next } /^[a-z]/ { $$0 = $$1 "==" locked[$$1] } 1' $(LOCK) $$file >$$file.new; \
		mv $$file.new $$file; \
	done

$(VENV)/audit/.packages: packaging/audit/requirements.txt | $(VENV)/.pip
	@$(call create_env,$<)

# Both audits run, even if the first fails.
audit: $(VENV)/audit/.packages ## maintain: look up Cargo.lock and tests/requirements.txt in the advisory databases; it needs the internet
	@failed=; \
	tools/run_tool.sh cargo-audit=0.22.1 audit $(CARGO_AUDIT_ARGS) || failed=" Cargo.lock"; \
	$(<D)/bin/pip-audit --strict --disable-pip --progress-spinner off --requirement $(LOCK) $(PIP_AUDIT_ARGS) || failed="$$failed $(LOCK)"; \
	for file in $$failed; do \
		echo "audit: $$file did not pass: it has a vulnerable package, or its advisory database was unreachable. See above" >&2; \
	done; \
	[ -z "$$failed" ]

NOTICES_TOOL_VERSION := 5.0.0
NOTICES_TOOL ?= $(abspath $(CARGO_TARGET_DIR))/cargo-bundle-licenses-$(NOTICES_TOOL_VERSION)

$(NOTICES_TOOL)/bin/cargo-bundle-licenses:
	cargo install --debug --locked --root $(NOTICES_TOOL) cargo-bundle-licenses@$(NOTICES_TOOL_VERSION)

notices: $(NOTICES_TOOL)/bin/cargo-bundle-licenses ## maintain: regenerate LICENSE-THIRD-PARTY after a change to the library's crates (a test fails while it is stale)
	@packaging/check_rust.sh $(RELEASE_RUST)
	PATH="$(<D):$$PATH" $(PYTHON) tools/generate_notices.py

header: $(TOOLS) ## maintain: regenerate include/raftify.h after a change to the C ABI (rust-test fails while it is stale)
	RAFTIFY_WRITE_HEADER=1 cargo test $(RUST) --test header

blocking: $(LINTERS) ## maintain: regenerate the blocking methods that only forward to an async one (a test fails while they are stale)
	$(LINT_BIN)/python tools/generate_blocking.py

reference: $(DEVELOP) ## maintain: regenerate docs/reference after a change to a public docstring or the CLI (a test fails while it is stale)
	$(BIN)/python tools/generate_reference.py

# The tool imports sqlite3, which test_lazy_imports.py would notice.
coverage: $(OPTIMISED) ## maintain: run the gate's Python tests, and list the lines of the package that they never ran
	rm -rf target/coverage
	$(<D)/bin/coverage run $(<D)/bin/pytest -n $(SYSTEM_WORKERS) tests $(PYTEST_OPTIONS) --ignore=tests/system/release/test_lazy_imports.py
	$(<D)/bin/coverage combine --quiet
	$(<D)/bin/coverage report

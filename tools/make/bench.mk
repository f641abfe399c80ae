# The benchmarks, which benches/README.md describes. They run on the optimised wheel.

.PHONY: bench bench-stress bench-scale bench-kit bench-startup bench-migrations bench-calls bench-disk bench-sql bench-postgres bench-busy bench-queries bench-parts plots

RUN_BENCH = BENCH_PYTHON="$${BENCH_PYTHON:-$(OPTIMISED_BIN)/python}" $(OPTIMISED_BIN)/python

bench: $(OPTIMISED) ## bench: compare proposals per second with other libraries, which it builds, in alternating windows
	@$(RUN_BENCH) benches/run.py $(BENCH)

bench-stress: $(OPTIMISED) ## bench: measure latency, failover, catch-up, startup and idle cost under stress against their goals (BENCH="--full" for long runs)
	@cd benches && $(RUN_BENCH) -m stress $(BENCH)

bench-scale: $(OPTIMISED) ## bench: measure speed by node count, command size and commands in flight
	@$(RUN_BENCH) benches/scale.py $(BENCH)

bench-kit: $(OPTIMISED) ## bench: compare the kit's locks, queues, dicts and rows with etcd and Redis
	@cd benches && $(RUN_BENCH) -m kit $(BENCH)

bench-migrations: $(OPTIMISED) ## bench: measure how long the activation of a class version pauses writes
	@$(RUN_BENCH) benches/migrations.py $(BENCH)

bench-startup: $(OPTIMISED) ## bench: measure the CPU time of imports and of short CLI commands
	@$(RUN_BENCH) benches/startup.py $(BENCH)

bench-calls: $(OPTIMISED) ## bench: count the Python calls of small operations, against their goals
	@$(RUN_BENCH) benches/python_calls.py

bench-disk: $(OPTIMISED) ## bench: measure what an SQL node writes for a backup, and to catch up
	@$(RUN_BENCH) benches/disk_writes.py $(BENCH)

bench-sql: $(OPTIMISED) ## bench: compare SQL transactions with replicated PostgreSQL
	@BENCH_PYTHON=$(OPTIMISED_BIN)/python $(MAKE) --silent -C benches/peers clients
	@$(RUN_BENCH) benches/sql_writes.py $(BENCH)

bench-postgres: $(OPTIMISED) ## bench: compare an order service on a datastore with replicated PostgreSQL
	@BENCH_PYTHON=$(OPTIMISED_BIN)/python $(MAKE) --silent -C benches/peers clients
	@$(RUN_BENCH) benches/against_postgres.py $(BENCH)

bench-busy: $(OPTIMISED) ## bench: count how often a blocking call waits for the GIL, next to psycopg and redis-py
	@BENCH_PYTHON=$(OPTIMISED_BIN)/python $(MAKE) --silent -C benches/peers clients
	@$(RUN_BENCH) benches/busy_host.py $(BENCH)

bench-queries: $(OPTIMISED) ## bench: measure a node beside slow queries and watches, with and without its limits on threads
	@$(RUN_BENCH) benches/slow_queries.py $(BENCH)

bench-parts: $(OPTIMISED) ## bench: benchmark components alone: the core without disk or network, the log engines, and the bridge in C and Python
	@cargo build --quiet --release --locked --package raftify-engine --example bench_core --example bench_log
	@mkdir -p benches/out
	@$(CARGO_TARGET_DIR)/release/examples/bench_core | tee benches/out/core.jsonl
	@$(CARGO_TARGET_DIR)/release/examples/bench_log --dir benches/out $(BENCH)
	@$(RUN_BENCH) benches/bridge.py $(BENCH)

plots: $(TOOLS) ## bench: plot the results of bench-scale and bench-stress in docs/reference/plots
	@$(call pip_install,$(VENV)) --requirement benches/requirements.txt
	@$(BIN)/python benches/plots.py $(BENCH)

"""`make bench`: this library beside others that package registries offer."""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from support.locations import ROOT
from support.plugins.skips import need
from support.running.processes import free_ports

BENCHES = ROOT / "benches"
#: Compiling raftify-py takes minutes, so it is measured only where it has been built already.
RAFTIFY_PY = ["raftify-py"] if (BENCHES / "out/peers/raftify/.installed").exists() else []
#: The packages of the other libraries have to be fetched and compiled first.
PATIENCE = 600.0
pytestmark = [pytest.mark.deep, pytest.mark.hangs_after(PATIENCE)]


def run(arguments: list[str], data: Path, **environment: str) -> subprocess.CompletedProcess[str]:
    ports = free_ports(40)
    # Some drivers use the next port as well.
    pairs = " ".join(str(port) for port in ports[::2] if port + 1 in ports)
    ours = {"BENCH_PYTHON": sys.executable, "BENCH_DATA": str(data), "BENCH_PORTS": pairs}
    return subprocess.run(
        [sys.executable, *arguments],
        cwd=BENCHES,
        env={**os.environ, **ours, **environment},
        capture_output=True,
        text=True,
        timeout=PATIENCE,
    )


def has_figures(cells: list[str]) -> bool:
    """Returns whether a row has measured a latency. Its rate may round to 0 on a slow machine."""
    rate, latency = (float(cell.split()[0]) for cell in cells[:2])
    return rate >= 0 and latency > 0


@pytest.mark.parametrize(
    "drivers",
    [
        ["python", "python-async", "python-many", "pysyncobj", *RAFTIFY_PY],
        pytest.param(
            ["hraft-wal", "hraft-boltdb", "etcd"],
            marks=[
                # These run in the process of the Go example, because they share its cache of
                # compiled packages.
                pytest.mark.xdist_group("go"),
            ],
        ),
    ],
)
def test_each_library_is_measured_and_ends_with_the_same_state_on_all_nodes(drivers: list[str], tmp_path: Path) -> None:
    if "etcd" in drivers:
        need("go")
    done = run(["run.py", "--only", "128x16,16384x4", "--windows", "1", *drivers], tmp_path)
    assert done.returncode == 0, done.stdout + done.stderr
    for cell in done.stdout.split(" B, ")[1:]:
        rows = {line.split("|")[1].strip(): line.split("|")[2:] for line in cell.splitlines() if line.startswith("| ")}
        for name in [*drivers, *(["python, a client"] if "python" in drivers else [])]:
            assert has_figures(rows[name]), cell
    assert "the nodes of each hold the same state" in done.stdout
    assert not any(tmp_path.iterdir())


def test_a_window_that_is_shorter_than_one_proposal_is_extended(tmp_path: Path) -> None:
    program = """
import json, types, turns

def ask(command, *_):
    seconds = int(command)
    done = 14 if seconds >= 3 else 0
    totals = dict.fromkeys(turns.WINDOW_TOTALS, seconds)
    return {"n": done, "errors": 0, "drained": True, "p50_ms": 3000, "p99_ms": 3000, **totals}

row = turns.Row("slow", types.SimpleNamespace(ask=ask), lambda seconds, warmup: str(seconds))
row.window(1, 0)
print(json.dumps([window["a second"] for window in row.windows]))
"""
    done = run(["-c", program], tmp_path)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout) == [14 / (1 + 2 + 4)]


def test_a_run_leaves_the_data_of_a_concurrent_run_alone(tmp_path: Path) -> None:
    inner = "import cluster; cluster.Cluster(cluster.HERE, 0).__exit__()"
    outer = f"""
import cluster, subprocess, sys
cluster.DATA.mkdir()
subprocess.run([sys.executable, "-c", {inner!r}], check=True)
assert cluster.DATA.exists()
"""
    done = run(["-c", outer], tmp_path)
    assert done.returncode == 0, done.stderr
    assert not any(tmp_path.iterdir())


def test_the_bridge_alone_is_measured(tmp_path: Path) -> None:
    done = run(["bridge.py", "--secs", ".2", "--windows", "1", "python"], tmp_path)
    assert done.returncode == 0, done.stdout + done.stderr
    rows = [json.loads(line) for line in done.stdout.splitlines()]
    assert len({(row["side"], row["in_flight"]) for row in rows}) == len(rows) == 4 + 4 + 4 + 3 + 4 + 4 + 2
    assert all(row["thread_us"] > 0 and "a_second" in row for row in rows), rows
    assert not any(tmp_path.iterdir())


@pytest.mark.deep
def test_models_are_compared_with_dataclasses(tmp_path: Path) -> None:
    done = run(["models.py", "--calls", "100", "--rounds", "1"], tmp_path)
    assert not done.stderr  # the exit status depends on a timing
    assert float(done.stdout.splitlines()[-1].split()[-1]) > 0


def test_python_calls_are_counted(tmp_path: Path) -> None:
    done = run(["python_calls.py"], tmp_path)
    counts = [int(row.split("|")[2]) for row in done.stdout.splitlines()[2:]]
    assert len(counts) == 3 and all(counts), done.stdout + done.stderr


def test_the_pause_of_a_migration_is_measured(tmp_path: Path) -> None:
    done = run(["migrations.py", "--rows", "100", "--cases", "convert-table"], tmp_path)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "| convert-table |" in done.stdout
    assert not any(tmp_path.iterdir())


def test_the_start_of_the_cli_is_measured(tmp_path: Path) -> None:
    done = run(["startup.py", "--rounds", "1"], tmp_path)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "| `raftify_cli get config colour` |" in done.stdout
    assert not any(tmp_path.iterdir())


def test_what_programs_share_is_measured(tmp_path: Path) -> None:
    done = run(["-m", "kit", "--only", "lock,insert", "--inflight", "8", "--windows", "1", "raftify"], tmp_path)
    assert done.returncode == 0, done.stdout + done.stderr
    rows = [line.split("|") for line in done.stdout.splitlines() if line.startswith("| raftify_ffi")]
    assert len(rows) == 2 and all(has_figures(row[2:]) for row in rows), done.stdout
    assert not any(tmp_path.iterdir())


def test_typed_calls_are_compared_with_proposals(tmp_path: Path) -> None:
    done = run(["run.py", "--only", "128x16", "--windows", "1", "python", "python-call"], tmp_path)
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.count("times the rate of propose") == 2, done.stdout


@pytest.mark.xdist_group("go")
def test_queries_are_compared_with_other_reads(tmp_path: Path) -> None:
    need("go")
    done = run(["run.py", "--reads", "--only", "128x16", "--windows", "1", "hraft-wal", "python-call"], tmp_path)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "times the rate of read(fn)" in done.stdout and "times the rate of VerifyLeader" in done.stdout


@pytest.mark.xdist_group("go")
def test_orders_are_stored_and_queried_beside_other_libraries(tmp_path: Path) -> None:
    need("go")
    done = run(["run.py", "--records", "--inflight", "16", "--windows", "1"], tmp_path)
    assert done.returncode == 0, done.stdout + done.stderr
    rows = [line.split("|") for line in done.stdout.splitlines() if line.startswith(("| hraft", "| py"))]
    assert len(rows) == 6 + 5 and all(has_figures(row[2:]) for row in rows), done.stdout
    assert done.stdout.count("times the CPU time of the call with 128 bytes") == 6
    assert not any(tmp_path.iterdir())


@pytest.mark.xdist_group("go")
def test_orders_are_stored_on_delayed_links(tmp_path: Path) -> None:
    need("go")
    drivers = ["hraft-order", "python-order-datastore"]
    done = run(["run.py", "--records", "--rtt", "10", "--inflight", "16", "--windows", "1", *drivers], tmp_path)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "commands that store an order, 16 in flight, round trips of 10 ms" in done.stdout
    rows = [line.split("|") for line in done.stdout.splitlines() if line.startswith(("| hraft", "| py"))]
    assert [row[1].strip() for row in rows] == drivers * 2, done.stdout
    # No machine can commit a command in less than one round trip.
    assert all(float(row[3].split()[0]) >= 10_000 for row in rows[:2]), done.stdout
    assert not any(tmp_path.iterdir())


def test_atomic_commands_are_compared_with_explicit_assignments(tmp_path: Path) -> None:
    done = run(["run.py", "--atomic"], tmp_path)
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.count("| at most 1.25 |") == 4, done.stdout
    assert "whole calls on one node" in done.stdout and not any(tmp_path.iterdir())


def test_a_datastore_is_compared_with_an_atomic_class(tmp_path: Path) -> None:
    done = run(["run.py", "--datastore"], tmp_path)
    assert done.returncode == 0, done.stdout + done.stderr
    assert (done.stdout.count("| at most 1.6 |"), done.stdout.count("| at most 0.5 |")) == (2, 2), done.stdout
    assert not any(tmp_path.iterdir())


def test_a_datastore_is_measured_with_each_kind_of_row(tmp_path: Path) -> None:
    program = "import datastore_rows as rows; rows.ROUNDS, rows.CALLS = 1, 256; rows.measure_calls()"
    done = run(["-c", program], tmp_path)
    assert done.returncode == 0, done.stdout + done.stderr
    assert (done.stdout.count("| store |"), done.stdout.count("| edit |")) == (4, 4), done.stdout
    assert not any(tmp_path.iterdir())


@pytest.mark.deep
def test_an_import_is_measured_for_each_format(tmp_path: Path) -> None:
    done = run(["table_import.py", "100", "1"], tmp_path)
    assert done.returncode == 0, done.stdout + done.stderr
    assert (done.stdout.count("| users.jsonl |"), done.stdout.count("| users.csv |")) == (2, 2), done.stdout
    assert not any(tmp_path.iterdir())


def test_the_restart_of_a_datastore_is_compared_with_another_build(tmp_path: Path) -> None:
    done = run(["run.py", "--restart"], tmp_path, BENCH_ORDERS="1000", BENCH_OLDER_PYTHON=sys.executable)
    assert done.returncode == 0, done.stdout + done.stderr
    assert re.search(r"1,000 orders and two indexes: [\d.]+ \([\d.]+\)", done.stdout), done.stdout
    assert not any(tmp_path.iterdir())


def test_a_datastore_is_compared_with_postgres(tmp_path: Path) -> None:
    if not shutil.which("initdb") and not any(Path("/usr/lib/postgresql").glob("*/bin/initdb")):
        pytest.skip("PostgreSQL is not installed")
    clients = ["make", "--silent", "-C", BENCHES / "peers", "clients", f"BENCH_PYTHON={sys.executable}"]
    subprocess.run(clients, check=True, timeout=PATIENCE)

    done = run(["against_postgres.py", "--rows", "400", "--windows", "1", "--secs", "0.05"], tmp_path)
    assert done.returncode == 0, done.stdout + done.stderr
    assert (done.stdout.count("| Datastore |"), done.stdout.count("| PostgreSQL |")) == (14, 14), done.stdout


def stress_figures(arguments: list[str], data: Path, **environment: str) -> dict[tuple[str, str], float]:
    """Returns the values of a stress run, by case and figure."""
    done = run(["-m", "stress", *arguments], data, **environment)
    assert done.returncode == 0, done.stdout + done.stderr
    assert not any(data.iterdir())
    rows = [line.strip("| ").split(" | ") for line in done.stdout.splitlines()[2:]]
    return {(case, figure): float(value.split()[0].replace(",", "")) for case, figure, value, *_ in rows}


def test_overload_is_measured_on_a_class_the_kit_and_sql(tmp_path: Path) -> None:
    cases = ["class-costly-2x-retries", "kit-costly-light", "sql-costly-2x"]
    figures = stress_figures(["overload", "--secs", "1", "--cases", ",".join(cases)], tmp_path)
    # Writes that sleep for 40 ms cannot be faster than this on any machine.
    assert all(0 < figures[case, "capacity"] <= 25 for case in cases), figures
    assert ("sql-costly-2x", "failures with an unknown outcome") in figures
    assert ("kit-costly-light", "locks lost by the light client") in figures


def test_each_fault_of_a_slow_leader_is_measured(tmp_path: Path) -> None:
    need("cc")
    cases = ["class-packets", "kit-disk", "class-frozen", "sql-loop"]
    figures = stress_figures(["slow_leader", "--secs", "1", "--jobs", "2", "--cases", ",".join(cases)], tmp_path)
    for case in cases:
        assert figures[case, "before the fault"] > 0
        assert (case, "writes kept after 10 s") in figures


def test_healthy_clusters_are_compared_with_another_build(tmp_path: Path) -> None:
    arguments = ["healthy", "--secs", "1", "--cases", "0ms-plain,80ms-bursts"]
    figures = stress_figures(arguments, tmp_path, BENCH_OLDER_PYTHON=sys.executable)
    assert figures["0ms-plain", "sequential writes, of the older build's"] > 0
    assert figures["80ms-bursts", "the same without a second round trip"] > 0


def test_the_pause_of_a_silent_leader_is_measured(tmp_path: Path) -> None:
    arguments = ["silent_leader", "--kills", "1", "--election-timeout", "0.5", "--cases", "kit-*"]
    assert stress_figures(arguments, tmp_path)["kit-silent", "median pause"] > 0


def test_calls_are_measured_beside_a_busy_thread(tmp_path: Path) -> None:
    done = run(["busy_host.py", "--only", "class", "kit", "sql", "--windows", "1"], tmp_path)
    assert done.returncode == 0, done.stdout + done.stderr
    rows = [line.split("|") for line in done.stdout.splitlines()[2:]]
    assert len(rows) == 6 and all(has_figures(row[2:]) for row in rows), done.stdout
    assert not any(tmp_path.iterdir())


def test_a_node_is_measured_beside_slow_queries(tmp_path: Path) -> None:
    done = run(["slow_queries.py", "--secs", "0.2", "--windows", "1"], tmp_path)
    assert done.returncode == 0, done.stdout + done.stderr
    rows = [line.split("|") for line in done.stdout.splitlines()[2:]]
    assert len(rows) == 4 and all(has_figures(row[3:]) for row in rows), done.stdout


def test_blocking_calls_are_measured(tmp_path: Path) -> None:
    done = run(["-m", "kit", "--only", "blocking", "--windows", "1", "raftify"], tmp_path)
    assert done.returncode == 0, done.stdout + done.stderr
    rows = [line.split("|") for line in done.stdout.splitlines() if line.startswith("| raftify_ffi, blocking")]
    assert len(rows) == 4 and all(has_figures(row[2:]) for row in rows), done.stdout


def test_round_trips_are_measured_on_delayed_links(tmp_path: Path) -> None:
    done = run(["-m", "kit", "--only", "round-trips", "--windows", "1", "--rtt", "5"], tmp_path)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "| DB-API: an autocommit write |" in done.stdout and "ORM transactions a second" in done.stdout
    assert not any(tmp_path.iterdir())


def test_a_django_page_is_measured(tmp_path: Path) -> None:
    done = run(["-m", "kit", "--only", "django", "--windows", "1", "--rtt", "5", "raftify"], tmp_path)
    assert done.returncode == 0, done.stdout + done.stderr
    rows = [line.split("|") for line in done.stdout.splitlines() if line.startswith(("| SQLite", "| raftify_ffi"))]
    assert len(rows) == 8 and all(has_figures(row[2:]) for row in rows[:4]), done.stdout
    assert not any(tmp_path.iterdir())


def test_a_window_that_is_shorter_than_its_driver_reports_is_doubted(tmp_path: Path) -> None:
    program = """
import types, turns

for name, reported in [("honest", 0.2), ("late", 2.0)]:
    totals = {**dict.fromkeys(turns.WINDOW_TOTALS, 1), "secs": reported, "heard": 0.2}
    seen = {"n": 10, "errors": 0, "drained": True, "p50_ms": 1, "p99_ms": 1, **totals}
    row = turns.Row(name, types.SimpleNamespace(ask=lambda *_: seen), lambda *_: "")
    row.window(1, 0)
    print(row.doubt())
"""
    done = run(["-c", program], tmp_path)
    assert done.returncode == 0, done.stderr
    honest, late = done.stdout.splitlines()
    assert honest == "" and late.startswith("late: a second of its windows is 0.10 s between MEASURE and END")


def test_what_cannot_be_built_is_left_out_unless_it_was_named(tmp_path: Path) -> None:
    for tool in ("make", "sh", "mkdir"):
        found = shutil.which(tool)
        assert found is not None
        (tmp_path / tool).symlink_to(found)
    done = run(["-c", "import cluster; print(cluster.drivers([], ['hraft-wal']))"], tmp_path, PATH=str(tmp_path))
    assert (done.returncode, done.stdout) == (0, "[]\n"), done.stderr
    assert "need Go" in done.stderr and "hraft-wal could not be built, see above: left out" in done.stderr
    done = run(["-c", "import cluster; print(cluster.drivers(['hraft-wal'], []))"], tmp_path, PATH=str(tmp_path))
    assert done.returncode != 0
    assert "need Go" in done.stderr and "hraft-wal could not be built, see above" in done.stderr


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        (["run.py", "nosuch"], "nosuch is no driver: name one of python, python-async"),
        (
            ["run.py", "--only", "128", "python"],
            "'128': bytes of a command (8 or more) x proposals in flight, as in 128x256",
        ),
        (["run.py", "--only", "128x1,7x1", "python"], "'7x1'"),
        (["run.py", "--windows", "0", "python"], "'0': a whole number from 1 on"),
        (["run.py", "--reads", "python"], "--reads needs one of these drivers: c, "),
        (["run.py", "--records", "python"], "python stores no orders"),
        (["run.py", "hraft-order"], "add --records"),
        (["run.py", "--rtt", "10", "python"], "--rtt needs --records"),
        (["run.py", "--records", "--rtt", "10", "pysyncobj-order"], "works with these drivers: hraft-order, "),
        (["-m", "stress", "overload", "--cases", "nosuch"], "no case matches 'nosuch'; choose from class-"),
        (["bridge.py", "nosuch"], "nosuch: a side is c or python"),
        (["bridge.py", "--windows", "0"], "0: a row takes one window or more"),
        (["bridge.py", "--secs", "0"], "0.0: seconds of a window are more than 0"),
    ],
)
def test_a_wrong_word_is_named(arguments: list[str], said: str, tmp_path: Path) -> None:
    done = run(arguments, tmp_path)
    assert done.returncode != 0
    assert said in done.stderr

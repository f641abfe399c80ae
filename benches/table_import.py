"""`python benches/table_import.py [ROWS] [NODES]`: `raftify_cli table import`, next to the release of BENCH_OLDER_PYTHON.

Each import gets a new cluster. The nodes run this file, so it uses only public names that the previous release has too.
"""

import asyncio
import csv
import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any

from cluster import DATA
from datastores import Nodes, serve
from turns import OLDER_PYTHON

from raftify_ffi import Datastore, Raft, Table, Unique


@dataclass
class User:
    name: str
    email: str
    age: int
    balance: float
    is_active: bool = True


class Plain(Datastore):
    users: Table[int, User]


class WithUnique(Datastore):
    users: Annotated[Table[int, User], Unique("email")]


CLASSES = {cls.__name__: cls for cls in (Plain, WithUnique)}


async def answer(raft: Raft[Any], cls: type[Any], request: str) -> Any:
    if request == "leader":
        return raft.status.leader_id
    return {"addr": raft.addr, "rows": await raft.read(lambda state: len(state.users)), "cpu": time.process_time()}


def users(count: int) -> Iterator[tuple[int, dict[str, Any]]]:
    for key in range(count):
        yield key, vars(User(f"User {key}", f"user{key * 7919 % count}.{key}@example.org", key % 90, key % 9973 / 4))


def write_files(directory: Path, count: int) -> None:
    with open(directory / "users.jsonl", "w") as file:
        file.writelines(json.dumps({"table": "users", "key": key, "value": row}) + "\n" for key, row in users(count))
    with open(directory / "users.csv", "w", newline="") as file:
        csv.writer(file).writerow(["key", *User.__annotations__])
        csv.writer(file).writerows([key, *row.values()] for key, row in users(count))


def measure(name: str, python: str, file: Path, count: int, size: int) -> str:
    with ExitStack() as stack:
        nodes = Nodes(name, stack, __file__, python, size)
        before = nodes.ask(nodes.leader, "facts")
        command = [python, "-m", "raftify_ffi.cli", "table", "import", before["addr"], file.name, "--timeout", "60"]
        command += ["--table", "users"] if file.suffix == ".csv" else []

        started = time.monotonic()
        process = subprocess.Popen(command, cwd=file.parent, stdout=subprocess.DEVNULL)
        _, status, usage = os.wait4(process.pid, 0)
        seconds, process.returncode = time.monotonic() - started, os.waitstatus_to_exitcode(status)

        after = nodes.ask(nodes.leader, "facts")
        if process.returncode or after["rows"] != count:
            raise SystemExit(f"the import exited with {process.returncode}, and stored {after['rows']:,} rows")
    cli_cpu, leader_cpu = usage.ru_utime + usage.ru_stime, after["cpu"] - before["cpu"]
    return f"{seconds:.1f} | {cli_cpu:.1f} | {leader_cpu:.1f} | {usage.ru_maxrss / 1024:.0f}"


def main(count: int = 1_000_000, size: int = 3) -> None:
    runs = [("this", sys.executable, "users.jsonl"), ("this", sys.executable, "users.csv")]
    runs += [("older", OLDER_PYTHON, "users.jsonl")] if OLDER_PYTHON else []

    DATA.mkdir(parents=True, exist_ok=True)
    write_files(DATA, count)
    print("| Class | Release | File | Seconds | CPU of the CLI | CPU of the leader | MiB of the CLI |")
    print("|---|---|---|---|---|---|---|")
    for name in CLASSES:
        for release, python, file in runs:
            print(f"| {name} | {release} | {file} | {measure(name, python, DATA / file, count, size)} |", flush=True)


if __name__ == "__main__":
    if sys.argv[1:2] and sys.argv[1] in CLASSES:
        asyncio.run(serve(CLASSES[sys.argv[1]], answer))
    else:
        main(*map(int, sys.argv[1:]))

"""The `django` workload: a page with 20 small queries, on SQLite, on PostgreSQL, and on three nodes of ours."""

import json
import shutil
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from cluster import DATA, HERE, START_TIMEOUT, Node, Server, cpu_seconds, free_ports
from turns import Row, Side, table, take_turns

from raftify_ffi import connect_blocking
from support.infrastructure.delayed_links import DelayedLinks

FOLDER = HERE / "kit"


class Postgres(Server):
    def cpu_seconds(self) -> float:
        """Includes its children, because it has a process for each connection."""
        pid = self._process.pid
        children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
        return sum(map(cpu_seconds, [pid, *map(int, children)]))


def postgres_programs() -> Path | None:
    """Returns the folder of PostgreSQL's server. Debian does not put it on the PATH."""
    found = shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
    if found is None:
        print("bench: there is no PostgreSQL on this machine: postgres is left out", file=sys.stderr)
    return Path(found).resolve().parent if found else None


class Sites:
    """The servers, and a site for each row. With `links`, a site reaches directly only what is on its own host."""

    def __init__(self, stack: ExitStack, links: DelayedLinks | None) -> None:
        self._stack, self._links = stack, links
        self._directory = DATA / ("django" if links is None else "django-delayed")
        self.rows: list[Row] = []

    def _addresses(self, count: int) -> list[tuple[str, str]]:
        """Returns the address on which each server listens, and the one at which other hosts reach it."""
        own = public = free_ports(count * (1 if self._links is None else 2))
        if self._links is not None:
            own, public = own[:count], own[count:]
            self._stack.enter_context(self._links.forwarding(dict(zip(public, own))))
        return [(f"127.0.0.1:{one}", f"127.0.0.1:{other}") for one, other in zip(own, public)]

    def _started(self, node: Node) -> Node:
        self._stack.callback(node.stop)
        return node

    def _add(self, name: str, servers: list[Node], **database: Any) -> None:
        label, options = f"django-site-{len(self.rows)}", [json.dumps({"CONN_MAX_AGE": None, **database})]
        site = self._started(Node(FOLDER / "django-site", 0, "", self._directory / label, options, label))
        site.hear_word("READY", 2 * START_TIMEOUT)
        self.rows.append(Row(name, Side(name, servers, 1, "", site), "page 8 1 {} {}".format, by_client=True))

    def add_sqlite(self) -> None:
        self._add("SQLite", [], ENGINE="django.db.backends.sqlite3", NAME=str(self._directory / "stock.db"))

    def add_postgres(self, programs: Path) -> None:
        ((own, public),) = self._addresses(1)
        directory = Path(self._stack.enter_context(tempfile.TemporaryDirectory()))  # its user may not reach DATA
        server = self._started(Postgres(FOLDER / "postgres", 1, f"1={own}", directory, [str(programs)], "postgres"))
        host, port = public.split(":")
        engine = "django.db.backends.postgresql"
        self._add("PostgreSQL", [server], ENGINE=engine, HOST=host, PORT=port, USER="bench", NAME="postgres")

    def add_raftify(self) -> None:
        """The local node is a follower, as it is on most hosts."""
        addrs = dict(enumerate(self._addresses(3), start=1))
        peers = ",".join(f"{number}={public}" for number, (_, public) in addrs.items())
        nodes = [
            self._started(
                Server(FOLDER / "django-sql", number, peers, self._directory, ["--listen-addr", own], "django")
            )
            for number, (own, _) in addrs.items()
        ]
        with connect_blocking(addrs[1][0]) as client:
            while not (leader := client.status(timeout=START_TIMEOUT).leader_id):
                time.sleep(0.05)
        ours = {"ENGINE": "raftify_ffi.contrib.django.db", "NAME": f"raftify://{addrs[leader][1]}"}
        self._add("raftify_ffi", nodes, **ours)
        ours["NAME"] += f"?local={addrs[leader % 3 + 1][0]}"
        self._add("raftify_ffi, local", nodes, **ours)
        self._add("raftify_ffi, local, CONN_MAX_AGE=0", nodes, **ours, CONN_MAX_AGE=0)


@contextmanager
def warm_rows(has_raftify: bool, postgres: Path | None, links: DelayedLinks | None = None) -> Iterator[list[Row]]:
    with ExitStack() as stack:
        sites = Sites(stack, links)
        sites.add_sqlite()
        if postgres is not None:
            sites.add_postgres(postgres)
        if has_raftify:
            sites.add_raftify()
        take_turns(sites.rows, 1, 1, 0)
        for row in sites.rows:
            row.clear()
        yield sites.rows


def latencies(rows: list[Row], windows: int, secs: int) -> list[float]:
    """Returns the median time of a page for each row, in seconds."""
    take_turns(rows, windows, secs, 0)
    return [statistics.median(window["p50 us"] for window in row.windows[-windows:]) / 1e6 for row in rows]


def measure(has_raftify: bool, postgres: Path | None, windows: int, secs: int, delay: float) -> None:
    """Prints the figures of a page, and then its round trips, which are the time that a delay adds over that delay."""
    with warm_rows(has_raftify, postgres) as rows:
        take_turns(rows, windows, secs, 0)
        print(f"\na Django page with 20 small queries\n\n{table(rows)}", flush=True)
    with warm_rows(has_raftify, postgres, links := DelayedLinks()) as rows:
        direct = latencies(rows, windows, secs)
        links.seconds = delay
        delayed = latencies(rows, windows, secs)
        links.seconds = 0.0
    print(f"\n| | round trips of {delay * 1000:g} ms between hosts |\n|---|---|")
    for row, before, after in zip(rows, direct, delayed):
        print(f"| {row.name} | {max(0.0, after - before) / delay:.1f} |", flush=True)

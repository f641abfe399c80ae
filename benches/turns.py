"""Clusters that run at the same time and take turns in short windows. So other work on the machine
slows all of them alike."""

import argparse
import os
import socket
import statistics
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from cluster import DATA, HERE, START_TIMEOUT, Node, device_flushes, free_ports

#: The shortest part of a window that may lie between MEASURE and END. A driver that begins later
#: than it says has been idle for the rest.
SHORTEST_SPAN = 0.95
#: The run fails if a cluster completes no proposal for this long.
LONGEST_STALL_SECONDS = 30
#: The measurements that add up when a window is extended.
WINDOW_TOTALS = ("secs", "heard", "cpu", "own", "flushes", "switches")
#: A Python that has another release of raftify_ffi. Every cluster of ours in Python then gets a twin on that release,
#: whose name ends with `OLDER`.
OLDER_PYTHON = os.environ.get("BENCH_OLDER_PYTHON") and os.path.abspath(os.environ["BENCH_OLDER_PYTHON"])
OLDER = " (older)"
FIGURES = {
    "a second": "{:.0f}",
    "p50 us": "{:.0f}",
    "p99 us": "{:.0f}",
    "CPU us": "{:.2f}",
    "own CPU us": "{:.2f}",
    "flushes": "{:.3f}",
    "switches": "{:.2f}",
}


@dataclass(frozen=True)
class Cell:
    payload: int
    inflight: int

    @classmethod
    def parse(cls, text: str) -> Cell:
        """Reads a cell such as `128x256`."""
        payload, _, inflight = text.partition("x")
        if not (payload.isdecimal() and inflight.isdecimal() and int(payload) >= 8 and int(inflight) >= 1):
            raise argparse.ArgumentTypeError(
                f"{text!r}: bytes of a command (8 or more) x proposals in flight, as in 128x256"
            )
        return cls(int(payload), int(inflight))

    @classmethod
    def parse_all(cls, text: str) -> list[Cell]:
        return [cls.parse(cell) for cell in text.split(",")]


def positive(text: str) -> int:
    """Reads a positive number from the command line."""
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text!r}: a whole number from 1 on")
    return int(text)


def python_of(side_name: str) -> str | None:
    return OLDER_PYTHON if side_name.endswith(OLDER) else None


def free_pairs(count: int) -> list[int]:
    """Returns free ports whose next port is free as well, because some drivers take both."""
    found: list[int] = []
    while len(found) < count:
        (port,) = free_ports(1)
        with socket.socket() as following:
            try:
                following.bind(("127.0.0.1", port + 1))
            except OSError, OverflowError:
                continue
        if all(abs(port - other) > 1 for other in found):
            found.append(port)
    return found


@contextmanager
def delayed_ports(count: int, rtt_ms: int) -> Iterator[dict[int, int]]:
    """Runs proxies with this round-trip time. Yields their ports, each with the free port that it forwards to."""
    sys.path.append(str(HERE.parent / "tests"))
    from support.infrastructure.delayed_links import DelayedLinks

    ports = free_pairs(2 * count)
    proxies = dict(zip(ports[:count], ports[count:]))
    links = DelayedLinks()
    links.seconds = rtt_ms / 1000
    with links.forwarding(proxies):
        yield proxies


@dataclass(frozen=True)
class Mark:
    """The work that all nodes and the disk had done at one end of a window, and the time of that by
    our clock."""

    at: float
    cpu: float
    #: The CPU time of the process that proposes.
    own: float
    flushes: int
    switches: dict[str, int]

    @classmethod
    def now(cls, nodes: list[Node], asked: Node) -> Mark:
        at, own = time.perf_counter(), asked.cpu_seconds()
        cpu = sum(node.cpu_seconds() for node in nodes)
        switches = {thread: count for node in nodes for thread, count in node.switches().items()}
        return cls(at, cpu, own, device_flushes(DATA), switches)

    def since(self, before: Mark) -> dict[str, float]:
        return {
            "heard": self.at - before.at,
            "cpu": self.cpu - before.cpu,
            "own": self.own - before.own,
            "flushes": self.flushes - before.flushes,
            # The switches of threads that have ended are not known.
            "switches": sum(count - before.switches.get(thread, 0) for thread, count in self.switches.items()),
        }


@dataclass
class Side:
    """A cluster that waits for its turn."""

    name: str
    nodes: list[Node]
    leader: int
    #: The addresses, as the nodes were given them.
    peers: str
    #: A program that is no member and proposes as well.
    client: Node | None = None
    #: A `raftify_cli archive run`, whose CPU time counts towards the cluster's.
    archiver: Node | None = None

    @classmethod
    def start(cls, name: str, folder: Path, size: int, directory: Path, proxies: dict[int, int] | None = None) -> Side:
        """With `proxies` from `delayed_ports`, each node listens behind one of them."""
        ports = list(proxies or free_pairs(size))
        peers = ",".join(f"{i}=127.0.0.1:{port}" for i, port in enumerate(ports, 1))
        nodes = []
        for i, port in enumerate(ports, 1):
            options = ["--listen", f"127.0.0.1:{proxies[port]}"] if proxies else []
            nodes.append(Node(folder, i, peers, directory / str(i), options, label=name, python=python_of(name)))
        try:
            leader = max(int(node.hear_word("READY", START_TIMEOUT)) for node in nodes) or 1
        except BaseException:
            for node in nodes:
                node.stop()
            raise
        return cls(name, nodes, leader, peers)

    def start_client(self, folder: Path, directory: Path) -> None:
        """Starts a client's program, which begins at the leader."""
        peers = sorted(self.peers.split(","), key=lambda peer: not peer.startswith(f"{self.leader}="))
        self.client = Node(
            folder, 0, ",".join(peers), directory, label=f"{self.name}-client", python=python_of(self.name)
        )
        self.client.hear_word("READY", START_TIMEOUT)

    def stop(self) -> None:
        for node in filter(None, [self.client, self.archiver, *self.nodes]):
            node.stop()

    def ask(self, command: str, seconds: float, at: int | None = None, client: Node | None = None) -> dict[str, Any]:
        """Runs one workload, on the present leader, at one node, or in a client's program. Adds to
        its answer what all processes and the disk did in the window: `cpu` in seconds, `own`, the
        part of the process that was asked, `switches`, `flushes`, and `heard`, the length of the
        window by our clock. No second process is asked meanwhile."""
        marks: dict[str, Mark] = {}
        for _ in range(10):
            asked = client or self.nodes[(self.leader if at is None else at) - 1]
            processes = [*self.nodes, *filter(None, [client, self.archiver])]

            def heard(line: str, processes: list[Node] = processes, asked: Node = asked) -> None:
                if line in ("MEASURE", "END"):
                    marks[line] = Mark.now(processes, asked)

            asked.say(command)
            answer = asked.hear_json(seconds + 90, heard)
            if "error" not in answer:
                return {**answer, **marks["END"].since(marks["MEASURE"])}
            self.leader = answer.get("leader") or self.leader
            time.sleep(0.2)
        raise SystemExit(f"bench: no leader of {self.name} stays one")

    def converged(self) -> bool:
        """Whether all nodes have the same state. Followers may still apply entries when the last
        answer has left the leader, so they are asked again for up to 20 seconds."""
        deadline = time.monotonic() + 20
        while True:
            for node in self.nodes:
                node.say("STATE")
            states = [node.hear_json(20) for node in self.nodes]
            equal = all(state == states[0] for state in states)
            if equal or time.monotonic() > deadline:
                return equal
            time.sleep(0.2)


@dataclass
class Row:
    """One workload of one cluster, with its windows so far."""

    name: str
    side: Side
    #: Returns the command for a window and a warm-up in seconds.
    command: Callable[[int, int], str]
    on_follower: bool = False
    #: Whether the side's client proposes, and not a node.
    by_client: bool = False
    windows: list[dict[str, float]] = field(default_factory=list)
    #: For each window, the seconds by our clock for each second that the node reports.
    spans: list[float] = field(default_factory=list)

    def window(self, seconds: int, warmup: int) -> None:
        at = self.side.leader % len(self.side.nodes) + 1 if self.on_follower else None
        client = self.side.client if self.by_client else None
        seen = self.side.ask(self.command(seconds, warmup), seconds + warmup, at, client)
        # A window in which nothing completes is followed by a longer one. Both count, so the stall lowers the rate.
        while not seen["n"] and not seen["errors"] and seen["drained"] and seen["secs"] < LONGEST_STALL_SECONDS:
            seconds *= 2
            more = self.side.ask(self.command(seconds, 0), seconds, at, client)
            seen = {**more, **{total: seen[total] + more[total] for total in WINDOW_TOTALS}}
        if seen["errors"] or not seen["n"] or not seen["drained"]:
            raise SystemExit(f"bench: {self.name}: proposals failed, or did not come back: {seen}")
        done = seen["n"]
        self.spans.append(seen["heard"] / seen["secs"])
        self.windows.append(
            {
                "a second": done / seen["secs"],
                "p50 us": seen["p50_ms"] * 1e3,
                "p99 us": seen["p99_ms"] * 1e3,
                "CPU us": seen["cpu"] / done * 1e6,
                "own CPU us": seen["own"] / done * 1e6,
                "flushes": seen["flushes"] / done,
                "switches": seen["switches"] / done,
            }
        )

    def clear(self) -> None:
        self.windows.clear()
        self.spans.clear()

    def doubt(self) -> str:
        """Returns the reason why the figures do not count, or an empty text if they do. END may
        come late, with the answer after the last one that counts. MEASURE may not."""
        span = statistics.median(self.spans)
        if span > SHORTEST_SPAN:
            return ""
        return f"{self.name}: a second of its windows is {span:.2f} s between MEASURE and END, so what it says of a second is not so"

    def ratios(self, other: Row, figure: str) -> list[float]:
        """Returns the ratio of a figure to that of another row, for each round."""
        return [ours[figure] / max(theirs[figure], 1e-9) for ours, theirs in zip(self.windows, other.windows)]

    def line(self, first: Row) -> str:
        """Returns the medians. In parentheses are the ratios to the first row's windows of the same
        rounds: their median and the middle half of them."""
        cells = []
        for figure, form in FIGURES.items():
            text = form.format(statistics.median(window[figure] for window in self.windows))
            if self is not first:
                ratios = self.ratios(first, figure)
                text += f" ({statistics.median(ratios):.2f} x"
                if len(ratios) > 3:
                    low, _, high = statistics.quantiles(ratios, n=4)
                    text += f"; {low:.2f}-{high:.2f}"
                text += ")"
            cells.append(text)
        return f"| {self.name} | " + " | ".join(cells) + " |"


def take_turns(rows: list[Row], rounds: int, seconds: int, warmup: int) -> None:
    for turn in range(rounds):
        # The order changes, so that no row always follows the same one.
        for row in rows[turn % len(rows) :] + rows[: turn % len(rows)]:
            row.window(seconds, warmup)


def table(rows: list[Row]) -> str:
    head = ["| | " + " | ".join(FIGURES) + " |", "|---|" + "---|" * len(FIGURES)]
    lines = head + [row.line(rows[0]) for row in rows]
    twins = {row.name.replace(OLDER, ""): row for row in rows if OLDER in row.name}
    for row in rows:
        if older := twins.get(row.name):
            cpu, rate = (statistics.median(row.ratios(older, figure)) for figure in ("CPU us", "a second"))
            lines.append(
                f"\n{row.name}: {cpu:.2f} times the CPU time and {rate:.2f} times the rate of the older release"
            )
    return "\n".join(lines)

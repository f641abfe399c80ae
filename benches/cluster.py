"""Bench nodes as processes of this machine: starts, asks, watches and kills them. This module knows
the protocol of README.md and nothing of what is measured."""

import atexit
import functools
import json
import os
import queue
import shutil
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
OUT = HERE / "out"


def make(folder: str, *targets: str) -> list[str]:
    return ["make", "--silent", "-C", str(HERE / folder), *targets]


RUST = ["cargo", "build", "--release", "--locked", "-p", "raftify-engine", "--example", "bench_node"]
C = make("raftify_c")
UVLOOP = ["pip", "install", "--quiet", "--disable-pip-version-check", "uvloop>=0.21"]
#: The drivers. Each has a folder that contains the program `node`, and the command that builds it. Our variants
#: come first, followed by the other libraries.
DRIVERS: dict[str, tuple[str, list[str]]] = {
    "python": ("raftify_ffi_python", []),
    "python-async": ("variants/python-async", []),
    "python-call": ("variants/python-call", []),
    "python-many": ("variants/python-many", []),
    "python-order-datastore": ("variants/python-order-datastore", []),
    "python-order-dict": ("variants/python-order-dict", []),
    "python-order-table": ("variants/python-order-table", []),
    "python-uvloop": ("variants/python-uvloop", [os.environ.get("BENCH_PYTHON", sys.executable), "-m", *UVLOOP]),
    "rust": ("raftify_engine_rust", RUST),
    "rust-futures": ("variants/rust-futures", RUST),
    "c": ("raftify_c", C),
    "c-lmdb": ("variants/c-lmdb", C),
    "c-tls": ("variants/c-tls", make("raftify_c", "all", "certificates")),
    "hraft-wal": ("peers/hraft-wal", make("peers", "hashicorp")),
    "hraft-boltdb": ("peers/hraft-boltdb", make("peers", "hashicorp")),
    "hraft-order": ("peers/hraft-order", make("peers", "hashicorp")),
    "etcd": ("peers/etcd", make("peers", "etcd")),
    "pysyncobj": ("peers/pysyncobj", make("peers", "pysyncobj")),
    "pysyncobj-order": ("peers/pysyncobj-order", make("peers", "pysyncobj")),
    "raftify-py": ("peers/raftify-py", make("peers", "raftify-py")),
}
PEERS = [name for name, (folder, _) in DRIVERS.items() if folder.startswith("peers/")]
#: The directories of the nodes. Each run has its own, so that several can run concurrently.
DATA = Path(os.environ.get("BENCH_DATA") or OUT) / f"data-{os.getpid()}"
atexit.register(shutil.rmtree, DATA, ignore_errors=True)
START_TIMEOUT = 60.0
#: The ports that the caller keeps free for the nodes. If there are none, free ports are looked for.
PORTS = [int(port) for port in os.environ.get("BENCH_PORTS", "").split()]


@functools.cache
def build(driver: str) -> Path:
    """Builds the program of a driver, once, and returns its folder. With `BENCH_BUILT=1` it has
    been built already. The path of a folder stands for that folder."""
    if driver not in DRIVERS:
        if not os.access(Path(driver) / "node", os.X_OK):
            raise SystemExit(
                f"bench: {driver} is no driver: name one of {', '.join(DRIVERS)}, or a folder with a program `node`"
            )
        return Path(driver).resolve()
    folder, command = DRIVERS[driver]
    if command and not os.environ.get("BENCH_BUILT") and subprocess.run(command, cwd=HERE.parent).returncode != 0:
        raise SystemExit(f"bench: {driver} could not be built, see above")
    return HERE / folder


def drivers(named: list[str], default: list[str]) -> list[tuple[str, Path]]:
    """Returns name and folder of each driver that was named, or else of the default ones. Of the
    default ones, another library that cannot be built is left out."""
    found = []
    for name in dict.fromkeys(named or default):
        try:
            folder = build(name)
        except SystemExit as error:
            if named or name not in PEERS:
                raise
            print(f"{error}: left out\n", file=sys.stderr)
        else:
            found.append((name if name in DRIVERS else folder.name, folder))
    return found


def free_ports(count: int) -> list[int]:
    if PORTS:
        return [PORTS.pop() for _ in range(count)]
    held = [socket.socket() for _ in range(count)]
    try:
        for listener in held:
            listener.bind(("127.0.0.1", 0))
        return [listener.getsockname()[1] for listener in held]
    finally:
        for listener in held:
            listener.close()


def device_flushes(path: Path) -> int:
    """Returns the number of flushes that the disk under this path has completed for any process, or
    0 where the system does not say."""
    device = path.stat().st_dev
    about = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}").resolve()
    if (about / "partition").exists():
        about = about.parent
    try:
        fields = (about / "stat").read_text().split()
    except OSError:
        return 0
    return int(fields[15]) if len(fields) > 15 else 0


def syncs_per_second(directory: Path, seconds: float) -> float:
    """Returns how many appends of 4 KiB a second this disk makes durable, one after the other."""
    path = directory / "syncs"
    descriptor = os.open(path, os.O_CREAT | os.O_WRONLY | os.O_APPEND, 0o600)
    try:
        block, count, start = os.urandom(4096), 0, time.perf_counter()
        while time.perf_counter() - start < seconds:
            os.write(descriptor, block)
            os.fdatasync(descriptor)
            count += 1
        return count / (time.perf_counter() - start)
    finally:
        os.close(descriptor)
        path.unlink()


def cpu_seconds(pid: int) -> float:
    """Returns a process's user and system time so far, to the nanosecond, or 0 where the system does not say."""
    try:
        # This is the clock that clock_getcpuclockid(3) returns. It counts all threads of the process, including
        # threads that have exited.
        return time.clock_gettime((~pid << 3) | 2)
    except OSError:
        return 0.0


def busy_seconds() -> float:
    """Returns the CPU time that the whole machine has used so far."""
    user, nice, system, _, _, *interrupts = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + sum(interrupts)) / os.sysconf("SC_CLK_TCK")


class Node:
    """One process. If its directory exists already, the node starts again in it."""

    def __init__(
        self,
        driver: Path,
        node_id: int,
        peers: str,
        directory: Path,
        options: Iterable[str] = (),
        label: str = "node",
        python: str | None = None,
    ) -> None:
        """Starts the node. Its stderr goes to `OUT/LABEL-ID.err`. `python` overrides `BENCH_PYTHON`."""
        self.id = node_id
        directory.mkdir(parents=True, exist_ok=True)
        OUT.mkdir(exist_ok=True)
        self._log = (OUT / f"{label}-{node_id}.err").open("w")
        command = [str(driver / "node"), "--id", str(node_id), "--peers", peers, "--dir", str(directory), *options]
        self.begun = time.perf_counter()
        env = None if python is None else {**os.environ, "BENCH_PYTHON": python}
        self._process = subprocess.Popen(
            command, cwd=directory, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=self._log, text=True
        )
        self._lines: queue.Queue[str | None] = queue.Queue()
        #: Every line of the node that is one word.
        self.heard: list[str] = []
        threading.Thread(target=self._read, daemon=True).start()

    def _read(self) -> None:
        for line in self._process.stdout or ():
            if line.strip().isalpha():
                self.heard.append(line.strip())
            self._lines.put(line.strip())
        self._lines.put(None)

    def say(self, line: str) -> None:
        if self._process.stdin is not None:
            self._process.stdin.write(line + "\n")
            self._process.stdin.flush()

    def hear(self, timeout: float) -> str:
        try:
            line = self._lines.get(timeout=timeout)
        except queue.Empty:
            raise SystemExit(f"bench: node {self.id} says nothing; see {self._log.name}") from None
        if line is None:
            raise SystemExit(f"bench: node {self.id} ended; see {self._log.name}")
        return line

    def hear_now(self) -> str | None:
        """Returns a line that has arrived already, if there is one."""
        return None if self._lines.empty() else self.hear(1)

    def hear_json(self, timeout: float, heard: Callable[[str], None] = lambda _: None) -> dict[str, Any]:
        while not (line := self.hear(timeout)).startswith("{"):
            heard(line)
        answer: dict[str, Any] = json.loads(line)
        return answer

    def hear_word(self, word: str, timeout: float) -> str:
        """Returns the text behind this word, from the first line that begins with it. Lines before
        that one are dropped."""
        while True:
            first, _, rest = self.hear(timeout).partition(" ")
            if first == word:
                return rest

    def status(self) -> dict[str, Any]:
        """Asks for the node's status. Lines that come before the answer are dropped, so this must
        not be called while one of them is waited for."""
        self.say("STATUS")
        answer: dict[str, Any] = json.loads(self.hear_word("STATUS", 30))
        return answer

    def cpu_seconds(self) -> float:
        return cpu_seconds(self._process.pid)

    def resident_mb(self) -> float:
        """Returns the resident memory in megabytes, or 0 where there is no /proc."""
        return self._proc_status("VmRSS") / 1e3 * 1.024

    def threads(self) -> int:
        return self._proc_status("Threads")

    def switches(self) -> dict[str, int]:
        """Returns for each thread how often the scheduler took a core from it, or the thread gave
        it back."""
        try:
            return {
                task.name: sum(
                    int(line.split()[1])
                    for line in (task / "status").read_text().splitlines()
                    if "ctxt_switches" in line
                )
                for task in Path(f"/proc/{self._process.pid}/task").iterdir()
            }
        except OSError:
            return {}

    def _proc_status(self, field: str) -> int:
        try:
            lines = Path(f"/proc/{self._process.pid}/status").read_text().splitlines()
        except OSError:
            return 0
        return next((int(line.split()[1]) for line in lines if line.startswith(field + ":")), 0)

    def kill(self) -> None:
        """Kills the process immediately (SIGKILL)."""
        self._process.kill()
        self._process.wait()
        self._log.close()

    def stop(self) -> None:
        if self._process.poll() is None and self._process.stdin is not None:
            self._process.stdin.close()
        try:
            self._process.wait(10)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        self._log.close()


class Server(Node):
    """A server that knows nothing of the bench protocol. A signal ends it."""

    def stop(self) -> None:
        self._process.terminate()
        super().stop()


class Cluster:
    """The nodes 1 to `size` of one cluster. Their directories are under `DATA`, which is removed
    when this ends."""

    def __init__(self, driver: Path, size: int, options: Iterable[str] = ()) -> None:
        self._driver = driver
        self._options = list(options)
        shutil.rmtree(DATA, ignore_errors=True)
        ports = free_ports(size)
        self.addrs = ",".join(f"127.0.0.1:{port}" for port in ports)
        self._peers = ",".join(f"{i}=127.0.0.1:{port}" for i, port in enumerate(ports, 1))
        self.nodes: dict[int, Node] = {}

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, *_: object) -> None:
        for node in list(self.nodes.values()):
            node.stop()
        shutil.rmtree(DATA, ignore_errors=True)

    def start(self, *ids: int) -> None:
        for node_id in ids:
            directory = DATA / str(node_id)
            self.nodes[node_id] = Node(self._driver, node_id, self._peers, directory, self._options)

    def ready(self) -> None:
        """Waits until every running node knows a leader. This is for nodes that were started and
        have not been asked anything yet."""
        for node in self.nodes.values():
            node.hear_word("READY", START_TIMEOUT)

    def kill(self, node_id: int) -> None:
        self.nodes.pop(node_id).kill()

    def leader(self, timeout: float = START_TIMEOUT) -> Node:
        """Returns the node that says that it leads, once there is one. No other answer of a node
        may be waited for meanwhile."""
        until = time.monotonic() + timeout
        while time.monotonic() < until:
            for node in self.nodes.values():
                status = node.status()
                if status["leader_id"] == node.id:
                    return node
            time.sleep(0.05)
        raise SystemExit("bench: no node leads")

    def fill(self, payload: int, count: int, inflight: int = 2048) -> dict[str, Any]:
        """Proposes so many entries on the leader."""
        leader = self.leader()
        leader.say(f"FILL {payload} {inflight} {count}")
        answer = leader.hear_json(60 + count / 1000)
        if answer.get("errors") or "error" in answer:
            raise SystemExit(f"bench: the cluster could not be filled: {answer}")
        return answer


def settings(**values: object) -> list[str]:
    """Returns these settings as options of the drivers."""
    return [part for name, value in values.items() for part in ("--set", f"{name}={value}")]


def wait_until(holds: Callable[[], bool], timeout: float, every: float = 0.01) -> float:
    """Waits until the condition holds. Returns the seconds that this took."""
    begun = time.perf_counter()
    while not holds():
        if time.perf_counter() - begun > timeout:
            raise SystemExit(f"bench: waited {timeout:.0f} s in vain")
        time.sleep(every)
    return time.perf_counter() - begun


def quantile(values: Iterable[float], part: float) -> float:
    """Returns the value that this part of all values lies below, or 0 if there are none."""
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, int(part * len(ordered)))] if ordered else 0.0

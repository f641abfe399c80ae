"""The driver's side of the bench protocol (README.md): it reads commands from stdin, keeps
proposals in flight, and reports the figures."""

import asyncio
import itertools
import json
import os
import struct
import sys
import threading
import time
import zlib
from collections.abc import Awaitable, Callable, Mapping
from concurrent.futures import ThreadPoolExecutor

Propose = Callable[[bytes], Awaitable[object]]
ProposeMany = Callable[[list[bytes]], Awaitable[object]]

#: The longest wait for the answers to the last proposals of a run, in seconds.
DRAIN = 20.0
#: The number of keys, unless the payloads are large.
KEYS = 10_000


def say(line: str) -> None:
    # Each line is one write, because the reader notes the time of its arrival.
    os.write(1, line.encode() + b"\n")


def key_of(command: bytes) -> int:
    return int.from_bytes(command[:8], "big")


class Map:
    """The replicated state: a map from 8-byte keys to values. It is equal on all nodes when a run
    is over."""

    def __init__(self) -> None:
        self.values: dict[bytes, bytes] = {}
        self.applied = 0

    def put(self, command: bytes) -> None:
        self.values[command[:8]] = command[8:]
        self.applied += 1

    def dump(self) -> bytes:
        parts = [struct.pack(">Q", self.applied)]
        for key, value in self.values.items():
            parts += (key, struct.pack(">I", len(value)), value)
        return b"".join(parts)

    def load(self, dumped: bytes) -> None:
        self.values = {}
        (self.applied,) = struct.unpack_from(">Q", dumped)
        at = 8
        while at < len(dumped):
            key = dumped[at : at + 8]
            (size,) = struct.unpack_from(">I", dumped, at + 8)
            self.values[key] = dumped[at + 12 : at + 12 + size]
            at += 12 + size

    def state(self) -> dict[str, int]:
        digest = 0
        for key in sorted(self.values):
            digest = zlib.crc32(self.values[key], zlib.crc32(key, digest))
        return {"applied": self.applied, "keys": len(self.values), "digest": digest}


class Window:
    """The common part of every workload, however it proposes. Only proposals that are answered
    inside the window count."""

    def __init__(self, payload: int) -> None:
        value = os.urandom(payload - 8)
        # This keeps the state at 16 MiB or less for any payload.
        self._keys = KEYS if payload <= 4096 else max(1, min(1024, (16 << 20) // payload))
        commands = [struct.pack(">Q", key) + value for key in range(self._keys)]
        #: The commands are made beforehand and lie one after the other in memory, so that only the
        #: library is measured.
        self._commands = itertools.cycle(commands)
        self._latencies: list[float] = []
        self._errors = 0
        self._sample = ""
        self._measuring = False
        self._over = False
        self._begun = self._took = 0.0

    def _tell(self, word: str) -> None:
        """Reports that the window begins or ends."""
        say(word)

    def _begin(self) -> None:
        self._measuring = True
        self._tell("MEASURE")
        self._begun = time.perf_counter()

    def _end(self) -> None:
        self._measuring, self._over = False, True
        self._took = time.perf_counter() - self._begun
        self._tell("END")

    def _result(self, drained: bool) -> dict[str, object]:
        """Returns the answer to BENCH."""
        ordered = sorted(self._latencies)

        def quantile(q: float) -> float:
            return round(ordered[min(len(ordered) - 1, int(q * len(ordered)))] * 1e3, 3) if ordered else 0.0

        return {
            "n": len(ordered),
            "errors": self._errors,
            "secs": self._took,
            "p50_ms": quantile(0.5),
            "p99_ms": quantile(0.99),
            "max_ms": quantile(1.0),
            "err_sample": self._sample,
            "drained": drained,
        }


class Run(Window):
    """One workload of an asyncio program: warm-up, window, and the wait for the last answers."""

    def __init__(self, payload: int, propose: Propose, propose_many: ProposeMany | None = None, many: int = 0) -> None:
        """`many` is the number of commands in each call of `propose_many`. With 0, each command is
        a call of `propose`."""
        super().__init__(payload)
        self._propose = propose
        self._propose_many = propose_many
        self._many = many

    async def _worker(self) -> None:
        commands, propose, now = self._commands, self._propose, time.perf_counter
        while not self._over:
            command = next(commands)
            start = now()
            try:
                await propose(command)
            except Exception as error:  # every failure is counted, whatever its kind
                await self._failed(error, 1)
            else:
                if self._measuring:
                    self._latencies.append(now() - start)

    async def _worker_of_many(self, propose_many: ProposeMany, many: int) -> None:
        while not self._over:
            commands = list(itertools.islice(self._commands, many))
            start = time.perf_counter()
            try:
                await propose_many(commands)
            except Exception as error:
                await self._failed(error, many)
            else:
                if self._measuring:
                    self._latencies += [time.perf_counter() - start] * many

    async def _failed(self, error: Exception, commands: int) -> None:
        if self._measuring:
            self._errors += commands
        self._sample = f"{type(error).__name__}: {error}"[:200]
        # A rejection returns immediately. Without a pause, this loop would spin.
        await asyncio.sleep(0.002)

    def _start(self, inflight: int) -> list[asyncio.Future[None]]:
        if self._many and self._propose_many is not None:
            many = min(self._many, inflight)
            return [
                asyncio.create_task(self._worker_of_many(self._propose_many, many)) for _ in range(inflight // many)
            ]
        return [asyncio.create_task(self._worker()) for _ in range(inflight)]

    async def run(self, inflight: int, seconds: float, warmup: float) -> dict[str, object]:
        workers = self._start(inflight)
        await asyncio.sleep(warmup)
        self._begin()
        await asyncio.sleep(seconds)
        self._end()
        _, pending = await asyncio.wait(workers, timeout=DRAIN)
        for worker in pending:
            worker.cancel()
        return self._result(drained=not pending)


class CallRun(Run):
    """A workload of typed calls: `call(method, key, value)` with the same bytes as a proposal."""

    def __init__(self, payload: int, call: Callable[..., Awaitable[object]], method: object) -> None:
        super().__init__(payload, call)
        self._call, self._method = call, method
        commands = itertools.islice(self._commands, self._keys)
        self._arguments = itertools.cycle([(command[:8], command[8:]) for command in commands])

    async def _worker(self) -> None:
        arguments, call, method, now = self._arguments, self._call, self._method, time.perf_counter
        while not self._over:
            key, value = next(arguments)
            start = now()
            try:
                await call(method, key, value)
            except Exception as error:
                await self._failed(error, 1)
            else:
                if self._measuring:
                    self._latencies.append(now() - start)


class BlockingRun(Run):
    """A workload of blocking calls, with one thread for each call in flight."""

    def __init__(self, payload: int, work: Callable[[bytes], object]) -> None:
        Window.__init__(self, payload)
        self._work = work

    def _thread(self) -> None:
        commands, work, now = self._commands, self._work, time.perf_counter
        while not self._over:
            command = next(commands)
            start = now()
            try:
                work(command)
            except Exception as error:
                self._errors += 1
                self._sample = f"{type(error).__name__}: {error}"[:200]
                return
            if self._measuring:
                self._latencies.append(now() - start)

    def _start(self, inflight: int) -> list[asyncio.Future[None]]:
        threads = ThreadPoolExecutor(inflight)
        workers = [asyncio.wrap_future(threads.submit(self._thread)) for _ in range(inflight)]
        threads.shutdown(wait=False)
        return workers


async def serve(
    node_id: int,
    leader: Callable[[], int | None],
    propose: Propose,
    state: Map,
    propose_many: ProposeMany | None = None,
    many: int = 0,
    works: Mapping[str, Callable[[int], Run]] | None = None,
) -> None:
    """Answers commands until QUIT or the end of input. `many` is explained at `Run`. `works` creates other
    workloads from a payload size. Its keys are the commands that start them, and may include BENCH."""
    loop = asyncio.get_running_loop()
    others = works or {}
    commands: asyncio.Queue[str] = asyncio.Queue()

    def read() -> None:
        for line in sys.stdin:
            loop.call_soon_threadsafe(commands.put_nowait, line)
        loop.call_soon_threadsafe(commands.put_nowait, "QUIT")

    threading.Thread(target=read, daemon=True).start()
    say(f"READY {leader() or 0}")
    while True:
        word, *arguments = (await commands.get()).split() or [""]
        if word == "QUIT":
            return
        if word == "STATE":
            say(json.dumps(state.state()))
        elif word == "BENCH" or word in others:
            if leader() != node_id:
                say(json.dumps({"error": "not leader", "leader": leader() or 0}))
                continue
            payload, inflight, seconds, warmup = map(int, arguments[:4])
            run = others[word](payload) if word in others else Run(payload, propose, propose_many, many)
            say(json.dumps(await run.run(inflight, seconds, warmup)))

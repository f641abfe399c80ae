"""Runs a state machine in a separate process, with a different hash seed, time zone and clock."""

import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import msgpack

from ._clock import LOG_CLOCK_START
from ._worker import Reply, Setup, receive, send


class Environment(NamedTuple):
    """The aspects of a process's environment that a state machine must not depend on."""

    hash_seed: str
    zone: str
    #: The time at which its clock starts, in seconds since 1970. None for the real time.
    clock: float | None


#: The clocks lie decades before, right at, and decades after the log's clock. A comparison of the wall clock
#: with any plausible time therefore has both outcomes.
ENVIRONMENTS: Final = (
    Environment("1", "AAA0", None),
    Environment("2", "BBB-14", 400_000_000.0),
    Environment("3", "CCC+12", LOG_CLOCK_START),
    Environment("4", "DDD-5:45", 4_200_000_000.5),
)


#: Python searches the working directory first, which may be a source tree of this package without the native library.
#: So may the paths that pytest adds after the package is imported. The child therefore searches first where this
#: process found the package.
_WORKER_SOURCE: Final = "import sys; del sys.path[:1]; from raftify_ffi.testing._worker import main; main()"
_PACKAGE_PARENT_DIR: Final = str(Path(__file__).parents[2])


class ProcessFailed(RuntimeError):
    """A state machine could not be run in a separate process. `reason` is a one-line summary."""

    def __init__(self, program: str, traceback: str) -> None:
        super().__init__(f"{program} failed to run in a subprocess:\n{traceback}")
        self.reason = f"{program} failed to run: {traceback.strip().splitlines()[-1]}"


class Process:
    """A worker process that answers requests one at a time. `files` are the descriptors that it inherits."""

    def __init__(self, setup: Setup, environment: Environment, files: Sequence[int] = ()) -> None:
        self._program = f"{setup.file or setup.module}:{setup.name}"
        self._process = subprocess.Popen(
            [sys.executable, "-c", _WORKER_SOURCE],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            pass_fds=files,
            env={
                **os.environ,
                "PYTHONHASHSEED": environment.hash_seed,
                "TZ": environment.zone,
                "PYTHONPATH": os.pathsep.join([_PACKAGE_PARENT_DIR, *(part for part in setup.path if part)]),
                "PYTHONSAFEPATH": "",
            },
        )
        assert self._process.stdin is not None and self._process.stdout is not None
        self._in, self._out = self._process.stdin, self._process.stdout
        send(self._in, msgspec.structs.replace(setup, clock=environment.clock))  # type: ignore[arg-type]

    def __enter__(self) -> Process:
        return self

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        self._in.close()
        self._out.close()
        self._process.wait()

    def ask(self, request: msgspec.Struct) -> None:
        send(self._in, request)  # type: ignore[arg-type]

    def answer[T](self, kind: type[T]) -> T:
        """Waits for the answer to the last request."""
        data = receive(self._out)  # type: ignore[arg-type]
        if not data:
            raise ProcessFailed(self._program, f"the subprocess exited unexpectedly with code {self._process.wait()}")
        reply = msgpack.decode(data, type=Reply)
        if reply.error:
            raise ProcessFailed(self._program, reply.error)
        answer: Any = msgpack.decode(reply.answer, type=kind)
        return answer  # type: ignore[no-any-return]

"""The worker process for a state machine (`_process.py`). It imports the application once, and forks for each request,
so that runs cannot affect each other.

Its standard streams carry length-prefixed messages.
"""

import asyncio
import importlib
import importlib.util
import os
import sys
import traceback
from collections.abc import Callable
from typing import Any, BinaryIO

import msgspec
from msgspec import msgpack

from ._clock import set_clock


class Setup(msgspec.Struct, frozen=True):
    """Tells a worker where to import the state machine from, and how to set its clock."""

    path: list[str]
    module: str
    #: The module's file. Empty to import the module by name.
    file: str
    name: str
    #: The time at which the process's clock starts. None for the real time.
    clock: float | None = None


class Reply(msgspec.Struct):
    """The answer to a request, or a traceback."""

    error: str = ""
    answer: msgspec.Raw = msgspec.Raw(b"\xc0")


def send(stream: BinaryIO, message: msgspec.Struct) -> None:
    write(stream, msgpack.encode(message))


def write(stream: BinaryIO, data: bytes) -> None:
    stream.write(len(data).to_bytes(8, "big") + data)
    stream.flush()


def receive(stream: BinaryIO) -> bytes:
    """Returns the next message, or empty bytes at the end of the stream."""
    return stream.read(int.from_bytes(stream.read(8), "big"))


def _is_found_by_name(module: str, file: str) -> bool:
    try:
        spec = importlib.util.find_spec(module)
    except ImportError, ValueError, AttributeError:
        return False
    return spec is not None and spec.origin is not None and os.path.realpath(spec.origin) == os.path.realpath(file)


def _load(setup: Setup) -> Callable[[], Any]:
    # Import a main script as multiprocessing does, so that its `if __name__ == "__main__"` block does not run.
    name = "__mp_main__" if setup.module == "__main__" else setup.module
    if setup.module != "__main__" and (not setup.file or _is_found_by_name(name, setup.file)):
        found: Any = importlib.import_module(name)
    else:
        spec = importlib.util.spec_from_file_location(name, setup.file)
        assert spec is not None and spec.loader is not None
        found = importlib.util.module_from_spec(spec)
        sys.modules[name] = found
        spec.loader.exec_module(found)
    for part in setup.name.split("."):
        found = getattr(found, part)
    return found  # type: ignore[no-any-return]


def _run(factory: Callable[[], Any], data: bytes) -> msgspec.Struct:
    from .._context.moment import RUNNING
    from ._describe import Describe, describe
    from ._replay import replay
    from ._replay_log import ReplayLog, replay_log
    from ._script import Request

    RUNNING.has_node = True  # other forked processes follow an older library format
    request = msgpack.decode(data, type=Request | ReplayLog | Describe)
    if isinstance(request, Describe):
        return asyncio.run(describe(factory, request))
    if isinstance(request, Request):
        return asyncio.run(replay(factory, request))
    return asyncio.run(replay_log(factory, request))


def _in_a_fork(factory: Callable[[], Any], data: bytes) -> bytes:
    """Returns the reply to a request, as bytes."""
    reading, writing = os.pipe()
    child = os.fork()
    if not child:
        try:
            os.close(reading)
            try:
                reply = Reply(answer=msgspec.Raw(msgpack.encode(_run(factory, data))))
            except BaseException:
                reply = Reply(traceback.format_exc())
            with open(writing, "wb") as stream:
                send(stream, reply)
        finally:
            os._exit(0)
    os.close(writing)
    with open(reading, "rb") as stream:
        answer = receive(stream)
    _, status = os.waitpid(child, 0)
    return answer or msgpack.encode(Reply(f"the subprocess exited with code {os.waitstatus_to_exitcode(status)}"))


def main() -> None:
    # The application may print, so redirect its output to standard error.
    requests, answers = os.fdopen(os.dup(0), "rb"), os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    setup = msgpack.decode(receive(requests), type=Setup)
    sys.path[:] = setup.path
    if setup.clock is not None:
        set_clock(setup.clock)
    error = ""
    try:
        factory = _load(setup)
    except BaseException:
        error = traceback.format_exc()
    while data := receive(requests):
        write(answers, msgpack.encode(Reply(error)) if error else _in_a_fork(factory, data))


if __name__ == "__main__":
    main()

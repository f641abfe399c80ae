"""Calls every function of the header with one wrong argument at a time: a NULL, bytes that are no text, an impossible length, the handle
of something else, and a freed handle. What the functions take is read from the header, so that none is forgotten.

    python wrong_arguments.py HEADER DIRECTORY HOST:PORT

Prints each call before it is made: after a crash the last line names it. The last line of a good run is "refused: " and their number.
"""

import re
import sys
import threading
from itertools import count
from pathlib import Path
from typing import Any, NamedTuple

from raftify_ffi._build_ffi import declarations
from raftify_ffi._ffi.library import ffi, lib

INVALID, CLOSED = lib.RAFTIFY_ERR_INVALID_ARGUMENT, lib.RAFTIFY_ERR_CLOSED
TOO_LONG = 2**64 - 1
HANDLES = ("runtime", "queue", "config", "node", "client", "repeat")
#: These exist only while a function of the state machine runs.
BORROWED = {"results": "apply", "snapshot_writer": "snapshot", "snapshot_reader": "restore", "digest_writer": "digest"}
#: Pointers for which NULL has a meaning, wherever they are.
OPTIONAL = {"cancel", "seen", "machine", "wake", "destroy", "user_data", "out_len"}


class Parameter(NamedTuple):
    name: str
    type: str

    @property
    def is_pointer(self) -> bool:
        return "*" in self.type

    @property
    def target(self) -> str:
        """The name of the library's type that this points to, without its prefix."""
        return self.type.removeprefix("const ").removeprefix("raftify_").removesuffix(" *")

    @property
    def is_optional(self) -> bool:
        """Whether NULL has a meaning: also for the places of an error and of the length of a text."""
        return self.name in OPTIONAL or self in (("error", "raftify_error **"), ("len", "size_t *"))


def functions(header: str) -> dict[str, tuple[str, list[Parameter]]]:
    """Returns the functions of the header: what each returns, and its parameters."""
    found = {}
    for returns, name, given in re.findall(r"([\w ]+[ *]+)(raftify_\w+)\(([^;{}()]*)\);", declarations(header)):
        words = [
            re.fullmatch(r"(.*?)(\w+)", one.strip(), re.DOTALL) for one in given.split(",") if one.strip() != "void"
        ]
        parameters = [Parameter(one[2], " ".join(one[1].split()).replace("struct ", "")) for one in words if one]
        found[name] = (" ".join(returns.split()), parameters)
    return found


class Caller:
    def __init__(self, header: str) -> None:
        self.functions = functions(header)
        self.live: dict[str, Any] = {}
        self.tokens = count(1)
        self.refused = 0
        self.tested: set[tuple[str, str]] = set()
        self.kept: list[Any] = []

    def value(self, parameter: Parameter) -> Any:
        """Returns an argument that is right."""
        name, kind = parameter
        if parameter.target in self.live:
            return self.live[parameter.target]
        if parameter.is_optional:
            return ffi.NULL
        if not parameter.is_pointer:
            if name in ("token", "first_token"):
                return next(self.tokens)
            # Each buffer has one element, and so has each that a length is about.
            return -2 if name == "timeout_ms" else 0 if name in ("i", "offset", "not_before", "failed") else 1
        element = kind.removeprefix("const ").removesuffix("*").strip()
        made = ffi.new(f"{element}[1]")
        if element in ("char", "uint8_t") and kind.startswith("const"):
            made = ffi.new(f"{element}[]", b"x")
        elif name == "lens":
            made[0] = 1
        elif element in ("raftify_peer", "raftify_member_change"):
            made[0].id = 2
        self.kept.append(made)
        return made

    def expect(self, status: int, function: str, wrong: str, argument: Any, said: str) -> None:
        returns, parameters = self.functions[function]
        arguments = [argument if one.name == wrong else self.value(one) for one in parameters]
        print(f"{function}: {wrong} is {said}", flush=True)
        got = getattr(lib, function)(*arguments)
        # The others have no status: it is enough that they return.
        if returns == "raftify_status" and got != status:
            sys.exit(f"{function} has returned {got}, and not {status}, where {wrong} is {said}")
        self.tested.add((function, wrong))
        self.refused += 1

    def try_all(self, scope: str | None = None) -> None:
        """Calls the functions that take what exists now: with `scope` those that take this."""
        for function, (_, parameters) in self.functions.items():
            needs = next((one.target for one in parameters if one.target in BORROWED), None)
            if needs != scope:
                continue
            for parameter in parameters:
                if parameter.is_pointer and not parameter.is_optional:
                    self.try_one(function, parameter, parameters)

    def try_one(self, function: str, parameter: Parameter, parameters: list[Parameter]) -> None:
        name, kind = parameter
        frees = function.endswith("_free")
        self.expect(0 if frees else INVALID, function, name, ffi.NULL, "NULL")
        if name in HANDLES:
            other = self.live["queue" if name != "queue" else "runtime"]
            self.expect(INVALID, function, name, ffi.cast(f"raftify_{name} *", other), "another handle")
        if kind == "const char *":
            self.expect(INVALID, function, name, ffi.new("char[]", b"\xff"), "no text")
        at = parameters.index(parameter) + 1
        if at < len(parameters) and parameters[at].type == "size_t" and kind.startswith("const"):
            self.expect(INVALID, function, parameters[at].name, TOO_LONG, "impossible")

    def try_freed(self) -> None:
        for function, (_, parameters) in self.functions.items():
            for name, _ in parameters:
                if name in HANDLES and not any(one.target in BORROWED for one in parameters):
                    self.expect(CLOSED, function, name, self.live[name], "freed")

    def forgotten(self) -> list[str]:
        wanted = {
            (function, one.name)
            for function, (_, parameters) in self.functions.items()
            for one in parameters
            if one.is_pointer and not one.is_optional
        }
        return sorted(f"{function}: {name}" for function, name in wanted - self.tested)


def ok(status: int) -> None:
    if status != lib.RAFTIFY_OK:
        sys.exit(f"{ffi.string(lib.raftify_status_name(status)).decode()} in a call that is right")


def answer(queue: Any, token: int) -> None:
    """Waits for the completion of this token."""
    event = ffi.new("raftify_event *")
    while True:
        ok(lib.raftify_queue_wait(queue, 60_000))
        if (
            lib.raftify_queue_drain(queue, event, 1)
            and event.kind == lib.RAFTIFY_EVENT_COMPLETION
            and event.token == token
        ):
            return ok(event.status)


def main(header: str, directory: str, address: str) -> None:
    caller = Caller(Path(header).read_text(encoding="utf-8"))
    seen = []
    digested = threading.Event()

    def within(scope: str) -> Any:
        """Returns a function of the state machine that makes the calls which are possible only in it."""

        def function(_: Any, *arguments: Any) -> int:
            if scope not in seen:
                seen.append(scope)
                caller.live[scope] = arguments[-1]
                caller.try_all(scope)
                del caller.live[scope]
            if scope == "digest_writer":
                digested.set()
            return 0

        return ffi.callback(f"raftify_{BORROWED[scope]}_fn", function)

    machine = ffi.new("raftify_machine *")
    machine.struct_size = ffi.sizeof("raftify_machine")
    machine.apply, machine.snapshot, machine.restore, machine.digest = functions = [within(one) for one in BORROWED]
    runtime, queue = ffi.new("raftify_runtime **"), ffi.new("raftify_queue **")
    ok(lib.raftify_runtime_new(runtime, ffi.NULL))
    ok(lib.raftify_queue_new(lib.RAFTIFY_WAKE_FD, ffi.NULL, ffi.NULL, ffi.NULL, queue, ffi.NULL))
    config = lib.raftify_config_new()
    ok(lib.raftify_config_set(config, b"log_dir", 7, directory.encode(), len(directory.encode()), ffi.NULL))
    addr, node, client = address.encode(), ffi.new("raftify_node **"), ffi.new("raftify_client **")
    # The second time it has a snapshot to restore.
    for _ in range(2):
        ok(
            lib.raftify_node_start(
                runtime[0], queue[0], config, 1, addr, len(addr), ffi.NULL, 0, 0, machine, node, ffi.NULL
            )
        )
        answer(queue[0], 0)
        token = 2**62 + len(seen)
        ok(lib.raftify_propose(node[0], token, b"command", 7, -2, ffi.NULL))
        answer(queue[0], token)
        ok(lib.raftify_snapshot(node[0], token + 10, -2, ffi.NULL))
        answer(queue[0], token + 10)
        ok(lib.raftify_verify(node[0], token + 20, -2, ffi.NULL))
        answer(queue[0], token + 20)
        digested.wait(60)
        if len(seen) < len(functions):
            ok(lib.raftify_node_free(node[0]))
    ok(lib.raftify_client_new(runtime[0], queue[0], addr, len(addr), client, ffi.NULL))
    caller.live |= {"runtime": runtime[0], "queue": queue[0], "config": config, "node": node[0], "client": client[0]}
    repeat = ffi.new("raftify_repeat **")
    ok(lib.raftify_repeat_new(client[0], b"x", 1, 60_000, 60_000, 1, repeat, ffi.NULL))
    caller.live["repeat"] = repeat[0]
    caller.try_all()
    ok(lib.raftify_repeat_free(repeat[0]))
    ok(lib.raftify_client_free(client[0]))
    ok(lib.raftify_node_free(node[0]))
    ok(lib.raftify_queue_free(queue[0]))
    ok(lib.raftify_runtime_free(runtime[0]))
    lib.raftify_config_free(config)
    caller.try_freed()
    if forgotten := caller.forgotten():
        sys.exit(f"not tried: {forgotten}")
    print(f"refused: {caller.refused}")


main(*sys.argv[1:])

"""Runs a command or a query of a `Replicated` class on a member."""

from __future__ import annotations

import asyncio
import time
from functools import partial
from typing import TYPE_CHECKING, Any

from .._apply.query_threads import SLOW_QUERY_ADVICE, Work
from .._errors import InvalidArgument, RaftTimeout, Refused
from .._ffi.timeouts import DEFAULT, DEFAULT_MS, Timeout, milliseconds, seconds
from .._model.reentrancy import inside_store
from .._replicated.calls import Path, check_method, with_active_version
from .._replicated.description import query_at
from .._replicated.machine import Machine
from .._replicated.methods import Command, Method
from .._replicated.part_paths import PartMethod
from .._replicated.signature import Signature
from .._replicated.versions.history import refused

if TYPE_CHECKING:
    from .raft_commands import RaftCommands


def _look_up(machine: Machine, method: Method[Any, Any, Any]) -> tuple[Signature, bytes | None]:
    """Returns the method's signature in the active version, and the prefix of its encoded calls (None for a query).
    Callers may pass the method of any version that this application knows.
    """
    interface = machine.interface
    kinds = {one.cls for one in machine.interfaces.values()}
    check_method(method, f"{interface.cls.__name__}.")
    if method.owner is None or not any(issubclass(kind, method.owner) for kind in kinds):
        places = [part for part in interface.parts.values() if method.owner and issubclass(part.cls, method.owner)]
        hint = (
            f"; {places[0].where} is {places[0].text}, so use raft.at({places[0].attribute!r}, …).call(…)"
            if places
            else ""
        )
        raise InvalidArgument(
            f"{method!r} is not a method of {interface.cls.__name__}, which is this node's store{hint}"
        )
    mine = getattr(interface.cls, method.__name__, None)
    if isinstance(method, Command):
        name = mine.name if isinstance(mine, Command) else method.name
        signature = interface.commands.get(name)
        beginning = interface.beginning(name)
    else:
        signature = query_at(mine, interface.version)
        beginning = None
    if signature is None:
        following = interface.version + 1
        cure = f"; once every member runs the new application, run: raftify_cli version set ADDR {following}"
        raise refused(
            f"{method!r} does not exist in version {interface.version} of {interface.name}, which is the active "
            f"version{cure if following in machine.interfaces else ''}",
            interface.version,
        ).of_the_library()
    machine.called[method] = signature, beginning
    return signature, beginning


async def call_member(
    raft: RaftCommands[Any],
    machine: Machine | None,
    method: Method[Any, Any, Any],
    arguments: tuple[Any, ...],
    named: dict[str, Any],
    timeout: Timeout,
    session: bool = True,
    path: Path | None = None,
) -> Any:
    """Calls a command or query on a member, or on the part that `path` selects. With `session`, a command is retried
    until its outcome is known, and is applied at most once.
    """
    if machine is None:
        raise InvalidArgument(
            "call() requires a store that derives from Replicated, but this node's store is a "
            f"{type(raft.store).__name__}; use propose() and read()"
        )
    while True:
        if not machine.has_begun:
            _, timeout = await raft._with_state(timeout)
        interface = machine.interface
        signature: Signature | PartMethod
        if path is None:
            try:
                known = machine.called.get(method)
            except TypeError:
                known = None  # unhashable, such as the result of calling the method by mistake
            signature, beginning = known or _look_up(machine, method)
        else:
            signature, beginning = path.method_on(machine, method)
        try:
            data = signature.write(arguments, named)
        except InvalidArgument as error:
            raise with_active_version(error, interface, max(machine.interfaces)) from None
        if beginning is None:
            ask = partial(machine.ask, interface, signature, data)
            answer = await _ask(raft, ask, (signature.where, data), timeout)
            if answer is not None:
                return signature.result(answer)
            continue
        try:
            if not session:
                return signature.result(await raft.propose(beginning + data, timeout=timeout))
            # Skip the coroutine of `_propose_once` if it would only put the command in the outbox.
            node, outbox = raft._running, None
            if node is not None and node.spans is None and not raft._abandoned and not inside_store():
                outbox = node.once_outboxes.here()
            if outbox is None:
                return signature.result(await raft._propose_once(beginning + data, timeout))
            future = outbox.put(beginning + data, DEFAULT_MS if timeout is DEFAULT else milliseconds(timeout))
            try:
                return signature.result(await future)
            except asyncio.CancelledError:
                outbox.give_up(future)
                raise
        except Refused as error:
            # Another version was activated between the call and its position in the log. The command did not run, so
            # encode it again and retry.
            if error.code != "raftify.version" or machine.interface is interface:
                raise


async def _ask(raft: RaftCommands[Any], ask: Work, key: tuple[str, bytes], timeout: Timeout) -> bytes | None:
    """Runs a query on this member, once all previously acknowledged writes are applied. `key` holds the query's name
    and arguments.
    """
    node, timeout = await raft._opened(timeout)
    limit, begun = seconds(timeout, node.request_timeout), time.monotonic()
    if asyncio.get_running_loop() is not node.home:
        return await node.bridge.at_home(_ask(raft, ask, key, timeout), limit)
    await raft.read(timeout=timeout)
    assert node.applier is not None and node.applier.turns.threads is not None
    answer = node.applier.turns.threads.run(ask, lambda: key[0], key)
    if type(answer) is bytes or not asyncio.isfuture(answer):
        return answer
    if limit is None:
        return await answer  # type: ignore[no-any-return]

    def end() -> None:
        if not answer.done():
            answer.set_exception(
                RaftTimeout(
                    f"{key[0]} did not finish within {limit:g} s on {node.name}; {SLOW_QUERY_ADVICE}", committed=False
                )
            )

    # `asyncio.wait_for` would cost as much as a typical query.
    timer = node.home.call_later(max(0.0, begun + limit - time.monotonic()), end)
    try:
        return await answer  # type: ignore[no-any-return]
    finally:
        timer.cancel()

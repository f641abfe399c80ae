"""`run`: runs a process that consists of one node, from startup to shutdown."""

import asyncio
import signal
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final

from ._errors import InvalidArgument, InvalidConfig, MachineFailed, RaftError, Removed
from ._ffi.logs import NodeLog, raft_log, shown_on_stderr
from ._model.address import checked_node_id
from ._model.config import Config
from ._model.events import RoleChanged
from ._model.migration_needed import MigrationNeeded
from ._model.native_config import invalid
from ._model.peers import Peers, checked_peers
from ._model.status import Role
from ._node.raft import Raft
from ._node.signals import EndSignals
from ._node.wait_reason import awaited
from ._util.escape import escape
lazy from ._monitor.port import MonitoringPort

#: The interval between checks of what the node is waiting for, in seconds.
_POLL_INTERVAL_S: Final = 1.0


def run[S](
    store: S,
    *,
    nodes: Mapping[int, str] | None = None,
    node_id: int,
    config: Config | None = None,
    main: Callable[[Raft[S]], Awaitable[object]] | None = None,
    http: str | None = None,
) -> None:
    """Runs a node on a new event loop, and returns when the node stops.

    Use it for a process that does little else. If you already have an event loop, use `async with Raft.build(…)`.

    Ctrl-C, SIGTERM and SIGHUP shut the node down gracefully: `main` is cancelled, leadership is transferred, and `run`
    returns. A second Ctrl-C exits immediately. SIGHUP is left alone if you handle it, or if `nohup` ignores it.

    While the node cannot serve requests, it logs what it is waiting for. If you have not configured `logging`, the log
    goes to stderr.

    Args:
        store: The state machine.
        nodes: The addresses of all nodes by id, including this one. Pass the same mapping to every node. Defaults to
            `config.initial_peers`.
        node_id: This node's id.
        config: The node's settings.
        main: An async function that is called with the `Raft`, once the store has applied everything that was
            committed before startup. The node keeps running after `main` returns, until `await raft.close()`. If
            `main` raises, the node shuts down gracefully and `run` raises the same exception.
        http: A `host:port` on which to serve `/metrics`, `/healthz`, `/readyz` and a read-only status page. It is off
            by default, and has no authentication or TLS, so only expose it to a trusted network.

    Raises:
        SystemExit: The node could not start, or failed later. Python prints the reason and exits with status 1.

    Example:
        ```python
        run(Accounts(), nodes=NODES, node_id=1)
        ```
    """
    _refuse_inside_loop()
    with shown_on_stderr(), EndSignals() as signals:
        try:
            raft, members = _built(store, nodes, node_id, config)
        except RaftError as error:
            raise _last_words(node_id, "did not start", error) from None
        failure = asyncio.run(_serve(raft, members, main, signals, http))
    if failure is not None:
        raise failure


def _refuse_inside_loop() -> None:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return
    raise RuntimeError(
        "run() starts its own event loop, but one is already running on this thread; use `async with Raft.build(…)` "
        "instead"
    )


def _built[S](store: S, nodes: Mapping[int, str] | None, node_id: int, config: Config | None) -> tuple[Raft[S], Peers]:
    """Builds the node without starting it. Returns it with the addresses of all nodes."""
    try:
        members = checked_peers(nodes if nodes is not None else getattr(config, "initial_peers", None))
    except InvalidConfig as error:
        # `Raft.build` calls this argument `peers`.
        raise InvalidConfig(error.message.replace("peers:", "nodes:", 1), field="nodes", value=nodes) from None
    if not members:
        raise InvalidConfig(
            'nodes: no nodes were given; pass every node\'s address by id, as in nodes={1: "127.0.0.1:7001"}, or set '
            "initial_peers in the config",
            field="nodes",
            value=nodes,
        )
    checked_node_id(node_id)
    if node_id not in members:
        ids = ", ".join(map(str, members))
        problem = f"is not one of the nodes ({ids}); add it to nodes with its address, or correct the id"
        raise invalid("node_id", node_id, problem)
    return Raft.build(node_id, str(members[node_id]), store, config, members), members


def _last_words(node_id: int, what: str, error: RaftError) -> SystemExit:
    """Returns the `SystemExit` that prints this error and exits with status 1."""
    name = f"node {node_id}"
    text = f"{name} {what}: {str(error).removeprefix(f'{name}: ')}"
    return SystemExit(escape(text, keep="\n" if isinstance(error, MigrationNeeded) else ""))


def _tell(raft: Raft[Any], text: str, *, urgent: bool = False) -> None:
    log = raft_log.warning if urgent else raft_log.info
    log("%s", text, extra={"node_id": raft.node_id})


async def _serve[S](
    raft: Raft[S],
    nodes: Peers,
    main: Callable[[Raft[S]], Awaitable[object]] | None,
    signals: EndSignals,
    http: str | None,
) -> BaseException | None:
    """Runs the node until a signal arrives or the node stops on its own. Returns the exception that `run` must raise,
    or None.
    """
    port = None
    if http is not None:
        try:
            port = MonitoringPort(raft, http)
        except InvalidConfig as refusal:
            return _last_words(raft.node_id, "did not start", refusal)
        _tell(raft, f"node {raft.node_id} serves metrics, probes and a status page at {port.url} (no authentication)")
    loop = asyncio.get_running_loop()
    asked = asyncio.Event()
    stop = loop.create_task(asked.wait())
    signals.call_on_first(lambda: loop.call_soon_threadsafe(asked.set))
    late = loop.create_task(_tell_unknown_name(raft))
    try:
        starting = loop.create_task(raft.run())
        await asyncio.wait([starting, stop], return_when=asyncio.FIRST_COMPLETED)
        late.cancel()
        if not starting.done():
            if signals.first is not None:
                _tell_signal(raft, signals.first)
            starting.cancel()
            await asyncio.wait([starting])
        if not starting.cancelled() and (error := starting.exception()) is not None:
            if isinstance(error, MachineFailed) and error.__cause__ and not isinstance(error.__cause__, RaftError):
                NodeLog(raft.node_id).critical("the store raised an exception", exc_info=error.__cause__)
            return _last_words(raft.node_id, "did not start", error) if isinstance(error, RaftError) else error
        if stop.done():
            return None
        if port is not None:
            port.is_starting = False
        return await _serve_started(raft, nodes, main, stop, signals)
    finally:
        await raft.close()
        signals.call_on_first(None)
        late.cancel()
        stop.cancel()
        if port is not None:
            await port.close()


async def _serve_started[S](
    raft: Raft[S],
    nodes: Peers,
    main: Callable[[Raft[S]], Awaitable[object]] | None,
    stop: asyncio.Task[Any],
    signals: EndSignals,
) -> BaseException | None:
    #: How many seconds `main` has to finish.
    grace = raft.config.request_timeout
    ended = asyncio.ensure_future(raft.wait())
    beside = asyncio.ensure_future(_beside(raft, nodes, main))
    removed = asyncio.ensure_future(_tell_removal(raft))
    await asyncio.wait([stop, ended, beside], return_when=asyncio.FIRST_COMPLETED)
    if beside.done() and beside.result() is None:
        await asyncio.wait([stop, ended], return_when=asyncio.FIRST_COMPLETED)
    if signals.first is not None:
        _tell_signal(raft, signals.first)
    elif ended.done() and ended.exception() is None:
        # `main` has closed the node, and may still have work to do.
        await asyncio.wait([stop, beside], timeout=grace, return_when=asyncio.FIRST_COMPLETED)
    if not beside.done():
        # The node is still serving, so `main` can finish its work in progress.
        beside.cancel()
        await asyncio.wait([beside], timeout=grace)
    await raft.close()
    await asyncio.wait([ended, removed])
    failure = beside.result() if beside.done() and not beside.cancelled() else None
    error = ended.exception()
    if isinstance(error, RaftError) and (failure is None or isinstance(failure, RaftError)):
        # The node's own error is more informative than that of a call in `main` that failed with it.
        return _last_words(raft.node_id, "stopped", error)
    return failure


def _tell_signal(raft: Raft[Any], number: int) -> None:
    _tell(
        raft,
        f"node {raft.node_id} is shutting down after {signal.Signals(number).name}; press Ctrl-C to exit immediately",
    )


async def _tell_unknown_name(raft: Raft[Any]) -> None:
    """Logs a warning if startup is slow because the node's own host name does not resolve. It may resolve soon, as in a
    new container, so startup keeps retrying for a while.
    """
    await asyncio.sleep(_POLL_INTERVAL_S)
    host, _, port = (raft.config.listen_addr or raft.addr).rpartition(":")
    try:
        await asyncio.get_running_loop().getaddrinfo(host.strip("[]"), int(port))
    except OSError, UnicodeError:  # UnicodeError means a malformed host name
        text = f"node {raft.node_id} is waiting for its own host name, {host}, to resolve; check the spelling and DNS"
        _tell(raft, text, urgent=True)


async def _tell_removal(raft: Raft[Any]) -> None:
    """Logs a warning if the node is removed while it runs. Returns then, or when the node stops."""
    try:
        async for event in raft.events():
            if isinstance(event, RoleChanged) and event.role is Role.REMOVED:
                text = (
                    f"node {raft.node_id} was removed from its cluster; stop it, then rejoin with a new id and an "
                    "empty directory"
                )
                _tell(raft, text, urgent=True)
                return
    except RaftError:
        pass  # `run` reports why the node stopped


async def _beside[S](
    raft: Raft[S], nodes: Peers, main: Callable[[Raft[S]], Awaitable[object]] | None
) -> BaseException | None:
    """Waits until the node is ready, and runs `main`. An exception from `main` is returned instead of raised, because a
    `SystemExit` in a task would stop the event loop while the node is still running.
    """
    try:
        await _ready(raft, nodes)
    except RaftError as error:
        return None if raft.is_finished() else _last_words(raft.node_id, "cannot serve", error)
    _tell(raft, f"node {raft.node_id} serves at {raft.addr}")
    if main is None:
        return None
    try:
        running = main(raft)
        if not isinstance(running, Awaitable):
            raise InvalidArgument(f"main must be an async function, not {main!r}; write `async def main(raft): …`")
        await running
    except asyncio.CancelledError:
        raise
    except BaseException as error:
        return error
    return None


async def _ready(raft: Raft[Any], nodes: Peers) -> None:
    """Returns once the node is ready. Until then, logs what the node is waiting for, whenever a new reason is seen in
    two consecutive checks.
    """
    seen = told = ""
    ready = asyncio.ensure_future(raft.wait_for(ready=True, timeout=None))
    try:
        while True:
            await asyncio.wait([ready], timeout=_POLL_INTERVAL_S)
            if not ready.done():
                reason = awaited(raft.status, nodes)
            elif (error := ready.exception()) is None:
                return
            elif raft.is_finished() or isinstance(error, Removed):
                raise error
            else:
                # For example, a node whose application is too old for the cluster still stores entries and votes.
                reason = str(error)
                await asyncio.sleep(_POLL_INTERVAL_S)
                ready = asyncio.ensure_future(raft.wait_for(ready=True, timeout=None))
            if reason == seen and reason != told:
                told = reason
                # The engine has already warned about a rejected peer, and about a cluster that this node must join.
                status = raft.status
                is_logged = status.error is not None and status.error in [
                    peer.refused for peer in status.peers.values()
                ]
                if not is_logged and "a cluster already exists" not in reason:
                    _tell(raft, reason, urgent=True)
            seen = reason
    finally:
        ready.cancel()

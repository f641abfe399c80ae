"""Runs plain `Raft` objects in the test's event loop. Unlike a `LoopCluster`, they have no relays between them."""

from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

from raftify_ffi import Raft
from raftify_ffi._raftify_py.messages import Message, MessageType
from support.polling import TIMEOUT, until

from . import reports
from .loop import wait_settled
from .profile import free_addrs, quick_config
from .settled import unconnected


@asynccontextmanager
async def running(rafts: Sequence[Raft[Any]], *, settle: bool = True) -> AsyncIterator[None]:
    """Starts nodes that the test has built, waits until they are settled, and closes them at the end."""
    async with AsyncExitStack() as stack:
        for raft in rafts:
            await stack.enter_async_context(raft)
        try:
            if settle:
                await elect(rafts)
            yield
        except BaseException:
            reports.closed_clusters.append("\n".join(reports.describe_status(raft.status) for raft in rafts))
            raise


@asynccontextmanager
async def one_node(log_dir: Path, store: Any, *, addr: str = "", **settings: Any) -> AsyncIterator[Raft[Any]]:
    """Runs a cluster of one."""
    raft = Raft.build(1, addr or free_addrs(1)[0], store, quick_config(log_dir, **settings))
    async with running([raft]):
        yield raft


@asynccontextmanager
async def nodes_at(
    log_dir: Path, peers: Mapping[int, str], store: Callable[[int], Any], **settings: Any
) -> AsyncIterator[list[Raft[Any]]]:
    """Runs the members at these addresses. `store` returns the store for a node id."""
    config = quick_config(log_dir, **settings)
    rafts = [Raft.build(node_id, addr, store(node_id), config, peers) for node_id, addr in peers.items()]
    async with running(rafts):
        yield rafts


def nodes_in_one_loop(
    log_dir: Path, count: int, store: Callable[[], Any], **settings: Any
) -> AbstractAsyncContextManager[list[Raft[Any]]]:
    """Runs the initial members of a new cluster."""
    return nodes_at(log_dir, dict(enumerate(free_addrs(count), start=1)), lambda _: store(), **settings)


async def elect(rafts: Sequence[Raft[Any]]) -> Raft[Any]:
    """Settles nodes that have just started, and returns the leader.

    The first node of a new cluster campaigns once all are connected, because the election timeouts would take seconds.
    Other nodes may have a reason to wait, such as the index jump of a recovered cluster (S23, rebuilt clusters).
    """
    statuses = await until(
        lambda: [raft.status for raft in rafts],
        lambda statuses: not any(unconnected(status, statuses) for status in statuses),
    )
    if len(rafts) > 1 and all(status.term <= 1 for status in statuses):
        first, sender, *_ = rafts
        message = Message(MessageType.MsgTimeoutNow, to=first.node_id, from_=sender.node_id, term=first.status.term)
        await first._send_message(message, TIMEOUT)
    return await wait_settled(rafts)


async def wait_for_repair(rafts: Iterable[Raft[Any]]) -> None:
    """Waits until each node knows that all members have finished the repair.

    Nodes ask each other once per tick. Until the leader has the answer, `verify` reports that member as skipped.
    """
    for raft in rafts:
        await until(lambda raft=raft: raft.status.repair, lambda repair: repair and not repair.waiting_for)

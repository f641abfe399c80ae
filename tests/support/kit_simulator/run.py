"""Runs one seed."""

from __future__ import annotations

import asyncio
import gc
import logging
import random
import secrets
import time
from contextlib import ExitStack
from unittest.mock import patch

from raftify_ffi.kit._channels import state as _channels
from raftify_ffi.kit._dicts import feed
from raftify_ffi.kit._dicts import state as _dicts

from .channels import BUFFER_BYTES, Channels
from .cluster import EPOCH
from .dicts import KEPT_CHANGES, Dicts
from .limiters import Limiters
from .locks import Barriers, Breaks, Locks, Partitions
from .loop import VirtualLoop
from .queue_groups import QueueGroups
from .queues import Queues
from .world import World

#: The seed selects the workload, so that any range of seeds covers them all.
WORKLOADS = (
    Locks,
    Queues,
    Dicts,
    Locks,
    QueueGroups,
    Dicts,
    Barriers,
    Locks,
    Dicts,
    Partitions,
    Breaks,
    Limiters,
    Channels,
)
CLIENTS = 3


class SeedFailed(AssertionError):
    pass


def run_seed(seed: int, *, is_verbose: bool = False) -> str:
    """Returns a digest of everything that happened. Raises `SeedFailed` if a promise was broken."""
    loop, names = VirtualLoop(), random.Random(seed)
    with ExitStack() as stack:
        stack.enter_context(patch.object(time, "monotonic", loop.time))
        stack.enter_context(patch.object(time, "clock_gettime", lambda _: loop.now))
        stack.enter_context(patch.object(time, "time", lambda: EPOCH + loop.now))
        stack.enter_context(patch.object(secrets, "token_hex", lambda _: f"{names.getrandbits(40):010x}"))
        stack.enter_context(patch.object(random, "random", names.random))
        stack.enter_context(patch.object(_dicts, "_MAX_KEPT_CHANGES", KEPT_CHANGES))
        stack.enter_context(patch.object(_channels, "_BUFFER_BYTES", BUFFER_BYTES))
        stack.enter_context(patch.object(_dicts, "_MAX_REPLY_CHANGES", 3))
        stack.enter_context(patch.object(feed, "PAGE_KEYS", 2))
        logging.disable()
        stack.callback(logging.disable, logging.NOTSET)
        # The batcher keeps statistics in weak references, so a garbage collection would change the run.
        gc.disable()
        stack.callback(gc.enable)
        stack.callback(loop.close)
        try:
            return loop.run_until_complete(_supervise(loop, seed, is_verbose))
        except Exception as error:
            command = f"cd tests/support; python -m kit_simulator --first {seed} --seeds 1 --verbose"
            raise SeedFailed(f"seed {seed}: {error!r}\nreplay it with: {command}") from error


async def _supervise(loop: VirtualLoop, seed: int, is_verbose: bool) -> str:
    """Fails as soon as any task or callback raises."""
    failed = loop.create_future()

    def fail(error: BaseException) -> None:
        if not failed.done():
            failed.set_result(error)

    loop.set_exception_handler(lambda _, context: fail(context.get("exception") or AssertionError(context)))
    world = World(loop, seed, is_verbose=is_verbose)
    main = world.outside.spawn(_simulate(world, WORKLOADS[seed % len(WORKLOADS)]))
    await asyncio.wait([main, failed], return_when=asyncio.FIRST_COMPLETED)
    error = failed.result() if failed.done() else main.exception()
    digest = world.digest.hexdigest()
    await _tear_down(world)
    if error is not None:
        raise error
    return digest


async def _simulate(world: World, workload_class) -> None:
    workload = workload_class(world)
    for _ in range(CLIENTS):
        workload.start(world.new_client())
    await world.inject_faults(workload.start)
    await workload.finish()
    cluster = world.cluster
    state = cluster.state

    def has_expired() -> bool:
        is_held = state.leases.claims or state.queues.busy.items or state.queues.idle.items
        return not is_held and world.now > cluster.last_entry_at + 5

    await world.eventually(has_expired, 90, "everything expires, and the idle cluster writes no more entries")
    assert _contents(state) == _contents(cluster.nodes[1].machine.state), "the restored replica differs"


def _contents(part: object) -> dict[str, object]:
    fields = {name: value for name, value in vars(part).items() if name != "raft"}
    return {name: _contents(value) if hasattr(value, "__raftify__") else value for name, value in fields.items()}


async def _tear_down(world: World) -> None:
    world.is_healed = world.cluster.is_finished = True
    world.cluster.observers.clear()
    world.loop.set_exception_handler(lambda *_: None)
    for process in (*world.clients, *world.cluster.nodes):
        process.resume()
    while tasks := asyncio.all_tasks() - {asyncio.current_task()}:
        for task in tasks:
            task.cancel()
        await asyncio.sleep(0)

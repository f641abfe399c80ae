"""Runs one seed."""

import asyncio
import gc
import itertools
import logging
import random
import secrets
import time
from collections.abc import Iterator
from contextlib import ExitStack
from types import SimpleNamespace
from unittest.mock import patch

from raftify_ffi._ffi.logs import raft_log
from raftify_ffi._util import backoff
from raftify_ffi.kit._leases import handles
from raftify_ffi.kit._queues.job_table import JobTable

from .caches import Caches
from .channels import Channels
from .cluster import EPOCH
from .counters import CountersAndSets
from .dicts import Dicts
from .groups import Groups
from .late_calls import LateHolders, LateJobs
from .limiters import Limiters
from .limits import shrunk
from .locks import Barriers, Breaks, Locks, Partitions
from .loop import VirtualLoop
from .profile import Profile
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
    LateHolders,
    Dicts,
    Partitions,
    Breaks,
    Limiters,
    Channels,
    Groups,
    CountersAndSets,
    QueueGroups,
    Channels,
    Caches,
    LateJobs,
)
CLIENTS = 3


class SeedFailed(AssertionError):
    pass


class _ErrorsFail(logging.Handler):
    """Fails the run if the kit logs an error, as it does when a background task dies."""

    def emit(self, record: logging.LogRecord) -> None:
        error = AssertionError(record.getMessage())
        error.__cause__ = record.exc_info and record.exc_info[1]
        asyncio.get_running_loop().call_exception_handler({"exception": error})


def profiles(first: int, count: int, workload: str | None = None) -> Iterator[Profile]:
    """Yields the runs of consecutive seeds, optionally for one workload only."""
    named = ((WORKLOADS[seed % len(WORKLOADS)].__name__, seed) for seed in itertools.count(first))
    return itertools.islice((Profile.draw(name, seed) for name, seed in named if workload in (None, name)), count)


def run(profile: Profile, *, is_verbose: bool = False, scenario: type | None = None) -> str:
    """Returns a digest of everything that happened. Raises `SeedFailed` if a promise was broken.

    A `scenario` is a test's own workload, which replaces the one that the profile names.
    """
    workload = scenario or next(one for one in WORKLOADS if one.__name__ == profile.workload)
    loop, names = VirtualLoop(), random.Random(profile.seed)
    with ExitStack() as stack:
        stack.enter_context(patch.object(time, "monotonic", loop.time))
        stack.enter_context(patch.object(time, "clock_gettime", lambda _: loop.now))
        stack.enter_context(patch.object(time, "time", lambda: EPOCH + loop.now))
        stack.enter_context(patch.object(secrets, "token_hex", lambda _: f"{names.getrandbits(40):010x}"))
        stack.enter_context(patch.object(backoff, "_random_fraction", names.random))
        stack.enter_context(patch.object(time, "time_ns", lambda: int((EPOCH + loop.now) * 1e9)))
        # A holder's default name decides which items of a partition it gets.
        host = SimpleNamespace(gethostname=lambda: "host", getpid=lambda: 1)
        stack.enter_context(patch.multiple(handles, socket=host, os=host))
        stack.enter_context(shrunk(profile.limits))
        stack.enter_context(patch.object(raft_log, "handlers", [_ErrorsFail()]))
        stack.enter_context(patch.object(raft_log, "propagate", False))
        logging.disable(logging.WARNING)
        stack.callback(logging.disable, logging.NOTSET)
        # The batcher keeps statistics in weak references, so a garbage collection would change the run.
        gc.disable()
        stack.callback(gc.enable)
        stack.callback(loop.close)
        try:
            return loop.run_until_complete(_supervise(loop, profile, workload, is_verbose))
        except Exception as error:
            command = f"cd tests; python -m support.simulators.kit --first {profile.seed} --seeds 1"
            raise SeedFailed(
                f"seed {profile.seed}: {error!r}\nreplay it with: {command} --verbose\n"
                f"keep it as a test with: {command} --keep NAME"
            ) from error


async def _supervise(loop: VirtualLoop, profile: Profile, workload: type, is_verbose: bool) -> str:
    """Fails as soon as any task or callback raises."""
    failed = loop.create_future()

    def fail(error: BaseException) -> None:
        if not failed.done():
            failed.set_result(error)

    loop.set_exception_handler(lambda _, context: fail(context.get("exception") or AssertionError(context)))
    world = World(loop, profile, is_verbose=is_verbose)
    main = world.outside.spawn(_simulate(world, workload))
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
    await asyncio.gather(*world.snapshots)
    cluster = world.cluster
    state = cluster.state

    def has_expired() -> bool:
        is_held = state.leases.claims or state.queues.busy.items or state.queues.idle.items
        return not is_held and world.now > cluster.last_entry_at + 5

    await world.eventually(has_expired, 90, "everything expires, and the idle cluster writes no more entries")
    await world.eventually(lambda: all(check() for check in world.settled), 10, "every watcher has the last value")
    assert _contents(state) == _contents(cluster.nodes[1].machine.state), "the restored replica differs"
    cluster.nodes[1].restore_from(cluster.nodes[0])
    world.check_sizes()


def _contents(part: object) -> dict[str, object]:
    fields = {name: value for name, value in vars(part).items() if name != "raft"}
    if isinstance(part, JobTable):
        # A restore tightens this bound, so replicas may differ in it. Only the leader's verdicts read it.
        largest = max(map(len, part.payloads.values()), default=0)
        assert fields.pop("largest_payload") >= largest, "a payload exceeds its bound"
    return {name: _contents(value) if hasattr(value, "__raftify__") else value for name, value in fields.items()}


async def _tear_down(world: World) -> None:
    world.is_healed = world.cluster.is_finished = True
    world.cluster.observers.clear()
    world.cluster.after_change.clear()
    world.loop.set_exception_handler(lambda *_: None)
    for process in (*world.clients, *world.cluster.nodes):
        process.resume()
    await world.loop.cancel_everything()

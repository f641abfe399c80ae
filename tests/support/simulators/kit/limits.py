"""The kit's size limits, and the small values that a run may give them. A few clients never reach the real ones."""

import random
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from importlib import import_module
from unittest.mock import patch

# Loads the modules that copy a limit. One that was first imported during a run would keep the small value.
from raftify_ffi import Raft  # noqa: F401
from raftify_ffi.kit import SharedState, on  # noqa: F401

#: By module and constant.
SMALL_VALUES = {
    "kit._dicts.history._MAX_KEPT_CHANGES": (6, 16),
    "kit._dicts.history._MAX_KEPT_BYTES": (60,),
    "kit._dicts.history._MAX_REPLY_CHANGES": (1, 3),
    "kit._dicts.history.MAX_REPLY_BYTES": (1, 6),
    "kit._dicts.state._MAX_CLEARED_KEYS": (1, 2),
    "kit._dicts.caches._MAX_KEYS_PER_STEP": (1, 2),
    "kit._dicts.feed.PAGE_KEYS": (1, 2),
    "kit._dicts.calls._MAX_KEYS_PER_QUERY": (1, 2),
    "_tables.byte_table._MAX_PAGE_BYTES": (16, 100),
    "_tables.field.PIECE_ENTRIES": (1, 2),
    "kit._channels.state._BUFFER_BYTES": (1400, 2700),
    "kit._channels.state._MAX_REPLY_BYTES": (1, 400),
    "kit._queues.state._MAX_REPLY_BYTES": (1, 8),
    "kit._queues.recent_keys.KEYS_PER_GENERATION": (1, 3),
    "kit._queues.job_store.JOBS_PER_ALARM": (1, 2),
    "kit._queues.job_table._MAX_INLINE_BYTES": (0,),
    "kit._queues.pages._MAX_PAGE_ENTRIES": (2, 4),
    "kit._leases.keeper._MAX_BATCH_CLAIMS": (1, 2),
    "kit._limiters.schedule._MAX_GAPS": (1, 2),
    "kit._limiters.state._MIN_LIMITS_TO_PRUNE": (1,),
    "_calls.batcher._MAX_BATCH_REQUESTS": (2, 3),
    "_calls.batcher._MAX_BATCH_BYTES": (4, 16),
    "kit._common.wait_queue._NEAR_HEAD_POSITIONS": (1, 2),
    "_classes.timed.MAX_ALARMS_PER_COMMAND": (1, 2),
    "_machine.watch_index._MAX_QUERIES": (4,),
    "_machine.watch_index._MAX_PREFIX_CHARS": (1,),
}


def draw_limits(rng: random.Random) -> dict[str, int]:
    """Shrinks a random subset of the limits, because a small one can keep a run from reaching another."""
    share = rng.choice([0.25, 0.5, 0.8])
    return {name: rng.choice(values) for name, values in SMALL_VALUES.items() if rng.random() < share}


def limit(name: str) -> int:
    """Returns the current value of a limit, whether or not this run has shrunk it."""
    module, _, constant = name.rpartition(".")
    return getattr(import_module(f"raftify_ffi.{module}"), constant)


@contextmanager
def shrunk(limits: dict[str, int]) -> Iterator[None]:
    with ExitStack() as stack:
        for name, value in limits.items():
            module, _, constant = name.rpartition(".")
            modules = [import_module(f"raftify_ffi.{module}")]
            if not constant.startswith("_"):  # other modules import it
                package = (one for path, one in sys.modules.items() if path.startswith("raftify_ffi."))
                modules += [one for one in package if constant in vars(one)]
            for one in modules:
                stack.enter_context(patch.object(one, constant, value))
        yield

"""Faults that the kit once had, or could easily have. Each can be put back, to show that the simulator finds it."""

import inspect
import re
import textwrap
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import NamedTuple

from raftify_ffi import kit
from raftify_ffi._calls.batcher import AbandonedBatches
from raftify_ffi._capacity.eviction import Eviction
from raftify_ffi._capacity.limits import Limit
from raftify_ffi._classes.snapshot.columns import Columns
from raftify_ffi._deterministic.verdicts import frees_space
from raftify_ffi._tables.field import TableType
from raftify_ffi._util import cancel_scope
from raftify_ffi.kit._common.renewal import Renewal
from raftify_ffi.kit._common.tracker import StateTracker
from raftify_ffi.kit._dicts import caches
from raftify_ffi.kit._dicts.feed import Copy
from raftify_ffi.kit._dicts.items import Items
from raftify_ffi.kit._leases import keeper
from raftify_ffi.kit._queues.consumer import Consumer
from raftify_ffi.kit._queues.dispatcher import Dispatcher

from .caches import Caches
from .channels import Channels
from .counters import CountersAndSets
from .dicts import Dicts
from .groups import Groups
from .late_calls import LateJobs
from .limiters import Limiters
from .locks import Barriers, Breaks, Locks
from .queue_groups import QueueGroups
from .queues import Queues

_SWALLOW = (
    "except asyncio.CancelledError:\n        if not task.done() or task.cancelled():\n            raise\n    finally:"
)
_NEW_CLAIM = "self.forget(claimed)\n                claimed = Claimed(terms, whose, self)"
_SAME_CLAIM = "claimed.renewal._was_lost, claimed.renewal._has_expired = claimed.renewal.has_expired, False"
_REJOIN = 'last[0] = await until_closed(f"rejoining {self._terms.name}", rejoin)'
_REJOIN_ONCE = "try:\n                last[0] = await rejoin()\n            except Exception:\n                return"
_GIVE_UP = "[one.renewal.give_up() for one in claims if not error.retryable and error.committed is False]; log_failure("
_NO_REPLACEMENTS = StateTracker.record, "self._has_result and state.instance != self._instance", "False"
_NO_REPAIRS = StateTracker.record, "self.was_replaced = self.was_repaired = True", "pass"


class KnownFault(NamedTuple):
    workload: type
    #: A regular expression for the failure that it must cause.
    symptom: str
    #: The edits that put it back: a function, a piece of its source, and the replacement.
    edits: list[tuple[Callable, str, str]]


KNOWN_FAULTS = {
    "wait_swallows_cancellation": KnownFault(
        Queues, "swallowed a cancellation|not within|a deposed leader", [(cancel_scope.finishes, "finally:", _SWALLOW)]
    ),
    "cancelled_write_overtakes": KnownFault(
        Dicts, "applied after a later write", [(AbandonedBatches.add, "not batch.done()", "False")]
    ),
    "changes_share_a_version": KnownFault(
        Dicts,
        "skipped|has not risen|a part of a write",
        [(kit.Dicts._write, "_format >= CHANGE_VERSION_FORMAT", "_format < 0")],
    ),
    "transaction_reads_twice": KnownFault(
        Dicts,
        "not serializable",
        [
            (kit.Transaction.get, "key not in self._reads", "self._reads.pop(key, None) or True"),
            (kit.Transaction.get, "[key] = 0 if", "[key] = self._versions[key] if key in self._versions else 0 if"),
        ],
    ),
    "worker_is_cancelled_late": KnownFault(
        Queues, "relies on its lease", [(Renewal.confirm, "ttl * _TRUSTED_FRACTION", "ttl + 0.069")]
    ),
    "waiter_reuses_lapsed_claim": KnownFault(
        Locks, "lost as soon as|needlessly", [(keeper.Keeper.claim, _NEW_CLAIM, _SAME_CLAIM)]
    ),
    "renewals_share_shortest_deadline": KnownFault(
        Locks,
        "needlessly",
        [
            (keeper._magnitude, "math.frexp(ttl)[1]", "0"),
            (keeper.Keeper._renew_in_background, "max(", "min("),
            (keeper.Keeper._renew_in_background, "* DEADLINE_FRACTION", "/ 4"),
        ],
    ),
    "far_waiter_misses_its_expiry": KnownFault(
        Barriers, "stays closed", [(keeper.Keeper._wait_for_token, "turn.cancel", "None")]
    ),
    "direct_lease_counts_from_arrival": KnownFault(
        QueueGroups,
        "relies on its lease",
        [(Consumer._take, "jobs = [job_of(delivery)]", "sent = clock(); jobs = [job_of(delivery)]")],
    ),
    "delete_wakes_no_prefix_watch": KnownFault(
        Dicts,
        "without waking its watch",
        [(kit.Dicts._store, "key[:length]) for key in values", "key[:length]) for key in values if values[key]")],
    ),
    "renewal_is_rejected_at_quota": KnownFault(
        Locks,
        "renew was rejected at the quota",
        [(frees_space, "return signature.frees_space", "return signature.frees_space and call.name != 'renew'")],
    ),
    "released_claim_keeps_its_size": KnownFault(
        Locks, "after a recount", [(kit.Leases._leave, "claim.value, -1)", "claim.value, 0)")]
    ),
    "channel_skips_after_full_reply": KnownFault(
        Channels,
        "skipped without notice|the last message",
        [(kit.Channels.messages_after, "cursor if chain else ", "")],
    ),
    "dict_watch_outlives_repair": KnownFault(
        Dicts,
        "the watch of|every watcher",
        [(Copy.update, "feed = self._feed", "(feed := self._feed).tracker.reset()")],
    ),
    "dict_watch_outlives_snapshot": KnownFault(Dicts, "the watch of|every watcher", [_NO_REPLACEMENTS]),
    "change_feed_outlives_repair": KnownFault(Dicts, "repair", [_NO_REPAIRS]),
    "subscription_outlives_repair": KnownFault(Channels, "repair", [_NO_REPAIRS]),
    "holder_outlives_repair": KnownFault(Breaks, "was not told", [_NO_REPLACEMENTS, _NO_REPAIRS]),
    "member_never_rejoins_after_quota": KnownFault(
        Groups, "a group lists each member", [(kit.Group._stay, _REJOIN, _REJOIN_ONCE)]
    ),
    "cache_evicts_by_key": KnownFault(
        Caches, "an older key was not evicted", [(caches._position, "item.version.to_bytes", "(0).to_bytes")]
    ),
    "restored_cache_has_no_index": KnownFault(
        Caches,
        "replicas? differ|after a recount",
        [(caches.Caches.rebuild, "self.record(name, key, None, item)", "pass")],
    ),
    "another_prefix_gives_way": KnownFault(
        Caches, "another prefix has given way", [(caches.Caches.oldest, "self._indexed(prefix)", "self._indexed('')")]
    ),
    "write_does_not_wait_for_eviction": KnownFault(
        Caches, "before the caches had given way", [(Eviction.make_room, "return True", "return False")]
    ),
    "every_write_gets_the_headroom": KnownFault(
        Caches, "accepted above the quota", [(Limit.has_room, "headroom_percent / 100", "1")]
    ),
    "renewals_end_after_an_error": KnownFault(
        Groups, "a group lists each member", [(keeper.Keeper._renew_in_background, "log_failure(", _GIVE_UP)]
    ),
    "late_done_ignores_a_later_attempt": KnownFault(
        LateJobs, "a late done", [(kit.Queues.done_late, " or job.taken != attempt", "")]
    ),
    "late_done_deletes_a_running_job": KnownFault(
        LateJobs, "a late done", [(kit.Queues.done_late, "job.token or job.taken != attempt", "job.taken < attempt")]
    ),
    "late_dead_letter_buries_a_running_job": KnownFault(
        LateJobs,
        "a late dead_letter",
        [(kit.Queues.dead_letter_job, "self._held_job(queue, number, token)", "self._job_in(queue, number, TAKEN)")],
    ),
    "late_report_ignores_its_token": KnownFault(
        LateJobs, "a late", [(Dispatcher._held_job, "job.token == token", "job.token >= token")]
    ),
    "late_cancellation_frees_new_permits": KnownFault(
        Limiters, "a late cancellation", [(kit.Limits.cancel_permits, " or schedule.queue != queue", "")]
    ),
    "dict_write_leaks_into_snapshot": KnownFault(
        Dicts, "leaked into a snapshot", [(Items._save_field, "copy.copy(self.groups)", "self.groups")]
    ),
    "counter_write_leaks_into_snapshot": KnownFault(
        CountersAndSets, "leaked into a snapshot", [(TableType.save, "self.convert(value)", "value")]
    ),
    "open_job_page_leaks_into_snapshot": KnownFault(
        Queues, "leaked into a snapshot", [(Columns._containers, "(tuple, frozenset)", "(tuple, frozenset, list)")]
    ),
}


@contextmanager
def put_back(name: str) -> Iterator[None]:
    """Replaces the code of the affected functions with edited copies of their source."""
    sources: dict[object, str] = {}
    for function, old, new in KNOWN_FAULTS[name].edits:
        function = getattr(function, "function", function)  # a command or query
        source = sources.get(function) or inspect.getsource(function)
        assert source.count(old) == 1, f"{function.__qualname__} has changed; update the known fault {name}"
        sources[function] = source.replace(old, new)
    with ExitStack() as stack:
        for function, source in sources.items():
            source = source[re.search(r"(?m)^ *(async )?def ", source).start() :]  # without decorators
            # The new code must have the same free variables, such as the type parameters of its class.
            outer = f"def outer({', '.join(function.__code__.co_freevars)}):\n"
            outer += textwrap.indent(textwrap.dedent(source), "    ") + f"    return {function.__name__}\n"
            names: dict[str, object] = {}
            exec(compile(outer, f"<{name}>", "exec"), function.__globals__, names)
            edited = names["outer"](*(cell.cell_contents for cell in function.__closure__ or ()))
            stack.callback(setattr, function, "__code__", function.__code__)
            function.__code__ = edited.__code__
        yield

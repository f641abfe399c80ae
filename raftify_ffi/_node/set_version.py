"""`Raft.set_version`: activates a version of the store, after the library format on which it may rely."""

import asyncio
import time

from .._calls.activation import advice_for_failed_upgrade
from .._errors import Closed, NotLeader, RaftTimeout
from .._ffi.node import NativeNode
from .._ffi.timeouts import Timeout, remaining, seconds
from .._model.store_interface import Store, StoreFacts
from .conditions import not_ready_error, wait_for_conditions
from .node_caller import NodeCaller


async def set_version(caller: NodeCaller, store: Store, version: int, timeout: Timeout, *, force: bool) -> None:
    default = caller.config.conf_change_request_timeout
    if _may_precede_format(store.facts, version):
        timeout = await _wait_for_format(caller, version, store.format, seconds(timeout, default))

    timeout = await caller.check_activation(version, timeout, default, force=force)

    request = NativeNode.force_machine_version if force else NativeNode.set_machine_version
    with advice_for_failed_upgrade(version):
        await caller.admin_request(request, timeout, version)


def _may_precede_format(facts: StoreFacts, version: int) -> bool:
    """The leader activates a due format before a version, but only once its store has allowed that format."""
    later_versions = [number for number, _ in facts.supported_versions[1:]]
    return version in later_versions and not facts.activates_format


async def _wait_for_format(caller: NodeCaller, version: int, needed: int, limit: float | None) -> float | None:
    """Waits while the leader is about to activate the needed format. Returns the remaining timeout."""
    begun = time.monotonic()
    node, _ = await caller.opened(limit)
    try:
        if await caller.initial_state_needs_activation(remaining(limit, begun)):
            return remaining(limit, begun)  # no format precedes that state
    except NotLeader:
        pass  # the wait for readiness handles a node whose state differs
    except Closed as error:
        # That wait also explains a stopped node, but would not say that another member can take the call.
        if error.retryable:
            raise
    except RaftTimeout as error:
        raise not_ready_error(node, limit, error) from error

    left = remaining(limit, begun)
    while left != 0:
        status = await wait_for_conditions(caller, left, ready=True)
        version_is_active = status.versions is not None and status.versions.in_force >= version
        format = status.format
        format_is_imminent = format is not None and format.active < needed and not format.waiting_for
        if version_is_active or not format_is_imminent:
            break

        await asyncio.sleep(caller.config.tick_interval)
        left = remaining(limit, begun)
    return left

"""Warns when a datastore outgrows a member whose own quota the cluster does not enforce (S28, state quota).

The status has only the cluster's quota, which may be far larger.
"""

from contextlib import suppress
from typing import Final

from ..._model.config import Config
from ..._model.quota import WARNING_FRACTION, format_size
from ..._model.status import Status
from ..running import RunningNode
from ..store_reports import StoreReports

_INTERVAL_S: Final = 1.0


async def watch_own_quota(node: RunningNode, config: Config, derived_quota: int, reports: StoreReports) -> None:
    """Runs until the node stops."""
    was_warning = False
    while not node.ended.is_set():
        text = _warning(node.status(), config, derived_quota)
        reports.set_notice("own_quota", text and f"warning: {text}", is_alarm=False)
        if text and not was_warning:
            node.log.warning("%s", text)
        was_warning = bool(text)

        with suppress(TimeoutError):
            await node.ended.wait(_INTERVAL_S)


def _warning(status: Status, config: Config, derived_quota: int) -> str:
    own = derived_quota if config.state_quota is None else config.state_quota
    is_learners_default = config.state_quota is None and status.node_id in status.learners
    if not own or (config.enforce_state_quota and not is_learners_default):
        return ""

    quota = status.quota
    if quota is None or quota.limit is None:
        return ""
    if quota.limit <= own or quota.size < own * WARNING_FRACTION:
        return ""
    return (
        f"the state uses over {WARNING_FRACTION:.0%} of the {format_size(own)} that node {status.node_id} can hold, and "
        "that node's quota is not enforced, so it may run out of memory; give it more memory, or delete data"
    )

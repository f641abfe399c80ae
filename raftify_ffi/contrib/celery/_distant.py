"""Tasks with a distant ETA, which wait in the cluster instead of in a worker.

Workers keep revoked ids only in memory, and the worker that gets such a task may start long after it was revoked. So the
cluster keeps those ids too, for as long as any task waits.
"""

import time
from datetime import UTC, datetime, timedelta
from typing import Any, Final

from kombu import serialization
from kombu.exceptions import DecodeError, SerializerNotInstalled
from kombu.utils.json import loads
lazy from celery.worker import state

from ... import RaftError, kit
from ..._ffi.logs import package_logger
from ...kit._connect import part_of
from ._session import is_outage

logger = package_logger("raftify.celery")

#: The key that marks a message which waits in the cluster.
WAITS: Final = "raftify_waits"
_REVOKED: Final = "celery.revoked"
#: How long before its ETA a task is delivered. The worker's own timer then starts it on time.
_LEAD: Final = timedelta(seconds=10)
#: How long a revoked id is kept after the last ETA, for a task that then waits in a backlog.
_REVOKED_MARGIN_S: Final = 7 * 24 * 3600.0


def delivery_date(headers: dict[str, Any]) -> datetime | None:
    """Returns until when a task should wait in the cluster, or None if a worker can have it now."""
    try:
        date = datetime.fromisoformat(headers["eta"]) - _LEAD if headers.get("eta") and "task" in headers else None
        return date if date is not None and date > datetime.now(UTC) else None
    except OverflowError, TypeError, ValueError:  # an ETA that is invalid or has no time zone is left to the worker
        return None


def task_headers(job: kit.Job[Any]) -> dict[str, Any] | None:
    """Returns the headers of the task in a job, or None if it holds anything else."""
    try:
        headers = loads(job.value)["headers"]
    except LookupError, TypeError, ValueError:
        return None
    return headers if isinstance(headers, dict) and "task" in headers else None


def control_command(message: dict[str, Any]) -> dict[str, Any]:
    """Returns the body of an outgoing control message, or nothing if it has another form."""
    try:
        body = serialization.loads(message["body"], message["content-type"], message["content-encoding"], force=True)
    except DecodeError, SerializerNotInstalled:
        return {}
    return body if isinstance(body, dict) else {}


def ids_to_revoke(body: dict[str, Any]) -> list[str]:
    """Returns the ids in a control command that revokes tasks on all workers."""
    if body.get("method") != "revoke" or body.get("destination") or body.get("pattern"):
        return []
    ids = (body.get("arguments") or {}).get("task_id") or []
    return [str(one) for one in (ids if isinstance(ids, (list, tuple, set)) else [ids])]


async def store_revoked(shared: kit.Shared, ids: list[str]) -> None:
    try:
        if (date := await part_of(shared, "queues")[0].call(kit.Queues.last_job_date)) is not None:
            ttl = max(date - time.time(), 0.0) + _REVOKED_MARGIN_S
            await shared.dict(_REVOKED).update(dict.fromkeys(ids, True), ttl=min(ttl, 1e9))
    except RaftError as error:
        if is_outage(error):
            raise
        logger.warning("cannot store revoked ids, so only the workers that are running learn of them: %s", error)


async def find_revoked(shared: kit.Shared, jobs: list[kit.Job[Any]]) -> list[str]:
    """Returns the ids of the tasks that were revoked while they waited in the cluster."""
    waited = (task_headers(job) for job in jobs if isinstance(job.value, str) and WAITS in job.value)
    ids = [str(headers.get("id")) for headers in waited if headers is not None]
    return list(await shared.dict(_REVOKED).get_many(ids)) if ids else []


def revoke_here(ids: list[str]) -> bool:
    """Makes this worker discard the tasks. It is an event for the inbox, and delivers no message."""
    state.revoked.update(ids)
    return False

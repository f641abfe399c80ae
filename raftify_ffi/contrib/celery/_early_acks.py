"""Commits the acknowledgement of a task without `acks_late` before the task starts.

Celery acknowledges such a task from its event loop, at some time after the pool has started it: on the solo pool, only
after it has ended. It has no hook between the two that could skip the task. So this module wraps the function that the
pool runs. The thread or process that is about to run the task deletes its job, and starts only if that succeeded. The
cluster accepts that once, so the task starts at most once, wherever the job has been delivered or returned meanwhile.
"""

import time
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from billiard.einfo import ExceptionInfo
from celery.exceptions import Ignore

from ... import RaftError, kit
from ..._ffi.logs import package_logger
from ._channel import Channel
from ._session import RETRY_DELAY_S, is_outage, session_for

logger = package_logger("raftify.celery")

#: The property of a message that holds the URL, queue and receipt of its job.
_JOB: Final = "raftify_job"


def on_task_received(sender: Any, request: Any, **_: Any) -> None:
    """Handles Celery's signal `task_received`, whose sender is the worker's consumer."""
    message = request.message
    if request.task.acks_late or not isinstance(message.channel, Channel):
        return
    if (job := message.channel.describe_job(message.delivery_tag)) is not None:
        message.properties[_JOB] = job
        if not isinstance(sender.pool.on_apply, _Apply):
            sender.pool.on_apply = _Apply(sender, sender.pool.on_apply)


class _Apply:
    """Replaces the pool's method `on_apply`."""

    def __init__(self, consumer: Any, on_apply: Callable[..., Any]) -> None:
        self._consumer, self._on_apply = consumer, on_apply

    def __call__(self, target: Callable[..., Any], args: Any = (), *more: Any, **options: Any) -> Any:
        # A task's arguments are its name, id and request. Applications may submit other functions too.
        properties = args[2].get("properties") if len(args) > 2 and isinstance(args[2], dict) else None
        if isinstance(properties, dict) and (job := properties.pop(_JOB, None)) is not None:
            if self._consumer.task_consumer is not None:
                self._consumer.task_consumer.channel.hand_over(properties["delivery_tag"])
            target = partial(_run, job, target)
        return self._on_apply(target, args, *more, **options)


def _run(job: tuple[str, str, kit.Receipt], trace: Callable[..., Any], *args: Any, **options: Any) -> Any:
    """Runs in the pool. Like Celery's `trace`, it returns whether the task failed, its outcome and its runtime."""
    try:
        _acknowledge(*job)
    except Ignore as error:
        logger.warning("task %s[%s] does not start here, because %s", args[0], args[1], error)
        return 1, ExceptionInfo(internal=True), 0.0
    return trace(*args, **options)


def _acknowledge(url: str, queue: str, receipt: kit.Receipt) -> None:
    """Deletes the job, or raises `Ignore`. The call has no deadline, so that its outcome is almost always known."""
    jobs, may_be_deleted = session_for(url).blocking.within(None).queue(queue), False
    while True:
        try:
            if jobs.done(receipt, late=True) or (may_be_deleted and jobs.job(receipt.number) is None):
                return
            raise Ignore("its lease has ended, so it was or will be delivered again")
        except RaftError as error:
            if not is_outage(error):
                raise Ignore(f"it cannot be acknowledged, so it will be delivered again: {error}") from error
            may_be_deleted = may_be_deleted or error.committed is not False
        time.sleep(RETRY_DELAY_S)

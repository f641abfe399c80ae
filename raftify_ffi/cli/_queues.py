"""The commands for shared queues and their timers."""

import asyncio
import json
import signal
import time
from collections.abc import Awaitable
from typing import Any, Final

import click

from .._values.json.json_wrapped import without_secrets
from . import _calls, _options, _paging, _render, _service, _values
from ._exit import CliError
from ._program_signals import ProgramSignals
from ._programs import typed_program
lazy from .._client.remote_caller import RemoteCaller
lazy from ..kit import JobInfo, Shared, TimerInfo
lazy from ..kit._queues.handles import Letter
lazy from ..kit._queues.messages import Counts

_STATES: Final = click.Choice(["waiting", "delayed", "taken", "dead"])
_MAX_JOB_NUMBER: Final = (1 << 63) - 1

_number_argument = click.argument("number", type=click.IntRange(1, _MAX_JOB_NUMBER))
_after_number_option = click.option(
    "--after",
    type=click.IntRange(0, _MAX_JOB_NUMBER),
    default=0,
    metavar="NUMBER",
    help="Start after the job with this number.",
)


async def _masked[T: (JobInfo, Letter, TimerInfo)](shared: Shared, queue: str, jobs: list[T]) -> list[T]:
    """Masks the secrets in the values. The cluster knows their type only if its class has an outbox for the queue."""
    caller = shared._caller
    assert isinstance(caller, RemoteCaller)
    description = await caller._description(None, caller.default_timeout)
    job_type = description.job_types.get(shared._names.stored(queue), [])
    return [job._replace(value=without_secrets(job.value, job_type)) for job in jobs]


@click.group("queue")
def _queue() -> None:
    """Enqueue, process and inspect jobs in shared queues."""


@_queue.command("put", short_help="Put a job into a queue.", **_options.OPTIONS_FIRST)
@click.option("--priority", type=int, default=0, show_default=True, help="Jobs with a higher priority run first.")
@click.option("--delay", metavar="TIME", default="0", help="Delay before a worker can take the job: 90, 15m, 1h.")
@click.option("--ttl", metavar="TIME", help="Delete the job if no worker has taken it within this time.")
@click.option(
    "--attempts",
    type=click.IntRange(min=1),
    default=5,
    show_default=True,
    help="Attempts before the job becomes a dead letter.",
)
@_options.json_option
@_options.any_node
@click.argument("name", metavar="QUEUE")
@_values.value_parameters
def _put(addr: str, name: str, value: Any, priority: int, delay: str, ttl: str | None, attempts: int) -> None:
    """Put a job into QUEUE, and show its number:

        raftify_cli queue put mail "a letter"

    Without VALUE, the job is read from --file or stdin, and stored unchanged. Other options go first.
    """

    def put(shared: Shared) -> Awaitable[int]:
        return shared.queue(name).put(value, priority=priority, delay=delay, attempts=attempts, ttl=ttl)

    click.echo(_service.ask(addr, put))


@_queue.command("work", short_help="Run a program for each job of a queue.", **_options.OPTIONS_FIRST)
@click.option(
    "--lease",
    metavar="TIME",
    default="30s",
    show_default=True,
    help="Visibility timeout: how long after the last renewal another worker may take the job.",
)
@_options.any_node
@click.argument("name", metavar="QUEUE")
@click.argument("program", metavar="PROGRAM [ARGUMENT]...", nargs=-1, required=True, type=click.UNPROCESSED)
def _work(addr: str, name: str, program: tuple[str, ...], lease: str) -> None:
    """Run a program for each job in QUEUE, one at a time, until Ctrl-C:

        raftify_cli queue work mail -- ./send.sh

    The program reads the job from stdin: a string as is, other values as JSON. The job is done if the program exits
    with 0, and is otherwise retried later. If the lease is lost, the program is killed.

    Signals are forwarded to the program. After SIGTERM or Ctrl-C the worker takes no more jobs, and exits when the
    program does. If the program then fails, the job is returned without counting an attempt. A second Ctrl-C kills
    the program.
    """
    program = typed_program(program)

    async def work(shared: Shared) -> None:
        task, stopping = asyncio.current_task(), asyncio.Event()
        assert task is not None

        def stop() -> None:
            if stopping.is_set() and signals.received[-1] == signal.SIGINT:
                task.cancel()
            stopping.set()

        async def do(value: Any) -> None:
            if not stopping.is_set():
                code = await signals.run(program, data=_input_of(value))
                if code == 0:
                    return
                if not stopping.is_set():
                    raise CliError(f"{program[0]} exited with code {code}")
            # The shutdown interrupted this job. Cancelling the worker returns it without counting an attempt.
            task.cancel()
            await asyncio.Future()

        with ProgramSignals(stop) as signals:
            try:
                await shared.queue(name).work(do, lease=lease, until=stopping)
            except asyncio.CancelledError:
                if not signals.received:
                    raise

    _service.ask(addr, work)
    raise click.Abort  # only a signal ends the worker


def _input_of(value: Any) -> bytes:
    if isinstance(value, bytes):
        return value
    return (value if isinstance(value, str) else json.dumps(_calls.plain(value))).encode()


@_queue.command("show", short_help="Show the number of jobs in each queue.")
@_options.any_node
@click.argument("name", metavar="[QUEUE]", required=False)
@_options.output_option
def _show(addr: str, name: str | None, output: str | None) -> None:
    """Show the numbers of waiting, delayed, taken and dead jobs in QUEUE or in every queue, and the number of
    workers, busy or idle.
    """

    async def look(shared: Shared) -> dict[str, dict[str, int]]:
        if name is not None:
            return {name: (await shared.queue(name).counts())._asdict()}
        return {one.name: Counts(*one[1:6])._asdict() for one in await shared.list_queues(limit=None)}

    found = _service.ask(addr, look)
    if _render.wants_json(output):
        _render.print_json(found)
        return
    columns = ("queue", "waiting", "delayed", "taken", "dead", "workers")
    _render.console().print(_render.table(None, columns, [[name, *counts.values()] for name, counts in found.items()]))


@_queue.command("list", short_help="List the queues, with the age of their oldest job.")
@_options.any_node
@_paging.options
def _list(addr: str, prefix: str, after: str | None, limit: int, output: str | None) -> None:
    """List the queues by name, with their numbers of jobs and workers. `age` is how many seconds the oldest waiting
    job has waited.
    """
    with _paging.page(addr, limit, lambda shared, most: shared.list_queues(prefix, after=after, limit=most)) as queues:
        rows = [one._asdict() for one in queues]
        for row in rows:
            oldest_at = row.pop("oldest_at")
            row["age"] = None if oldest_at is None else round(max(0.0, time.time() - oldest_at), 1)
        _paging.print_rows(rows, ("name", "waiting", "delayed", "taken", "dead", "workers", "age"), output)


@_queue.command("jobs", short_help="List the waiting, delayed, taken or dead jobs of a queue.")
@_options.any_node
@click.argument("name", metavar="QUEUE")
@click.option("--state", type=_STATES, default="waiting", show_default=True, help="Running jobs are taken.")
@_after_number_option
@_paging.limit_option
@_options.output_option
def _jobs(addr: str, name: str, state: Any, after: int, limit: int, output: str | None) -> None:
    """List the jobs of QUEUE that are in one state, by number."""

    async def read(shared: Shared, most: int) -> list[JobInfo]:
        return await _masked(shared, name, await shared.queue(name).jobs(state, after=after, limit=most))

    with _paging.page(addr, limit, read) as jobs:
        rows = [_calls.plain(job._asdict()) for job in jobs]
        _paging.print_rows(rows, ("number", "priority", "attempts", "value", "reason"), output)


@_queue.command("job", short_help="Show one job.")
@_options.json_option
@_options.any_node
@click.argument("name", metavar="QUEUE")
@_number_argument
def _job(addr: str, name: str, number: int) -> None:
    """Show the job NUMBER of QUEUE as JSON. The exit code is 1 if it is done, removed or expired."""

    async def read(shared: Shared) -> list[JobInfo]:
        job = await shared.queue(name).job(number)
        if job is None:
            raise _no_job(name, number)
        return await _masked(shared, name, [job])

    (job,) = _service.ask(addr, read)
    _render.print_json(_calls.plain(job._asdict()))


def _no_job(name: str, number: int) -> CliError:
    return CliError(f"the queue {name} has no job {number}; list its jobs with `raftify_cli queue jobs`")


@_queue.command("dead", short_help="Show dead letters: jobs that have used all their attempts.")
@_options.json_option
@_options.any_node
@click.argument("name", metavar="QUEUE")
@_after_number_option
@_paging.limit_option
def _dead(addr: str, name: str, after: int, limit: int) -> None:
    """Show the dead letters of QUEUE as JSON: the jobs whose last attempt failed, with the reason."""

    async def read(shared: Shared, most: int) -> list[Letter]:
        return await _masked(shared, name, await shared.queue(name).dead_letters(after=after, limit=most))

    with _paging.page(addr, limit, read) as dead:
        _render.print_json([_calls.plain(letter._asdict()) for letter in dead])


@_queue.command("revive", short_help="Requeue a dead letter.")
@_options.sentence_option
@_options.any_node
@click.argument("name", metavar="QUEUE")
@_number_argument
def _revive(addr: str, name: str, number: int, output: str) -> None:
    """Requeue the dead letter NUMBER of QUEUE, as if it were a new job."""
    if not _service.ask(addr, lambda shared: shared.queue(name).revive(number)):
        raise CliError(f"the queue {name} has no dead letter {number}; see: raftify_cli queue dead {addr} {name}")
    _render.say(output, f"job {number} of the queue {name} was requeued", {"queue": name, "number": number})


@_queue.command("remove", short_help="Delete one job or dead letter.")
@_options.sentence_option
@_options.any_node
@click.argument("name", metavar="QUEUE")
@_number_argument
def _remove(addr: str, name: str, number: int, output: str) -> None:
    """Delete the job NUMBER of QUEUE, in any state. A worker that is running it loses its lease."""
    if not _service.ask(addr, lambda shared: shared.queue(name).remove(number)):
        raise _no_job(name, number)
    _render.say(output, f"job {number} of the queue {name} was deleted", {"queue": name, "number": number})


@_queue.command("purge", short_help="Delete the waiting and delayed jobs of a queue.")
@_options.sentence_option
@_options.any_node
@click.argument("name", metavar="QUEUE")
@click.option("--state", "states", type=_STATES, multiple=True, help="Delete jobs in this state instead. Repeatable.")
def _purge(addr: str, name: str, states: tuple[Any, ...], output: str) -> None:
    """Delete the waiting and delayed jobs of QUEUE. Running jobs and dead letters stay, unless --state names them."""

    async def purge(shared: Shared) -> int:
        await shared.queue(name).counts()  # rejects a mistyped name
        return await shared.queue(name).purge(*states)

    count = _service.ask(addr, purge)
    sentence = f"{count} {'job was' if count == 1 else 'jobs were'} deleted from the queue {name}"
    _render.say(output, sentence, {"queue": name, "deleted": count})


@_queue.command("delete", short_help="Delete a queue with all its jobs.")
@_options.sentence_option
@_options.any_node
@click.argument("name", metavar="QUEUE")
def _delete(addr: str, name: str, output: str) -> None:
    """Delete QUEUE with all its jobs and dead letters. Its timers stay, and so does its name while it has any."""
    _service.ask(addr, lambda shared: shared.queue(name).delete())
    _render.say(output, f"the queue {name} was deleted", {"queue": name})


@_queue.command("timers", short_help="Show when each timer fires next.")
@_options.json_option
@_options.any_node
def _timers(addr: str) -> None:
    """Show the timers that put jobs into queues, and when each fires next, as JSON."""

    async def describe(shared: Shared) -> dict[str, str]:
        texts = await shared.timers.all()
        for timer in await shared.timers.page(limit=None):
            if timer.name in texts and timer.estimated_next:
                texts[timer.name] += f", next at {timer.estimated_next:%Y-%m-%d %H:%M:%S} UTC"
        return texts

    _render.print_json(_service.ask(addr, describe))


@click.group("timer")
def _timer() -> None:
    """List, inspect and delete the timers that enqueue jobs."""


def _fields_of(timer: TimerInfo) -> dict[str, Any]:
    fields = timer._asdict()
    date = fields.pop("estimated_next") or timer.next
    return {**fields, "next": date and date.isoformat(), "value": _calls.plain(timer.value)}


@_timer.command("list", short_help="List the timers, and when each fires next.")
@_options.any_node
@_paging.options
def _list_timers(addr: str, prefix: str, after: str | None, limit: int, output: str | None) -> None:
    """List the timers that will fire again, by name. `next` is in UTC, and is an estimate for a periodic timer."""
    with _paging.page(addr, limit, lambda shared, most: shared.timers.page(prefix, after=after, limit=most)) as timers:
        rows = [{name: field for name, field in _fields_of(timer).items() if name != "value"} for timer in timers]
        _paging.print_rows(rows, ("name", "queue", "schedule", "tz", "next"), output)


@_timer.command("show", short_help="Show one timer, with the value of its jobs.")
@_options.json_option
@_options.any_node
@click.argument("name", metavar="TIMER")
def _show_timer(addr: str, name: str) -> None:
    """Show TIMER as JSON. The exit code is 1 if no timer of this name will fire again."""

    async def read(shared: Shared) -> list[TimerInfo]:
        timer = await shared.timers.get(name)
        if timer is None:
            raise _no_timer(name)
        return await _masked(shared, timer.queue, [timer])

    (timer,) = _service.ask(addr, read)
    _render.print_json(_fields_of(timer))


@_timer.command("delete", short_help="Delete a timer.")
@_options.sentence_option
@_options.any_node
@click.argument("name", metavar="TIMER")
def _delete_timer(addr: str, name: str, output: str) -> None:
    """Delete TIMER. Jobs that it has enqueued stay, and an application that sets it at startup brings it back."""
    if not _service.ask(addr, lambda shared: shared.timers.cancel(name)):
        raise _no_timer(name)
    _render.say(output, f"the timer {name} was deleted", {"timer": name})


def _no_timer(name: str) -> CliError:
    return CliError(f"there is no timer {name}; list the timers with `raftify_cli timer list`")


COMMANDS = (_queue, _timer)

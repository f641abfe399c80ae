"""The commands for shared queues and their timers."""

from __future__ import annotations

import asyncio
import json
import signal
from collections.abc import Awaitable
from typing import TYPE_CHECKING, Any

import click

from . import _calls, _options, _render, _service, _values
from ._exit import CliError
from ._program_signals import ProgramSignals
from ._programs import typed_program

if TYPE_CHECKING:
    from ..kit import Shared


@click.group("queue")
def _queue() -> None:
    """Enqueue, process and inspect jobs in shared queues."""


@_queue.command("put", short_help="Put a job into a queue.", **_options.OPTIONS_FIRST)
@click.option("--priority", type=int, default=0, show_default=True, help="Jobs with a higher priority run first.")
@click.option("--delay", metavar="TIME", default="0", help="Delay before a worker can take the job: 90, 15m, 1h.")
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
def _put(addr: str, name: str, value: Any, priority: int, delay: str, attempts: int) -> None:
    """Put a job into QUEUE, and show its number:

        raftify_cli queue put mail "a letter"

    Without VALUE, the job is read from --file or stdin, and stored unchanged. Other options go first.
    """

    def put(shared: Shared) -> Awaitable[int]:
        return shared.queue(name).put(value, priority=priority, delay=delay, attempts=attempts)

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
    return value if isinstance(value, bytes) else (value if isinstance(value, str) else json.dumps(value)).encode()


@_queue.command("show", short_help="Show the number of jobs in each queue.")
@_options.any_node
@click.argument("name", metavar="[QUEUE]", required=False)
@_options.output_option
def _show(addr: str, name: str | None, output: str | None) -> None:
    """Show the numbers of waiting, delayed, taken and dead jobs in QUEUE or in every queue, and the number of
    workers, busy or idle.
    """

    async def look(shared: Shared) -> dict[str, dict[str, int]]:
        from ..kit import Queues

        names = [name] if name is not None else await shared._part("queues").call(Queues.names)
        return {name: (await shared.queue(name).counts())._asdict() for name in names}

    found = _service.ask(addr, look)
    if _render.wants_json(output):
        _render.print_json(found)
        return
    columns = ("queue", "waiting", "delayed", "taken", "dead", "workers")
    _render.console().print(_render.table(None, columns, [[name, *counts.values()] for name, counts in found.items()]))


@_queue.command("dead", short_help="Show dead letters: jobs that have used all their attempts.")
@_options.json_option
@_options.any_node
@click.argument("name", metavar="QUEUE")
def _dead(addr: str, name: str) -> None:
    """Show the dead letters of QUEUE as JSON: the jobs whose last attempt failed, with the reason."""
    found = _service.ask(addr, lambda shared: shared.queue(name).dead_letters())
    _render.print_json([_calls.plain(letter._asdict()) for letter in found])


@_queue.command("revive", short_help="Requeue a dead letter.")
@_options.sentence_option
@_options.any_node
@click.argument("name", metavar="QUEUE")
@click.argument("number", type=click.IntRange(min=1))
def _revive(addr: str, name: str, number: int, output: str) -> None:
    """Requeue the dead letter NUMBER of QUEUE, as if it were a new job."""
    if not _service.ask(addr, lambda shared: shared.queue(name).revive(number)):
        raise CliError(f"the queue {name} has no dead letter {number}; see: raftify_cli queue dead {addr} {name}")
    _render.say(output, f"job {number} of the queue {name} was requeued", {"queue": name, "number": number})


@_queue.command("timers", short_help="Show when each timer fires next.")
@_options.json_option
@_options.any_node
def _timers(addr: str) -> None:
    """Show the timers that put jobs into queues, and when each fires next, as JSON."""
    _render.print_json(_service.ask(addr, lambda shared: shared.timers.all()))


COMMANDS = (_queue,)

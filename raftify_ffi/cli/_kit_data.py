"""The commands that ask and change what is kept by `raftify_cli serve`: `get`, `set`, `delete`, `queue …` and `locks`."""

from __future__ import annotations

import asyncio
import json
import signal
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from . import _calls, _cluster, _options, _render
from ._exit import CliError, ExitCode
from ._program_signals import ProgramSignals
from ._programs import typed_program

if TYPE_CHECKING:
    from ..kit import Shared

T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., Any])

#: The seconds within which a node has to accept the first connection.
_CONNECT_TIMEOUT_S: Final = 5.0

_table_option = click.option(
    "-o",
    "--output",
    type=click.Choice(["table", "json"]),
    help="Output format. Default: a table on a terminal, otherwise JSON.",
)
_json_option = click.option(
    "--json", "is_json", is_flag=True, help="Parse VALUE as JSON instead of treating it as a string."
)


def _ask(addr: str, work: Callable[[Shared], Awaitable[T]]) -> T:
    """Returns what `work` does with the things that the programs of a cluster share."""
    addrs = _cluster.split_addrs([addr])

    async def connected() -> T:
        alive = await _cluster.first_alive(addrs, _CONNECT_TIMEOUT_S)
        from .. import kit

        async with kit.connect(*alive, tls=_cluster.chosen_tls()) as shared:
            return await work(shared)

    with _cluster.on_service():
        return _cluster.run(connected())


def _value(text: str, is_json: bool) -> Any:
    try:
        return json.loads(text) if is_json else text
    except ValueError as error:
        raise CliError(f"{text}: invalid JSON ({error}); omit --json to pass a string", ExitCode.USAGE) from None


# ---- dicts -----------------------------------------------------------------------------------------------------------


@click.command("get", short_help="Show one key of a shared dict, or the entire dict.", **_options.OPTIONS_FIRST)
@click.option("-r", "--raw", is_flag=True, help="Print strings without quotes.")
@_options.json_option
@_options.any_node
@click.argument("name", metavar="DICT", required=False)
@click.argument("key", required=False, type=click.UNPROCESSED)
def _get(addr: str, name: str | None, key: str | None, raw: bool) -> None:
    """Show the value of KEY in the dict DICT as JSON, or the entire dict:

        raftify_cli get 10.0.0.1:7001 config colour

    Without DICT, lists the names of all dicts. The exit code is 1 if the key does not exist. ADDR is a node of
    `raftify_cli serve`.
    """
    if name is None:
        from ..kit import Dicts

        _render.print_json(_ask(addr, lambda shared: shared._part("dicts").call(Dicts.names)))
        return
    if key is None:
        _render.print_json(_calls.plain(_ask(addr, lambda shared: shared.dict(name).contents())))
        return
    entry = _ask(addr, lambda shared: shared.dict(name).entry(key))
    if entry is None:
        raise CliError(f"there is no key {key} in the dict {name}")
    value = _calls.plain(entry.value)
    if raw and isinstance(value, str):
        _render.raw(value)
    else:
        _render.print_json(value)


@click.command("set", short_help="Set a key of a shared dict.", **_options.OPTIONS_FIRST)
@_json_option
@click.option("--ttl", metavar="TIME", help="Delete the key after this time: 90, 15m, 1h.")
@click.option(
    "--if-version",
    type=click.IntRange(min=0),
    help="Set the key only if it has this version; 0 means that it must not exist.",
)
@_options.json_option
@_options.any_node
@click.argument("name", metavar="DICT")
@click.argument("key", type=click.UNPROCESSED)
@click.argument("value", type=click.UNPROCESSED)
def _set(addr: str, name: str, key: str, value: str, is_json: bool, ttl: str | None, if_version: int | None) -> None:
    """Set KEY in the dict DICT, and show its new version:

        raftify_cli set 10.0.0.1:7001 config colour blue

    Options go before ADDR, which is a node of `raftify_cli serve`.
    """
    given = _value(value, is_json)
    click.echo(_ask(addr, lambda shared: shared.dict(name).set(key, given, ttl=ttl, if_version=if_version)))


@click.command("delete", short_help="Delete a key of a shared dict.", **_options.OPTIONS_FIRST)
@_options.sentence_option
@_options.any_node
@click.argument("name", metavar="DICT")
@click.argument("key", type=click.UNPROCESSED)
def _delete(addr: str, name: str, key: str, output: str) -> None:
    """Delete KEY from the dict DICT, if it exists."""
    _ask(addr, lambda shared: shared.dict(name).delete(key))
    _render.say(output, f"the dict {name} no longer has the key {key}", {"dict": name, "key": key})


# ---- queues ----------------------------------------------------------------------------------------------------------


@click.group("queue")
def _queue() -> None:
    """Enqueue, process and inspect jobs in shared queues."""


@_queue.command("put", short_help="Put a job into a queue.", **_options.OPTIONS_FIRST)
@_json_option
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
@click.argument("value", type=click.UNPROCESSED)
def _put(addr: str, name: str, value: str, is_json: bool, priority: int, delay: str, attempts: int) -> None:
    """Put a job into QUEUE, and show its number:

    raftify_cli queue put 10.0.0.1:7001 mail "a letter"
    """
    given = _value(value, is_json)

    def put(shared: Shared) -> Awaitable[int]:
        return shared.queue(name).put(given, priority=priority, delay=delay, attempts=attempts)

    click.echo(_ask(addr, put))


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

        raftify_cli queue work 10.0.0.1:7001 mail -- ./send.sh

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

    _ask(addr, work)
    raise click.Abort  # only a signal ends the worker


def _input_of(value: Any) -> bytes:
    return value if isinstance(value, bytes) else (value if isinstance(value, str) else json.dumps(value)).encode()


@_queue.command("show", short_help="Show the number of jobs in each queue.")
@_options.any_node
@click.argument("name", metavar="[QUEUE]", required=False)
@_table_option
def _show(addr: str, name: str | None, output: str | None) -> None:
    """Show the numbers of waiting, delayed, taken and dead jobs in QUEUE or in every queue, and the number of
    workers, busy or idle.
    """

    async def look(shared: Shared) -> dict[str, dict[str, int]]:
        from ..kit import Queues

        names = [name] if name is not None else await shared._part("queues").call(Queues.names)
        return {name: (await shared.queue(name).counts())._asdict() for name in names}

    found = _ask(addr, look)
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
    found = _ask(addr, lambda shared: shared.queue(name).dead_letters())
    _render.print_json([_calls.plain(letter._asdict()) for letter in found])


@_queue.command("revive", short_help="Requeue a dead letter.")
@_options.sentence_option
@_options.any_node
@click.argument("name", metavar="QUEUE")
@click.argument("number", type=click.IntRange(min=1))
def _revive(addr: str, name: str, number: int, output: str) -> None:
    """Requeue the dead letter NUMBER of QUEUE, as if it were a new job."""
    if not _ask(addr, lambda shared: shared.queue(name).revive(number)):
        raise CliError(f"the queue {name} has no dead letter {number}; see: raftify_cli queue dead {addr} {name}")
    _render.say(output, f"job {number} of the queue {name} was requeued", {"queue": name, "number": number})


@_queue.command("timers", short_help="Show when each timer fires next.")
@_options.json_option
@_options.any_node
def _timers(addr: str) -> None:
    """Show the timers that put jobs into queues, and when each fires next, as JSON."""
    _render.print_json(_ask(addr, lambda shared: shared.timers.all()))


# ---- locks -----------------------------------------------------------------------------------------------------------


@click.command("locks", short_help="Show the holders and waiters of locks and other leases.")
@_options.any_node
@click.argument("name", metavar="[NAME]", required=False, default="")
@_table_option
def _locks(addr: str, name: str, output: str | None) -> None:
    """Show the holders of locks, elections, groups and other leases, and their waiters in FIFO order:

        raftify_cli locks 10.0.0.1:7001 report

    Without NAME, shows the first 10,000 across all names. Each row has the fencing token, or "waits" for a waiter,
    and the approximate time until the lease expires if it is not renewed.
    """
    found = sorted(_ask(addr, lambda shared: shared.locks(name)), key=lambda one: one.name)
    if _render.wants_json(output):
        _render.print_json(_calls.plain(found))
        return
    rows = [(one.name, one.value, one.token or "waits", f"{one.left:.0f} s") for one in found]
    _render.console().print(_render.table(None, ("name", "who", "token", "passes on after"), rows))


COMMANDS = (_get, _set, _delete, _queue, _locks)

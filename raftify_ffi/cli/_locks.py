"""The commands for locks and other leases. `lock` and `elect` run a program while holding a lock or leadership."""

import asyncio
import signal
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

import click

from . import _calls, _cluster, _options, _paging, _render, _service
from ._exit import CliError
from ._program_signals import ProgramSignals
from ._programs import typed_program
lazy from ..kit import Shared
lazy from ..kit._leases.listing import with_kind

#: The name of the token in the program's environment.
_TOKEN_VARIABLE: Final = "RAFTIFY_TOKEN"


#: The parameters of a command that runs another program.
_runs_a_program = _options.combined(
    click.option(
        "--ttl",
        default="10s",
        show_default=True,
        metavar="TIME",
        help="Lease TTL: how long after the last renewal another client may take over. Examples: 90, 15m, 1h.",
    ),
    _options.any_node,
    click.argument("name"),
    click.argument("program", metavar="PROGRAM [ARGUMENT]...", nargs=-1, required=True, type=click.UNPROCESSED),
)


@click.command("lock", short_help="Run a program while holding a distributed lock.", **_options.OPTIONS_FIRST)
@click.option(
    "--timeout",
    type=_options.Seconds(min=0),
    metavar="TIME",
    help="Give up if the lock is not acquired within this time; 0 does not wait. Default: wait indefinitely.",
)
@_runs_a_program
def _lock(addr: str, name: str, program: tuple[str, ...], ttl: str, timeout: float | None) -> int:
    """Acquire the lock NAME, and run a program while holding it:

        raftify_cli lock report -- ./report.sh --all

    The program gets its fencing token in RAFTIFY_TOKEN. If the lock is lost, the program and its child processes are
    killed. The exit code is the program's, or 7 if the lock was not acquired, or 1 if it was lost.

    Signals are forwarded to the program. If one ends it, its child processes get 10 seconds to exit.

    Options go first.
    """

    async def work(shared: Shared, run: Callable[[int], Awaitable[int]]) -> int:
        async with shared.lock(name, ttl=ttl, timeout=timeout) as token:
            return await run(token)

    return _with_program(addr, program, work)


@click.command("elect", short_help="Run a program while this process is the elected leader.", **_options.OPTIONS_FIRST)
@click.option(
    "--value",
    metavar="TEXT",
    help="Value that other clients see for the leader, such as an address.  [default: host:pid]",
)
@_runs_a_program
def _elect(addr: str, name: str, program: tuple[str, ...], ttl: str, value: str | None) -> int:
    """Run a program on one machine at a time, using leader election:

        raftify_cli elect mailer -- python mailer.py

    On other machines, the same command waits until this one exits or loses leadership. The program gets its fencing
    token in RAFTIFY_TOKEN. If leadership is lost, the program is killed, and restarted when this process is elected
    again. The exit code is the program's.

    Options go first.
    """

    async def work(shared: Shared, run: Callable[[int], Awaitable[int]]) -> int:
        return await shared.election(name, value, ttl=ttl).run(run)

    return _with_program(addr, program, work)


def _with_program(
    addr: str,
    program: Sequence[str],
    work: Callable[[Shared, Callable[[int], Awaitable[int]]], Awaitable[int]],
) -> int:
    """Returns the exit code of the program, which `work` runs."""
    program = typed_program(program)

    async def connected() -> int:
        task = asyncio.current_task()
        assert task is not None
        # While the program runs, it decides what a signal means. Otherwise the signal ends the wait.
        signals = ProgramSignals(lambda: signals.is_running or task.cancel())

        async def run(token: int) -> int:
            try:
                return await signals.run(program, {_TOKEN_VARIABLE: str(token)})
            except asyncio.CancelledError:
                _render.line(f"{program[0]} was killed, because it may already be running elsewhere", err=True)
                if {signal.SIGINT, signal.SIGTERM} & {*signals.received}:
                    task.cancel()  # `elect` must not restart a program that was shutting down
                raise

        with signals:
            try:
                async with _service.connected(addr) as shared:
                    return await work(shared, run)
            except asyncio.CancelledError:
                if not signals.received:
                    raise
                return 128 + signals.received[-1]

    with _cluster.on_service():
        return asyncio.run(connected())


@click.command("locks", short_help="Show the holders and waiters of locks and other leases.")
@_options.any_node
@click.argument("name", metavar="[NAME]", required=False, default="")
@_options.output_option
def _locks(addr: str, name: str, output: str | None) -> None:
    """Show the holders of locks, elections, groups and other leases, and their waiters in FIFO order:

        raftify_cli locks report

    Without NAME, shows the first 10,000 across all names. Each row has the fencing token, or "waits" for a waiter,
    and the approximate time until the lease expires if it is not renewed.
    """
    found = sorted(_service.ask(addr, lambda shared: shared.locks(name)), key=lambda one: one.name)
    if _render.wants_json(output):
        _render.print_json(_calls.plain(found))
        return
    rows = [(one.name, one.value, one.token or "waits", f"{one.left:.0f} s") for one in found]
    _render.console().print(_render.table(None, ("name", "who", "token", "passes on after"), rows))


@click.group("lease", short_help="List, inspect and break locks, elections and other leases.")
def _lease() -> None:
    """List, inspect and break locks, semaphores, elections, groups and other leases.

    NAME is the name of a lock, or a name with its kind, such as election/mailer or semaphore/seats.
    """


@_lease.command("list", short_help="List the leases that have holders or waiters.")
@_options.any_node
@_paging.options
def _list(addr: str, **page: Any) -> None:
    """List the leases that have holders or waiters, sorted by name:

        raftify_cli lease list --prefix election/

    The prefix may be a kind, the start of a name, or both.
    """
    columns = ("name", "holders", "waiters", "token", "expires in (s)")
    _paging.list_records(addr, lambda shared: shared.list_locks, columns, **page)


@_lease.command("show", short_help="Show the holders and waiters of one lease.")
@_options.any_node
@click.argument("name")
@click.option("--offset", type=click.IntRange(0, 2**62), default=0, help="Skip this many rows.")
@click.option(
    "--limit",
    type=click.IntRange(1, _paging.MAX_ROWS),
    default=_paging.DEFAULT_ROWS,
    show_default=True,
    help="Show at most this many rows.",
)
@_options.output_option
def _show(addr: str, name: str, offset: int, limit: int, output: str | None) -> None:
    """Show the holders of NAME, and then its waiters in FIFO order. A waiter's token is 0."""
    rows = _service.ask(addr, lambda shared: shared._leases().claimant_page(name, offset, limit + 1))
    if not rows and not offset:
        raise _not_held(name, "no holders or waiters")
    _paging.print_records(rows[:limit], ("name", "who", "token", "expires in (s)"), output)
    if len(rows) > limit:
        _render.line(f"there are more; continue with --offset {offset + limit}", err=True)


@_lease.command("break", short_help="Take a lock or other lease away from its holders.")
@_options.sentence_option
@_options.any_node
@click.argument("name")
@click.option("--token", type=click.IntRange(1, 2**63), help="Only break it for the holders with this fencing token.")
def _break(addr: str, name: str, token: int | None, output: str) -> None:
    """Take NAME away from its holders:

        raftify_cli lease break report --token 1234

    The next waiter gets it immediately, with a higher fencing token. The former holders are told that they have lost
    it, but may still be running then. The exit code is 1 if there was no such holder.
    """
    broken = _service.ask(addr, lambda shared: shared.break_lock(name, token=token))
    if not broken:
        raise _not_held(name, "no holder" if token is None else f"no holder with the token {token}")
    who = ", ".join(f"{one.value} (token {one.token})" for one in broken)
    _render.say(output, f"{name} was taken from {who}", {"name": name, "holders": _calls.plain(broken)})


def _not_held(name: str, lacks: str) -> CliError:
    return CliError(f"{with_kind(name)} has {lacks}; `raftify_cli lease list` shows the names and tokens")


COMMANDS = (_lock, _elect, _locks, _lease)

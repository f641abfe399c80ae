"""The commands for locks and other leases. `lock` and `elect` run a program while holding a lock or leadership."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Any, Final

import click

from . import _calls, _cluster, _options, _render, _service
from ._program_signals import ProgramSignals
from ._programs import typed_program

if TYPE_CHECKING:
    from ..kit import Shared

#: The name of the token in the program's environment.
_TOKEN_VARIABLE: Final = "RAFTIFY_TOKEN"


def _runs_a_program(function: Callable[..., Any]) -> Callable[..., Any]:
    """Adds the arguments of a command that runs another program."""
    for add in (
        click.argument("program", metavar="PROGRAM [ARGUMENT]...", nargs=-1, required=True, type=click.UNPROCESSED),
        click.argument("name"),
        _options.any_node,
        click.option(
            "--ttl",
            default="10s",
            show_default=True,
            metavar="TIME",
            help="Lease TTL: how long after the last renewal another client may take over. Examples: 90, 15m, 1h.",
        ),
    ):
        function = add(function)
    return function


@click.command(
    "lock",
    short_help="Run a program while holding a distributed lock.",
    context_settings={"allow_interspersed_args": False},
)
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

    Options go first.
    """

    async def work(shared: Shared, run: Callable[[int], Awaitable[int]]) -> int:
        async with shared.lock(name, ttl=ttl, timeout=timeout) as token:
            return await run(token)

    return _with_program(addr, program, work)


@click.command(
    "elect",
    short_help="Run a program while this process is the elected leader.",
    context_settings={"allow_interspersed_args": False},
)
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
        return _cluster.run(connected())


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


COMMANDS = (_lock, _elect, _locks)

"""`check`, which finds non-deterministic commands."""

import os
import sys
import warnings
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack
from typing import Any, Final, NamedTuple

from .. import Replicated
from .._apply.byte_store import inspect_store
from .._checks.mistakes.finder import MistakeFinder
from .._classes.definition.class_rules import ReplayedCode, replayed_code
from .._classes.definition.datastore_hints import Benefit, with_hint
from .._classes.definition.replicated import interface_of
from .._errors import InvalidArgument
from .._new_machine import new_machine
from ._process import ENVIRONMENTS, Process
from ._script import Answer, Record, Request, Step, steps_of
from ._states import difference
from ._trace import line_before_they_differ
from ._worker import Setup

#: The maximum number of runs spent shrinking a script. It is not a time limit, so that a busy machine produces the same
#: script.
_MAX_SHRINK_RUNS: Final = 200
#: The number of attempts to reproduce a fault with details.
_MAX_ATTEMPTS: Final = 5


class CheckFailed(AssertionError):
    """`check` found a problem. `script` is the shortest sequence of calls that reproduces it."""

    def __init__(self, text: str, script: Sequence[str]) -> None:
        super().__init__(text)
        self.script = list(script)


class CheckWarning(UserWarning):
    """`check` found a mistake that a node would warn about, such as a call of the clock in a command."""


class _Found(NamedTuple):
    kind: str
    #: The number of the step; 0 stands for the state before the first one.
    at: int
    text: str
    #: Two records that should be the same.
    pair: tuple[Record, Record] | None = None


def check(store: Callable[[], Any], commands: Iterable[Any]) -> None:
    """Checks that a state machine is deterministic.

    The commands run in several processes with different hash seeds, time zones and clocks, with a snapshot and a
    restore after each command. Each warning that a node would log for these commands is a `CheckWarning`.

    The commands of a `Datastore` need not be deterministic, so only its snapshots and queries are checked.

    Args:
        store: The state machine's class, or a function that creates one. It must be defined at module level.
        commands: For a `Replicated` class, calls of commands and queries, written as
            `call(Accounts.deposit, "ann", 5)` or `(Accounts.deposit, "ann", 5)`. For a byte-level store, bytes.

    Raises:
        CheckFailed: The runs differ, a command fails after changing the state, or a query changes the state.
    """
    __tracebackhide__ = True  # pytest then shows the line of the test
    setup = _where(store)
    one = store()
    steps = steps_of(one, commands)
    first = b""
    mistakes: list[str] = []
    if isinstance(one, Replicated):
        machine = new_machine(one)
        if machine.bootstrap.problems:
            raise CheckFailed("A new cluster would reject this class:\n" + "\n".join(machine.bootstrap.problems), [])
        first = machine.bootstrap.entry
        finder = MistakeFinder()
        finder.check_handlers(machine.declared)
        mistakes += finder.findings.texts()
    else:
        inspect_store(one)
    must_be_deterministic = not isinstance(one, Replicated) or ReplayedCode.COMMANDS in replayed_code(type(one))
    environments = ENVIRONMENTS if must_be_deterministic else ENVIRONMENTS[:1]
    with ExitStack() as stack:
        processes = [stack.enter_context(Process(setup, environment)) for environment in environments]

        def look(steps: list[Step], detail: int = -1) -> _Found | None:
            request = Request(steps, first, detail)
            for process in processes:
                process.ask(request)
            answers = [process.answer(Answer) for process in processes]
            mistakes.extend(answers[0].warnings)
            return _first_fault(answers, compares_runs=must_be_deterministic)

        found = look(steps)
        for text in mistakes:
            _warn(text)
        if found is None:
            return
        steps, found = _shortest(look, steps, found)
        # This run traces the values at each line of the command. Retry, because random numbers may match by chance.
        for _ in range(_MAX_ATTEMPTS):
            detailed = look(steps, found.at)
            if detailed is not None and (detailed.kind, detailed.at) == (found.kind, found.at):
                found = detailed
                break
    raise CheckFailed(_told(found, steps, one), [step.text for step in steps])


def _warn(text: str) -> None:
    """Warns at the caller of `check`. A correct class may get a warning, so a general `-W error` only shows it."""
    __tracebackhide__ = True
    try:
        warnings.warn(text, CheckWarning, stacklevel=3)
    except CheckWarning as warning:
        if any(action == "error" and category is CheckWarning for action, _, category, _, _ in warnings.filters):
            raise
        caller = sys._getframe(2)
        warnings.showwarning(warning, CheckWarning, caller.f_code.co_filename, caller.f_lineno)


def _where(store: object) -> Setup:
    """Returns the information that a worker process needs to import the state machine."""
    name = getattr(store, "__qualname__", None)
    module = getattr(store, "__module__", None)
    if not callable(store) or name is None or module is None:
        raise InvalidArgument(
            f"check({store!r}): pass the state machine's class or a factory function, not an instance"
        )
    file = getattr(sys.modules.get(module), "__file__", None)
    if "<" in name or file is None:
        raise InvalidArgument(
            f"check({name}): subprocesses must be able to import it; define it at module level, not inside a function "
            "or as a lambda"
        )
    return Setup([os.path.abspath(part) for part in sys.path], module, file, name)


def _first_fault(answers: list[Answer], *, compares_runs: bool) -> _Found | None:
    """Returns the earliest fault. Of several at the same step, it picks the most informative."""
    found = [_Found(fault.kind, fault.at, fault.text) for answer in answers for fault in answer.faults]
    base = answers[0]
    for kind, pairs in (
        ("processes", [(base.plain, answer.plain) for answer in answers[1:]]),
        ("again", [(answer.plain, answer.again) for answer in answers]),
        ("restored", [(answer.plain, answer.restored) for answer in answers]),
    ):
        for mine, theirs in pairs if compares_runs else ():
            differing = (
                (at, (here, there))
                for at, (here, there) in enumerate(zip(mine, theirs))
                if (here.outcome, here.state) != (there.outcome, there.state)
            )
            if first := next(differing, None):
                found.append(_Found(kind, first[0], "", first[1]))
    # Among faults of the same kind, prefer one with a known source line.
    return min(found, key=lambda one: (one.at, _FAULT_PRIORITY.index(one.kind), not _line_of(one)), default=None)


_FAULT_PRIORITY: Final = (
    "query",
    "stops",
    "processes",
    "half",
    "again",
    "snapshot",
    "restore",
    "forgets",
    "restored",
    "stays",
)


def _shortest(
    look: Callable[[list[Step]], _Found | None], steps: list[Step], found: _Found
) -> tuple[list[Step], _Found]:
    """Shrinks the script by removing steps, as long as a fault of the same kind remains."""
    left = _MAX_SHRINK_RUNS

    def up_to(steps: list[Step], found: _Found) -> list[Step]:
        # Any step may have left global state that outlives the state machine.
        return steps if found.kind == "again" else steps[: found.at]

    steps = up_to(steps, found)
    size = max(1, len(steps) // 2)
    while steps:
        at = 0
        while at < len(steps) and left:
            left -= 1
            fewer = steps[:at] + steps[at + size :]
            still = look(fewer)
            if still is not None and still.kind == found.kind:
                steps, found = up_to(fewer, still), still
            else:
                at += size
        if size == 1 or not left:
            break
        size //= 2
    return steps, found


#: The names of the two runs that are compared.
_RUN_NAMES: Final = {
    "processes": ("in one process", "in another"),
    "again": ("in the first", "in the second"),
    "restored": ("without the restore", "with it"),
}

_FAULT_MESSAGES: Final = {
    "query": "{step} is a query, but it changes the state: {text}\nMake it a command, or have it work on a copy.",
    "stops": "{step} raises an exception that counts as a node fault, so every node would stop at this command, even after "
    "a restart: {text}\n"
    "Raise Refused, or another exception without an errno.",
    "half": "{step} changed the state before it raised {text}\n"
    "Validate first, then change the state: changes are not rolled back.",
    "snapshot": "taking a snapshot after {step} failed: {text}",
    "restore": "after {step} the snapshot cannot be restored: {text}",
    "forgets": "after {step} the snapshot does not restore the same state: {text}",
    "stays": "restore keeps part of the previous state: {text}\nIt must replace the entire state.",
    "processes": "{step} is not deterministic across processes: {text}\n"
    "Its outcome must depend only on the state and its arguments, not on the clock, the time zone, random "
    "numbers, id(), hash() or the order of a set. ",
    "again": "{step} has a different outcome in a second state machine in the same process: {text}\n"
    "The two share mutable data, such as a global variable, a default argument or a class attribute.",
    "restored": "{step} has a different outcome after a snapshot and a restore: {text}\n"
    "Either the snapshot omits something, or the state references one object from two places.",
}


#: The kinds of faults that a datastore does not have.
_DATASTORE_BENEFITS: Final = {"processes": Benefit.ANY_CODE, "stops": Benefit.REJECTIONS, "half": Benefit.REJECTIONS}


def _line_of(found: _Found) -> str:
    if found.pair is None:
        return ""
    moment = line_before_they_differ(found.pair[0].moments, found.pair[1].moments, found.kind == "again")
    if moment is None:
        return ""
    try:
        with open(moment.file, encoding="utf-8") as file:
            source = file.read().splitlines()[moment.line - 1].strip()
    except OSError, IndexError, UnicodeDecodeError:
        source = ""
    return f"{moment.file}:{moment.line}: {source}"


def _told(found: _Found, steps: list[Step], store: object) -> str:
    text = found.text
    if found.pair is not None:
        here, there = found.pair
        one, other = _RUN_NAMES[found.kind]
        text = difference(here.places, there.places, one, other)
        if here.outcome != there.outcome:
            text = f"it {here.outcome} {one}, but {there.outcome} {other}"
    name = type(store).__name__
    step = steps[found.at - 1].text if found.at else f"{name}()"
    told = _FAULT_MESSAGES[found.kind].format(step=step, text=text).rstrip()
    if found.kind == "processes" and isinstance(store, Replicated):
        told += " For time and random numbers, use self.raft.now and self.raft.random."
    if found.kind in _DATASTORE_BENEFITS and isinstance(store, Replicated):
        told = with_hint(told.removesuffix("."), _DATASTORE_BENEFITS[found.kind], interface_of(type(store))) + "."
    if line := _line_of(found):
        told += f"\n\nThe line:\n    {line}"
    variable = name.lower() if isinstance(store, Replicated) else "store"
    script = [f"{variable} = {name}()", *(step.text for step in steps)]
    if found.kind == "again":
        script += ["(then repeat all of these steps)"]
    return told + "\n\nThe shortest script:\n    " + "\n    ".join(script)

"""Runs a script three times in this process: normally, a second time, and with a restore before each step."""

import hashlib
from collections.abc import Callable
from typing import Any

from .._apply.replies import text_of
from .._errors import Refused
from .._model.store import Applied
from ._alone import Alone
from ._clock import LOG_CLOCK_START
from ._crashes import Crashes
from ._script import Answer, Fault, Record, Request
from ._states import State, difference, without_addresses
from ._trace import Trace


async def replay(factory: Callable[[], Any], request: Request) -> Answer:
    faults: list[Fault] = []

    async def begun() -> Alone:
        alone = Alone(factory())
        await alone.must_be_empty()
        if request.first:
            # The state from `__init__` is discarded, as on every node except the one that bootstraps the cluster.
            await alone.apply(request.first, Applied(1, 1, LOG_CLOCK_START))
        return alone

    first = await begun()
    crashes = Crashes()
    plain = await _run_through(first, request, faults, crashes)
    again = await _run_through(await begun(), request, [], Crashes())
    restored = await _run_restored(await begun(), lambda: Alone(factory()), request, faults)
    return Answer(plain, again, restored, faults, [*first.warnings(), *crashes.warnings()])


def _record(request: Request, number: int, outcome: str, state: State, trace: Trace | None = None) -> Record:
    record = Record(outcome, hashlib.sha256(repr(state).encode("utf-8", "replace")).hexdigest())
    if number == request.detail:
        record.places = state
        record.moments = trace.moments if trace is not None else []
    return record


async def _step(alone: Alone, request: Request, number: int) -> tuple[str, BaseException | None, Trace]:
    """Returns the outcome as text, the exception if there was one, and the lines that were run."""
    step = request.steps[number - 1]
    trace = Trace()
    try:
        if step.query:
            alone.ask(step.query, step.data, step.path)
            return "", None, trace  # query results may differ between nodes
        applied = Applied(number + 1, 1, LOG_CLOCK_START + number)
        if number == request.detail:
            with trace:
                answer = await alone.apply(step.data, applied)
        else:
            answer = await alone.apply(step.data, applied)
    except Exception as error:
        text = (
            " ".join(error.to_text().removesuffix("\n{}").splitlines())
            if isinstance(error, Refused)
            else text_of(error)
        )
        return ("" if step.query else f"raised {without_addresses(text)}"), error, trace
    return f"returned {alone.shown(answer)}", None, trace


async def _run_through(alone: Alone, request: Request, faults: list[Fault], crashes: Crashes) -> list[Record]:
    before = await alone.state()
    records = [_record(request, 0, "", before)]
    for number, step in enumerate(request.steps, start=1):
        outcome, error, trace = await _step(alone, request, number)
        after = await alone.state()
        await alone.check_shared_objects()
        if error is not None and not step.query and alone.stops_node(error):
            faults.append(Fault("stops", number, text_of(error)))
        if before != after:
            change = difference(before, after, "before", "after")
            if step.query:
                faults.append(Fault("query", number, change))
            elif error is not None and not alone.store.undoes_failed_commands:  # a time report outlasts a failed alarm
                faults.append(Fault("half", number, f"{text_of(error)}\n{change}"))
        if step.is_listed:
            crashes.add(step.text, error, step.command)
        records.append(_record(request, number, outcome, after, trace))
        before = after
    return records


async def _run_restored(
    alone: Alone, fresh: Callable[[], Alone], request: Request, faults: list[Fault]
) -> list[Record]:
    records: list[Record] = []
    #: The first snapshot, and the state that it holds.
    oldest: tuple[bytes, State] | None = None
    for number in range(len(request.steps) + 1):
        outcome, trace = "", None
        if number:
            outcome, _, trace = await _step(alone, request, number)
        state = await alone.state()
        records.append(_record(request, number, outcome, state, trace))
        try:
            data = await alone.snapshot()
        except Exception as error:
            faults.append(Fault("snapshot", number, text_of(error)))
            return records
        before, alone = alone, fresh()
        try:
            await alone.restore([data])
        except Exception as error:
            faults.append(Fault("restore", number, text_of(error)))
            return records
        if (back := await alone.state()) != state:
            faults.append(Fault("forgets", number, difference(state, back, "before the snapshot", "after the restore")))
            return records
        oldest = oldest or (data, state)
    assert oldest is not None
    # A node that lags far behind restores a snapshot over its existing state.
    try:
        await before.restore([oldest[0]])
    except Exception as error:
        faults.append(Fault("restore", len(request.steps), text_of(error)))
        return records
    if (back := await before.state()) != oldest[1]:
        change = difference(oldest[1], back, "in the snapshot", "after the restore")
        faults.append(Fault("stays", len(request.steps), change))
    return records

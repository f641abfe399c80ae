"""Finds the state in the snapshot and the log of a node's directory."""

import io
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import IO, NamedTuple

from .._bridge.recording import Activation, Recording
from .._classes.snapshot.framing import head_if_any
from .._errors import WrongDirectory
from .._model.store import Applied
from .stored_state import StoredState, open_state


class RecordedState(NamedTuple):
    state: StoredState
    #: The index of the snapshot, or without one, that of the entry with the initial state.
    base_index: int
    is_initial: bool
    #: The number of commands after that, and the first later activation of a class version.
    commands: int
    activation: Activation | None
    #: Whether `state` includes those commands.
    is_log_applied: bool


@contextmanager
def recorded_state(recording: Recording, source: str, *, applies_log: bool) -> Iterator[RecordedState]:
    """With `applies_log`, it applies a datastore's log, unless that has a migration, which needs the class."""
    with ExitStack() as stack:
        entries = recording.entries()
        index = recording.index
        is_initial = recording.snapshot < 0 or not any(recording.state())  # a snapshot may precede the initial state
        file: IO[bytes]
        if is_initial:
            index, file = _initial_state(entries, source)
        else:
            file = stack.enter_context(open(recording.snapshot, "rb", closefd=False))
        state = open_state(file, source)

        later = (one for one in recording.changes if one.index > index and one.number > state.version)
        activation = next(later, None)
        commands = ((data, applied) for data, applied in entries if state.is_command(data))
        applied = state.apply_log(commands, stack) if applies_log and activation is None else None
        count = sum(1 for _ in commands) if applied is None else applied
        yield RecordedState(state, index, is_initial, count, activation, applied is not None)


def _initial_state(entries: Iterator[tuple[bytes, Applied]], source: str) -> tuple[int, IO[bytes]]:
    for data, applied in entries:
        if head_if_any(data) is not None:
            return applied.index, io.BytesIO(data)
    raise WrongDirectory(
        f"{source} does not hold the state of a replicated class, so it has no tables; its store is of another kind, or "
        "its node has never joined a cluster. Use the directory of another node"
    )

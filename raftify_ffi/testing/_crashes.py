"""Finds the commands that `check` has not checked, because they crashed and never succeeded."""

from __future__ import annotations

from ._script import Record, Step


def crash_warnings(steps: list[Step], records: list[Record]) -> list[str]:
    """Returns a warning for each such command. The first record is the state before any step."""
    first_crashes: dict[str, str] = {}
    succeeded: set[str] = set()
    for step, record in zip(steps, records[1:], strict=True):
        if step.query:
            continue
        if record.crash:
            first_crashes.setdefault(step.command, f"{step.text} raised {record.crash}")
        elif not record.is_refused:
            succeeded.add(step.command)

    return [
        f"no call of {command} succeeded, so the rest of its code was not checked: {crash}. Add a call that "
        "succeeds. If it needs a generated id, let the earlier command accept that id as an argument. If the exception "
        "is expected, raise Refused instead"
        for command, crash in first_crashes.items()
        if command not in succeeded
    ]

"""Stores the object that a migration has built as new `Contents`."""

from typing import Any

from ..._classes.definition.layout import Layout
from ..._migrations.slices import Slices
from ..._values.types.additions import Default
from ..state.binding import ALARMS, fill_contents
from ..state.contents import Contents
from ..state.schema import encode_schema, schema_of


async def migrated_contents(
    state: Any,
    layout: Layout,
    row_defaults: dict[str, list[Default]],
    old: Layout,
    previous: Contents | None,
    format: int,
) -> Contents:
    """`previous` is None if the old version is a deterministic class."""
    contents = Contents(encode_schema(schema_of(layout, has_defaults=False)), state.raft)
    await Slices().run(fill_contents(contents, state, layout, row_defaults, format))

    were_alarms_carried = ALARMS in old.parts and ALARMS in layout.parts
    if previous is not None and not were_alarms_carried:
        added, contents.alarms = contents.alarms, previous.alarms
        for name, (_, seconds) in added.fresh.items():
            contents.alarms._set(name, seconds)
        for name, seconds in added.times.items():
            contents.alarms._set_early(name, seconds)

    if previous is not None:
        _carry_attempts(previous, contents)
    return contents


def _carry_attempts(previous: Contents, contents: Contents) -> None:
    """A migration that sets or cancels an alarm ends its retries, as a command does."""
    old, new = previous.alarms, contents.alarms
    contents.attempts = attempts = previous.attempts
    for name in list(attempts.failures):
        if (old.fresh.get(name), old.times.get(name)) != (new.fresh.get(name), new.times.get(name)):
            attempts.forget_failure(name)

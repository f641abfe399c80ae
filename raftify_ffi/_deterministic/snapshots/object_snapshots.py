"""Takes and restores the snapshots of a machine whose state is the application's object."""

from collections.abc import AsyncIterator
from typing import Any

import msgspec

from ..._classes.definition.alarm_handlers import interfaces_for_state
from ..._classes.definition.interface import Interface
from ..._classes.definition.replicated import Replicated, check_fields
from ..._classes.snapshot.read_back import CORRECTION_ADVICE, ReadBack
from ..._classes.versions.class_checks import enums_of
from ..._classes.versions.history import Versions
from ..._context.index_gaps import IndexGap
from ..._machine.base import Machine
from ..._machine.bootstrap import Bootstrap
from ..._migrations.row_defaults import row_defaults, use_row_defaults
from ..checks.shared_objects import check_shared_objects
from .serialized_state import Reading, captured, snapshot_of, whole


def offer_object(state: Replicated, interface: Interface) -> Bootstrap:
    """Offers an object that has just run `__init__`. Raises `TypeError` if a snapshot cannot hold it."""
    check_fields(state, interface)
    lost: dict[str, str] = {}
    try:
        entry = whole(interface, state, lost)
    except TypeError as error:  # no command can run yet
        problem = str(error).removesuffix(CORRECTION_ADVICE)
        raise TypeError(f"{problem}; change the value that __init__ sets, or the annotation") from None
    return Bootstrap(entry, [f"after __init__, {text}" for text in lost.values()])


class ObjectSnapshots:
    """A restore sets the fields of the object in place."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine

    async def capture(self) -> AsyncIterator[bytes]:
        machine = self._machine
        findings = machine.node_host.mistake_checks.findings
        if findings is not None:
            await check_shared_objects(machine.state, findings)

        format = machine.node_host.active_format()
        return await snapshot_of(
            machine.interface, machine.state, machine.moment, machine.versions, machine.warn_once, format
        )

    def restore(self, data: bytes) -> None:
        reading = self.new_reading()
        for _ in reading.take(data):
            pass
        self.install(reading)

    async def restore_chunks(self, chunks: Any) -> None:
        machine = self._machine
        reading = self.new_reading()
        async with machine.work.install():
            await reading.take_all(chunks)
            if reading.is_empty:
                return
            await machine.node_host.code_checks.check_snapshot(reading.interface.version)
            self.install(reading)

    async def reload(self, read_back: ReadBack) -> None:
        machine = self._machine
        chunks = await captured(read_back, machine.state, machine.index, machine.moment.now, machine.versions)
        reading = self.new_reading()
        await reading.take_all(chunks)
        machine.remove_undeclared()
        self._replace_state(reading)

    def new_reading(self) -> Reading:
        return Reading(self._machine.declared, self._machine.moment)

    def _replace_state(self, reading: Reading) -> None:
        machine = self._machine
        head, interface = reading.head, reading.interface
        versions = Versions(interface.version, head or {})
        state = machine.object_for(interface)
        reading.into(state)  # raises if the state is incomplete
        assert head is not None

        recorded = versions.row_defaults
        versions.row_defaults = row_defaults(interface, interface, recorded)
        use_row_defaults(interface, state, versions.row_defaults)
        is_unrecorded = head["index"] and versions.row_defaults.keys() != recorded.keys()
        if is_unrecorded or (versions.enums is None and enums_of(interface)):
            machine.snapshot_is_due.set()

        machine.declared = interfaces_for_state(machine.declared, head)
        machine.versions = versions
        machine.moment.index, machine.moment.now = head["index"], head["time"] / 1e6
        if head["index"]:  # an initial state is a log entry, which must be read as in earlier releases
            machine.add_index_gaps(msgspec.convert(head.get("index_gaps", []), type=list[IndexGap]))
        machine.has_begun = True
        machine.enter(interface, state)
        machine.size.reset(reading.size)

    def install(self, reading: Reading) -> None:
        """Replaces the state with a snapshot or an initial state that has been read."""
        machine = self._machine
        if reading.head is not None:
            machine.node_host.code_checks.check_state(reading.interface, reading.head)
        self._replace_state(reading)
        machine.finish_install()

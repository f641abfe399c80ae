"""`FrozenState`: the `self` of a datastore's queries, which no command changes."""

from collections.abc import Iterable
from typing import Any

from ..._classes.definition.interface import Interface
from ..._classes.timed import Alarms
from ..._context.moment import RESERVED_ATTRIBUTE, Moment
from ..._machine.admin_source import Source
from ..._tables.typed import Table
from ..state.binding import ALARMS, Binding
from ..state.log_entries import TableChange
from .frozen_tables import FrozenRows, FrozenTable
lazy from ..admin.contents_source import DatastoreSource


class _FrozenMoment(Moment):
    """A watch that reads the index or the time depends on every entry."""

    __slots__ = ("_index", "_now")

    def _recorded[T](self, value: T) -> T:
        if self._reads is not None:
            self._reads.add_attribute(RESERVED_ATTRIBUTE)
        return value

    @property
    def index(self) -> int:
        return self._recorded(self._index)

    @index.setter
    def index(self, index: int) -> None:
        self._index = index

    @property
    def now(self) -> float:
        return self._recorded(self._now)

    @now.setter
    def now(self, now: float) -> None:
        self._now = now


class FrozenState:
    """Shares the data of a binding. Before a part of that changes, `outdate` or `separate` must be called for it.

    One query at a time may use it. Only the node's home loop changes it.
    """

    has_begun = True

    def __init__(self, interface: Interface, binding: Binding, live: Any) -> None:
        self.interface = interface
        self.schema = binding.schema
        self._binding = binding
        self._live_attributes: dict[str, Any] = vars(live)
        self._live_moment: Moment = self._live_attributes[RESERVED_ATTRIBUTE]
        #: False once an entry has been applied, or the state replaced, while a query has kept this.
        self.is_current = True

        self.moment = _FrozenMoment()
        for name in ("version", "_format", "_strict", "_restore_id"):
            setattr(self.moment, name, getattr(self._live_moment, name))

        self._tables = {
            field.name: self._frozen_table(binding.table(field.name)) for field in self.schema.fields if field.is_table
        }
        self._fields = binding.encoded_fields()
        self._alarms: Alarms | None = None

        known = {name: value for name, value in self._live_attributes.items() if name in interface.attributes}
        usable = {name: one for name, one in binding.attribute_names.items() if isinstance(known.get(one), Table)}
        tables = {attribute: self._tables[name] for name, attribute in usable.items()}
        self._attributes = known | tables | {RESERVED_ATTRIBUTE: self.moment}
        self.state: Any = object.__new__(type(live))
        #: The stored names of what `refresh` must read again.
        self._outdated: set[str] = {ALARMS} & interface.layout.parts.keys()
        vars(self.state).update(self._attributes)

    def _frozen_table(self, table: Table[Any, Any]) -> FrozenTable:
        return FrozenTable(FrozenRows(self.moment, table._data), table.declared, self._live_moment)

    # ---- following the node's state, between two queries -------------------------------------------------------------

    def outdate(self, names: Iterable[str]) -> None:
        for name in names:
            if name not in self._outdated:
                self._outdated.add(name)
                if name in self._tables:
                    self._tables[name]._data.drop()  # it would keep the rows of a cleared table

    def refresh(self) -> None:
        live = self._live_moment
        self.moment._index, self.moment._now = live.index, live.now
        if not self._outdated:
            return

        for name in self._outdated:
            if name in self._tables:
                self._tables[name]._data = FrozenRows(self.moment, self._binding.table(name)._data)
            elif name in self.interface.layout.parts:
                self._attributes[name] = self._live_attributes[name].reading(self._share_alarms())
            elif name in self._fields:
                self._fields[name] = self._binding.contents.fields[name]
                if (attribute := self._binding.attribute_names.get(name)) is not None:
                    self._attributes[attribute] = self._live_attributes[attribute]
        self._outdated.clear()
        vars(self.state).update(self._attributes)

    def _share_alarms(self) -> Alarms:
        live = self._binding.contents.alarms
        alarms = self._alarms = object.__new__(Alarms)
        vars(alarms).update(vars(live), _due=FrozenRows(self.moment, live._due))
        vars(alarms)[RESERVED_ATTRIBUTE] = self.moment
        return alarms

    # ---- staying behind, for a query that is still running -----------------------------------------------------------

    def separate(self, names: Iterable[str]) -> None:
        """Gives the node its own containers for these attributes, unless it has them already."""
        self.is_current = False
        for name in names:
            if name in self._tables:
                self._tables[name]._data.separate()
            elif name == ALARMS and self._alarms is not None:
                self._separate_alarms(self._alarms, self._binding.contents.alarms)

    @staticmethod
    def _separate_alarms(frozen: Any, live: Alarms) -> None:
        frozen._due.separate()
        if live.fresh is frozen.fresh:
            live.fresh, live.times = live.fresh.copy(), live.times.copy()

    def note_changes(self, changes: Iterable[TableChange]) -> None:
        for change in changes:
            if change.table in self._tables:
                self._tables[change.table]._data.note_change(change)

    def separate_all(self) -> None:
        self.separate([*self._tables, ALARMS])

    def drop(self) -> None:
        for table in self._tables.values():
            table._data.drop()
        del self._binding, self._live_attributes

    def memory(self) -> float:
        return sum(table._data.memory() for table in self._tables.values())

    def own_memory(self) -> float:
        """Returns a bound on what the binding no longer shares."""
        return sum(table._data.own_memory() for table in self._tables.values())

    # ---- for queries -------------------------------------------------------------------------------------------------

    def forget_strays(self) -> None:
        """Removes what the query has cached in the object, so that the next one reads for itself."""
        attributes = vars(self.state)
        if len(attributes) != len(self._attributes):
            attributes.clear()
            attributes.update(self._attributes)

    def admin_source(self) -> Source:
        return DatastoreSource(self.interface, self)

    def table(self, name: str) -> Table[Any, Any]:
        return self._tables[name]

    def encoded_fields(self) -> dict[str, bytes]:
        return self._fields

"""Decides what a release may do with a state that has some recorded schema (S54, datastores)."""

from ..._classes.definition.interface import Interface
from ..._errors import WrongDirectory
from ..._formats import NARROWED_MIGRATION_FORMAT, NEWEST_FORMAT
from ..state.schema import Schema, encode_schema, own_schema
from .advice import conflict_text, refusal, uncovered_text
from .merging import as_recorded, merge
from .retired import misspelled_entries


class Compatibility:
    """One version of this release, compared with one recorded schema.

    A possible rename counts only while the node starts. Afterwards it means that another release has led, and has recorded
    additions of its own.
    """

    def __init__(self, declared: dict[int, Interface], version: int, recorded: Schema) -> None:
        self._interface = declared[version]
        self._successor = declared.get(version + 1)
        self._recorded = recorded
        self.schema, self.differences = merge(recorded, own_schema(self._interface.cls))

        wider = as_recorded(self.schema)
        #: The encoded schema that this release records when it leads, or None if it has nothing to add.
        self.extension = None if wider == recorded else encode_schema(wider)

    def unusable_fields(self, *, is_starting: bool) -> dict[str, str]:
        """Returns the error for each table or other field of the class that calls must not use."""
        found = [one for one in self.differences if (one.prevents_start if is_starting else one.is_conflict)]
        return {name: conflict_text([one]) for one in reversed(found) for name in one.fields}

    def problem(self) -> str:
        """Returns why a running node is unhealthy, or `""`."""
        conflicts = [one for one in self.differences if one.is_conflict]
        return conflict_text(conflicts) if conflicts else ""

    def misspelled_entries(self) -> list[str]:
        return misspelled_entries(self._interface.cls.__raftify_retired__, self.differences)

    def narrowed_fields(self) -> list[str]:
        """Returns the tables and other fields of the class that may hold a value which this release cannot read."""
        return sorted({name for one in self.differences if one.is_narrowing for name in one.fields})

    def obstacle_to_migration(self, format: int = NEWEST_FORMAT) -> str:
        """Returns why the next version must not be activated in this library format, whatever the rows hold, or `""`."""
        ignores_rows = format < NARROWED_MIGRATION_FORMAT
        uncovered = [one for one in self.differences if one.loses_data or (ignores_rows and one.is_narrowing)]
        if self._successor is None or not uncovered:
            return ""
        return uncovered_text(self._interface, uncovered)

    @property
    def prevents_start(self) -> bool:
        return any(one.prevents_start for one in self.differences) or self._would_activate_in_vain

    @property
    def _would_activate_in_vain(self) -> bool:
        """The engine does not check for obstacles before an automatic activation."""
        is_automatic = self._successor is not None and self._successor.cls.__raftify__.activate == "auto"
        return is_automatic and bool(self.obstacle_to_migration())

    def check_start(self) -> None:
        """Raises `WrongDirectory` if this release must not start."""
        if any(one.prevents_start for one in self.differences):
            raise refusal(self._interface, self._recorded, self.differences, self._successor)
        if self._would_activate_in_vain:
            version = self._interface.version + 1
            raise WrongDirectory(f"version {version} cannot be activated: {self.obstacle_to_migration()}")

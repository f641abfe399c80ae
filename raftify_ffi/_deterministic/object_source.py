"""Presents the object of a deterministic or an atomic class to admins."""

from typing import Any, Final

from .._classes.admin_calls import UNSUPPORTED, FieldInfo, ListedKind
from .._classes.definition.layout import Field
from .._classes.definition.replicated import Replicated, layout_of
from .._classes.snapshot.columns import Columns, TooLarge
from .._classes.snapshot.parts import owners
from .._errors import Refused
from .._machine.admin_source import MAX_FIELD_BYTES, StoredTable, field_too_large
from .._machine.view import MachineView
from .._values.types.additions import fill

#: The limit of a field that is not a table, besides that of its bytes.
_MAX_FIELD_OBJECTS: Final = 100_000
#: The packages whose classes have the library's internal fields.
_LIBRARY_PACKAGES: Final = ("raftify_ffi.kit.", "raftify_ffi._classes.")


class ObjectSource:
    def __init__(self, machine: MachineView) -> None:
        self._machine = machine
        interface = machine.interface
        self.kind: ListedKind = "atomic" if interface.is_atomic else "deterministic"
        self.retired: list[str] = []
        fields = sorted(interface.fields.items())
        self._fields = {name: field for name, field in fields if not _is_internal(interface.cls, field)}
        self.is_table = {name: field.is_packed for name, field in self._fields.items()}

    def describe(self, name: str) -> FieldInfo:
        field = self._fields[name]
        info = FieldInfo(name, field.kind.text, field.is_packed, is_readable=not field.depth)
        if field.is_packed:
            objects = [vars(owner) for _, owner in owners(self._machine.state, field.above) if owner is not None]
            tables = [one[field.attribute] for one in objects if field.attribute in one]
            info.rows, info.size = sum(map(len, tables)), sum(table.size for table in tables)
        return info

    def table(self, name: str) -> StoredTable:
        rows = self._attribute(name)._data
        if defaults := self._machine.versions.row_defaults.get(name):
            return StoredTable(rows, lambda row: bytes(fill(row, defaults)))
        return StoredTable(rows)

    def value(self, name: str) -> bytes:
        value, codec = self._attribute(name), self._fields[name].codec
        try:
            Columns(_MAX_FIELD_OBJECTS, MAX_FIELD_BYTES).copy([value])
        except TooLarge:
            raise field_too_large(self._where(name)) from None
        return bytes(codec.encode_zones(value) or codec.encode(value))

    def _attribute(self, name: str) -> Any:
        field = self._fields[name]
        if field.depth:
            text = f"{self._where(name)} is within a dict of parts, which a node does not read directly; export it"
            raise Refused(text, code=UNSUPPORTED)

        ((_, owner),) = owners(self._machine.state, field.above)
        if field.attribute not in vars(owner):
            text = f"{self._where(name)} is declared but has no value; run a command that sets it"
            raise Refused(text, code=UNSUPPORTED)
        return vars(owner)[field.attribute]

    def _where(self, name: str) -> str:
        return f"{self._machine.interface.name}.{name}"


def _is_internal(root: type[Any], field: Field) -> bool:
    """Whether one of the library's classes declares the field, or a part that leads to it."""
    classes = [root, *(part.cls for part in field.above)]
    for cls, attribute in zip(classes, field.name.split(".")):
        bases = [base for base in cls.__mro__ if base.__module__.startswith(_LIBRARY_PACKAGES)]
        layouts = [layout_of(base) for base in bases if issubclass(base, Replicated) and base is not Replicated]
        if any(attribute in layout.fields or attribute in layout.parts for layout in layouts):
            return True
    return False

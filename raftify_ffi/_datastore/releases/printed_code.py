"""Writes the code that the error of a refused release suggests: its markers, and a short `upgrade`."""

import annotationlib
import ast
import json
import sys
from collections import ChainMap
from contextlib import suppress
from itertools import groupby
from pathlib import Path
from typing import Any, Final

from ..._classes.definition.interface import Interface
from ..._values.types.stored_as import StoredAs
from ..._values.types.stored_types import RECORD, Field, Member
from ..state.schema import OwnSchema, Schema
from .renames import Rename, fits

#: Stands for what only the developer can supply.
PLACEHOLDER: Final = "..."


def markers_source(interface: Interface, renames: list[Rename]) -> str:
    classes = _classes_of(interface)
    blocks = ["from typing import Annotated\nfrom raftify_ffi import StoredAs"]
    for owner, own_renames in groupby(sorted(renames, key=lambda one: one.owner), lambda one: one.owner):
        lines = [_marked_field(classes[owner], one) for one in own_renames]
        blocks.append(_block(f"class {owner}:", lines))
    return "\n\n".join(blocks)


def marker_text(rename: Rename) -> str:
    """A wrong guess would show one field's data in another, so an uncertain marker is invalid until it is completed."""
    return repr(StoredAs(rename.candidates[0])) if rename.is_certain else f"StoredAs({PLACEHOLDER})"


def candidates_text(rename: Rename) -> str:
    return " or ".join(json.dumps(name, ensure_ascii=False) for name in rename.candidates)


def _marked_field(cls: type[Any], rename: Rename) -> str:
    annotations = ChainMap(
        *(annotationlib.get_annotations(one, format=annotationlib.Format.STRING) for one in cls.__mro__)
    )
    line = f"{rename.name}: Annotated[{_type_and_metadata(annotations.get(rename.name, PLACEHOLDER))}, {marker_text(rename)}]"
    return line if rename.is_certain else f"{line}  # {candidates_text(rename)}, unless this field is new"


def _type_and_metadata(annotation: str) -> str:
    with suppress(SyntaxError):  # a class that was built at run time has no source text
        match ast.parse(annotation, mode="eval").body:
            case ast.Subscript(value=ast.Name("Annotated") | ast.Attribute(attr="Annotated"), slice=ast.Tuple(parts)):
                return ", ".join(text for text in map(ast.unparse, parts) if "StoredAs(" not in text)
    return annotation


def _classes_of(interface: Interface) -> dict[str, type[Any]]:
    kinds = [*interface.layout.fields.values(), *interface.layout.outboxes.values()]
    return {cls.__name__: cls for kind in kinds for _, cls in kind.classes} | {interface.cls.__name__: interface.cls}


def _block(first: str, body: list[str]) -> str:
    return "\n    ".join([first, *"\n".join(body).split("\n")])


# ---- migrations ------------------------------------------------------------------------------------------------------


def copied_module(interface: Interface, active: int) -> str:
    """Returns a name such as `desk_v1`, for a copy of the module that has the version `active`."""
    name = interface.cls.__module__
    if name == "__main__" and (file := getattr(sys.modules[name], "__file__", None)):
        name = Path(file).stem
    name = name.rpartition(".")[2]
    return f"{name if name.isidentifier() else interface.cls.__name__.lower()}_v{active}"


def class_line(interface: Interface, active: int) -> str:
    """Returns the first line of the class that follows the version `active`."""
    cls = interface.cls
    words = [base.__name__ for base in cls.__bases__]
    if interface.name != cls.__name__:
        words.append(f"name={json.dumps(interface.name, ensure_ascii=False)}")
    words += [f"version={active + 1}", f"before={copied_module(interface, active)}.{cls.__name__}"]
    return f"class {cls.__name__}({', '.join(words)}):"


def migration_source(interface: Interface, recorded: Schema, own: OwnSchema) -> str:
    """The fields that fit are carried over, so `upgrade` omits them."""
    module = copied_module(interface, interface.version)
    writer = _UpgradeWriter(_classes_of(interface), own.retired)
    statements = writer.statements(recorded.fields, own.schema.fields)

    upgrade = _block(f"def upgrade(self, old: {module}.{interface.cls.__name__}) -> None:", statements or ["pass"])
    return f"import {module}\n\n{_block(class_line(interface, interface.version), [upgrade])}"


class _UpgradeWriter:
    def __init__(self, classes: dict[str, type[Any]], retired: frozenset[str]) -> None:
        self._classes = classes
        self._retired = retired

    def statements(self, recorded: list[Field], own: list[Field]) -> list[str]:
        old_fields = {one.name: one for one in recorded}
        may_be_renamed = self._lacks_any(recorded, own, prefix="")

        lines = []
        for field in own:
            old, target = old_fields.get(field.name), f"self.{field.attribute}"
            if old is None and field.is_table and not may_be_renamed:
                lines.append(f"{target} = Table()")
            elif old is None:
                lines += [f"{target} = {PLACEHOLDER}"] if may_be_renamed or field.default is None else []
            elif fits(old, field, self._retired):
                continue
            elif old.is_table and field.is_table:
                lines += [f"{target} = Table()", self._loop(target, old, field)]
            else:
                lines.append(f"{target} = {PLACEHOLDER}  # from old.{field.attribute}")
        return lines

    def _loop(self, target: str, old: Field, new: Field) -> str:
        (old_key, old_row), (new_key, new_row) = old.type[0].items, new.type[0].items
        key = "key" if old_key == new_key else PLACEHOLDER
        row = "row" if fits(Field("", old_row), Field("", new_row), self._retired) else self._record(old_row, new_row)
        return _block(f"for key, row in old.{new.attribute}.items():", [f"{target}[{key}] = {row}"])

    def _record(self, recorded: list[Member], own: list[Member]) -> str:
        if [one.kind for one in (*recorded, *own)] != [RECORD, RECORD]:
            return PLACEHOLDER
        old, new = recorded[0], own[0]
        if issubclass(self._classes[new.class_name], dict) or any(one.is_optional for one in old.fields):
            return PLACEHOLDER

        old_fields = {one.name: one for one in old.fields}
        may_be_renamed = self._lacks_any(old.fields, new.fields, f"{new.class_name}.")
        arguments = []
        for field in new.fields:
            source = old_fields.get(field.name)
            if source is not None and fits(source, field, self._retired):
                arguments.append(f"{field.attribute}=row.{field.attribute}")
            elif source is not None or may_be_renamed or field.default is None:
                arguments.append(f"{field.attribute}={PLACEHOLDER}")

        # The constructor of a model would ignore a field that has an alias.
        return f"{new.class_name}{'.model_construct' * new.is_model}({', '.join(arguments)})"

    def _lacks_any(self, recorded: list[Field], own: list[Field], prefix: str) -> bool:
        """A default must not stand in for such a field, because the migration would drop its data without an error."""
        declared = {one.name for one in own}
        return any(one.name not in declared and prefix + one.name not in self._retired for one in recorded)

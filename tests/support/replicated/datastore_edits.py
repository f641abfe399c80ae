"""A history of releases of one datastore. Each differs from the previous one by an edit that needs only a restart.

What release 7 adds has a name such as `field7`, and the default 7.
"""

import enum
import random
import textwrap
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any

from .datastore_releases import load


class Origin(enum.Enum):
    FOUNDED = enum.auto()
    FOUNDED_AT_VERSION_2 = enum.auto()
    #: Release 0 is a deterministic class, and release 1 converts it.
    CONVERTED = enum.auto()


#: A field of a row, a field of a record within a row, a table, a field of the class, an argument and an enum member.
RETIRABLE = ("field", "detail", "table", "setting")
ADDITIONS = (*RETIRABLE, "argument", "status")
RECORD_HEADS = ("@dataclass\nclass {}", "class {}(BaseModel)", "class {}(Struct)")


def number_of(name: str) -> int:
    """Returns the release that has added something, which is also its default."""
    return int("".join(filter(str.isdigit, name)))


@dataclass(frozen=True)
class Release:
    origin: Origin
    record_head: str
    number: int = 0
    added: tuple[str, ...] = ()
    retired: tuple[str, ...] = ()
    #: The release from which `Item.size` may be None.
    optional_since: int | None = None
    keeps_old_class: bool = True

    def edited(self, edit: str, rng: random.Random) -> Release:
        """Returns the next release. An edit that is not possible changes only the bodies."""
        new = replace(self, number=self.number + 1)
        if edit in ADDITIONS:
            return replace(new, added=(*self.added, f"{edit}{new.number}"))
        if edit == "none":
            return replace(new, optional_since=self.optional_since or new.number)
        if edit == "before":
            return replace(new, keeps_old_class=False)
        if edit == "retire" and (names := self.names(*RETIRABLE)):
            return replace(new, retired=(*self.retired, rng.choice(names)))
        return new

    def names(self, *kinds: str) -> list[str]:
        return [name for name in self.added if name.startswith(kinds) and name not in self.retired]

    @cached_property
    def module(self) -> Any:
        return load(self._source())

    def _source(self) -> str:
        if self.origin is Origin.CONVERTED and self.number == 0:
            return self._records("") + self._class("class Desk(Replicated, atomic=True)", "")

        old, keywords, upgrade = "", "", ""
        if self.origin is not Origin.FOUNDED:
            keywords += ", version=2"
        if self.origin is Origin.CONVERTED and self.keeps_old_class:
            first = Release(self.origin, self.record_head)
            old = first._records("V1") + first._class("class DeskV1(Replicated, atomic=True, name='Desk')", "V1")
            keywords += ", before=DeskV1"
            if tables := self.names("table"):  # they do not start empty in a migration
                upgrade = "    def upgrade(self, old: DeskV1) -> None:\n"
                upgrade += "".join(f"        self.{name} = Table()\n" for name in tables)

        owners = {"field": "Item.", "detail": "Part."}
        if retired := [owners.get(name.rstrip("0123456789"), "") + name for name in self.retired]:
            keywords += f", retired={retired}"
        return old + self._records("") + self._class(f"class Desk(Datastore{keywords})", "") + upgrade

    def _declarations(self, kind: str) -> str:
        return "".join(f"    {name}: int = {number_of(name)}\n" for name in self.names(kind))

    def _records(self, suffix: str) -> str:
        head = self.record_head.format
        members = {name: name for name in ("status0", *self.names("status"))}
        return (
            f"Status{suffix} = enum.Enum('Status', {members})\n"
            f"{head('Part' + suffix)}:\n    label: int\n{self._declarations('detail')}"
            f"{head('Item' + suffix)}:\n    stamp: int\n    status: Status{suffix}\n    parts: list[Part{suffix}]\n"
            f"    size: {'int | None' if self.optional_since else 'int'}\n{self._declarations('field')}"
        )

    def _class(self, head: str, suffix: str) -> str:
        item, status = f"Item{suffix}", f"Status{suffix}"
        fields = f"    items: Table[str, {item}]\n    steps: Table[str, int]\n{self._declarations('setting')}"
        fields += "".join(f"    {name}: Table[str, int]\n" for name in self.names("table"))
        # Each new argument is inserted before the older ones.
        arguments = [f"{name}: int = {number_of(name)}" for name in reversed(self.names("argument"))]
        extra = "".join(f" + {name} - {number_of(name)}" for name in self.names("argument"))

        def command(name: str, parameters: list[str], body: str) -> str:
            return f"""
@command
def {name}({", ".join(["self", "key: str", "step: int", *parameters])}) -> tuple[int, {item} | None]:
    self._take_step(key[0], step)
    {body}
    return {self.number}, self.items.get(key)
"""

        copied = ", ".join(f"{name}=old.{name}" for name in ("status", "parts", "size", *self.names("field")))
        methods = [
            command("insert", [f"item: {item}"], "self.items[key] = item"),
            command("delete", [], "del self.items[key]"),
            command("move", ["source: str"], "self.items[key] = self.items.pop(source)"),
            command("stamp", [*arguments, "amount: int = 0"], f"self.items[key].stamp = amount{extra}"),
            command("rebuild", [], f"old = self.items[key]; self.items[key] = {item}(stamp=step, {copied})"),
            command("reverse", [], "self.items[key].parts.reverse()"),
            command("set_status", [f"value: {status}"], "self.items[key].status = value"),
            command("set_size", [f"value: int{' | None' * bool(self.optional_since)}"], "self.items[key].size = value"),
        ]
        targets = {
            "field": "self.items[key].{}",
            "detail": "self.items[key].parts[0].{}",
            "table": "self.{}[key]",
            "setting": "self.{}",
        }
        for kind, target in targets.items():
            methods += [
                command(f"set_{one}", ["value: int"], f"{target.format(one)} = value") for one in self.names(kind)
            ]

        shown = [f"'{name}': dict(self.{name})" for name in self.names("table")]
        shown += [f"'{name}': self.{name}" for name in self.names("setting")]
        methods.append(f"""
def __init__(self) -> None:
    self.items = Table()
    self.steps = Table()

def _take_step(self, writer: str, step: int) -> None:
    if step <= self.steps.get(writer, 0):
        raise Refused("this step is over", code="late")
    self.steps[writer] = step

@command
def fence(self, writer: str, step: int) -> int:
    last = self.steps.get(writer, 0)
    self.steps[writer] = max(last, step)
    return last

@query
def get(self, key: str) -> tuple[int, {item} | None]:
    return {self.number}, self.items.get(key)

@query
def contents(self) -> tuple[dict[str, int], dict[str, {item}], dict[str, dict[str, int] | int]]:
    return dict(self.steps), dict(self.items), {{{", ".join(shown)}}}
""")
        return f"{head}:\n{fields}{textwrap.indent(''.join(methods), '    ')}\n"

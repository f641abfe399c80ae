"""A history of releases of one datastore. Each differs from the previous one by an edit that needs only a restart.

What release 7 adds has a name such as `field7`, and the default 7. The tests use these stored names, whatever a release calls them.
"""

import enum
import random
import textwrap
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any, NamedTuple

from .datastore_releases import load


class Origin(enum.Enum):
    FOUNDED = enum.auto()
    FOUNDED_AT_VERSION_2 = enum.auto()
    #: Release 0 is a deterministic class, and release 1 converts it.
    CONVERTED = enum.auto()


#: A field of a row, a field of a record within a row, a table, a field of the class, an argument and an enum member.
RETIRABLE = ("field", "detail", "table", "setting")
ADDITIONS = (*RETIRABLE, "argument", "status")
RECORD_HEADS = ("@dataclass(kw_only=True)\nclass {}", "class {}(BaseModel)", "class {}(Struct, kw_only=True)")
#: What every release has, and may rename.
_FIRST_NAMES = ("stamp", "label", "parts", "items", "amount")


class Phase(enum.IntEnum):
    """How far a release is in replacing a field. All nodes must be in one phase before any enters the next."""

    OLD = 0
    #: It writes both fields, and reads the old one. The backfill follows.
    ADDED = 1
    #: It writes both fields, and reads the new one, which is required.
    REQUIRED = 2
    RETIRED = 3


class Recipe(NamedTuple):
    """Two ways to store a number in an `Account`. Each field has a type, and an expression that computes it from `value`."""

    old: tuple[str, str, str]
    read_old: str
    new: dict[str, tuple[str, str]]
    read_new: str
    last_phase: Phase = Phase.RETIRED


RECIPES = {
    "retype": Recipe(
        ("cents", "int = 0", "value"),
        "row.cents",
        {"price": ("Decimal", "Decimal(value) / 100")},
        "int(row.price * 100)",
    ),
    "split": Recipe(
        ("span", "str = '0-0'", "f'{value // 10}-{value % 10}'"),
        "int(row.span.replace('-', ''))",
        {"tens": ("int", "value // 10"), "ones": ("int", "value % 10")},
        "row.tens * 10 + row.ones",
    ),
    "require": Recipe(
        ("single", "int", "value"), "row.single", {"double": ("int", "value * 2")}, "row.double // 2", Phase.REQUIRED
    ),
}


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
    #: The added fields that its methods clear in the `Item` that they return.
    hidden: tuple[str, ...] = ()
    #: The release from which `Item.size` may be None.
    optional_since: int | None = None
    keeps_old_class: bool = True
    #: Today's name of each renamed thing.
    renamed: frozendict[str, str] = frozendict()
    phases: frozendict[str, Phase] = frozendict.fromkeys(RECIPES, Phase.OLD)

    def edited(self, edit: str, rng: random.Random) -> Release:
        """Returns the next release. An edit that is not possible changes only the bodies."""
        new = replace(self, number=self.number + 1)
        if edit in ADDITIONS:
            return replace(new, added=(*self.added, f"{edit}{new.number}"))
        if edit == "hidden field":
            name = f"field{new.number}"
            return replace(new, added=(*self.added, name), hidden=(*self.hidden, name))
        if edit == "rename":
            names = [*_FIRST_NAMES, *self.names(*RETIRABLE, "argument")]
            renamed = {name: f"{name}_in_{new.number}" for name in rng.sample(names, len(names) // 2 + 1)}
            return replace(new, renamed=self.renamed | renamed)
        if edit in RECIPES:  # without `upgrade`, a `before=` class cannot stay beside a new required field
            return replace(new, phases=self.phases | {edit: Phase(self.phases[edit] + 1)}, keeps_old_class=False)
        if edit == "none":
            return replace(new, optional_since=self.optional_since or new.number)
        if edit == "before":
            return replace(new, keeps_old_class=False)
        if edit == "retire" and (names := self.names(*RETIRABLE)):
            return replace(new, retired=(*self.retired, rng.choice(names)))
        return new

    def names(self, *kinds: str) -> list[str]:
        return [name for name in self.added if name.startswith(kinds) and name not in self.retired]

    def attribute(self, name: str) -> str:
        return self.renamed.get(name, name)

    def keywords(self, values: dict[str, Any]) -> dict[str, Any]:
        """Returns the fields of a record, or the arguments of a call, under today's names."""
        return {self.attribute(name): value for name, value in values.items()}

    @cached_property
    def module(self) -> Any:
        return load("import copy", self._source())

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
                upgrade += "".join(f"        self.{self.attribute(name)} = Table()\n" for name in tables)

        owners = {"field": "Item.", "detail": "Part."}
        retired = [owners.get(name.rstrip("0123456789"), "") + name for name in self.retired]
        retired += [f"Account.{RECIPES[edit].old[0]}" for edit, phase in self.phases.items() if phase is Phase.RETIRED]
        if retired:
            keywords += f", retired={retired}"
        return old + self._records("") + self._class(f"class Desk(Datastore{keywords})", "") + upgrade

    def _declared(self, name: str, annotation: str) -> str:
        if name in self.renamed:
            return f"{self.renamed[name]}: Annotated[{annotation}, StoredAs({name!r})]"
        return f"{name}: {annotation}"

    def _declarations(self, kind: str) -> str:
        return "".join(f"    {self._declared(name, 'int')} = {number_of(name)}\n" for name in self.names(kind))

    def _account_fields(self) -> dict[str, tuple[str, str]]:
        """Returns the type of each field, and its value for the number `value`."""
        fields = {}
        for edit, phase in self.phases.items():
            recipe = RECIPES[edit]
            if phase is not Phase.RETIRED:
                fields[recipe.old[0]] = recipe.old[1:]
            if phase is not Phase.OLD:
                optional = " | None = None" if phase is Phase.ADDED else ""
                fields |= {name: (annotation + optional, value) for name, (annotation, value) in recipe.new.items()}
        return fields

    def _records(self, suffix: str) -> str:
        head = self.record_head.format
        members = {name: name for name in ("status0", *self.names("status"))}
        account = "".join(f"    {name}: {annotation}\n" for name, (annotation, _) in self._account_fields().items())
        return (
            f"Status{suffix} = enum.Enum('Status', {members})\n"
            f"{head('Account' + suffix)}:\n{account}"
            f"{head('Part' + suffix)}:\n    {self._declared('label', 'int')}\n{self._declarations('detail')}"
            f"{head('Item' + suffix)}:\n    {self._declared('stamp', 'int')}\n    status: Status{suffix}\n"
            f"    {self._declared('parts', f'list[Part{suffix}]')}\n"
            f"    size: {'int | None' if self.optional_since else 'int'}\n{self._declarations('field')}"
        )

    def _class(self, head: str, suffix: str) -> str:
        item, status = f"Item{suffix}", f"Status{suffix}"
        items, stamp, parts = f"self.{self.attribute('items')}", self.attribute("stamp"), self.attribute("parts")
        tables = {"items": item, "steps": "int", "accounts": f"Account{suffix}"} | dict.fromkeys(
            self.names("table"), "int"
        )
        fields = "".join(f"    {self._declared(name, f'Table[str, {row}]')}\n" for name, row in tables.items())
        fields += self._declarations("setting")
        # Each new argument is inserted before the older ones.
        arguments = [f"{self._declared(name, 'int')} = {number_of(name)}" for name in reversed(self.names("argument"))]
        arguments.append(f"{self._declared('amount', 'int')} = 0")
        extra = "".join(f" + {self.attribute(name)} - {number_of(name)}" for name in self.names("argument"))

        def command(name: str, parameters: list[str], body: str) -> str:
            return f"""
@command
def {name}({", ".join(["self", "key: str", "step: int", *parameters])}) -> tuple[int, {item} | None]:
    self._take_step(key[0], step)
    {body}
    return {self.number}, self._shown(key)
"""

        kept = map(self.attribute, ("status", "parts", "size", *self.names("field")))
        copied = ", ".join(f"{name}=old.{name}" for name in kept)
        methods = [
            command("insert", [f"item: {item}"], f"{items}[key] = item"),
            command("delete", [], f"del {items}[key]"),
            command("move", ["source: str"], f"{items}[key] = {items}.pop(source)"),
            command("stamp", arguments, f"{items}[key].{stamp} = {self.attribute('amount')}{extra}"),
            command("rebuild", [], f"old = {items}[key]; {items}[key] = {item}({stamp}=step, {copied})"),
            command("reverse", [], f"{items}[key].{parts}.reverse()"),
            command("set_status", [f"value: {status}"], f"{items}[key].status = value"),
            command("set_size", [f"value: int{' | None' * bool(self.optional_since)}"], f"{items}[key].size = value"),
            self._account_methods(suffix),
        ]
        targets = {
            "field": f"{items}[key].{{}}",
            "detail": f"{items}[key].{parts}[0].{{}}",
            "table": "self.{}[key]",
            "setting": "self.{}",
        }
        for kind, target in targets.items():
            for name in self.names(kind):
                methods.append(command(f"set_{name}", ["value: int"], f"{target.format(self.attribute(name))} = value"))

        shown = [f"'{name}': dict(self.{self.attribute(name)})" for name in self.names("table")]
        shown += [f"'{name}': self.{self.attribute(name)}" for name in self.names("setting")]
        cleared = self.keywords({name: number_of(name) for name in self.names("field") if name in self.hidden})
        methods.append(f"""
def __init__(self) -> None:
    {items} = Table()
    self.steps = Table()
    self.accounts = Table()

def _take_step(self, writer: str, step: int) -> None:
    if step <= self.steps.get(writer, 0):
        raise Refused("this step is over", code="late")
    self.steps[writer] = step

@command
def fence(self, writer: str, step: int) -> int:
    last = self.steps.get(writer, 0)
    self.steps[writer] = max(last, step)
    return last

def _shown(self, key: str) -> {item} | None:
    row = {items}.get(key)
    return copy.replace(row, **{cleared}) if row and {cleared} else row

@query
def get(self, key: str) -> tuple[int, {item} | None]:
    return {self.number}, self._shown(key)

@query
def contents(self) -> tuple[dict[str, int], dict[str, {item}], dict[str, dict[str, int] | int]]:
    return dict(self.steps), dict({items}), {{{", ".join(shown)}}}
""")
        return f"{head}:\n{fields}{textwrap.indent(''.join(methods), '    ')}\n"

    def _account_methods(self, suffix: str) -> str:
        values = ", ".join(f"{name}={value}" for name, (_, value) in self._account_fields().items())
        reads = [
            RECIPES[edit].read_new if phase >= Phase.REQUIRED else RECIPES[edit].read_old
            for edit, phase in self.phases.items()
        ]
        return f"""
def _store_account(self, key: str, value: int) -> None:
    fields = dict({values})
    if key not in self.accounts:
        self.accounts[key] = Account{suffix}(**fields)
    for name, field in fields.items():
        setattr(self.accounts[key], name, field)

@command
def set_account(self, key: str, step: int, value: int) -> tuple[int, None]:
    self._take_step(key[0], step)
    self._store_account(key, value)
    return {self.number}, None

@command
def backfill(self) -> None:
    for key, numbers in self.balances().items():
        self._store_account(key, numbers[0])

@query
def balances(self, prefix: str = "") -> dict[str, list[int]]:
    return {{key: [{", ".join(reads)}] for key, row in self.accounts.scan(prefix=prefix)}}
"""

"""Generates the releases of a shop from the edits that real applications make, and models them in plain Python."""

import copy
import random
from dataclasses import dataclass, field
from typing import Any, NamedTuple

#: The edits that need `before=`.
MIGRATIONS = ("remove", "optional", "retype")
#: Each kind of edit, with its weight.
WEIGHTS = {"field": 4, "model": 2, "member": 2, "value": 2, "backfill": 3, "default": 4, "fee": 4, "refactor": 1}
WEIGHTS |= dict.fromkeys(MIGRATIONS, 1) | {"hidden refactor": 3}
#: The edits that keep the behaviour and the version. The analysis cannot see a hidden one.
REFACTORINGS = ("refactor", "hidden refactor")
#: The edits that change what `put` does in the active version, and still pass the analysis.
HARMFUL = ("hidden rule", "hidden constant", "lying marker")


class Edit(NamedTuple):
    kind: str
    #: The class version of its release.
    version: int
    #: The field or method that it changes, and the new default or amount.
    target: str = ""
    number: int = 0


def defaults_of(edits: list[Edit], version: int) -> dict[str, int]:
    """Returns the fields of an item that have a default in this version."""
    defaults = {"size": 1}
    for edit in edits:
        if edit.version <= version and edit.kind in ("field", "default"):
            defaults[edit.target] = edit.number
        elif edit.version <= version and edit.kind == "remove":
            del defaults[edit.target]
    return defaults


def version_of(edits: list[Edit]) -> int:
    return edits[-1].version if edits else 1


def next_edit(edits: list[Edit], draws: random.Random) -> Edit:
    version = version_of(edits) + 1
    optional = [edit.target for edit in edits if edit.kind == "optional"]
    fields = list(defaults_of(edits, version))
    targets = {
        "default": fields,
        "remove": fields,
        "optional": [name for name in fields if name not in optional],
        "fee": ["put", "add", "on_alarm"],
    }
    kinds = [kind for kind in WEIGHTS if targets.get(kind) != []]
    (kind,) = draws.choices(kinds, [WEIGHTS[kind] for kind in kinds])
    target = draws.choice(targets.get(kind, [f"{kind}_{version}"]))
    return Edit(kind, version - (kind in REFACTORINGS), target, 10 * version + draws.randrange(10))


def harmful_edit(edits: list[Edit], kind: str) -> Edit:
    return Edit(kind, version_of(edits) + (kind == "lying marker"), "put", 1)


def source_of(
    edits: list[Edit], *, is_marked: bool = True, raises_version: bool = True, lists_changes: bool = True
) -> str:
    """Returns the program after these edits. The first two flags concern the last edit."""
    forgotten = None if is_marked else edits[-1]
    migrations = [at for at, edit in enumerate(edits) if edit.kind in MIGRATIONS and edit is not forgotten]
    version = version_of(edits) - (not raises_version)
    text = _Program(edits, forgotten, lists_changes).text(version, has_before=bool(migrations)).replace("$", "")
    if migrations:
        older = edits[: migrations[-1]]
        text = _Program(older, None, lists_changes).text(version_of(older), has_before=False).replace("$", "Old") + text
    return _rules([edit.kind for edit in edits]) + text


def _rules(kinds: list[str]) -> str:
    """Commands reach these only through containers that are filled later."""
    factors = " * 1" * kinds.count("hidden refactor") + " * 2" * kinds.count("hidden rule")
    return f"""
RATES = {{}}
RATES.update(extra={kinds.count("hidden constant")})
RULES = []
@RULES.append
def weigh(count):
    return count{factors} + RATES["extra"]
"""


class _Program:
    """The source of one class with its types. `$` follows the name of each."""

    def __init__(self, edits: list[Edit], forgotten: Edit | None, lists_changes: bool) -> None:
        self._edits = edits
        self._forgotten = forgotten
        self._lists_changes = lists_changes
        self._migration = next((one for one in self._of(*MIGRATIONS)[::-1] if one is not forgotten), Edit("", 1))

    def _of(self, *kinds: str) -> list[Edit]:
        return [edit for edit in self._edits if edit.kind in kinds]

    def _is_marked(self, edit: Edit) -> bool:
        return edit.version > self._migration.version and edit is not self._forgotten

    def _since(self, edit: Edit | None, annotation: str) -> str:
        return f"Annotated[{annotation}, Since({edit.version})]" if edit and self._is_marked(edit) else annotation

    def _fee(self, method: str) -> str:
        terms = ["0"]
        for edit in self._of("fee"):
            if edit.target == method:
                terms.append(f"{edit.number}" + f" * (self.raft.version >= {edit.version})" * self._is_marked(edit))
        terms += [str(edit.number) for edit in self._of("lying marker") if edit.target == method]
        return " + ".join(terms)

    def _decorator(self, method: str) -> str:
        changes = [edit for edit in self._of("fee", "lying marker") if edit.target == method]
        changes += self._of("default") if method == "put" else []
        versions = tuple(sorted(edit.version for edit in changes if self._is_marked(edit)))
        if not versions:
            return "" if method == "on_alarm" else "@command"
        return f"@command(changed={versions if self._lists_changes else versions[-1]})"

    def _hooks(self, body: str) -> str:
        return "".join(
            f"\n    {f'@on_activation({edit.version})' * self._is_marked(edit)}"
            f"\n    def {edit.target}(self) -> None:\n        {body % edit.number}"
            for edit in self._of("backfill")
            if edit.version > self._migration.version
        )

    def _types(self) -> str:
        lines = [
            f"@Since({one.version}).members({one.target.upper()!r})"
            for one in self._of("member")
            if self._is_marked(one)
        ]
        lines += ["class State$(Enum):", "    HELD = 'held'"]
        lines += [f"    {edit.target.upper()} = {edit.target!r}" for edit in self._of("member")]

        kind = f"Literal{['plain', *(edit.target for edit in self._of('value'))]}"
        for edit in filter(self._is_marked, self._of("value")):
            kind = f"Annotated[{kind}, Since({edit.version}).values({edit.target!r})]"
        lines += [
            f"Kind$ = {kind}",
            "@dataclass",
            "class Item$:",
            "    count: int",
            "    state: State$",
            "    kind: Kind$",
        ]

        added = {edit.target: edit for edit in self._of("field")}
        for name, default in defaults_of(self._edits, version_of(self._edits)).items():
            is_optional = any(edit.target == name for edit in self._of("optional"))
            lines.append(
                f"    {name}: {self._since(added.get(name), 'int | None' if is_optional else 'int')} = {default}"
            )
        return "\n".join(lines)

    def _older_defaults(self) -> str:
        return "".join(
            f"\n        if self.raft.version < {edit.version}:"
            f"\n            item.{edit.target} = {defaults_of(self._edits, edit.version - 1)[edit.target]}"
            for edit in filter(self._is_marked, self._of("default")[::-1])
        )

    def _models(self) -> str:
        return "".join(
            f"\n    {edit.target}: {self._since(edit, 'dict[int, Tally$]')}"
            f"\n    @command{f'(since={edit.version})' * self._is_marked(edit)}"
            f"\n    def count_{edit.target}(self) -> int:\n        return len(self.{edit.target})"
            for edit in self._of("model")
        )

    def text(self, version: int, *, has_before: bool) -> str:
        total = ("int", "str")[len(self._of("retype")) % 2]
        upgrade = f"def upgrade(self, old: ShopOld) -> None:\n        self.total = {total}(old.total)"
        return f"""
{self._types()}
class Tally$(Replicated, name="Tally"):
    count: int = 0
    {self._decorator("add")}
    def add(self, count: int) -> tuple[int, int]:
        self.count += count + {self._fee("add")}
        return self.raft.version, self.count
    {self._hooks("self.count += %d")}
class Shop$(Timed, name="Shop", version={version}{", before=ShopOld" * has_before}):
    items: dict[int, Item$]
    rows: Table[int, Item$]
    tallies: dict[int, Tally$]
    rung: dict[str, tuple[int, int]]
    total: {total} = {total}(0)
    version_of_put: int = 0
    def __init__(self) -> None:
        super().__init__()
        self.items, self.rows, self.tallies, self.rung = {{}}, Table(), {{}}, {{}}
        {"; ".join(f"self.{edit.target} = {{}}" for edit in self._of("model"))}
    {upgrade if has_before and self._migration.kind == "retype" else ""}
    {self._decorator("put")}
    def put(self, key: int, count: int, state: State$, kind: Kind$) -> Item$ | None:
        item = Item$(RULES[0](count) + {self._fee("put")}, state, kind){self._older_defaults()}
        replaced = self.rows.get(key)
        self.items[key] = self.rows[key] = item
        self.total = {total}(int(self.total) + item.count{" + 0" * len(self._of("refactor"))})
        self.version_of_put = self.raft.version
        return replaced
    @command
    def remind(self, name: str) -> None:
        self.alarms.set(name, 0.3)
    {self._decorator("on_alarm")}
    def on_alarm(self, name: str) -> None:
        self.rung[name] = self.raft.version, {self._fee("on_alarm")}
    @query
    def get(self, key: int) -> tuple[int, Item$ | None]:
        return self.raft.version, self.items.get(key)
    @query
    def progress(self) -> tuple[int, int]:
        return self.version_of_put, int(self.total)
    def _restock(self, count: int) -> None:
        for key in range(0, 100, 2):
            if key in self.items:
                self.items[key].count += count
                row = self.rows[key]
                row.count += count
                self.rows[key] = row
    {self._hooks("self._restock(%d)")}
    {self._models()}
"""


@dataclass
class Model:
    """What the shop must hold."""

    version: int = 1
    items: dict[int, dict[str, Any]] = field(default_factory=dict)
    #: By the name of the field and the key.
    tallies: dict[tuple[str, int], int] = field(default_factory=dict)
    alarms: set[str] = field(default_factory=set)
    total: int = 0

    def advance(self, edits: list[Edit], version: int) -> None:
        assert version >= self.version
        for edit in edits:
            if self.version < edit.version <= version:
                self._activate(edit)
        self.version = version

    def _activate(self, edit: Edit) -> None:
        for key, item in self.items.items():
            if edit.kind == "field":
                item[edit.target] = edit.number
            elif edit.kind == "remove":
                del item[edit.target]
            elif edit.kind == "backfill" and key % 2 == 0:
                item["count"] += edit.number
        if edit.kind == "backfill":
            self.tallies = {key: count + edit.number for key, count in self.tallies.items()}

    def put(self, edits: list[Edit], key: int, count: int, state: str, kind: str) -> dict[str, Any] | None:
        replaced = copy.copy(self.items.get(key))
        count += fee_of(edits, "put", self.version)
        self.items[key] = {"count": count, "state": state, "kind": kind, **defaults_of(edits, self.version)}
        self.total += count
        return replaced

    def add(self, edits: list[Edit], place: tuple[str, int], count: int) -> int:
        self.tallies[place] = self.tallies.get(place, 0) + count + fee_of(edits, "add", self.version)
        return self.tallies[place]


def fee_of(edits: list[Edit], method: str, version: int) -> int:
    return sum(edit.number for edit in edits if (edit.kind, edit.target) == ("fee", method) and edit.version <= version)

"""Generates a state and an activation from a seed, and describes what that does. It also runs on 0.6.0."""

import hashlib
import random
import sys
from contextlib import suppress
from types import ModuleType
from typing import Any, NamedTuple

from support.compat.private_names import DeterministicMachine
from support.replicated.replica import Replica

PROGRAM = """
import array, copy, msgspec
from dataclasses import dataclass, field
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum
from typing import Annotated, Literal, NamedTuple, TypedDict
from raftify_ffi import Replicated, Since, Table, Timed, command, kit, on_activation

OldColour, Colour = Enum("Colour", "RED"), Enum("Colour", "RED BLUE")
OldPoint, Point = TypedDict("Point", dict(x=int, y=int)), TypedDict("Point", dict(x=int | None, y=int))
{records}
@dataclass
class Note:
    tags: list[str]
    count: int = 0
@dataclass(frozen=True, slots=True)
class Seal:
    marks: tuple[list[int], str]
class Tree(msgspec.Struct):
    leaves: set[int]
@dataclass
class Indexed:
    words: list[str]
    def __post_init__(self): self.lengths = array.array("i", map(len, self.words))

class OldShelf(Replicated, name="Shelf"):
    notes: list[Note]
    rows: Table[int, str]
    level: int = 0
    def __init__(self): self.notes, self.rows = [Note(["s"])], {{1: "one"}}
class Shelf(OldShelf):
    {part_hook}

class Base(Timed):
    notes: dict[int, Note]
    pinned: list[Note]
    others: tuple[Seal, Tree, Indexed]
    texts: Table[int, str]
    counters: kit.Counters
    total: int = 0
    def __init__(self):
        super().__init__()
        self.notes, self.pinned, self.texts, self.data, self.shelves = {{}}, [], {{}}, {{}}, {{}}
        self.others = Seal(([1], "a")), Tree({{1}}), Indexed(["a"])
        self.counters = kit.Counters()
    @command
    def fill(self) -> None:
        for n in range({count}):
            self.notes[n], self.texts[n] = Note([str(n)]), "x" * n
            self.data[n] = {value}
        self.shelves = {{name: self.shelf() for name in "ab"}}
        self.counters.add("a", 1)
        self.alarms.set("a", 5)
        {preparation}
    @command
    def go_on(self) -> None:
        for note in self.pinned:
            note.count += 1
        self.texts[-1] = "later"
        self.counters.add("a", 1)

class Old(Base, name="Shop"):
    data: {old_type}
    shelves: dict[str, OldShelf]
    shelf = OldShelf
class New(Base, name="Shop", version=2, {before}):
    data: {new_type}
    shelves: dict[str, Shelf]
    shelf = Shelf
    {method}
"""

#: An old type, a wider one, and a value.
SCALARS = [
    ("str", "str | None", "'a' * n"),
    ("int", "int | None", "n"),
    ("int", "int | None", "2**70"),
    ("int", "int | str", "2**70"),
    ("int", "float", "n"),
    ("int", "float", "2**60 + 1"),
    ("float", "float | int", "n"),
    ("bytes", "bytes | None", "b'\\xc1\\0'"),
    ("Decimal", "Decimal | None", "Decimal('1.50')"),
    ("datetime", "datetime | None", "datetime(2020, 1, 2, tzinfo=timezone(timedelta(hours=n % 2)))"),
    ("OldColour", "Colour", "OldColour.RED"),
    ("Literal['a']", "str", "'a'"),
    ("Annotated[int, msgspec.Meta(ge=0)]", "int", "n"),
    ("OldPoint", "Point", "dict(y=1, x=n)"),
    ("set[int]", "set[int | None]", "{1, 2}"),
]
CONTAINERS = [("list[{}]", "[{}]"), ("dict[str, {}]", "{{'k': {}}}"), ("tuple[{}, int]", "({}, 1)")]
RECORDS = [
    "@dataclass\nclass {}:",
    "@dataclass(frozen=True, slots=True)\nclass {}:",
    "class {}(NamedTuple):",
    "class {}(msgspec.Struct):",
    "class {}(msgspec.Struct, array_like=True):",
    "class {}(msgspec.Struct, frozen=True):",
]
#: What becomes of the field `other: int = 1`.
FIELD_EDITS = [
    *["other: int = 1"] * 6,
    "other: int = 2",
    "pass",
    "other: int = 1\n    gained: str = 'g'",
    "other: int = 1\n    gained: str = None",
    "other: int = 1\n    def __post_init__(self): raise ValueError('never')",
]
#: `IT` is `self` or `old`. `reversed` hides a name from whatever reads the code.
CHANGES = [
    "self.total = self.raft.random.randrange(100) + self.raft.version",
    "IT.notes[0].tags.append('new')",
    "alias = IT.notes[1]; alias.count += 1",
    "IT.notes[0] = IT.notes.pop(0)",
    "self.pinned.append(IT.notes[0]); self.pinned[-1].count = 7",
    "vars(IT)['notes'][1].tags.clear()",
    "vars(self).update(total=3)",
    "getattr(IT, ''.join(reversed('seton')))[0].count = 9",
    "getattr(IT, ''.join(reversed('__tcid__')))[''.join(reversed('stxet'))].clear()",
    "copy.copy(IT).pinned.append(Note([]))",
    "IT.texts.update({n: 'y' * 300 for n in range(40)})",
    "IT.texts.pop(1, None)",
    "self.texts = Table()",
    "IT.others[0].marks[0].append(2); IT.others[1].leaves.add(2)",
    "object.__setattr__(IT.others[0], 'marks', ([], 'b'))",
    "IT.others[2].words.append('bc'); IT.others[2].lengths.append(2)",
    "IT.shelves['a'].notes[0].count += 1",
    "IT.shelves['a'].rows[2] = 'two'",
    "IT.shelves.pop('b', Shelf()).notes.clear()",
    "self.shelves['c'] = Shelf()",
    "IT.counters.add('b', 2)",
    "IT.counters.numbers['c'] = 3",
    "IT.alarms.cancel('a'); IT.alarms.set_early('b', 1)",
    "self.data = IT.data",
    "self.data = IT.data; IT.data.pop(0, None)",
    "self.data = IT.data; self.texts[0] = repr(vars(self)['data'].get(1))",
]
MISTAKES = [
    *["1 / 0"] * 6,
    "next(iter(()))",
    "self.total = 'many'",
    "object.__setattr__(self, 'total', None)",
    "self.typo = 1",
    "del self.pinned",
    "IT.notes[0].count = 'many'",
    "IT.notes[0].typo = 1",
    "del IT.notes[0].tags",
    "self.shelves['a'].level = 'high'",
    "del self.shelves['a'].notes",
    "self.shelves[1] = self.shelves.pop('a')",
    "self.shelves['d'] = 4",
    "vars(self)['texts'] = 4",
]
PART_HOOKS = ["self.level += 1", "self.notes[0].tags.append('p')", "self.rows[3] = 'p'", "self.notes.append(1)"]
#: No snapshot restores these states as they are.
ODDITIES = ["self.pinned.append(self.notes[0])", "self.notes[2].count = 'odd'", "self.shelves['b'].level = None"]


def _types(rng: random.Random) -> tuple[str, str, str, str]:
    """Returns the definitions of records, an old type, a wider one, and a value."""
    records = ""
    old, new, value = rng.choice(SCALARS)
    for depth in range(rng.randrange(4)):
        if rng.random() < 0.4:
            annotation, literal = rng.choice(CONTAINERS)
            old, new, value = annotation.format(old), annotation.format(new), literal.format(value)
            continue
        header = rng.choice(RECORDS)
        new_header = header if rng.random() < 0.8 else rng.choice(RECORDS)
        records += f"{header.format(f'Old{depth}')}\n    item: {old}\n    other: int = 1\n"
        records += f"{new_header.format(f'New{depth}')}\n    item: {new}\n    {rng.choice(FIELD_EDITS)}\n"
        old, new, value = f"Old{depth}", f"New{depth}" + rng.choice(["", " | None"]), f"Old{depth}({value})"
    return records, old, new, value


def program(seed: int, *, is_odd: bool) -> str:
    rng = random.Random(seed)
    records, old, new, value = _types(rng)
    old_type, new_type = (f"{rng.choice(['Table', 'Table', 'dict'])}[int, {one}]" for one in (old, new))
    statements = rng.sample(CHANGES, rng.randrange(1, 5)) + rng.sample(MISTAKES, rng.randrange(2))

    style = rng.choice(["hook", "upgrade", "migration", "migration with hook"])
    subjects = ["self", "old"] if style == "upgrade" else ["self"]
    body = "; ".join(one.replace("IT", rng.choice(subjects)) for one in statements)
    hook = "@on_activation(2)\n    def begin(self): "
    methods = {"upgrade": f"def upgrade(self, old): {body}", "migration": ""}
    return PROGRAM.format(
        records=records,
        old_type=old_type,
        new_type=old_type if style == "hook" else new_type,
        value=value,
        before="" if style == "hook" else "before=Old",
        method=methods.get(style, hook + body),
        part_hook=hook + rng.choice(PART_HOOKS) if rng.random() < 0.3 else "pass",
        count=rng.choice([3, 3, 3, 70, 70, 1100]),
        preparation=rng.choice(ODDITIES) if is_odd else "",
    )


class Outcome(NamedTuple):
    error: str
    #: The state before the activation, after it, and after a further command.
    before: list[object]
    after: list[object]
    later: list[object]


async def _described(replica: Replica) -> list[object]:
    machine = replica.machine
    machine.state_size()
    facts: list[object] = [machine.interface.version, machine.size.accounts.ledger.total]
    try:
        snapshot = await replica.snapshot()
    except TypeError as error:
        return [*facts, str(error), _hash([vars(note) for note in replica.state.notes.values()])]

    digests = [await machine.digest(b"")]
    while digests[-1].next:
        digests.append(await machine.digest(digests[-1].next))
    without_head = snapshot[5 + int.from_bytes(snapshot[1:5], "big") :]
    return [*facts, _hash(without_head), _hash([one.parts for one in digests])]


def _hash(value: object) -> str:
    return hashlib.sha256(repr(value).encode()).hexdigest()[:12]


async def outcome_of(text: str, format: int) -> Outcome:
    module: Any = ModuleType("generated_activation")
    sys.modules[module.__name__] = module
    exec(compile(text, module.__name__, "exec", dont_inherit=True), vars(module))

    replica = Replica(module.Old, format=format)
    snapshot = await replica.snapshot()
    replica.machine = DeterministicMachine(module.New())
    replica.machine.restore(snapshot)
    replica.call(module.Old.fill)
    before = await _described(replica)

    error = ""
    try:
        await replica.upgrade(2)
    except Exception as raised:
        error = repr(raised)
    after = await _described(replica)

    with suppress(AttributeError, TypeError):  # an older format does not undo every mistake
        replica.call(module.Old.go_on)
    return Outcome(error, before, after, await _described(replica))

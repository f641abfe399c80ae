"""An atomic class whose command follows a generated script, and a model of it that copies plain dicts."""

import copy
import random
from collections import UserDict
from collections.abc import Iterator, MutableMapping
from dataclasses import dataclass, field
from typing import Annotated, Any, NamedTuple

from raftify_ffi import Refused, Since, Table, Timed, command, on_activation, query

KEYS = 40


@dataclass
class Box:
    weight: int = 0
    labels: list[str] = field(default_factory=list)
    moves: Annotated[int, Since(2)] = 0


class Step(NamedTuple):
    action: str
    table: str
    key: int
    number: int


class Contents(NamedTuple):
    left: list[tuple[int, Box]]
    right: list[tuple[int, Box]]
    counts: list[tuple[int, int]]
    total: int
    recent: tuple[int, ...]


_WRITES = ["put"] * 6 + ["change", "setdefault", "update", "count", "field", "assign_held", "change_held"] * 3
_OTHERS = ["get", "delete", "pop", "popitem", "scan", "thin_out", "values", "keys", "caught", "set_alarm", "cancel"] * 2
_WHOLE_TABLES = ["clear", "new_table", "filter", "copy_table", "same_table"]
#: These raise immediately, or when the command ends.
_FAILURES = ["refuse", "crash", "wrong_row", "spoil_row", "wrong_field", "undeclared", "wrong_result"]


def script_of(draw: random.Random) -> list[Step]:
    def step(actions: list[str]) -> Step:
        table = draw.choice(["left", "right"])
        return Step(draw.choice(actions), table, draw.randrange(KEYS), draw.randrange(300))

    steps = [step(_WRITES + _OTHERS + _WHOLE_TABLES * (draw.random() < 0.3)) for _ in range(draw.randrange(1, 15))]
    if draw.random() < 0.35:
        steps.append(step(_FAILURES))
    return steps


def fails(steps: list[Step]) -> bool:
    return steps[-1].action in _FAILURES


class Script:
    """Runs the steps of one command on the class or on the model, and records what they have seen."""

    def __init__(self, state: Any) -> None:
        self._state = state
        self._held = Box()
        self.seen: list[Any] = []

    def run(self, steps: list[Step]) -> list[Any]:
        for step in steps:
            self._name = step.table
            getattr(self, step.action)(getattr(self._state, step.table), step.key, step.number)
            self.seen.append(len(self._state.left) + len(self._state.right))
        return self.seen

    def _see(self, box: Box | None) -> None:
        if box is not None:
            self.seen += [box.weight, len(box.labels), int(box is self._held)]
            self._held = box

    def put(self, rows: Any, key: int, number: int) -> None:
        rows[key] = self._held = Box(number, ["x" * number])

    def get(self, rows: Any, key: int, number: int) -> None:
        self._see(rows.get(key))

    def change(self, rows: Any, key: int, number: int) -> None:
        if key in rows:
            rows[key].weight += number
            rows[key].labels.append("changed")
            if self._state.raft.version >= 2:
                rows[key].moves += 1

    def change_held(self, rows: Any, key: int, number: int) -> None:
        self._held.weight += number

    def assign_held(self, rows: Any, key: int, number: int) -> None:
        rows[key] = self._held

    def setdefault(self, rows: Any, key: int, number: int) -> None:
        rows.setdefault(key, Box()).labels.append(str(number))

    def update(self, rows: Any, key: int, number: int) -> None:
        rows.update({key: self._held, number % KEYS: Box(number)})

    def delete(self, rows: Any, key: int, number: int) -> None:
        if key in rows:
            del rows[key]

    def pop(self, rows: Any, key: int, number: int) -> None:
        self._see(rows.pop(key, None))

    def popitem(self, rows: Any, key: int, number: int) -> None:
        if rows:
            self._see(rows.popitem()[1])

    def scan(self, rows: Any, key: int, number: int) -> None:
        for _, box in rows.scan(key, key + 10, reverse=number % 2 == 1):
            self._see(box)

    def thin_out(self, rows: Any, key: int, number: int) -> None:
        for found, box in rows.scan(key, key + 10):
            box.weight += 1
            rows.pop(found + 1, None)
            if found % 3 == 0:
                rows[found + 2] = box

    def values(self, rows: Any, key: int, number: int) -> None:
        for box in rows.values():
            box.weight += box.weight % 2

    def keys(self, rows: Any, key: int, number: int) -> None:
        self.seen += rows

    def count(self, rows: Any, key: int, number: int) -> None:
        self._state.counts[key] = self._state.counts.get(key, 0) + number
        self._state.counts.pop(number, None)

    def field(self, rows: Any, key: int, number: int) -> None:
        self._state.total += number
        self._state.recent = (*self._state.recent[-3:], key)

    def caught(self, rows: Any, key: int, number: int) -> None:
        try:
            self._state.add_and_refuse(number)
        except Refused:
            self.seen.append(self._state.total)

    def set_alarm(self, rows: Any, key: int, number: int) -> None:
        self._state.alarms.set(str(key % 8), 3600.0 + number)

    def cancel(self, rows: Any, key: int, number: int) -> None:
        self._state.alarms.cancel(str(key % 8))

    def clear(self, rows: Any, key: int, number: int) -> None:
        rows.clear()

    def new_table(self, rows: Any, key: int, number: int) -> None:
        setattr(self._state, self._name, type(rows)())

    def filter(self, rows: Any, key: int, number: int) -> None:
        setattr(self._state, self._name, {found: box for found, box in rows.items() if found != key})

    def copy_table(self, rows: Any, key: int, number: int) -> None:
        self._state.left = rows

    def same_table(self, rows: Any, key: int, number: int) -> None:
        setattr(self._state, self._name, rows)

    def refuse(self, rows: Any, key: int, number: int) -> None:
        raise Refused("not today")

    def crash(self, rows: Any, key: int, number: int) -> None:
        del rows[-1]

    def wrong_row(self, rows: Any, key: int, number: int) -> None:
        rows[key] = "a box"

    def spoil_row(self, rows: Any, key: int, number: int) -> None:
        rows.setdefault(key, Box()).labels.append(number)

    def wrong_field(self, rows: Any, key: int, number: int) -> None:
        self._state.recent = [key]

    def undeclared(self, rows: Any, key: int, number: int) -> None:
        vars(self._state)["extra"] = key

    def wrong_result(self, rows: Any, key: int, number: int) -> None:
        self.seen.append("text")


class Depot(Timed, atomic=True, version=2):
    left: Table[int, Box]
    right: Table[int, Box]
    counts: Table[int, int]
    total: int = 0
    recent: tuple[int, ...] = ()

    def __init__(self) -> None:
        super().__init__()
        self.left, self.right, self.counts = Table(), Table(), Table()

    @command
    def follow(self, steps: list[Step]) -> list[int]:
        return Script(self).run(steps)

    @command
    def add_and_refuse(self, number: int) -> None:
        self.total += number
        raise Refused("added")

    @on_activation(2)
    def count_moves(self) -> None:
        for box in self.left.values():
            box.moves = len(box.labels)

    @query
    def contents(self) -> Contents:
        return contents_of(self)


@dataclass
class OldBox:
    weight: int = 0
    labels: list[str] = field(default_factory=list)


class FirstDepot(Timed, atomic=True, name="Depot"):
    """The release before `Depot`. It only bootstraps a cluster in version 1."""

    left: Table[int, OldBox]
    right: Table[int, OldBox]
    counts: Table[int, int]
    total: int = 0
    recent: tuple[int, ...] = ()

    def __init__(self) -> None:
        super().__init__()
        self.left, self.right, self.counts = Table(), Table(), Table()

    @command
    def follow(self, steps: list[Step]) -> list[int]:
        return []

    @command
    def add_and_refuse(self, number: int) -> None:
        raise Refused("added")


def contents_of(state: Any) -> Contents:
    left, right, counts = (list(rows.items()) for rows in (state.left, state.right, state.counts))
    return Contents(left, right, counts, state.total, state.recent)


class SortedDict(UserDict[int, Any]):
    def __init__(self, rows: dict[int, Any] | None = None) -> None:
        self.data = rows or {}
        #: The keys whose rows the command has read or assigned.
        self.used: set[int] = set()
        self.copies: list[SortedDict] = []

    def __getitem__(self, key: int) -> Any:
        row = self.data[key]
        self.used.add(key)
        return row

    def __setitem__(self, key: int, row: Any) -> None:
        self.data[key] = row
        self.used.add(key)

    def __iter__(self) -> Iterator[int]:
        return iter(sorted(self.data))

    def popitem(self) -> tuple[int, Any]:
        """Removes the first key. Since Python 3.15, `UserDict` removes the one that was inserted last."""
        return MutableMapping.popitem(self)

    def scan(self, start: int = 0, stop: int = 1000, reverse: bool = False) -> Iterator[tuple[int, Any]]:
        while keys := [key for key in self if start <= key < stop]:
            key = keys[-1] if reverse else keys[0]
            yield key, self[key]
            start, stop = (start, key) if reverse else (key + 1, stop)

    def separated(self) -> SortedDict:
        return SortedDict({key: copy.deepcopy(row) for key, row in self.data.items()})

    def move_rows_to_copies(self) -> None:
        """A table that is both copied and replaced has moved, and so have the objects of its unchanged rows."""
        for other in self.copies:
            for key in self.used - other.used:
                if key in self.data and other.data.get(key) == self.data[key]:
                    other[key] = self.pop(key)


class ModelAlarms(dict[str, float]):
    def set(self, name: str, seconds: float) -> None:
        self.cancel(name)
        self[name] = seconds

    def cancel(self, name: str) -> None:
        self.pop(name, None)


class Model:
    """Runs only the scripts that succeed, and then gives each key a row of its own."""

    def __init__(self) -> None:
        vars(self).update(left=SortedDict(), right=SortedDict(), counts=SortedDict(), alarms=ModelAlarms())
        self.total, self.recent, self.version = 0, (), 1
        self.raft = self

    def __setattr__(self, name: str, value: Any) -> None:
        if name in ("left", "right") and value is not vars(self)[name]:
            if isinstance(source := value, SortedDict):
                source.copies.append(value := source.separated())
            else:
                value = SortedDict()
                value.update(source)
            vars(self)[name].move_rows_to_copies()
        vars(self)[name] = value

    def follow(self, steps: list[Step]) -> list[int]:
        self._separate_rows()  # this forgets the rows that were used outside a command
        seen = Script(self).run(steps)
        self._separate_rows()
        return seen

    def _separate_rows(self) -> None:
        vars(self).update({name: vars(self)[name].separated() for name in ("left", "right")})

    def add_and_refuse(self, number: int) -> None:
        self.total += number
        raise Refused("added")

    def activate(self) -> None:
        self.version = 2
        for box in vars(self)["left"].values():
            box.moves = len(box.labels)

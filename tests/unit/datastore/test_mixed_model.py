"""Callers and nodes of three releases read, edit and store nested records, and are compared with plain dicts."""

import copy
import random
from collections import Counter
from itertools import count

import pytest

from raftify_ffi import Refused
from support.replicated.datastore_releases import load
from support.replicated.datastores import Pair
from support.replicated.mixed_releases import call, record

#: The fields of every record that each release has. Only an item's `name` is never edited.
FIELDS = [("name", "a"), ("name", "a", "b"), ("name", "a", "b", "c")]
NEWEST = len(FIELDS) - 1
CONTAINERS = ("main", "parts", "by_key")

DESK = """
    import copy

    class Desk(Datastore):
        rows: Table[int, Row]

        @command
        def save(self, key: int, row: Row, how: str) -> Row:
            if how != "blindly":
                self.rows.get(key)
            self.rows[key] = copy.deepcopy(row) if how == "as a copy" else row
            return self.rows[key]

        @command
        def count(self, key: int) -> Row:
            self.rows[key].a += 1
            return self.rows[key]

        @query
        def all(self) -> dict[int, Row]:
            return dict(self.rows.items())
"""


def release(number, row_kind, item_kind):
    name, *added = FIELDS[number]
    fields = [f"{one}: int = 0" for one in added]
    containers = ["main: Item", "parts: list[Item]", "by_key: dict[int, Item]"]
    item = record(item_kind, "Item", f"{name}: int", *fields)
    return load(item, record(row_kind, "Row", f"{name}: int", *containers, *fields), DESK)


def within(row, convert):
    """Converts each record of a row that is a dict."""
    parts, by_key = list(map(convert, row["parts"])), {key: convert(one) for key, one in row["by_key"].items()}
    return convert(row) | {"main": convert(row["main"]), "parts": parts, "by_key": by_key}


def seen_by(number, row):
    return within(row, lambda one: {name: one[name] for name in FIELDS[number]})


def has_values_beyond(node, caller, row):
    """Whether a field that the caller has, and the node lacks, holds anything but its default."""
    records = [row, row["main"], *row["parts"], *row["by_key"].values()]
    return any(one[name] for one in records for name in FIELDS[caller] if name not in FIELDS[node])


def answered_by(node, row):
    """A node sends only the fields that it declares."""
    return within(row, lambda one: {name: one[name] if name in FIELDS[node] else 0 for name in FIELDS[NEWEST]})


def as_dict(number, row):
    def convert(one):
        return {name: getattr(one, name) for name in FIELDS[number]}

    parts, by_key = list(map(convert, row.parts)), {key: convert(one) for key, one in row.by_key.items()}
    return convert(row) | {"main": convert(row.main), "parts": parts, "by_key": by_key}


def as_record(module, row):
    def build(cls, fields):
        """A model's field is unset while it has its default."""
        return cls(**{name: value for name, value in fields.items() if value or name in ("name", *CONTAINERS)})

    parts = [build(module.Item, one) for one in row["parts"]]
    by_key = {key: build(module.Item, one) for key, one in row["by_key"].items()}
    return build(module.Row, row | {"main": build(module.Item, row["main"]), "parts": parts, "by_key": by_key})


class Editor:
    def __init__(self, rng):
        self._rng = rng
        self._names = count()

    def item(self):
        return dict.fromkeys(FIELDS[NEWEST], 0) | {"name": next(self._names)}

    def row(self):
        return self.item() | {"main": self.item(), "parts": [self.item()], "by_key": {0: self.item()}}

    def edit(self, row, caller):
        """Changes only what the caller sees. Returns whether the edit hides which item of a list had a value."""
        rng, parts = self._rng, row["parts"]
        match rng.choice(["field"] * 5 + ["append", "remove", "shuffle", "add key", "remove key"]):
            case "field":
                target = rng.choice([row, row["main"], *parts, *row["by_key"].values()])
                target[rng.choice(FIELDS[caller][1:])] = rng.randrange(3)
                hidden = [target[name] for name in FIELDS[NEWEST] if name not in FIELDS[caller]]
                return any(hidden) and any(target is one for one in parts)
            case "append":
                parts.insert(rng.randint(0, len(parts)), self.item())
            case "remove" if parts:
                parts.pop(rng.randrange(len(parts)))
            case "shuffle":
                rng.shuffle(parts)
            case "add key":
                row["by_key"].setdefault(rng.randrange(3), self.item())
            case "remove key":
                row["by_key"].pop(rng.randrange(3), None)
        return False


@pytest.mark.parametrize("seed", range(4))
async def test_no_value_is_lost_or_misreported(seed):
    rng = random.Random(seed)
    row_kind = ["dataclass", "model", "struct"][seed % 3]
    item_kind = ["model", "tuple", "dataclass", "struct"][seed % 4]
    if (row_kind, item_kind) == ("model", "struct"):  # pydantic cannot define such a model
        item_kind = "dataclass"
    releases = [release(number, row_kind, item_kind) for number in range(len(FIELDS))]
    pair, node, editor = Pair(releases[NEWEST].Desk), NEWEST, Editor(rng)
    model, outcomes = {}, Counter()

    for _ in range(200):
        if rng.random() < 0.1:
            node = rng.choice([*range(len(FIELDS)), NEWEST])
            await pair.restart(releases[node].Desk)
        caller, key, lists_fields = rng.randrange(len(FIELDS)), rng.randrange(3), rng.random() < 0.7
        desk = releases[caller].Desk

        if lists_fields and any(has_values_beyond(node, caller, row) for row in model.values()):
            with pytest.raises(Refused) as caught:
                call(pair, desk.all)
            assert caught.value.code == "raftify.unknown_value"
        else:
            found = call(pair, desk.all, lists_fields=lists_fields)
            assert {key: as_dict(caller, row) for key, row in found.items()} == {
                key: seen_by(caller, answered_by(node, row)) for key, row in model.items()
            }

        row = copy.deepcopy(model.get(key)) or editor.row()
        if key in model and rng.random() < 0.2:
            row["a"] += 1
            arguments, may_be_refused = (desk.count, key), lists_fields and has_values_beyond(node, caller, row)
        else:
            may_be_refused = editor.edit(row, caller) or node < NEWEST
            how = rng.choice(["blindly", "after reading", "as a copy"])
            arguments = desk.save, key, as_record(releases[caller], seen_by(caller, row)), how

        try:
            result = call(pair, *arguments, lists_fields=lists_fields)
        except Refused as error:
            if not (may_be_refused and error.retryable):
                raise
            outcomes["refused"] += 1
        else:
            assert not (lists_fields and has_values_beyond(node, caller, row))
            assert as_dict(caller, result) == seen_by(caller, answered_by(node, row))
            model[key] = row
            outcomes["older caller" if caller < node else "newer caller" if caller > node else "same"] += 1

    await pair.assert_equal()
    await pair.restart(releases[NEWEST].Desk)
    assert {key: as_dict(NEWEST, row) for key, row in pair.state.rows.items()} == model
    assert len(outcomes) == 4

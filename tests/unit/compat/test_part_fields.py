"""The fields of the kit's parts behave as in earlier releases, although tables now hold their contents.

`test_interface.py` checks that each field still has its built-in type, or the members of its class.
"""

import copy
import dataclasses
import json
import pickle
import random
from collections.abc import Callable
from typing import Any

import msgspec
import pytest

from raftify_ffi import Replicated, command, kit
from raftify_ffi._classes.definition.replicated import layout_of
from raftify_ffi.kit._common.rows import Rows
from raftify_ffi.kit._dicts.items import Item
from support.replicated.replica import Replica

PARTS = [one for name in kit.__all__ if isinstance(one := getattr(kit, name), type) and issubclass(one, Replicated)]
TABLES = [(part, name) for part in PARTS for name in layout_of(part).tables if not name.startswith("_")]
ENTRIES = {"c": 3, "a": 2**70, "é": -1, "b": 0}


@dataclasses.dataclass
class Report:
    numbers: dict[str, int]


#: Expressions on a dict `d`, by the method of `dict` that they cover.
USES: dict[str, str] = {
    "__class_getitem__": "d.__class_getitem__((str, int)).__args__",
    "__contains__": "'a' in d, 'x' in d, 5 in d, None in d",
    "__delitem__": "d.__delitem__('a'), d.__delitem__(5)",
    "__eq__": "d == ENTRIES, ENTRIES == d, d == {}, d == list(d), d != ENTRIES, {} != d",
    "__getitem__": "d['a'], d[5]",
    "__ior__": "d.__ior__([('x', 1), ('a', 2)]) is d",
    "__iter__": "list(d), sorted(d), max(d, key=d.get), dict(d), {**d}, dict(**d), type(d)(d.items()) == d",
    "__len__": "len(d), bool(d)",
    "__or__": "d | {'a': 1, 'x': 2}, type(d | {})",
    "__reversed__": "list(reversed(d))",
    "__ror__": "{'x': 2, 'a': 1} | d, type({} | d)",
    "__setitem__": "d.__setitem__('x', 1), d.__setitem__('c', 4)",
    "clear": "d.clear()",
    "copy": "d.copy(), type(d.copy()), d.copy().clear()",
    "fromkeys": "d.fromkeys('xy', 1), type(d.fromkeys(d))",
    "get": "d.get('a'), d.get('x'), d.get(5, 1)",
    "items": "d.items(), list(reversed(d.items())), sorted(d.items() & {('c', 3)}), d.items() == ENTRIES.items()",
    "keys": "d.keys(), list(reversed(d.keys())), sorted({'x'} | d.keys() - {'a'}), d.keys().mapping['a']",
    "pop": "d.pop('a'), d.pop('a', None), d.pop(5, 1)",
    "popitem": "d.popitem(), d.popitem()",
    "setdefault": "d.setdefault('a', 1), d.setdefault('x', 1)",
    "update": "d.update({'x': 1}, a=2, self=3), d.update([('y', 1)]), d.update(d), d.update()",
    "values": "d.values(), list(reversed(d.values())), sum(d.values()), 3 in d.values()",
    "a missing key": "d.pop('x')",
    "the last item": "[d.popitem() for _ in range(5)]",
    "a view": "(view := d.items(), d.pop('a'), list(view), len(view))",
    "isinstance": "isinstance(d, dict)",
    "hash": "d.__hash__",
    "text": "repr(d), str(d), f'{d}', '{a}'.format_map(d), '%(a)s' % d",
    "json": "json.dumps(d), json.dumps([d], indent=1, sort_keys=True)",
    "msgspec": "msgspec.json.encode(d), msgspec.to_builtins(d)",
    "pickle": "[(type(one := pickle.loads(pickle.dumps(d, protocol))), one) for protocol in range(6)]",
    "copy.copy": "type(copy.copy(d)), copy.copy(d), copy.copy(d).clear()",
    "copy.deepcopy": "type(copy.deepcopy(d)), copy.deepcopy([d]), copy.deepcopy(d).clear()",
    "asdict": "dataclasses.asdict(Report(d))",
}


def outcome(expression: str, d: dict[str, int]) -> str:
    modules = {module.__name__: module for module in (copy, dataclasses, json, msgspec, pickle)}
    try:
        return repr(eval(expression, {**modules, "d": d, "ENTRIES": ENTRIES, "Report": Report}))
    except KeyError as error:
        return repr(error)


def stored(part: Replicated, name: str) -> list[tuple[str, int]]:
    """Returns the entries that a snapshot would have."""
    return list(vars(part)[name].items())


def test_every_method_of_dict_is_covered() -> None:
    assert set(dir(dict)) - set(dir(object)) <= USES.keys()
    assert {(kit.Counters, "numbers"), (kit.Limits, "free")} <= set(TABLES)


@pytest.mark.parametrize(("cls", "name"), TABLES)
def test_a_field_that_was_a_dict_behaves_like_one(cls: type[Replicated], name: str) -> None:
    for expression in USES.values():
        part, model = cls(), dict(ENTRIES)
        setattr(part, name, model)
        assert outcome(expression, getattr(part, name)) == outcome(expression, model), expression
        assert list(getattr(part, name).items()) == stored(part, name) == list(model.items()), expression


@pytest.mark.parametrize(("cls", "name"), TABLES)
@pytest.mark.parametrize("duplicate", [copy.deepcopy, lambda part: pickle.loads(pickle.dumps(part))])
def test_the_copy_of_a_part_has_its_own_dict(cls: type[Replicated], name: str, duplicate: Callable[[Any], Any]) -> None:
    part = cls()
    getattr(part, name)["a"] = 1
    other = duplicate(part)
    getattr(other, name)["b"] = 2
    assert (stored(part, name), stored(other, name)) == ([("a", 1)], [("a", 1), ("b", 2)])


class Scores(kit.Counters):
    last_round: dict[str, int]

    def __init__(self) -> None:
        super().__init__()
        self.last_round = {}

    @command
    def halve(self) -> dict[str, int]:
        for name, number in self.numbers.items():  # release 0.3.0 allows deleting keys in this loop
            self.set(name, number // 2)
        return self.numbers

    @command
    def merge(self, numbers: dict[str, int]) -> None:
        before = self.numbers
        self.numbers |= numbers
        assert self.numbers is before

    @command
    def next_round(self) -> None:
        self.last_round, self.numbers = self.numbers, {"bonus": 1}
        self.last_round["end"] = 0

    @command
    def reports(self) -> tuple[Report, list[dict[str, int]]]:
        return Report(self.numbers), [self.numbers, self.last_round]


@pytest.mark.parametrize("format", [1, 2, 4])
async def test_a_subclass_returns_replaces_and_keeps_its_counters(format: int) -> None:
    replica = Replica(Scores, format=format)
    replica.call(Scores.merge, {"bob": 1, "ann": 100})
    replica.call(Scores.add, "cy", 8)
    assert replica.call(Scores.halve) == {"ann": 50, "cy": 4}
    replica.call(Scores.next_round)
    replica.call(Scores.add, "ann", 2)
    for _ in range(2):
        now, last = {"bonus": 1, "ann": 2}, {"ann": 50, "cy": 4, "end": 0}
        assert repr(replica.call(Scores.reports)) == repr((Report(now), [now, last]))
        await replica.restart()


def test_a_replaced_dict_of_limits_keeps_their_rates() -> None:
    limits = Replica(kit.Limits)
    for name in ("kept", "dropped"):
        limits.call(kit.Limits.take, name, 1e-11, 5, 2)
    limits.state.free = {name: free for name, free in limits.state.free.items() if name == "kept"}
    assert [(one.name, one.burst) for one in limits.state.limit_page("", None, 10)] == [("kept", 5)]
    limits.call(kit.Limits.take, "new", 1e-11, 5, 1)
    limits.call(kit.Limits.reset_limit, "kept")
    assert list(limits.state.free.items()) == stored(limits.state, "free") != []


class Tenants(Replicated):
    shared: kit.SharedState
    others: dict[str, kit.Counters]

    def __init__(self) -> None:
        self.shared, self.others = kit.SharedState(), {"one": kit.Counters()}


@pytest.mark.parametrize("cls", [kit.SharedState, Tenants])
async def test_only_an_application_unpacks_a_table_and_that_changes_no_digest(cls: type[Replicated]) -> None:
    replica = Replica(cls, format=4)
    shared = getattr(replica.state, "shared", replica.state)
    shared.limits._take_within("api", 1e-11, 5, 1, 0.0)
    parts = [(shared.limits, "free"), (shared.counters, "numbers")]
    parts += [(one, "numbers") for one in getattr(replica.state, "others", {}).values()]
    for counters, _ in parts[1:]:
        counters._set("visits", 1)

    async def observed() -> tuple[Any, ...]:
        digest = (await replica.machine.digest(b"")).parts
        return await replica.snapshot(), digest, replica.machine.state_size(), shared.prefix_usage()

    before = await observed()
    assert [vars(part)[name]._dict for part, name in parts] == [None] * len(parts)
    assert all(getattr(part, name) for part, name in parts)
    assert await observed() == before


class LinkedRows(Rows[str, str, Item]):
    pass


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("field", ["Sets.members", "Dicts.items"])
def test_a_field_that_was_rows_behaves_like_them(field: str, seed: int) -> None:
    rng, model = random.Random(seed), LinkedRows()
    is_set = field == "Sets.members"
    rows, keys = (
        (kit.Sets().members, [b"b", b"a", b"", b"\xff"]) if is_set else (kit.Dicts().items, ["b", "a", "", "é"])
    )
    for version in range(150):
        row, key, is_put, first = rng.choice("xy"), rng.choice(keys), rng.random() < 0.6, rng.random() < 0.3
        value = None if is_set else Item(b"data", version)
        found = [
            (
                one.put(row, key, value, first=first) if is_put else one.pop(row, key),
                (one.has(row, key), one.get(row, key), one.count(row), one.first(row), one.items, one.ends),
                (list(one.keys(row)), is_put and list(one.keys(row, key))),
            )
            for one in (rows, model)
        ]
        assert found[0] == found[1]


def test_the_storage_of_older_releases_can_be_read_but_not_written() -> None:
    dicts = kit.Dicts()
    dicts.write("colours", {"red": b"\x01", "green": b"\x02", "grey": b"\x03"}, {}, {})
    assert {name: list(table) for name, table in dicts.items.tables.items()} == {"colours": ["red", "green", "grey"]}
    assert list(dicts.items.sorted_keys("colours", "gr", "green")) == ["grey"]
    assert list(dicts.items.sorted_names("c", None)) == ["colours"]
    for storage in (dicts.items.tables, dicts.items.tables["colours"], dicts.items.items, dicts.items.ends):
        for write in (storage.clear, storage.popitem):
            with pytest.raises(TypeError, match="read-only copy"):
                write()
    dicts.alarms.set_early("late", 2)
    dicts.alarms.set_early("early", 1)
    assert dicts.alarms.heap == [(1, "early"), (2, "late")]

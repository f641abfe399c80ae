"""Commands in older library formats see the parts' public fields as the releases that logged them did."""

import pytest

from raftify_ffi import Replicated, command, kit
from support.replicated.replica import Replica


class Parts(Replicated):
    counters: kit.Counters
    limits: kit.Limits
    sets: kit.Sets
    dicts: kit.Dicts

    def __init__(self) -> None:
        self.counters, self.limits, self.sets, self.dicts = kit.Counters(), kit.Limits(), kit.Sets(), kit.Dicts()

    @command
    def fill(self) -> None:
        for name in ("old", "new"):
            self.counters.add(name, 1)
            self.limits.take(name, 1e-11, 5)
        self.sets.members.groups.put("s", b"k", b"")
        self.dicts.write("d", {"k": b"\x01"}, {}, {})

    @command
    def evaluate(self, expression: str) -> str:
        try:
            return repr(eval(expression, {**vars(self), "members": self.sets.members, "items": self.dicts.items}))
        except Exception as error:
            return f"{type(error).__name__}: {error}"


def lacks(cls: str, name: str) -> str:
    return f"AttributeError: '{cls}' object has no attribute '{name}'"


#: Release 0.2.0 had already removed these, so format 2 has the same results as format 3.
LOST_IN_FORMAT_2 = {
    "dicts.alarms.heap": lacks("Alarms", "heap"),
    **{f"items.{name}": lacks("Items", name) for name in ("items", "ends", "first", "pop")},
    "items.put('d', 'k', (b'', 1))": "TypeError: Items.put() missing 1 required positional argument: 'version'",
    "items.put('d', 'x', (b'', 1), first=True)": "TypeError: Items.put() got an unexpected keyword argument 'first'",
}
#: Expressions, and their results in release 0.3.0.
LOST_IN_FORMAT_3 = {
    "counters.numbers.copy()": lacks("OrderedTable", "copy"),
    "limits.free.copy()": lacks("LimitTable", "copy"),
    "counters.numbers.popitem()": "('old', 1)",
    "limits.free.popitem()[0]": "'old'",
    "isinstance(counters.numbers, dict)": "False",
    "counters.numbers.__delitem__(5)": "TypeError: invalid key for Counters.numbers: expected str, got int",
    "limits.free.update(old=1.5)": "None",
    "setattr(limits, 'free', {'old': 1.5})": "None",
    "setattr(limits, 'free', dict(limits.free)) or vars(limits)['free'].limit('old')[1]": "None",
    **{f"items.{name}": lacks("Items", name) for name in ("tables", "keys", "sorted_keys", "sorted_names")},
    **{
        f"members.{name}": lacks("Members", name)
        for name in ("items", "ends", "has", "get", "count", "first", "keys", "put", "pop")
    },
}


def filled(format: int) -> Replica:
    replica = Replica(Parts, format=format)
    replica.call(Parts.fill)
    return replica


@pytest.mark.parametrize(("results", "formats"), [(LOST_IN_FORMAT_2, [2, 3]), (LOST_IN_FORMAT_3, [3])])
def test_commands_keep_their_results_until_format_4(results: dict[str, str], formats: list[int]) -> None:
    for expression, result in results.items():
        found = {format: filled(format).call(Parts.evaluate, expression) for format in (2, 3, 4)}
        assert [format for format in found if found[format] == result] == formats, (expression, found)


def test_format_1_has_the_members_of_release_0_1_0() -> None:
    for expression, result in LOST_IN_FORMAT_2.items():
        assert filled(1).call(Parts.evaluate, expression) != result


def test_readers_get_the_restored_fields_in_format_3_and_change_no_result() -> None:
    replica = filled(3)
    assert replica.state.sets.members.has("s", b"k")
    assert list(replica.state.limits.free.copy()) == ["old", "new"]
    assert replica.call(Parts.evaluate, "limits.free.update(old=1.5)") == "None"
    assert replica.call(Parts.evaluate, "limits.free.discard('old')") == "True"
    assert list(replica.state.limits.free.copy()) == ["new"]


async def test_a_log_that_spans_the_formats_replays_from_any_snapshot() -> None:
    async def removed(restarts_in: int | None) -> list[str]:
        replica, found = Replica(Parts), []
        replica.call(Parts.evaluate, "counters.numbers.update(dict.fromkeys('abcde', 1))")
        for replica.format in (2, 3, 4):
            found.append(replica.call(Parts.evaluate, "counters.numbers.popitem()[0]"))
            if replica.format == restarts_in:
                await replica.restart()
        return [*found, *replica.state.counters.numbers]

    for restarts_in in (None, 2, 3, 4):
        assert await removed(restarts_in) == ["'e'", "'a'", "'d'", "b", "c"]

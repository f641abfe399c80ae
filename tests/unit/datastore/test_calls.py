"""Calls and results between a caller and a leader that run different releases of a datastore."""

import random

import pytest
from msgspec import msgpack

from raftify_ffi import ApplyError, Refused, ResultLost
from support.replicated.datastore_releases import load
from support.replicated.datastores import Pair


def release(parameters="", types="", result="str", body="return repr(sorted(seen.items()))", fields=""):
    desk = f"""
        class Desk(Datastore):
            runs: int = 0
            {fields}

            @command
            def act(self, {parameters}) -> {result}:
                seen = {{name: value for name, value in locals().items() if name != "self"}}
                self.runs += 1
                {body}
    """
    return load(types, desk)


def call(caller, leader, arguments=""):
    """Calls `act` with these arguments, which are evaluated in the caller's release."""
    given, named = eval(f"(lambda *given, **named: (given, named))({arguments})", vars(caller))
    return Pair(leader.Desk).call(caller.Desk.act, *given, **named)


def refusal_of(caller, leader, arguments=""):
    with pytest.raises(Refused) as caught:
        call(caller, leader, arguments)
    assert (caught.value.code, caught.value.committed, caught.value.retryable) == ("raftify.other_release", False, True)
    return caught.value.text


def record(kind, *fields, name="Item"):
    heads = {
        "dataclass": f"@dataclass\nclass {name}",
        "model": f"class {name}(BaseModel)",
        "struct": f"class {name}(Struct, forbid_unknown_fields=True)",
        "tagged": f"class {name}(Struct, tag=True)",
        "array": f"class {name}(Struct, array_like=True, tag=True)",
        "tuple": f"class {name}(NamedTuple)",
        "dict": f"class {name}(TypedDict, total=False)",
    }
    return f"{heads[kind]}:\n" + "".join(f"    {field}\n" for field in fields)


TIME = "2024-02-29T12:00:00+02:00"
KINDS = ["dataclass", "model", "struct", "tagged", "array", "tuple"]


# ---- arguments -------------------------------------------------------------------------------------------------------


def test_arguments_are_matched_by_name_wherever_one_is_inserted():
    old, new = release("a: int, c: int = 3"), release("c: int = 30, b: int = 20, *, a: int")

    assert call(old, new, "1, 2") == "[('a', 1), ('b', 20), ('c', 2)]"
    assert call(old, new, "1") == "[('a', 1), ('b', 20), ('c', 3)]"  # the caller's default is a value like any other
    assert call(new, old, "5, a=1") == call(new, old, "5, 20, a=1") == "[('a', 1), ('c', 5)]"
    assert "Desk.act was not run, because the node's release does not know the argument `b`" in refusal_of(
        new, old, "5, 6, a=1"
    )


def test_a_renamed_argument_never_takes_the_value_of_the_old_one():
    assert "argument `size`" in refusal_of(release("size: int = 1"), release("count: int = 1"), "2")
    assert "argument `size`" in refusal_of(release("size: int"), release("count: int"), "2")
    assert "requires `count`, which the call lacks" in refusal_of(release(), release("count: int"))


@pytest.mark.parametrize(
    ("parameter", "other"),
    [
        ("float = 0", "0.5"),
        ("float = float('nan')", "1.0"),
        ("Decimal = Decimal('1.50')", "Decimal('1.5')"),
        ("frozenset[str] = frozenset('abcdefgh')", "frozenset('a')"),
        ("list[int] = []", "[0]"),
        ("bool | None = None", "False"),
        ("datetime = datetime(2020, 1, 1, tzinfo=timezone.utc)", "datetime.now(timezone.utc)"),
        ("Item = Item(size=2)", "Item(size=3)"),
        ("Any = None", "{}"),
    ],
)
@pytest.mark.parametrize("kind", ["dataclass", "model"])
def test_an_unknown_argument_is_dropped_only_if_it_holds_the_callers_default(parameter, other, kind):
    body = "return repr(sorted(extra) if isinstance(extra, frozenset) else extra)"
    new = release(f"extra: {parameter}", record(kind, "size: float = 1"), body=body)

    assert call(new, release()) == "[]"
    assert "argument `extra`" in refusal_of(new, release(), other)
    assert call(release(), new) == call(new, new)


def test_a_method_may_have_many_arguments():
    def with_arguments(count):
        return release(", ".join(f"a{number}: int = {number}" for number in range(count)))

    for old, new in ((14, 15), (15, 16), (16, 17)):
        assert call(with_arguments(old), with_arguments(new)) == call(with_arguments(new), with_arguments(new))
        assert call(with_arguments(new), with_arguments(old)) == call(with_arguments(old), with_arguments(old))


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(
    ("annotation", "value"),
    [("Item", "{}"), ("Item | None", "{}"), ("dict[int, list[Item]]", "{{7: [{}]}}"), ("tuple[int, Item]", "(7, {})")],
)
def test_a_field_of_a_record_in_an_argument(kind, annotation, value):
    old = release(f"item: {annotation}", record(kind, "name: str"))
    new = release(f"item: {annotation}", record(kind, "name: str", "size: int = 1"))
    plain = value.format("Item(name='a')")

    assert "Item(name='a', size=1)" in call(old, new, plain)
    assert "Item(name='a')" in call(new, old, plain)
    assert ".size`, which the call sets" in refusal_of(new, old, value.format("Item(name='a', size=2)"))


def test_a_large_call_of_another_release_is_measured_and_converted():
    body = "return str(len(items))"
    old = release("items: list[Item]", record("model", "name: str"), body=body)
    new = release("items: list[Item]", record("model", "name: str", "size: int = 1"), body=body)
    items = "[Item(name='a' * 200)] * 2000"

    assert call(new, old, items) == call(old, new, items) == call(new, new, items) == "2000"


def test_a_key_of_a_typed_dict_is_never_dropped():
    old, new = (release("item: Item", record("dict", "name: str", *more)) for more in ((), ["size: int"]))

    assert call(new, old, "{'name': 'a'}") == call(old, new, "{'name': 'a'}") == "[('item', {'name': 'a'})]"
    assert "`item.size`" in refusal_of(new, old, "{'name': 'a', 'size': 0}")


def test_a_models_field_that_is_set_to_its_default_is_not_dropped():
    body = "return repr(changes.model_dump(exclude_unset=True))"
    old = release("changes: Item", record("model", "name: str = ''", "note: str = ''"), body=body)
    new = release("changes: Item", record("model", "name: str = ''", "note: str = ''", "size: int = 0"), body=body)

    assert call(old, new, "Item(name='a')") == call(new, old, "Item(name='a')") == "{'name': 'a'}"
    assert call(new, old, "Item(name='a', note='')") == "{'name': 'a', 'note': ''}"
    assert "`changes.size`" in refusal_of(new, old, "Item(size=0)")


@pytest.mark.parametrize(("kind", "make"), [("dataclass", "field"), ("model", "Field")])
def test_the_leader_runs_a_factory_but_the_callers_value_is_never_dropped(kind, make):
    old = release("item: Item", record(kind, "name: str"))
    new = release("item: Item", record(kind, "name: str", f"id: UUID = {make}(default_factory=uuid4)"))

    assert call(old, new, "Item(name='a')") != call(old, new, "Item(name='a')")
    assert "`item.id`" in refusal_of(new, old, "Item(name='a')")


@pytest.mark.parametrize("kind", ["tuple", "array"])
def test_a_record_that_is_sent_by_position_is_refused_if_its_fields_have_moved(kind):
    before, after = record(kind, "a: int", "c: int = 0"), record(kind, "a: int", "b: int = 0", "c: int = 0")

    old, new = release("item: Item", before), release("item: Item", after)
    assert "in the position of the caller's" in refusal_of(old, new, "Item(1, 2)")
    assert "in the position of the caller's" in refusal_of(new, old, "Item(1, 2)")

    old, new = (release("", types, "Item", "return Item(1, 2)") for types in (before, after))
    assert "in the position of the caller's `return" in refusal_of(old, new)


def test_renumbered_enum_members_are_refused():
    old = release("level: Level", "Level = enum.Enum('Level', 'LOW HIGH')")
    new = release("level: Level", "Level = enum.Enum('Level', 'LOW MEDIUM HIGH')")

    assert "gives the member HIGH in `level` the value 3, and the caller 2" in refusal_of(old, new, "Level.HIGH")


LENIENT_ENUM = """
class Color(enum.Enum):
    RED = "red"

    @classmethod
    def _missing_(cls, value):
        return cls.RED
"""


@pytest.mark.parametrize(
    ("old", "new", "known", "unknown", "reason"),
    [
        ("Literal['a']", "Literal['a', 'b']", "'a'", "'b'", "the value 'b' of `value`"),
        ("list[Literal[1] | str]", "list[Literal[1, 2] | str]", "[1, 'x']", "['x', 2]", "the value 2 of `value[]`"),
        ("dict[Literal['a'], int]", "dict[Literal['a', 'b'], int]", "{'a': 1}", "{'b': 1}", "'b' of `value[key]`"),
        ("Color", "Literal['red', 'blue']", "'red'", "'blue'", "the value 'blue' of `value`"),
        ("list[int]", "list[int | None]", "[1]", "[1, None]", "does not allow None for `value[]`"),
        ("Cat | Dog", "Cat | Dog | Fox", "Dog(1)", "Fox(1)", "the value 'Fox' of `value`"),
    ],
)
def test_only_the_calls_with_a_new_value_are_refused(old, new, known, unknown, reason):
    types = LENIENT_ENUM + "".join(record("tagged", "age: int", name=name) for name in ("Cat", "Dog", "Fox"))
    old, new = release(f"value: {old}", types), release(f"value: {new}", types)

    assert call(new, old, known) == call(old, old, known)
    assert reason in refusal_of(new, old, unknown)


def test_the_leaders_constraints_and_types_decide():
    strict = release("name: Annotated[str, Meta(max_length=3)], size: int = 0")

    for caller, arguments in ((release("name: str"), "'too long'"), (release("name: int"), "5")):
        with pytest.raises(Refused, match=r"at `\$\.name`") as caught:
            call(caller, strict, arguments)
        assert (caught.value.code, caught.value.retryable) == ("raftify.wrong_call", False)


def test_a_call_from_another_language_may_omit_defaults_and_the_note():
    pair = Pair(release("item: Item, times: int = 2", record("model", "name: str", "size: int = 1")).Desk)

    def send(arguments):
        return pair.commit(msgpack.encode(["Desk", 1, "act", arguments]))[0]

    assert msgpack.decode(send({"item": {"name": "a"}})) == "[('item', Item(name='a', size=1)), ('times', 2)]"
    assert "argument `extra`" in send({"item": {"name": "a"}, "extra": 0}).text
    assert isinstance(send({"item": {"name": "a"}, "extra": 0, "$caller": {"defaults": {"extra": [0]}}}), bytes)


def test_a_malformed_call_is_refused_and_runs_nothing():
    types = record("model", "name: str", "kind: Literal['a'] = 'a'") + record("array", "x: int = 0", name="Point")
    pair = Pair(release("item: Item, points: dict[int, Point], last: int", types).Desk)
    junk = [None, 1, "a", b"", [], [[]], {}, {1: 2}, ["Point"], [None, 1, 2], {"__unset__": 1}, msgpack.Ext(5, b"")]
    rng = random.Random(0)

    def pick(depth):
        keys = ["item", "points", "name", "kind", "$caller", "defaults", "positions", "members", "__unset__", 7]
        return (
            {key: pick(depth - 1) for key in rng.sample(keys, 2)} if depth and rng.random() < 0.7 else rng.choice(junk)
        )

    for _ in range(1500):
        (outcome,) = pair.commit(msgpack.encode(["Desk", 1, "act", pick(3)]))
        assert "raftify.wrong_call" in outcome.to_text() or "raftify.other_release" in outcome.to_text()


# ---- results ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", KINDS)
def test_a_result_with_a_new_field_is_read_in_both_directions(kind):
    old = release("", record(kind, "name: str"), "list[Item]", "return [Item(name='a')]")
    new = release("", record(kind, "name: str", "size: int = 1"), "list[Item]", "return [Item(name='a', size=5)]")

    assert call(old, new) == [old.Item(name="a")]
    assert call(new, old) == [new.Item(name="a")]


@pytest.mark.parametrize(
    ("callers", "leaders", "reason"),
    [
        ("kind: Literal['a'] = 'a'", "kind: Literal['a', 'b'] = 'b'", "does not know the value 'b' of `return.kind`"),
        ("size: int = 0", "size: int | None = None", "does not allow None for `return.size`"),
        ("size: int", "pass", "requires `return.size`, which the result lacks"),
        ("size: int = 0", "size: str = 'large'", "cannot decode the result (Expected `int`, got `str`"),
        ("id: UUID = field(default_factory=uuid4)", "pass", "requires `return.id`"),
        ("size: int = 0", "count: int = 5", "expects `return.size`, which may have been renamed to `return.count`"),
    ],
)
def test_a_result_that_the_caller_cannot_read_is_reported_as_committed(callers, leaders, reason):
    caller, leader = (release("", record("dataclass", one), "Item", "return Item()") for one in (callers, leaders))
    pair = Pair(leader.Desk)

    with pytest.raises(ResultLost, match="act was applied") as caught:
        pair.call(caller.Desk.act)

    assert reason in str(caught.value)
    assert (caught.value.committed, caught.value.retryable, pair.state.runs) == (True, False, 1)


def test_a_stored_record_may_have_retired_one_field_and_gained_another():
    caller, leader = (
        release("", record("dataclass", one), "Item", "return Item()", "items: Table[str, Item]")
        for one in ("size: int = 0", "count: int = 5")
    )

    assert call(caller, leader) == caller.Item(size=0)


def test_an_enums_fallback_reads_a_new_value_in_a_result():
    old = release("", LENIENT_ENUM + record("tuple", "color: Color"), "Item", "return Item(Color.RED)")
    new = release("", record("tuple", "color: str", "size: int = 0"), "Item", "return Item('blue')")

    assert call(old, new) == old.Item(old.Color.RED)


def test_a_result_is_not_checked_for_constraints_but_for_its_type():
    loose = release("", record("dataclass", "name: str"), "Item", "return Item('too long')")
    tight_record = record("dataclass", "name: Annotated[str, Meta(max_length=3)]")
    tight = release("", tight_record, "Item", "return Item('too long')")

    assert call(tight, loose) == call(tight, tight) == tight.Item("too long")

    zoned = release(
        "", tight_record, "tuple[Item, datetime]", f"return Item('too long'), datetime.fromisoformat({TIME!r})"
    )
    assert call(zoned, zoned)[1].isoformat() == TIME

    for result, value in (
        ("Item", "Item(5)"),
        ("Annotated[int, Meta(ge=0)]", "'five'"),
        ("bool", "1"),
        ("list[float]", "['1.5']"),
    ):
        wrong = release("", tight_record, result, f"return {value}")
        with pytest.raises(ApplyError, match="does not match its return annotation"):
            call(wrong, wrong)


async def test_a_result_has_the_recorded_default_of_an_old_row_and_not_the_callers():
    def with_fields(*fields):
        body = "return self.items.setdefault('key', Item('ann'))"
        return release("", record("dataclass", "name: str", *fields), "Item", body, "items: Table[str, Item]")

    first, second, third = with_fields(), with_fields("nick: str = 'a'"), with_fields("nick: str = 'b'")
    pair = Pair(first.Desk)
    pair.call(first.Desk.act)
    await pair.restart(second.Desk)

    assert pair.call(third.Desk.act) == third.Item("ann", "a")

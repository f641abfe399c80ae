"""What a `Replicated` class says of itself when it is defined, and how it behaves without a cluster."""

import dataclasses
import datetime
import decimal
import enum
import typing
import uuid
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable
from typing import Any, ClassVar

import msgspec
import pytest

from raftify_ffi import InvalidArgument, InvalidConfig, Raft, Refused, Replicated, Timed, command, query
from raftify_ffi._classes.definition.hashes import hash_of
from raftify_ffi._classes.definition.replicated import interface_of
from raftify_ffi._context.random import EntryRandom
from raftify_ffi._values.codec.result_encoder import ResultEncoder
from raftify_ffi._values.codec.value_codec import Codec
from raftify_ffi._values.types.annotations import analyze_type


class Colour(enum.Enum):
    RED = "red"
    BLUE = "blue"


@dataclasses.dataclass(frozen=True)
class Money:
    amount: decimal.Decimal
    currency: str = "EUR"


@dataclasses.dataclass
class Tree:
    name: str
    below: list[Tree]


T = typing.TypeVar("T")


@dataclasses.dataclass(frozen=True)
class Pair(typing.Generic[T]):
    one: T
    other: T


class Journal(Replicated, typing.Generic[T]):
    entries: list[T]


class Sparse(msgspec.Struct, omit_defaults=True):
    count: int = 5


class Early(Replicated):
    late: Late

    def __init__(self) -> None:
        self.late = Late("a")

    @command
    def rename(self, name: str) -> Late:
        self.late = Late(name)
        return self.late


@dataclasses.dataclass
class Late:
    name: str


class Accounts(Replicated):
    CURRENCY: ClassVar[str] = "EUR"
    balance: dict[str, int]

    def __init__(self, start: int = 0) -> None:
        self.balance = {"ann": start}

    @command
    def deposit(self, who: str, amount: int) -> int:
        self.balance[who] = self.balance.get(who, 0) + amount
        return self.balance[who]

    @command
    def move(self, one: str, other: str, amount: int) -> int:
        if self.balance.get(one, 0) < amount:
            raise Refused("not enough money", code="poor", data={"has": self.balance.get(one, 0)})
        self.deposit(one, -amount)
        return self.deposit(other, amount)

    @command
    def place(self) -> tuple[int, float, float]:
        return self.raft.index, self.raft.now, self.raft.random.random()

    @query
    def total(self) -> int:
        return sum(self.balance.values())


def test_without_a_cluster_its_methods_are_ordinary_ones() -> None:
    accounts = Accounts(5)
    assert accounts.move("ann", "bob", 3) == 3
    assert accounts.total() == 5
    with pytest.raises(Refused, match="not enough money") as caught:
        accounts.move("ann", "bob", 3)
    assert (caught.value.code, caught.value.data) == ("poor", {"has": 2})
    index, now, drawn = accounts.place()
    later = accounts.place()
    assert later[0] == index + 1 and later[1] >= now and later[2] != drawn


def defined(annotation: Any) -> type[Replicated]:
    """A class with a field of that type."""
    return type("Odd", (Replicated,), {"__annotations__": {"field": annotation}})


@pytest.mark.parametrize(
    ("annotation", "said"),
    [
        (Any, "Any"),
        (list, r"Any is not supported, nor is a list .* write list\[int\]"),
        (object, "Any is not supported"),
        (Counter[str], "Counter .* Use a dict, and count"),
        (defaultdict[str, int], "defaultdict .* Use a dict, with `setdefault`"),
        (OrderedDict[str, int], "OrderedDict .* Use a dict"),
        (deque[int], "deque .* Use a list"),
        (dict[str, deque[int]], "deque"),
        (bytearray, "ByteArray"),
        (complex, "complex"),
        (Callable[[], None], "Callable|custom|generic|Custom"),
        (str | bytes, r"str \| bytes"),
        (str | datetime.datetime, "str-like"),
        (list[int] | set[int], "array-like"),
        (Money | Late, "dataclass"),
        (Tree, "Tree is recursive, .* store the objects in one dict"),
        (dict[Money, int], "dict keys must be scalars, .* make the key's class a NamedTuple"),
        (Journal[int], r"Journal is generic; .* `class Numbers\(Journal\[int\]\)`"),
        (dict[str, Journal[int]], "Journal is generic"),
        (typing.Final, "for a constant, write `field: ClassVar"),
        (typing.Final[int], "for a constant, write `field: ClassVar"),
        (Sparse, "Sparse has omit_defaults=True"),
    ],
)
def test_a_type_that_would_not_come_back_as_it_was_is_refused(annotation: Any, said: str) -> None:
    with pytest.raises(TypeError, match=f"Odd.field: .*({said})"):
        defined(annotation)


@pytest.mark.parametrize(
    ("annotation", "value", "text"),
    [
        (int | None, 2**64 - 1, "None | int"),
        (float, 0.1, "float"),
        (dict[int, list[bytes]], {5: [b"\xff"]}, "dict[int, list[bytes]]"),
        (
            dict[tuple[int, str], Money],
            {(1, "a"): Money(decimal.Decimal("1.50"))},
            "dict[tuple[int, str], {amount: Decimal, currency: str}]",
        ),
        (Pair[Pair[int]], Pair(Pair(1, 2), Pair(3, 4)), "{one: {one: int, other: int}, other: {one: int, other: int}}"),
        (set[uuid.UUID], {uuid.UUID(int=5)}, "set[UUID]"),
        (Colour, Colour.RED, '"blue" | "red"'),
        (typing.Literal["b", "a"], "a", '"a" | "b"'),
        (datetime.timedelta, datetime.timedelta(days=-3, microseconds=1), "timedelta"),
        (datetime.datetime, datetime.datetime(2024, 2, 29, 1, 2, 3, 4, tzinfo=datetime.UTC), "datetime"),
        (typing.Annotated[int, msgspec.Meta(ge=0)], 5, "int(ge=0)"),
        (typing.Annotated[list[int], msgspec.Meta(title="Numbers")], [5], "list[int]"),
        (
            dict[typing.Annotated[str, msgspec.Meta(pattern="^a", max_length=3)], int],
            {"a": 1},
            'dict[str(pattern="^a", max_length=3), int]',
        ),
        (tuple[int, ...], (1, 2), "tuple[int, ...]"),
        (frozenset[str], frozenset("ab"), "frozenset[str]"),
    ],
)
def test_a_type_that_is_taken_comes_back_and_has_the_same_name_everywhere(
    annotation: Any, value: Any, text: str
) -> None:
    field = interface_of(defined(annotation)).fields["field"]
    back = field.codec.read(msgspec.msgpack.encode(value))
    assert back == value and type(back) is type(value)
    assert field.kind.text == text


def test_methods_that_others_could_not_call_are_refused() -> None:
    with pytest.raises(TypeError, match=r"Slow.wait must not be async, .* make it a regular method"):

        class Slow(Replicated):
            @command
            async def wait(self) -> None: ...

    with pytest.raises(TypeError, match=r"Loose.add: \*amounts.* arguments are sent by name"):

        class Loose(Replicated):
            @command
            def add(self, *amounts: int) -> None: ...

    with pytest.raises(TypeError, match=r"Plain.add: amount needs a type annotation"):

        class Plain(Replicated):
            @command
            def add(self, amount) -> None: ...  # type: ignore[no-untyped-def]

    with pytest.raises(
        TypeError, match=r"Absent.add: amount.* the default value does not match the annotation: Expected `int`"
    ):

        class Absent(Replicated):
            @command
            def add(self, amount: int = None) -> None: ...  # type: ignore[assignment]  # noqa: RUF013

    with pytest.raises(TypeError, match=r"Silent.add: .* write `-> None`"):

        class Silent(Replicated):
            @command
            def add(self, amount: int): ...  # type: ignore[no-untyped-def]

    with pytest.raises(TypeError, match=r"Both.total is both a field and a query"):

        class Both(Replicated):
            total: int

            @query
            def total(self) -> int: ...  # type: ignore[no-redef]

    with pytest.raises(TypeError, match=r"Twice.b: another command already uses the name 'a'"):

        class Twice(Replicated):
            @command
            def a(self) -> None: ...

            @command(name="a")
            def b(self) -> None: ...


@dataclasses.dataclass(frozen=True)
class Box:
    colours: frozenset[Colour]
    size: float = 1.0


def test_a_result_is_the_same_bytes_whatever_the_order_of_its_sets() -> None:
    boxes = {Box(frozenset([Colour.RED, Colour.BLUE]), 2), Box(frozenset()), Box(frozenset([Colour.RED]))}
    for annotation, value, encoded in (
        (set[str], {"b", "a", "c"}, ["a", "b", "c"]),
        (set[int | str | None], {None, 1, "a"}, [1, "a", None]),
        (dict[frozenset[int], set[Colour]], {frozenset([9, 8]): {Colour.RED, Colour.BLUE}}, {(8, 9): ["red", "blue"]}),
        (set[frozenset[int]], {frozenset([3]), frozenset([1, 2]), frozenset([0, 5])}, [[3], [0, 5], [1, 2]]),
        (
            set[Box],
            boxes,
            [
                {"colours": [], "size": 1.0},
                {"colours": ["red"], "size": 1.0},
                {"colours": ["red", "blue"], "size": 2.0},
            ],
        ),
        (float, 5, 5.0),
        (int, True, 1),
        (int | bool, True, True),
        (dict[str, float], {"b": 1, "a": 0.5}, {"b": 1.0, "a": 0.5}),
        (int, 2**64, "18446744073709551616"),
        (dict[int, list[int]], {-(2**70): [5, 10**20]}, {"-1180591620717411303424": [5, "100000000000000000000"]}),
        (set[int], {10**20, 5}, [5, "100000000000000000000"]),
    ):
        data = ResultEncoder(analyze_type(annotation)).encode(value)
        assert data == msgspec.msgpack.encode(encoded), annotation
        assert Codec(analyze_type(annotation)).read(data) == value
    for annotation, value in ((list[str], {"a"}), (dict[str, list[str]], {"a": {"b"}}), (list[list[int]], [[1], {2}])):
        with pytest.raises(TypeError, match="order of a set differs between nodes"):
            ResultEncoder(analyze_type(annotation)).encode(value)


def test_one_name_is_the_librarys_and_all_others_are_free() -> None:
    with pytest.raises(TypeError, match=r"Ours\.raft is reserved"):

        class Ours(Replicated):
            raft: int  # type: ignore[assignment]

    with pytest.raises(TypeError, match=r"Mine\.raft is reserved"):

        class Mine(Replicated):
            @command
            def raft(self) -> None: ...  # type: ignore[override]

    class Free(Replicated):
        version: int
        now: float

        def __init__(self) -> None:
            self.version, self.now = 1, 0.5

        @command
        def apply(self, timeout: int, method: str, name: str = "a") -> None: ...

        @command
        def snapshot(self) -> None: ...

        @query
        def call(self) -> int:
            return self.version

    assert Raft.build(1, "127.0.0.1:1", Free()).store.version == 1


def test_a_command_has_its_moment_and_cannot_tell_whether_it_is_replayed() -> None:
    assert [name for name in dir(Accounts().raft) if not name.startswith("_")] == ["index", "now", "random", "version"]


def test_a_state_that_is_not_what_the_class_declares_is_refused_at_build() -> None:
    class Undeclared(Replicated):
        def __init__(self) -> None:
            self.cache = 5

    class Unset(Replicated):
        count: int

    class Counting(Replicated):
        votes: dict[str, int]

        def __init__(self) -> None:
            self.votes = Counter()

    class Wrong(Replicated):
        count: int

        def __init__(self) -> None:
            self.count = 5.0  # type: ignore[assignment]

    class Deep(Replicated):
        votes: dict[str, list[dict[str, int]]]

        def __init__(self) -> None:
            self.votes = {"a": [{}, Counter()]}

    class Shared(Replicated):
        votes: dict[str, int] = {}  # noqa: RUF012

    class Ringing(Timed):
        def __init__(self) -> None:
            pass

    @dataclasses.dataclass(slots=True)
    class Slots(Replicated):
        count: int = 0

    for cls, said in (
        (Undeclared, "Undeclared.cache is set but not declared"),
        (Unset, "Unset.count is declared but has no value"),
        (Counting, "Counting.votes holds Counter, which would be restored as a different type"),
        (Deep, "Deep.votes holds Counter, which would be restored as a different type"),
        (Slots, "Slots uses __slots__ or slots=True"),
        (
            Ringing,
            r"alarms is declared .*; Timed sets it, so call super\(\).__init__\(\) at the start of Ringing.__init__",
        ),
        (
            Shared,
            "Shared.votes is declared but has only a class-level value, which all instances share; .* @dataclass; .* ClassVar",
        ),
        (Wrong, "Wrong.count holds a value that is not a valid int: Expected `int`, got `float`"),
    ):
        with pytest.raises(InvalidConfig, match=said):
            Raft.build(1, "127.0.0.1:1", cls())
    with pytest.raises(InvalidConfig, match="is a class; pass an instance"):
        Raft.build(1, "127.0.0.1:1", Accounts)


def test_a_class_inherits_commands_and_has_a_name_of_its_own() -> None:
    class Savings(Accounts, name="Savings of 2020"):
        rate: float

        def __init__(self) -> None:
            super().__init__()
            self.rate = 0.5

        @command(name="set rate")
        def set(self, *, rate: float = 1.0) -> float:
            self.rate, before = rate, self.rate
            return before

    told = interface_of(Savings).described()
    assert told == {
        "class": "Savings of 2020",
        "version": 1,
        "fields": {"balance": "dict[str, int]", "rate": "float"},
        "commands": {
            "deposit": "(amount: int, who: str) -> int",
            "move": "(amount: int, one: str, other: str) -> int",
            "place": "() -> tuple[int, float, float]",
            "set rate": "(rate: float) -> float",
        },
    }
    assert Savings.deposit.owner is Savings and Accounts.deposit.owner is Accounts
    assert Savings().set(rate=2.0) == 0.5


def test_a_method_may_be_renamed_and_its_command_keeps_its_name_in_the_log() -> None:
    class Before(Replicated, name="Count"):
        @command
        def add(self, amount: int) -> int:
            return amount

    class After(Replicated, name="Count"):
        @command(name="add")
        def more(self, amount: int) -> int:
            return amount

    assert interface_of(After).described() == interface_of(Before).described()
    assert hash_of(interface_of(After)) == hash_of(interface_of(Before))


def test_a_dataclass_and_a_command_made_of_a_function_will_do() -> None:
    def add(self: Any, amount: int) -> int:
        self.value += amount
        return int(self.value)

    @dataclasses.dataclass
    class Count(Replicated):
        value: int = 3
        more = command(add)

    assert Count(4).more(5) == 9
    assert list(interface_of(Count).commands) == ["more"]
    assert Raft.build(1, "127.0.0.1:1", Count()).store == Count()


def test_types_may_be_defined_after_the_class_that_names_them() -> None:
    assert interface_of(Early).fields["late"].kind.text == "{name: str}"
    assert Early().rename("b") == Late("b")


def test_what_a_command_draws_is_the_same_in_every_release() -> None:
    drawn = EntryRandom(b"seed")
    letters = list("abcdef")
    drawn.shuffle(letters)
    assert drawn.randbytes(3).hex() == "5d49b5"
    assert drawn.random() == 0.6253519299062841
    assert (drawn.randrange(10), drawn.randrange(-5, 10**30)) == (5, 373643313298170470378248254520)
    assert (drawn.choice("abc"), "".join(letters)) == ("c", "fbaedc")
    assert str(drawn.uuid4()) == "8572e4f9-aece-4933-bf84-1f286eb62fca"
    assert (drawn.randint(1, 6), drawn.sample(range(10), 4), drawn.randbytes(70).hex()[-6:]) == (
        3,
        [8, 2, 7, 6],
        "ce0d45",
    )


def test_draws_are_even_and_within_their_bounds() -> None:
    drawn = EntryRandom(b"")
    counts = Counter(drawn.randrange(3, 8) for _ in range(5000))
    assert sorted(counts) == [3, 4, 5, 6, 7]
    assert all(800 < count < 1200 for count in counts.values())
    assert all(0 <= drawn.random() < 1 for _ in range(1000))
    assert {drawn.randint(1, 3) for _ in range(100)} == {1, 2, 3}
    assert sorted(drawn.sample("abcde", 5)) == list("abcde")
    assert len(drawn.randbytes(10_000_000)) == 10_000_000
    for call, said in (
        (lambda: drawn.randrange(5, 5), r"empty range\(5,"),
        (lambda: drawn.sample("ab", 3), "k must be from 0 to 2, the number of options, but is 3"),
        (lambda: drawn.randbytes(-1), "n must not be negative, but is -1"),
    ):
        with pytest.raises(ValueError, match=said):
            call()


def test_arguments_may_follow_defaults_if_they_have_names() -> None:
    class Count(Replicated):
        @command
        def add(self, amount: int = 1, *, who: str) -> str:
            return who * amount

    assert Count().add(who="a") == "a"
    signature = interface_of(Count).commands["add"]
    assert signature.run(Count(), signature.write((2,), {"who": "a"})) == b"\xa2aa"
    assert msgspec.msgpack.decode(signature.write((), {"who": "a"})) == {"amount": 1, "who": "a"}


def test_a_type_that_is_there_for_the_type_checker_alone_is_named() -> None:
    class Checked(Replicated):
        money: Money2  # type: ignore[name-defined]  # noqa: F821

    with pytest.raises(TypeError, match=r"Checked uses Money2 in an annotation, .* outside of `if TYPE_CHECKING:`"):
        Raft.build(1, "127.0.0.1:1", Checked())


def test_a_refusal_keeps_code_and_data_as_json_has_them() -> None:
    assert Refused("no", data={1: (2, 3)}).data == {"1": [2, 3]}
    assert Refused("no", data={"b": {"c", "a", "d"}}).data == {"b": ["a", "c", "d"]}
    assert str(Refused(5)) == "5"  # type: ignore[arg-type]
    with pytest.raises(TypeError):
        Refused("no", data=object())
    with pytest.raises(TypeError, match="code must be a string"):
        Refused("no", code=404)  # type: ignore[arg-type]
    with pytest.raises(ValueError, match="must be at most 3000 characters"):
        Refused("no", data="a" * 3000)


def test_what_call_is_given_is_a_method_of_the_class() -> None:
    with pytest.raises(TypeError, match="must be applied directly to a method"):
        command(5)  # type: ignore[call-overload]
    for name in ("", "locks.acquire"):
        with pytest.raises(TypeError, match="name must be a non-empty string without dots"):
            command(name=name)
    with pytest.raises(TypeError, match=r"`await raft.call\(Accounts.deposit, …\)`, .* `self.deposit\(…\)`"):
        Accounts.deposit("ann", 5)  # type: ignore[operator]
    assert issubclass(InvalidArgument, ValueError)

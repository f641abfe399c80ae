"""The comparison of two releases names each unmarked difference and what to write, and nothing else."""

from typing import Any

import pytest

from raftify_ffi._checks.releases.comparison import Comparison
from raftify_ffi._checks.releases.hashing.code_hashes import Body, Fingerprint
from raftify_ffi._checks.releases.hashing.fingerprint import fingerprint_of
from raftify_ffi._checks.releases.policy import Policy
from raftify_ffi._checks.releases.release import Release, release_of
from raftify_ffi._classes.definition.hashes import hash_of
from raftify_ffi._classes.definition.replicated import versions_of
from support.replicated.releases import Load
from support.replicated.releases import load as load

PROGRAM = """
class State(str, Enum):
    HELD = "held"
    title = "title"
    #member
class Seat(NamedTuple):
    row: int
@dataclass(frozen=True)
class Rate:
    cents: int
@dataclass
class Booking:
    state: State = State.HELD
    pay: Literal["cash", "a, b | c"] = "cash"
    stay: timedelta = timedelta(days=1)
    rate: Rate = Rate(5)
    tags: list[str] = field(default_factory=lambda: ["new"])
    #field
class Trial(Replicated):
    ends: date = date(2030, 1, 1)
    @command
    def begin(self) -> None: ...
#class
class Hotel(Timed, version=1):
    bookings: dict[int, Booking]
    seats: set[Seat]
    trials: dict[str, Trial]
    owner = UUID(int=1)
    #root
    @command
    def book(self, row: int, guest: str = "ann") -> str:
        self.bookings[row] = Booking()
        self.seats.add(Seat(row))
        del (row, guest)
        return f"{self.owner!s:>40}".title()
    def on_alarm(self, name):
        self.seats.clear()
"""
SECOND = {"version=1": "version=2"}
MEMBER = {"#member": 'CANCELLED = "cancelled"'}
MARKED_MEMBER = SECOND | MEMBER | {"class State": '@Since(2).members("CANCELLED")\nclass State'}
NOTE = SECOND | {"#field": 'note: Annotated[str, Since(2)] = ""'}
BOOK = "`Hotel.book` has changed; write `@command(changed=2)`"
MIGRATE = "keep the old class, and write `class Hotel(…, version=2, before=…)`"


def compare(old: Release, new: Release, active: int) -> Comparison:
    return Comparison(Policy(new, refuses=True).pair(old), active)


def release(module: Any) -> Release:
    return release_of(versions_of(module.Hotel), fingerprint_of(versions_of(module.Hotel)))


def problems(old: Any, new: Any, active: int = 1) -> list[str]:
    return [str(one) for one in compare(release(old), release(new), active).problems()]


@pytest.mark.parametrize(
    ("edit", "first"),
    [
        (MEMBER, '`Booking.state`: `CANCELLED` was added; write `@Since(2).members("CANCELLED")` above `class State`'),
        (
            {'["cash"': '["card", "cash"'},
            '`Booking.pay`: `"card"` was added; write `Annotated[Literal[…], Since(2).val',
        ),
        (
            {"#field": "rates: tuple[Rate, ...] = ()"},
            "`Booking.rates` was added; write `rates: Annotated[tuple[Rate, .",
        ),
        (SECOND | {"#root": "total: int = 0"}, "`Hotel.total` was added; write `total: Annotated[int, Since(2)] = …`"),
        ({"row: int\n": "row: int\n    floor: int = 0\n"}, f"`Seat.floor` was added; {MIGRATE}"),
        ({"stay:": "length:"}, f"`Booking.stay` was removed; {MIGRATE}"),
        ({"cents: int": "cents: int | None"}, f"`Rate.cents` was int, and is now None | int; {MIGRATE}"),
        (
            {'"ann"': '"ann", late: bool = False'},
            "`Hotel.book(late)` was added; write `late: Annotated[bool, Since(2)]",
        ),
        ({"#root": "@command\n    def close(self) -> None: ..."}, "the command `Hotel.close` was added; write `@comm"),
        (SECOND, "`Hotel` does not support the active version 1"),
        ({"days=1": "days=2"}, BOOK),
        ({"Rate(5)": "Rate(6)"}, BOOK),
        ({'["new"]': "[]"}, BOOK),
        ({"int=1": "int=2"}, BOOK),
        (NOTE | {"Booking()": "Booking(note=guest)"}, BOOK),
        ({"2030": "2031"}, "`Trial.begin` has changed"),
        ({"clear()": "pop()"}, "`Hotel.on_alarm` has changed; write `@command(changed=2)`"),
    ],
)
def test_an_unmarked_edit_is_named_with_what_to_write(load: Load, edit: dict[str, str], first: str) -> None:
    assert problems(load(PROGRAM), load(PROGRAM, edit))[0].startswith(first)


@pytest.mark.parametrize(
    "edit",
    [
        {"del (row, guest)": "del row, guest  # unused", '"new"': "\n'new',\n", "Booking": "Stay"},
        {'row: int, guest: str = "ann"': 'guest: str = "bob", row: int = 1'},
        MARKED_MEMBER,
        NOTE,
        SECOND | {"cents: int": "cents: int\n    stay: Annotated[int, Since(2)] = 0"},
        SECOND | {"clear()": "pop()", "def on_alarm": "@command(changed=2)\n    def on_alarm"},
        SECOND
        | {
            "#class": "class Cart(Replicated):\n    size: int = 0\n    def add(self): self.size += 1",
            "#root": "carts: Annotated[dict[str, Cart], Since(2)]",
        },
    ],
)
def test_a_marked_or_harmless_edit_can_be_deployed_and_rolled_back(load: Load, edit: dict[str, str]) -> None:
    old = load(PROGRAM)
    new = load(PROGRAM, edit)
    assert problems(old, new) == problems(new, old) == []


@pytest.mark.parametrize("use", ["State(guest)", "list(State)[-1]"])
def test_a_new_member_changes_a_command_that_uses_the_whole_enum(load: Load, use: str) -> None:
    edit = {"Booking()": f"Booking({use})"}
    assert problems(load(PROGRAM, edit), load(PROGRAM, edit, MARKED_MEMBER))[0].startswith(BOOK)


def test_markers_of_the_active_version_excuse_nothing(load: Load) -> None:
    marked = NOTE | {"@command\n    def book": "@command(changed=2)\n    def book"}
    old = load(PROGRAM, marked)
    assert "changed=(2, 3)" in problems(old, load(PROGRAM, marked, {'] = ""': '] = "none"'}), 2)[0]
    hook = load(PROGRAM, marked, {"#root": "@on_activation(2)\n    def fill(self): ..."})
    assert "version 2 is already active" in problems(old, hook, 2)[0]
    assert problems(old, load(PROGRAM, SECOND, {"#field": 'note: str = ""'}), 2) == []


def test_neither_a_new_python_nor_a_new_library_release_is_a_change(load: Load) -> None:
    new = release(load(PROGRAM))
    assert new.code.id == "862a9369ec0f"
    recorded_by_0_5_0 = {
        "Hotel.book": "5f4ceb46d17d",
        "Hotel.pass_time": "e551f1d7d514",
        "Trial.begin": "4824a37f89c6",
        "the default of trials.ends": "e3b0c44298fc",
    }
    old = Fingerprint("another Python", [(1, 1, {name: Body(text, "") for name, text in recorded_by_0_5_0.items()})])
    assert not compare(Release(old), new, 1).of_code

    with_default = Fingerprint("another Python", [(1, 1, {"the default of trials.ends": Body("another value")})])
    assert compare(Release(with_default), new, 1).of_code


BELL = """
class Bell(Timed, version=2):
    rung: int = 0
    def _own_alarms(self): return None
    @command(changed=2)
    def on_alarm(self, name: str) -> None: self.rung += 1
"""


def test_a_marked_on_alarm_has_the_hashes_of_release_0_9_0(load: Load) -> None:
    versions = versions_of(load(BELL).Bell)
    assert hash_of(versions[2])[:8].hex() == "9e629aaaf9d60fbc"
    code = fingerprint_of(versions)
    assert (code.id, code.bodies(2)["Bell.pass_time"].bytecode) == ("1a93c14bb320", "d79d7b2a100e")


def test_a_migration_is_removed_together_with_the_older_markers(load: Load) -> None:
    first = "class Hotel(Replicated):\n    cents: int = 0\n    @command\n    def pay(self) -> None: self.cents += 1\n"
    second = first.replace("Replicated", "Replicated, version=2") + "    tax: Annotated[int, Since(2)] = 0\n"
    upgrade = "    def upgrade(self, old): self.cents = 100 * old.cents"
    old = load(first + second + upgrade, {"version=2": "version=2, before=Hotel"})
    assert problems(old, load(second), 2) == [
        "`before=` was removed, but `Hotel` still supports version 1; also remove all markers up to version 2"
    ]
    assert problems(old, load(second, {"Annotated[int, Since(2)]": "int"}), 2) == []


INDIRECT = """
import functools, re
from fractions import Fraction
class Fees:
    flat = 101
    node = str(uuid4())
    def rate(self): return 102
    def unused(self): return 201
class Tax:
    def due(self): return 103
class Size(Enum):
    SMALL = 1
    #member
    def price(self): return 104
    @classmethod
    def usual(cls): return cls.SMALL
@dataclass(frozen=True)
class Plan:
    days: list[int]
    nights: int = 105
@dataclass
class Stay:
    nights: int = 106
    grace: timedelta = field(default_factory=functools.partial(timedelta, 107))
    @classmethod
    def usual(cls): return cls()
@dataclass
class Guest:
    age: int
    def __post_init__(self): assert self.age < 108
@dataclass
class Pet:
    age: int
    def __post_init__(self): assert self.age < 202
def tip(cents=109): return cents
def discount(cents): return cents
fees = Fees()
usual_discount = functools.partial(discount, 110)
class Hotel(Replicated, version=1):
    text: str = ""
    tax = Tax()
    LIMITS = (re.compile("111"), Fraction(1, 112), range(113), Plan([114], 1))
    EXTRAS = {"tip": tip}
    @command
    def book(self, guest: Guest) -> None:
        self.text = str([fees.flat, fees.rate(), self.tax.due(), Size.usual().price(), Plan.nights, Stay.usual()])
        self.text += str([fees.node, usual_discount(), self.LIMITS, self.EXTRAS["tip"]()])
"""


@pytest.mark.parametrize("number", range(101, 115))
def test_a_change_is_noticed_through_helper_classes_and_constants(load: Load, number: int) -> None:
    assert problems(load(INDIRECT), load(INDIRECT, {str(number): "7"}))[0].startswith(BOOK)


def test_what_a_command_does_not_use_of_its_helpers_may_change(load: Load) -> None:
    pet = {"guest: Guest": "guest: Guest, pet: Annotated[Pet | None, Since(2)] = None"}
    old = load(INDIRECT)
    assert problems(old, load(INDIRECT, SECOND, pet, {"201": "7", "202": "7", "#member": "LARGE = 2"})) == []
    assert release(old).code.id == "cb070ea21917"  # on every Python, and in every later release

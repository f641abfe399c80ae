"""`rehearse` names exactly the methods whose calls fail between the deployment of a migration and its activation."""

from typing import Any

import pytest
from msgspec import DecodeError

from raftify_ffi import InvalidArgument, Refused
from raftify_ffi._checks.releases.migrated_calls import failing_calls
from raftify_ffi._replicated.definition.replicated import versions_of
from raftify_ffi._replicated.versions.results import result_reader
from support.replicated.releases import Load
from support.replicated.releases import load as load
from support.replicated.replica import Replica

PROGRAM = """
from decimal import Decimal
from pydantic import BaseModel
from raftify_ffi import Json
@dataclass
class Ticket:
    title: str
@dataclass
class Copy:
    title: str
@dataclass
class Renamed:
    subject: str
@dataclass
class Longer:
    title: str
    owner: str
@dataclass
class WithDefault:
    title: str
    owner: str = ""
@dataclass
class Nullable:
    title: str | None
class Model(BaseModel):
    title: str
class Row(NamedTuple):
    title: str
class Colour(Enum):
    RED = "red"
class Old(Replicated, name="Desk"):
    size: int = 0
    @command
    def add(self, OLD_PARAMETERS) -> OLD_TYPE:
        return RESULT
class Desk(Replicated, version=2, before=Old):
    size: int = 0
    @command
    def add(self, NEW_PARAMETERS) -> NEW_TYPE: ...  #comment
"""
DEFAULTS = {"OLD_PARAMETERS": "", "NEW_PARAMETERS": "", "OLD_TYPE": "None", "NEW_TYPE": "None", "RESULT": "None"}


def reported(cls: Any) -> list[str]:
    return list(failing_calls(versions_of(cls))[1])


def call_works(module: Any, arguments: str) -> bool:
    """Calls the new class's method as a node does on which the old class is active."""
    replica = Replica(module.Old)
    interface = replica.machine.interface
    active = interface.commands["add"]
    positional, named = eval(f"(lambda *args, **named: (args, named))({arguments})", vars(module))
    try:
        read = result_reader(module.Desk.add, active, 1)
        read(replica.apply(interface.beginning("add") + active.write(positional, named)))
    except DecodeError, InvalidArgument, Refused:
        return False
    return True


@pytest.mark.parametrize(
    ("old", "new", "arguments", "works"),
    [
        ("one: Ticket", "one: Renamed", "Renamed('a')", False),
        ("one: Ticket", "one: Longer", "Longer('a', 'b')", False),
        ("one: Longer", "one: Ticket", "Ticket('a')", False),
        ("one: Ticket", "one: Row", "Row('a')", False),
        ("one: list[Ticket]", "one: list[Renamed]", "[Renamed('a')]", False),
        ("one: dict[str, Ticket] | None", "one: dict[str, Renamed] | None", "{'a': Renamed('a')}", False),
        ("one: Ticket", "one: Model", "Model(title='a')", False),
        ("one: int", "one: str", "'1'", False),
        ("one: str", "one: list[str]", "['a']", False),
        ("one: Literal['RED']", "one: Colour", "Colour.RED", False),
        ("one: tuple[int, int]", "one: tuple[int, int, int]", "(1, 2, 3)", False),
        ("one: int", "one: int, other: int", "1, 2", False),
        ("one: int, other: int", "one: int", "1", False),
        ("*, one: int", "*, other: int", "other=1", False),
        ("one: Ticket", "one: Copy", "Copy('a')", True),
        ("one: Ticket", "one: WithDefault", "WithDefault('a')", True),
        ("one: WithDefault", "one: Ticket", "Ticket('a')", True),
        ("one: Ticket", "one: Nullable", "Nullable('a')", True),
        ("one: Ticket, other: Model", "one: Model, other: Model", "Model(title='a'), Model(title='b')", True),
        ("one: Model", "one: Ticket", "Ticket('a')", True),
        ("one: Json", "one: dict[str, int]", "{'a': 1}", True),
        ("one: int", "one: float", "1", True),
        ("one: Decimal", "one: int", "1", True),
        ("one: str", "one: UUID", "UUID(int=1)", True),
        ("one: str", "one: Colour", "Colour.RED", True),
        ("one: Literal[1]", "one: Literal[1, 2]", "1", True),
        ("one: list[int]", "one: tuple[int, ...]", "(1,)", True),
        ("one: int", "one: int, other: int = 0", "1", True),
        ("one: int, other: int = 0", "one: int", "1", True),
        ("one: int", "other: int", "1", True),
        ("one: int, other: str", "other: str, one: int", "other='a', one=1", True),
    ],
)
def test_changed_arguments(load: Load, old: str, new: str, arguments: str, works: bool) -> None:
    module = load(PROGRAM, DEFAULTS | {"OLD_PARAMETERS": old, "NEW_PARAMETERS": new})
    assert call_works(module, arguments) == works
    assert reported(module.Desk) == ([] if works else ["Desk.add"])


@pytest.mark.parametrize(
    ("old", "new", "result", "works"),
    [
        ("Ticket", "Renamed", "Ticket('a')", False),
        ("Ticket", "Longer", "Ticket('a')", False),
        ("list[Ticket]", "list[Longer]", "[Ticket('a')]", False),
        ("Ticket | None", "Renamed | None", "None", False),
        ("Ticket", "str", "Ticket('a')", False),
        ("Ticket", "Copy", "Ticket('a')", True),
        ("Ticket", "WithDefault", "Ticket('a')", True),
        ("Ticket", "Nullable", "Ticket('a')", True),
        ("Nullable", "Ticket", "Nullable('a')", True),
        ("Longer", "Ticket", "Longer('a', 'b')", True),
        ("Ticket", "Model", "Ticket('a')", True),
        ("None", "int", "None", True),
    ],
)
def test_changed_results(load: Load, old: str, new: str, result: str, works: bool) -> None:
    module = load(PROGRAM, DEFAULTS | {"OLD_TYPE": old, "NEW_TYPE": new, "RESULT": result})
    assert call_works(module, "") == works
    assert reported(module.Desk) == ([] if works else ["Desk.add"])


RENAMED = DEFAULTS | {"OLD_TYPE": "Ticket", "NEW_TYPE": "Renamed"}


def test_the_queries_of_the_class_and_of_its_parts_are_checked(load: Load) -> None:
    assert reported(load(PROGRAM, RENAMED, {"@command": "@query"}).Desk) == ["Desk.add"]

    offices = """
class OldOffice(Replicated, name="Office"):
    desks: dict[str, Old]
class Office(Replicated, version=2, before=OldOffice):
    desks: dict[str, Desk]
"""
    module = load(PROGRAM + offices, RENAMED, {", version=2, before=Old)": ")", "@command": "@query"})
    assert reported(module.Office) == ["Desk.add"]


@pytest.mark.parametrize(
    "edit",
    [{"#comment": "# raftify: ignore[migration]"}, {"def add(self, ) -> Renamed": "def create(self) -> Renamed"}],
)
def test_a_comment_or_a_new_name_is_a_way_out(load: Load, edit: dict[str, str]) -> None:
    assert reported(load(PROGRAM, RENAMED, edit).Desk) == []

"""The code in a refusal works when it is pasted."""

from typing import Any

import pytest

from raftify_ffi._classes.definition.replicated import versions_of
from raftify_ffi._classes.versions.differences import schema_changes, schema_of
from support.replicated.releases import Load
from support.replicated.releases import load as load
from support.replicated.replica import holder_of

RECORDS = """
import datetime as dt
import typing
from decimal import Decimal
from typing import Generic, Optional, TypeVar
from pydantic import AfterValidator, AwareDatetime, BaseModel, Field, conint
from typing import NotRequired, TypedDict
from raftify_ffi import Json
T = TypeVar("T")
Stars = Annotated[int, msgspec.Meta(ge=1, le=5)]
class Colour(Enum):
    RED = "red"
    BLUE = "blue"
@dataclass(frozen=True)
class Box(Generic[T]):
    item: T
@dataclass
class Base:
    title: str = ""
    #base
@dataclass
class Plain(Base):
    size: int = 0
    #dataclass
class Camel(msgspec.Struct, rename="camel"):
    size: int = 0
    #struct
class Row(NamedTuple):
    size: int = 0
    #row
class Keys(TypedDict):
    size: int
    #keys
class Model(BaseModel):
    size: int = 0
    #model
class Shelf(Replicated):
    size: int = 0
    #part
class Desk(Replicated, version=1):
    shelves: dict[str, Shelf]
    #root
    @command
    def add(
        self, plain: Plain, camel: Camel, row: Row, keys: Keys, model: Model,
        #argument
    ) -> None: ...
"""
#: Each with a default.
TYPES = {
    "Literal['low', 'high', 'a: b']": "'low'",
    "Literal[1, 2] | None": "None",
    "Optional[Colour]": "None",
    "Annotated[int, msgspec.Meta(ge=1, le=5)]": "3",
    "typing.Annotated[str, msgspec.Meta(pattern=r'^\\d+$')]": "'1'",
    "Stars": "3",
    "tuple[Box[Decimal], ...]": "()",
    "dt.date | None": "None",
    "Json": "None",
    "'tuple[Colour, ...]'": "()",
    "tuple[frozenset[Literal['monday', 'tuesday', 'wednesday', 'thursday', 'friday']], ...]": "()",
}
PLACES = ["#base", "#dataclass", "#struct", "#row", "#model", "#part", "#root", "#argument"]


def check_advice(load: Load, place: str, declaration: str, default: str = "") -> Any:
    """Pastes the advice for an added field. Version 2 must then be the edited class, and version 1 the old one."""
    old = versions_of(load(RECORDS).Desk)[1]
    unmarked = versions_of(load(RECORDS, {place: f"{declaration}{default}"}).Desk)[1]
    (change,) = schema_changes(schema_of(old), schema_of(unmarked), 2)

    advice = change.advice.removeprefix("write `").removesuffix("`").replace(" = …", default)
    assert advice.startswith("new_field: ")
    module = load(RECORDS, {place: advice, "version=1": "version=2"})
    versions = versions_of(module.Desk)
    assert versions[1].described() == old.described()
    assert versions[2].described() == unmarked.described() | {"version": 2}
    return module


@pytest.mark.parametrize("annotation", TYPES)
def test_the_annotation_for_an_added_field_works_for_each_type(load: Load, annotation: str) -> None:
    check_advice(load, "#dataclass", f"new_field: {annotation}", f" = {TYPES[annotation]}")


@pytest.mark.parametrize("place", PLACES)
def test_the_annotation_for_an_added_field_works_in_each_place(load: Load, place: str) -> None:
    check_advice(load, place, "new_field: Literal['low', 'high']", " = 'low'")


@pytest.mark.parametrize(
    ("place", "annotation", "default"),
    [
        ("#root", "Table[tuple[int, str], Box[int]]", ""),
        ("#root", "dict[Colour, Shelf]", ""),
        ("#root", "kit.Leases", ""),
        ("#keys", "NotRequired[Annotated[int, msgspec.Meta(ge=1)]]", ""),
        ("#keys", "NotRequired[Stars]", ""),
        ("#model", "int", " = Field(3, ge=1, le=5)"),
        ("#model", "conint(ge=1)", " = 3"),
        ("#model", "AwareDatetime | None", " = None"),
    ],
)
def test_the_annotation_for_a_table_a_part_a_key_or_a_constraint_works(
    load: Load, place: str, annotation: str, default: str
) -> None:
    check_advice(load, place, f"new_field: {annotation}", default)


def test_the_annotation_for_a_models_field_keeps_its_validators(load: Load) -> None:
    annotation = "Annotated[str, Field(max_length=5), AfterValidator(str.upper)]"
    module = check_advice(load, "#model", f"new_field: {annotation}", " = ''")
    assert module.Model(new_field="low").new_field == "LOW"


@pytest.mark.parametrize("value", ["2", "'high'", "'\\U0001f525'"])
def test_the_annotation_for_an_added_value_works(load: Load, value: str) -> None:
    def interfaces(annotation: str, version: int = 1) -> Any:
        edits = {"#root": f"kind: {annotation} = 'low'", "version=1": f"version={version}"}
        return versions_of(load(RECORDS, edits).Desk)

    old = interfaces("Literal['low']")[1]
    (change,) = schema_changes(schema_of(old), schema_of(interfaces(f"Literal['low', {value}]")[1]), 2)
    advice = change.advice.removeprefix("write `").removesuffix("`").replace("…", f"'low', {value}")
    assert interfaces(advice, 2)[1].described() == old.described()


def test_without_source_only_a_plain_type_is_spelled_out(load: Load) -> None:
    module = load("""
from dataclasses import make_dataclass
Old = make_dataclass("Row", [])
New = make_dataclass("Row", [("kind", Literal["a"], "a"), ("sizes", tuple[int, ...], ())])
""")
    old, new = (schema_of(versions_of(holder_of(cls))[1]) for cls in (module.Old, module.New))
    assert {one.advice for one in schema_changes(old, new, 2)} == {
        "write `kind: Annotated[…, Since(2)] = …`",
        "write `sizes: Annotated[tuple[int, ...], Since(2)] = …`",
    }

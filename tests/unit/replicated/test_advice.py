"""The code in a warning or a refusal works when it is pasted."""

import re
import time
from datetime import datetime
from typing import Any

import pytest

from raftify_ffi._checks.mistakes import replacements
from raftify_ffi._checks.mistakes.calls import find_calls
from raftify_ffi._replicated.definition.replicated import versions_of
from raftify_ffi._replicated.versions.schema import schema_changes, schema_of
from support.replicated.releases import Load
from support.replicated.releases import load as load
from support.replicated.replica import Replica, holder_of

# ---- the clock and random values -------------------------------------------------------------------------------------

CALLER = """
import base64, functools, os, random, secrets, time, uuid, zlib
import datetime as dt
from datetime import timezone
aware_now = functools.partial(datetime.now, timezone.utc)
RESULTS = []
class Desk(Replicated):
    @command
    def run(self, text: str, data: bytes) -> None:
        items = [1, 2, 3]
        value = CALL
        RESULTS.append(value)
"""
CALLS = [
    *(f"time.{name}{unit}()" for name in ("time", "monotonic", "perf_counter") for unit in ("", "_ns")),
    "time.clock_gettime(time.CLOCK_REALTIME)",
    *(f"time.{name}()" for name in ("gmtime", "localtime", "ctime", "asctime")),
    "time.strftime('%Y')",
    "date.today()",
    "datetime.today()",
    "datetime.now()",
    "datetime.now(None)",
    "datetime.utcnow()",
    "datetime.now(timezone.utc)",
    "datetime.now(tz=ZoneInfo('Asia/Tokyo'))",
    "dt.date.today()",
    "dt.datetime.now()",
    "aware_now()",
    "uuid.uuid1()",
    "uuid4()",
    "os.urandom(4)",
    "random.random()",
    "random.randbytes(4)",
    "random.randint(a=1, b=6)",
    "random.randrange(6)",
    "random.randrange(1, 6)",
    "random.randrange(0, 10, 2)",
    "random.choice(seq=items)",
    "random.choices(items)",
    "random.choices(items, k=2)",
    "random.sample(items, k=2)",
    "random.shuffle(items)",
    "random.uniform(1 + 1, 5)",
    "random.getrandbits(4 + 4)",
    "secrets.token_bytes()",
    "secrets.token_hex(4)",
    "secrets.token_urlsafe(16)",
    "secrets.randbelow(6)",
    "secrets.randbits(8)",
    "secrets.choice(text)",
    "hash(text)",
    "hash(data)",
]


def result_of(module: Any) -> Any:
    Replica(module.Desk).call(module.Desk.run, "text", b"data")
    return module.RESULTS[0]


def shape_of(value: Any) -> Any:
    if isinstance(value, datetime):
        return datetime, value.tzinfo
    return type(value), len(value) if isinstance(value, (str, bytes, list, time.struct_time)) else None


@pytest.mark.filterwarnings("ignore:.*utcnow:DeprecationWarning")
@pytest.mark.parametrize("call", CALLS)
def test_a_replacement_has_the_type_of_its_call(load: Load, monkeypatch: pytest.MonkeyPatch, call: str) -> None:
    monkeypatch.setenv("PYTHONHASHSEED", "")
    original = load(CALLER, {"CALL": call})
    (finding,) = find_calls(versions_of(original.Desk)[1])
    (replacement,) = re.findall(r"[Uu]se (.+?) instead", finding.text)

    edited = load(CALLER, {"CALL": replacement})
    assert shape_of(result_of(edited)) == shape_of(result_of(original))
    assert find_calls(versions_of(edited.Desk)[1]) == []


def test_every_replacement_is_tried() -> None:
    tables = {"time": replacements.TIME_CONVERSIONS, "random": replacements.DRAWS, "secrets": replacements.SECRETS}
    names = {f"{module}.{name}" for module, table in tables.items() for name in table}
    assert names <= {call.partition("(")[0] for call in CALLS}


@pytest.mark.parametrize(
    "call", ["random.choices(items, weights=items)", "random.sample(items, 2, counts=items)", "random.randint(*items)"]
)
def test_a_call_without_an_equivalent_gets_no_replacement(load: Load, call: str) -> None:
    (finding,) = find_calls(versions_of(load(CALLER, {"CALL": call}).Desk)[1])
    assert "Compute the value from self.raft.random.random()" in finding.text


# ---- added fields ----------------------------------------------------------------------------------------------------

RECORDS = """
import datetime as dt
import typing
from decimal import Decimal
from typing import Generic, Optional, TypeVar
from pydantic import AfterValidator, AwareDatetime, BaseModel, Field, conint
from typing_extensions import NotRequired, TypedDict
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

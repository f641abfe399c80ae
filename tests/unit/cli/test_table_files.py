"""`raftify_cli table` with files from spreadsheets, `psql` and other programs."""

import asyncio
import csv
import enum
import io
import json
import shlex
from dataclasses import dataclass, field, replace
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Annotated, NamedTuple
from uuid import UUID

import pytest
from msgspec import Meta, Struct
from pydantic import BaseModel

from raftify_ffi import Datastore, Json, Table, Unique, command
from raftify_ffi._admin.table_admin import TableAdmin
from raftify_ffi.cli import _table_input
from raftify_ffi.cli._exit import ExitCode
from support.harness import one_node
from support.replicated.help_desk import table
from support.running.cli_runner import failure


class Plan(enum.Enum):
    FREE = "free"
    PRO = "professional"


@dataclass
class Member:
    full_name: str
    balance: Decimal
    joined: date
    is_active: bool = True
    visits: Annotated[int, Meta(ge=0)] | None = None
    plan: Plan = Plan.FREE


@dataclass
class Sample:
    note: str | None = "none"
    at: datetime | None = None
    tags: list[str | None] = field(default_factory=list)
    grid: list[list[int]] = field(default_factory=list)
    data: bytes = b""
    took: timedelta = timedelta(0)
    daily: time | None = None
    id: UUID | None = None
    extra: Json = None
    ratio: float = 0.0


class Cat(Struct, tag=True):
    lives: int


class Dog(Struct, tag=True):
    trick: str


class Place(NamedTuple):
    x: int = 0
    y: int = 0
    z: int = 0


class Card(BaseModel):
    front: str = ""
    back: str = ""
    hint: str = ""


class Club(Datastore):
    members: Annotated[Table[int, Member], Unique("full_name")]
    samples: Table[int, Sample]
    pets: Table[int, Cat | Dog]
    notes: Table[tuple[str, date], str]
    anything: Table[str, Json]
    places: Table[int, Place]
    cards: Table[int, Card]

    @command
    def begin(self) -> None:
        pass

    @command
    def visit(self, number: int) -> None:
        self.members[number].visits += 1


MEMBERS = {
    1: Member("Zoë, Jr.", Decimal("1234.50"), date(2027, 1, 2), True, 1200, Plan.PRO),
    2: Member("Bob", Decimal("-0.25"), date(2026, 12, 31), False),
}
HEADER = "id,full_name,balance,joined,is_active,visits,plan\n"
CLEAN = HEADER + '1,"Zoë, Jr.",1234.50,2027-01-02,true,1200,professional\n2,Bob,-0.25,2026-12-31,false,,\n'
SEMICOLONS = HEADER.replace(",", ";") + "1;Zoë, Jr.;1.234,50;2.1.2027;x;1.200;PRO\n2;Bob;-0,25;31.12.2026;0;;\n"
OBJECTS = [
    {"ID": 1, "fullName": "Zoë, Jr.", "balance": "1234.50", "joined": "Jan 2 2027", "visits": 1200.0, "plan": "PRO"},
    {"ID": "2", "fullName": "Bob", "balance": -0.25, "joined": "2026-12-31", "isActive": 0, "visits": None},
]


@pytest.fixture
async def club(tmp_path):
    async with one_node(tmp_path / "logs", Club()) as raft:
        await raft.call(Club.begin)  # the node then has started all its tasks
        yield raft


@pytest.fixture
def load(club, tmp_path):
    def run(text: str, options: str = "--table members --key id"):
        return table(tmp_path, "import", club.addr, "-", *shlex.split(options), stdin=text.encode())

    return run


def rows(club, name):
    return club.read(lambda state: dict(getattr(state, name)))


@pytest.mark.parametrize(
    ("text", "options"),
    [
        (CLEAN, ""),
        ("\ufeff" + CLEAN.replace("\n", "\r\n\r\n") + ",,,,,,\r\n\x1a", ""),
        ('Members of "the club\nid,2027\n\n' + CLEAN.replace("\n", ",\r"), ""),
        (CLEAN.replace(",", "\t").replace("Zoë\t", "Zoë,").replace("id", "ID").replace("full_name", "Full Name"), ""),
        (CLEAN.replace(",", ", ").replace("Zoë, ", "Zoë,") + HEADER.replace(",", ", "), ""),
        (CLEAN.replace("1234.50", '"1,234.50"').replace("1200", '"1,200"').replace("false,,", "F,NA,Free"), ""),
        (CLEAN.replace("2027-01-02", "1/2/2027").replace("2026-12-31", "2026/12/31 00:00"), "--date-order mdy"),
        (SEMICOLONS.replace(";x;", ";yes;"), "--decimal , --date-order dmy"),
        (
            SEMICOLONS.replace("full_name", "Wer"),
            "--decimal , --date-order dmy --rename wer=full_name --ignore is_active",
        ),
        (json.dumps(OBJECTS), ""),
        (json.dumps(OBJECTS, indent=2), ""),
        ("\n".join(map(json.dumps, OBJECTS)), ""),
        ("\r\n".join(json.dumps(one, indent=1) for one in OBJECTS), ""),
        ("\ufeff" + CLEAN + '\ufeff"id"' + HEADER.removeprefix("id"), ""),
        (CLEAN.replace("\n", ",-1\n").replace("plan,-1", "plan,visits %"), "--ignore 'visits %'"),
    ],
    ids=range(15),
)
async def test_each_way_of_writing_a_file_gives_the_same_rows(club, load, monkeypatch, text, options):
    monkeypatch.setattr(_table_input, "_PIECE_CHARACTERS", 7)
    done = await load(text, f"--table members --key id {options}")

    assert (done.stdout, done.stderr) == ("imported 2 rows into members\n", "")
    found = await rows(club, "members")
    found[2].is_active &= "--ignore is_active" not in options
    assert found == MEMBERS


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (
            CLEAN.replace("2026-12-31", "01/02/2027"),
            'line 3: column joined has "01/02/2027": the day and the month are',
        ),
        (CLEAN.replace("2026-12-31", "31/12/26"), 'line 3: column joined has "31/12/26": the year is ambiguous'),
        (CLEAN.replace("2026-12-31", "2026-12-31 09:00"), "expected a date without a time"),
        (CLEAN.replace("-0.25", '"-0,25"').replace("1234.50", "1.234"), "line 2: column balance: 1.234 is ambiguous"),
        (HEADER + '1,A,"1,234",2027-01-02,,,', "line 2: column balance: 1,234 is ambiguous"),
        (HEADER.replace(",", ";") + "1;A;1.234;2027-01-02;;;", "line 2: column balance: 1.234 is ambiguous"),
        (CLEAN.replace("1200", "1.2E+15"), "may have been rounded"),
        (CLEAN.replace("1200", "1.5"), "expected a whole number"),
        (CLEAN.replace("-0.25", "$5"), 'line 3: column balance has "$5": expected a number'),
        (CLEAN.replace("false", "maybe"), "expected true or false"),
        (CLEAN.replace("-0.25", ""), "line 3: Club.members[…].balance is missing"),
        (CLEAN.replace("1200", "-1"), "line 2: a value of Club.members must be"),
        (CLEAN.replace("2,Bob", "1,Bob"), "line 3: the key 1 is also in line 2"),
        (CLEAN.replace("2,Bob", ",Bob"), "line 3: column id is empty"),
        (CLEAN.replace("Bob", '"Zoë, Jr."'), "line 3: line 2 has the same full_name, which must be unique"),
        (CLEAN.replace('"Zoë, Jr."', "Zoë, Jr."), "line 2: the header has 7 columns, but this line has 8"),
        (CLEAN + "Total,5", "line 4: the header has 7 columns, but this line has 2"),
        (CLEAN.replace("Bob", '"Bob'), "line 3: invalid CSV"),
        (CLEAN.replace("visits", "visit"), "line 1: members has no field for the column visit; the closest is visits"),
        (CLEAN.replace("visits", "Plan"), "the columns Plan and plan both mean plan"),
        (CLEAN.replace("id,", "no,"), "it has no column id for the key; pass --key with one of no, full_name"),
        ("i\0d\0", "line 1: the text is not UTF-8; pass its --encoding"),
        (json.dumps([*OBJECTS, OBJECTS[0]]), "item 3: the key 1 is also in item 1"),
        (json.dumps(OBJECTS)[:-1], "item 2: invalid JSON in line 1: expected a comma or the end"),
        ('[\n{"id": 1,,}]', "item 1: invalid JSON in line 2, character 10"),
        (json.dumps({"count": 2, "results": OBJECTS}), "If the rows are in results, extract that array"),
        ('[{"id": null}]', "item 1: column id is empty"),
        ("[[1, 2]]", "item 1: expected an object"),
        ("id,full_name,balance,joined\n3,Cy,0,2027-01-02\n" + CLEAN, "line 3: this looks like a header"),
        (HEADER + "1,A,0,2027-01-02,,1.000,", "line 2: column visits: 1.000 is ambiguous"),
        ("id\tfull_name\n1\t\\N\n", "it may be text, or NULL in PostgreSQL's text format"),
        (" id | full_name \n----+-----------\n  1 | Ann\n", "line 2: psql has padded this table"),
    ],
    ids=range(32),
)
async def test_a_mistake_or_an_ambiguity_is_named_before_anything_is_written(club, load, text, message):
    assert message in failure(await load(text), ExitCode.USAGE)
    assert await rows(club, "members") == {}


@pytest.mark.parametrize("name", ["members.json", "members.JSONL"])
async def test_a_json_file_that_begins_with_a_comment_is_not_read_as_csv(club, tmp_path, name):
    (tmp_path / name).write_text(f"// exported today\n{json.dumps(OBJECTS[0])}\n")

    done = await table(tmp_path, "import", club.addr, name, "--table", "members", "--key", "id")
    assert "invalid JSON in line 1, character 1" in failure(done, ExitCode.USAGE)


async def test_the_forms_of_psql_are_read(club, load):
    text = (
        "key,note,at,tags,grid,data,took,daily,id,extra,ratio\n"
        '1,"",2027-01-02 03:04:05.5+00,"{a,""b \\""c\\"""",NULL,""NULL""}","{{1,2},{3,4}}",\\x00ff,-1 days +02:03:04,'
        '09:30:00,A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11,"{""a"": [1]}",-Infinity\n'
        "2,,1/13/2027 1:05 PM,{},{},\\x,00:00:00,,,,1e-05\n"
    )
    assert (await load(text, "--table samples")).stderr == ""

    first = Sample("", datetime(2027, 1, 2, 3, 4, 5, 500_000, UTC), ["a", 'b "c"', None, "NULL"], [[1, 2], [3, 4]])
    first.data, first.took, first.daily = b"\0\xff", timedelta(-1, 7384), time(9, 30)
    first.id, first.extra, first.ratio = UUID("a0eebc999c0b4ef8bb6d6bb9bd380a11"), {"a": [1]}, float("-inf")
    assert await rows(club, "samples") == {1: first, 2: Sample(None, datetime(2027, 1, 13, 13, 5), ratio=1e-5)}


@pytest.mark.parametrize(
    ("name", "options", "text", "expected"),
    [
        ("pets", "", "key,type,lives,trick\n1,Cat,9,\n2,Dog,,sit", {1: Cat(9), 2: Dog("sit")}),
        ("notes", "--key who,day", "day|text|who\n2027-01-02|007|ann", {("ann", date(2027, 1, 2)): "007"}),
        ("notes", "", '[{"key": ["ann", "2027-01-02"], "value": "x"}]', {("ann", date(2027, 1, 2)): "x"}),
        ("anything", "--key id", "id,en\nhi,Hi\nid,ID\n", {"hi": {"en": "Hi"}, "id": {"en": "ID"}}),
        ("anything", "--key id --rename 'a %=b'", "id,a,a %\nx,1,2", {"x": {"a": 1, "b": 2}}),
        ("anything", "--key id", '{"id": 7, "a": [1], "b": null}', {"7": {"a": [1], "b": None}}),
    ],
)
async def test_other_kinds_of_rows_and_keys_are_read(club, load, name, options, text, expected):
    assert (await load(text, f"--table {name} {options}")).stderr == ""
    assert await rows(club, name) == expected


@pytest.mark.parametrize("header", ["who,text,day", '\ufeff"Text",Day,Who', "note,day,who", "who,day,text,tag"])
async def test_joined_files_with_other_columns_are_rejected(club, load, header):
    text = f"who,day,text\nann,2027-01-02,who\n{header}\n"

    message = failure(await load(text, "--table notes --key who,day"), ExitCode.USAGE)
    assert "line 3: this looks like a header, but it differs from the one in line 1" in message
    assert await rows(club, "notes") == {}


async def test_joined_files_cannot_swap_columns_of_text(club, load):
    text = "id,first,last\na,Ann,Lee\nid,last,first\nb,Ray,Bob\n"

    assert "line 3: this looks like a header" in failure(await load(text, "--table anything --key id"), ExitCode.USAGE)
    assert await rows(club, "anything") == {}


async def test_overwriting_some_columns_keeps_the_others(club, load):
    await load(CLEAN)
    text = "id,full_name,balance,joined,plan\n1,Zoë,5,2027-01-02,\n3,Cy,0,2027-01-03,\n"
    assert (await load(text, "--table members --key id --overwrite")).stderr == ""
    assert (await load('{"id": 2, "visits": 7}', "--table members --key id --overwrite")).stderr == ""

    assert await rows(club, "members") == {
        1: replace(MEMBERS[1], full_name="Zoë", balance=Decimal(5)),
        2: replace(MEMBERS[2], visits=7),
        3: Member("Cy", Decimal(0), date(2027, 1, 3)),
    }
    for text, message in {"2,-1": "a value of Club.members must be", "4,1": "is missing, and has no default"}.items():
        done = await load(f"id,visits\n{text}", "--table members --key id --overwrite")
        assert message in failure(done, ExitCode.USAGE)


@pytest.mark.parametrize(
    ("name", "first", "second", "expected"),
    [
        ("anything", "key,a,b\nx,1,2", "key,b,c\nx,3,4", {"a": 1, "b": 3, "c": 4}),
        ("anything", "key,a,b\nx,1,2", '{"key": "x", "value": {"c": 3}}', {"c": 3}),
        ("anything", "key,a,b\nx,1,2", 'key,value\nx,"{""c"": 3}"', {"c": 3}),
        ("anything", "key,value\nx,1", "key,c\nx,3", {"c": 3}),
        ("pets", "key,type,lives\n1,Cat,9", "key,type,trick\n1,Dog,sit", Dog("sit")),
        ("places", "key,x,y,z\n1,1,2,3", "key,y\n1,5", Place(1, 5, 3)),
        ("cards", "key,front\n1,a", "key,back\n1,b", Card(front="a", back="b")),
    ],
)
async def test_overwriting_merges_columns_and_replaces_whole_values(club, load, name, first, second, expected):
    for text in (first, second):
        assert (await load(text, f"--table {name} --overwrite")).stderr == ""

    (row,) = (await rows(club, name)).values()
    assert row == expected
    assert name != "cards" or row.model_fields_set == {"front", "back"}


async def test_overwriting_keeps_what_changes_between_the_check_and_the_write(club, load, monkeypatch):
    upsert, loop = TableAdmin.upsert, asyncio.get_running_loop()

    async def upsert_after_a_visit(*arguments, **options):
        await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(club.call(Club.visit, 1), loop))
        return await upsert(*arguments, **options)

    await load(CLEAN)
    monkeypatch.setattr(TableAdmin, "upsert", upsert_after_a_visit)
    assert (await load("id,balance\n1,5", "--table members --key id --overwrite")).stderr == ""
    assert (await rows(club, "members"))[1] == replace(MEMBERS[1], balance=Decimal(5), visits=1201)


async def test_the_advice_for_an_unknown_column_works(club, load):
    text = CLEAN.replace("visits", "#")
    advice = failure(await load(text), ExitCode.USAGE).partition("Pass ")[2].partition(", or")[0]
    options = f"--table members --key id {advice}"

    mistyped = await load(text, options.replace("FIELD", "visit"))
    assert "no field visit for the column #; the closest is visits" in failure(mistyped, ExitCode.USAGE)
    assert (await load(text, options.replace("FIELD", "visits"))).stderr == ""
    assert await rows(club, "members") == MEMBERS


async def test_rows_without_a_table_get_advice_that_works(load):
    for text in (CLEAN, json.dumps(OBJECTS)):
        assert "pass --table TABLE and --key COLUMN" in failure(await load(text, ""), ExitCode.USAGE)


async def test_text_in_a_csv_export_is_no_formula_and_is_imported_unchanged(club, load, tmp_path):
    texts = [
        "=1+1",
        "+1",
        "-A1",
        "@SUM(A1)",
        "\t=1",
        "\r=1",
        " =1",
        "\uff1d1",
        "'=1",
        "''+",
        "'a",
        "-5",
        "",
        'a\n"b",c',
    ]
    await load("\n".join(json.dumps({"key": [text, "2027-01-02"], "value": text}) for text in texts), "--table notes")
    before = await rows(club, "notes")

    assert (await table(tmp_path, "export", club.addr, "notes", "--file", "notes.csv")).returncode == 0
    exported = (tmp_path / "notes.csv").read_bytes().decode()
    header, *lines = csv.reader(io.StringIO(exported, newline=""))
    assert (header, len(lines)) == (["key_1", "key_2", "value"], len(texts))
    assert {cell for line in lines for cell in line if cell.lstrip(" ").startswith(tuple("=+-@\t\r\uff1d"))} == {"-5"}

    assert (await load(exported, "--table notes --overwrite")).returncode == 0
    assert await rows(club, "notes") == before

"""`raftify_cli table` on a running node."""

import asyncio
import json
import shlex
from datetime import UTC, datetime
from decimal import Decimal

import pytest

from raftify_ffi._admin.stored_field import StoredField
from raftify_ffi._admin.table_admin import TableAdmin
from raftify_ffi.cli._exit import ExitCode
from support.harness import one_node
from support.replicated.help_desk import Desk, Library, Order, Shelf, User, lines_of, table, users
from support.running.cli_runner import answer, failure

ANN = {"name": "Ann", "email": "ann@example.org", "age": 30, "tags": []}


@pytest.fixture
async def desk(tmp_path):
    async with one_node(tmp_path / "logs", Desk()) as raft:
        await raft.call(Desk.sign_up, [User("Ann", "ann@example.org", 30), User("Bob", "bob@example.org")])
        for customer, number, status in (("ann", 1, "paid"), ("ann", 2, "open"), ("bob", 1, "open")):
            await raft.call(Desk.place, customer, number, Order(status, Decimal(10 - number)))
        yield raft


@pytest.fixture
def cli(desk, tmp_path):
    def run(line: str, stdin: bytes = b""):
        command, *words = shlex.split(line)
        return table(tmp_path, command, desk.addr, *words, stdin=stdin)

    return run


def keys(done):
    assert done.returncode == 0, done.stderr
    return [row["key"] for row in json.loads(done.stdout)]


async def test_list_shows_types_rows_and_indexes(cli):
    listing = answer(await cli("list"))

    assert (listing["class"], listing["kind"]) == ("Desk", "datastore")
    assert [(one["name"], one["key"], one["rows"]) for one in listing["tables"]] == [
        ("orders", "tuple[str, int]", 3),
        ("scores", "int", 0),
        ("users", "str", 2),
    ]
    assert listing["tables"][2]["indexes"] == [{"fields": ["email"], "unique": True}]
    assert [(one["name"], one["type"]) for one in listing["fields"]] == [("signups", "int")]
    assert "users: 2 rows" in (await cli("list -o table")).stdout


async def test_get_finds_a_row_by_key_or_index(cli):
    assert answer(await cli("get users ann")) == {"key": "ann", "value": ANN}
    assert answer(await cli("get users ann@example.org --index email"))["key"] == "ann"
    assert answer(await cli("""get orders '["open", 8]' --index status,total"""))["key"] == ["ann", 2]
    assert answer(await cli("get signups")) == {"value": 2}

    assert 'no row with the key "7"' in failure(await cli("get users 7"), ExitCode.FAILURE)
    assert "did you mean users?" in failure(await cli("get user ann"), ExitCode.USAGE)
    assert "use --index email" in failure(await cli("get users 30 --index age"), ExitCode.USAGE)
    assert "expected tuple[str, int] as a JSON array" in failure(await cli("get orders ann"), ExitCode.USAGE)
    assert "KEY[1]: expected int" in failure(await cli("""get orders '["ann", "x"]'"""), ExitCode.USAGE)


async def test_scan_takes_ranges_and_says_how_to_continue(cli):
    assert keys(await cli("scan orders --prefix ann --reverse")) == [["ann", 2], ["ann", 1]]
    assert keys(await cli("""scan orders --start '["ann", 2]' --stop bob""")) == [["ann", 2]]
    assert keys(await cli("scan orders --index status,total --prefix open")) == [["ann", 2], ["bob", 1]]
    assert keys(await cli("scan users --prefix ''")) == ["ann", "bob"]

    first = await cli("scan orders --limit 2")
    assert keys(first) == [["ann", 1], ["ann", 2]]
    assert keys(await cli("scan orders " + first.stderr.partition("continue with ")[2])) == [["bob", 1]]


async def test_an_index_takes_the_start_of_a_text_or_whole_values_as_its_prefix(desk, cli):
    await desk.call(Desk.sign_up, [User("Annie", "ann@example.org.uk")])

    assert keys(await cli("scan users --index email --prefix ann@")) == ["ann", "annie"]
    assert keys(await cli("""scan users --index email --prefix '["ann@example.org"]'""")) == ["ann"]


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ("orders --where status=open", [["ann", 2], ["bob", 1], ["cy", 1]]),
        ("orders --where status=open --reverse", [["cy", 1], ["bob", 1], ["ann", 2]]),
        ("orders --where status=open --where total=9.00", [["bob", 1], ["cy", 1]]),
        ("orders --where status=open --start b", [["bob", 1], ["cy", 1]]),
        ("orders --where total=9 --index status,total", [["bob", 1], ["cy", 1], ["ann", 1]]),
        ("orders --where at=2027-01-01T01:00:00+01:00", [["cy", 1]]),
        ("orders --where at=null --where total=9", [["ann", 1], ["bob", 1]]),
        ("users --where tags=[] --where age=30", ["ann"]),
    ],
)
async def test_where_filters_by_fields_and_says_how_to_continue(desk, cli, options, expected):
    await desk.call(Desk.place, "cy", 1, Order("open", Decimal("9.0"), datetime(2027, 1, 1, tzinfo=UTC)))
    found, after = [], ""
    for _ in expected:
        done = await cli(f"scan {options} --limit 1 {after}")
        found += keys(done)
        after = done.stderr.partition("continue with ")[2]

    assert (found, after) == (expected, "")


async def test_where_reads_only_the_rows_of_an_index_and_also_filters_a_directory(cli, tmp_path, monkeypatch):
    monkeypatch.delattr(TableAdmin, "scan")

    assert keys(await cli("scan orders --where status=paid")) == [["ann", 1]]
    assert keys(await table(tmp_path, "scan", "logs", "orders", "--where", "status=paid")) == [["ann", 1]]
    assert "the closest is status" in failure(await cli("scan orders --where state=paid"), ExitCode.USAGE)
    assert 'expected "open" | "paid"' in failure(await cli("scan orders --where status=lost"), ExitCode.USAGE)


async def test_scan_reads_more_than_a_page(desk, cli):
    await desk.call(Desk.score, dict.fromkeys(range(2500), 1.0))

    assert keys(await cli("scan scores --limit 0")) == list(range(2500))
    assert keys(await cli("scan scores --reverse --limit 1500")) == list(range(2499, 999, -1))


async def test_set_and_delete_show_the_row_before_and_after(desk, cli):
    merged = ANN | {"age": 31, "name": "42"}
    assert answer(await cli("set users ann --field age=31 --field name=42")) == {
        "key": "ann",
        "before": ANN,
        "after": merged,
    }
    assert answer(await cli("set scores -5 -Infinity")) == {"key": -5, "after": "-Infinity"}
    assert answer(await cli("set signups 7")) == {"before": 2, "after": 7}
    assert answer(await cli("delete users ann")) == {"key": "ann", "before": merged}

    assert (await desk.call(Desk.everything)).endswith("{-5: -inf}, 7]")
    assert "nothing was deleted" in failure(await cli("delete users ann"), ExitCode.FAILURE)


async def test_a_rejected_write_or_a_dry_run_changes_nothing(desk, cli):
    before = await desk.call(Desk.everything)

    assert answer(await cli("""set users x '{"name": "X", "email": "x"}' --dry-run"""))["after"]["age"] == 0
    assert "would be updated" in (await cli("set signups 7 --dry-run -o table")).stdout
    assert (
        await cli("import - --table scores --dry-run", b"key,value\n1,2")
    ).stdout == "would import 1 row into scores\n"
    assert "email" in failure(await cli("set users bob --field email=ann@example.org"), ExitCode.REJECTED)
    assert "--field age: expected int" in failure(await cli("set users bob --field age=old"), ExitCode.USAGE)
    assert "email is missing" in failure(await cli("""set users x '{"name": "X"}'"""), ExitCode.REJECTED)
    assert "invalid JSON" in failure(await cli("""set orders '["bob", 1]' --field 'extra={"a": 1'"""), ExitCode.USAGE)
    assert "either a whole row" in failure(await cli("set users bob"), ExitCode.USAGE)
    assert "is not a table" in failure(await cli("set signups a 1"), ExitCode.USAGE)
    assert await desk.call(Desk.everything) == before


async def test_values_stay_text(desk, cli, tmp_path):
    hostile = "\x1b]0;title\x07\x9b[bold]\n"
    await desk.call(Desk.sign_up, [User(hostile, "x", tags=[hostile])])
    key = shlex.quote(json.dumps(hostile))

    for line in ("scan users", f"get users {key}", f"set users {key} --field age=1"):
        for output in ("table", "json"):
            printed = (await cli(f"{line} -o {output}")).stdout
            assert "[bold]" in printed and printed.replace("\n", "").isprintable()


# ---- import ----------------------------------------------------------------------------------------------------------


def as_lines(rows):
    return "".join(json.dumps({"table": "users", "key": one.name, "value": vars(one)}) + "\n" for one in rows)


async def test_a_table_with_rows_needs_overwrite(cli):
    lines = b'{"table": "scores", "key": 1, "value": 1}\n' + as_lines(users(1)).encode()

    assert "users is not empty" in failure(await cli("import -", lines), ExitCode.REJECTED)
    assert keys(await cli("scan scores")) == []

    imported = answer(await cli("import - --overwrite -o json", lines))
    assert (imported["rows"], imported["fields"], imported["retired"]) == ({"scores": 1, "users": 1}, [], {})
    assert keys(await cli("scan users")) == ["U00000", "ann", "bob"]


@pytest.mark.parametrize(
    ("line", "message"),
    [
        (b'{"table": "users", "key": "x", "value": {"name": 1}}', "line 3: value.name: expected str, got 1"),
        (b'{"table": "orders", "key": ["x"], "value": 1}', "line 3: key: expected a tuple of 2 items"),
        (b'{"table": "people", "key": 1, "value": 1}', "line 3: Desk has no table or field people"),
        (b'{"field": "users", "value": 1}', "line 3: users is a table"),
        (b'{"key": 1, "value": 1}', "but it has key, value"),
        (b'{"table": "scores", "key": 2, "val', "line 3: invalid JSON"),
        (
            b'{"table": "users", "key": "x", "value": {"Name": 1}}',
            "value.Name: there is no such field; the closest is name",
        ),
        (b'{"table": "scores", "key": 1, "value": 2}', "line 3: the key 1 is also in line 1"),
        (b'{"alarm": "a", "seconds": 1}', "line 3: Desk has no alarms; derive it from Timed, or pass --ignore alarms"),
        (b'{"table": "users", "key": "Zo\xeb"}', "line 3: the text is not UTF-8"),
    ],
)
async def test_a_bad_line_is_named_before_anything_is_written(cli, line, message):
    done = await cli("import -", b'{"table": "scores", "key": 1, "value": 1}\n\n' + line)

    assert message in failure(done, ExitCode.USAGE)
    assert keys(await cli("scan scores")) == []


async def test_a_file_loads_however_it_was_saved(cli):
    for number, (encoding, start, end) in enumerate(
        [
            ("utf-8", "\ufeff", "\r\n"),
            ("utf-8", "\n \n", "\r"),
            ("utf-16", "", "\r\n\r\n"),
            ("gb18030", "", "\n"),
        ]
    ):
        name = f"Zoë\u2028😀{number}"
        lines = [{"table": "users", "key": "ann", "value": ANN | {"name": name}}, {"field": "signups", "value": 2}]
        text = start + end.join(json.dumps(line, ensure_ascii=False) for line in lines)

        done = await cli(f"import - --overwrite --encoding {encoding}", text.encode(encoding))

        assert done.stdout == "imported 1 row into users\n", done.stderr
        assert answer(await cli("get users ann"))["value"]["name"] == name


async def test_a_failed_import_names_the_line_from_which_it_resumes(desk, cli, monkeypatch):
    lines, upsert, loop = as_lines(users(1200)).encode(), TableAdmin.upsert, asyncio.get_running_loop()

    async def after_a_rival(admin, *arguments, **options):
        rival = desk.call(Desk.sign_up, [User("Rival", "u700@example.org")])
        await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(rival, loop))
        return await upsert(admin, *arguments, **options)

    with monkeypatch.context() as patch:
        patch.setattr(TableAdmin, "upsert", after_a_rival)
        message = failure(await cli("import - --overwrite", lines), ExitCode.REJECTED)
    assert "stdin, line 701: " in message and "Stored 700 of 1,200 rows, up to line 700" in message
    assert message.endswith("--resume 700\n")
    assert len(keys(await cli("scan users --prefix U"))) == 700

    again = failure(await cli("import - --resume 700", lines), ExitCode.REJECTED)
    assert 'line 701: the stored row "rival" of users has the same email' in again and "--resume" not in again
    await cli("delete users rival")
    assert (await cli("import - --resume 700", lines)).stdout == "imported 500 rows into users\n"
    assert len(keys(await cli("scan users --prefix U --limit 0"))) == 1200
    assert "ends at line 1200" in failure(await cli("import - --resume 1201", lines), ExitCode.USAGE)


async def test_the_output_of_a_failed_export_is_not_imported_with_success(cli):
    failed = await cli("export people")

    assert "nothing was imported" in failure(await cli("import -", failed.stdout.encode()), ExitCode.USAGE)


async def test_the_export_of_an_empty_table_can_be_imported(cli):
    exported = await cli("export scores")
    imported = await cli("import -", exported.stdout.encode())

    assert (exported.returncode, exported.stdout) == (0, "")
    assert (imported.returncode, imported.stdout) == (0, "imported nothing\n")


@pytest.mark.parametrize("line", ["delete users ann", "set signups 7"])
async def test_a_broken_pipe_before_a_write_is_a_failure(cli, monkeypatch, line):
    def broken(*_):
        raise BrokenPipeError

    monkeypatch.setattr(TableAdmin, "_propose", broken)

    assert "broken pipe" in failure(await cli(line), ExitCode.FAILURE)


# ---- export ----------------------------------------------------------------------------------------------------------


async def test_export_writes_a_file_only_if_it_is_complete(cli, tmp_path):
    assert lines_of(await cli("export signups users"))[:2] == [
        {"field": "signups", "value": 2},
        {"table": "users", "key": "ann", "value": ANN},
    ]

    assert "no table or field people" in failure(await cli("export people --file out.jsonl"), ExitCode.USAGE)
    assert list(tmp_path.glob("out*")) == []

    assert (await cli("export --file out.jsonl")).stdout == "out.jsonl: 5 rows of 3 tables and 1 other field\n"
    assert "exists already" in failure(await cli("export --file out.jsonl"), ExitCode.USAGE)
    assert [len(path.read_text().splitlines()) for path in tmp_path.glob("out*")] == [6]


async def test_an_interrupted_export_does_not_look_complete(cli, tmp_path, monkeypatch):
    def interrupted(self, row):
        raise KeyboardInterrupt

    monkeypatch.setattr(StoredField, "row_as_json", interrupted)

    assert (await cli("export --file out.jsonl")).returncode == ExitCode.INTERRUPTED
    assert list(tmp_path.glob("out*")) == []

    partial = (await cli("export")).stdout
    assert partial.startswith('{"field": "signups"')
    assert "invalid JSON" in failure(await cli("import - --overwrite", partial.encode()), ExitCode.USAGE)


# ---- other classes ---------------------------------------------------------------------------------------------------


async def test_a_deterministic_class_is_read_but_not_written(tmp_path):
    async with one_node(tmp_path / "logs", Library()) as raft:
        await raft.call(Library.lend, 7, "ann")
        for shelf in ("poetry", "crime"):
            await raft.at("shelves", shelf).call(Shelf.add, "Odes", len(shelf))

        def cli(command, *words):
            return table(tmp_path, command, raft.addr, *words)

        assert answer(await cli("scan", "loans")) == [{"key": 7, "value": "ann"}]
        assert [row["at"] for row in answer(await cli("scan", "shelves.books"))] == [["poetry"], ["crime"]]
        assert answer(await cli("get", "shelves.books", "Odes", "--at", "crime"))["value"] == 5
        assert "--at KEY" in failure(await cli("get", "shelves.books", "Odes"), ExitCode.USAGE)
        assert "not a datastore" in failure(await cli("set", "loans", "7", "bob"), ExitCode.REJECTED)


@pytest.mark.parametrize(
    ("line", "entry"),
    [
        ({"field": "visitors", "value": 0}, "visitors"),
        ({"table": "old_users", "key": "ann", "value": 1}, "old_users"),
        ({"table": "users", "key": "ann", "value": {**ANN, "nick": "annie"}}, "User.nick"),
    ],
    ids=["field", "table", "field of a record"],
)
async def test_import_rejects_a_name_that_the_class_neither_has_nor_retires(cli, line, entry):
    done = await cli("import - --overwrite", json.dumps(line).encode())

    assert done.returncode == ExitCode.USAGE
    assert f"Correct the name in the file, or pass --ignore {entry} to discard" in done.stderr
    assert (await cli(f"import - --overwrite --ignore {entry}", json.dumps(line).encode())).returncode == 0

"""`rehearse` says whether a restart is enough for a datastore, from the previous release, a directory or a backup."""

import asyncio
import json

import pytest

from support.harness import free_addrs, one_node
from support.replicated.datastore_sources import HEADER, load, with_printed_markers, with_printed_migration
from support.running.cli_runner import answer, failure, raftify_cli

FIRST = """
@dataclass
class User:
    state: Literal["new", "gone"]
    nick: str = ""

class Desk(Datastore):
    users: Table[str, User]
    old: int = 0

    @command
    def add(self, name: str) -> None:
        self.users[name] = User("gone" if name == "bob" else "new")
"""
RENAMED = FIRST.replace("nick:", "name:")
RETYPED = FIRST.replace('nick: str = ""', 'nick: bytes = b""')
#: Every kind of edit that needs no migration.
EDITED = (
    RENAMED.replace("old: int = 0", "notes: Table[int, str]\n    count: int = 5")
    .replace('"gone"]', '"gone", "banned"] | None')
    .replace("(Datastore", "(Datastore, retired=['old', 'User.nick']")
)


def write(directory, **sources):
    for name, source in sources.items():
        (directory / name).mkdir(exist_ok=True)
        (directory / name / "desk.py").write_text(HEADER + source)


def rehearse(directory, source, *arguments):
    write(directory, new=source, old=FIRST)
    return raftify_cli(directory, "rehearse", "--store", "new/desk.py:Desk", *arguments)


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    """A directory with the log of a node in `logs`, and its `backup`."""
    directory = tmp_path_factory.mktemp("data")

    async def fill():
        desk, (addr,) = load(FIRST).Desk, free_addrs(1)
        async with one_node(directory / "logs", desk(), addr=addr, shutdown_snapshot_timeout=0) as raft:
            for name in ("ann", "bob"):
                await raft.call(desk.add, name)
            await raft.backup(directory / "backup")

    asyncio.run(fill())
    return directory


SOURCES = [
    pytest.param(["--against", "old/desk.py:Desk"], id="release"),
    pytest.param(["logs"], id="directory", marks=pytest.mark.deep),
    pytest.param(["backup"], id="backup"),
    pytest.param(["logs", "--against", "old/desk.py:Desk"], id="both", marks=pytest.mark.deep),
]


@pytest.mark.parametrize("arguments", SOURCES)
def test_a_restart_is_enough_for_the_listed_edits(data, arguments):
    done = rehearse(data, EDITED, *arguments, "-o", "table")

    assert (done.returncode, done.stderr) == (0, "")
    assert "ok: Desk.notes was added" in done.stdout
    assert ("Every row was decoded (2 in all)." in done.stdout) == (arguments[0] != "--against")
    assert done.stdout.endswith("A restart is enough.\n")


@pytest.mark.deep
@pytest.mark.parametrize("arguments", SOURCES)
@pytest.mark.parametrize(
    ("source", "problem"),
    [(RENAMED, 'StoredAs("nick")'), (FIRST.replace("(Datastore", "(Datastore, version=2"), "`before=`")],
    ids=["rename", "version"],
)
def test_a_missing_migration_fails(data, arguments, source, problem):
    done = rehearse(data, source, *arguments)

    assert done.returncode == 1
    assert problem in done.stderr
    assert json.loads(done.stdout)["restart_is_enough"] is False


@pytest.mark.deep
def test_the_printed_marker_passes_with_a_restart(data):
    marked = with_printed_markers(RENAMED, rehearse(data, RENAMED, "backup").stderr)

    for arguments in SOURCES:
        report = answer(rehearse(data, marked, *arguments.values[0]))
        assert (report["restart_is_enough"], report["changes"], report["problems"]) == (True, [], [])


@pytest.mark.deep
def test_the_printed_migration_passes_and_needs_an_activation(data):
    printed = with_printed_migration(RETYPED, rehearse(data, RETYPED, "backup").stderr, FIRST)
    migrated = printed.replace("nick=...", "nick=row.nick.encode()")
    (copy := data / "new" / "desk_v1.py").write_text(HEADER + FIRST)

    for arguments in SOURCES:
        report = answer(rehearse(data, migrated, *arguments.values[0]))
        assert (report["restart_is_enough"], report["version_to_activate"], report["problems"]) == (False, 2, [])

    copy.write_text(HEADER + FIRST.replace("    old: int = 0\n", ""))
    done = rehearse(data, migrated, "backup")
    assert done.returncode == 1
    assert "does not cover the recorded schema" in done.stderr


@pytest.mark.deep
@pytest.mark.parametrize("source", ["logs", "backup"])
def test_a_row_that_cannot_be_decoded_is_named(data, source):
    done = rehearse(data, FIRST.replace(', "gone"]', "]"), source)

    assert done.returncode == 1
    assert "cannot decode 1 of the stored values" in done.stderr
    assert "Desk.users['bob']" in done.stderr


def test_a_removed_value_fails_without_data(data):
    without_new = FIRST.replace('["new", "gone"]', '["gone"]')
    done = rehearse(data, without_new, "--against", "old/desk.py:Desk")
    assert done.returncode == 1
    assert 'Desk.users[…].state lacks the value "new"' in done.stderr
    assert json.loads(done.stdout)["restart_is_enough"] is False


@pytest.mark.deep
def test_a_removed_value_passes_if_no_row_has_it(data):
    write(data, wider=FIRST.replace('"gone"]', '"gone", "banned"] | None'))
    assert rehearse(data, FIRST, "backup", "--against", "wider/desk.py:Desk").returncode == 0


def test_duplicates_under_a_new_unique_index_fail(data):
    source = "from raftify_ffi import Unique\n" + FIRST.replace(
        "Table[str, User]", "Annotated[Table[str, User], Unique('nick')]"
    )
    done = rehearse(data, source, "backup")

    assert done.returncode == 1
    assert "Desk.users has 1 row with a duplicate nick" in done.stderr


@pytest.mark.deep
@pytest.mark.parametrize(
    ("value", "reason"), [("str(date.today())", "calls date.today()"), ("''.join(set('abcdefghij'))", "order of a set")]
)
def test_a_migration_that_would_split_the_cluster_fails(data, value, reason):
    source = FIRST.replace("Desk(Datastore", "DeskV1(Datastore, name='Desk'") + (
        "class Desk(Datastore, version=2, before=DeskV1):\n    text: str = ''\n"
        f"    def upgrade(self, old: DeskV1) -> None:\n        self.text = {value}\n"
    )
    done = rehearse(data, source, "backup")

    assert done.returncode == 1
    assert reason in done.stderr


@pytest.mark.deep
def test_a_conversion_is_reported_as_one(tmp_path):
    old = "from raftify_ffi import Replicated\nclass Desk(Replicated):\n    count: int = 0\n"
    new = old.replace("Desk(Replicated", "DeskV1(Replicated, name='Desk'")
    write(tmp_path, old=old, new=f"{new}class Desk(Datastore, version=2, before=DeskV1):\n    count: int = 0\n")

    done = raftify_cli(tmp_path, "rehearse", "--store", "new/desk.py:Desk", "--against", "old/desk.py:Desk")

    assert answer(done)["marked"] == [
        "`Desk` becomes a datastore in version 2, which you must activate after the restart"
    ]


def test_a_file_that_is_no_backup_is_a_usage_error(tmp_path):
    assert "not a backup" in failure(rehearse(tmp_path, FIRST, "old/desk.py"), 2)


def test_an_old_backup_is_restored_by_a_later_release(data, tmp_path):
    (addr,) = free_addrs(1)
    answer(raftify_cli(tmp_path, "snapshot", "restore", str(data / "backup"), "--peers", f"1={addr}", "--into", "logs"))

    async def restored():
        desk = load(EDITED).Desk
        async with one_node(tmp_path / "logs", desk(), addr=addr) as raft:
            await raft.call(desk.add, "cy")
            return await raft.read(lambda state: ({key: one.state for key, one in state.users.items()}, state.count))

    assert asyncio.run(restored()) == ({"ann": "new", "bob": "gone", "cy": "new"}, 5)

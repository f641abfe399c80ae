"""What `raftify_cli table` and `rehearse` do with the tables and fields in a datastore's `retired=`."""

import asyncio
import json
import shutil

import pytest

from support.harness import one_node
from support.replicated.datastore_sources import HEADER, load
from support.replicated.help_desk import lines_of, table
from support.running.cli_runner import raftify_cli

SECRET = "a-value-that-must-be-erased"
FIRST = f"""
class Phone(NamedTuple):
    number: str
    pin: str = ""  # retired
    kind: str = "home"

class Member(pydantic.BaseModel):
    phones: dict[str, list[Phone | None]]
    fax: str = ""  # retired

@dataclass
class Office:
    fax: str = ""

class Club(Datastore):
    members: Table[int, Member]
    offices: Table[int, Office]
    cards: Table[int, str]  # retired
    motto: str = ""  # retired

    @command
    def fill(self) -> None:
        self.members[1] = Member(phones=dict(day=[Phone("1", "{SECRET}", "work")]), fax="{SECRET}")
        self.members[2] = Member(phones=dict())
        self.offices[1] = Office("kept")
        self.cards[1] = self.cards[2] = self.motto = "{SECRET}"
"""
RETIRED = ["Member.fax", "Phone.pin", "cards", "motto"]


def retiring(entries):
    kept = [line for line in FIRST.partition("@command")[0].splitlines() if not line.endswith("# retired")]
    return "\n".join(kept).replace("(Datastore", f"(Datastore, retired={entries}")


@pytest.fixture
async def logs(tmp_path):
    """The directory of a cluster that has stored everything."""
    club = load(FIRST).Club
    async with one_node(tmp_path / "logs", club()) as raft:
        await raft.call(club.fill)
    return tmp_path / "logs"


def has_secret(directory):
    return any(SECRET.encode() in file.read_bytes() for file in directory.rglob("*") if file.is_file())


async def test_an_export_and_an_import_erase_retired_values(tmp_path, logs, caplog):
    """This is the procedure in docs/reference/limits/recovery.md."""
    club = load(retiring(RETIRED)).Club
    async with one_node(logs, club()) as raft:
        await table(tmp_path, "export", raft.addr, "--file", "all.jsonl")
    assert has_secret(logs)

    shutil.rmtree(logs)
    async with one_node(logs, club()) as raft:
        done = await table(tmp_path, "import", raft.addr, "all.jsonl", "-o", "json")
        values = [line["value"] for line in lines_of(await table(tmp_path, "export", raft.addr))]

    assert json.loads(done.stdout)["retired"] == {"Member.fax": 2, "Phone.pin": 1, "cards": 2, "motto": 1}
    assert "not imported, because Club has retired them: motto (1 value), cards (2 values), " in done.stderr
    assert values == [{"phones": {"day": [{"number": "1", "kind": "work"}]}}, {"phones": {}}, {"fax": "kept"}]
    assert not has_secret(logs)
    assert "retired=" not in caplog.text


async def test_a_cluster_that_stores_retired_values_imports_them(tmp_path, logs):
    async with one_node(logs, load(retiring(RETIRED)).Club()) as raft:
        tables = ("cards", "members", "offices")
        changed = (await table(tmp_path, "export", raft.addr, *tables)).stdout.replace(SECRET, "changed")

        done = await table(tmp_path, "import", raft.addr, "-", "--overwrite", stdin=changed.encode())

        assert (done.returncode, done.stderr) == (0, "")
        assert (await table(tmp_path, "export", raft.addr, *tables)).stdout == changed


MISSPELLED = retiring(["fax", "Phone.pin", "cards", "motto"])
WARNING = "retired= lists 'fax', which matches nothing that is stored; did you mean 'Member.fax'?"


async def test_a_node_gives_the_right_spelling_of_an_entry(logs, caplog):
    async with one_node(logs, load(MISSPELLED).Club()):
        assert WARNING in caplog.text


@pytest.mark.deep
async def test_rehearse_gives_the_right_spelling_of_an_entry(tmp_path, logs):
    (tmp_path / "club.py").write_text(HEADER + MISSPELLED)
    done = await asyncio.to_thread(raftify_cli, tmp_path, "rehearse", "logs/node-1", "--store", "club:Club")
    assert (done.returncode, done.stderr.count(WARNING)) == (0, 1), done.stderr

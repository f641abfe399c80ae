"""Editing a datastore's command needs only a restart. Nodes do not check its code, but still compare their states."""

import re

import pytest

from raftify_ffi import Datastore, command, query
from support.harness import ProcessCluster, script

PROGRAM = """
import json, random, sys, time
from raftify_ffi import Config, Datastore, Table, command, query, run

class Notes(Datastore):
    notes: Table[str, str]

    @command
    def add(self, key: str) -> str:
        print("adding", key, flush=True)
        self.notes[key] = NOTE
        return self.notes[key]

    @query
    def contents(self) -> dict[str, str]:
        return dict(self.notes)

    @query
    def corrupt(self, key: str) -> None:
        # A query's `self` is a frozen copy, so this writes to the node's table. The base class has no guard.
        Table.__setitem__(store.notes, key, "corrupt")

peers = {int(node_id): addr for node_id, addr in json.loads(sys.argv[2]).items()}
store = Notes()
run(store, nodes=peers, node_id=int(sys.argv[1]), config=Config.from_dict(json.loads(sys.argv[3])))
"""
FIRST = PROGRAM.replace("NOTE", "key.upper()")
EDITED = PROGRAM.replace("NOTE", 'f"edited at {time.time()} by {random.random()}"')

ABOUT_CODE = re.compile(r"determin|fingerprint|canary|held back|accept_code|Notes\.add", re.IGNORECASE)


class Notes(Datastore):
    @command
    def add(self, key: str) -> str: ...

    @query
    def contents(self) -> dict[str, str]: ...

    @query
    def corrupt(self, key: str) -> None: ...


def assert_no_complaints(cluster, notes):
    for node in cluster.nodes:
        with node.connect() as client:
            assert client.call(Notes.contents) == notes
            status = client.status()
        assert (status.error, status.code_notice, status.store_notice) == (None, None, None)
        assert [line for line in node.process.text().splitlines() if ABOUT_CODE.search(line)] == []


@pytest.mark.deep
@pytest.mark.parametrize("changed_code", ["report", "refuse"])
def test_an_edited_command_that_reads_the_clock_is_deployed_without_a_warning(tmp_path, changed_code):
    path = tmp_path / "notes.py"
    path.write_text(FIRST)
    program = script(path, changed_code=changed_code)
    with ProcessCluster(tmp_path, program) as cluster, cluster.connect(session=True) as client:
        started_at = cluster.leader().status().applied_index
        notes = {key: client.call(Notes.add, key) for key in "abc"}
        assert not client.verify().differences

        path.write_text(EDITED)
        for node in [*cluster.followers(), cluster.leader()]:
            assert node.status().snapshot_index <= started_at  # so it replays every command
            node.restart()
            assert not re.search(r"adding \w", node.process.text())

            cluster.transfer(node)
            note = notes[f"node{node.id}"] = client.call(Notes.add, f"node{node.id}")
            assert note.startswith("edited at")

            verification = client.verify()
            assert (verification.differences, len(verification.last.compared)) == ((), 3)
            assert_no_complaints(cluster, notes)

        corrupted = cluster.followers()[0]
        with corrupted.connect() as direct:
            direct.call(Notes.corrupt, "b")
        (difference,) = client.verify().differences
        assert difference.label == "Notes.notes['b']"
        assert difference.groups[1:] == ((corrupted.id,),)

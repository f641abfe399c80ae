"""The programs of docs/guides/scaling.md, as written."""

from contextlib import ExitStack

import pytest

from support.running.doc_examples import Workspace
from support.running.operator_pages import code_of
from support.running.processes import free_ports


@pytest.mark.deep
def test_keys_are_split_over_two_clusters(tmp_path):
    workspace = Workspace(tmp_path, {str(written): str(free) for written, free in enumerate(free_ports(6), 7001)})
    for name in ("shards.py", "visit.py"):
        (tmp_path / name).write_text(workspace.adapt(code_of(f"save {name}")))

    with ExitStack() as stack:
        for shard in (0, 1):
            for node_id in (1, 2, 3):
                stack.enter_context(workspace.start(f"python shards.py {shard} {node_id}"))
        workspace.wait_settled(1, 2, 3)
        workspace.wait_settled(4, 5, 6)  # the second shard's ports

        done = workspace.run("python visit.py")
        assert (done.returncode, done.stdout) == (0, code_of("output of the shards")), done.stderr

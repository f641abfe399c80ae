"""A node is outvoted among members on 0.9.0, but never for the upgrade itself. `make test-older` builds that release."""

import pytest

from raftify_ffi import Replicated, command, query
from support.compat.older_releases import older_environment
from support.harness import ProcessCluster, script
from support.polling import TIMEOUT, eventually

pytestmark = pytest.mark.deep

PROGRAM = """
import json, os, sys
from raftify_ffi import Config, Replicated, command, query, run

class Till(Replicated):
    total: int = 0

    @command
    def add(self, amount: int) -> None:
        self.total += amount + os.path.exists(f"tip-{sys.argv[1]}")

    @query
    def show(self) -> int:
        return self.total

peers = {int(node_id): addr for node_id, addr in json.loads(sys.argv[2]).items()}
run(Till(), nodes=peers, node_id=int(sys.argv[1]), config=Config.from_dict(json.loads(sys.argv[3])))
"""


class Till(Replicated):
    @command
    def add(self, amount: int) -> None: ...

    @query
    def show(self) -> int: ...


def is_outvoted(node):
    return "its state is outvoted" in (node.status().error or "")


def test_a_node_that_differed_on_the_older_release_is_outvoted_once_it_is_upgraded(tmp_path):
    (path := tmp_path / "till.py").write_text(PROGRAM)
    old, new = script(path, environment=older_environment()), script(path)
    with ProcessCluster(tmp_path, old) as cluster, cluster.connect(session=True) as client:
        odd = cluster[3]
        (tmp_path / "tip-3").touch()
        client.call(Till.add, 100)
        eventually("the alarm", lambda: client.verify().differences)
        assert not is_outvoted(odd)

        odd.restart(new, graceful=True)
        eventually("the hold", lambda: is_outvoted(odd))
        with odd.connect() as direct:
            assert direct.call(Till.show) == 100

        (tmp_path / "tip-3").unlink()
        client.repair(1, timeout=TIMEOUT)
        eventually("the end of the hold", lambda: not is_outvoted(odd))

        for node in (cluster[1], cluster[2]):
            client.call(Till.add, 1)
            eventually("a whole comparison", lambda: len(client.verify().last.compared) == 3)
            node.restart(new, graceful=True)

        assert not client.verify().differences
        assert not any(is_outvoted(cluster[node_id]) for node_id in (1, 2, 3))

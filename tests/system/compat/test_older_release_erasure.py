"""An erasure never harms a member on 0.9.0, and never counts it as erased. `make test-older` builds that release."""

import secrets

import pytest

from raftify_ffi import InvalidArgument, MembershipError, Replicated, command
from support.compat.older_releases import older_environment
from support.harness import ProcessCluster, script
from support.polling import TIMEOUT, eventually

pytestmark = pytest.mark.deep

PROGRAM = """
import json, sys
from raftify_ffi import Config, Replicated, command, run

class Safe(Replicated):
    text: str = ""

    @command
    def swap(self, text: str) -> str:
        previous, self.text = self.text, text
        return previous

peers = {int(node_id): addr for node_id, addr in json.loads(sys.argv[2]).items()}
run(Safe(), nodes=peers, node_id=int(sys.argv[1]), config=Config.from_dict(json.loads(sys.argv[3])))
"""


class Safe(Replicated):
    @command
    def swap(self, text: str) -> str: ...


def test_a_member_on_the_older_release_erases_only_once_it_is_upgraded(tmp_path):
    (path := tmp_path / "safe.py").write_text(PROGRAM)
    old, new, secret = script(path, environment=older_environment()), script(path), secrets.token_hex(16)

    def holders():
        files = [file for file in tmp_path.rglob("*") if file.is_file() and secret.encode() in file.read_bytes()]
        return {part for file in files for part in file.parts if part.startswith("node-")}

    def backup_has_secret():
        client.backup(backup := tmp_path / "cluster.snapshot")
        data = backup.read_bytes()
        backup.unlink()
        return secret.encode() in data

    def assert_equal_states():
        assert client.call(Safe.swap, "") == ""
        eventually("a whole comparison", lambda: len(client.verify().last.compared) == 3)
        assert not client.verify().differences

    with ProcessCluster(tmp_path, old) as cluster, cluster.connect(session=True) as client:
        client.call(Safe.swap, secret)
        assert client.call(Safe.swap, "") == secret
        eventually("the acknowledgement", lambda: not backup_has_secret())
        with pytest.raises(InvalidArgument, match="older version"):
            client.erase(timeout=TIMEOUT)

        for node in (cluster[1], cluster[2]):
            node.restart(new, graceful=True)
        for leader in (cluster[3], cluster[1]):
            cluster.transfer(leader)
            with pytest.raises((InvalidArgument, MembershipError), match=r"older version|upgrade"):
                client.erase(timeout=TIMEOUT)
        assert holders() == {"node-1", "node-2", "node-3"}

        cluster[3].stop()
        assert client.erase(timeout=TIMEOUT).absent == (3,)
        assert holders() == {"node-3"}

        cluster[3].start(old)
        assert_equal_states()
        assert "upgrade it" in eventually("its report", lambda: cluster[1].status().erasure.obstacles.get(3))

        cluster[3].restart(new, graceful=True)
        assert client.erase(timeout=TIMEOUT).absent == ()
        assert holders() == set()
        assert_equal_states()

"""Only separate processes order a set differently, so only they show that the members compare their rehearsals."""

import pytest

from raftify_ffi import ApplyError
from support.harness import ProcessCluster, script
from support.running import child_environment

PROGRAM = """
import json, sys
from raftify_ffi import Config, Datastore, run

class TagsV1(Datastore, name="Tags"):
    tags: frozenset[str] = frozenset("abcdefghij")

class Tags(Datastore, version=2, before=TagsV1):
    text: str = ""

    def upgrade(self, old: TagsV1) -> None:
        self.text = "".join(CONVERSIONS[release](old.tags))

node_id, peers, settings, release = sys.argv[1:]
CONVERSIONS = {"unsorted": list, "sorted": sorted}
peers = {int(key): addr for key, addr in json.loads(peers).items()}
store = TagsV1() if release == "first" else Tags()
run(store, node_id=int(node_id), nodes=peers, config=Config.from_dict(json.loads(settings)))
"""


@pytest.mark.deep
def test_an_upgrade_that_depends_on_the_order_of_a_set_is_refused(tmp_path):
    (program := tmp_path / "tags.py").write_text(PROGRAM)

    def deploy(release):
        for node in cluster.nodes:
            environment = child_environment.environment() | {"PYTHONHASHSEED": str(node.id)}
            node.restart(script(program, release, environment=environment), graceful=True)

    with ProcessCluster(tmp_path, script(program, "first"), nodes=2) as cluster, cluster.connect() as client:
        deploy("unsorted")
        with pytest.raises(ApplyError, match=r"nothing was changed.*the order of a set"):
            client.set_version(2)

        deploy("sorted")
        client.set_version(2)
        assert not client.verify().differences
